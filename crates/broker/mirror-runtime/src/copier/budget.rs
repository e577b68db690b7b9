//! Limits the rate and the memory of one mirror's fetches on this broker.
//!
//! The lagging partitions share a window of bytes in flight. It grows until it covers the round trip of a distant source, and
//! shrinks under a rate limit, or on a link so slow that fetches would time out.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use klamm_io::metrics::{Counter, Gauge};
use klamm_io::{Clock, Io, time};
use klamm_replica::{CopyBudget, Ticket};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::metrics;

pub(super) struct FetchBudget {
    clock: Arc<dyn Clock>,
    rate: Mutex<CopyBudget>,
    window_bytes: AtomicU32,
    /// Shares of the window. All permits together stand for the whole window, whatever its current size.
    shares: Arc<Semaphore>,
    fetched_bytes: Counter,
    pub(super) sessions: Gauge,
    pub(super) catch_up_fetches: Gauge,
}

impl FetchBudget {
    pub(super) fn new(io: &Io, mirror: &str) -> Self {
        let labels = || vec![("mirror", mirror.to_owned())];
        Self {
            clock: io.clock.clone(),
            rate: Mutex::new(CopyBudget::new(RATE_WAIT_MAX)),
            window_bytes: AtomicU32::new(SHARED_FETCH_BYTES),
            shares: Arc::new(Semaphore::new(WINDOW_BYTES_MAX as usize)),
            fetched_bytes: io.metrics.counter(&metrics::FETCHED_BYTES, labels()),
            sessions: io.metrics.gauge(&metrics::SESSIONS, labels()),
            catch_up_fetches: io.metrics.gauge(&metrics::CATCH_UP_FETCHES, labels()),
        }
    }

    /// Sets this broker's share of the rate limit, in bytes per second.
    pub(super) fn set_rate(&self, rate: Option<u64>) {
        self.rate.lock().set_rate(rate);
    }

    /// Waits for space in the window for a fetch of up to `wanted_bytes`. Returns the fetch's size limit.
    pub(super) async fn reserve(&self, wanted_bytes: u64) -> (i32, OwnedSemaphorePermit) {
        // Partitions that start to lag together must all be counted before the first one takes its share.
        time::yield_now().await;
        let window = self.window();
        // A partition holds two fetches: it appends one while the next is in flight.
        let fair = window / 2 / self.catch_up_fetches.get().unsigned_abs().max(1);
        let limit = fair.clamp(SHARED_FETCH_BYTES.into(), FETCH_BYTES_MAX);
        let bytes = wanted_bytes.clamp(FETCH_BYTES_MIN.into(), limit).min(window);
        let shares = self
            .shares
            .clone()
            .acquire_many_owned((bytes * u64::from(WINDOW_BYTES_MAX) / window) as u32);
        (bytes as i32, shares.await.expect("the semaphore is never closed"))
    }

    /// Returns the size limit of a session's fetch. Sessions reserve nothing, because most of their responses are empty.
    pub(super) fn session_bytes(&self) -> i32 {
        let fair = self.window() / 4 / self.sessions.get().unsigned_abs().max(1);
        fair.clamp(FETCH_BYTES_MIN.into(), SHARED_FETCH_BYTES.into()) as i32
    }

    /// Waits until the rate limit has covered all earlier responses.
    pub(super) async fn wait_for_rate(&self) -> Ticket {
        let mut ticket = self.rate.lock().ticket(self.clock.monotonic());
        loop {
            let wait = self.rate.lock().wait_time(&mut ticket, self.clock.monotonic());
            let Some(wait) = wait else { return ticket };
            time::sleep(wait.min(RATE_WINDOW)).await;
        }
    }

    pub(super) fn charge(&self, ticket: &Ticket, bytes: usize) {
        self.fetched_bytes.add(bytes as u64);
        self.rate.lock().settle(ticket, bytes as u64, self.clock.monotonic());
    }

    /// Adapts the window to a fetch that returned `bytes`, like TCP's slow start.
    pub(super) fn adapt(&self, bytes: usize, elapsed: Duration) {
        let window = self.window_bytes.load(Ordering::Relaxed);
        let next = if elapsed > SLOW_FETCH {
            window / 2
        } else {
            window.saturating_add(bytes as u32)
        };
        self.window_bytes
            .store(next.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX), Ordering::Relaxed);
    }

    fn window(&self) -> u64 {
        let allowed = (self.rate.lock().bytes_in(RATE_WINDOW) as u32).max(FETCH_BYTES_MIN);
        self.window_bytes.load(Ordering::Relaxed).min(allowed).into()
    }
}

const WINDOW_BYTES_MIN: u32 = 1 << 20;
const WINDOW_BYTES_MAX: u32 = 64 << 20;
const FETCH_BYTES_MIN: u32 = 32 << 10;
/// The fetch size if many partitions lag.
const SHARED_FETCH_BYTES: u32 = 3_000_000;
/// The client allocates a response of up to 16 MiB in one step.
const FETCH_BYTES_MAX: u64 = 15_500_000;
/// Under a rate limit, the window holds the bytes of this time.
const RATE_WINDOW: Duration = Duration::from_millis(250);
const RATE_WAIT_MAX: Duration = Duration::from_secs(3600);
const SLOW_FETCH: Duration = Duration::from_secs(5);
