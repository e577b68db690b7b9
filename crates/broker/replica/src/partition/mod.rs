//! One partition on this broker: its log, its role, and the requests that wait on it.
//!
//! One mutex protects the partition. It is held briefly for a lookup or an append, never across an await or a disk
//! sync, and waiting requests are woken after it is released. The submodules implement the leader and follower
//! operations.

mod append;
mod disk_work;
mod error;
mod fetch_clock;
mod flush_queue;
mod follow;
mod follower;
mod follower_truncation;
mod in_sync;
mod leader;
mod mirror;
mod offsets;
mod progress;
mod read;
mod relocation;
mod role;
mod state;
mod stats;
mod tiered;
mod work_queues;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_config::SchemaValidation;
use klamm_io::Monotonic;
use klamm_log::{CleanedSegment, CompactionGaps, LogError, PartitionLog};
use klamm_metadata::PartitionRegistration;
use klamm_mirror::TopicState;
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionEpoch, TopicPartition, Uuid};

use crate::disk_guard::{DiskGuard, Writer};
use crate::waiting::{Event, Events, LazyWaitQueue, ParkGuard, WaitQueue, Wake};

pub use append::{Append, AppendResult, AppendResults, Commit, Submission};
use disk_work::PartitionDiskWork;
pub use error::PartitionError;
pub use fetch_clock::{FetchClock, IdleFetch};
pub(crate) use flush_queue::{FlushQueue, PartitionQueue};
pub use follow::FetchPosition;
pub(crate) use follow::FetchedRecords;
pub(crate) use follower::FetcherKind;
pub use follower::{FetchResult, Follower, FollowerStep};
pub(crate) use follower_truncation::PendingTruncation;
use follower_truncation::TruncationCount;
pub use in_sync::IsrChange;
pub(crate) use in_sync::{ActiveBrokers, SyncRules};
pub use leader::{FetchEffect, IsrProposal, Leader, LogEnds, ReplicaFetch};
pub use mirror::{MirrorLeader, MirrorLog};
pub use offsets::{OffsetQuery, ReplicaStatus};
pub use read::{Isolation, Read, ReadFrom, ReadRequest};
use role::Role;
use state::{State, StateGuard, StateLock};
pub(crate) use stats::{LogStats, PartitionStats};
pub use stats::{Traffic, TrafficCounters};
pub(crate) use tiered::id_of;
pub use tiered::{ReplicaView, TieredReplica};
use work_queues::Tracking;
pub(crate) use work_queues::{Count, Work, WorkQueues};

#[derive(Debug)]
pub struct Partition {
    name: TopicPartition,
    topic_id: Uuid,
    pending_truncations: TruncationCount,
    node_id: NodeId,
    state: StateLock,
    /// Whether the configuration has schema validation. Produce reads this copy without the lock.
    validates_schemas: AtomicBool,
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
        let state = State {
            disk,
            relocations: 0,
            checkpointed_start: log.log_start_offset(),
            log: Some(log),
            role: Role::None,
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
            validates_schemas: AtomicBool::new(config.schema_validation.is_some()),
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
        match self.state.lock_unless_hung() {
            Ok(state) => state.disk.directory_id(),
            Err(_) => self.state.disk.load().directory_id(),
        }
    }

