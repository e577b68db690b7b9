//! The follower's side of a fetch: reporting the position, and appending the records unless the logs diverge.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Blocking, Clock, Monotonic};
use klamm_log::{AppendSize, CompactionGaps, EpochEndOffset, LogConfig, LogSnapshot, LogStartReason, PartitionLog};
use klamm_records::Batches;
use klamm_types::{LeaderEpoch, NodeId, Offset};

use super::follower_log::FollowerLog;
use super::{
    AppendTurn, FetchResult, FetcherKind, Follower, FollowerStep, Partition, PartitionError, PendingWrite,
    ReplicaState, Role, StateGuard,
};
use crate::directories::disk::disk_guard::Writer;
use crate::partition::waiting::{Event, Events};

/// The position from which a follower fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub leader_epoch: LeaderEpoch,
    /// The local log end offset.
    pub offset: Offset,
    /// The leader epoch of the last record; -1 if there is none.
    pub last_epoch: LeaderEpoch,
    pub log_start: Offset,
}

/// A follower's next fetch, with all fields from the same leader epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NextFetch {
    pub(crate) position: FetchPosition,
    /// The result of [`Follower::choose_fetcher`].
    pub(crate) fetcher: FetcherKind,
    /// Whether the fetch must wait, because it could add a log with compaction gaps to the ISR.
    pub(crate) awaits_reconciliation: bool,
    /// Whether the replica is under an offline alias.
    pub(crate) is_suspended: bool,
    /// Whether the fetch must wait, because a running truncation may remove records that it would acknowledge.
    pub(crate) awaits_truncation: bool,
    /// Whether the leader's high watermark is unknown, for example because the follower had to truncate first.
    pub(crate) awaits_high_watermark: bool,
    /// Whether the records must be synced before the fetch acknowledges them.
    pub(crate) owes_group_commit: bool,
    /// The result of [`Follower::delays_consumer`].
    pub(crate) delays_consumer: bool,
}

/// The data for one partition in a fetch response, if the partition has no error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchedRecords<'a> {
    pub(crate) position: FetchPosition,
    pub(crate) diverging: Option<EpochEndOffset>,
    pub(crate) high_watermark: Offset,
    pub(crate) log_start: Offset,
    /// Record batches, of which the last may be incomplete.
    pub(crate) records: &'a [u8],
}

impl Partition {
    /// The leader that this replica follows, if it follows one.
    pub(crate) fn followed(&self) -> Option<NodeId> {
        self.fetcher().map(|(leader, _)| leader)
    }

    /// Returns whether this follower lacks, or may lack, committed records.
    pub(crate) fn lacks_records(&self) -> bool {
        let state = self.state.lock();
        match (&state.role, &state.log) {
            (Role::Follower(follower), Some(log)) => follower.lacks_records(log.log_end_offset()),
            _ => false,
        }
    }

    /// Applies a result that only commits all records of an in-sync follower, which leaves its next fetch unchanged. Returns
    /// `false` if the result needs [`Self::try_append_fetched`] instead.
    pub(crate) fn try_commit_fetched(&self, leader: NodeId, fetched: &FetchedRecords<'_>, clock: &dyn Clock) -> bool {
        let position = fetched.position;
        let is_commit =
            fetched.records.is_empty() && fetched.diverging.is_none() && fetched.high_watermark == position.offset;
        if !is_commit || fetched.log_start > position.log_start {
            return false;
        }
        let state = self.state.lock();
        matches!(&state.role, Role::Follower(follower) if follower.is_settled())
            && !state.has_writes()
            && state.log.as_ref().is_some_and(|log| !log.status().has_compaction_gaps)
            && fetch_position(&state, leader) == Some(position)
            && matches!(self.apply_offsets(state, fetched, clock), Ok(FollowerStep::Append))
    }

    /// Returns the position to fetch from, or `None` unless this replica follows `leader` and has a log.
    pub(crate) fn fetch_position(&self, leader: NodeId) -> Option<FetchPosition> {
        fetch_position(&self.state.lock(), leader)
    }

    /// Returns the leader that this replica follows, and the kind of fetcher that owns the replica.
    pub(crate) fn fetcher(&self) -> Option<(NodeId, FetcherKind)> {
        match &self.state.lock().role {
            Role::Follower(follower) => Some((follower.leader()?, follower.fetcher())),
            Role::Leader(_) | Role::None => None,
        }
    }

