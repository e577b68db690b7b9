//! Tests that a tiered log keeps the producers of its remote records when the snapshot at its first segment is lost.

use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_io::{Disk, OpenMode};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{LogConfig, LogStartReason, LogView, OpenState, Reconciliation, RemoteState, Scrub, ScrubStep};
use klamm_types::Offset;

use crate::log_fixture::{Fixture, NOW, batch, open};
use crate::simulated::AppendFrom;
use crate::tiering::{delete_uploaded, empty, export, file, starts};

const CHECKSUMS: &str = "txnindex-checksums";

fn checksum_file() -> std::path::PathBuf {
    file(0, "log").with_file_name(CHECKSUMS)
}

/// Returns a log with local segments at the offsets 4, 8 and 12. Producer 1 has written the first remote batch, and
/// producer 2 all later batches.
fn with_remote_part(is_first_transactional: bool) -> Fixture {
    let mut fixture = empty(1);
    fixture
        .append(&mut batch(1, 0, 0, NOW, is_first_transactional))
        .unwrap();
    for sequence in (0..10).step_by(2) {
        fixture.append(&mut batch(2, 0, sequence, NOW, false)).unwrap();
    }
    fixture.log.roll().unwrap();
    fixture.log.set_high_watermark(Offset(12));
    fixture.log.flush().unwrap();
    delete_uploaded(&mut fixture, 4);
    assert_eq!(starts(&fixture), (0, 4));
    fixture
}

fn corrupt_snapshot(fixture: &Fixture, offset: i64) {
    fixture.disk.flip_bits(&file(offset, "snapshot"), 12, 1).unwrap();
}

#[track_caller]
fn assert_first_batch_is_deduplicated(fixture: &mut Fixture, producer: i64) {
    let end = fixture.log.log_end_offset();
    fixture.append(&mut batch(producer, 0, 0, NOW, false)).unwrap();
    assert_eq!(fixture.log.log_end_offset(), end);
}

#[test]
fn uploads_and_local_retention_wait_for_the_scrubber() {
    for is_missing in [false, true] {
        let mut fixture = with_remote_part(false);
        let expected = export(&fixture).unwrap();
        corrupt_snapshot(&fixture, 4);
        fixture.disk.remove_file(&file(8, "snapshot")).unwrap();
        if is_missing {
            fixture.disk.remove_file(&file(4, "snapshot")).unwrap();
        }
        LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(8));
        for error in [
            export(&fixture).unwrap_err(),
            fixture.log.delete_old_segments().unwrap_err(),
        ] {
            assert_eq!(error.corrupt_segment(), Some(Offset(4)));
        }
        let mut scrub = Scrub::start(&fixture.log, Offset(4)).unwrap();
        assert_eq!(scrub.advance(u64::MAX).unwrap(), ScrubStep::CorruptDerivedFile);
        fixture.log.repair_indexes(Offset(4)).unwrap();
        assert_eq!(export(&fixture).unwrap(), expected);
        assert_eq!(fixture.log.delete_old_segments().unwrap(), 1);
        fixture.reopen(OpenState::default());
        assert_first_batch_is_deduplicated(&mut fixture, 1);
    }
}

#[test]
fn a_future_log_starts_with_the_remote_producers() {
    for is_transactional in [false, true] {
        let fixture = with_remote_part(is_transactional);
        let expected = fixture.disk.read(&file(4, "snapshot")).unwrap();
        corrupt_snapshot(&fixture, 4);
        assert_eq!(RemoteState::at_first_segment(&fixture.log).unwrap().producers, expected);
    }
}

#[test]
fn a_truncation_keeps_the_remote_producers_even_on_a_full_disk() {
    for is_full in [false, true] {
        let mut fixture = with_remote_part(false);
        corrupt_snapshot(&fixture, 4);
        if is_full {
            reject_snapshot_writes(&fixture);
        }
        fixture.log.truncate_to(Offset(4), LeaderEnd(Offset(4))).unwrap();
        assert_first_batch_is_deduplicated(&mut fixture, 1);
        assert_first_batch_is_deduplicated(&mut fixture, 2);
    }
}

