//! One partition on this broker: its log, its role, and the requests that wait on it.
//!
//! One mutex protects the partition. It guards only memory, and waiting requests are woken after it is released. A job that
//! uses the disk borrows the log (`log_slot`), and writes that cannot run immediately wait in order (`write_queue`). The other
//! submodules implement the leader and follower operations.

mod append;
mod arrivals;
mod disk_work;
mod error;
mod fetch_clock;
mod flush_queue;
mod follow;
mod follower;
mod follower_log;
mod follower_truncation;
mod in_sync;
pub(crate) mod isr;
mod leader;
mod log_slot;
mod mirror;
mod offsets;
mod progress;
mod read;
pub(crate) mod read_budget;
mod relocation;
pub(crate) mod remote_tier;
pub(crate) mod resignation;
mod role;
mod round_trips;
mod state;
mod stats;
mod stored_ahead;
mod tiered;
pub(crate) mod waiting;
mod work_queues;
mod write_queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_config::SchemaValidation;
use klamm_io::{Blocking, Monotonic};
use klamm_log::{CleanedSegment, CompactionGaps, LogError, LogSnapshot, PartitionLog};
use klamm_metadata::PartitionRegistration;
use klamm_mirror::TopicState;
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionEpoch, TopicPartition, Uuid};
use parking_lot::Condvar;

use crate::directories::disk::disk_guard::{DiskGuard, Writer};
use crate::partition::waiting::{Event, Events, LazyWaitQueue, ParkGuard, WaitQueue, Wake};

pub use append::{Append, AppendResult, Commit, LeaderStatus, Submission};
use arrivals::ArrivalHistory;
pub use arrivals::{Arrivals, WaitTime};
use disk_work::PartitionDiskWork;
pub use error::PartitionError;
pub use fetch_clock::{FetchClock, IdleFetch};
pub(crate) use flush_queue::{FlushQueue, PartitionQueue};
pub use follow::FetchPosition;
pub(crate) use follow::{FetchedRecords, NextFetch};
pub(crate) use follower::FetcherKind;
pub use follower::{FetchResult, Follower, FollowerStep};
pub(crate) use follower_truncation::PendingTruncation;
use follower_truncation::TruncationCount;
pub use in_sync::IsrChange;
pub(crate) use in_sync::{ActiveBrokers, SyncRules};
pub use leader::{FetchEffect, IsrProposal, Leader, LogEnds, ReplicaFetch};
use log_slot::{Access, BorrowedLog, LogChanges, LogSlot};
pub use mirror::{MirrorLeader, MirrorLog};
pub use offsets::{OffsetQuery, ReplicaStatus};
pub use read::{Isolation, Read, ReadFrom, ReadRequest};
use role::Role;
use state::{ReplicaState, StateGuard, StateLock};
pub(crate) use stats::{LogStats, PartitionStats};
pub use stats::{Traffic, TrafficCounters};
pub use stored_ahead::StoredAhead;
use stored_ahead::StoredAheadCount;
pub(crate) use tiered::id_of;
pub use tiered::{ReplicaView, TieredReplica};
use work_queues::Tracking;
pub(crate) use work_queues::{Count, Work, WorkQueues};
pub use write_queue::PendingWrite;
use write_queue::{AppendTurn, WriteQueue};

#[derive(Debug)]
pub struct Partition {
    name: TopicPartition,
    topic_id: Uuid,
    pending_truncations: TruncationCount,
    node_id: NodeId,
    state: StateLock,
    /// Notified when a job returns the log, or the log goes offline.
    log_returned: Condvar,
    /// Whether the configuration has schema validation. Produce reads this copy without the lock.
    validates_schemas: AtomicBool,
    stored_ahead: StoredAheadCount,
    waiting: LazyWaitQueue,
    traffic: TrafficCounters,
    flush_queue: Arc<FlushQueue>,
    pub(crate) disk_work: PartitionDiskWork,
}

/// The topic settings that a leader needs in addition to the log configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    /// The topic setting `min.insync.replicas`.
    pub in_sync_min: usize,
    /// False if `cleanup.policy` has `compact` without `delete`. An empty policy allows DeleteRecords (KIP-1161).
    pub allows_delete_records: bool,
    /// The topic setting `unclean.leader.election.enable`.
    pub allows_unclean_election: bool,
    pub schema_validation: Option<SchemaValidation>,
    /// The topic's state if it belongs to a mirror.
    pub mirror_state: Option<TopicState>,
}

