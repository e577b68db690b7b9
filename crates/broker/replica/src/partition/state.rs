//! The mutable state of a partition, and the lock that reports every change of that state to the work queues.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use klamm_io::Monotonic;
use klamm_log::{LogError, PartitionLog};
use klamm_metadata::PartitionRegistration;
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionEpoch};
use parking_lot::{Mutex, MutexGuard};

use super::work_queues::{Count, Tracking, Work};
use super::{Leader, PartitionConfig, PartitionError, ReadFrom, ReadRequest, Role};
use crate::disk_guard::DiskGuard;

#[derive(Debug)]
pub(super) struct State {
    /// The space and latency state of the log directory's disk.
    pub(super) disk: Arc<DiskGuard>,
    /// The number of times that a future log has replaced the log. After a replacement, the old log's files may be gone.
    pub(super) relocations: u32,
    /// The checkpointed log start offset, which survives a crash.
    pub(super) checkpointed_start: Offset,
    /// The partition's log, or `None` once the log has failed, was closed, or was deleted.
    pub(super) log: Option<PartitionLog>,
    pub(super) role: Role,
    /// The partition epoch of the registration that the role is based on.
    pub(super) partition_epoch: PartitionEpoch,
    pub(super) config: PartitionConfig,
    /// An error reported by a reader that has no access to the replica manager.
    pub(super) reported: Option<Box<LogError>>,
    /// The partition's membership in the work queues, which it has while it is in the topic table.
    pub(super) tracking: Option<Tracking>,
}

#[derive(Debug)]
pub(super) struct StateLock {
    state: Mutex<State>,
    /// A copy of [`State::disk`] for threads that cannot get the lock. It changes only under the lock.
    pub(super) disk: ArcSwap<DiskGuard>,
    /// Whether the role or the configuration is outdated, because the disk hung during a metadata change.
    pub(super) is_outdated: AtomicBool,
}

/// Exclusive access to a [`State`]. After a mutable access, dropping the guard updates the work queues before it releases
/// the lock, so no code path can change a partition without scheduling the work that the change requires.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    may_have_changed: bool,
}

impl State {
    /// Returns whether the background task for `work` has anything to do for this partition.
    pub(super) fn needs(&self, work: Work) -> bool {
        let Some(log) = &self.log else { return false };
        match work {
            Work::Stored => log.has_dir() || self.lag() > 0,
            Work::TopicIdSync => log.needs_topic_id_sync(),
            Work::Writeback => log.dirty_bytes() >= WRITEBACK_BYTES_MIN,
            Work::TimedFlush => log.has_timed_flush(),
            Work::Compaction => log.has_uncleaned_segments(),
            Work::FileRemoval => log.next_removal().is_some(),
            Work::ProducerExpiry => log.producers().can_expire(),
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
            Count::UnderReplicated => leader.any(|leader| leader.in_sync_count() < leader.replicas_count()),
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

    pub(super) fn size_and_lag(&self) -> Option<(u64, i64)> {
        let log = self.log.as_ref()?;
        Some((log.size_bytes(), (log.high_watermark() - log.log_end_offset()).max(0)))
    }

    pub(super) fn log(&self) -> Result<&PartitionLog, PartitionError> {
        self.log.as_ref().ok_or(PartitionError::Offline)
    }

    pub(super) fn log_mut(&mut self) -> Result<&mut PartitionLog, PartitionError> {
        self.log.as_mut().ok_or(PartitionError::Offline)
    }

    /// Returns a version number of the segment files. If the version changes during a search, the search may have
    /// read a mix of old and new files.
    pub(super) fn files_version(&self) -> (u32, Option<(u64, u64)>) {
        let segments = self.log.as_ref().map(PartitionLog::segments);
        let layout = segments.map(|segments| (segments.swaps(), segments.truncations()));
        (self.relocations, layout)
    }

    /// Returns the ISR size needed for acks=all writes and to advance the high watermark: `min.insync.replicas`, capped
    /// at the number of replicas.
    pub(super) fn in_sync_min(&self, leader: &Leader) -> usize {
        self.config.in_sync_min.min(leader.replicas_count())
    }

    /// Advances a leader's high watermark and returns whether it moved. The high watermark never passes records that a
    /// failed log may not have on disk, or that `flush.messages` requires to be synced first.
    pub(super) fn advance_high_watermark(&mut self) -> bool {
        let (Role::Leader(leader), Some(log)) = (&self.role, &self.log) else {
            return false;
        };
        if leader.in_sync_count() < self.in_sync_min(leader) || log.health().is_failed() {
            return false;
        }
        let reached = leader.high_watermark(log.acknowledgeable_end());
        match (reached, &mut self.log) {
            (Some(reached), Some(log)) if reached > log.high_watermark() => {
                log.set_high_watermark(reached);
                true
            }
            _ => false,
        }
    }
}

impl StateLock {
    /// Locks the state, unless another thread holds the lock for so long that it must be waiting for the disk.
    pub(super) fn lock_unless_blocked(&self) -> Option<StateGuard<'_>> {
        self.try_lock_for(BLOCKED_AFTER)
    }

    /// Locks the state, unless the disk hangs or starts to hang during the wait. The holder of the lock may then never
    /// release it, and a new holder must not call the disk.
    pub(super) fn lock_unless_hung(&self) -> Result<StateGuard<'_>, PartitionError> {
        let is_usable =
            |state: &StateGuard<'_>| !state.disk.latency().is_hung() && !self.is_outdated.load(Ordering::Acquire);
        self.lock_unless_stuck()
            .filter(is_usable)
            .ok_or(PartitionError::Stalled)
    }

