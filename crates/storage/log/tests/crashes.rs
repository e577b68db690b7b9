//! Tests crash recovery by injecting a power failure at every disk operation in turn while a log is written, rolled,
//! flushed (partly in the background), truncated and trimmed. The log must then open, end at or after its recovery point,
//! and hold an intact prefix of the written records, with matching producer state, leader epochs and aborted transactions.

use std::path::Path;
use std::sync::Arc;

use crate::simulated::{after_crash, after_shutdown, create_log_dir, env, leader_in_epoch, read_region};
use klamm_builders::batches;
use klamm_io::sim::{Fault, FaultKind, SimClock, SimDisk};
use klamm_io::{Disk, OpenMode};
use klamm_log::LogStartReason::DeleteRecords;
use klamm_log::TruncationReason::{CheckpointedStart, LeaderEnd};
use klamm_log::{AppendOrigin, FetchIsolation, FlushPlan, LogConfig, LogError, OpenState, PartitionLog, Result};
use klamm_records::{BatchBuilder, BatchSpec, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

const DIR: &str = "/logs/orders-0";
const NOW: Timestamp = Timestamp(1_700_000_000_000);

/// The expected state of the log at the time of the power failure.
#[derive(Default)]
struct Model {
    /// The bytes of each batch in the log, in order, with its offsets.
    batches: Vec<(Offset, Offset, Vec<u8>)>,
    recovery_point: Offset,
    log_start: Offset,
    is_truncating: bool,
}

#[test]
fn a_power_loss_at_any_point_leaves_a_prefix_of_the_log() {
    let fault_free = SimDisk::new(0);
    run_workload(&fault_free, &mut Model::default()).unwrap();
    let changes = fault_free.changes();
    assert!(changes > 120, "{changes}");
    for seed in 0..6 {
        for operations in 0..changes {
            let disk = SimDisk::new(seed * 10_000 + operations);
            disk.inject(Fault::power_off_after(operations));
            let mut model = Model::default();
            let written = run_workload(&disk, &mut model);
            assert!(
                written.is_err() || !disk.is_on() || operations + 1 >= changes,
                "operation {operations}"
            );
            disk.lose_power();
            check(&disk, &model, &format!("seed {seed}, operation {operations}"));
        }
    }
}

#[test]
fn a_killed_process_loses_nothing() {
    let fault_free = SimDisk::new(0);
    run_workload(&fault_free, &mut Model::default()).unwrap();
    for operations in 0..fault_free.changes() {
        let disk = SimDisk::new(operations);
        disk.inject(Fault::power_off_after(operations));
        let mut model = Model::default();
        let _ = run_workload(&disk, &mut model);
        disk.restart();
        disk.clear_faults();
        let log = check(&disk, &model, &format!("operation {operations}"));
        if let Some((_, last, _)) = model.batches.last().filter(|_| !model.is_truncating) {
            assert!(log.log_end_offset() > *last, "operation {operations}");
        }
    }
}

#[test]
fn a_failed_write_fails_the_log_and_keeps_earlier_records_readable() {
    for kind in [FaultKind::Io, FaultKind::TornWrite] {
        for op in [klamm_io::sim::DiskOp::Write, klamm_io::sim::DiskOp::Sync] {
            if kind != FaultKind::Io && op == klamm_io::sim::DiskOp::Sync {
                continue;
            }
            let disk = SimDisk::new(1);
            let mut log = open(&disk, OpenState::default()).unwrap();
            append(&mut log, &mut data(1, 0, false)).unwrap();
            disk.inject(Fault::once(op, kind));
            let failed = append(&mut log, &mut data(1, 3, false)).and_then(|()| log.flush());
            assert!(matches!(failed, Err(LogError::Disk { .. })), "{kind:?} {op:?}");
            let rejected = append(&mut log, &mut data(1, 6, false));
            assert!(matches!(rejected, Err(LogError::Failed(_))), "{kind:?} {op:?}");
            // The log still serves the earlier records, but not the partially written records.
            let info = log.read(Offset(0), u32::MAX, FetchIsolation::LogEnd, true).unwrap();
            let region = info.region.unwrap();
            let bytes = read_region(&region);
            let ends: Vec<Offset> = Batches::new(&bytes).map(|b| b.unwrap().next_offset()).collect();
            assert_eq!(ends.last(), Some(&log.log_end_offset()));
        }
    }
}

/// Runs the workload: idempotent and transactional batches over several segments, flushes, leader changes, a
/// truncation, DeleteRecords and a clean shutdown.
fn run_workload(disk: &SimDisk, model: &mut Model) -> Result<()> {
    let mut log = open(disk, OpenState::default())?;
    let mut flush: Option<FlushPlan> = None;
    for round in 0..12 {
        // The flush that follows a roll runs concurrently with the appends of one loop iteration, and in one iteration also
        // with a truncation.
        if let Some(plan) = flush.take() {
            log.finish_flush(&plan, plan.run())?;
        }
        if round % 4 != 3 {
            flush = log.start_flush_sealed()?;
        }
        log.assign_epoch_start_offset(LeaderEpoch(round / 4), log.log_end_offset());
        let is_transactional = round % 3 == 1;
        for producer in 1..=2 {
            step(
                &mut log,
                model,
                data(producer, round * 3, is_transactional && producer == 2),
                round / 4,
            )?;
        }
        if is_transactional {
            step(&mut log, model, marker(round % 2 == 0), round / 4)?;
        }
        log.set_high_watermark(log.log_end_offset());
        match round {
            2 | 5 | 8 => log.flush()?,
            6 => {
                let (first, _, _) = model.batches[model.batches.len() - 3];
                model.is_truncating = true;
                model.recovery_point = model.recovery_point.min(first);
                log.truncate_to(first, LeaderEnd(first))?;
                model.is_truncating = false;
                let index = model.batches.partition_point(|(offset, _, _)| *offset < first);
                model.batches.truncate(index);
            }
            9 => {
                model.log_start = Offset(10);
                log.increment_log_start_offset(Offset(10), DeleteRecords)?;
                log.delete_old_segments()?;
            }
            _ => {}
        }
        model.recovery_point = log.recovery_point();
    }
    log.close()
}

fn step(log: &mut PartitionLog, model: &mut Model, mut batch: Vec<u8>, epoch: i32) -> Result<()> {
    let first = log.log_end_offset();
    append_in(log, &mut batch, epoch)?;
    model.batches.push((first, log.log_end_offset() - 1, batch));
    Ok(())
}

fn check(disk: &SimDisk, model: &Model, context: &str) -> PartitionLog {
    let state = OpenState {
        recovery_point: model.recovery_point,
        log_start_offset: model.log_start,
        ..OpenState::default()
    };
    let log = open(disk, state).unwrap_or_else(|e| panic!("{context}: {e}"));
    let start = log.log_start_offset();
    let end = log.log_end_offset();
    assert!(
        end >= model.recovery_point,
        "{context}: {end} < {}",
        model.recovery_point
    );

    // A reference log that receives only the surviving batches.
    let other_disk = SimDisk::new(0);
    let mut other = open(&other_disk, OpenState::default()).unwrap();
    let mut seen = start;
    for (first, last, bytes) in &model.batches {
        if *last >= end {
            break;
        }
        other.append_as_follower(bytes, LeaderEpoch(i32::MAX)).unwrap();
        if *last < start {
            continue;
        }
        assert!(*first <= seen, "{context}: {first} follows {seen}");
        let info = log.read(*first.max(&start), 1, FetchIsolation::LogEnd, true).unwrap();
        let region = info.region.unwrap_or_else(|| panic!("{context}: nothing at {first}"));
        let found = read_region(&region);
        assert_eq!(found, *bytes, "{context}: at {first}");
        seen = *last + 1;
    }
    // The batch whose append failed may also have survived intact.
    if seen == end {
        assert_eq!(log.producers().describe(), other.producers().describe(), "{context}");
        let aborted = |log: &PartitionLog| log.reader().collect_aborted_txns(start, end).unwrap();
        assert_eq!(aborted(&log), aborted(&other), "{context}");
        let epochs: Vec<_> = other
            .epochs()
            .entries()
            .iter()
            .map(|e| (e.epoch, e.start_offset.max(start)))
            .collect();
        let recovered: Vec<_> = log
            .epochs()
            .entries()
            .iter()
            .map(|e| (e.epoch, e.start_offset))
            .collect();
        assert!(epochs.ends_with(&recovered), "{context}: {epochs:?} {recovered:?}");
    } else {
        let is_unknown = model.batches.last().is_none_or(|(_, last, _)| *last < seen);
        assert!(is_unknown, "{context}: the log ends at {end} instead of {seen}");
    }
    log
}

fn open(disk: &SimDisk, state: OpenState) -> Result<PartitionLog> {
    let mut config = LogConfig {
        segment_bytes: 1_000,
        segment_index_bytes: 1_000,
        index_interval_bytes: 200,
        ..LogConfig::default()
    };
    config.is_transaction_verification_enabled = false;
    create_log_dir(disk)?;
    let env = env(disk, &SimClock::manual(NOW));
    PartitionLog::open(env, Path::new(DIR), Arc::new(config), state)
}

fn append(log: &mut PartitionLog, batch: &mut [u8]) -> Result<()> {
    append_in(log, batch, 0)
}

fn append_in(log: &mut PartitionLog, batch: &mut [u8], epoch: i32) -> Result<()> {
    let append = leader_in_epoch(LeaderEpoch(epoch), AppendOrigin::Coordinator);
    log.append_as_leader(batch, append).map(|_| ())
}

/// Builds a batch of three records.
fn data(producer: i64, sequence: i32, is_transactional: bool) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        is_transactional,
        ..batches::idempotent(producer, 0, sequence)
    });
    for record in 0..3 {
        let value = format!("{producer} {sequence} {record}");
        builder.push(NOW.plus_ms(i64::from(sequence)), None, Some(value.as_bytes()));
    }
    builder.build()
}

