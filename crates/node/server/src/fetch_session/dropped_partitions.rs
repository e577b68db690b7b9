//! Shortens a consumer's waiting fetches while its session lacks a partition that has just returned records (decision 18).
//!
//! The Java 3.x consumer drops a partition from the session for as long as it buffers that partition's records. If its other
//! partitions are idle, the next fetch would wait for `fetch.max.wait.ms`, and the consumer cannot add the partition until then.

use std::time::Duration;

use klamm_io::Monotonic;

#[derive(Debug, Default)]
pub(super) struct DroppedPartitions {
    /// The number of partitions that were dropped directly after returning records, and have not been added again.
    count: usize,
    /// The start of the request that dropped the latest of them, or `None` until that request has started.
    since: Option<Monotonic>,
}

impl DroppedPartitions {
    pub(super) fn record_drop(&mut self) {
        self.count += 1;
        self.since = None;
    }

    pub(super) fn record_addition(&mut self) {
        self.count = self.count.saturating_sub(1);
    }

    /// Returns the limit on the wait of a request that starts `now`. It is the time since the drop, so it doubles with each request,
    /// and a consumer that has paused the partition sends only a few extra ones.
    pub(super) fn start_request(&mut self, now: Monotonic) -> Option<Duration> {
        let elapsed = now.since(*self.since.get_or_insert(now));
        if elapsed > ABSENCE_MAX {
            self.count = 0;
        }
        (self.count > 0).then_some(elapsed)
    }
}

/// A partition that stays away for longer counts as paused or revoked.
const ABSENCE_MAX: Duration = Duration::from_secs(1);
