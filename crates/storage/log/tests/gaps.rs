//! Tests that recovery keeps every valid record, as Kafka does, and that a power loss leaves no gap.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimClock, SimDisk};
use klamm_io::{Disk, OpenMode};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{
    LogConfig, LogEnd, LogError, LogSnapshot, LogStartReason, MissingOffsets, OpenState, PartitionLog, RecoveryEvent,
    Result,
};
use klamm_records::{BatchBuilder, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::simulated::{after_crash, after_shutdown, env};

const DIR: &str = "/logs/orders-0";
const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn open(disk: &SimDisk, state: OpenState) -> Result<PartitionLog> {
    recover(disk, state).map(|(log, _)| log)
}

/// Also returns the first discontinuity.
fn recover(disk: &SimDisk, state: OpenState) -> Result<(PartitionLog, Option<Offset>)> {
    let config = LogConfig {
        segment_bytes: 1_000,
        segment_index_bytes: 1_000,
        index_interval_bytes: 200,
        is_compact: true,
        ..LogConfig::default()
    };
    let env = env(disk, &SimClock::manual(NOW));
    let mut first = None;
    let log = PartitionLog::open_with_progress(env.into(), Path::new(DIR), Arc::new(config), state, &mut |event| {
        if let RecoveryEvent::Discontinuity(offset) = event {
            first.get_or_insert(offset);
        }
    })?;
    Ok((log, first))
}

/// Returns a disk with a closed log that has two batches per segment. Each batch is given as (offset, leader epoch).
fn disk_with(offsets: &[(i64, i32)]) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    for (offset, epoch) in offsets {
        let mut builder = BatchBuilder::new(batches::replicated(Offset(*offset), *epoch));
        builder.push(NOW, None, Some(&[7; 400]));
        log.append_as_follower(&builder.build(), LeaderEpoch(i32::MAX)).unwrap();
    }
    log.close().unwrap();
    disk.make_durable();
    disk.lose_power();
    disk
}

fn unclean(recovery_point: i64) -> OpenState {
    after_crash(Offset(recovery_point))
}

const WITH_GAPS: [(i64, i32); 5] = [(0, 0), (1, 0), (9, 0), (10, 0), (20, 0)];

#[test]
fn recovery_never_truncates_at_a_gap() {
    for (recovery_point, expected) in [(0, Some(2)), (2, Some(2)), (9, Some(11)), (20, None)] {
        let (log, discontinuity) = recover(&disk_with(&WITH_GAPS), unclean(recovery_point)).unwrap();
        assert_eq!(
            (log.log_end_offset(), log.segments().count(), discontinuity),
            (Offset(21), 3, expected.map(Offset)),
            "recovery point {recovery_point}"
        );
    }
}

#[test]
fn only_a_gap_after_a_sparse_segment_is_attributed_to_compaction() {
    for (second_offset, is_compacted) in [(1, false), (3, true)] {
        let disk = disk_with(&[(0, 0), (second_offset, 0), (9, 0)]);
        let env = env(&disk, &SimClock::manual(NOW));
        let log = PartitionLog::open(env, Path::new(DIR), Arc::default(), unclean(10)).unwrap();
        let log = LogSnapshot::of(&log);
        let missing = MissingOffsets::find(&log).unwrap().unwrap();
        assert_eq!(missing.offsets, Offset(second_offset + 1)..Offset(9));
        assert_eq!(missing.is_due_to_compaction(&log).unwrap(), is_compacted);
    }
}

#[test]
fn recovery_keeps_batches_of_an_older_leader_epoch() {
    let (log, discontinuity) = recover(&disk_with(&[(0, 7), (1, 7), (2, 0), (3, 0)]), unclean(0)).unwrap();
    assert_eq!((log.log_end_offset(), discontinuity), (Offset(4), Some(Offset(2))));
}

