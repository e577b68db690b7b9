//! Tracks how much of a log is durable: the recovery point, and the directory changes that still need a sync.
//!
//! Syncs run concurrently with changes to the log. A change counts as durable only after a sync that started after it
//! has succeeded.

use std::path::PathBuf;

use klamm_io::Monotonic;
use klamm_types::Offset;

use crate::error::{LogError, Result};
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;

#[derive(Debug)]
pub(super) struct FlushState {
    /// All records before this offset are durable.
    recovery_point: Offset,
    /// The start time of the newest successful flush.
    last_flush: Monotonic,
    /// Changes to the partition directory, such as new segments.
    dir: ChangeCounter,
    /// Changes to the parent directory, such as the creation of the partition directory.
    parent: ChangeCounter,
}

/// The start time of a flush, and the directory changes that it covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlushStart {
    time: Monotonic,
    dir: ChangeCounter,
    parent: ChangeCounter,
}

/// Counts the changes to a directory's entries, and how many of them are synced.
#[derive(Clone, Copy, Debug, Default)]
struct ChangeCounter {
    total: u64,
    synced: u64,
}

impl FlushState {
    pub(super) fn new(recovery_point: Offset, now: Monotonic) -> Self {
        Self {
            recovery_point,
            last_flush: now,
            dir: ChangeCounter::default(),
            parent: ChangeCounter::default(),
        }
    }

    pub(super) fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Replaces the recovery point that was read from the checkpoint. Call this only while the log is being opened.
    pub(super) fn reset_recovery_point(&mut self, offset: Offset) {
        self.recovery_point = offset;
    }

    /// Records that all records before `offset` are durable.
    pub(super) fn advance_recovery_point(&mut self, offset: Offset) {
        self.recovery_point = self.recovery_point.max(offset);
    }

    /// Lowers the recovery point to `log_end_offset` if the recovery point is higher.
    pub(super) fn truncate_to(&mut self, log_end_offset: Offset) {
        self.recovery_point = self.recovery_point.min(log_end_offset);
    }

    /// Returns whether the number of unsynced records has reached `flush.messages`.
    pub(super) fn has_reached_flush_messages(&self, log_end_offset: Offset, config: &LogConfig) -> bool {
        log_end_offset - self.recovery_point >= config.flush_messages
    }

    /// Returns whether there are unsynced records and `flush.ms` have passed since the last flush.
    pub(super) fn has_reached_flush_ms(&self, log_end_offset: Offset, config: &LogConfig, now: Monotonic) -> bool {
        let elapsed_ms = now.since(self.last_flush).as_millis();
        log_end_offset > self.recovery_point && elapsed_ms >= u128::from(config.flush_ms.max(0).unsigned_abs())
    }

    /// Returns the offset up to which `flush.messages` allows records to be acknowledged.
    pub(super) fn acknowledgeable_end(&self, log_end_offset: Offset, config: &LogConfig) -> Offset {
        log_end_offset.min(self.recovery_point + (config.flush_messages - 1))
    }

    /// Records that a file in the partition directory was created, renamed or removed.
    pub(super) fn record_dir_change(&mut self) {
        self.dir.record_change();
    }

    /// Records that the partition directory itself was created or renamed.
    pub(super) fn record_parent_change(&mut self) {
        self.parent.record_change();
    }

    pub(super) fn is_dir_synced(&self) -> bool {
        self.dir.is_synced()
    }

    pub(super) fn is_parent_synced(&self) -> bool {
        self.parent.is_synced()
    }

    /// Syncs the partition directory if it has unsynced changes.
    pub(super) fn sync_dir(&mut self, dir: &PartitionDir) -> Result<()> {
        if !self.dir.is_synced() {
            dir.sync()?;
            self.dir.record_sync(self.dir);
        }
        Ok(())
    }

    /// Syncs the directory during a swap. The swap must complete, so the sync is deferred if no file descriptor is
    /// available.
    pub(super) fn sync_dir_during_swap(&mut self, dir: &PartitionDir) -> Result<()> {
        match dir.sync() {
            Err(LogError::OutOfDescriptors { .. }) => {
                self.record_dir_change();
                Ok(())
            }
            synced => synced,
        }
    }

    /// Returns the directories that have unsynced changes, in the order in which to sync them.
    pub(super) fn unsynced_dirs(&self, dir: &PartitionDir) -> Vec<PathBuf> {
        let mut dirs = Vec::new();
        if !self.dir.is_synced() {
            dirs.push(dir.path().to_owned());
        }
        if !self.parent.is_synced() {
            dirs.push(dir.parent());
        }
        dirs
    }

    /// Starts a flush that syncs [`Self::unsynced_dirs`]. Pass the result to [`Self::finish_flush`] if it succeeds.
    pub(super) fn start_flush(&self, now: Monotonic) -> FlushStart {
        FlushStart {
            time: now,
            dir: self.dir,
            parent: self.parent,
        }
    }

    /// Records a successful flush. Flushes may finish in any order.
    pub(super) fn finish_flush(&mut self, start: FlushStart) {
        self.dir.record_sync(start.dir);
        self.parent.record_sync(start.parent);
        self.last_flush = self.last_flush.max(start.time);
    }
}

impl ChangeCounter {
    fn record_change(&mut self) {
        self.total += 1;
    }

    fn is_synced(self) -> bool {
        self.synced == self.total
    }

    /// Records the success of a sync that started when the counter was `at_start`.
    fn record_sync(&mut self, at_start: Self) {
        assert!(at_start.total <= self.total, "the count of changes must not decrease");
        self.synced = self.synced.max(at_start.total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_a_flush_needs_another_flush() {
        let mut state = FlushState::new(Offset::ZERO, Monotonic(0));
        assert!(state.is_dir_synced());
        state.record_dir_change();
        let first = state.start_flush(Monotonic(1));
        state.record_dir_change();
        state.finish_flush(first);
        assert!(!state.is_dir_synced());
        state.finish_flush(state.start_flush(Monotonic(2)));
        assert!(state.is_dir_synced());
        state.finish_flush(first);
        assert!(state.is_dir_synced(), "an older flush must not undo a newer one");
    }
}