fn marker(is_commit: bool) -> Vec<u8> {
    batches::marker(2, 0, is_commit, NOW)
}

/// Tests a checkpoint that lists the epoch of a leader that wrote nothing, after which records of the previous epoch are
/// appended.
#[test]
fn a_superseded_epoch_without_records_does_not_reappear() {
    for is_truncated in [true, false] {
        let disk = SimDisk::new(1);
        let mut log = open(&disk, OpenState::default()).unwrap();
        append_in(&mut log, &mut data(1, 0, false), 4).unwrap();
        log.assign_epoch_start_offset(LeaderEpoch(5), log.log_end_offset());
        log.flush().unwrap();
        if is_truncated {
            // The next leader has more records of epoch 4 than this log, so truncating to match that leader removes no
            // records.
            assert!(
                !log.truncate_to(log.log_end_offset(), LeaderEnd(log.log_end_offset()))
                    .unwrap()
            );
        }
        append_in(&mut log, &mut data(1, 3, false), 4).unwrap();
        let epochs = log.epochs().entries().to_vec();
        let recovery_point = log.recovery_point();
        assert_eq!(epochs.len(), 1);
        disk.restart();
        let state = after_crash(recovery_point);
        assert_eq!(
            open(&disk, state).unwrap().epochs().entries(),
            epochs,
            "truncated: {is_truncated}"
        );
    }
}

