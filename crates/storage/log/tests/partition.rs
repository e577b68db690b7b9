//! Tests the log behavior that leaders and followers rely on: transactions, lookups, retention, truncation, and handling of
//! missing or corrupt files.
//!
//! Long because all tests exercise one log on one simulated disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::log_fixture::{DIR, Fixture, NOW, batch, config, find_by_time};
use crate::simulated::{AppendFrom, after_crash, after_shutdown, env, leader, leader_in_epoch, read_log, read_region};
use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimDisk};
use klamm_io::{Disk, OpenMode};
use klamm_log::LogStartReason::DeleteRecords;
use klamm_log::TruncationReason::{CheckpointedStart, LeaderEnd};
use klamm_log::{
    AppendOrigin, DirKind, DirName, FetchIsolation, LeaderAppend, LogConfig, LogError, OpenState, PartitionLog,
    RecoveryEvent, TailPart,
};
use klamm_records::control::EndTransactionMarker;
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, Uuid};

#[test]
fn a_disk_error_in_any_step_of_an_append_fails_the_log() {
    // A fault matches the temporary name under which the roll has opened the file.
    let in_second_segment = |op, kind: &str| Fault::once(op, FaultKind::Io).on_path(format!(".{kind}.deleted"));
    // Each segment holds two batches. The log starts with one batch, and the first new batch duplicates it.
    for (fault, end) in [
        (Fault::once(DiskOp::Write, FaultKind::TornWrite), 2),
        (Fault::once(DiskOp::Write, FaultKind::OutOfDescriptors), 2),
        (in_second_segment(DiskOp::Open, "index"), 4),
        (Fault::once(DiskOp::Rename, FaultKind::Io), 4),
        (in_second_segment(DiskOp::Write, "log"), 4),
        (in_second_segment(DiskOp::Sync, "log"), 6),
    ] {
        let mut fixture = Fixture::new(LogConfig {
            segment_bytes: 200,
            flush_messages: 1,
            ..config()
        });
        fixture.append(&mut batch(1, 0, 0, NOW, false)).unwrap();
        fixture.disk.inject(fault.clone());
        let mut batches = [0, 2, 4, 6, 8].map(|sequence| batch(1, 0, sequence, NOW, false));
        let result = batches.iter_mut().try_for_each(|batch| fixture.append(batch).map(drop));
        assert!(result.is_err(), "{fault:?}");
        assert_eq!(fixture.log.log_end_offset(), Offset(end), "{fault:?}");
        let retry = fixture.append(&mut batch(1, 0, 2, NOW, false));
        assert!(matches!(retry, Err(LogError::Failed(_))), "{fault:?}: {retry:?}");
    }
}

#[test]
fn recovery_truncates_a_batch_with_a_zeroed_base_offset() {
    let mut fixture = Fixture::new(config());
    fixture.fill(2);
    let end_of_second = read_everything(&fixture.log).len() as u64;
    let mut builder = BatchBuilder::new(BatchSpec::default());
    (0..6).for_each(|_| builder.push(NOW, None, Some(b"more")));
    fixture.append(&mut builder.build()).unwrap();
    let path = Path::new(DIR).join("00000000000000000000.log");
    let file = fixture.disk.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[0; 8], end_of_second).unwrap();
    fixture.reopen(OpenState::default());
    assert_eq!(fixture.log.log_end_offset(), Offset(4));
}

