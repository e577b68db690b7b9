//! The event loop of a network thread. In each iteration, called a turn, the thread polls its sockets, handles the received
//! requests, and pauses briefly if CPU time is scarce.
//!
//! Pausing works like interrupt coalescing ([`crate::poll_coalescing`]). A request that benefits from batching waits for
//! the end of the turn, when all requests that arrived with it have been processed. One task per thread, the turn driver,
//! both pauses the thread and ends its turns. Tasks are polled in the order in which they were woken, so the driver runs
//! when the turn is over.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::idle_clock::IdleClock;
use crate::metrics::{Counter, Metric};
use crate::platform::count_preemptions;
use crate::poll_coalescing::{Contention, WINDOW_MIN, Window};
use crate::real::thread::{cpu_time, now, sleep};

thread_local! {
    static TURNS: Turns = Turns::default();
}

/// The per-thread turn state.
#[derive(Debug, Default)]
struct Turns {
    /// Whether the thread has a turn driver task. Without a driver, turns never end.
    has_driver: Cell<bool>,
    /// The tasks that wait for the end of the turn, at most one per connection.
    waiting: RefCell<Vec<Waker>>,
    driver: RefCell<Option<Waker>>,
    /// Whether the driver has work to do.
    is_notified: Cell<bool>,
    /// The number of times that data arrived on any connection during the current measurement window.
    arrivals: Cell<u32>,
    connections: Cell<u32>,
    window: Cell<u32>,
    /// The start of the window, and the thread's CPU time at that point if it was measured.
    started_at: Cell<Option<(Instant, Option<Duration>)>>,
    pause: Cell<Duration>,
    contention: Cell<Contention>,
    /// The time of the last replication request on this thread.
    replicated_at: Cell<Option<Instant>>,
}

/// Reports the activity of one connection to its network thread.
#[derive(Debug, Default)]
pub struct ArrivalTracker {
    /// The last measurement window in which this connection received bytes.
    window: u32,
}

impl ArrivalTracker {
    /// Records that bytes arrived.
    pub fn record_arrival(&mut self) {
        TURNS.with(|turns| {
            if !turns.has_driver.get() {
                return;
            }
            turns.arrivals.set(turns.arrivals.get().saturating_add(1));
            if mem::replace(&mut self.window, turns.window.get()) != self.window {
                turns.connections.set(turns.connections.get().saturating_add(1));
            }
        });
    }
}

/// Records a replication request on the calling thread, which disables pausing for a while. Otherwise every
/// acknowledgement that waits for the follower would also wait for the thread's pauses.
pub fn record_replication() {
    TURNS.with(|turns| {
        if turns.has_driver.get() {
            turns.replicated_at.set(Some(now()));
            turns.pause.set(Duration::ZERO);
        }
    });
}

/// The time and the number of requests that a connection has used since it last yielded its thread to other connections.
#[derive(Debug, Default)]
pub struct TurnBudget {
    /// The time of the first budget check.
    started_at: Option<Instant>,
    requests: u32,
}

impl TurnBudget {
    /// Returns whether the connection has used up its budget and must yield to other connections. If so, the budget is
    /// reset. Call this method after each request that was read together with other requests.
    pub fn is_exhausted(&mut self) -> bool {
        self.requests += 1;
        // Measure real time only on a thread with a turn driver, because a simulation must not depend on the speed of the
        // machine.
        let is_measured = TURNS.with(|turns| turns.has_driver.get());
        let is_out_of_time = is_measured && {
            let now = now();
            now.saturating_duration_since(*self.started_at.get_or_insert(now)) >= BUDGET_TIME_MAX
        };
        let is_exhausted = is_out_of_time || self.requests >= BUDGET_REQUESTS_MAX;
        if is_exhausted {
            *self = Self::default();
        }
        is_exhausted
    }
}

/// Waits until all requests that arrived in the current turn have been processed. On a thread without a driver, it only
/// yields once.
pub async fn end_of_turn() {
    if !TURNS.with(|turns| turns.has_driver.get()) {
        return tokio::task::yield_now().await;
    }
    wait_until_woken(|waker| {
        TURNS.with(|turns| {
            turns.waiting.borrow_mut().push(waker.clone());
            turns.notify_driver();
        });
    })
    .await;
}