/// Tests the case in which a power failure loses the first records of a checkpointed epoch, and other records replace them.
#[test]
fn an_epoch_whose_records_are_lost_does_not_reappear() {
    let disk = SimDisk::new(1);
    let path = Path::new(DIR).join("00000000000000000000.log");
    let mut log = open(&disk, OpenState::default()).unwrap();
    append_in(&mut log, &mut data(1, 0, false), 4).unwrap();
    let remaining = disk.read(&path).unwrap().len();
    append_in(&mut log, &mut data(1, 3, false), 4).unwrap();
    append_in(&mut log, &mut data(1, 6, false), 6).unwrap();
    // Write the leader epoch checkpoint, as a truncation after these records would.
    log.write_epochs().unwrap();
    disk.restart();
    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
    file.set_len(remaining as u64).unwrap();
    let mut log = open(&disk, OpenState::default()).unwrap();
    append_in(&mut log, &mut data(1, 3, false), 5).unwrap();
    let epochs = log.epochs().entries().to_vec();
    assert_eq!(epochs.len(), 2);
    disk.restart();
    assert_eq!(open(&disk, OpenState::default()).unwrap().epochs().entries(), epochs);
}

/// Tests a crash at each step of recovering a log that has a torn batch in the middle. The next recovery must truncate at
/// the same point and must not mistake the lost records for a compaction gap. It must not rely on file modification times.
#[test]
fn a_crash_during_recovery_leaves_no_gap() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    for segment in 0..4 {
        for batch in 0..3 {
            append(&mut log, &mut data(1, (segment * 3 + batch) * 3, false)).unwrap();
        }
        log.roll().unwrap();
    }
    drop(log);
    let first = Path::new(DIR).join("00000000000000000000.log");
    disk.flip_bits(&first, disk.read(&first).unwrap().len() as u64 - 1, 1)
        .unwrap();
    let intact = open(&disk.fork(0), OpenState::default()).unwrap().log_end_offset();
    for step in 0.. {
        let disk = disk.fork(step);
        disk.inject(Fault::power_off_after(step));
        let has_completed = open(&disk, OpenState::default()).is_ok();
        disk.restart();
        disk.clear_faults();
        let log = open(&disk, OpenState::default()).unwrap();
        assert_eq!(log.log_end_offset(), intact, "killed at step {step}");
        if has_completed {
            assert!(step > 5, "{step} steps");
            return;
        }
    }
}

