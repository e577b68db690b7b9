//! Slow disk detection. An append writes to the page cache on a network thread and normally takes microseconds. A slow
//! disk can block it for seconds, together with every connection on that thread. After the first stalled append, the
//! log directory therefore rejects appends until a disk thread finds that write latency has recovered.
//!
//! A write may never return, so a watchdog also counts the writes in flight, in two alternating generations. A
//! generation that is not empty [`STALL_THRESHOLD`] after it was closed has a stalled write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use klamm_io::{Clock, time};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct WriteLatency {
    clock: OnceLock<Arc<dyn Clock>>,
    is_stalled: AtomicBool,
    stalled: Notify,
    /// The index in `in_flight` at which new writes are counted.
    generation: AtomicUsize,
    in_flight: [AtomicUsize; 2],
    /// Whether `write_started` was notified since the watchdog's last round started. An idle disk needs no timer.
    is_armed: AtomicBool,
    write_started: Notify,
}

impl WriteLatency {
    /// Starts measuring append latency with `clock`.
    pub(crate) fn set_clock(&self, clock: Arc<dyn Clock>) {
        // If a clock is already set, it stays in use.
        let _ = self.clock.set(clock);
    }

    /// Returns whether the disk is too slow for writes from latency-sensitive threads.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Runs `append` and marks the disk as stalled if it takes too long.
    pub(crate) fn measure<T>(&self, append: impl FnOnce() -> T) -> T {
        let Some(clock) = self.clock.get() else {
            return append();
        };
        let started = clock.monotonic();
        let write = self.start_write();
        let appended = append();
        drop(write);
        if clock.monotonic().since(started) >= STALL_THRESHOLD {
            self.is_stalled.store(true, Ordering::Relaxed);
            self.stalled.notify_one();
        }
        appended
    }

    fn start_write(&self) -> InFlightWrite<'_> {
        let count = &self.in_flight[self.generation.load(Ordering::SeqCst)];
        count.fetch_add(1, Ordering::SeqCst);
        if !self.is_armed.load(Ordering::SeqCst) {
            self.is_armed.store(true, Ordering::SeqCst);
            self.write_started.notify_one();
        }
        InFlightWrite(count)
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.in_flight.iter().any(|count| count.load(Ordering::SeqCst) > 0)
    }

    /// Waits until a write has been in flight for too long, and marks the disk as stalled. Only one task may call this.
    /// Cancellation-safe.
    pub(crate) async fn detect_hung_write(&self) {
        loop {
            if !self.has_writes_in_flight() {
                self.write_started.notified().await;
            }
            self.is_armed.store(false, Ordering::SeqCst);
            let closed = self.generation.fetch_xor(1, Ordering::SeqCst);
            time::sleep(STALL_THRESHOLD).await;
            if self.in_flight[closed].load(Ordering::SeqCst) > 0 {
                self.is_stalled.store(true, Ordering::Relaxed);
                return;
            }
        }
    }

    /// Waits until an append returns after a stall.
    pub(crate) async fn stalled(&self) {
        self.stalled.notified().await;
    }

    /// Allows appends again after write latency has recovered.
    pub(crate) fn resume(&self) {
        self.is_stalled.store(false, Ordering::Relaxed);
    }
}

/// Counts a write until it returns or panics.
struct InFlightWrite<'a>(&'a AtomicUsize);

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The stall threshold. A healthy disk never blocks a write to the page cache for this long.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writes_are_counted_across_generations() {
        let latency = WriteLatency::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..10_000 {
                        let _write = latency.start_write();
                        latency.generation.fetch_xor(1, Ordering::SeqCst);
                        assert!(latency.has_writes_in_flight());
                    }
                });
            }
        });
        assert!(!latency.has_writes_in_flight());
    }
}