/// Runs the driver, which ends the turns of the current thread. Requires a single-threaded runtime that polls tasks in
/// wake order.
pub(crate) async fn run_turn_driver(pauses: Counter, idle: Arc<IdleClock>) {
    let _guard = DriverGuard::new();
    loop {
        poll_fn(|context| TURNS.with(|turns| turns.poll_notified(context.waker()))).await;
        loop {
            let is_waking = TURNS.with(Turns::wake_waiting);
            let pause = TURNS.with(|turns| turns.pause.get());
            if pause.is_zero() {
                break;
            }
            if is_waking {
                // Requeue the driver behind the tasks that it just woke.
                wait_until_woken(Waker::wake_by_ref).await;
                continue;
            }
            idle.set_idle(true);
            sleep(pause);
            idle.set_idle(false);
            pauses.add(1);
            TURNS.with(Turns::update_pause);
            // Yield until the runtime has polled the sockets.
            tokio::task::yield_now().await;
        }
        TURNS.with(|turns| turns.is_notified.set(false));
    }
}

/// Updates the pause duration, and wakes the driver if a pause is due. A thread with a driver must call this when it
/// becomes idle.
pub(crate) fn on_idle() {
    TURNS.with(|turns| {
        turns.update_pause();
        if !turns.pause.get().is_zero() {
            turns.notify_driver();
        }
    });
}

impl Turns {
    fn notify_driver(&self) {
        if !self.is_notified.replace(true)
            && let Some(driver) = self.driver.borrow_mut().take()
        {
            driver.wake();
        }
    }

    fn poll_notified(&self, driver: &Waker) -> Poll<()> {
        if self.is_notified.get() {
            return Poll::Ready(());
        }
        *self.driver.borrow_mut() = Some(driver.clone());
        Poll::Pending
    }

    /// Wakes the tasks that wait for the end of the turn. Returns whether any task was waiting.
    fn wake_waiting(&self) -> bool {
        let mut waiting = self.waiting.borrow_mut();
        let is_waiting = !waiting.is_empty();
        waiting.drain(..).for_each(Waker::wake);
        is_waiting
    }

    /// Recomputes the pause duration and starts a new window, if the current window is long enough.
    fn update_pause(&self) {
        let now = now();
        let elapsed = self
            .started_at
            .get()
            .map(|(started_at, _)| now.saturating_duration_since(started_at));
        if elapsed.is_some_and(|elapsed| elapsed < WINDOW_MIN) {
            return;
        }
        let replicated_at = self.replicated_at.get();
        let replicates = replicated_at.is_some_and(|at| now.saturating_duration_since(at) < REPLICATION_IDLE_TIME);
        let is_pausing = !self.pause.get().is_zero();
        let mut window = Window {
            elapsed: elapsed.unwrap_or_default(),
            busy: elapsed.unwrap_or_default(),
            arrivals: self.arrivals.take(),
            connections: self.connections.take(),
        };
        let mut contention = self.contention.get();
        contention.record(window.elapsed, count_preemptions);
        self.contention.set(contention);
        // Reading the CPU time is a system call, so skip it if not even a fully busy thread would pause.
        let cpu_time = (!replicates && contention.is_contended() && !window.pause(true).is_zero()).then(cpu_time);
        let before = self.started_at.get().and_then(|(_, before)| before);
        window.busy = cpu_time
            .zip(before)
            .map_or(Duration::ZERO, |(after, before)| after.saturating_sub(before));
        self.pause.set(window.pause(is_pausing));
        self.started_at.set(Some((now, cpu_time)));
        self.window.set(self.window.get().wrapping_add(1));
    }
}

/// A guard that marks the thread as having a driver. Dropping it wakes the waiting tasks, because the thread is about
/// to stop.
struct DriverGuard;

impl DriverGuard {
    fn new() -> Self {
        TURNS.with(|turns| turns.has_driver.set(true));
        Self
    }
}

impl Drop for DriverGuard {
    fn drop(&mut self) {
        // The thread-local is already destroyed if the thread is exiting, in which case no task is waiting.
        let _ = TURNS.try_with(|turns| {
            turns.has_driver.set(false);
            turns.wake_waiting();
        });
    }
}

/// Passes the task's waker to `register`, and returns when the task is polled again.
async fn wait_until_woken(register: impl Fn(&Waker)) {
    let mut is_registered = false;
    poll_fn(|context| {
        if mem::replace(&mut is_registered, true) {
            return Poll::Ready(());
        }
        register(context.waker());
        Poll::Pending
    })
    .await;
}

/// The maximum time that a connection may run before it yields. It is long compared with the socket poll that follows a
/// yield, but too short for other clients to notice.
const BUDGET_TIME_MAX: Duration = Duration::from_micros(300);
const BUDGET_REQUESTS_MAX: u32 = 64;

/// How long pausing stays disabled after a replication request. A caught-up follower fetches twice a second.
const REPLICATION_IDLE_TIME: Duration = Duration::from_secs(2);

pub(crate) static PAUSES: Metric = Metric {
    name: "klamm_network_thread_rests_total",
    mbean: None,
    help: "Pauses of busy network threads between two socket polls",
};
