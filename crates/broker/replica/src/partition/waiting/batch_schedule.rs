//! Divides the appends of a broker into batches, which busy fetch sessions send as one response (decision 39).
//!
//! All followers' sessions use the same batches, because a record is committed only when its last follower has it. A batch ends
//! with an append instead of a timer, and after a number of appends, which gives the shortest wait per saved round trip.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_io::Monotonic;
use parking_lot::Mutex;

#[derive(Debug)]
pub struct BatchSchedule {
    /// The shortest duration of a batch.
    interval_ns: u64,
    /// The end of the open batch, once it has enough appends. Until that time, the threads of a busy broker only read.
    ends_at_ns: AtomicU64,
    batch: Mutex<BatchCount>,
}

#[derive(Debug, Default)]
struct BatchCount {
    started_at_ns: u64,
    appends: usize,
}

/// The batch that is open after an append.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenBatch {
    /// The time at which the batch ends even without another append. A later batch has a later deadline.
    pub(crate) deadline: Monotonic,
    /// The time from that deadline to the next one.
    pub(crate) timeout_ns: u64,
}

impl BatchSchedule {
    /// Returns `None` for an interval of zero, which turns batching off.
    pub fn new(interval: Duration) -> Option<Self> {
        (!interval.is_zero()).then(|| Self {
            interval_ns: interval.as_nanos() as u64,
            ends_at_ns: AtomicU64::new(0),
            batch: Mutex::default(),
        })
    }

    /// Records `count` appends that arrived together.
    pub fn record_appends(&self, now: Monotonic, count: usize) -> OpenBatch {
        let timeout_ns = self.interval_ns * INTERVALS_PER_TIMEOUT;
        let open_since = |started_at_ns| OpenBatch {
            deadline: Monotonic(started_at_ns + timeout_ns),
            timeout_ns,
        };
        let ends_at_ns = self.ends_at_ns.load(Ordering::Relaxed);
        if now.0 < ends_at_ns {
            return open_since(ends_at_ns - self.interval_ns);
        }
        let mut batch = self.batch.lock();
        let timeouts = now.0.saturating_sub(batch.started_at_ns) / timeout_ns;
        batch.started_at_ns += timeouts * timeout_ns;
        batch.appends = if timeouts > 0 { count } else { batch.appends + count };
        if batch.appends >= APPENDS_MIN {
            let ends_at_ns = batch.started_at_ns + self.interval_ns;
            self.ends_at_ns.store(ends_at_ns, Ordering::Relaxed);
            if now.0 >= ends_at_ns {
                *batch = BatchCount {
                    started_at_ns: now.0,
                    appends: 0,
                };
            }
        }
        open_since(batch.started_at_ns)
    }
}

impl OpenBatch {
    /// Returns the batch of a consumer. It lasts one interval, because a consumer's fetch costs much less than replication.
    pub(crate) fn to_consumer_batch(self, now: Monotonic) -> Self {
        let interval_ns = self.timeout_ns / INTERVALS_PER_TIMEOUT;
        Self {
            deadline: Monotonic((now.0 + 1).next_multiple_of(interval_ns) + interval_ns),
            timeout_ns: interval_ns,
        }
    }
}

const APPENDS_MIN: usize = 4;
const INTERVALS_PER_TIMEOUT: u64 = 5;
