//! Tests the operations that run without borrowing the log: read searches, batch validation, renames and syncs. Each test
//! prepares an operation, changes the log, and then runs the operation.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::log_fixture::find_by_time;
use crate::simulated::{AppendFrom, after_shutdown, env, leader, new_log, read_region};
use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimClock};
use klamm_io::{Disk, FileHandle};
use klamm_log::TruncationReason::{CheckpointedStart, LeaderEnd};
use klamm_log::{
    AppendOrigin, CleanableRange, CleaningStep, FetchIsolation, LogConfig, LogError, OpenState, PartitionLog, ReadInfo,
    ReadStart,
};
use klamm_records::{BatchBuilder, BatchSpec, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp, Uuid};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const DIR: &str = "/logs/orders-0";

/// Returns a log whose segments hold two batches of two records each, and its clock.
fn log_with_batches(batches: i64) -> (PartitionLog, SimClock) {
    let config = LogConfig {
        segment_bytes: 200,
        index_interval_bytes: 50,
        ..LogConfig::default()
    };
    let (mut log, _, clock) = new_log(Path::new(DIR), NOW, config);
    (0..batches).for_each(|at| append(&mut log, at));
    (log, clock)
}

fn batch(at: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    builder.push(NOW.plus_ms(at), None, Some(b"one"));
    builder.push(NOW.plus_ms(at), None, Some(b"two"));
    builder.build()
}

fn append(log: &mut PartitionLog, at: i64) {
    log.append_from_client(&mut batch(at)).unwrap();
    log.set_high_watermark(log.log_end_offset());
}

/// Deletes all sealed segments, including their files. Returns the handles that keep their space allocated.
fn remove_sealed(log: &mut PartitionLog, clock: &SimClock) -> Vec<FileHandle> {
    let config = LogConfig {
        retention_bytes: 0,
        ..log.config().clone()
    };
    log.update_config(Arc::new(config));
    log.delete_old_segments().unwrap();
    clock.advance(Duration::from_secs(61));
    log.take_due_files().remove().unwrap()
}

fn offsets(info: &ReadInfo) -> Vec<i64> {
    let bytes = read_region(info.region.as_ref().unwrap());
    Batches::new(&bytes)
        .map(|batch| batch.unwrap().base_offset().0)
        .collect()
}

#[test]
fn a_search_of_sealed_segments_runs_without_the_log() {
    let (mut log, clock) = log_with_batches(9);
    let search =
        |log: &PartitionLog, from| match log
            .reader()
            .start_read(Offset(from), 1000, FetchIsolation::LogEnd, true)
        {
            Ok(ReadStart::Search(search)) => search,
            other => panic!("{from}: {other:?}"),
        };
    let early = search(&log, 5);
    let late = search(&log, 9);
    for at in 9..20 {
        append(&mut log, at);
    }
    assert_eq!(offsets(&early.run().unwrap().unwrap()), [4, 6]);
    remove_sealed(&mut log, &clock);
    // Files that are already open stay readable. A read of any other deleted file behaves as if it had started after the
    // deletion.
    assert_eq!(offsets(&early.run().unwrap().unwrap()), [4, 6]);
    let result = late.run().map(|info| info.map(|info| offsets(&info)));
    assert!(
        matches!(result, Err(LogError::OffsetOutOfRange { .. })) || result.as_ref().is_ok_and(Option::is_some),
        "{result:?}"
    );
    assert!(matches!(
        log.reader()
            .start_read(log.log_start_offset(), 1000, FetchIsolation::LogEnd, true),
        Ok(ReadStart::Found(_))
    ));
}

#[test]
fn a_timestamp_lookup_is_unaffected_by_appends_and_retention() {
    let (mut log, clock) = log_with_batches(9);
    let since = log.reader().start_time_lookup(Some(NOW.plus_ms(7))).unwrap();
    let newest = log.reader().start_time_lookup(None).unwrap();
    append(&mut log, 30);
    remove_sealed(&mut log, &clock);
    append(&mut log, 31);
    assert_eq!(since.run().unwrap().map(|found| found.offset), Some(Offset(14)));
    assert_eq!(newest.run().unwrap().map(|found| found.offset), Some(Offset(16)));
    let latest = find_by_time(&log, None);
    assert_eq!(latest.map(|found| found.offset), Some(Offset(20)));
}