#[test]
fn a_torn_batch_does_not_become_valid_after_a_power_loss() {
    let log_file = Path::new(DIR).join("00000000000000000000.log");
    for seed in 0..40 {
        let mut fixture = Fixture::seeded(seed, config());
        let torn = batch(-1, -1, -1, NOW, false);
        assert_eq!(torn.last(), Some(&0), "it has no headers");
        fixture.append(&mut batch(-1, -1, -1, NOW, false)).unwrap();
        fixture.append(&mut torn.clone()).unwrap();
        fixture.log.flush().unwrap();
        // Simulate a torn write: the last byte of the second batch never reached the disk.
        let file = fixture.disk.open(&log_file, OpenMode::ReadWrite).unwrap();
        file.set_len(file.len().unwrap() - 1).unwrap();
        file.sync_data().unwrap();
        fixture.reopen(OpenState::default());
        assert_eq!(fixture.log.log_end_offset(), Offset(2));
        for _ in 0..3 {
            fixture.append(&mut batch(-1, -1, -1, NOW.plus_ms(1), false)).unwrap();
        }
        fixture.disk.lose_power();
        fixture.reopen(OpenState::default());
        let remaining = read_everything(&fixture.log);
        let second = Batches::new(&remaining).nth(1).transpose().unwrap();
        let timestamp = second.map(|batch| batch.max_timestamp());
        assert!(timestamp.is_none_or(|timestamp| timestamp > NOW), "seed {seed}");
    }
}

#[test]
fn retention_does_not_trust_a_zeroed_time_index() {
    let mut fixture = Fixture::seeded(0, Fixture::small().config);
    fixture.config.retention_ms = 60_000;
    fixture.fill(9);
    fixture.log.flush().unwrap();
    let state = after_crash(fixture.log.recovery_point());
    let path = Path::new(DIR).join("00000000000000000000.timeindex");
    let index = fixture.disk.open(&path, OpenMode::ReadWrite).unwrap();
    index.write_all_at(&[0; 120], 0).unwrap();
    fixture.reopen(state);
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 0);
}

#[test]
fn a_time_index_of_zeros_is_trusted_only_if_the_batches_confirm_it() {
    for (second_timestamp, is_intact) in [(Timestamp(0), true), (NOW, false)] {
        let mut fixture = Fixture::new(LogConfig {
            segment_bytes: 200,
            segment_ms: i64::MAX,
            retention_ms: 60_000,
            ..config()
        });
        for timestamp in [Timestamp(0), second_timestamp, NOW] {
            let mut builder = BatchBuilder::new(BatchSpec::default());
            builder.push(timestamp, None, Some(b"a value"));
            fixture.append(&mut builder.build()).unwrap();
        }
        fixture.log.flush().unwrap();
        let path = Path::new(DIR).join("00000000000000000000.timeindex");
        let index = fixture.disk.open(&path, OpenMode::ReadWrite).unwrap();
        index.set_len(0).and_then(|()| index.set_len(12)).unwrap();
        fixture.reopen(after_crash(fixture.log.recovery_point()));
        let changes = fixture.disk.changes();
        find_by_time(&fixture.log, Some(Timestamp(0))).unwrap();
        assert_eq!(fixture.disk.changes() == changes, is_intact);
        assert_eq!(fixture.log.delete_old_segments().unwrap(), usize::from(is_intact));
    }
}

#[test]
fn a_copied_tail_has_no_record_before_its_first_offset() {
    let mut fixture = Fixture::new(config());
    fixture.fill(3);
    for first in 0..6 {
        let part = TailPart::first_from(&fixture.log, Offset(first)).unwrap().unwrap();
        let path = PathBuf::from(format!("/logs/{first}.log"));
        part.copy_to(&fixture.disk, &path).unwrap();
        let bytes = fixture.disk.read(&path).unwrap();
        assert_eq!(bytes.len() as u64, part.size_bytes());
        let mut offsets = Vec::new();
        for batch in Batches::new(&bytes).map(Result::unwrap) {
            batch.verify_crc().unwrap();
            let mut records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                offsets.push(record.offset.0);
            }
        }
        assert_eq!(offsets, Vec::from_iter(first..6));
    }
}

#[test]
fn a_rebuilt_index_survives_a_power_loss() {
    let names = ["00000000000000000000.timeindex", "00000000000000000000.index"];
    for seed in 0..20 {
        for missing in names {
            let mut fixture = Fixture::seeded(seed, Fixture::small().config);
            fixture.config.retention_ms = 60_000;
            fixture.fill(9);
            fixture.log.flush().unwrap();
            let state = after_crash(fixture.log.recovery_point());
            fixture.disk.remove_file(&Path::new(DIR).join(missing)).unwrap();
            for _ in 0..2 {
                fixture.reopen(state);
                assert_eq!(fixture.log.delete_old_segments().unwrap(), 0, "seed {seed}, {missing}");
                fixture.disk.lose_power();
            }
        }
    }
}