    /// Returns `None` unless this replica follows `leader` and has a log.
    pub(crate) fn next_fetch(&self, leader: NodeId, caller: FetcherKind, is_throttled: bool) -> Option<NextFetch> {
        let mut state = self.state.lock();
        let position = fetch_position(&state, leader)?;
        let has_gaps = state.log.as_ref().is_some_and(|log| log.status().has_compaction_gaps);
        let owes_group_commit = state.log.as_ref().is_some_and(|log| log.needs_group_commit());
        let awaits_truncation = state.slot.is_rewriting() && super::PendingTruncation::exists_for(self);
        let Role::Follower(follower) = &mut state.role else {
            return None;
        };
        Some(NextFetch {
            position,
            fetcher: follower.choose_fetcher(caller, is_throttled, position.offset),
            is_suspended: follower.is_suspended,
            awaits_truncation,
            awaits_high_watermark: follower.awaits_high_watermark(),
            owes_group_commit,
            delays_consumer: follower.delays_consumer(position.offset),
            awaits_reconciliation: has_gaps && follower.could_join_isr_at(position.offset),
        })
    }

    /// Lets a follower with compaction gaps fetch below `limit`, if it is still at `position`.
    pub(crate) fn allow_fetches_below(&self, leader: NodeId, position: FetchPosition, limit: Offset) {
        let mut state = self.state.lock();
        if fetch_position(&state, leader) == Some(position)
            && let Role::Follower(follower) = &mut state.role
        {
            follower.set_fetch_limit(limit);
        }
    }

    /// Records that this follower has all records that were committed at `time`, unless its leader epoch or its
    /// configuration has changed since then.
    pub(crate) fn record_caught_up(&self, epoch: LeaderEpoch, time: Monotonic, config: &LogConfig) {
        let mut state = self.state.lock();
        if state
            .log
            .as_ref()
            .is_some_and(|log| std::ptr::eq(&**log.config(), config))
            && let Role::Follower(follower) = &mut state.role
            && follower.epoch() == epoch
        {
            follower.record_caught_up(time, Duration::from_millis(config.delete_retention_ms.unsigned_abs()));
        }
    }

    /// Records that the log start offset `offset` is checkpointed. Returns `true` if it must be reported to a leader.
    pub(crate) fn record_checkpointed_start(&self, offset: Offset) -> bool {
        let mut state = self.state.lock();
        let has_moved = offset > state.checkpointed_start;
        state.checkpointed_start = state.checkpointed_start.max(offset);
        has_moved && matches!(state.role, Role::Follower(_))
    }

    /// Appends the records of a fetch response, unless the log must be truncated first. The caller performs the resulting step
    /// on another thread if it modifies files. Returns `None` if the append has to wait, and needs [`Self::queue_fetched`].
    pub(crate) fn try_append_fetched(
        &self,
        fetched: &FetchedRecords<'_>,
        clock: &dyn Clock,
    ) -> Option<Result<FollowerStep, PartitionError>> {
        let size = fetched.size();
        let state = self.state.lock();
        if fetched.records.is_empty() && !state.has_writes() {
            return Some(self.apply_offsets(state, fetched, clock));
        }
        AppendTurn::try_take(self, state, &size).map(|turn| self.write_fetched(turn, fetched, clock))
    }

    /// Returns whether appending the records would roll the log now.
    pub(crate) fn would_roll(&self, fetched: &FetchedRecords<'_>) -> bool {
        let size = fetched.size();
        super::write_queue::may_sync(&self.state.lock(), &size)
    }

    /// Like [`Self::try_append_fetched`], but appends after the earlier writes. `records` is a copy of the fetched records.
    pub(crate) fn queue_fetched(
        self: &Arc<Self>,
        fetched: &FetchedRecords<'_>,
        records: Bytes,
        clock: Arc<dyn Clock>,
    ) -> PendingWrite<FollowerStep> {
        let offsets = fetched.with_records(&[]);
        PendingWrite::queue(self, None, Some(fetched.size()), move |blocking, partition| {
            partition.append_fetched_blocking(blocking, &offsets.with_records(&records), &*clock)
        })
    }

    /// Like [`Self::queue_fetched`], but ignores the queue.
    pub(crate) fn append_fetched_blocking(
        &self,
        blocking: Blocking,
        fetched: &FetchedRecords<'_>,
        clock: &dyn Clock,
    ) -> Result<FollowerStep, PartitionError> {
        if fetched.records.is_empty() {
            self.apply_offsets(self.wait_for_log(blocking), fetched, clock)
        } else {
            self.write_fetched(AppendTurn::wait(blocking, self, &fetched.size()), fetched, clock)
        }
    }

