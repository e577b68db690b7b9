//! The ownership of a partition's log. A job takes the log out of the partition's state, uses the disk without the partition's
//! lock, and returns the log. Readers use the log's snapshot in the meantime, and metadata changes that concern the log itself
//! wait in [`LogChanges`] until it returns.
//!
//! Invariant: whenever the log is in its slot, the snapshot is current and no change is waiting.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use klamm_io::Blocking;
use klamm_log::{CompactionGaps, LogConfig, LogSnapshot, LogView, PartitionLog};
use klamm_types::Offset;
use parking_lot::Condvar;

use super::{Partition, ReplicaState, Role, StateGuard};
use crate::directories::disk::disk_guard::RunningSync;
use crate::directories::disk::disk_health::CHECK_INTERVAL;
use crate::partition::waiting::{Event, Events};

#[derive(Debug)]
pub(super) struct LogSlot {
    /// The log, or `None` while a job has it and once it is offline.
    log: Option<Box<PartitionLog>>,
    /// The changes that arrived while a job had the log.
    deferred: Option<Box<LogChanges>>,
    /// The number of threads that wait for the log. They have priority over writes that have just arrived.
    waiters: u32,
    /// The access of the running job. It is [`Access::Extend`] while no job has the log.
    access: Access,
}

/// The effects of metadata changes and uploads on a log. None of them makes a system call.
#[derive(Debug, Default)]
pub(super) struct LogChanges {
    pub(super) config: Option<Arc<LogConfig>>,
    /// Whether this broker leads in an epoch that has no start offset yet.
    pub(super) starts_epoch: bool,
    pub(super) cancels_verifications: bool,
    pub(super) violation: Option<String>,
    /// The end of the records that remote storage has, and the view from which it was derived.
    pub(super) uploaded_end: Option<Box<(LogView, Offset)>>,
}

/// How a job affects the log's readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// The job leaves the files of the snapshot valid, so reads continue.
    Extend,
    /// The job replaces segments. Reads continue on the old files, which the job must keep open.
    Swap,
    /// The job invalidates the files of the snapshot, so reads of them fail until it has finished.
    Truncate,
    /// Like [`Self::Swap`], and the job may move the log to another log directory.
    Relocate,
}

/// A log that a job has taken out of its slot. Dropping it returns the log.
pub(super) struct BorrowedLog<'a> {
    partition: &'a Partition,
    log: Option<Box<PartitionLog>>,
    /// Counts a rewrite, which always syncs, towards the health of the disk.
    _sync: Option<RunningSync>,
}

/// The partition's locked state after a job has returned the log. The fields are dropped in order, so waiting requests are woken
/// and files are closed only after the lock is released.
pub(super) struct ReturnedLog<'a> {
    state: StateGuard<'a>,
    effects: Effects<'a>,
}

struct Effects<'a> {
    partition: &'a Partition,
    events: Events,
    needs_log_start_checkpoint: bool,
    _old_snapshot: Option<Arc<LogSnapshot>>,
    _offline_log: Option<Box<PartitionLog>>,
}

impl LogSlot {
    pub(super) fn new(log: PartitionLog) -> Self {
        Self {
            log: Some(Box::new(log)),
            deferred: None,
            waiters: 0,
            access: Access::Extend,
        }
    }

    /// Returns the log unless a job has it or it is offline.
    pub(super) fn log(&self) -> Option<&PartitionLog> {
        self.log.as_deref()
    }

    /// Like [`Self::log`]. The caller must make no system call, and must update the snapshot.
    pub(super) fn log_mut(&mut self) -> Option<&mut PartitionLog> {
        self.log.as_deref_mut()
    }

    /// Removes the log permanently, unless a job has it.
    pub(super) fn take(&mut self) -> Option<Box<PartitionLog>> {
        self.log.take()
    }

    /// Returns whether a write can take the log without waiting or overtaking.
    pub(super) fn is_free(&self) -> bool {
        self.log.is_some() && self.waiters == 0
    }

    /// Returns whether the running job changes or renames existing segments.
    pub(super) fn is_rewriting(&self) -> bool {
        self.access != Access::Extend
    }

