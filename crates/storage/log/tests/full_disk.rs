//! Tests that a full disk never puts a log into the failed state: an operation that runs out of space is rejected and has
//! no effect.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::simulated::{AppendFrom, after_shutdown, env, leader_in_epoch, new_log, read_log};
use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimClock, SimDisk, SimRandom};
use klamm_io::{Disk, Random};
use klamm_log::LogStartReason::DeleteRecords;
use klamm_log::TruncationReason::{CheckpointedStart, LeaderEnd};
use klamm_log::{AppendInfo, AppendOrigin, LogConfig, LogError, OpenState, PartitionLog, Result};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const DIR: &str = "/logs/orders-0";
const PRODUCERS: u64 = 3;

/// Two copies of a log: the copy under test on a disk that is sometimes full, and a reference copy on a disk that is never
/// full.
struct LogPair {
    random: SimRandom,
    clock: SimClock,
    disks: [SimDisk; 2],
    logs: [PartitionLog; 2],
    /// The next sequence number of each producer. Odd-numbered producers are transactional.
    sequences: [i32; PRODUCERS as usize],
    epoch: i32,
    rejected: usize,
}

impl LogPair {
    fn new(seed: u64) -> Self {
        let clock = SimClock::manual(NOW);
        let disks = [SimDisk::new(seed), SimDisk::new(seed)];
        let logs = disks.each_ref().map(|disk| {
            disk.create_dir_all(Path::new("/logs")).unwrap();
            open(disk, &clock)
        });
        let mut pair = Self {
            random: SimRandom::new(seed),
            clock,
            disks,
            logs,
            sequences: [0; PRODUCERS as usize],
            epoch: 0,
            rejected: 0,
        };
        pair.elect();
        pair
    }

    /// Fills the first disk, leaving up to three pages free.
    fn fill_disk(&self) {
        self.disks[0].set_capacity(None);
        let space = self.disks[0].space(Path::new("/logs")).unwrap();
        let remaining = self.random.below(4) * 4096;
        self.disks[0].set_capacity(Some(space.total - space.usable + remaining));
    }

    fn step(&mut self) {
        match self.random.below(12) {
            0 => self.elect(),
            1 => self.truncate(),
            2 => drop(self.logs.each_mut().map(|log| log.roll().is_ok())),
            3 => drop(self.logs.each_mut().map(|log| log.flush().is_ok())),
            _ => self.append(),
        }
    }

    fn elect(&mut self) {
        self.epoch += 1;
        for log in &mut self.logs {
            log.assign_epoch_start_offset(LeaderEpoch(self.epoch), log.log_end_offset());
        }
    }

    /// Sends a batch and retries it if it is rejected, as a producer does.
    fn append(&mut self) {
        let producer = self.random.below(PRODUCERS);
        let is_end = producer % 2 == 1 && self.random.one_in(3);
        let (batch, origin) = if is_end {
            (
                batches::marker(producer as i64, 0, false, NOW),
                AppendOrigin::Coordinator,
            )
        } else {
            (batch(producer, self.sequences[producer as usize]), AppendOrigin::Client)
        };
        let before = self.logs[0].log_end_offset();
        while let Err(error) = self.send(0, &batch, origin) {
            assert!(matches!(error, LogError::OutOfSpace { .. }), "{error:?}");
            self.rejected += 1;
            // The batch may have been written. The retry is then detected as a duplicate.
            if self.logs[0].log_end_offset() == before && self.random.one_in(2) {
                return;
            }
            self.disks[0].set_capacity(None);
        }
        self.send(1, &batch, origin).unwrap();
        self.sequences[producer as usize] += i32::from(!is_end);
    }

    fn send(&mut self, log: usize, batch: &[u8], origin: AppendOrigin) -> Result<AppendInfo> {
        let append = leader_in_epoch(LeaderEpoch(self.epoch), origin);
        self.logs[log].append_as_leader(&mut batch.to_vec(), append)
    }

    /// Truncates the log, possibly removing batches that their producers then send again.
    fn truncate(&mut self) {
        let start = self.logs[1].recovery_point().0.max(0);
        let end = self.logs[1].log_end_offset().0;
        let offset = Offset(self.random.between(start as u64, end as u64) as i64);
        for log in &mut self.logs {
            log.truncate_to(offset, LeaderEnd(offset)).unwrap();
        }
        self.resume();
    }