impl PartitionConfig {
    /// Returns whether only a mirror may change the log.
    fn is_read_only(&self) -> bool {
        self.mirror_state.is_some_and(|state| !state.is_stopped())
    }
}

impl Partition {
    /// Creates a replica that has no role yet.
    pub(crate) fn new(
        name: TopicPartition,
        topic_id: Uuid,
        node_id: NodeId,
        disk: Arc<DiskGuard>,
        mut log: PartitionLog,
        config: PartitionConfig,
        flush_queue: Arc<FlushQueue>,
    ) -> Self {
        log.share_name(&name);
        let state = ReplicaState {
            disk,
            rewrites: 0,
            arrivals: ArrivalHistory::new(
                log.log_end_offset(),
                log.segments().active_modified().unwrap_or_default(),
            ),
            checkpointed_start: log.log_start_offset(),
            log: Some(Arc::new(LogSnapshot::of(&log))),
            slot: LogSlot::new(log),
            writes: WriteQueue::default(),
            validator: None,
            role: Role::None,
            last_commit: leader::LastCommit::NONE,
            partition_epoch: PartitionEpoch(-1),
            config,
            reported: None,
            tracking: None,
        };
        Self {
            disk_work: PartitionDiskWork::default(),
            flush_queue,
            name,
            topic_id,
            pending_truncations: TruncationCount::default(),
            node_id,
            state: StateLock::new(state),
            log_returned: Condvar::new(),
            validates_schemas: AtomicBool::new(config.schema_validation.is_some()),
            stored_ahead: StoredAheadCount::default(),
            waiting: LazyWaitQueue::default(),
            traffic: TrafficCounters::default(),
        }
    }

    pub fn name(&self) -> &TopicPartition {
        &self.name
    }

    pub fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    pub fn directory_id(&self) -> Uuid {
        self.disk().directory_id()
    }

    pub fn log_dir(&self) -> std::path::PathBuf {
        self.disk().path().to_owned()
    }

    /// Returns the followers for which a write with `acks=all` that ends at `offset` still waits.
    pub fn awaited_followers(&self, offset: Offset) -> Vec<NodeId> {
        let state = self.state.lock();
        state
            .role
            .leader()
            .map(|leader| leader.awaited_followers(offset))
            .unwrap_or_default()
    }

    /// Returns whether the partition's disk has stopped responding. Takes no lock.
    pub fn is_disk_hung(&self) -> bool {
        self.disk().health().is_hung()
    }

    /// Whether the log can be used: its directory has not failed.
    pub fn is_online(&self) -> bool {
        self.state.lock().log.is_some()
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.state.lock().role.epoch()
    }

    pub fn is_leader(&self) -> bool {
        self.state.lock().role.is_leader()
    }

    /// Returns whether the other ISR members have fetched within `period`, which rules out a newer leader. See
    /// [`Leader::is_followed`].
    pub fn is_followed(&self, now: Monotonic, period: Duration) -> bool {
        let state = self.state.lock();
        state.role.leader().is_ok_and(|leader| leader.is_followed(now, period))
    }

    /// Parks a request until one of `events` occurs. The caller must check its condition again after parking.
    pub fn park(&self, wake: &Wake, events: Events) -> ParkGuard {
        self.wait_queue().park(wake, 0, events)
    }

    /// Returns the requests and fetch sessions that wait for this partition. The caller must check the partition again after
    /// parking or subscribing.
    pub fn wait_queue(&self) -> &Arc<WaitQueue> {
        self.waiting.get()
    }

