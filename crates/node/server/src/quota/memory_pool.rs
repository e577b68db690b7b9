//! Limits the request bytes held in memory to `queued.max.request.bytes`, like Kafka's `SimpleMemoryPool`.
//!
//! If a request does not arrive in a single socket read, its full size is reserved before the next read. The memory is
//! released when the request completes or starts waiting, because the request may wait for other requests that use the same
//! pool, such as replica fetches. Being queued for another thread does not count as waiting.
//!
//! The limit is not strict. While any memory is left, a request may reserve more than the remainder, so no request is too
//! large for the pool. When the pool is exhausted, connections stop reading until memory is released.
//!
//! Each thread counts its reservations in its own stripe. Half of the pool is divided into equal allowances, and a stripe
//! updates a shared counter only for usage above its allowance. The pool cannot be exhausted until that counter reaches the
//! other half, so only then does a request sum the stripes. Atomics are sequentially consistent, so that either a waiter
//! sees a release or the release sees the waiter.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use klamm_io::Metrics;
use klamm_io::metrics::{Collect, Sample};
use klamm_io::sharding::{CachePadded, Striped, stripe_count};
use tokio::sync::Notify;

use crate::metrics;

/// A pool of request memory, shared by its clones. An unlimited pool grants every reservation immediately.
#[derive(Clone, Debug)]
pub(crate) struct MemoryPool(Option<Arc<BoundedPool>>);

#[derive(Debug)]
struct BoundedPool {
    shared: Arc<Shared>,
    accounts: Striped<Arc<Account>>,
}

/// The handle through which the reservations of one stripe refer to the pool.
#[derive(Debug)]
struct Account {
    shared: Arc<Shared>,
    used: Arc<CachePadded<AtomicI64>>,
}

#[derive(Debug)]
struct Shared {
    /// The name of the pool's user, such as the broker or the controller.
    node: &'static str,
    size: i64,
    used: Striped<Arc<CachePadded<AtomicI64>>>,
    /// The bytes that each stripe may use without updating `excess`.
    allowance: i64,
    /// The bytes that all stripes together use above their allowances.
    excess: AtomicI64,
    has_waiters: AtomicBool,
    /// Notified when memory becomes available again.
    freed: Notify,
}

/// A reservation of request memory, released on drop.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    /// `None` if the pool is unlimited.
    account: Option<Arc<Account>>,
    bytes: i64,
}

impl MemoryPool {
    /// Creates a pool of `bytes` for a broker or controller (`node`). The pool is unlimited if `bytes` is not positive.
    pub(crate) fn new(node: &'static str, bytes: i64) -> Self {
        let shared = || Shared {
            node,
            size: bytes,
            used: Striped::default(),
            allowance: bytes / 2 / stripe_count() as i64,
            excess: AtomicI64::new(0),
            has_waiters: AtomicBool::new(false),
            freed: Notify::new(),
        };
        let pool = || BoundedPool {
            shared: Arc::new(shared()),
            accounts: Striped::default(),
        };
        Self((bytes > 0).then(|| Arc::new(pool())))
    }

    /// Registers the pool's metrics, if it is limited.
    pub(crate) fn register_metrics(&self, metrics: &Metrics) {
        if let Some(pool) = &self.0 {
            metrics.register(&pool.shared);
        }
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.0.is_some()
    }

    /// Reserves `bytes`, or returns `None` if the pool is exhausted.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<MemoryReservation> {
        if self.0.as_ref().is_some_and(|pool| pool.shared.is_exhausted()) {
            return None;
        }
        let mut reservation = MemoryReservation {
            account: self.0.as_deref().map(BoundedPool::local_account),
            bytes: 0,
        };
        reservation.add(bytes);
        Some(reservation)
    }

    /// Waits until any memory is available, then reserves `bytes`.
    pub(crate) async fn reserve(&self, bytes: usize) -> MemoryReservation {
        loop {
            if let Some(reservation) = self.try_reserve(bytes) {
                return reservation;
            }
            if let Some(pool) = &self.0 {
                let mut freed = pin!(pool.shared.freed.notified());
                freed.as_mut().enable();
                pool.shared.has_waiters.store(true, Ordering::SeqCst);
                if pool.shared.is_exhausted() {
                    freed.await;
                }
            }
        }
    }
}

impl BoundedPool {
    fn local_account(&self) -> Arc<Account> {
        let account = || Account {
            shared: self.shared.clone(),
            used: self.shared.used.local().clone(),
        };
        self.accounts.local_or_init(|| Arc::new(account())).clone()
    }
}