    pub(super) fn is_truncating(&self) -> bool {
        self.access == Access::Truncate
    }

    pub(super) fn is_relocating(&self) -> bool {
        self.access == Access::Relocate
    }

    /// Returns whether the running job started under an earlier role or configuration.
    pub(super) fn has_deferred_changes(&self) -> bool {
        self.deferred
            .as_ref()
            .is_some_and(|changes| changes.config.is_some() || changes.starts_epoch)
    }

    /// Returns whether this broker's leader epoch starts only when the running job has finished. The job may still append to
    /// the log or truncate it, so the snapshot cannot decide where a follower diverges.
    pub(super) fn awaits_epoch_start(&self) -> bool {
        self.deferred.as_ref().is_some_and(|changes| changes.starts_epoch)
    }

    /// Waits until the log is in its slot or offline.
    pub(super) fn wait(_: Blocking, state: &mut StateGuard<'_>, returned: &Condvar) {
        while state.is_log_borrowed() {
            Self::wait_briefly(state, returned);
        }
    }

    /// Like [`Self::wait`], but returns after at most one check of the disk's health.
    pub(super) fn wait_briefly(state: &mut StateGuard<'_>, returned: &Condvar) {
        state.slot.waiters += 1;
        state.wait(returned, CHECK_INTERVAL);
        state.slot.waiters -= 1;
        state.skip_tracking();
    }
}

impl LogChanges {
    /// Applies the changes now, or when the running job returns the log.
    pub(super) fn submit(self, state: &mut ReplicaState) {
        if !state.is_log_borrowed() {
            return self.apply(state);
        }
        if let (Some(snapshot), Some(config)) = (&mut state.log, &self.config) {
            LogSnapshot::set_config(snapshot, config.clone());
        }
        let deferred = state.slot.deferred.get_or_insert_default();
        deferred.config = self.config.or(deferred.config.take());
        deferred.starts_epoch |= self.starts_epoch;
        deferred.cancels_verifications |= self.cancels_verifications;
        deferred.uploaded_end = self.uploaded_end.or(deferred.uploaded_end.take());
        deferred.violation = deferred.violation.take().or(self.violation);
    }

    fn apply(self, state: &mut ReplicaState) {
        let Some(log) = state.slot.log_mut() else { return };
        if let Some(violation) = self.violation {
            log.fail_invariant(violation);
        }
        if let Some(config) = self.config {
            log.update_config(config);
        }
        if let (true, Role::Leader(leader)) = (self.starts_epoch, &mut state.role) {
            leader.set_epoch_start(log.log_end_offset());
            CompactionGaps::dismiss(log);
            log.assign_epoch_start_offset(leader.epoch(), leader.epoch_start());
        }
        if let Some((view, end)) = self.uploaded_end.as_deref() {
            view.set_uploaded_end(log, *end);
        }
        if self.cancels_verifications {
            log.cancel_verifications();
        }
        state.update_status();
    }
}

impl<'a> BorrowedLog<'a> {
    /// Takes the log out of its slot and releases the lock. Returns `None` if the log is offline.
    pub(super) fn take(partition: &'a Partition, mut state: StateGuard<'_>, access: Access) -> Option<Self> {
        assert!(!state.is_log_borrowed(), "only one job at a time may have the log");
        if state.slot.log.is_some() {
            assert!(
                state.slot.deferred.is_none(),
                "a job must not overtake a metadata change"
            );
            assert!(!state.slot.is_rewriting(), "a rewrite must end when its log returns");
        }
        let log = Some(state.slot.log.take()?);
        state.slot.access = access;
        state.rewrites = state.rewrites.wrapping_add(state.slot.is_rewriting().into());
        state.skip_tracking();
        Some(Self {
            partition,
            log,
            _sync: state
                .slot
                .is_rewriting()
                .then(|| RunningSync::start(state.disk.clone())),
        })
    }