#[test]
fn the_indexes_of_a_segment_with_only_flushed_records_are_synced_after_its_roll() {
    for seed in 0..20 {
        let mut fixture = Fixture::seeded(
            seed,
            LogConfig {
                flush_messages: 1,
                ..Fixture::small().config
            },
        );
        // Remove both index files, to simulate a power failure during a partition's first append.
        for kind in ["index", "timeindex"] {
            let path = Path::new(DIR).join(format!("00000000000000000000.{kind}"));
            fixture.fill(i32::from(kind == "index"));
            fixture.log.truncate_to(Offset(0), LeaderEnd(Offset(0))).unwrap();
            fixture.disk.remove_file(&path).unwrap();
        }
        fixture.reopen(OpenState::default());
        fixture.fill(2);
        let durable = fixture.log.recovery_point();
        fixture.log.roll().unwrap();
        let plan = fixture.log.start_flush_sealed().unwrap().unwrap();
        fixture.log.finish_flush(&plan, plan.run()).unwrap();
        fixture.disk.lose_power();
        assert_eq!(durable, Offset(4));
        let names = fixture.names();
        for kind in ["log", "index", "timeindex"] {
            let name = format!("00000000000000000000.{kind}");
            assert!(names.contains(&name), "seed {seed}: {names:?}");
        }
    }
}

#[test]
fn after_a_kill_only_the_unflushed_end_is_read() {
    let mut fixture = Fixture::small();
    let mut checkpoint = Offset(0);
    for _ in 0..40 {
        fixture.fill(1);
        // The flush overlaps the next append, as on a disk thread.
        while let Some(plan) = fixture.log.start_flush_sealed().unwrap() {
            fixture.append(&mut batch(-1, -1, -1, NOW, false)).unwrap();
            fixture.log.finish_flush(&plan, plan.run()).unwrap();
            checkpoint = fixture.log.recovery_point();
        }
    }
    assert!(fixture.log.segments().count() > 30);
    let end = fixture.log.log_end_offset();
    fixture.disk.restart();
    let mut read = Vec::new();
    let state = after_crash(checkpoint);
    let env = env(&fixture.disk, &fixture.clock);
    let config = Arc::new(fixture.config.clone());
    let log = PartitionLog::open_with_progress(env.into(), Path::new(DIR), config, state, &mut |event| {
        if let RecoveryEvent::Reading(progress) = event {
            read.push(progress.base_offset);
        }
    });
    assert_eq!(log.unwrap().log_end_offset(), end);
    assert!(read.len() <= 2 && read[0] == checkpoint, "{read:?}");
}

#[test]
fn a_roll_syncs_only_the_records_if_background_flushes_keep_up() {
    let mut fixture = Fixture::small();
    for _ in 0..20 {
        // The first sync is that of the old segment.
        fixture.disk.inject(Fault::once(DiskOp::Sync, FaultKind::Io).after(1));
        fixture.disk.inject(Fault::once(DiskOp::SyncDir, FaultKind::Io));
        fixture.fill(1);
        assert_eq!(fixture.disk.faults(), 2, "another sync was tried");
        fixture.disk.clear_faults();
        while let Some(plan) = fixture.log.start_flush_sealed().unwrap() {
            fixture.log.finish_flush(&plan, plan.run()).unwrap();
        }
        assert!(!fixture.log.needs_flush());
    }
    assert!(fixture.log.segments().count() > 8);
}

