//! A budget of bytes that connections share, like Kafka's `SimpleMemoryPool`.
//!
//! The limit is not strict. While any memory is left, a reservation may exceed the remainder, so nothing is too large for
//! the pool. When the pool is exhausted, reservations wait in a [`WaitQueue`].
//!
//! A reservation may wait to grow while it holds memory. To rule out a deadlock, the pool also admits a waiter if the waiters
//! themselves hold nearly all of the memory.
//!
//! Each thread counts its reservations in its own stripe. Half of the pool is divided into equal allowances, and a stripe
//! updates a shared counter only for usage above its allowance. The pool cannot be scarce until that counter reaches another
//! quarter, so only then does a request sum the stripes. Atomics are sequentially consistent, so that either a waiter sees a
//! release or the release sees the waiter. Only an exhausted pool takes its lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use klamm_io::sharding::{CachePadded, Striped, stripe_count};
use klamm_io::{Clock, Monotonic};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::wait_queue::{Ticket, WaitQueue};

/// A pool of memory, shared by its clones. An unlimited pool grants every reservation immediately.
#[derive(Clone, Debug)]
pub(crate) struct MemoryPool(Option<Arc<BoundedPool>>);

/// A snapshot of a limited pool, for metrics and readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolUsage {
    pub(crate) size: i64,
    /// The reserved bytes, which exceed the size after an oversized reservation.
    pub(crate) used: i64,
    pub(crate) waiters_count: usize,
    /// The time for which the pool has had waiters without admitting one.
    pub(crate) blocked_for: Duration,
}

/// A reservation of memory, released on drop.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    /// `None` if the pool is unlimited.
    account: Option<Arc<Account>>,
    bytes: i64,
}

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
    size: i64,
    used: Striped<Arc<CachePadded<AtomicI64>>>,
    /// The bytes that each stripe may use without updating `excess`.
    allowance: i64,
    /// The bytes that all stripes together use above their allowances.
    excess: AtomicI64,
    has_waiters: AtomicBool,
    waiters: Mutex<Waiters>,
    clock: Arc<dyn Clock>,
}

#[derive(Debug, Default)]
struct Waiters {
    queue: WaitQueue<Waiter>,
    /// The bytes that the waiting reservations already hold.
    held_bytes: i64,
    /// The time of the last admission, or the time at which the first waiter arrived if that is later.
    blocked_since: Monotonic,
}

#[derive(Debug)]
struct Waiter {
    account: Arc<Account>,
    held_bytes: i64,
    added_bytes: i64,
    admitted: oneshot::Sender<()>,
}

/// A reservation's place in the queue. Dropping it leaves the queue, or records the admitted bytes in the reservation.
struct QueuedReservation<'a> {
    reservation: &'a mut MemoryReservation,
    ticket: Ticket,
    added_bytes: i64,
}

impl MemoryPool {
    /// Creates a pool of `bytes`, which is unlimited if `bytes` is not positive.
    pub(crate) fn new(bytes: i64, clock: &Arc<dyn Clock>) -> Self {
        let shared = || Shared {
            size: bytes,
            used: Striped::default(),
            allowance: bytes / 2 / stripe_count() as i64,
            excess: AtomicI64::new(0),
            has_waiters: AtomicBool::new(false),
            waiters: Mutex::default(),
            clock: clock.clone(),
        };
        let pool = || BoundedPool {
            shared: Arc::new(shared()),
            accounts: Striped::default(),
        };
        Self((bytes > 0).then(|| Arc::new(pool())))
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether three quarters of the pool are used.
    pub(crate) fn is_scarce(&self) -> bool {
        self.0.as_ref().is_some_and(|pool| pool.shared.is_scarce())
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.0.as_ref().is_some_and(|pool| pool.shared.is_exhausted())
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.0.as_ref().is_some_and(|pool| pool.shared.has_waiters())
    }

    /// Returns the pool's usage, or `None` if it is unlimited.
    pub(crate) fn usage(&self) -> Option<PoolUsage> {
        let shared = &self.0.as_ref()?.shared;
        let waiters = shared.waiters.lock();
        let waiters_count = waiters.queue.len();
        let blocked_since = (waiters_count > 0).then_some(waiters.blocked_since);
        Some(PoolUsage {
            size: shared.size,
            used: shared.used_bytes(),
            waiters_count,
            blocked_for: blocked_since.map_or(Duration::ZERO, |since| shared.clock.monotonic().since(since)),
        })
    }

    /// Reserves `bytes` without waiting, for data that is already in memory.
    pub(crate) fn charge(&self, bytes: usize) -> MemoryReservation {
        let mut reservation = MemoryReservation {
            account: self.0.as_deref().map(BoundedPool::local_account),
            bytes: 0,
        };
        reservation.resize(bytes);
        reservation
    }

    /// Waits until the pool admits a reservation of `bytes`. Cancel safe.
    pub(crate) async fn reserve(&self, bytes: usize) -> MemoryReservation {
        let mut reservation = self.charge(0);
        reservation.grow_to(bytes).await;
        reservation
    }
}

impl MemoryReservation {
    /// Changes the reservation to `bytes` without waiting.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let change = to_signed(bytes) - self.bytes;
        let Some(account) = self.account.as_ref().filter(|_| change != 0) else {
            return;
        };
        self.bytes += change;
        account.add(change);
        if change < 0 && account.shared.has_waiters() {
            account.shared.admit(&mut account.shared.waiters.lock());
        }
    }