    /// Assumes the role that `registration` specifies. A new leader starts its epoch in the log. An offline partition
    /// keeps its role and serves nothing until the node restarts.
    ///
    /// Returns `true` if the partition is a follower with a new leader, leader epoch or suspension state.
    pub(crate) fn assume_role(self: &Arc<Self>, registration: &PartitionRegistration, now: Monotonic) -> bool {
        let mut state = self.state.lock();
        let Some(end) = state.log.as_ref().map(|log| log.log_end_offset()) else {
            return false;
        };
        if registration.partition_epoch <= state.partition_epoch {
            return false;
        }
        state.partition_epoch = registration.partition_epoch;
        if let Some(violation) = state.role.change_violation(self.node_id, registration) {
            state.role = Role::None;
            let changes = LogChanges {
                violation: Some(violation),
                ..LogChanges::default()
            };
            changes.submit(&mut state);
            self.disk_work.queue(self, &state);
            drop(state);
            self.waiting.wake(Event::Role);
            return false;
        }
        let old_epoch = state.role.epoch();
        match &mut state.role {
            Role::Leader(leader) if registration.leader == self.node_id => {
                leader.continue_leading(registration, end, now)
            }
            role if registration.leader == self.node_id => {
                *role = Role::Leader(Leader::new(self.node_id, registration, end, now).into());
            }
            Role::Follower(follower) if follower.epoch() == registration.leader_epoch => {}
            role => *role = Role::Follower(Follower::new(registration.leader, registration.leader_epoch)),
        }
        let has_suspension_changed = state.update_follower(self.node_id, registration, old_epoch, now);
        let starts_epoch = state.role.is_leader() && state.role.epoch() != old_epoch;
        let dismisses_gaps = starts_epoch && state.log.as_ref().is_some_and(|log| log.status().has_compaction_gaps);
        let may_have_had_another_leader = !state.role.is_leader() || state.role.epoch().0 - old_epoch.0 > 1;
        if starts_epoch || may_have_had_another_leader {
            let changes = LogChanges {
                starts_epoch,
                cancels_verifications: may_have_had_another_leader,
                ..LogChanges::default()
            };
            changes.submit(&mut state);
        }
        let has_new_leader_epoch = !state.role.is_leader() && state.role.epoch() != old_epoch;
        state.advance_high_watermark();
        self.disk_work.queue(self, &state);
        drop(state);
        self.waiting.wake(Events::of(&[Event::Role, Event::HighWatermark]));
        if dismisses_gaps {
            WriteQueue::push_detached(self, |blocking, partition| {
                partition.with_log(blocking, CompactionGaps::remove_dismissed_mark);
            });
        }
        has_new_leader_epoch || has_suspension_changed
    }

    /// Returns the log's size in bytes and its lag behind the high watermark, or `None` while it is offline.
    pub fn size_and_lag(&self) -> Option<(u64, i64)> {
        self.inspect(|log| {
            (
                log.segments().size_bytes(),
                (log.high_watermark() - log.log_end_offset()).max(0),
            )
        })
    }

    pub fn traffic(&self) -> &TrafficCounters {
        &self.traffic
    }

    pub(crate) fn stats(&self) -> PartitionStats {
        let state = self.state.lock();
        PartitionStats {
            is_leader: state.counts_as(Count::Leaders),
            queued_writes: state.writes.len(),
            is_blocked: state.has_writes() && state.disk.health().has_overdue_job(),
            lag: state.lag(),
            log: state.log.as_ref().map(|log| LogStats {
                size_bytes: log.segments().size_bytes(),
                segments: log.segments().count(),
                start: log.log_start_offset(),
                end: log.log_end_offset(),
                high_watermark: log.high_watermark(),
                last_stable_offset: log.status().last_stable_offset,
                oldest_txn_append_time: log.status().oldest_txn_append_time,
            }),
        }
    }

    /// Changes the configuration of the log and of the leader.
    pub(crate) fn configure(&self, log_config: Arc<klamm_log::LogConfig>, config: PartitionConfig) {
        let mut state = self.state.lock();
        let ReplicaState { log, role, .. } = &mut *state;
        if let (Some(log), Role::Follower(follower)) = (&*log, role)
            && log_config.delete_retention_ms < log.config().delete_retention_ms
        {
            follower.distrust_gaps();
        }
        let start = state.log.as_ref().map(|log| log.log_start_offset());
        let changes = LogChanges {
            config: Some(log_config),
            ..LogChanges::default()
        };
        changes.submit(&mut state);
        let has_start_moved = state.log.as_ref().map(|log| log.log_start_offset()) != start;
        state.validator = None;
        state.config = config;
        self.validates_schemas
            .store(config.schema_validation.is_some(), Ordering::Relaxed);
        self.disk_work.queue(self, &state);
        drop(state);
        if has_start_moved {
            self.flush_queue.request_log_start_checkpoint();
            self.waiting.wake(Event::Start);
        }
    }