#[test]
fn recovery_keeps_records_after_compaction_gaps() {
    // The log has offset gaps from earlier compaction on this replica or on the leader, but compaction is now disabled for
    // the topic.
    for is_power_lost in [false, true] {
        let mut fixture = Fixture::small();
        fixture.disk.track_modification_times(&fixture.clock);
        for base_offset in [0, 2, 10, 12, 40, 50, 52] {
            let batch = replicated_batch(Offset(base_offset), NOW);
            fixture.log.append_as_follower(&batch, LeaderEpoch(0)).unwrap();
            fixture.clock.advance(Duration::from_secs(3600));
        }
        assert!(fixture.log.segments().count() > 3);
        let everything = read_everything(&fixture.log);
        if is_power_lost {
            fixture.disk.make_durable();
            fixture.disk.lose_power();
        }
        fixture.reopen(OpenState::default());
        assert_eq!(fixture.log.log_end_offset(), Offset(54), "power lost: {is_power_lost}");
        assert_eq!(read_everything(&fixture.log), everything);
    }
}

#[test]
fn synced_records_after_a_compaction_gap_survive_a_power_loss() {
    // Write all batches in one burst, as a follower does when it catches up, and then simulate a power failure.
    for (flush_messages, recovery_point) in [(1, Offset(0)), (i64::MAX, Offset(7))] {
        let mut fixture = Fixture::new(LogConfig {
            segment_bytes: 200,
            flush_messages,
            ..config()
        });
        fixture.disk.track_modification_times(&fixture.clock);
        for base_offset in [0, 2, 10, 12, 14] {
            let batch = replicated_batch(Offset(base_offset), NOW);
            fixture.log.append_as_follower(&batch, LeaderEpoch(0)).unwrap();
        }
        assert_eq!(fixture.log.segments().count(), 3);
        if recovery_point > Offset::ZERO {
            fixture.disk.make_durable();
        }
        fixture.disk.lose_power();
        fixture.reopen(after_crash(recovery_point));
        assert_eq!(
            fixture.log.log_end_offset(),
            Offset(16),
            "flush.messages {flush_messages}"
        );
    }
}

#[test]
fn recovery_accepts_leader_epochs_that_restart() {
    // The cluster lost its metadata, and a new cluster took over the log with leader epochs restarting from zero.
    for is_power_lost in [false, true] {
        let mut fixture = Fixture::new(config());
        for epoch in [0, 2, 6, 1, 1] {
            let leader_epoch = LeaderEpoch(epoch);
            let end = fixture.log.log_end_offset();
            fixture.log.assign_epoch_start_offset(leader_epoch, end);
            let append = leader_in_epoch(leader_epoch, AppendOrigin::Client);
            let mut batch = batch(-1, -1, -1, NOW, false);
            fixture.log.append_as_leader(&mut batch, append).unwrap();
        }
        let everything = read_everything(&fixture.log);
        if is_power_lost {
            // The pending flush runs immediately, and the recovery point is checkpointed soon after.
            let plan = fixture.log.start_flush_sealed().unwrap().expect("the old segment");
            fixture.log.finish_flush(&plan, plan.run()).unwrap();
            fixture.disk.make_durable();
            fixture.disk.lose_power();
        }
        let recovery_point = fixture.log.recovery_point();
        fixture.reopen(after_crash(recovery_point));
        assert_eq!(fixture.log.log_end_offset(), Offset(10), "power lost: {is_power_lost}");
        assert_eq!(read_everything(&fixture.log), everything);
    }
}

#[test]
fn a_power_loss_leaves_a_prefix_of_synced_batches() {
    let config = LogConfig {
        segment_bytes: 200,
        flush_messages: 1,
        ..config()
    };
    let write = |fixture: &mut Fixture| (0..6).all(|i| fixture.append(&mut batch(1, 0, i * 2, NOW, false)).is_ok());
    let mut fault_free = Fixture::new(config.clone());
    let before = fault_free.disk.changes();
    assert!(write(&mut fault_free));
    assert_eq!(fault_free.log.segments().count(), 3);
    let everything = read_everything(&fault_free.log);
    for seed in 0..20 {
        for changes in 0..fault_free.disk.changes() - before {
            let mut fixture = Fixture::seeded(seed * 1000 + changes, config.clone());
            fixture.disk.inject(Fault::power_off_after(changes));
            write(&mut fixture);
            fixture.disk.lose_power();
            fixture.reopen(OpenState::default());
            let remaining = read_everything(&fixture.log);
            assert!(
                everything.starts_with(&remaining),
                "seed {seed}, power lost at change {changes}"
            );
        }
    }
}

