//! Tests the local part of a tiered log: local retention, the export of segments, and the restart after the remote part.

use std::path::Path;

use klamm_io::Disk;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{
    EpochEntry, LogConfig, LogError, LogView, OpenState, RemoteState, Result, SegmentExport, SegmentIndexes,
    SnapshotSync, TieringConfig,
};
use klamm_types::{LeaderEpoch, Offset};

use crate::log_fixture::{DIR, Fixture, NOW, batch, config};

/// Returns an empty log that keeps as little as possible on disk. Its segments hold two batches of two records each.
pub(crate) fn empty(seed: u64) -> Fixture {
    let tiering = TieringConfig {
        is_copy_enabled: true,
        local_retention_ms: -1,
        local_retention_bytes: 1,
        copy_lag_ms: 0,
        copy_lag_bytes: 0,
    };
    Fixture::seeded(
        seed,
        LogConfig {
            segment_bytes: 200,
            index_interval_bytes: 50,
            tiering: Some(tiering),
            ..config()
        },
    )
}

/// Returns a log with the records of one producer in segments at the offsets 0, 4, 8 and 12.
fn filled() -> Fixture {
    let mut fixture = empty(1);
    for sequence in (0..14).step_by(2) {
        fixture
            .append(&mut batch(7, 0, sequence, NOW.plus_ms(sequence.into()), false))
            .unwrap();
    }
    fixture.log.set_high_watermark(Offset(14));
    fixture.log.flush().unwrap();
    fixture
}

pub(crate) fn delete_uploaded(fixture: &mut Fixture, end: i64) {
    LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(end));
    fixture.log.delete_old_segments().unwrap();
}

pub(crate) fn starts(fixture: &Fixture) -> (i64, i64) {
    (fixture.log.log_start_offset().0, fixture.log.local_start_offset().0)
}

/// Exports the segment at offset 4, with reads that end inside its batches.
pub(crate) fn export(fixture: &Fixture) -> Result<(Vec<u8>, SegmentIndexes)> {
    let mut export = SegmentExport::open(&LogView::of(&fixture.log), Offset(4))?.unwrap();
    let mut bytes = Vec::new();
    while bytes.len() < export.size_bytes as usize {
        bytes.extend(export.read(50)?);
    }
    Ok((bytes, export.finish()?))
}

pub(crate) fn file(offset: i64, extension: &str) -> std::path::PathBuf {
    Path::new(DIR).join(format!("{offset:020}.{extension}"))
}

/// KAFKA-15351.
#[test]
fn local_retention_deletes_only_uploaded_segments_and_keeps_the_log_start_offset() {
    let mut fixture = filled();
    for (uploaded_end, local_start) in [(-1, 0), (7, 4), (12, 12)] {
        delete_uploaded(&mut fixture, uploaded_end);
        assert_eq!(starts(&fixture), (0, local_start));
    }
    fixture.reopen(OpenState::default());
    assert_eq!(
        (starts(&fixture), fixture.log.epochs().entries()[0].start_offset),
        ((0, 12), Offset(0))
    );
}

/// Checks that a retry of the batch at `offset` in a filled log appends nothing.
#[track_caller]
fn assert_deduplicated(fixture: &mut Fixture, offset: i32) {
    fixture.append(&mut batch(7, 0, offset, NOW, false)).unwrap();
    assert_eq!(fixture.log.log_end_offset(), Offset(i64::from(offset) + 2));
}

#[test]
fn the_producers_survive_a_power_loss_during_local_retention() {
    for operations in 0.. {
        let mut fixture = filled();
        // The segment is already flushed, so no flush follows this roll and syncs its snapshot.
        fixture.log.roll().unwrap();
        fixture.log.update_config(retained_for_a_second().config.into());
        fixture.clock.advance(std::time::Duration::from_secs(2));
        LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(14));
        fixture.disk.inject(Fault::power_off_after(operations));
        let is_complete = fixture.log.delete_old_segments().is_ok() && fixture.disk.is_on();
        fixture.disk.lose_power();
        fixture.disk.clear_faults();
        fixture.reopen(OpenState::default());
        assert_deduplicated(&mut fixture, 12);
        if is_complete {
            assert_eq!(starts(&fixture), (0, 14));
            return;
        }
    }
}

#[test]
fn local_retention_rebuilds_a_missing_or_corrupt_producer_snapshot() {
    let mut fixture = filled();
    let snapshot = fixture.disk.read(&file(12, "snapshot")).unwrap();
    fixture.log.roll().unwrap();
    fixture.disk.flip_bits(&file(8, "snapshot"), 12, 1).unwrap();
    fixture.disk.remove_file(&file(12, "snapshot")).unwrap();
    fixture.reopen(crate::simulated::after_crash(Offset(14)));
    fixture.log.set_high_watermark(Offset(12));
    delete_uploaded(&mut fixture, 12);
    assert_eq!(RemoteState::at_first_segment(&fixture.log).unwrap().producers, snapshot);
    fixture.log.truncate_to(Offset(12), LeaderEnd(Offset(12))).unwrap();
    assert_deduplicated(&mut fixture, 10);
}