#[test]
fn batches_are_validated_before_their_offsets_are_assigned() {
    let (mut log, _) = log_with_batches(1);
    let check = log.batch_validator();
    let mut batches = [batch(5), batch(6)];
    let checked = batches
        .each_mut()
        .map(|batch| (check.check(batch, AppendOrigin::Client), batch));
    append(&mut log, 1);
    let firsts = checked.map(|(checked, batch)| {
        let info = log.append_checked(batch, checked.unwrap(), leader(AppendOrigin::Client));
        info.unwrap().first_offset.0
    });
    assert_eq!(firsts, [4, 6]);
    assert_eq!(
        offsets(&log.read(Offset(4), 1000, FetchIsolation::LogEnd, true).unwrap())[0],
        4
    );
}

#[test]
fn pending_renames_spare_the_files_of_a_fully_truncated_log() {
    let (mut log, _) = log_with_batches(5);
    let config = LogConfig {
        retention_bytes: 0,
        ..log.config().clone()
    };
    log.update_config(Arc::new(config));
    let plan = log.start_retention(None).unwrap();
    assert!(plan.segments_count > 1);
    assert!(log.has_explicit_log_start(), "the deleted segments may reappear");
    // The new segment reuses the name of a segment with a pending rename.
    log.truncate_fully_and_start_at(Offset(0), CheckpointedStart(Offset(0)))
        .unwrap();
    append(&mut log, 0);
    log.finish_retention(plan.run()).unwrap();
    assert!(!log.has_explicit_log_start());
    assert_eq!(
        offsets(&log.read(Offset(0), 1000, FetchIsolation::LogEnd, true).unwrap()),
        [0]
    );
    log.close().unwrap();
}

#[test]
fn a_truncation_during_a_read_is_not_a_disk_failure() {
    let (mut log, _) = log_with_batches(1);
    let region = log.read(Offset(0), 1000, FetchIsolation::LogEnd, true).unwrap().region;
    log.truncate_to(Offset(0), LeaderEnd(Offset(0))).unwrap();
    let read = region.unwrap().read(log.dir());
    assert!(read.as_ref().is_err_and(|error| !error.is_disk_failure()), "{read:?}");
}

#[test]
fn a_follower_splits_a_large_fetch_into_segments() {
    let (leader_log, _) = log_with_batches(9);
    let mut fetched = Vec::new();
    let mut from = Offset(0);
    while from < leader_log.log_end_offset() {
        let region = leader_log
            .read(from, 1000, FetchIsolation::LogEnd, true)
            .unwrap()
            .region
            .unwrap();
        let bytes = read_region(&region);
        from = Batches::new(&bytes).last().unwrap().unwrap().next_offset();
        fetched.extend(bytes);
    }
    let (mut follower, _) = log_with_batches(0);
    let info = follower.append_as_follower(&fetched, LeaderEpoch(0)).unwrap();
    assert_eq!((info.first_offset, info.last_offset), (Offset(0), Offset(17)));
    assert_eq!(follower.segments().count(), leader_log.segments().count());
    assert_eq!(
        offsets(&follower.read(Offset(9), 1000, FetchIsolation::LogEnd, true).unwrap()),
        [8, 10]
    );
}

/// Tests a single follower append that contains the end of a transaction, the same producer's next transaction, and a
/// transaction of another producer.
#[test]
fn a_follower_indexes_the_same_aborted_transactions_as_its_leader() {
    let new_log = || {
        let config = LogConfig {
            is_transaction_verification_enabled: false,
            ..LogConfig::default()
        };
        new_log(Path::new(DIR), NOW, config).0
    };
    let mut log = new_log();
    let mut follower = new_log();
    let mut send = |producer, sequence: Option<i32>| {
        let mut bytes = match sequence {
            Some(sequence) => {
                let mut builder = BatchBuilder::new(batches::transactional(producer, 0, sequence));
                builder.push(NOW, None, Some(b"of a transaction"));
                builder.build()
            }
            None => batches::marker(producer, 0, false, NOW),
        };
        log.append_from_coordinator(&mut bytes).unwrap();
        bytes
    };
    let fetches = [
        vec![(1, Some(0)), (1, None), (1, Some(1)), (1, Some(2)), (2, Some(0))],
        vec![(1, None), (2, None)],
    ];
    for fetch in fetches {
        let batches = fetch
            .into_iter()
            .flat_map(|(producer, sequence)| send(producer, sequence));
        let fetched: Vec<u8> = batches.collect();
        follower.append_as_follower(&fetched, LeaderEpoch(0)).unwrap();
    }
    for upper in 0..=log.log_end_offset().0 {
        let [expected, found] =
            [&log, &follower].map(|log| log.reader().collect_aborted_txns(Offset(0), Offset(upper)).unwrap());
        assert_eq!(found, expected, "up to {upper}");
    }
}