    /// Locks the state, unless the holder of the lock waits for an overdue disk call. The caller must not call the disk.
    pub(super) fn lock_unless_stuck(&self) -> Option<StateGuard<'_>> {
        let wait = || self.disk.load_full().latency().lock_unless_stuck(&self.state);
        Some(StateGuard {
            state: self.state.try_lock().or_else(wait)?,
            may_have_changed: false,
        })
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.disk.load().latency().is_hung() || self.is_outdated.load(Ordering::Acquire)
    }

    pub(super) fn try_lock_for(&self, timeout: std::time::Duration) -> Option<StateGuard<'_>> {
        let state = self.state.try_lock_for(timeout)?;
        Some(StateGuard {
            state,
            may_have_changed: false,
        })
    }

    pub(super) fn new(state: State) -> Self {
        Self {
            disk: ArcSwap::new(state.disk.clone()),
            state: Mutex::new(state),
            is_outdated: AtomicBool::new(false),
        }
    }

    pub(super) fn lock(&self) -> StateGuard<'_> {
        StateGuard {
            state: self.state.lock(),
            may_have_changed: false,
        }
    }

    /// Locks the state if this broker is the leader in the requested epoch.
    pub(super) fn lock_as_leader(&self, requested: LeaderEpoch) -> Result<StateGuard<'_>, PartitionError> {
        self.lock().require_role(ReadFrom::Leader, requested)
    }

    /// Like [`Self::lock_as_leader`], but fails while the disk hangs, because other partitions need the calling thread.
    pub(super) fn lock_for_request(&self, requested: LeaderEpoch) -> Result<StateGuard<'_>, PartitionError> {
        self.lock_unless_hung()?.require_role(ReadFrom::Leader, requested)
    }

    /// Locks the state if this broker has a role that `from` allows, in the requested epoch. Fails if the lock is stuck.
    pub(super) fn lock_in_role(
        &self,
        from: ReadFrom,
        requested: LeaderEpoch,
    ) -> Result<StateGuard<'_>, PartitionError> {
        let state = self.lock_unless_stuck().ok_or(PartitionError::Stalled)?;
        state.require_role(from, requested)
    }

    /// Locks the state if this replica may serve the request in its leader epoch, and the disk does not hang.
    pub(super) fn lock_to_read(&self, request: &ReadRequest) -> Result<StateGuard<'_>, PartitionError> {
        self.lock_unless_hung()?
            .require_role(request.from, request.leader_epoch)
    }

    /// Returns whether the partition must stay in the queue for `work`. If not, the caller must remove it from that queue.
    pub(super) fn confirm(&self, work: Work) -> bool {
        // All disks share the queue, which is locked during a scan, so do not wait for an append that a disk blocks.
        let Some(mut state) = self.state.try_lock_for(BLOCKED_AFTER) else {
            return true;
        };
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
    /// Fails unless the log is online and this broker has a role that `from` allows, in the requested epoch.
    pub(super) fn require_role(self, from: ReadFrom, requested: LeaderEpoch) -> Result<Self, PartitionError> {
        if let Role::None = self.role {
            return Err(PartitionError::NotLeader);
        }
        self.log()?;
        self.role.check_epoch(requested)?;
        if from == ReadFrom::Leader {
            self.role.leader()?;
        }
        Ok(self)
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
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
const BLOCKED_AFTER: std::time::Duration = std::time::Duration::from_millis(20);