#[test]
fn rebuilding_the_leader_epochs_does_not_truncate_a_synced_segment() {
    let disk = disk_with(&WITH_GAPS);
    let segment = Path::new(DIR).join("00000000000000000000.log");
    disk.flip_bits(&segment, 100, 1).unwrap();
    disk.flip_bits(&Path::new(DIR).join("leader-epoch-checkpoint"), 0, 1)
        .unwrap();
    let before = disk.read(&segment).unwrap();
    let opened = open(&disk, unclean(21));
    assert!(matches!(opened, Err(LogError::Corrupt { path, .. }) if path == segment));
    assert_eq!(disk.read(&segment).unwrap(), before);
    assert_eq!(LogEnd::read(&disk, Path::new(DIR)).unwrap().offset, Offset(21));
}

#[test]
fn the_end_of_a_closed_log_does_not_depend_on_its_index() {
    let segment = Path::new(DIR).join("00000000000000000009.log");
    for (removed_bytes, index, end) in [
        (0, None, 11),
        (1, None, 10),
        (900, None, 9),
        (0, Some([0xff; 8]), 11),
        (0, Some([0, 0, 0, 1, 0, 0, 0, 33]), 11),
    ] {
        let disk = disk_with(&WITH_GAPS[..4]);
        let file = disk.open(&segment, OpenMode::ReadWrite).unwrap();
        file.set_len(file.len().unwrap() - removed_bytes).unwrap();
        if let Some(entry) = index {
            let index = disk.open(&segment.with_extension("index"), OpenMode::ReadWrite);
            index.unwrap().write_all_at(&entry, 0).unwrap();
        }
        let found = LogEnd::read(&disk, Path::new(DIR)).unwrap();
        assert_eq!(
            found.offset,
            Offset(end),
            "{removed_bytes} bytes removed, index {index:?}"
        );
    }
}

#[test]
fn the_verified_epoch_ignores_a_torn_batch() {
    for garbage in [0x7f, 0xff] {
        let disk = disk_with(&[(0, 1), (1, 2), (2, 3)]);
        let verified_epoch = || LogEnd::read_verified_epoch(&disk, Path::new(DIR)).unwrap();
        assert_eq!(verified_epoch(), Some(LeaderEpoch(3)));
        let segment = Path::new(DIR).join("00000000000000000002.log");
        disk.flip_bits(&segment, 12, garbage).unwrap();
        disk.flip_bits(&segment, 100, garbage).unwrap();
        assert_eq!(verified_epoch(), Some(LeaderEpoch(2)));
    }
}

#[test]
fn a_violated_invariant_stops_the_log_and_changes_nothing() {
    let violations: [fn(&mut PartitionLog); 2] = [
        |log| log.set_high_watermark(Offset(22)),
        |log| assert!(log.truncate_to(Offset(-1), LeaderEnd(Offset(-1))).is_err()),
    ];
    for violate in violations {
        let mut log = open(&disk_with(&WITH_GAPS), unclean(21)).unwrap();
        violate(&mut log);
        assert!(matches!(
            log.truncate_to(Offset(9), LeaderEnd(Offset(9))),
            Err(LogError::InvariantViolated(_))
        ));
        assert!(matches!(log.delete_old_segments(), Err(LogError::InvariantViolated(_))));
        assert_eq!((log.high_watermark(), log.log_end_offset()), (Offset(0), Offset(21)));
    }
}

#[test]
fn a_follower_rejects_batches_whose_offsets_run_backward() {
    let batch = |base_offset, records| {
        let mut builder = BatchBuilder::new(batches::replicated(Offset(base_offset), 0));
        (0..records).for_each(|_| builder.push(NOW, None, Some(&[7; 400])));
        builder.build()
    };
    // The cases are: a batch that ends before its base offset, the same batch followed by a valid one, and a batch that
    // would start a new segment at an offset inside the previous batch.
    for (fetched, end) in [
        (batch(10, 0), 0),
        ([batch(10, 0), batch(10, 1)].concat(), 0),
        ([batch(0, 2), batch(1, 2)].concat(), 2),
    ] {
        let mut log = open(&SimDisk::new(1), OpenState::default()).unwrap();
        let result = log.append_as_follower(&fetched, LeaderEpoch(0));
        assert!(matches!(result, Err(LogError::OffsetsOutOfOrder)), "{result:?}");
        assert_eq!(
            (log.log_end_offset(), log.health().failure_reason()),
            (Offset(end), None)
        );
    }
}

