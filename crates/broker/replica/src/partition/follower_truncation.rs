//! Keeps other fetchers away from a follower's log between a truncation and the checkpoint of its lowered offsets.
//!
//! A partition can move to another fetcher in that interval. After a crash, records that the new fetcher had appended would be
//! below the old recovery point, so recovery would treat them as durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::Partition;

/// The number of a partition's [`PendingTruncation`] guards. Only its current and its recent fetchers hold one.
#[derive(Debug, Default)]
pub(super) struct TruncationCount(AtomicU8);

/// A change that may truncate the log. Drop it once the checkpoints are current.
pub(crate) struct PendingTruncation(Arc<Partition>);

impl PendingTruncation {
    pub(crate) fn start(partition: &Arc<Partition>) -> Self {
        partition.pending_truncations.0.fetch_add(1, Ordering::SeqCst);
        Self(partition.clone())
    }

    pub(crate) fn exists_for(partition: &Partition) -> bool {
        partition.pending_truncations.0.load(Ordering::SeqCst) > 0
    }
}

impl Drop for PendingTruncation {
    fn drop(&mut self) {
        self.0.pending_truncations.0.fetch_sub(1, Ordering::SeqCst);
    }
}
