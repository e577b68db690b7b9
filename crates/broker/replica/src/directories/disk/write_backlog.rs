//! Backpressure for a disk that cannot keep up with its appends.
//!
//! Appends write to the page cache on network threads. Once too much of the cache is dirty, the kernel blocks every writing
//! thread, and with it all connections of that thread. The log directory therefore slows down its own writers first.
//!
//! | backlog, relative to its limit | effect |
//! |---|---|
//! | above a half | Producers are throttled. Many connections together can still outrun the disk. |
//! | above three quarters | Produce requests wait in line, and share a quarter of the disk's rate. |
//! | above the limit | Followers pause. |
//!
//! Replication therefore gets most of a saturated disk, but cannot starve the producers either. If so many wait that clients would
//! time out, the line overflows: late requests and followers proceed, and the kernel throttles both, as it does for Kafka.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The dirty bytes of one log directory that wait for writeback.
#[derive(Debug, Default)]
pub(crate) struct WriteBacklog {
    bytes: AtomicU64,
    /// The backlog at which followers pause.
    bytes_max: AtomicU64,
    has_dirty_log: Notify,
    producers: Mutex<ProducerLine>,
    /// Whether a producer has bypassed the line since the backlog was last below three quarters.
    has_overflowed: AtomicBool,
}

/// The line is empty unless [`WriteBacklog::delays_producers`] holds, because every change of the backlog admits waiters.
#[derive(Debug, Default)]
struct ProducerLine {
    /// The sizes of the waiting requests, oldest first. Each connection has at most one entry.
    waiting: VecDeque<(usize, oneshot::Sender<()>)>,
    /// The producers' unused share of the written bytes. It is negative after a request that was larger.
    credit: i64,
}

impl WriteBacklog {
    pub(crate) fn set(&self, bytes: u64, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
        self.has_overflowed
            .fetch_and(self.delays_producers(), Ordering::Relaxed);
        self.admit_waiting(&mut self.producers.lock());
    }

    /// Records that the disk has written `bytes`.
    pub(crate) fn record_written(&self, bytes: u64) {
        let mut line = self.producers.lock();
        line.credit = (line.credit + (bytes / 4) as i64).min(PRODUCER_CREDIT_MAX);
        self.admit_waiting(&mut line);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn pauses_followers(&self) -> bool {
        self.bytes() > self.bytes_max() && !self.has_overflowed.load(Ordering::Relaxed)
    }

    /// Records that a producer appends without admission. Pausing the followers would now only starve them.
    pub(crate) fn record_overflow(&self) {
        self.has_overflowed.store(true, Ordering::Relaxed);
    }

    /// Returns whether a produce request must call [`Self::admit_producer`] before it appends.
    pub(crate) fn delays_producers(&self) -> bool {
        self.bytes() > self.bytes_max() / 4 * 3
    }

    pub(crate) fn waiting_count(&self) -> usize {
        let line = self.producers.lock();
        line.waiting.iter().filter(|(_, admit)| !admit.is_closed()).count()
    }

    /// Puts a producer of `bytes` in line. The receiver completes when it may append, and dropping it leaves the line.
    pub(crate) fn admit_producer(&self, bytes: usize) -> oneshot::Receiver<()> {
        let (admit, admitted) = oneshot::channel();
        let mut line = self.producers.lock();
        if line.waiting.len() == line.waiting.capacity() {
            // Clients time out and retry for as long as a disk hangs.
            line.waiting.retain(|(_, admit)| !admit.is_closed());
        }
        line.waiting.push_back((bytes, admit));
        self.admit_waiting(&mut line);
        admitted
    }

    fn admit_waiting(&self, line: &mut ProducerLine) {
        while (line.credit > 0 || !self.delays_producers())
            && let Some((bytes, admit)) = line.waiting.pop_front()
        {
            if admit.send(()).is_ok() {
                line.credit -= if self.delays_producers() { bytes as i64 } else { 0 };
                // Count the bytes until the next measurement, or the whole line would be admitted together.
                self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                self.notify();
            }
        }
    }

    /// Returns the throttle time for a producer. It rises slowly at first, so that producers settle at the disk's rate
    /// with the shortest sufficient pause.
    pub(crate) fn throttle_ms(&self) -> u32 {
        let bytes = self.bytes();
        let threshold = self.bytes_max() / 2;
        if bytes <= threshold {
            return 0;
        }
        let excess = (bytes - threshold) as f64 / threshold.max(1) as f64;
        (excess.powi(3) * THROTTLE_MS_WHEN_FULL).min(THROTTLE_MS_MAX).ceil() as u32
    }

    /// Reports that a log needs writeback.
    pub(crate) fn notify(&self) {
        self.has_dirty_log.notify_one();
    }

    pub(crate) async fn wait_for_dirty_log(&self) {
        self.has_dirty_log.notified().await;
    }
}

const PRODUCER_CREDIT_MAX: i64 = 4 << 20;
const THROTTLE_MS_WHEN_FULL: f64 = 200.0;
const THROTTLE_MS_MAX: f64 = 1000.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_get_a_quarter_of_a_saturated_disk_in_the_order_of_their_arrival() {
        let backlog = WriteBacklog::default();
        backlog.set(800, 1000);
        drop(backlog.admit_producer(5000));
        let line: Vec<_> = (0..100).map(|_| backlog.admit_producer(10)).collect();
        for (bytes, written, expected) in [(700, 0, 6), (800, 0, 6), (800, 400, 16), (9000, 400, 26), (0, 0, 100)] {
            backlog.set(bytes, 1000);
            backlog.record_written(written);
            let admitted = line.iter().take_while(|producer| !producer.is_empty()).count();
            assert_eq!(
                (admitted, backlog.waiting_count()),
                (expected, 100 - expected),
                "{bytes}"
            );
        }
    }

    #[test]
    fn followers_do_not_pause_while_producers_bypass_the_line() {
        let backlog = WriteBacklog::default();
        backlog.record_overflow();
        for (bytes, pauses) in [(2000, false), (800, false), (2000, false), (700, false), (2000, true)] {
            backlog.set(bytes, 1000);
            assert_eq!(backlog.pauses_followers(), pauses, "{bytes}");
        }
    }

    #[test]
    fn producers_are_throttled_before_followers_pause() {
        let backlog = WriteBacklog::default();
        assert_eq!((backlog.throttle_ms(), backlog.pauses_followers()), (0, false));
        let effects = [500, 501, 750, 1000, 1001, 9000].map(|bytes| {
            backlog.set(bytes, 1000);
            (backlog.throttle_ms(), backlog.pauses_followers())
        });
        let expected = [
            (0, false),
            (1, false),
            (25, false),
            (200, false),
            (202, true),
            (1000, true),
        ];
        assert_eq!(effects, expected);
    }
}