    /// Returns the log to its slot, publishes its changes, and advances the high watermark.
    pub(super) fn give_back(mut self) -> ReturnedLog<'a> {
        let log = self.log.take().expect("a log is returned only once");
        ReturnedLog::new(self.partition, log)
    }

    /// Like [`Self::give_back`], for a job that has not changed the log.
    pub(super) fn give_back_unchanged(self) {
        let mut returned = self.give_back();
        if returned.effects.events == Events::NONE {
            returned.state.skip_tracking();
        }
    }

    /// Takes the log offline instead of returning it.
    pub(super) fn keep(mut self) -> Box<PartitionLog> {
        self.partition.go_offline();
        self.log.take().expect("a log is returned only once")
    }

    /// Exchanges the log for another one.
    pub(super) fn replace(&mut self, log: Box<PartitionLog>) -> Box<PartitionLog> {
        self.log.replace(log).expect("a log is returned only once")
    }
}

impl Deref for BorrowedLog<'_> {
    type Target = PartitionLog;

    fn deref(&self) -> &PartitionLog {
        self.log.as_deref().expect("a log is returned only once")
    }
}

impl DerefMut for BorrowedLog<'_> {
    fn deref_mut(&mut self) -> &mut PartitionLog {
        self.log.as_deref_mut().expect("a log is returned only once")
    }
}

impl Drop for BorrowedLog<'_> {
    fn drop(&mut self) {
        let Some(mut log) = self.log.take() else { return };
        if std::thread::panicking() {
            log.fail_invariant("a panic interrupted a change of the log".to_owned());
            let state = ReturnedLog::new(self.partition, log);
            self.partition.disk_work.queue(self.partition, &state);
        } else {
            ReturnedLog::new(self.partition, log);
        }
    }
}

impl<'a> ReturnedLog<'a> {
    fn new(partition: &'a Partition, log: Box<PartitionLog>) -> Self {
        let mut returned = Self {
            state: partition.state.lock(),
            effects: Effects {
                partition,
                events: Events::NONE,
                needs_log_start_checkpoint: false,
                _old_snapshot: None,
                _offline_log: None,
            },
        };
        let state = &mut *returned.state;
        let effects = &mut returned.effects;
        let was_rewriting = std::mem::replace(&mut state.slot.access, Access::Extend) != Access::Extend;
        state.rewrites = state.rewrites.wrapping_add(was_rewriting.into());
        let changes = state.slot.deferred.take();
        let Some(snapshot) = &mut state.log else {
            effects._offline_log = Some(log);
            return returned;
        };
        let before = *snapshot.status();
        effects._old_snapshot = LogSnapshot::update(snapshot, &log);
        let own_start = log.log_start_offset();
        state.slot.log = Some(log);
        if state.slot.waiters > 0 {
            partition.log_returned.notify_all();
        }
        let has_changes = changes.is_some();
        if let Some(changes) = changes {
            changes.apply(state);
            partition.disk_work.queue(partition, state);
        }
        state.advance_high_watermark();
        let after = state.log.as_ref().map_or(before, |log| *log.status());
        let has_commits =
            (before.high_watermark, before.last_stable_offset) != (after.high_watermark, after.last_stable_offset);
        effects.needs_log_start_checkpoint = after.log_start_offset != own_start;
        effects.events = Events::NONE
            .with_if(
                was_rewriting || before.log_end_offset != after.log_end_offset,
                Event::End,
            )
            .with_if(was_rewriting || has_commits, Event::HighWatermark)
            .with_if(before.log_start_offset != after.log_start_offset, Event::Start)
            .with_if(has_changes, Event::Role);
        returned
    }

    /// Requests a checkpoint of the log start offset once the lock is released.
    pub(super) fn request_log_start_checkpoint(&mut self) {
        self.effects.needs_log_start_checkpoint = true;
    }
}

impl Deref for ReturnedLog<'_> {
    type Target = ReplicaState;

    fn deref(&self) -> &ReplicaState {
        &self.state
    }
}

impl DerefMut for ReturnedLog<'_> {
    fn deref_mut(&mut self) -> &mut ReplicaState {
        &mut self.state
    }
}

impl Drop for Effects<'_> {
    fn drop(&mut self) {
        if self.needs_log_start_checkpoint {
            self.partition.flush_queue.request_log_start_checkpoint();
        }
        self.partition.waiting.wake(self.events);
    }
}