    /// Applies a response without records, which needs no disk.
    fn apply_offsets(
        &self,
        mut state: StateGuard<'_>,
        fetched: &FetchedRecords<'_>,
        clock: &dyn Clock,
    ) -> Result<FollowerStep, PartitionError> {
        let offsets = match fetched.decide(&mut state, self.node_id, clock)? {
            Ok(offsets) => offsets,
            Err(step) => return Ok(step),
        };
        let before = *state.log()?.status();
        state.change_idle_log(|log| offsets.apply(log))??;
        let after = *state.log()?.status();
        self.disk_work.queue(self, &state);
        drop(state);
        let has_start_moved = before.log_start_offset != after.log_start_offset;
        if has_start_moved {
            self.flush_queue.request_log_start_checkpoint();
        }
        let events = Events::NONE.with_if(before.high_watermark != after.high_watermark, Event::HighWatermark);
        self.waiting.wake(events.with_if(has_start_moved, Event::Start));
        Ok(FollowerStep::Append)
    }

    fn write_fetched(
        &self,
        mut turn: AppendTurn<'_>,
        fetched: &FetchedRecords<'_>,
        clock: &dyn Clock,
    ) -> Result<FollowerStep, PartitionError> {
        let offsets = match fetched.decide(&mut turn.state, self.node_id, clock)? {
            Ok(offsets) => offsets,
            Err(step) => return Ok(step),
        };
        if turn.state.disk.backlog().pauses_followers() {
            return Err(PartitionError::SlowDisk);
        }
        let append = |log: &mut PartitionLog| {
            log.append_as_follower(fetched.records, fetched.position.leader_epoch)?;
            offsets.apply(log)
        };
        let (mut state, has_start_moved, _) = turn.write(fetched.records.len(), Writer::Node, append)?;
        if has_start_moved? {
            state.request_log_start_checkpoint();
        }
        self.traffic.count_replicated_in(fetched.records.len());
        Ok(FollowerStep::Append)
    }

    pub(crate) fn follower_log(&self, position: FetchPosition) -> FollowerLog<'_> {
        FollowerLog {
            partition: self,
            position,
        }
    }
}

impl FetchedRecords<'_> {
    pub(crate) fn with_records<'r>(&self, records: &'r [u8]) -> FetchedRecords<'r> {
        FetchedRecords {
            position: self.position,
            diverging: self.diverging,
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            records,
        }
    }

    fn size(&self) -> AppendSize {
        Batches::new(self.records)
            .flatten()
            .map(|batch| *batch.header())
            .collect()
    }

    /// Returns the batches whose gaps the leader's cleaner may have caused. A mirror's leader also appends the gaps of its
    /// source. A reconciliation for an uncommitted one would never let this follower fetch it, so it could never be committed.
    fn compactable_records(&self, is_mirror: bool, mut next: Offset) -> &[u8] {
        if !is_mirror {
            return self.records;
        }
        // A new leader's high watermark can be too low for the batches of earlier epochs.
        let batches = Batches::new(self.records).flatten().take_while(|batch| {
            std::mem::replace(&mut next, batch.next_offset()) < self.high_watermark
                || batch.leader_epoch() != self.position.leader_epoch
        });
        let size_bytes: usize = batches.map(|batch| batch.size_bytes()).sum();
        self.records.get(..size_bytes).unwrap_or(self.records)
    }

    /// Returns the leader's offsets if the records can be appended, and otherwise the step to take instead. The caller must
    /// have waited for the log.
    fn decide(
        &self,
        state: &mut ReplicaState,
        node_id: NodeId,
        clock: &dyn Clock,
    ) -> Result<Result<LeaderOffsets, FollowerStep>, PartitionError> {
        let log = state.slot.log_mut().ok_or(PartitionError::Offline)?;
        let Role::Follower(follower) = &mut state.role else {
            return Ok(Err(FollowerStep::Retry));
        };
        // The source of a future log is not compacted during the move.
        let tracks_gaps = follower.leader() != Some(node_id) && CompactionGaps::can_affect(log);
        let response = FetchResult {
            request_epoch: self.position.leader_epoch,
            request_offset: self.position.offset,
            diverging: self.diverging,
            high_watermark: self.high_watermark,
        };
        let step = follower.fetched(response, log.log_end_offset(), |epoch| log.end_offset_for_epoch(epoch));
        if step != FollowerStep::Append {
            return Ok(Err(step));
        }
        if log.ends_inside_first_batch(self.records, self.log_start) {
            return Ok(Err(FollowerStep::AppendAroundStart));
        }
        let end = log.log_end_offset();
        let is_mirror = state.config.mirror_state.is_some();
        let has_gap = tracks_gaps && CompactionGaps::are_in(self.compactable_records(is_mirror, end), end);
        if has_gap && !follower.are_gaps_harmless(clock.monotonic()) && !CompactionGaps::add(log) {
            return Ok(Err(FollowerStep::MarkGap));
        }
        Ok(Ok(LeaderOffsets::of(follower, self.log_start)))
    }
}