    /// Locks the state once no job has the log.
    fn wait_for_log(&self, blocking: Blocking) -> StateGuard<'_> {
        let mut state = self.state.lock();
        LogSlot::wait(blocking, &mut state, &self.log_returned);
        state
    }

    /// Runs `work` on the log regardless of the role, while reads continue. Returns `None` if the log is offline. Use this
    /// only for maintenance.
    pub(crate) fn with_log<T>(&self, blocking: Blocking, work: impl FnOnce(&mut PartitionLog) -> T) -> Option<T> {
        BorrowedLog::take(self, self.wait_for_log(blocking), Access::Extend).map(|mut log| work(&mut log))
    }

    /// Like [`Self::with_log`], for work that replaces the indexes of sealed segments.
    pub(crate) fn rewrite_indexes<T>(
        &self,
        blocking: Blocking,
        work: impl FnOnce(&mut PartitionLog) -> T,
    ) -> Option<T> {
        BorrowedLog::take(self, self.wait_for_log(blocking), Access::Swap).map(|mut log| work(&mut log))
    }

    /// Like [`Self::with_log`], for work that only reads the log's files. It does not make the checkpoints stale.
    pub(crate) fn read_log<T>(&self, blocking: Blocking, read: impl FnOnce(&PartitionLog) -> T) -> Option<T> {
        let log = BorrowedLog::take(self, self.wait_for_log(blocking), Access::Extend)?;
        let result = read(&log);
        log.give_back_unchanged();
        Some(result)
    }

    /// Inspects the log as of its last completed change, without waiting. `inspect` must make no system call.
    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&LogSnapshot) -> T) -> Option<T> {
        self.state.lock().log.as_deref().map(inspect)
    }

    /// Like [`Self::inspect`], but also passes the ID of the log directory.
    pub(crate) fn inspect_in_directory<T>(&self, inspect: impl FnOnce(Uuid, &LogSnapshot) -> T) -> Option<T> {
        let state = self.state.lock();
        state.log.as_ref().map(|log| inspect(state.disk.directory_id(), log))
    }

    /// Returns whether the log has a directory or had one before it went offline.
    pub(crate) fn is_stored(&self) -> bool {
        let state = self.state.lock();
        state.tracking.as_ref().map_or_else(
            || state.needs(Work::Stored),
            |tracking| tracking.is_queued(Work::Stored),
        )
    }

    /// Makes the background tasks and the metrics cover this partition until [`Self::resign`].
    pub(crate) fn start_tracking(self: &Arc<Self>, queues: &Arc<WorkQueues>) {
        let mut state = self.state.lock();
        state.disk.add_replica();
        state.tracking = Some(Tracking::new(self, queues));
    }

    /// Swaps a cleaned or repaired segment into the log. Returns `false` if that part of the log has changed or the log
    /// is gone.
    pub(crate) fn replace_segments(&self, blocking: Blocking, segment: CleanedSegment) -> Result<bool, LogError> {
        let _files = self.disk_work.hold_files(blocking);
        // Readers need these until the snapshot has the new segment.
        let old_files = segment.open_replaced_files();
        let access = old_files.as_ref().map_or(Access::Truncate, |_| Access::Swap);
        if let Some(mut log) = BorrowedLog::take(self, self.wait_for_log(blocking), access) {
            return log.replace_segments(segment);
        }
        if let Err(error) = segment.discard() {
            tracing::debug!(
                partition = %self.name, %error,
                "cannot remove the temporary files of a segment; they will be removed at the next startup"
            );
        }
        Ok(false)
    }

    /// Queues a flush if the log needs one.
    pub(crate) fn queue_flush_if_needed(&self) {
        self.disk_work.queue(self, &self.state.lock());
    }

    /// Reports a reader's log error, to be handled by [`ReplicaManager::log_failed`].
    ///
    /// [`ReplicaManager::log_failed`]: crate::ReplicaManager::log_failed
    pub fn report(&self, error: LogError) {
        let mut state = self.state.lock();
        state.reported = Some(error.into());
        self.disk_work.queue(self, &state);
    }

    /// Takes an error that the replica manager may not have seen yet.
    pub(crate) fn take_error(&self, blocking: Blocking) -> Option<LogError> {
        let mut state = self.wait_for_log(blocking);
        let failure = state.slot.log().and_then(|log| log.health().failure_error());
        failure.or_else(|| state.reported.take().map(|error| *error))
    }

    /// Returns whether the disk has space for an internal write of `bytes`.
    pub(crate) fn has_space_for(&self, bytes: usize) -> bool {
        self.disk().admit(bytes, Writer::Node).is_some()
    }

    /// Whether acknowledgements wait for a sync of this log.
    pub(crate) fn owes_group_commit(&self) -> bool {
        self.inspect(LogSnapshot::needs_group_commit) == Some(true)
    }

    /// Completes a group commit and releases waiting acknowledgements. Returns `false` if the log was not synced up to
    /// `end`.
    pub(crate) fn finish_group_commit(&self, end: Offset) -> bool {
        let mut state = self.state.lock();
        let is_synced = state
            .log
            .as_ref()
            .is_none_or(|log| log.status().acknowledgeable_end >= end.min(log.log_end_offset()));
        if !is_synced {
            self.disk_work.queue(self, &state);
            return false;
        }
        let events = if state.advance_high_watermark() {
            Events::of(&[Event::Flush, Event::HighWatermark])
        } else {
            Event::Flush.into()
        };
        drop(state);
        self.waiting.wake(events);
        true
    }

    /// Takes the log offline permanently, and returns its last snapshot. Parked requests find the partition offline.
    pub(crate) fn go_offline(&self) -> Option<Arc<LogSnapshot>> {
        self.remove_log(self.state.lock()).0
    }

    /// Takes the log offline permanently if it resides in the failed log directory. Returns whether it did. A move that is
    /// replacing the log must call this again afterwards, because the log may then be on a healthy disk.
    pub(crate) fn fail_in(&self, directory_id: Uuid) -> bool {
        let state = self.state.lock();
        state.disk.directory_id() == directory_id && !state.slot.is_relocating() && self.remove_log(state).0.is_some()
    }

    /// Returns the snapshot and the log. If a job has the log, that job drops it.
    fn remove_log(&self, mut state: StateGuard<'_>) -> (Option<Arc<LogSnapshot>>, Option<Box<PartitionLog>>) {
        let removed = (state.log.take(), state.slot.take());
        drop(state);
        self.log_returned.notify_all();
        self.waiting.wake(Event::Role);
        removed
    }

    /// Resigns leadership. The partition has no role until the metadata names the new leader.
    pub(crate) fn resign_leadership(&self) {
        let mut state = self.state.lock();
        if state.role.is_leader() {
            // Do not become a follower: consumers can fetch from followers, and would wait here for records that never arrive.
            state.role = Role::None;
            drop(state);
            self.waiting.wake(Event::Role);
        }
    }

    /// Ends the role because the log is about to be closed, so that no queued write changes it any more.
    pub(crate) fn stop_writes(&self) {
        self.state.lock().role = Role::None;
        self.waiting.wake(Event::Role);
    }

    /// Ends the role because the metadata removed the replica. The result is the log, which the caller must delete.
    pub(crate) fn resign(self: &Arc<Self>) -> PendingWrite<Option<Box<PartitionLog>>> {
        self.end_role();
        PendingWrite::in_memory(self, |partition, state| Ok(partition.remove_log(state).1))
    }

    /// Like [`Self::resign`].
    pub(crate) fn resign_blocking(&self, blocking: Blocking) -> Option<Box<PartitionLog>> {
        self.end_role();
        self.remove_log(self.wait_for_log(blocking)).1
    }

    fn end_role(&self) {
        let mut state = self.state.lock();
        state.role = Role::None;
        if state.tracking.take().is_some() {
            state.disk.remove_replica();
        }
        drop(state);
        self.waiting.wake(Event::Role);
    }

    /// Returns the number of parked requests.
    pub fn waiting_count(&self) -> usize {
        self.waiting.count()
    }
}