/// Tests a restored backup that combines a clean-shutdown marker with the files of a log that was in use.
#[test]
fn a_stale_clean_shutdown_marker_does_not_hide_a_torn_batch() {
    let disk = disk_with(&[(0, 0), (1, 0)]);
    let files = disk.list(Path::new(DIR)).unwrap();
    let last = files
        .iter()
        .filter(|file| file.name.contains(".log"))
        .max_by_key(|file| &file.name)
        .unwrap();
    disk.flip_bits(&Path::new(DIR).join(&last.name), last.len - 9, 1)
        .unwrap();
    let state = OpenState {
        is_clean: true,
        ..unclean(1)
    };
    assert_eq!(open(&disk, state).unwrap().log_end_offset(), Offset(1));
}

#[test]
fn a_stale_clean_shutdown_marker_loses_no_leader_epoch() {
    let old = disk_with(&[(0, 0)]);
    let new = disk_with(&[(0, 0), (1, 2), (2, 2), (3, 5)]);
    let checkpoint = Path::new(DIR).join("leader-epoch-checkpoint");
    new.replace(&checkpoint, &old.read(&checkpoint).unwrap()).unwrap();
    // The second startup trusts the leader epoch checkpoint that the first startup wrote.
    for recovery_point in [1, 4] {
        let state = after_shutdown(Offset(recovery_point));
        let log = open(&new, state).unwrap();
        let epochs = [0, 1, 2, 3].map(|offset| log.epochs().epoch_for_offset(Offset(offset)).unwrap().0);
        assert_eq!(epochs, [0, 2, 2, 5]);
    }
}

#[test]
fn a_lost_first_segment_does_not_advance_the_log_start_offset() {
    for (log_start, segments) in [(0, 3), (2, 2)] {
        let disk = disk_with(&[(0, 0), (1, 0), (2, 0), (3, 0), (4, 0)]);
        disk.remove_file(&Path::new(DIR).join("00000000000000000000.log"))
            .unwrap();
        let state = OpenState {
            log_start_offset: Offset(log_start),
            ..after_shutdown(Offset(5))
        };
        for _ in 0..2 {
            let mut log = open(&disk, state).unwrap();
            assert_eq!(
                (log.log_start_offset(), log.segments().count()),
                (Offset(log_start), segments)
            );
            log.close().unwrap();
        }
    }
}

fn append_at(log: &mut PartitionLog, offset: i64) {
    let mut builder = BatchBuilder::new(batches::replicated(Offset(offset), 0));
    builder.push(NOW, None, Some(&[7; 400]));
    log.append_as_follower(&builder.build(), LeaderEpoch(0)).unwrap();
}

fn stored_offsets(disk: &SimDisk) -> Vec<i64> {
    let files = disk.list(Path::new(DIR)).unwrap().into_iter();
    let segments = files.filter(|file| file.name.ends_with(".log"));
    let bytes = Vec::from_iter(segments.flat_map(|file| disk.read(&Path::new(DIR).join(file.name)).unwrap()));
    Vec::from_iter(Batches::new(&bytes).map(|batch| batch.unwrap().base_offset().0))
}