/// Returns a filled log that is uploaded up to offset 12, and lacks the producer snapshot at offset 8.
fn with_missing_snapshot() -> Fixture {
    let mut fixture = filled();
    fixture.disk.remove_file(&file(8, "snapshot")).unwrap();
    fixture.reopen(crate::simulated::after_crash(Offset(14)));
    fixture.log.set_high_watermark(Offset(14));
    LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(12));
    fixture
}

#[test]
fn local_retention_waits_for_the_repair_of_a_segment_whose_snapshot_is_missing() {
    let mut fixture = with_missing_snapshot();
    fixture.disk.flip_bits(&file(4, "log"), 50, 1).unwrap();
    let outcome = fixture.log.delete_old_segments();
    assert_eq!(starts(&fixture), (0, 4));
    assert!(outcome.unwrap_err().corrupt_segment().is_some());
    fixture.disk.flip_bits(&file(4, "log"), 50, 1).unwrap();
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 2);
}

#[test]
fn local_retention_waits_for_the_space_to_rebuild_a_snapshot() {
    let mut fixture = with_missing_snapshot();
    fixture.disk.set_capacity(Some(0));
    let outcome = fixture.log.delete_old_segments();
    assert_eq!(starts(&fixture), (0, 4));
    assert!(outcome.unwrap_err().is_out_of_space());
    fixture.disk.set_capacity(None);
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 2);
}

#[test]
fn a_rebuilt_snapshot_is_not_overwritten_by_another_round_or_at_shutdown() {
    let mut fixture = filled();
    let full_disk = || Fault::always(DiskOp::Write, FaultKind::NoSpace).on_path(".snapshot");
    fixture.disk.inject(full_disk());
    fixture.log.roll().unwrap();
    fixture.disk.clear_faults();
    fixture.log.update_config(retained_for_a_second().config.into());
    fixture.clock.advance(std::time::Duration::from_secs(2));
    LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(14));
    assert!(fixture.disk.read(&file(14, "snapshot")).is_err());
    let mut snapshots = SnapshotSync::start(&fixture.log).unwrap().unwrap();
    let outcome = snapshots.run(|rebuilt| {
        rebuilt.store(&mut fixture.log)?;
        // From here on, another write would destroy the file.
        fixture.disk.inject(full_disk());
        rebuilt.store(&mut fixture.log)
    });
    outcome.unwrap();
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 4);
    fixture.log.close().unwrap();
    fixture.disk.clear_faults();
    fixture.reopen(OpenState::default());
    assert_deduplicated(&mut fixture, 12);
}

#[test]
fn a_rebuilt_snapshot_does_not_outlive_a_truncation() {
    let mut fixture = with_missing_snapshot();
    let mut snapshots = SnapshotSync::start(&fixture.log).unwrap().unwrap();
    let outcome = snapshots.run(|rebuilt| {
        fixture.log.truncate_to(Offset(6), LeaderEnd(Offset(6))).unwrap();
        rebuilt.store(&mut fixture.log)
    });
    snapshots.finish(&mut fixture.log, outcome).unwrap();
    assert!(fixture.disk.read(&file(8, "snapshot")).is_err());
    assert_eq!(fixture.log.start_retention(Some(&snapshots)).unwrap().segments_count, 1);
}

#[test]
fn a_snapshot_sync_does_not_cover_segments_that_were_rewritten_after_it() {
    let mut fixture = with_missing_snapshot();
    let mut snapshots = SnapshotSync::start(&fixture.log).unwrap().unwrap();
    snapshots.run(|rebuilt| rebuilt.store(&mut fixture.log)).unwrap();
    fixture.log.truncate_to(Offset(6), LeaderEnd(Offset(6))).unwrap();
    for sequence in (6..14).step_by(2) {
        fixture.append(&mut batch(7, 0, sequence, NOW, false)).unwrap();
    }
    fixture.log.set_high_watermark(Offset(14));
    fixture.log.flush().unwrap();
    LogView::of(&fixture.log).set_uploaded_end(&mut fixture.log, Offset(12));
    assert_eq!(fixture.log.start_retention(Some(&snapshots)).unwrap().segments_count, 1);
}

#[test]
fn an_upload_that_precedes_a_truncation_does_not_allow_a_deletion() {
    let mut fixture = filled();
    let outdated = LogView::of(&fixture.log);
    fixture.log.truncate_to(Offset(2), LeaderEnd(Offset(2))).unwrap();
    fixture.fill(6);
    fixture.log.flush().unwrap();
    outdated.set_uploaded_end(&mut fixture.log, Offset(12));
    fixture.log.delete_old_segments().unwrap();
    assert_eq!(starts(&fixture), (0, 0));
}

