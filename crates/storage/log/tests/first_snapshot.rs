//! Tests that a tiered log keeps the producers of its remote records when the snapshot at its first segment is lost.

use klamm_builders::batches;
use klamm_io::Disk;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{LogStartReason, LogView, OpenState, Reconciliation, RemoteState, Scrub, ScrubStep};
use klamm_types::Offset;

use crate::log_fixture::{Fixture, NOW, batch};
use crate::simulated::AppendFrom;
use crate::tiering::{delete_uploaded, empty, export, file, starts};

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
            fixture
                .disk
                .inject(Fault::always(DiskOp::Write, FaultKind::NoSpace).on_path(".snapshot"));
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
fn with_remote_abort(has_checksum: bool) -> Fixture {
    let mut fixture = with_remote_part(true);
    let mut marker = batches::marker(1, 1, false, NOW);
    fixture.log.append_from_coordinator(&mut marker).unwrap();
    if has_checksum {
        fixture.log.roll().unwrap();
        corrupt_snapshot(&fixture, 13);
    }
    fixture.log.flush().unwrap();
    for offset in [4, 8, 12] {
        corrupt_snapshot(&fixture, offset);
    }
    fixture
}

/// Recovers the log, checks that no transaction is open, and returns the first offsets of the aborted ones.
fn recover_aborts(fixture: &mut Fixture) -> Vec<i64> {
    fixture.reopen(OpenState::default());
    assert_eq!(fixture.log.last_stable_offset(), Offset(13));
    let aborted = fixture.log.reader().collect_aborted_txns(Offset(4), Offset(13));
    aborted.unwrap().iter().map(|txn| txn.first_offset.0).collect()
}

#[test]
fn recovery_without_any_snapshot_keeps_the_remote_records_of_a_transaction_aborted() {
    for has_checksum in [false, true] {
        assert_eq!(recover_aborts(&mut with_remote_abort(has_checksum)), [0]);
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
    for (has_checksum, position) in [(false, 9), (true, 9), (true, 17)] {
        let mut fixture = with_remote_abort(has_checksum);
        fixture.disk.flip_bits(&file(12, "txnindex"), position, 2).unwrap();
        assert!(recover_aborts(&mut fixture).is_empty());
    }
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