#[test]
fn recovery_takes_the_remote_producers_from_a_later_snapshot() {
    let mut fixture = with_remote_part(false);
    corrupt_snapshot(&fixture, 4);
    corrupt_snapshot(&fixture, 8);
    fixture.reopen(OpenState::default());
    assert_first_batch_is_deduplicated(&mut fixture, 1);
}

/// Returns a log without a valid snapshot, whose marker at offset 12 aborts the first remote batch.
fn with_remote_abort(is_sealed: bool) -> Fixture {
    let mut fixture = with_remote_part(true);
    let mut marker = batches::marker(1, 1, false, NOW);
    fixture.log.append_from_coordinator(&mut marker).unwrap();
    if is_sealed {
        fixture.log.roll().unwrap();
        corrupt_snapshot(&fixture, 13);
    }
    fixture.log.flush().unwrap();
    for offset in [4, 8, 12] {
        corrupt_snapshot(&fixture, offset);
    }
    fixture
}

fn recover_aborts(fixture: &mut Fixture) -> Vec<i64> {
    fixture.reopen(OpenState::default());
    aborts(fixture)
}

/// Checks that no transaction is open, and returns the first offsets of the aborted ones.
fn aborts(fixture: &Fixture) -> Vec<i64> {
    let (start, end) = (fixture.log.local_start_offset(), fixture.log.log_end_offset());
    assert_eq!(fixture.log.last_stable_offset(), end);
    let aborted = fixture.log.reader().collect_aborted_txns(start, end);
    aborted.unwrap().iter().map(|txn| txn.first_offset.0).collect()
}

#[test]
fn recovery_without_any_snapshot_keeps_the_remote_records_of_a_transaction_aborted() {
    for is_sealed in [false, true] {
        assert_eq!(recover_aborts(&mut with_remote_abort(is_sealed)), [0]);
    }
}

#[test]
fn an_abort_marker_that_is_truncated_and_appended_again_covers_the_remote_records() {
    let mut fixture = with_remote_abort(false);
    fixture.log.truncate_to(Offset(12), LeaderEnd(Offset(12))).unwrap();
    let mut marker = batches::marker(1, 1, false, NOW);
    fixture.log.append_from_coordinator(&mut marker).unwrap();
    assert_eq!(recover_aborts(&mut fixture), [0]);
}

#[test]
fn a_corrupt_index_entry_opens_no_transaction() {
    // The positions are those of the last bytes of the producer ID and of the first offset.
    for (is_sealed, position) in [(false, 9), (false, 17), (true, 9), (true, 17)] {
        let mut fixture = with_remote_abort(is_sealed);
        fixture.disk.flip_bits(&file(12, "txnindex"), position, 2).unwrap();
        assert!(recover_aborts(&mut fixture).is_empty());
    }
}

fn end_transaction(fixture: &mut Fixture, producer: i64, is_commit: bool) {
    let mut marker = batches::marker(producer, 0, is_commit, NOW);
    fixture.log.append_from_coordinator(&mut marker).unwrap();
}

/// Keeps all further batches in the active segment.
fn stop_rolling(fixture: &mut Fixture) {
    let config = LogConfig {
        segment_bytes: 1 << 20,
        ..LogConfig::clone(fixture.log.config())
    };
    fixture.log.update_config(config.into());
}

#[test]
fn a_corrupt_first_offset_does_not_abort_committed_remote_records() {
    for has_checksums in [false, true] {
        let mut fixture = empty(1);
        stop_rolling(&mut fixture);
        fixture.append(&mut batch(1, 0, 0, NOW, true)).unwrap();
        end_transaction(&mut fixture, 1, true);
        fixture.log.roll().unwrap();
        fixture.append(&mut batch(1, 0, 2, NOW, true)).unwrap();
        end_transaction(&mut fixture, 1, false);
        fixture.log.set_high_watermark(Offset(6));
        if has_checksums {
            fixture.log.roll().unwrap();
        }
        fixture.log.flush().unwrap();
        delete_uploaded(&mut fixture, 3);
        assert_eq!(starts(&fixture), (0, 3));
        corrupt_snapshot(&fixture, 3);
        // The first offset of the aborted transaction changes from 3 to 0.
        fixture.disk.flip_bits(&file(3, "txnindex"), 17, 3).unwrap();
        assert_eq!(recover_aborts(&mut fixture), [3]);
    }
}