#[test]
fn a_truncation_into_the_remote_part_restarts_the_log_at_its_start_offset() {
    let mut fixture = filled();
    delete_uploaded(&mut fixture, 12);
    fixture.log.truncate_to(Offset(6), LeaderEnd(Offset(6))).unwrap();
    assert_eq!((starts(&fixture), fixture.log.log_end_offset()), ((0, 0), Offset(0)));
}

/// KAFKA-15195 and KAFKA-15401.
#[test]
fn an_export_depends_neither_on_the_offset_index_nor_on_the_producer_snapshot() {
    let mut fixture = filled();
    let (bytes, indexes) = export(&fixture).unwrap();
    assert_eq!(bytes, fixture.disk.read(&file(4, "log")).unwrap());
    assert_eq!(indexes.offsets, fixture.disk.read(&file(4, "index")).unwrap());
    assert_eq!(indexes.producers, fixture.disk.read(&file(8, "snapshot")).unwrap());
    fixture.disk.flip_bits(&file(4, "index"), 7, 1).unwrap();
    fixture.disk.flip_bits(&file(4, "snapshot"), 12, 1).unwrap();
    fixture.disk.remove_file(&file(8, "snapshot")).unwrap();
    assert_eq!(export(&fixture).unwrap(), (bytes, indexes));

    fixture = filled();
    fixture.disk.flip_bits(&file(4, "log"), 150, 1).unwrap();
    assert!(matches!(export(&fixture), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_restart_after_the_remote_part_is_atomic_under_a_power_loss() {
    let state = RemoteState {
        log_start_offset: Offset(0),
        next_offset: Offset(8),
        epochs: vec![EpochEntry {
            epoch: LeaderEpoch(0),
            start_offset: Offset(0),
        }],
        producers: export(&filled()).unwrap().1.producers,
    };
    for operations in 0.. {
        let mut fixture = empty(operations);
        fixture.disk.inject(Fault::power_off_after(operations));
        let is_complete = state.install(&mut fixture.log).is_ok() && fixture.disk.is_on();
        fixture.disk.lose_power();
        fixture.disk.clear_faults();
        fixture.reopen(OpenState::default());
        if !is_complete && fixture.log.log_end_offset() == Offset(0) {
            assert!(fixture.log.epochs().entries().is_empty(), "operation {operations}");
            continue;
        }
        assert_eq!(
            (starts(&fixture), fixture.log.epochs().entries()),
            ((0, 8), &state.epochs[..]),
            "operation {operations}"
        );
        assert!(
            fixture.append(&mut batch(7, 0, 10, NOW, false)).is_err(),
            "the producer was lost"
        );
        fixture.append(&mut batch(7, 0, 8, NOW, false)).unwrap();
        if is_complete {
            return;
        }
    }
}

/// Returns an empty log whose local retention is one second.
fn retained_for_a_second() -> Fixture {
    let mut config = empty(1).config;
    config.tiering = config.tiering.map(|tiering| TieringConfig {
        local_retention_ms: 1000,
        local_retention_bytes: -1,
        ..tiering
    });
    Fixture::new(config)
}

/// KAFKA-20609.
#[test]
fn a_future_timestamp_does_not_keep_an_uploaded_segment_on_the_disk() {
    let mut fixture = retained_for_a_second();
    fixture
        .append(&mut batch(-1, -1, -1, NOW.plus_ms(600_000), false))
        .unwrap();
    fixture.fill(2);
    fixture.log.flush().unwrap();
    fixture.clock.advance(std::time::Duration::from_secs(2));
    delete_uploaded(&mut fixture, 4);
    assert_eq!(starts(&fixture), (0, 4));
}

#[test]
fn local_retention_does_not_roll_a_segment_with_a_future_timestamp() {
    for (timestamp, local_start) in [(NOW, 2), (NOW.plus_ms(600_000), 0)] {
        let mut fixture = retained_for_a_second();
        fixture.append(&mut batch(-1, -1, -1, timestamp, false)).unwrap();
        fixture.log.set_high_watermark(Offset(2));
        fixture.clock.advance(std::time::Duration::from_secs(2));
        fixture.log.delete_old_segments().unwrap();
        fixture.log.flush().unwrap();
        delete_uploaded(&mut fixture, 2);
        assert_eq!(starts(&fixture), (0, local_start));
    }
}

#[test]
fn an_inherited_compaction_policy_does_not_expire_the_remote_part() {
    let mut fixture = filled();
    delete_uploaded(&mut fixture, 4);
    let mut config = LogConfig::clone(fixture.log.config());
    config.is_compact = true;
    config.retention_bytes = 1;
    config.tiering.as_mut().unwrap().is_copy_enabled = false;
    fixture.log.update_config(config.into());
    fixture.log.delete_old_segments().unwrap();
    assert_eq!(starts(&fixture), (0, 4));
}