    /// Grows the reservation to `bytes` and returns `true`, unless the pool would then be scarce.
    pub(crate) fn try_grow_to(&mut self, bytes: usize) -> bool {
        let added_bytes = to_signed(bytes) - self.bytes;
        let is_available = self.account.as_ref().is_none_or(|account| {
            let shared = &account.shared;
            !shared.has_waiters() && !shared.is_using(shared.scarce_bytes().saturating_sub(added_bytes))
        });
        if is_available {
            self.resize(bytes);
        }
        is_available
    }

    /// Waits until the pool admits the growth of the reservation to `bytes`. Cancel safe.
    pub(crate) async fn grow_to(&mut self, bytes: usize) {
        let must_wait = |account: &&Arc<Account>| account.shared.has_waiters() || account.shared.is_exhausted();
        let Some(account) = self.account.as_ref().filter(must_wait) else {
            return self.resize(bytes);
        };
        let added_bytes = (to_signed(bytes) - self.bytes).max(0);
        let (admitted, admission) = oneshot::channel();
        let ticket = account.shared.enqueue(Waiter {
            account: account.clone(),
            held_bytes: self.bytes,
            added_bytes,
            admitted,
        });
        let _queued = QueuedReservation {
            reservation: self,
            ticket,
            added_bytes,
        };
        // The sender is dropped only after the admission.
        let _ = admission.await;
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Drop for QueuedReservation<'_> {
    fn drop(&mut self) {
        let Some(account) = &self.reservation.account else {
            return;
        };
        let mut waiters = account.shared.waiters.lock();
        match waiters.queue.remove(self.ticket) {
            Some(waiter) => {
                waiters.held_bytes -= waiter.held_bytes;
                account.shared.admit(&mut waiters);
            }
            None => self.reservation.bytes += self.added_bytes,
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
    fn scarce_bytes(&self) -> i64 {
        self.size - self.size / 4
    }

    fn is_scarce(&self) -> bool {
        self.is_using(self.scarce_bytes())
    }

    fn is_exhausted(&self) -> bool {
        self.is_using(self.size)
    }

    /// Returns whether at least `bytes` are used.
    fn is_using(&self, bytes: i64) -> bool {
        self.excess.load(Ordering::SeqCst) + self.size / 2 >= bytes && self.used_bytes() >= bytes
    }

    fn used_bytes(&self) -> i64 {
        self.used.iter().map(|used| used.0.load(Ordering::SeqCst)).sum()
    }

    fn has_waiters(&self) -> bool {
        self.has_waiters.load(Ordering::SeqCst)
    }

    fn enqueue(&self, waiter: Waiter) -> Ticket {
        let mut waiters = self.waiters.lock();
        if !self.has_waiters.swap(true, Ordering::SeqCst) {
            waiters.blocked_since = self.clock.monotonic();
        }
        waiters.held_bytes += waiter.held_bytes;
        let ticket = waiters.queue.push(waiter.added_bytes.unsigned_abs(), waiter);
        self.admit(&mut waiters);
        ticket
    }

    /// Admits waiters while memory is left, or while the reservations that do not wait hold at most an eighth of the pool.
    fn admit(&self, waiters: &mut Waiters) {
        while (!self.is_exhausted() || self.used_bytes() - waiters.held_bytes <= self.size / 8)
            && let Some(waiter) = waiters.queue.pop()
        {
            waiters.held_bytes -= waiter.held_bytes;
            waiters.blocked_since = self.clock.monotonic();
            waiter.account.add(waiter.added_bytes);
            // A waiter that was just cancelled still finds that it has left the queue, and releases the bytes.
            let _ = waiter.admitted.send(());
        }
        self.has_waiters.store(!waiters.queue.is_empty(), Ordering::SeqCst);
    }
}

fn to_signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use klamm_io::SystemClock;

    use super::*;

    fn new_pool(bytes: i64) -> MemoryPool {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        MemoryPool::new(bytes, &clock)
    }

    fn poll<T>(reserving: impl Future<Output = T>) -> Option<T> {
        let reserving = pin!(reserving);
        match reserving.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reservation) => Some(reservation),
            Poll::Pending => None,
        }
    }