#[test]
fn records_without_timestamps_expire_by_file_modification_time() {
    let mut fixture = Fixture::new(LogConfig {
        segment_bytes: 200,
        retention_ms: 7_200_000,
        ..config()
    });
    fixture.disk.track_modification_times(&fixture.clock);
    for base_offset in [0, 2, 4, 6] {
        let batch = replicated_batch(Offset(base_offset), Timestamp::NONE);
        fixture.log.append_as_follower(&batch, LeaderEpoch(0)).unwrap();
    }
    let later = NOW.plus_ms(3_600_000);
    fixture.clock.advance(Duration::from_secs(3600));
    for base_offset in [8, 10] {
        let batch = replicated_batch(Offset(base_offset), later);
        fixture.log.append_as_follower(&batch, LeaderEpoch(0)).unwrap();
    }
    fixture.reopen(OpenState::default());
    // The preceding records have no timestamps, and nothing shows that they have expired.
    let found = find_by_time(&fixture.log, Some(NOW));
    assert_eq!(found.map(|found| found.offset), Some(Offset(8)));
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 0);
    fixture.clock.advance(Duration::from_secs(3700));
    fixture.reopen(OpenState::default());
    assert_eq!(fixture.log.delete_old_segments().unwrap(), 2);
    assert_eq!(fixture.log.log_start_offset(), Offset(8));
}

#[test]
fn open_transactions_limit_the_last_stable_offset() {
    let mut fixture = Fixture::new(LogConfig {
        is_transaction_verification_enabled: true,
        ..config()
    });
    let log = &mut fixture.log;
    let rejected = log.append_from_client(&mut batch(1, 0, 0, NOW, true));
    assert!(matches!(rejected, Err(LogError::InvalidTxnState(_))));
    let guard = log.start_verification(ProducerId(1), Sequence(0), ProducerEpoch(0), true);
    let append = LeaderAppend {
        verification: guard,
        ..leader(AppendOrigin::Client)
    };
    log.append_as_leader(&mut batch(1, 0, 0, NOW, true), append).unwrap();
    // The transaction is open, so it needs no further verification. A non-transactional write is rejected.
    assert_eq!(
        log.start_verification(ProducerId(1), Sequence(2), ProducerEpoch(0), true),
        None
    );
    log.append_from_client(&mut batch(1, 0, 2, NOW, true)).unwrap();
    let outside = log.append_from_client(&mut batch(1, 0, 4, NOW, false));
    assert!(matches!(outside, Err(LogError::InvalidTxnState(_))));
    log.append_from_client(&mut batch(-1, -1, -1, NOW, false)).unwrap();
    log.set_high_watermark(Offset(6));
    assert_eq!((log.log_end_offset(), log.last_stable_offset()), (Offset(6), Offset(0)));
    assert!(
        log.read(Offset(0), 1000, FetchIsolation::LastStable, true)
            .unwrap()
            .region
            .is_none()
    );

    let stale = log.append_as_leader(&mut marker(1, 0, true, 5), marker_append(2));
    assert!(matches!(stale, Err(LogError::InvalidProducerEpoch(_))), "{stale:?}");
    log.append_as_leader(&mut marker(1, 1, false, 5), marker_append(2))
        .unwrap();
    // The log accepts a retried marker, but rejects a marker from an older coordinator epoch.
    log.append_as_leader(&mut marker(1, 1, false, 5), marker_append(2))
        .unwrap();
    let zombie = log.append_as_leader(&mut marker(1, 2, false, 4), marker_append(2));
    assert!(matches!(zombie, Err(LogError::TransactionCoordinatorFenced(_))));
    assert_eq!(log.last_stable_offset(), Offset(0), "the marker is not replicated yet");
    log.set_high_watermark(log.log_end_offset());
    assert_eq!(log.last_stable_offset(), Offset(8));
    let info = log.read(Offset(2), 1000, FetchIsolation::LastStable, true).unwrap();
    let aborted: Vec<_> = info
        .aborted
        .iter()
        .map(|a| (a.producer_id.0, a.first_offset.0, a.last_offset.0))
        .collect();
    assert_eq!(aborted, [(1, 0, 6)]);
}

