//! A partition's disk work that runs concurrently with its appends: flushes, group commits and other file operations.

use std::sync::atomic::{AtomicBool, Ordering};

use klamm_io::Blocking;
use parking_lot::{Mutex, MutexGuard};

use super::{Partition, ReplicaState};

/// Serializes a partition's file operations, and lists the partition at most once for a flush and once for a group commit.
#[derive(Debug, Default)]
pub(crate) struct PartitionDiskWork {
    /// Held during file operations that run without the log, and while the log is replaced by a future log. Lock it before
    /// waiting for the log.
    files: Mutex<()>,
    is_flush_queued: AtomicBool,
    is_group_commit_queued: AtomicBool,
}

impl PartitionDiskWork {
    /// Prevents the log from being replaced during file operations.
    pub(crate) fn hold_files(&self, _: Blocking) -> MutexGuard<'_, ()> {
        self.files.lock()
    }

    /// Like [`Self::hold_files`], but returns `None` instead of blocking.
    pub(crate) fn try_hold_files(&self) -> Option<MutexGuard<'_, ()>> {
        self.files.try_lock()
    }

    /// Queues the flush and the group commit that `state` needs.
    pub(super) fn queue(&self, partition: &Partition, state: &ReplicaState) {
        // Coordinators append without the replica manager, so the flush task detects their disk failures.
        let Some(log) = &state.log else { return };
        let needs_flush = log.status().needs_flush || log.status().is_failed || state.reported.is_some();
        if needs_flush && self.mark_flush_queued() {
            partition
                .flush_queue
                .flushes
                .push(partition.topic_id, partition.name.partition);
        }
        // Only leaders are queued for a group commit. A follower syncs before its next fetch.
        let owes_group_commit = state.role.is_leader() && log.needs_group_commit();
        if owes_group_commit && !self.is_group_commit_queued.swap(true, Ordering::Relaxed) {
            state
                .disk
                .group_commits()
                .push(partition.topic_id, partition.name.partition);
        }
    }

    /// Marks the partition as queued for a flush. Returns `false` if it already was.
    pub(crate) fn mark_flush_queued(&self) -> bool {
        !self.is_flush_queued.swap(true, Ordering::Relaxed)
    }

    /// Clears the queued mark just before a flush, so that later appends can queue the partition again.
    pub(crate) fn clear_flush_queued(&self) {
        self.is_flush_queued.store(false, Ordering::Relaxed);
    }

    /// Clears the queued mark before a group commit reads the log end offset, so that later appends queue the next one.
    pub(crate) fn clear_group_commit_queued(&self) {
        self.is_group_commit_queued.store(false, Ordering::Relaxed);
    }
}