/// Tests rolling a segment at the end offset of a flush in progress. That flush syncs the segment's records but not its
/// indexes.
#[test]
fn the_indexes_of_a_segment_that_rolls_during_a_flush_are_synced() {
    let index = Path::new(DIR).join("00000000000000000000.timeindex");
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let mut log = open(&disk, OpenState::default()).unwrap();
        // The parent directories are already durable.
        disk.make_durable();
        append(&mut log, &mut data(1, 0, false)).unwrap();
        let plan = log.start_flush().unwrap();
        log.roll().unwrap();
        let written = disk.read(&index).unwrap();
        log.finish_flush(&plan, plan.run()).unwrap();
        while let Some(plan) = log.start_flush_sealed().unwrap() {
            log.finish_flush(&plan, plan.run()).unwrap();
        }
        assert_eq!(log.recovery_point(), log.log_end_offset());
        disk.lose_power();
        assert_eq!(disk.read(&index).unwrap(), written, "seed {seed}");
    }
}

/// Tests that a compaction gap from before a clean shutdown is not treated as data loss, even if a corrupt byte forces
/// recovery.
#[test]
fn recovery_after_corruption_does_not_truncate_at_a_compaction_gap() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    for base_offset in [0, 1, 9, 10] {
        let mut builder = BatchBuilder::new(batches::replicated(Offset(base_offset), 0));
        builder.push(NOW, None, Some(&[7; 400]));
        log.append_as_follower(&builder.build(), LeaderEpoch(0)).unwrap();
    }
    assert_eq!(log.segments().count(), 2);
    log.close().unwrap();
    let state = after_shutdown(log.recovery_point());
    let last = Path::new(DIR).join("00000000000000000009.log");
    let batch_bytes = disk.read(&last).unwrap().len() as u64 / 2;
    // Corrupt the version of the leader epoch checkpoint, or the length of the last batch.
    let epochs = Path::new(DIR).join("leader-epoch-checkpoint");
    for (path, position, mask, end) in [(epochs, 0, 1, 11), (last, batch_bytes + 8, 0x40, 10)] {
        let disk = disk.fork(1);
        disk.flip_bits(&path, position, mask).unwrap();
        let log = open(&disk, state).unwrap();
        assert_eq!(log.log_end_offset(), Offset(end), "{}", path.display());
    }
}

/// Tests a crash at each step of a follower's full truncation, which happens when the leader has deleted all records that
/// the follower has.
#[test]
fn a_full_truncation_drops_open_transactions() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    append(&mut log, &mut data(2, 0, true)).unwrap();
    log.close().unwrap();
    let recovery_point = log.recovery_point();
    let state = |is_clean| OpenState {
        recovery_point,
        is_clean,
        ..OpenState::default()
    };
    for step in 0.. {
        let disk = disk.fork(step);
        let mut log = open(&disk, state(true)).unwrap();
        assert_eq!(log.producers().first_undecided_offset(), Some(Offset(0)));
        disk.inject(Fault::power_off_after(step));
        let has_completed = log
            .truncate_fully_and_start_at(Offset(10), CheckpointedStart(Offset(10)))
            .is_ok();
        disk.restart();
        disk.clear_faults();
        let log = open(&disk, state(false)).unwrap();
        if log.log_start_offset() == Offset(10) {
            assert_eq!(log.producers().first_undecided_offset(), None, "killed at step {step}");
        }
        if has_completed {
            assert!(step > 5, "{step} steps");
            return;
        }
    }
}

#[test]
fn epochs_deleted_by_retention_do_not_reappear() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk, OpenState::default()).unwrap();
    for epoch in 0..4 {
        append_in(&mut log, &mut data(1, epoch * 3, false), epoch).unwrap();
        log.roll().unwrap();
    }
    log.flush().unwrap();
    log.set_high_watermark(log.log_end_offset());
    log.increment_log_start_offset(Offset(6), DeleteRecords).unwrap();
    log.delete_old_segments().unwrap();
    let earliest = log.reader().earliest_offset();
    let recovery_point = log.recovery_point();
    disk.restart();
    let state = after_crash(recovery_point);
    assert_eq!(open(&disk, state).unwrap().reader().earliest_offset(), earliest);
}