    /// Truncates the log partly or fully, while one step runs out of file descriptors or disk space. Returns `true` if
    /// that attempt was rejected.
    fn truncate_with_fault(&mut self) -> bool {
        let offset = Offset(self.random.below(self.logs[1].log_end_offset().0 as u64 + 1) as i64);
        let is_full_truncation = self.random.one_in(2);
        let truncate = |log: &mut PartitionLog| {
            if is_full_truncation {
                log.truncate_fully_and_start_at(offset, CheckpointedStart(offset))
            } else {
                log.truncate_to(offset, LeaderEnd(offset)).map(drop)
            }
        };
        let (op, kind) = [
            (DiskOp::Open, FaultKind::OutOfDescriptors),
            (DiskOp::SyncDir, FaultKind::OutOfDescriptors),
            (DiskOp::Write, FaultKind::NoSpace),
        ][self.random.below(3) as usize];
        self.disks[0].inject(Fault::once(op, kind).after(self.random.below(3)));
        let is_rejected = truncate(&mut self.logs[0]).is_err();
        self.disks[0].clear_faults();
        match self.logs[0].health().failure_reason() {
            // The log is consistent, although it may not be truncated yet.
            None => self.logs[0].flush().unwrap(),
            Some(_) => self.logs[0] = open(&self.disks[0], &self.clock),
        }
        for log in &mut self.logs {
            truncate(log).unwrap();
        }
        self.resume();
        is_rejected
    }

    /// Resumes after a truncation, taking the next sequence numbers from the log's producer state.
    fn resume(&mut self) {
        self.elect();
        let known = self.logs[1].producers().describe();
        for (producer, sequence) in self.sequences.iter_mut().enumerate() {
            let known = known.iter().find(|known| known.producer_id.0 == producer as i64);
            *sequence = known.map_or(0, |known| known.last_sequence.0 + 1);
        }
    }

    fn check(&self) {
        let [log, reference] = &self.logs;
        assert_eq!(log.health().failure_reason(), None);
        assert_eq!(log.log_end_offset(), reference.log_end_offset());
        assert_eq!(log.epochs().entries(), reference.epochs().entries());
        assert_eq!(log.producers().describe(), reference.producers().describe());
        assert_eq!(log.last_stable_offset(), reference.last_stable_offset());
        assert!(read_everything(log) == read_everything(reference));
        let start = log.log_start_offset();
        let end = log.log_end_offset();
        let aborted = |log: &PartitionLog| log.reader().collect_aborted_txns(start, end).unwrap();
        assert_eq!(aborted(log), aborted(reference));
    }
}

#[test]
fn an_operation_rejected_on_a_full_disk_has_no_effect() {
    let mut rejected = 0;
    for seed in 0..40 {
        let mut pair = LogPair::new(seed);
        for step in 0..80 {
            match step % 5 {
                0 => pair.fill_disk(),
                4 => pair.disks[0].set_capacity(None),
                _ => {}
            }
            pair.step();
            pair.check();
        }
        // The logs also match after a process crash.
        pair.disks[0].set_capacity(None);
        for (disk, log) in pair.disks.iter().zip(&mut pair.logs) {
            disk.restart();
            *log = open(disk, &pair.clock);
        }
        pair.check();
        rejected += pair.rejected;
    }
    assert!(rejected > 200, "only {rejected} appends ran out of disk space");
}

#[test]
fn a_follower_resumes_at_its_log_end_after_a_full_disk() {
    let mut rejected = 0;
    for seed in 0..40 {
        let mut pair = LogPair::new(seed);
        // Build the leader's batches with offset gaps, as compaction leaves them.
        let mut leader_batches = Vec::new();
        let mut next = 0;
        for _ in 0..60 {
            let base_offset = Offset(next + pair.random.below(3) as i64);
            leader_batches.push((base_offset, replicated(base_offset)));
            next = base_offset.0 + 1;
        }
        while let Some(first) = leader_batches
            .iter()
            .position(|(at, _)| *at >= pair.logs[0].log_end_offset())
        {
            match pair.random.below(3) {
                0 => pair.fill_disk(),
                _ => pair.disks[0].set_capacity(None),
            }
            let count = 1 + pair.random.below(5) as usize;
            let slices: Vec<u8> = leader_batches[first..]
                .iter()
                .take(count)
                .flat_map(|(_, batch)| batch.clone())
                .collect();
            match pair.logs[0].append_as_follower(&slices, LeaderEpoch(0)) {
                Ok(_) => {}
                Err(LogError::OutOfSpace { .. }) => rejected += 1,
                Err(error) => panic!("{error}"),
            }
        }
        let all: Vec<u8> = leader_batches.iter().flat_map(|(_, batch)| batch.clone()).collect();
        pair.logs[1].append_as_follower(&all, LeaderEpoch(0)).unwrap();
        pair.check();
    }
    assert!(rejected > 50, "only {rejected} appends ran out of disk space");
}