    fn used(pool: &MemoryPool) -> i64 {
        pool.usage().unwrap().used
    }

    #[test]
    fn a_reservation_may_exceed_the_remaining_memory() {
        let pool = new_pool(100);
        let first = poll(pool.reserve(99)).unwrap();
        let mut second = poll(pool.reserve(99)).unwrap();
        assert!(poll(pool.reserve(1)).is_none());
        second.resize(149);
        drop(first);
        assert!(poll(pool.reserve(1)).is_none());
        assert_eq!(used(&pool), 149);
        drop(second);
        assert!(poll(pool.reserve(100)).is_some());
    }

    #[test]
    fn an_unlimited_pool_never_blocks() {
        for bytes in [-1, 0] {
            let pool = new_pool(bytes);
            let reservation = [poll(pool.reserve(usize::MAX)), poll(pool.reserve(usize::MAX))];
            assert!(reservation.iter().all(Option::is_some) && !pool.is_bounded());
        }
    }

    #[test]
    fn reservations_within_an_allowance_count_toward_the_limit() {
        let pool = new_pool(1 << 20);
        let small = std::thread::scope(|scope| scope.spawn(|| pool.charge(1)).join().unwrap());
        assert_eq!(pool.0.as_ref().unwrap().shared.excess.load(Ordering::SeqCst), 0);
        let _rest = pool.charge((1 << 20) - 1);
        let mut waiting = pin!(pool.reserve(1));
        assert!(poll(waiting.as_mut()).is_none());
        drop(small);
        assert!(poll(waiting).is_some());
    }

    #[test]
    fn optional_growth_leaves_a_quarter_of_the_pool() {
        let pool = new_pool(100);
        let mut reservation = pool.charge(10);
        assert!(reservation.try_grow_to(74));
        assert!(!reservation.try_grow_to(75));
        assert_eq!(used(&pool), 74);
    }

    #[test]
    fn one_waiter_continues_if_the_waiters_hold_all_memory() {
        let pool = new_pool(100);
        let mut first = pool.charge(60);
        let mut second = pool.charge(60);
        let mut first_growth = pin!(first.grow_to(90));
        let mut second_growth = pin!(second.grow_to(90));
        assert!(poll(first_growth.as_mut()).is_none());
        let growths = [poll(second_growth.as_mut()), poll(first_growth.as_mut())];
        assert_eq!(growths.iter().flatten().count(), 1);
        assert_eq!(used(&pool), 150);
    }

    #[test]
    fn a_waiter_that_is_cancelled_after_its_admission_releases_the_memory() {
        let pool = new_pool(100);
        let all = pool.charge(100);
        let mut waiting = Box::pin(pool.reserve(30));
        assert!(poll(waiting.as_mut()).is_none());
        drop(all);
        assert_eq!(used(&pool), 30);
        drop(waiting);
        assert_eq!(used(&pool), 0);
    }

    #[test]
    fn concurrent_reservations_lose_no_memory_and_no_wakeup() {
        let pool = &new_pool(10_000);
        std::thread::scope(|scope| {
            for bytes in [1, 5_000, 9_999, 20_000] {
                scope.spawn(move || {
                    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                    for _ in 0..5000 {
                        let mut reservation = runtime.block_on(pool.reserve(bytes));
                        runtime.block_on(reservation.grow_to(2 * bytes));
                    }
                });
            }
        });
        assert_eq!(used(pool), 0);
        assert_eq!(pool.0.as_ref().unwrap().shared.excess.load(Ordering::SeqCst), 0);
    }
}
