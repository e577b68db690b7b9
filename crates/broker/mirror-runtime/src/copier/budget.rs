//! Limits the rate and the memory of one mirror's fetches on this broker.
//!
//! The lagging partitions of a log directory share a window of bytes in flight. It grows until it covers the round trip of a
//! distant source, and shrinks under a rate limit, or on a link so slow that fetches would time out. Log directories share only
//! the rate limit, because a thread that a hung disk blocks never returns its part of a window.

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
    rate: Arc<Mutex<CopyBudget>>,
    window_bytes: AtomicU32,
    window_bytes_max: u32,
    /// Has one more reference for each catch-up fetch that is queued or in flight.
    fetches: Arc<()>,
    /// Shares of the window. All permits together stand for the whole window, whatever its current size.
    shares: Arc<Semaphore>,
    fetched_bytes: Counter,
    pub(super) sessions: Gauge,
    catch_up_fetches: Gauge,
}

impl FetchBudget {
    /// Creates one budget per log directory.
    pub(super) fn per_disk(io: &Io, mirror: &str, disks: usize) -> Vec<Arc<Self>> {
        let labels = || vec![("mirror", mirror.to_owned())];
        let rate = Arc::new(Mutex::new(CopyBudget::new(RATE_WAIT_MAX)));
        let fetched_bytes = io.metrics.counter(&metrics::FETCHED_BYTES, labels());
        let sessions = io.metrics.gauge(&metrics::SESSIONS, labels());
        let catch_up_fetches = io.metrics.gauge(&metrics::CATCH_UP_FETCHES, labels());
        let create = |_| Self {
            clock: io.clock.clone(),
            rate: rate.clone(),
            window_bytes: AtomicU32::new(SHARED_FETCH_BYTES),
            window_bytes_max: (WINDOW_BYTES_MAX / disks as u32).max(2 * SHARED_FETCH_BYTES),
            fetches: Arc::new(()),
            shares: Arc::new(Semaphore::new(WINDOW_BYTES_MAX as usize)),
            fetched_bytes: fetched_bytes.clone(),
            sessions: sessions.clone(),
            catch_up_fetches: catch_up_fetches.clone(),
        };
        (0..disks).map(create).map(Arc::new).collect()
    }

    /// Sets this broker's share of the rate limit for all log directories together, in bytes per second.
    pub(super) fn set_rate(&self, rate: Option<u64>) {
        self.rate.lock().set_rate(rate);
    }

    /// Counts a catch-up fetch until the result is dropped.
    pub(super) fn count_fetch(&self) -> impl Send + use<> {
        (self.fetches.clone(), self.catch_up_fetches.increment_scoped())
    }

    /// Waits for space in the window for a fetch of up to `wanted_bytes`. Returns the fetch's size limit.
    pub(super) async fn reserve(&self, wanted_bytes: u64) -> (i32, OwnedSemaphorePermit) {
        // Partitions that start to lag together must all be counted before the first one takes its share.
        time::yield_now().await;
        let window = self.window();
        // A partition holds two fetches: it appends one while the next is in flight.
        let fair = window / 2 / (Arc::strong_count(&self.fetches) as u64 - 1).max(1);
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
        // The gauge counts the sessions of all log directories.
        let windows = u64::from(WINDOW_BYTES_MAX / self.window_bytes_max);
        let fair = self.window() * windows / 4 / self.sessions.get().unsigned_abs().max(1);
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
            .store(next.clamp(WINDOW_BYTES_MIN, self.window_bytes_max), Ordering::Relaxed);
    }

    fn window(&self) -> u64 {
        let allowed = (self.rate.lock().bytes_in(RATE_WINDOW) as u32).max(FETCH_BYTES_MIN);
        self.window_bytes.load(Ordering::Relaxed).min(allowed).into()
    }
}

const WINDOW_BYTES_MIN: u32 = 1 << 20;
/// The log directories divide this limit, but each gets at least two fetches.
const WINDOW_BYTES_MAX: u32 = 64 << 20;
const FETCH_BYTES_MIN: u32 = 32 << 10;
/// The fetch size if many partitions lag.
const SHARED_FETCH_BYTES: u32 = 3_000_000;
/// The client allocates a response of up to 16 MiB in one step.
const FETCH_BYTES_MAX: u64 = 15_500_000;
const _: () = assert!(FETCH_BYTES_MAX < klamm_client::TRUSTED_BYTES_MAX as u64);
/// Under a rate limit, the window holds the bytes of this time.
const RATE_WINDOW: Duration = Duration::from_millis(250);
const RATE_WAIT_MAX: Duration = Duration::from_secs(3600);
const SLOW_FETCH: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use klamm_io::sim;

    use super::*;

    #[test]
    fn partitions_that_start_to_lag_together_all_fit_into_the_window() {
        sim::run(1, |simulation| async move {
            let host = simulation.host("broker");
            let budgets = FetchBudget::per_disk(&host.io(), "main", 1);
            let budget = &budgets[0];
            budget.adapt(WINDOW_BYTES_MAX as usize, Duration::ZERO);
            let fetches = (0..16).map(|_| async move { (budget.count_fetch(), budget.reserve(u64::MAX).await) });
            assert!(time::timeout(SLOW_FETCH, join_all(fetches)).await.is_ok());
        });
    }

    #[test]
    fn log_directories_share_the_rate_limit_but_not_the_window() {
        sim::run(1, |simulation| async move {
            let host = simulation.host("broker");
            let budgets = FetchBudget::per_disk(&host.io(), "main", 2);
            let _blocked = budgets[0].reserve(u64::MAX).await;
            assert!(time::timeout(SLOW_FETCH, budgets[0].reserve(1)).await.is_err());
            assert!(time::timeout(SLOW_FETCH, budgets[1].reserve(1)).await.is_ok());

            budgets[0].set_rate(Some(1000));
            let ticket = budgets[0].wait_for_rate().await;
            budgets[0].charge(&ticket, 100_000);
            assert!(time::timeout(SLOW_FETCH, budgets[1].wait_for_rate()).await.is_err());
        });
    }
}