/// The second log has the gaps of a compacted leader. A kill comes first in some runs, and the checkpoint may be outdated.
#[test]
fn a_power_loss_leaves_a_prefix_of_the_log() {
    let mut lengths = BTreeSet::new();
    for seed in 0..2000 {
        let written = [[0, 1, 2, 3, 4, 5, 6], [0, 1, 9, 10, 20, 22, 30]][seed as usize % 2];
        let (flushed, is_killed_first, has_checkpoint) =
            (seed as usize / 2 % 8, seed / 16 % 2 == 0, seed / 32 % 2 == 0);
        let disk = SimDisk::new(seed);
        let mut log = open(&disk, OpenState::default()).unwrap();
        disk.make_durable();
        for (index, offset) in written.into_iter().enumerate() {
            append_at(&mut log, offset);
            if index + 1 == flushed {
                log.flush().unwrap();
            }
        }
        assert_eq!(log.segments().count(), 4);
        let state = unclean(if has_checkpoint { log.recovery_point().0 } else { 0 });
        drop(log);
        if is_killed_first {
            open(&disk, state).unwrap();
            assert_eq!(stored_offsets(&disk), written, "seed {seed}");
        }
        disk.lose_power();
        let log = open(&disk, state).unwrap();
        let offsets = stored_offsets(&disk);
        assert!(written.starts_with(&offsets), "seed {seed}: {offsets:?}");
        assert!(offsets.len() >= flushed, "seed {seed}: {offsets:?}");
        assert!(offsets.last().is_none_or(|last| *last < log.log_end_offset().0));
        lengths.insert(offsets.len());
    }
    assert_eq!(lengths, BTreeSet::from_iter(0..=7));
}

/// The recovery point is at the next segment, so only the marker makes recovery read the old one.
#[test]
fn the_indexes_of_a_marked_segment_are_rebuilt() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    (0..2).for_each(|offset| append_at(&mut log, offset));
    log.flush().unwrap();
    log.roll().unwrap();
    drop(log);
    let index = Path::new(DIR).join("00000000000000000000.timeindex");
    let written = disk.read(&index).unwrap();
    disk.replace(&index, &vec![0; written.len()]).unwrap();
    assert_eq!(open(&disk, unclean(2)).unwrap().log_end_offset(), Offset(2));
    assert_eq!(disk.read(&index).unwrap(), written);
}

#[test]
fn the_marker_of_a_truncated_segment_does_not_end_the_log() {
    for seed in 0..100 {
        let disk = SimDisk::new(seed);
        let mut log = open(&disk, OpenState::default()).unwrap();
        disk.make_durable();
        (0..3).for_each(|offset| append_at(&mut log, offset));
        log.truncate_to(Offset(1), LeaderEnd(Offset(1))).unwrap();
        log.roll().unwrap();
        append_at(&mut log, 5);
        log.flush().unwrap();
        drop(log);
        disk.lose_power();
        open(&disk, unclean(0)).unwrap();
        assert_eq!(stored_offsets(&disk), [0, 5], "seed {seed}");
    }
}

#[test]
fn a_marker_never_removes_flushed_records() {
    for end in [5, 9] {
        for state in [unclean(9), unclean(21), after_shutdown(Offset(21))] {
            let disk = disk_with(&WITH_GAPS);
            let marker = Path::new(DIR).join(format!("{end:020}.snapshot.cleaned"));
            disk.replace(&marker, b"").unwrap();
            let mut log = open(&disk, state).unwrap();
            log.flush().unwrap();
            assert_eq!(log.log_end_offset(), Offset(21));
            assert!(!disk.exists(&marker).unwrap());
        }
    }
}

#[test]
fn retention_syncs_no_segment_that_it_deletes_and_leaves_no_marker() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    (0..3).for_each(|offset| append_at(&mut log, offset));
    log.set_high_watermark(Offset(3));
    log.increment_log_start_offset(Offset(2), LogStartReason::LeaderStart(Offset(2)))
        .unwrap();
    disk.inject(Fault::always(DiskOp::Sync, FaultKind::Io).on_path(".log"));
    assert_eq!(log.delete_old_segments().unwrap(), 1);
    disk.clear_faults();
    drop(log);
    open(&disk, unclean(0)).unwrap();
    assert_eq!(stored_offsets(&disk), [2]);
}