#[test]
fn a_remote_abort_survives_later_aborts_and_their_truncation() {
    for is_truncated in [false, true] {
        let mut fixture = with_remote_part(true);
        stop_rolling(&mut fixture);
        end_transaction(&mut fixture, 1, false);
        fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
        end_transaction(&mut fixture, 3, false);
        if is_truncated {
            fixture.log.roll().unwrap();
            fixture.log.truncate_to(Offset(13), LeaderEnd(Offset(13))).unwrap();
        }
        for offset in [4, 8, 12] {
            corrupt_snapshot(&fixture, offset);
        }
        let expected: &[i64] = if is_truncated { &[0] } else { &[0, 13] };
        assert_eq!(recover_aborts(&mut fixture), expected);
    }
}

#[test]
fn an_abort_whose_checksum_cannot_be_stored_is_still_used() {
    for (operation, kind) in [
        (DiskOp::Write, FaultKind::NoSpace),
        (DiskOp::Open, FaultKind::OutOfDescriptors),
    ] {
        let mut fixture = with_remote_part(true);
        fixture.disk.inject(Fault::always(operation, kind).on_path(CHECKSUMS));
        end_transaction(&mut fixture, 1, false);
        fixture.disk.clear_faults();
        for offset in [4, 8, 12] {
            corrupt_snapshot(&fixture, offset);
        }
        fixture.log.repair_indexes(Offset(4)).unwrap();
        fixture.log.roll().unwrap();
        assert!(!fixture.disk.read(&checksum_file()).unwrap().is_empty());
        assert_eq!(recover_aborts(&mut fixture), [0]);
    }
}

#[test]
fn a_truncation_does_not_reread_an_index_that_has_become_corrupt() {
    let mut fixture = with_remote_part(true);
    stop_rolling(&mut fixture);
    end_transaction(&mut fixture, 1, false);
    fixture.fill(1);
    fixture.log.roll().unwrap();
    fixture.disk.flip_bits(&file(12, "txnindex"), 17, 2).unwrap();
    fixture.log.truncate_to(Offset(13), LeaderEnd(Offset(13))).unwrap();
    assert_eq!(aborts(&fixture), [0]);
}

fn reopen_cleanly(fixture: &mut Fixture) {
    fixture.reopen(OpenState {
        is_clean: true,
        recovery_point: fixture.log.log_end_offset(),
        ..OpenState::default()
    });
}

#[test]
fn an_entry_that_was_corrupt_before_its_first_checksum_opens_no_transaction() {
    let mut fixture = with_remote_abort(false);
    fixture.log.close().unwrap();
    fixture.disk.remove_file(&checksum_file()).unwrap();
    fixture.disk.flip_bits(&file(12, "txnindex"), 9, 2).unwrap();
    reopen_cleanly(&mut fixture);
    assert!(recover_aborts(&mut fixture).is_empty());
}

/// Kafka appends to an index without updating its checksum.
#[test]
fn a_synced_abort_with_an_outdated_checksum_is_kept() {
    let mut fixture = with_remote_part(true);
    stop_rolling(&mut fixture);
    fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
    end_transaction(&mut fixture, 3, false);
    fixture.log.close().unwrap();
    reopen_cleanly(&mut fixture);
    stop_rolling(&mut fixture);
    fixture
        .disk
        .inject(Fault::always(DiskOp::Open, FaultKind::NoSpace).on_path(CHECKSUMS));
    end_transaction(&mut fixture, 1, false);
    fixture.log.close().unwrap();
    fixture.disk.clear_faults();
    for offset in [4, 8, 12] {
        corrupt_snapshot(&fixture, offset);
    }
    // The snapshot of the first shutdown has the open transaction too, if it still exists.
    let _ = fixture.disk.remove_file(&file(15, "snapshot"));
    reopen_cleanly(&mut fixture);
    assert_eq!(aborts(&fixture), [12, 0]);
}