fn open(disk: &SimDisk, clock: &SimClock) -> PartitionLog {
    let config = LogConfig {
        segment_bytes: 3_000,
        index_interval_bytes: 50,
        segment_index_bytes: 1_000,
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    };
    PartitionLog::open(env(disk, clock), Path::new(DIR), Arc::new(config), OpenState::default()).unwrap()
}

/// Creates a log with `count` batches of producer 0.
fn log_with_batches(count: i32) -> (PartitionLog, SimDisk, SimClock) {
    let clock = SimClock::manual(NOW);
    let disk = SimDisk::new(1);
    disk.create_dir_all(Path::new("/logs")).unwrap();
    let mut log = open(&disk, &clock);
    for sequence in 0..count {
        log.append_from_client(&mut batch(0, sequence)).unwrap();
    }
    (log, disk, clock)
}

/// Builds a batch with one record of a few hundred bytes.
fn batch(producer: u64, sequence: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        is_transactional: producer % 2 == 1,
        ..batches::idempotent(producer as i64, 0, sequence)
    });
    builder.push(NOW, None, Some(&[b'v'; 700]));
    builder.build()
}

/// Builds a batch with one record, as a follower receives it.
fn replicated(base_offset: Offset) -> Vec<u8> {
    let mut builder = BatchBuilder::new(batches::replicated(base_offset, 0));
    builder.push(NOW, None, Some(&[b'v'; 700]));
    builder.build()
}

/// The bytes of all batches.
fn read_everything(log: &PartitionLog) -> Vec<u8> {
    read_log(log, 1 << 20)
}

#[test]
fn a_rejected_truncation_can_be_retried() {
    let mut rejected = 0;
    for seed in 0..60 {
        let mut pair = LogPair::new(seed);
        for _ in 0..8 {
            (0..6).for_each(|_| pair.step());
            rejected += usize::from(pair.truncate_with_fault());
            pair.check();
        }
    }
    assert!(rejected > 0);
}

#[test]
fn a_roll_without_descriptors_leaves_no_segment() {
    let (mut log, disk, clock) = log_with_batches(3);
    // Make the operation fail twice, because the log closes idle files and retries once.
    disk.inject(
        Fault::once(DiskOp::Open, FaultKind::OutOfDescriptors)
            .on_path(".index")
            .times(2),
    );
    let rejected = log.append_from_client(&mut batch(0, 3));
    assert!(
        matches!(rejected, Err(LogError::OutOfDescriptors { .. })),
        "{rejected:?}"
    );
    disk.clear_faults();
    // Append a batch that still fits into the segment.
    let mut small = batches::marker(1, 0, false, NOW);
    log.append_from_coordinator(&mut small).unwrap();
    assert_eq!((log.segments().count(), log.log_end_offset()), (1, Offset(4)));
    disk.restart();
    assert_eq!(open(&disk, &clock).log_end_offset(), Offset(4));
}

#[test]
fn a_truncation_closes_idle_files_to_free_a_descriptor() {
    let (mut log, disk, _) = log_with_batches(5);
    disk.inject(Fault::once(DiskOp::Read, FaultKind::OutOfDescriptors).on_path(".snapshot"));
    // Running out of file descriptors here must not fail the log, which would take the whole log directory offline.
    log.truncate_to(Offset(4), LeaderEnd(Offset(4))).unwrap();
    assert_eq!(log.health().failure_reason(), None);
}

#[test]
fn producer_state_survives_a_shutdown_without_space_for_a_snapshot() {
    let config = LogConfig::default();
    let (mut log, disk, clock) = new_log(Path::new(DIR), NOW, config.clone());
    log.append_from_client(&mut batch(0, 0)).unwrap();
    let known = log.producers().describe();
    disk.inject(Fault::once(DiskOp::Write, FaultKind::NoSpace).on_path(".snapshot"));
    log.close().unwrap();
    disk.restart();
    let clean = after_shutdown(Offset(1));
    let log = PartitionLog::open(env(&disk, &clock), Path::new(DIR), Arc::new(config), clean).unwrap();
    assert_eq!(log.producers().describe(), known);
}

#[test]
fn an_append_on_a_full_disk_does_not_lower_the_last_stable_offset() {
    let config = LogConfig {
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    };
    let (mut log, disk, _) = new_log(Path::new(DIR), NOW, config);
    log.append_from_client(&mut batch(1, 0)).unwrap();
    let mut commit = batches::marker(1, 0, true, NOW);
    log.append_from_coordinator(&mut commit).unwrap();
    let space = disk.space(Path::new("/logs")).unwrap();
    disk.set_capacity(Some(space.total - space.usable));
    for sequence in 0..20 {
        let committed = log.log_end_offset();
        log.set_high_watermark(committed);
        let appended = log.append_from_client(&mut batch(0, sequence));
        if appended.is_err() {
            assert_eq!(log.last_stable_offset(), committed);
            return;
        }
    }
    panic!("no append ran out of disk space");
}