/// The leader's offsets, which a follower adopts as far as its own log reaches.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderOffsets {
    high_watermark: Option<Offset>,
    log_start: Offset,
}

impl LeaderOffsets {
    pub(super) fn of(follower: &Follower, log_start: Offset) -> Self {
        Self {
            high_watermark: follower.high_watermark(Offset(i64::MAX)),
            log_start,
        }
    }

    /// Returns whether the log start offset has advanced. Makes no system call.
    pub(super) fn apply(self, log: &mut PartitionLog) -> klamm_log::Result<bool> {
        if let Some(committed) = self.high_watermark {
            log.set_high_watermark(committed.clamp(log.log_start_offset(), log.log_end_offset()));
        }
        if self.log_start <= log.log_start_offset() {
            return Ok(false);
        }
        let reason = LogStartReason::LeaderStart(self.log_start);
        log.increment_log_start_offset(self.log_start.min(log.high_watermark()), reason)
    }
}

/// Returns the offset to fetch, and the leader epoch of the record before it.
pub(super) fn fetch_offset(log: &LogSnapshot) -> (Offset, LeaderEpoch) {
    (
        log.log_end_offset(),
        log.epochs().latest_epoch().unwrap_or(LeaderEpoch::NONE),
    )
}

fn fetch_position(state: &ReplicaState, leader: NodeId) -> Option<FetchPosition> {
    let log = state.log.as_ref()?;
    let (offset, last_epoch) = fetch_offset(log);
    match &state.role {
        Role::Follower(follower) if follower.leader() == Some(leader) => Some(FetchPosition {
            leader_epoch: follower.epoch(),
            offset,
            last_epoch,
            // Report only a checkpointed log start offset, so that deleted records cannot reappear after a crash.
            log_start: log.log_start_offset().min(state.checkpointed_start),
        }),
        Role::Follower(_) | Role::Leader(_) | Role::None => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};

    use klamm_io::sim::{SimClock, SimDisk, SimRandom};
    use klamm_log::{LogDir, LogEnv, OpenState, TruncationReason};
    use klamm_metadata::PartitionRegistration;
    use klamm_protocol::messages::PartitionRecord;
    use klamm_records::{BatchBuilder, BatchSpec};
    use klamm_types::{Timestamp, Uuid};

    use super::*;
    use crate::directories::disk::disk_guard::DiskGuard;
    use crate::partition::{
        Access, BorrowedLog, Isolation, PartitionConfig, PendingTruncation, ReadFrom, ReadRequest, Work, WorkQueues,
    };

    const EPOCH: LeaderEpoch = LeaderEpoch(0);
    const LEADER: NodeId = NodeId(2);

    /// A flusher that runs as soon as it is woken, as it can on another thread.
    #[derive(Default)]
    struct EagerFlusher {
        queues: Arc<WorkQueues>,
        partitions_found: AtomicUsize,
    }

    impl Wake for EagerFlusher {
        fn wake(self: Arc<Self>) {
            let found = self.queues.len(Work::LogStartCheckpoint);
            self.partitions_found.store(found, Ordering::Relaxed);
        }
    }

    fn empty_follower() -> Arc<Partition> {
        let disk = Arc::new(SimDisk::new(1));
        let log_dir = LogDir::open(disk.clone(), Path::new("/logs")).unwrap();
        let env = LogEnv::new(
            disk,
            Arc::new(SimClock::manual(Timestamp(0))),
            Arc::new(SimRandom::new(1)),
        );
        let log = PartitionLog::open(env, Path::new("/logs/t-0"), Arc::default(), OpenState::default()).unwrap();
        let config = PartitionConfig {
            in_sync_min: 1,
            allows_delete_records: true,
            allows_unclean_election: false,
            schema_validation: None,
            mirror_state: None,
        };
        let disk = Arc::new(DiskGuard::new(Uuid::ZERO, Arc::new(log_dir)));
        let name = log.topic_partition().clone();
        let partition = Partition::new(name, Uuid::ZERO, NodeId(1), disk, log, config, Arc::default());
        partition.state.lock().role = Role::Follower(Follower::new(LEADER, EPOCH));
        Arc::new(partition)
    }

    /// Returns the number of partitions whose log start offset the flusher would checkpoint after `change`.
    fn checkpointed_after(change: impl FnOnce(&Partition)) -> usize {
        let partition = empty_follower();
        let flusher = Arc::new(EagerFlusher::default());
        partition.start_tracking(&flusher.queues);
        let mut waiting = pin!(partition.flush_queue.wait_for_log_start_work());
        let waker = Waker::from(flusher.clone());
        assert!(waiting.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        change(&partition);
        flusher.partitions_found.load(Ordering::Relaxed)
    }

    #[test]
    fn a_fetched_log_start_offset_is_queued_before_the_flusher_is_woken() {
        let mut batch = BatchBuilder::new(BatchSpec {
            leader_epoch: EPOCH,
            ..BatchSpec::default()
        });
        batch.push(Timestamp(0), None, None);
        let records = batch.build();
        let append = |partition: &Partition| {
            let fetched = FetchedRecords {
                position: partition.fetch_position(LEADER).unwrap(),
                diverging: None,
                high_watermark: Offset(1),
                log_start: Offset(1),
                records: &records,
            };
            assert_eq!(
                partition
                    .append_fetched_blocking(Blocking::IN_TEST, &fetched, &SimClock::manual(Timestamp(0)))
                    .unwrap(),
                FollowerStep::Append
            );
        };
        assert_eq!(checkpointed_after(append), 1);
    }

    #[test]
    fn a_follower_that_is_truncating_returns_an_error_instead_of_no_records() {
        let partition = empty_follower();
        let mut batch = BatchBuilder::new(BatchSpec::default());
        batch.push(Timestamp(0), None, None);
        partition.with_log(Blocking::IN_TEST, |log| {
            log.append_as_follower(&batch.build(), EPOCH).unwrap();
            log.set_high_watermark(Offset(1));
        });
        let request = ReadRequest {
            from: ReadFrom::AnyReplica,
            ..ReadRequest::new(Offset::ZERO, 1000, Isolation::ReadUncommitted)
        };
        let truncation = BorrowedLog::take(&partition, partition.state.lock(), Access::Truncate);
        assert!(matches!(partition.read(request), Err(PartitionError::NotLeader)));
        drop(truncation);
        assert!(partition.read(request).unwrap().region.is_some());
    }

    #[test]
    fn a_follower_under_the_offline_alias_does_not_fetch() {
        let partition = empty_follower();
        for (partition_epoch, directory, is_suspended) in
            [(0, Uuid::ZERO.offline_alias(), true), (1, Uuid::ZERO, false)]
        {
            let record = PartitionRecord {
                partition_id: 0,
                replicas: vec![1, LEADER.0],
                isr: vec![LEADER.0],
                directories: vec![directory, Uuid::ZERO],
                leader: LEADER.0,
                leader_epoch: EPOCH.0,
                partition_epoch,
                ..PartitionRecord::default()
            };
            let registration = PartitionRegistration::from_record(&record).unwrap();
            assert!(partition.assume_role(&registration, klamm_io::Monotonic(0)));
            let next = partition.next_fetch(LEADER, FetcherKind::Regular, false).unwrap();
            assert_eq!(next.is_suspended, is_suspended);
        }
    }

    #[test]
    fn a_truncated_log_is_queued_before_the_flusher_is_woken() {
        let truncate = |partition: &Partition| {
            let position = partition.fetch_position(LEADER).unwrap();
            partition
                .follower_log(position)
                .truncate_fully(Blocking::IN_TEST, Offset(5))
                .unwrap();
        };
        assert_eq!(checkpointed_after(truncate), 1);
    }

    #[test]
    fn a_delayed_truncation_does_not_change_a_log_that_has_advanced() {
        let partition = empty_follower();
        let position = partition.fetch_position(LEADER).unwrap();
        partition
            .follower_log(position)
            .truncate_fully(Blocking::IN_TEST, Offset(9))
            .unwrap();
        let log = partition.follower_log(position);
        assert!(!log.truncate_fully(Blocking::IN_TEST, Offset(5)).unwrap());
        assert!(
            !log.truncate(
                Blocking::IN_TEST,
                Offset::ZERO,
                TruncationReason::LeaderEnd(Offset::ZERO)
            )
            .unwrap()
        );
        assert_eq!(partition.fetch_position(LEADER).unwrap().offset, Offset(9));
    }

    #[test]
    fn a_truncation_is_pending_until_every_fetcher_has_checkpointed() {
        let partition = empty_follower();
        for pending in [&partition, &partition].map(PendingTruncation::start) {
            assert!(PendingTruncation::exists_for(&partition));
            drop(pending);
        }
        assert!(!PendingTruncation::exists_for(&partition));
    }
}