/// Kafka truncates an index without updating its checksum.
#[test]
fn a_synced_abort_with_the_checksum_of_a_longer_index_is_kept() {
    let mut fixture = with_remote_part(true);
    stop_rolling(&mut fixture);
    fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
    end_transaction(&mut fixture, 1, false);
    end_transaction(&mut fixture, 3, false);
    fixture.log.roll().unwrap();
    fixture
        .disk
        .inject(Fault::always(DiskOp::Open, FaultKind::NoSpace).on_path(CHECKSUMS));
    fixture.log.truncate_to(Offset(15), LeaderEnd(Offset(15))).unwrap();
    end_transaction(&mut fixture, 3, true);
    fixture.log.close().unwrap();
    fixture.disk.clear_faults();
    for offset in [4, 8, 12] {
        corrupt_snapshot(&fixture, offset);
    }
    reopen_cleanly(&mut fixture);
    assert_eq!(aborts(&fixture), [0]);
}

fn shorten(fixture: &Fixture, path: &std::path::Path, removed_bytes: u64) {
    let file = fixture.disk.open(path, OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() - removed_bytes).unwrap();
}

#[test]
fn a_shortened_index_keeps_its_remote_abort_and_regains_its_local_abort() {
    for is_clean in [false, true] {
        let mut fixture = with_remote_part(true);
        stop_rolling(&mut fixture);
        end_transaction(&mut fixture, 1, false);
        fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
        end_transaction(&mut fixture, 3, false);
        fixture.log.roll().unwrap();
        fixture.log.close().unwrap();
        shorten(&fixture, &file(12, "txnindex"), 34);
        for offset in [4, 8, 12] {
            corrupt_snapshot(&fixture, offset);
        }
        for _ in 0..2 {
            fixture.reopen(OpenState {
                is_clean,
                recovery_point: Offset(16),
                ..OpenState::default()
            });
            assert_eq!(aborts(&fixture), [0, 13]);
        }
    }
}

#[test]
fn an_index_that_has_outgrown_its_checksum_is_still_verified() {
    let mut fixture = with_remote_part(false);
    stop_rolling(&mut fixture);
    fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
    end_transaction(&mut fixture, 3, false);
    fixture.log.close().unwrap();
    reopen_cleanly(&mut fixture);
    stop_rolling(&mut fixture);
    fixture
        .disk
        .inject(Fault::always(DiskOp::Open, FaultKind::NoSpace).on_path(CHECKSUMS));
    fixture.append(&mut batch(4, 0, 0, NOW, true)).unwrap();
    end_transaction(&mut fixture, 4, false);
    fixture.log.close().unwrap();
    fixture.disk.clear_faults();
    // The first offset of the first entry changes from 12 to 0.
    fixture.disk.flip_bits(&file(12, "txnindex"), 17, 12).unwrap();
    for offset in [4, 8, 12] {
        corrupt_snapshot(&fixture, offset);
    }
    reopen_cleanly(&mut fixture);
    assert_eq!(aborts(&fixture), [12, 15]);
}

#[test]
fn a_transaction_whose_abort_marker_is_torn_or_lost_is_open_again() {
    let marker_bytes = batches::marker(1, 1, false, NOW).len() as u64;
    for removed_bytes in [1, marker_bytes] {
        let mut fixture = with_remote_abort(false);
        shorten(&fixture, &file(12, "log"), removed_bytes);
        fixture.reopen(OpenState::default());
        assert_eq!(fixture.log.producers().first_undecided_offset(), Some(Offset(0)));
        let mut marker = batches::marker(1, 1, false, NOW);
        fixture.log.append_from_coordinator(&mut marker).unwrap();
        assert_eq!(recover_aborts(&mut fixture), [0]);
    }
}

fn reject_snapshot_writes(fixture: &Fixture) {
    let fault = Fault::always(DiskOp::Write, FaultKind::NoSpace);
    fixture.disk.inject(fault.on_path(".snapshot"));
}