#[test]
fn retention_deletes_segments_on_a_full_disk() {
    let (mut log, disk, clock) = log_with_batches(10);
    log.set_high_watermark(log.log_end_offset());
    let sealed = log.segments().count() - 1;
    assert!(sealed > 1);
    let space = disk.space(Path::new("/logs")).unwrap();
    disk.set_capacity(Some(space.total - space.usable));
    // The active segment has also expired, but there is no disk space to seal its indexes.
    clock.advance(Duration::from_hours(24 * 8));
    assert_eq!(log.delete_old_segments().unwrap(), sealed);
}

/// Returns a log of twelve records in which retention has removed a segment whose files are not renamed yet.
fn log_with_pending_renames() -> (PartitionLog, SimDisk, SimClock) {
    let (mut log, disk, clock) = log_with_batches(12);
    log.set_high_watermark(Offset(4));
    log.increment_log_start_offset(Offset(4), DeleteRecords).unwrap();
    assert_eq!(log.start_retention(None).unwrap().segments_count, 1);
    (log, disk, clock)
}

#[test]
fn a_retried_truncation_during_retention_leaves_no_stale_segment() {
    let (mut log, disk, clock) = log_with_pending_renames();
    // Make the operation fail twice, because the log closes idle files and retries once.
    disk.inject(Fault::once(DiskOp::SyncDir, FaultKind::OutOfDescriptors).times(2));
    let rejected = log.truncate_to(Offset(5), LeaderEnd(Offset(5)));
    assert!(
        matches!(rejected, Err(LogError::OutOfDescriptors { .. })),
        "{rejected:?}"
    );
    disk.clear_faults();
    log.truncate_to(Offset(5), LeaderEnd(Offset(5))).unwrap();
    disk.restart();
    assert_eq!(open(&disk, &clock).log_end_offset(), Offset(5));
}

#[test]
fn retention_removes_files_that_it_has_no_space_to_rename() {
    let (mut log, disk, _) = log_with_batches(10);
    log.set_high_watermark(log.log_end_offset());
    log.increment_log_start_offset(Offset(7), DeleteRecords).unwrap();
    disk.inject(Fault::always(DiskOp::Rename, FaultKind::NoSpace));
    assert_eq!(log.delete_old_segments().unwrap(), 2);
    assert_eq!(log.health().failure_reason(), None);
    let first = Path::new(DIR).join("00000000000000000000.log");
    assert!(!disk.exists(&first).unwrap());
}

/// Tests that a truncation within the active segment does not wait for retention to rename files. Such a truncation reuses
/// no file name.
#[test]
fn a_truncation_within_the_active_segment_does_not_wait_for_retention() {
    let (mut log, disk, _) = log_with_pending_renames();
    disk.inject(Fault::always(DiskOp::SyncDir, FaultKind::OutOfDescriptors));
    log.truncate_to(Offset(11), LeaderEnd(Offset(11))).unwrap();
    assert_eq!(log.log_end_offset(), Offset(11));
}

#[test]
fn a_full_truncation_on_a_full_disk_has_no_effect_and_can_be_retried() {
    let (mut log, disk, clock) = log_with_batches(0);
    // Truncate the log fully and restart it at three offsets: past the log end, at an existing segment's base offset, and
    // at the offset of a deleted segment.
    for offset in [100, 100, 0].map(Offset) {
        for _ in 0..5 {
            let batch = replicated(log.log_end_offset());
            log.append_as_follower(&batch, LeaderEpoch(0)).unwrap();
        }
        let before = read_everything(&log);
        let segments = log.segments().count();
        for file in [".log", ".index", ".timeindex"] {
            disk.inject(Fault::once(DiskOp::Open, FaultKind::NoSpace).on_path(file));
            let rejected = log.truncate_fully_and_start_at(offset, CheckpointedStart(offset));
            assert!(matches!(rejected, Err(LogError::OutOfSpace { .. })), "{rejected:?}");
            assert_eq!((disk.faults(), log.health().failure_reason()), (0, None));
            assert!(read_everything(&log) == before && log.segments().count() == segments);
        }
        log.truncate_fully_and_start_at(offset, CheckpointedStart(offset))
            .unwrap();
        log.flush().unwrap();
        disk.restart();
        log = open(&disk, &clock);
        assert_eq!((log.log_start_offset(), log.log_end_offset()), (offset, offset));
    }
}
