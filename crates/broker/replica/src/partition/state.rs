//! The mutable state of a partition, and the lock that reports every change of that state to the work queues.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use arc_swap::ArcSwap;
use klamm_io::{MemoryOnlySection, Monotonic};
use klamm_log::{BatchValidator, LogError, LogSnapshot, PartitionLog};
use klamm_metadata::PartitionRegistration;
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionEpoch, TopicPartition};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::leader::LastCommit;
use super::log_slot::LogSlot;
use super::work_queues::{Count, Tracking, Work};
use super::write_queue::WriteQueue;
use super::{ArrivalHistory, Leader, PartitionConfig, PartitionError, ReadFrom, Role};
use crate::directories::disk::disk_guard::DiskGuard;

#[derive(Debug)]
pub(super) struct ReplicaState {
    /// The space and the health of the log directory's disk.
    pub(super) disk: Arc<DiskGuard>,
    /// Rises when a job starts or finishes to truncate, replace or rename segments. If it changes during a search, the search
    /// may have read a mix of old and new files.
    pub(super) rewrites: u32,
    /// The checkpointed log start offset, which survives a crash.
    pub(super) checkpointed_start: Offset,
    /// The log as of its last completed change, or `None` once the log has failed, was closed, or was deleted.
    pub(super) log: Option<Arc<LogSnapshot>>,
    pub(super) slot: LogSlot,
    pub(super) arrivals: ArrivalHistory,
    pub(super) writes: WriteQueue,
    /// The validator for the current configuration, once a batch has needed it.
    pub(super) validator: Option<Arc<BatchValidator>>,
    pub(super) role: Role,
    pub(super) last_commit: LastCommit,
    /// The partition epoch of the registration that the role is based on.
    pub(super) partition_epoch: PartitionEpoch,
    pub(super) config: PartitionConfig,
    /// An error reported by a reader that has no access to the replica manager.
    pub(super) reported: Option<Box<LogError>>,
    /// The partition's membership in the work queues, which it has while it is in the topic table.
    pub(super) tracking: Option<Tracking>,
}

/// The partition's mutex. It guards only memory, and is never held across a system call.
#[derive(Debug)]
pub(super) struct StateLock {
    state: Mutex<ReplicaState>,
    /// A copy of [`ReplicaState::disk`] for use without the lock. It changes only under the lock.
    pub(super) disk: ArcSwap<DiskGuard>,
}

/// Exclusive access to a [`ReplicaState`]. After a mutable access, dropping the guard updates the work queues before it releases
/// the lock, so no code path can change a partition without scheduling the work that the change requires.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, ReplicaState>,
    may_have_changed: bool,
    _section: MemoryOnlySection,
}

impl ReplicaState {
    /// Returns whether the background task for `work` has anything to do for this partition.
    pub(super) fn needs(&self, work: Work) -> bool {
        let Some(log) = &self.log else { return false };
        let status = log.status();
        match work {
            Work::Stored => status.has_dir || self.lag() > 0,
            Work::TopicIdSync => status.needs_topic_id_sync,
            Work::Writeback => status.dirty_bytes >= WRITEBACK_BYTES_MIN,
            Work::TimedFlush => status.has_timed_flush,
            Work::Compaction => status.has_uncleaned_segments,
            Work::FileRemoval => status.has_files_to_remove,
            Work::ProducerExpiry => status.has_expirable_producers,
            Work::LogStartCheckpoint => log.log_start_offset() > self.checkpointed_start,
            Work::Tiering => {
                log.config().tiering.is_some() && log.log_start_offset() < log.segments().active_base_offset()
            }
            Work::IsrReview => self.role.leader().is_ok_and(|leader| {
                log.high_watermark() < log.log_end_offset() || !leader.is_settled(log.log_end_offset())
            }),
        }
    }

    /// Returns whether the partition is in the condition that `count` counts.
    pub(super) fn counts_as(&self, count: Count) -> bool {
        let mut leader = self.role.leader().ok().filter(|_| self.log.is_some()).into_iter();
        match count {
            Count::Leaders => leader.next().is_some(),
            Count::UnderReplicated => leader.any(|leader| leader.is_under_replicated()),
            Count::UnderMinInSync => leader.any(|leader| leader.in_sync_count() < self.in_sync_min(leader)),
            Count::Offline => self.log.is_none(),
        }
    }