/// Recovers a log with a torn abort marker of `torn_producer`, and with a corrupt index in the segment before it.
fn check_two_index_rebuilds_on_a_full_disk(torn_producer: i64) {
    let mut fixture = with_remote_part(true);
    stop_rolling(&mut fixture);
    fixture.append(&mut batch(3, 0, 0, NOW, true)).unwrap();
    end_transaction(&mut fixture, 3, false);
    fixture.log.roll().unwrap();
    end_transaction(&mut fixture, 1, false);
    if torn_producer != 1 {
        fixture.append(&mut batch(torn_producer, 0, 0, NOW, true)).unwrap();
        end_transaction(&mut fixture, torn_producer, false);
    }
    fixture.log.close().unwrap();
    shorten(&fixture, &file(15, "log"), 1);
    fixture.disk.flip_bits(&file(12, "txnindex"), 9, 2).unwrap();
    for offset in [4, 8, 12, 15] {
        corrupt_snapshot(&fixture, offset);
    }
    reject_snapshot_writes(&fixture);
    fixture.reopen(OpenState {
        recovery_point: Offset(15),
        ..OpenState::default()
    });
    end_transaction(&mut fixture, torn_producer, false);
    // A wrong last stable offset in the earlier index would end this search before it reaches the abort.
    let aborted = fixture.log.reader().collect_aborted_txns(Offset(4), Offset(12));
    let first_offsets: Vec<i64> = aborted.unwrap().iter().map(|txn| txn.first_offset.0).collect();
    assert_eq!(first_offsets, [0]);
}

#[test]
fn two_index_rebuilds_on_a_full_disk_keep_a_remote_abort() {
    check_two_index_rebuilds_on_a_full_disk(4);
}

#[test]
fn two_index_rebuilds_on_a_full_disk_keep_a_reopened_remote_transaction() {
    check_two_index_rebuilds_on_a_full_disk(1);
}

#[test]
fn truncating_an_abort_marker_on_a_full_disk_reopens_its_remote_transaction() {
    let mut fixture = with_remote_abort(false);
    reject_snapshot_writes(&fixture);
    fixture.log.truncate_to(Offset(12), LeaderEnd(Offset(12))).unwrap();
    assert_eq!(fixture.log.producers().first_undecided_offset(), Some(Offset(0)));
    fixture.disk.clear_faults();
    fixture.log.repair_indexes(Offset(4)).unwrap();
    fixture.reopen(OpenState::default());
    assert_eq!(fixture.log.producers().first_undecided_offset(), Some(Offset(0)));
}

#[test]
fn a_recovery_that_cannot_read_a_segment_keeps_its_transaction_index() {
    for good_reads in 0..8 {
        let mut fixture = with_abort_before_tiering();
        reject_snapshot_writes(&fixture);
        let fault = Fault::always(DiskOp::Read, FaultKind::Io).after(good_reads);
        fixture.disk.inject(fault.on_path("02.log"));
        let is_opened = open(&fixture.disk, &fixture.clock, &fixture.config, OpenState::default()).is_ok();
        fixture.disk.clear_faults();
        assert_eq!(recover_aborts(&mut fixture), [0], "after {good_reads} reads");
        if is_opened {
            return;
        }
    }
    panic!("the test does not cover every read of the segment");
}

#[test]
fn a_recovery_that_cannot_write_a_transaction_index_keeps_its_entries() {
    let mut fixture = with_abort_before_tiering();
    reject_snapshot_writes(&fixture);
    fixture
        .disk
        .inject(Fault::always(DiskOp::Write, FaultKind::Io).on_path(".txnindex"));
    assert!(open(&fixture.disk, &fixture.clock, &fixture.config, OpenState::default()).is_err());
    fixture.disk.clear_faults();
    assert_eq!(recover_aborts(&mut fixture), [0]);
}

#[test]
fn a_failed_snapshot_sync_is_reported_even_if_its_segment_was_replaced() {
    let mut fixture = with_remote_part(false);
    LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(8));
    let mut sync = klamm_log::SnapshotSync::start(&fixture.log).unwrap().unwrap();
    fixture.log.repair_indexes(Offset(4)).unwrap();
    fixture
        .disk
        .inject(Fault::always(DiskOp::Sync, FaultKind::Io).on_path(".snapshot"));
    let outcome = sync.run(|_| Ok(()));
    assert!(sync.finish(&mut fixture.log, outcome).unwrap_err().is_disk_failure());
}