impl Account {
    /// Adds `bytes`, which may be negative, to the used memory.
    fn add(&self, bytes: i64) {
        let excess = |used: i64| (used - self.shared.allowance).max(0);
        let before = self.used.0.fetch_add(bytes, Ordering::SeqCst);
        let change = excess(before + bytes) - excess(before);
        if change != 0 {
            self.shared.excess.fetch_add(change, Ordering::SeqCst);
        }
    }
}

impl Shared {
    fn is_exhausted(&self) -> bool {
        self.excess.load(Ordering::SeqCst) >= self.size / 2 && self.available_and_used().0 <= 0
    }

    /// Returns the available bytes (negative after an oversized request) and the used bytes.
    fn available_and_used(&self) -> (i64, i64) {
        let used: i64 = self.used.iter().map(|used| used.0.load(Ordering::SeqCst)).sum();
        (self.size - used, used)
    }

    fn wake_waiters(&self) {
        if self.has_waiters.load(Ordering::SeqCst) && !self.is_exhausted() {
            self.has_waiters.store(false, Ordering::SeqCst);
            self.freed.notify_waiters();
        }
    }
}

impl Collect for Shared {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let (available, used) = self.available_and_used();
        let labels = || vec![("node", self.node.to_owned())];
        samples.push(Sample::gauge(&metrics::MEMORY_POOL_AVAILABLE, labels(), available));
        samples.push(Sample::gauge(&metrics::MEMORY_POOL_USED, labels(), used));
    }
}

impl MemoryReservation {
    /// Extends the reservation without waiting, for data that is already in memory.
    pub(crate) fn add(&mut self, bytes: usize) {
        if let Some(account) = &self.account {
            let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
            self.bytes = self.bytes.saturating_add(bytes);
            account.add(bytes);
        }
    }

    /// Releases the whole reservation.
    pub(crate) fn release(&mut self) {
        if let Some(account) = &self.account {
            account.add(-std::mem::take(&mut self.bytes));
            account.shared.wake_waiters();
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll(reserving: impl Future<Output = MemoryReservation>) -> Option<MemoryReservation> {
        let reserving = pin!(reserving);
        match reserving.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reservation) => Some(reservation),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_reservation_may_exceed_the_remaining_memory() {
        let pool = MemoryPool::new("broker", 100);
        let first = poll(pool.reserve(99)).unwrap();
        let mut second = poll(pool.reserve(99)).unwrap();
        assert!(poll(pool.reserve(1)).is_none());
        second.add(50);
        drop(first);
        assert!(poll(pool.reserve(1)).is_none(), "149 of 100 are still reserved");
        assert_eq!(pool.0.as_ref().unwrap().shared.available_and_used(), (-49, 149));
        drop(second);
        assert!(poll(pool.reserve(100)).is_some());
    }

    #[test]
    fn an_unlimited_pool_never_blocks() {
        for bytes in [-1, 0] {
            let pool = MemoryPool::new("broker", bytes);
            let reservation = [poll(pool.reserve(usize::MAX)), poll(pool.reserve(usize::MAX))];
            assert!(reservation.iter().all(Option::is_some) && !pool.is_bounded());
        }
    }

    #[test]
    fn reservations_within_an_allowance_count_toward_the_limit() {
        let pool = MemoryPool::new("broker", 1 << 20);
        let small = std::thread::scope(|scope| scope.spawn(|| pool.try_reserve(1)).join().unwrap());
        assert_eq!(pool.0.as_ref().unwrap().shared.excess.load(Ordering::SeqCst), 0);
        let _rest = pool.try_reserve((1 << 20) - 1).unwrap();
        let mut waiting = pin!(pool.reserve(1));
        assert!(poll(waiting.as_mut()).is_none());
        drop(small);
        assert!(poll(waiting).is_some());
    }

    #[test]
    fn concurrent_reservations_lose_no_memory_and_no_wakeup() {
        let pool = &MemoryPool::new("broker", 10_000);
        std::thread::scope(|scope| {
            for bytes in [1, 5_000, 9_999, 20_000] {
                scope.spawn(move || {
                    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                    for _ in 0..5000 {
                        runtime.block_on(pool.reserve(bytes)).add(1);
                    }
                });
            }
        });
        let shared = &pool.0.as_ref().unwrap().shared;
        assert_eq!(shared.available_and_used(), (10_000, 0));
        assert_eq!(shared.excess.load(Ordering::SeqCst), 0);
    }
}
