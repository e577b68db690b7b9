//! Shortens a follower's fetches while a consumer of that follower waits for the high watermark (KIP-392).
//!
//! Neither a Klamm nor a Kafka leader completes a fetch for a new high watermark alone, but both report it when the fetch expires.

use std::time::Duration;

use klamm_io::Monotonic;

use super::session::{Replica, ReplicaMap};

/// The partitions of one fetcher that have both a consumer and uncommitted records.
#[derive(Default)]
pub(super) struct AwaitedCommits {
    partitions: ReplicaMap<()>,
    /// The time at which the latest of them received records.
    changed_at: Monotonic,
}

impl AwaitedCommits {
    pub(super) fn insert(&mut self, replica: Replica, now: Monotonic) {
        self.partitions.insert(replica, ());
        self.changed_at = now;
    }

    pub(super) fn remove(&mut self, replica: Replica) {
        self.partitions.swap_remove(&replica);
    }

    /// Returns the limit of `max_wait_ms`. It grows while a commit takes long, as it does if another follower has failed.
    pub(super) fn wait_ms_max(&self, now: impl FnOnce() -> Monotonic) -> i32 {
        if self.partitions.is_empty() {
            return i32::MAX;
        }
        let wait = (now().since(self.changed_at) / BACKOFF_DIVISOR).max(WAIT_MIN);
        i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)
    }
}

const WAIT_MIN: Duration = Duration::from_millis(3);
const BACKOFF_DIVISOR: u32 = 128;