    /// Returns whether the partition's disk has stopped responding. Takes no lock.
    pub fn is_disk_hung(&self) -> bool {
        self.state.is_disk_hung()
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
    pub(crate) fn assume_role(&self, registration: &PartitionRegistration, now: Monotonic) -> bool {
        let mut state = self.state.lock();
        let Some(end) = state.log.as_ref().map(PartitionLog::log_end_offset) else {
            return false;
        };
        if registration.partition_epoch <= state.partition_epoch {
            return false;
        }
        state.partition_epoch = registration.partition_epoch;
        if let Some(violation) = state.role.change_violation(self.node_id, registration) {
            state.role = Role::None;
            if let Some(log) = &mut state.log {
                log.fail_invariant(violation);
            }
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
        if let Role::Leader(leader) = &state.role
            && leader.epoch() != old_epoch
        {
            let epoch = leader.epoch();
            let start = leader.epoch_start();
            if let Some(log) = &mut state.log {
                log.accept_suspect_records();
                CompactionGaps::clear(log);
                log.assign_epoch_start_offset(epoch, start);
            }
        }
        let may_have_had_another_leader = !state.role.is_leader() || state.role.epoch().0 - old_epoch.0 > 1;
        if let Some(log) = state.log.as_mut().filter(|_| may_have_had_another_leader) {
            log.cancel_verifications();
        }
        let has_new_leader_epoch = !state.role.is_leader() && state.role.epoch() != old_epoch;
        state.advance_high_watermark();
        self.disk_work.queue(self, &state);
        drop(state);
        self.waiting.wake(Events::of(&[Event::Role, Event::HighWatermark]));
        has_new_leader_epoch || has_suspension_changed
    }

    /// Returns the log's size in bytes and its lag behind the high watermark, or `None` while it is offline or stuck.
    pub fn size_and_lag(&self) -> Option<(u64, i64)> {
        self.state.lock_unless_stuck()?.size_and_lag()
    }

    /// Like [`Self::size_and_lag`], but waits for a slow disk and fails for a hung one, so `None` means offline.
    pub fn wait_for_size_and_lag(&self) -> Result<Option<(u64, i64)>, PartitionError> {
        while !self.disk().latency().is_hung() {
            if let Some(state) = self.state.lock_unless_stuck() {
                return Ok(state.size_and_lag());
            }
        }
        Err(PartitionError::Stalled)
    }

    pub fn traffic(&self) -> &TrafficCounters {
        &self.traffic
    }

    /// Returns `None` if the partition stays locked for `timeout`.
    pub(crate) fn stats(&self, timeout: Duration) -> Option<PartitionStats> {
        let state = self.state.try_lock_for(timeout)?;
        Some(PartitionStats {
            is_leader: state.counts_as(Count::Leaders),
            lag: state.lag(),
            log: state.log.as_ref().map(|log| LogStats {
                size_bytes: log.size_bytes(),
                segments: log.segments().count(),
                start: log.log_start_offset(),
                end: log.log_end_offset(),
                high_watermark: log.high_watermark(),
            }),
        })
    }

    /// Changes the configuration of the log and of the leader.
    pub(crate) fn configure(&self, log_config: Arc<klamm_log::LogConfig>, config: PartitionConfig) {
        let mut state = self.state.lock();
        let mut has_start_moved = false;
        if let State {
            log: Some(log), role, ..
        } = &mut *state
        {
            if let Role::Follower(follower) = role
                && log_config.delete_retention_ms < log.config().delete_retention_ms
            {
                follower.distrust_gaps();
            }
            let start = log.log_start_offset();
            log.update_config(log_config);
            has_start_moved = log.log_start_offset() != start;
        }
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

    /// Runs `work` on the log regardless of the role. Use this only for maintenance, never for client requests. `work` may
    /// change the log start offset, but no other offset that readers see.
    pub(crate) fn with_log<T>(&self, work: impl FnOnce(&mut PartitionLog) -> T) -> Option<T> {
        let mut state = self.state.lock();
        let log = state.log.as_mut()?;
        let start = log.log_start_offset();
        let result = work(log);
        let has_start_moved = log.log_start_offset() != start;
        drop(state);
        if has_start_moved {
            self.waiting.wake(Event::Start);
        }
        Some(result)
    }

    /// Like [`Self::with_log`], for reading. Unlike a change, this does not make the checkpoints stale.
    pub(crate) fn inspect_log<T>(&self, inspect: impl FnOnce(&PartitionLog) -> T) -> Option<T> {
        self.state.lock().log.as_ref().map(inspect)
    }

    /// Like [`Self::inspect_log`], but also returns `None` while the disk hangs.
    pub(crate) fn inspect_unless_hung<T>(&self, inspect: impl FnOnce(&PartitionLog) -> T) -> Option<T> {
        self.state.lock_unless_hung().ok()?.log.as_ref().map(inspect)
    }

    /// Like [`Self::inspect_log`], but also passes the ID of the log directory. Fails with that ID if the partition is stuck.
    pub(crate) fn inspect_in_directory<T>(&self, f: impl FnOnce(Uuid, &PartitionLog) -> T) -> Result<Option<T>, Uuid> {
        let state = self.state.lock_unless_stuck();
        let state = state.ok_or_else(|| self.disk().directory_id())?;
        Ok(state.log.as_ref().map(|log| f(state.disk.directory_id(), log)))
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

    /// Returns the log directory and the dirty bytes of the log, or `None` if it is offline or blocked by its disk.
    pub(crate) fn dirty_bytes(&self) -> Option<(Uuid, u64)> {
        let state = self.state.lock_unless_blocked()?;
        Some((state.disk.directory_id(), state.log.as_ref()?.dirty_bytes()))
    }

    /// Swaps a cleaned or repaired segment into the log. Returns `false` if that part of the log has changed or the log
    /// is gone. Blocks, so it is only for disk threads.
    pub(crate) fn replace_segments(&self, segment: CleanedSegment) -> Result<bool, LogError> {
        let _files = self.disk_work.hold_files();
        let mut segment = Some(segment);
        let replaced = self.with_log(|log| segment.take().map(|segment| log.replace_segments(segment)));
        if let Some(replaced) = replaced.flatten() {
            return replaced;
        }
        if let Some(Err(error)) = segment.as_ref().map(CleanedSegment::discard) {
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
    pub(crate) fn take_error(&self) -> Option<LogError> {
        let mut state = self.state.lock();
        let failure = state.log.as_ref().and_then(|log| log.health().failure_error());
        failure.or_else(|| state.reported.take().map(|error| *error))
    }

    /// Returns whether the disk has space for an internal write of `bytes`.
    pub(crate) fn has_space_for(&self, bytes: usize) -> bool {
        self.state.lock().disk.admit(bytes, Writer::Node).is_some()
    }

    /// Whether acknowledgements wait for a sync of this log.
    pub(crate) fn owes_group_commit(&self) -> bool {
        let state = self.state.lock();
        state.log.as_ref().is_some_and(PartitionLog::needs_group_commit)
    }

    /// Completes a group commit and releases waiting acknowledgements. Returns `false` if the log was not synced up to
    /// `end`.
    pub(crate) fn finish_group_commit(&self, end: Offset) -> bool {
        let mut state = self.state.lock();
        let is_synced = state
            .log
            .as_ref()
            .is_none_or(|log| log.acknowledgeable_end() >= end.min(log.log_end_offset()));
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

    /// Removes the log permanently, on a directory failure or at shutdown. Parked requests find the partition offline.
    pub(crate) fn take_log(&self) -> Option<PartitionLog> {
        let log = self.state.lock().log.take();
        self.waiting.wake(Event::Role);
        log
    }

    /// Removes the log permanently if it resides in the failed log directory. Returns whether it did.
    pub(crate) fn fail_in(&self, directory_id: Uuid) -> bool {
        let mut state = self.state.lock();
        let log = if state.disk.directory_id() == directory_id {
            state.log.take()
        } else {
            None
        };
        drop(state);
        if log.is_some() {
            self.waiting.wake(Event::Role);
        }
        log.is_some()
    }

    /// Resigns leadership. The partition has no role until the metadata names the new leader.
    /// Returns `false` if the partition is blocked by its disk.
    pub(crate) fn try_resign_leadership(&self) -> bool {
        let Some(mut state) = self.state.lock_unless_blocked() else {
            return false;
        };
        if !state.role.is_leader() {
            return true;
        }
        // Do not become a follower: consumers can fetch from followers, and would wait here for records that never arrive.
        state.role = Role::None;
        drop(state);
        self.waiting.wake(Events::of(&[Event::Role]));
        true
    }

    /// Ends the role because the metadata removed the replica. Returns the log, which the caller must delete.
    pub(crate) fn resign(&self) -> Option<PartitionLog> {
        let mut state = self.state.lock();
        state.role = Role::None;
        if state.tracking.take().is_some() {
            state.disk.remove_replica();
        }
        drop(state);
        self.take_log()
    }

    /// Returns the number of parked requests.
    pub fn waiting_count(&self) -> usize {
        self.waiting.count()
    }
}

/// Rejects an append while the disk is too slow for writes from latency-sensitive threads.
fn check_not_stalled(disk: &DiskGuard) -> Result<(), PartitionError> {
    if disk.latency().is_stalled() {
        Err(PartitionError::Stalled)
    } else {
        Ok(())
    }
}