    /// Applies `registration` to a follower, and returns whether that starts or ends its suspension.
    pub(super) fn update_follower(
        &mut self,
        node: NodeId,
        registration: &PartitionRegistration,
        old_epoch: LeaderEpoch,
        now: Monotonic,
    ) -> bool {
        let (Role::Follower(follower), Some(log)) = (&mut self.role, &self.log) else {
            return false;
        };
        if log.is_empty() && follower.epoch() != old_epoch {
            let delete_retention_ms = log.config().delete_retention_ms.unsigned_abs();
            follower.start_copy(now, std::time::Duration::from_millis(delete_retention_ms));
        }
        let is_in_isr = registration.isr.contains(&node);
        follower.set_in_isr(is_in_isr);
        let is_suspended = !is_in_isr && registration.directory(node) == Some(self.disk.directory_id().offline_alias());
        std::mem::replace(&mut follower.is_suspended, is_suspended) != is_suspended
    }

    /// Returns the number of committed records that a follower has not fetched yet.
    pub(super) fn lag(&self) -> i64 {
        match (&self.role, &self.log) {
            (Role::Follower(follower), Some(log)) => follower.lag(log.log_end_offset()),
            _ => 0,
        }
    }

    pub(super) fn log(&self) -> Result<&Arc<LogSnapshot>, PartitionError> {
        self.log.as_ref().ok_or(PartitionError::Offline)
    }

    /// Returns whether a job has taken the log out of its slot.
    pub(super) fn is_log_borrowed(&self) -> bool {
        self.log.is_some() && self.slot.log().is_none()
    }

    /// Returns whether a job is running or queued.
    pub(super) fn has_writes(&self) -> bool {
        self.is_log_borrowed() || self.writes.is_active()
    }

    /// Returns whether this leader's own disk could be the reason why its followers lack records.
    pub(super) fn may_delay_followers(&self) -> bool {
        self.disk.health().is_stalled() || self.slot.is_rewriting() || self.slot.awaits_epoch_start()
    }

    /// Returns the log itself. The caller must have waited for it.
    pub(super) fn idle_log(&self) -> Result<&PartitionLog, PartitionError> {
        assert!(!self.is_log_borrowed(), "a job has the log");
        self.slot.log().ok_or(PartitionError::Offline)
    }

    /// Runs `change`, which must make no system call, on the log itself. The caller must have waited for the log.
    pub(super) fn change_idle_log<T>(
        &mut self,
        change: impl FnOnce(&mut PartitionLog) -> T,
    ) -> Result<T, PartitionError> {
        assert!(!self.is_log_borrowed(), "a job has the log");
        let result = change(self.slot.log_mut().ok_or(PartitionError::Offline)?);
        self.update_status();
        Ok(result)
    }

    /// Updates the snapshot after a change of the log in its slot.
    pub(super) fn update_status(&mut self) {
        if let (Some(snapshot), Some(log)) = (&mut self.log, self.slot.log()) {
            LogSnapshot::update_status(snapshot, log);
        }
    }

    pub(super) fn batch_validator(&mut self, name: &TopicPartition) -> Result<Arc<BatchValidator>, PartitionError> {
        let log = self.log.as_ref().ok_or(PartitionError::Offline)?;
        let validator = self
            .validator
            .get_or_insert_with(|| Arc::new(log.batch_validator(name)));
        Ok(validator.clone())
    }

    /// Fails unless the log is online and this broker has a role that `from` allows, in the requested epoch.
    pub(super) fn check_role(&self, from: ReadFrom, requested: LeaderEpoch) -> Result<(), PartitionError> {
        if let Role::None = self.role {
            return Err(PartitionError::NotLeader);
        }
        self.log()?;
        self.role.check_epoch(requested)?;
        if from == ReadFrom::Leader {
            self.role.leader()?;
        }
        Ok(())
    }

    /// Returns the leader's state if the log is online, and this broker has led without interruption since `epoch`.
    pub(super) fn check_led_since(&self, epoch: LeaderEpoch) -> Result<&Leader, PartitionError> {
        let leader = self.role.leader().ok().filter(|leader| leader.has_led_since(epoch));
        let leader = leader.ok_or(PartitionError::NotLeader)?;
        self.log().map(|_| leader)
    }