#[test]
fn a_verified_abort_is_kept_if_its_marker_is_unreadable_or_corrupt() {
    // The positions are in the marker's base offset and in its producer ID.
    for position in [None, Some(7), Some(50)] {
        let mut fixture = with_remote_abort(true);
        let segment = file(12, "log");
        match position {
            Some(position) => fixture.disk.flip_bits(&segment, position, 2).unwrap(),
            None => fixture
                .disk
                .inject(Fault::always(DiskOp::Read, FaultKind::Io).on_path("12.log")),
        }
        fixture.log.repair_indexes(Offset(4)).unwrap();
        match position {
            Some(position) => fixture.disk.flip_bits(&segment, position, 2).unwrap(),
            None => fixture.disk.clear_faults(),
        }
        assert_eq!(recover_aborts(&mut fixture), [0]);
    }
}

/// Returns a log without a valid first snapshot, whose only local batch aborts the remote one. Tiering is enabled after the abort.
fn with_abort_before_tiering() -> Fixture {
    let mut fixture = empty(1);
    let tiered = LogConfig::clone(fixture.log.config());
    let untiered = LogConfig {
        tiering: None,
        ..tiered.clone()
    };
    fixture.log.update_config(untiered.into());
    fixture.append(&mut batch(1, 0, 0, NOW, true)).unwrap();
    fixture.log.roll().unwrap();
    end_transaction(&mut fixture, 1, false);
    fixture.log.update_config(tiered.into());
    // A high watermark at the log end would let retention roll the active segment.
    fixture.log.set_high_watermark(Offset(2));
    fixture.log.flush().unwrap();
    delete_uploaded(&mut fixture, 2);
    assert_eq!(starts(&fixture), (0, 2));
    corrupt_snapshot(&fixture, 2);
    fixture
}

#[test]
fn an_abort_from_before_tiering_was_enabled_is_kept() {
    assert_eq!(recover_aborts(&mut with_abort_before_tiering()), [0]);
}

#[test]
fn an_unexpected_recovery_on_a_full_disk_keeps_a_synced_abort() {
    let mut fixture = with_abort_before_tiering();
    fixture.log.close().unwrap();
    shorten(
        &fixture,
        &checksum_file(),
        fixture.disk.read(&checksum_file()).unwrap().len() as u64,
    );
    fixture
        .disk
        .inject(Fault::always(DiskOp::Write, FaultKind::NoSpace).on_path(CHECKSUMS));
    // A log that ends before its recovery point is recovered despite the clean shutdown.
    fixture.reopen(OpenState {
        is_clean: true,
        recovery_point: Offset(4),
        ..OpenState::default()
    });
    assert_eq!(aborts(&fixture), [0]);
}

#[test]
fn an_interrupted_swap_of_the_first_segment_keeps_its_snapshot() {
    let mut fixture = with_remote_part(false);
    let expected = fixture.disk.read(&file(4, "snapshot")).unwrap();
    fixture.disk.rename(&file(4, "log"), &file(4, "log.swap")).unwrap();
    fixture.reopen(OpenState::default());
    assert_eq!(fixture.disk.read(&file(4, "snapshot")).unwrap(), expected);
}

#[test]
fn a_reconciliation_ends_a_deleted_transaction_and_keeps_the_remote_producers() {
    let mut fixture = with_remote_part(true);
    fixture.log.truncate_to(Offset(4), LeaderEnd(Offset(4))).unwrap();
    fixture
        .log
        .increment_log_start_offset(Offset(2), LogStartReason::RemoteRetention)
        .unwrap();
    let reconciliation = Reconciliation::start(&mut fixture.log, Offset(4)..Offset(4)).unwrap();
    assert!(reconciliation.finish(&mut fixture.log).unwrap());
    for _ in 0..2 {
        assert_eq!(fixture.log.producers().first_undecided_offset(), None);
        assert_first_batch_is_deduplicated(&mut fixture, 2);
        fixture.reopen(OpenState::default());
    }
}