#[test]
fn reads_respect_the_isolation_and_size_limits() {
    let mut fixture = Fixture::small();
    fixture.fill(9);
    let log = &mut fixture.log;
    assert!(log.segments().count() > 3);
    log.set_high_watermark(Offset(10));
    for (from, upper, expected) in [
        (0, FetchIsolation::LogEnd, Some(0)),
        (1, FetchIsolation::LogEnd, Some(0)),
        (9, FetchIsolation::HighWatermark, Some(8)),
        (10, FetchIsolation::HighWatermark, None),
        (12, FetchIsolation::HighWatermark, None),
        (17, FetchIsolation::LogEnd, Some(16)),
        (18, FetchIsolation::LogEnd, None),
    ] {
        let info = log.read(Offset(from), 1, upper, true).unwrap();
        let first = info.region.map(|region| {
            let bytes = read_region(&region);
            let batches: Vec<_> = Batches::new(&bytes).map(|b| b.unwrap().base_offset().0).collect();
            assert_eq!(batches.len(), 1, "a one-byte limit must return one batch");
            batches[0]
        });
        assert_eq!(first, expected, "{from} {upper:?}");
    }
    let partial = log.read(Offset(0), 10, FetchIsolation::LogEnd, false).unwrap();
    assert!(partial.is_first_incomplete && partial.region.unwrap().len == 10);
    for from in [-1, 19] {
        let read = log.read(Offset(from), 1, FetchIsolation::LogEnd, true);
        assert!(matches!(read, Err(LogError::OffsetOutOfRange { .. })), "{from}");
    }
}

#[test]
fn retention_deletes_whole_segments_below_the_high_watermark() {
    // Each segment has 166 bytes, except the last, which has 83 bytes.
    for (retention_bytes, retention_ms, watermark, expected) in [
        (200, -1, 18, 12),
        (200, -1, 7, 4),
        (-1, 5_000, 18, 18),
        (-1, 5_000, 7, 4),
        (-1, -1, 18, 0),
    ] {
        let mut fixture = Fixture::small();
        fixture.fill(9);
        fixture.clock.advance(Duration::from_secs(10));
        let config = LogConfig {
            retention_ms,
            retention_bytes,
            ..fixture.config.clone()
        };
        fixture.log.update_config(Arc::new(config));
        fixture.log.set_high_watermark(Offset(watermark));
        fixture.log.delete_old_segments().unwrap();
        let log = &mut fixture.log;
        assert_eq!(
            (log.log_start_offset(), log.log_end_offset()),
            (Offset(expected), Offset(18))
        );
        if expected == 0 {
            continue;
        }
        let is_marked = |names: Vec<String>| names.iter().any(|name| name.ends_with(".log.deleted"));
        assert!(is_marked(fixture.names()));
        fixture.log.take_due_files().remove().unwrap();
        assert!(is_marked(fixture.names()), "the delay has not passed");
        fixture.clock.advance(Duration::from_secs(60));
        assert!(fixture.log.next_removal().is_some());
        fixture.log.take_due_files().remove().unwrap();
        assert!(!is_marked(fixture.names()));
        assert_eq!(fixture.log.next_removal(), None);
    }
}

#[test]
fn records_are_deleted_up_to_an_offset() {
    let mut fixture = Fixture::small();
    fixture.fill(9);
    let log = &mut fixture.log;
    assert!(log.increment_log_start_offset(Offset(7), DeleteRecords).unwrap());
    assert!(!log.increment_log_start_offset(Offset(5), DeleteRecords).unwrap());
    assert!(log.increment_log_start_offset(Offset(19), DeleteRecords).is_err());
    log.delete_old_segments().unwrap();
    let deleted = log.read(Offset(6), 1, FetchIsolation::LogEnd, true);
    assert!(matches!(deleted, Err(LogError::OffsetOutOfRange { .. })));
    assert!(
        log.read(Offset(7), 1, FetchIsolation::LogEnd, true)
            .unwrap()
            .region
            .is_some()
    );
    log.close().unwrap();
    fixture.reopen(OpenState {
        is_clean: true,
        log_start_offset: Offset(7),
        ..OpenState::default()
    });
    assert_eq!(fixture.log.log_start_offset(), Offset(7));
}

