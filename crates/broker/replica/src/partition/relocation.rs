//! The `Partition` methods that concern its disk, and moves between log directories.

use std::sync::Arc;

use klamm_io::Blocking;
use klamm_log::{FetchIsolation, PartitionLog};
use klamm_types::LeaderEpoch;
use parking_lot::Mutex;

use super::{Access, BorrowedLog, Follower, Partition, PartitionError, Role};
use crate::directories::disk::disk_guard::DiskGuard;

impl Partition {
    /// Creates a future replica on `log`. It acts as a follower of this broker, regardless of the partition's leader.
    pub(crate) fn copy_into(&self, log: PartitionLog, disk: Arc<DiskGuard>) -> Self {
        let config = self.state.lock().config;
        // The future replica gets its own flush queue, because the move task flushes the future log itself.
        let flush_queue = Arc::default();
        let name = self.name.clone();
        let topic_id = self.topic_id;
        let node_id = self.node_id;
        let copy = Self::new(name, topic_id, node_id, disk, log, config, flush_queue);
        copy.state.lock().role = Role::Follower(Follower::new(node_id, ANY_EPOCH));
        copy
    }

    /// Returns the disk that currently stores the log. Takes no lock.
    pub(crate) fn disk(&self) -> arc_swap::Guard<Arc<DiskGuard>> {
        self.state.disk.load()
    }

    /// Replaces this replica's log with the log of `copy` if both logs have the same records. Returns whether the log was
    /// replaced. The old log is stored in `replaced`, for deletion, before either replica can be removed.
    pub(crate) fn relocate_to(
        &self,
        blocking: Blocking,
        copy: &Self,
        replaced: &Mutex<Option<Box<PartitionLog>>>,
    ) -> Result<bool, PartitionError> {
        let _files = (self.disk_work.hold_files(blocking), copy.disk_work.hold_files(blocking));
        let mut old =
            BorrowedLog::take(self, self.wait_for_log(blocking), Access::Relocate).ok_or(PartitionError::Offline)?;
        let mut new =
            BorrowedLog::take(copy, copy.wait_for_log(blocking), Access::Truncate).ok_or(PartitionError::Offline)?;
        if old.health().is_failed() {
            return Err(PartitionError::Offline);
        }
        // Copy the rest while appends wait, because the future log of a busy partition would never catch up otherwise.
        if !copy_remainder(&mut new, &old)? || new.log_start_offset() != old.log_start_offset() {
            return Ok(false);
        }
        if new.needs_group_commit() {
            // Flush the new log before the swap, because acknowledged records that are durable in the old log must stay
            // durable.
            new.flush()?;
        }
        new.replace_current_log(&old)?;
        let disk = Arc::clone(&copy.disk());
        let checkpointed_start = copy.state.lock().checkpointed_start;
        let mut replaced = replaced.lock();
        *replaced = Some(old.replace(new.keep()));
        let mut state = old.give_back();
        if state.tracking.is_some() {
            state.disk.remove_replica();
            disk.add_replica();
        }
        disk.backlog().notify();
        self.state.disk.store(disk.clone());
        state.disk = disk;
        state.checkpointed_start = checkpointed_start;
        Ok(true)
    }
}

/// Copies the records that the future log still lacks. Returns `true` if the future log has caught up.
fn copy_remainder(new: &mut PartitionLog, old: &PartitionLog) -> klamm_log::Result<bool> {
    let logs_match = new.epochs().latest_epoch().is_none_or(|epoch| {
        let known = old.end_offset_for_epoch(epoch);
        known.is_some_and(|known| known.epoch == epoch && known.end_offset >= new.log_end_offset())
    });
    if !logs_match {
        // The replica was truncated after these records were copied, and may have others in their place.
        return Ok(false);
    }
    if new.log_end_offset() < old.log_end_offset() {
        let rest = old.read(new.log_end_offset(), REMAINDER_BYTES_MAX, FetchIsolation::LogEnd, true)?;
        if let Some(region) = rest.region {
            new.append_as_follower(&region.read(old.dir())?, ANY_EPOCH)?;
        }
    }
    Ok(new.log_end_offset() == old.log_end_offset())
}

/// The maximum number of bytes copied while appends wait.
const REMAINDER_BYTES_MAX: u32 = 1 << 20;
/// A future log accepts batches of any leader epoch.
const ANY_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX);