#[test]
fn late_retention_does_not_affect_a_recreated_log() {
    let dir = Path::new(DIR);
    let config = LogConfig {
        segment_bytes: 200,
        retention_bytes: 0,
        ..LogConfig::default()
    };
    let (mut log, disk, clock) = new_log(dir, NOW, config);
    (0..5).for_each(|at| append(&mut log, at));
    let plan = log.start_retention(None).unwrap();
    assert!(plan.segments_count > 1);
    log.mark_deleted(Uuid([1; 16])).unwrap();
    let next = PartitionLog::open(env(&disk, &clock), dir, Arc::default(), OpenState::default());
    append(&mut next.unwrap(), 0);
    plan.run().unwrap();
    assert!(disk.exists(&dir.join("00000000000000000000.log")).unwrap());
}

#[test]
fn a_late_flush_does_not_affect_a_recreated_log() {
    let dir = Path::new(DIR);
    let (mut log, disk, clock) = new_log(dir, NOW, LogConfig::default());
    log.assign_epoch_start_offset(LeaderEpoch(0), Offset(0));
    append(&mut log, 0);
    log.roll().unwrap();
    let plan = log.start_flush_sealed().unwrap().unwrap();
    log.mark_deleted(Uuid([1; 16])).unwrap();
    let next = PartitionLog::open(env(&disk, &clock), dir, Arc::default(), OpenState::default());
    append(&mut next.unwrap(), 0);
    plan.run().unwrap();
    assert!(!disk.exists(&dir.join("leader-epoch-checkpoint")).unwrap());
}

#[test]
fn the_last_two_segments_are_not_cold() {
    let (log, _) = log_with_batches(9);
    // The last sealed segment starts at offset 12.
    let cold: Vec<i64> = (0..18).filter(|at| log.reader().is_cold(Offset(*at))).collect();
    assert_eq!(cold, (0..12).collect::<Vec<_>>());
}

#[test]
fn the_first_read_of_a_sealed_segment_loads_its_indexes() {
    let config = LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    };
    let (mut log, disk, clock) = new_log(Path::new(DIR), NOW, config);
    (0..9).for_each(|at| append(&mut log, at));
    assert!(!log.segments().needs_index_load(Offset(5)));
    log.close().unwrap();
    let state = after_shutdown(log.recovery_point());
    let log = PartitionLog::open(env(&disk, &clock), Path::new(DIR), Arc::default(), state).unwrap();
    assert!(log.segments().needs_index_load(Offset(5)));
    log.read(Offset(5), 1000, FetchIsolation::LogEnd, true).unwrap();
    assert!(!log.segments().needs_index_load(Offset(5)));
}

#[test]
fn the_space_of_a_few_removed_segments_can_be_freed_later() {
    for (batches, expected) in [(5, 3), (41, 8)] {
        let (mut log, clock) = log_with_batches(batches);
        let handles = remove_sealed(&mut log, &clock);
        assert_eq!(handles.len(), expected);
        assert!(handles.iter().all(|handle| handle.len().unwrap() > 0));
    }
}

#[test]
fn compaction_writes_a_large_segment_back_before_it_is_complete() {
    let config = LogConfig {
        is_compact: true,
        ..LogConfig::default()
    };
    let (mut log, disk, _) = new_log(Path::new(DIR), NOW, config);
    for key in 0..24 {
        let mut builder = BatchBuilder::new(BatchSpec::default());
        builder.push(NOW, Some(&[key]), Some(&vec![0; 512 << 10]));
        log.append_from_client(&mut builder.build()).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    log.roll().unwrap();
    log.flush().unwrap();
    disk.inject(Fault::always(DiskOp::Sync, FaultKind::Io).on_path(".log.cleaned"));
    let cleanable = CleanableRange::of(&log).unwrap().unwrap();
    let mut round = log.start_cleaning(&cleanable, 1 << 20).unwrap();
    let error = loop {
        match round.advance(1 << 20) {
            Ok(step) => assert!(matches!(step, CleaningStep::Progress(_))),
            Err(error) => break error.to_string(),
        }
    };
    assert!(error.contains("cannot write"), "{error}");
}