#[test]
fn truncation_also_truncates_epochs_and_producer_state() {
    for to in [0, 1, 2, 6, 7, 16, 17, 18, 30] {
        let mut fixture = Fixture::small();
        for epoch in 0..3 {
            fixture
                .log
                .assign_epoch_start_offset(LeaderEpoch(epoch), fixture.log.log_end_offset());
            for i in 0..3 {
                let append = leader_in_epoch(LeaderEpoch(epoch), AppendOrigin::Client);
                let mut batch = batch(1, 0, epoch * 6 + i * 2, NOW, false);
                fixture.log.append_as_leader(&mut batch, append).unwrap();
            }
        }
        let changed = fixture.log.truncate_to(Offset(to), LeaderEnd(Offset(to))).unwrap();
        assert_eq!(changed, to < 18, "{to}");
        // Truncation never splits a batch. That is sufficient, because the truncation offsets that a leader returns are
        // batch boundaries.
        let end = to.min(18);
        assert_eq!(fixture.log.log_end_offset(), Offset(end), "{to}");
        let epochs = (0..3).filter(|epoch| epoch * 6 < end).count();
        assert_eq!(fixture.log.epochs().entries().len(), epochs, "{to}");
        let sequence = fixture
            .log
            .producers()
            .describe()
            .first()
            .map_or(-1, |p| p.last_sequence.0);
        assert_eq!(i64::from(sequence) + 1, end - end % 2, "{to}");
        if end % 2 == 0 {
            let mut next = batch(1, 0, end as i32, NOW, false);
            assert_eq!(fixture.append(&mut next).unwrap().first_offset, Offset(end), "{to}");
        }
    }
}

#[test]
fn a_full_truncation_restarts_the_log_at_the_new_offset() {
    let mut fixture = Fixture::small();
    fixture.fill(5);
    fixture
        .log
        .truncate_fully_and_start_at(Offset(100), CheckpointedStart(Offset(100)))
        .unwrap();
    assert_eq!(fixture.log.log_start_offset(), Offset(100));
    assert_eq!(fixture.log.log_end_offset(), Offset(100));
    fixture.fill(1);
    fixture.log.close().unwrap();
    fixture.reopen(OpenState {
        is_clean: true,
        log_start_offset: Offset(100),
        ..OpenState::default()
    });
    assert_eq!(
        (fixture.log.log_start_offset(), fixture.log.log_end_offset()),
        (Offset(100), Offset(102))
    );
}

type Corruption = fn(&SimDisk, &Path);

#[test]
fn missing_and_corrupt_derived_files_are_rebuilt() {
    let reference = {
        let mut fixture = Fixture::small();
        fixture.fill(9);
        read_everything(&fixture.log)
    };
    let corruptions: [(&str, Corruption); 4] = [
        ("removed", |disk, path| disk.remove_file(path).unwrap()),
        ("emptied", |disk, path| {
            disk.open(path, OpenMode::ReadWrite).unwrap().set_len(0).unwrap()
        }),
        ("of an odd length", |disk, path| {
            disk.open(path, OpenMode::ReadWrite).unwrap().set_len(7).unwrap()
        }),
        ("filled with zeros", |disk, path| {
            disk.open(path, OpenMode::ReadWrite)
                .unwrap()
                .write_all_at(&[0; 16], 0)
                .unwrap()
        }),
    ];
    for kind in [".index", ".timeindex", ".snapshot", "leader-epoch-checkpoint"] {
        for (description, corrupt) in corruptions {
            let mut fixture = Fixture::small();
            fixture.fill(9);
            fixture.log.close().unwrap();
            for name in fixture.names().iter().filter(|name| name.ends_with(kind)) {
                corrupt(&fixture.disk, &PathBuf::from(DIR).join(name));
            }
            // An empty checkpoint or index is valid. It only makes the log slower.
            fixture.reopen(after_shutdown(Offset(18)));
            assert_eq!(read_everything(&fixture.log), reference, "{kind} {description}");
            fixture.append(&mut batch(5, 0, 0, NOW, false)).unwrap();
        }
    }
}

