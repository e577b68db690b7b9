//! Tests that recovery keeps every valid record, as Kafka does, and reports the offset from which a follower should fetch
//! the log again.

use std::path::Path;
use std::sync::Arc;

use klamm_builders::batches;
use klamm_io::sim::{SimClock, SimDisk};
use klamm_io::{Disk, OpenMode};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{LogConfig, LogEnd, LogError, OpenState, PartitionLog, Result};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::simulated::{after_crash, after_shutdown, env};

const DIR: &str = "/logs/orders-0";
const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn open(disk: &SimDisk, state: OpenState) -> Result<PartitionLog> {
    let config = LogConfig {
        segment_bytes: 1_000,
        segment_index_bytes: 1_000,
        index_interval_bytes: 200,
        is_compact: true,
        ..LogConfig::default()
    };
    let env = env(disk, &SimClock::manual(NOW));
    PartitionLog::open(env, Path::new(DIR), Arc::new(config), state)
}

/// Returns a disk with a closed log that has two batches per segment. Each batch is given as (offset, leader epoch).
fn disk_with(batches: &[(i64, i32)]) -> SimDisk {
    disk_with_specs(
        batches
            .iter()
            .map(|(offset, epoch)| batches::replicated(Offset(*offset), *epoch)),
    )
}

fn disk_with_specs(specs: impl IntoIterator<Item = BatchSpec>) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    for spec in specs {
        let mut builder = BatchBuilder::new(spec);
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
    for (recovery_point, cleaned_to, suspect) in [
        (0, Some(20), None),
        (0, None, Some(2)),
        (2, None, Some(2)),
        (9, None, Some(11)),
        (20, None, None),
    ] {
        let state = OpenState {
            cleaned_to: cleaned_to.map(Offset),
            ..unclean(recovery_point)
        };
        let log = open(&disk_with(&WITH_GAPS), state).unwrap();
        assert_eq!(
            (log.log_end_offset(), log.segments().count(), log.suspect_offset()),
            (Offset(21), 3, suspect.map(Offset)),
            "recovery point {recovery_point}, cleaned to {cleaned_to:?}"
        );
    }
}

#[test]
fn only_a_gap_inside_a_transaction_may_lack_a_marker() {
    for (transaction_start, expected) in [(1, true), (9, false)] {
        let specs = [0, 1, 9].map(|offset| {
            let plain = batches::replicated(Offset(offset), 0);
            let transactional = BatchSpec {
                base_offset: plain.base_offset,
                leader_epoch: plain.leader_epoch,
                ..batches::transactional(7, 0, 0)
            };
            if offset == transaction_start {
                transactional
            } else {
                plain
            }
        });
        let mut log = open(&disk_with_specs(specs), unclean(0)).unwrap();
        assert_eq!(log.may_lack_marker(), expected);
        log.truncate_to(Offset(2), LeaderEnd(Offset(2))).unwrap();
        assert!(!log.may_lack_marker());
    }
}

#[test]
fn accepting_one_gap_leaves_the_next_one_suspect() {
    let mut log = open(&disk_with(&WITH_GAPS), unclean(0)).unwrap();
    let first = log.suspect_range().unwrap();
    log.accept_gaps_below(first.end);
    assert_eq!((first.start, log.suspect_offset()), (Offset(2), Some(Offset(11))));
}

#[test]
fn recovery_keeps_batches_of_an_older_leader_epoch() {
    let log = open(&disk_with(&[(0, 7), (1, 7), (2, 0), (3, 0)]), unclean(0)).unwrap();
    assert_eq!(
        (log.log_end_offset(), log.suspect_offset()),
        (Offset(4), Some(Offset(2)))
    );
}

#[test]
fn the_checkpoint_stays_below_a_suspect_gap_until_it_is_resolved() {
    for truncates in [true, false] {
        let mut log = open(&disk_with(&WITH_GAPS), unclean(9)).unwrap();
        log.flush().unwrap();
        assert_eq!(log.verified_recovery_point(), Offset(11));
        if truncates {
            log.truncate_to(Offset(11), LeaderEnd(Offset(11))).unwrap();
        } else {
            log.accept_suspect_records();
        }
        assert_eq!(log.suspect_offset(), None);
        assert_eq!(log.verified_recovery_point(), Offset(if truncates { 11 } else { 21 }));
    }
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

/// A roll syncs the directory first, so a later segment never outlives the name of an earlier one.
#[test]
fn a_power_loss_alone_never_advances_the_log_start_offset() {
    for seed in 0..200 {
        let disk = SimDisk::new(seed);
        let mut log = open(&disk, OpenState::default()).unwrap();
        disk.make_durable();
        for offset in 0..3 {
            let mut builder = BatchBuilder::new(batches::replicated(Offset(offset), 0));
            builder.push(NOW, None, Some(&[7; 400]));
            log.append_as_follower(&builder.build(), LeaderEpoch(0)).unwrap();
        }
        assert_eq!(log.segments().count(), 2);
        drop(log);
        disk.lose_power();
        assert_eq!(
            open(&disk, unclean(0)).unwrap().log_start_offset(),
            Offset(0),
            "seed {seed}"
        );
    }
}