    /// Returns the ISR size needed for acks=all writes and to advance the high watermark: `min.insync.replicas`, capped
    /// at the number of replicas.
    pub(super) fn in_sync_min(&self, leader: &Leader) -> usize {
        self.config.in_sync_min.min(leader.replicas_count())
    }

    /// Advances a leader's high watermark and returns whether it moved. The high watermark never passes records that a
    /// failed log may not have on disk, or that `flush.messages` requires to be synced first. While a job has the log, the high
    /// watermark advances when the job returns it.
    pub(super) fn advance_high_watermark(&mut self) -> bool {
        let (Role::Leader(leader), Some(log)) = (&self.role, self.slot.log()) else {
            return false;
        };
        if leader.in_sync_count() < self.in_sync_min(leader) || log.health().is_failed() {
            return false;
        }
        let reached = leader.high_watermark(log.acknowledgeable_end());
        let Some(reached) = reached.filter(|reached| *reached > log.high_watermark()) else {
            return false;
        };
        self.last_commit = leader.describe_commit(reached);
        self.change_idle_log(|log| log.set_high_watermark(reached)).is_ok()
    }
}

impl StateLock {
    pub(super) fn new(state: ReplicaState) -> Self {
        Self {
            disk: ArcSwap::new(state.disk.clone()),
            state: Mutex::new(state),
        }
    }

    pub(super) fn lock(&self) -> StateGuard<'_> {
        StateGuard {
            state: self.state.lock(),
            may_have_changed: false,
            _section: MemoryOnlySection::enter(),
        }
    }

    /// Returns whether the partition must stay in the queue for `work`. If not, the caller must remove it from that queue.
    pub(super) fn confirm(&self, work: Work) -> bool {
        let mut state = self.state.lock();
        // A stored partition stays queued while it is offline, because its traffic counters must not disappear.
        let is_needed = work == Work::Stored || state.needs(work);
        let Some(tracking) = &mut state.tracking else {
            return false;
        };
        if !is_needed {
            tracking.record_removal(work);
        }
        is_needed
    }
}

impl StateGuard<'_> {
    /// Like [`ReplicaState::check_role`], for a reader of the snapshot. A new leader serves readers once its epoch has started.
    pub(super) fn require_role(self, from: ReadFrom, requested: LeaderEpoch) -> Result<Self, PartitionError> {
        self.check_role(from, requested)?;
        if self.slot.awaits_epoch_start() && self.role.is_leader() {
            return Err(PartitionError::NotLeader);
        }
        Ok(self)
    }

    /// Releases the lock for a search of the snapshot's files. Returns the snapshot, and the count for [`Self::finish_search`].
    /// Fails during a truncation, so that a consumer continues at the leader.
    pub(super) fn start_search(self) -> Result<(Arc<LogSnapshot>, u32), PartitionError> {
        if self.slot.is_truncating() {
            return Err(PartitionError::NotLeader);
        }
        Ok((self.log()?.clone(), self.rewrites))
    }

    /// Returns whether the result of a search is valid. Otherwise the search must be repeated. A failure during a rewrite
    /// becomes a retriable error, because it may only concern a file that has just been renamed.
    pub(super) fn finish_search(&self, rewrites: u32, has_failed: bool) -> Result<bool, PartitionError> {
        if self.rewrites == rewrites && has_failed && self.slot.is_rewriting() {
            return Err(PartitionError::NotLeader);
        }
        Ok(self.rewrites == rewrites)
    }

    /// Declares that the changes since the state was locked give no background task any work.
    pub(super) fn skip_tracking(&mut self) {
        self.may_have_changed = false;
    }

    /// Releases the lock until `condition` is notified, but for no longer than `timeout`.
    pub(super) fn wait(&mut self, condition: &Condvar, timeout: std::time::Duration) {
        condition.wait_for(&mut self.state, timeout);
    }
}

impl Deref for StateGuard<'_> {
    type Target = ReplicaState;

    fn deref(&self) -> &ReplicaState {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut ReplicaState {
        self.may_have_changed = true;
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if self.may_have_changed
            && let Some(mut tracking) = self.state.tracking.take()
        {
            tracking.update(&self.state);
            self.state.tracking = Some(tracking);
        }
    }
}

/// The dirty bytes from which a log is written back. The kernel writes smaller amounts after its own delay.
const WRITEBACK_BYTES_MIN: u64 = 512 << 10;