#[test]
fn interrupted_swaps_are_completed() {
    let mut fixture = Fixture::small();
    fixture.fill(9);
    let bytes = read_everything(&fixture.log);
    fixture.log.close().unwrap();
    let dir = Path::new(DIR);
    let disk = &fixture.disk;
    let copy = |from: &str, to: &str| {
        let content = disk.read(&dir.join(from)).unwrap();
        disk.open(&dir.join(to), OpenMode::Create)
            .unwrap()
            .write_all_at(&content, 0)
            .unwrap();
    };
    // Simulate a complete swap segment, an incomplete cleaned segment and a deleted segment.
    for kind in ["log", "index", "timeindex"] {
        for (base_offset, suffix) in [(4, "swap"), (8, "cleaned"), (0, "deleted")] {
            let name = format!("{base_offset:020}.{kind}");
            copy(&name, &format!("{name}.{suffix}"));
        }
    }
    disk.remove_file(&dir.join("00000000000000000004.index")).unwrap();
    disk.open(&dir.join("00000000000000000099.index"), OpenMode::Create)
        .unwrap();
    fixture.reopen(after_crash(Offset::ZERO));
    assert_eq!(read_everything(&fixture.log), bytes);
    let is_odd = |name: &&String| name.ends_with("ed") || name.ends_with("swap") || name.contains("99.");
    assert_eq!(fixture.names().iter().find(is_odd), None);
}

#[test]
fn a_deleted_log_is_renamed_and_rejects_appends() {
    let mut fixture = Fixture::small();
    fixture.fill(2);
    fixture.log.mark_deleted(Uuid([0xcd; 16])).unwrap();
    let name = fixture.log.dir().file_name().unwrap().to_str().unwrap().to_owned();
    assert_eq!(DirName::parse(&name).unwrap().kind, DirKind::Delete);
    let rejected = fixture.log.append_from_client(&mut batch(-1, -1, -1, NOW, false));
    assert!(matches!(rejected, Err(LogError::Failed(_))));
    fixture.log.delete_dir().unwrap();
    assert!(fixture.disk.list(Path::new("/logs")).unwrap().is_empty());
}

#[test]
fn segments_roll_by_age_of_their_records() {
    let mut fixture = Fixture::new(LogConfig {
        segment_ms: 1_000,
        ..config()
    });
    for (at, expected) in [(0, 1), (900, 1), (1_000, 1), (1_001, 2), (1_500, 2), (2_002, 3)] {
        fixture.append(&mut batch(-1, -1, -1, NOW.plus_ms(at), false)).unwrap();
        assert_eq!(fixture.log.segments().count(), expected, "at {at}");
    }
}

fn marker_append(transaction_version: i16) -> LeaderAppend {
    LeaderAppend {
        transaction_version,
        ..leader(AppendOrigin::Coordinator)
    }
}

/// Builds a batch of two records, as a follower receives it.
fn replicated_batch(base_offset: Offset, timestamp: Timestamp) -> Vec<u8> {
    let mut builder = BatchBuilder::new(batches::replicated(base_offset, 0));
    builder.push(timestamp, None, Some(b"one"));
    builder.push(timestamp, None, Some(b"two"));
    builder.build()
}

fn marker(producer: i64, epoch: i16, is_commit: bool, coordinator_epoch: i32) -> Vec<u8> {
    let marker = EndTransactionMarker {
        is_commit,
        coordinator_epoch,
    };
    marker.batch(ProducerId(producer), ProducerEpoch(epoch), NOW).unwrap()
}

/// Returns the bytes of all batches, using one lookup per batch.
fn read_everything(log: &PartitionLog) -> Vec<u8> {
    read_log(log, 1)
}
