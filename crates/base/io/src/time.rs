//! Timers. In the simulator, time is virtual and jumps to the next timer when no task can run.
//!
//! Timers have a resolution of one millisecond and never fire early.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::task::coop::{Unconstrained, unconstrained};
use tokio::time::{MissedTickBehavior, Sleep};

use crate::{Clock, Monotonic};

/// The error returned when a timeout expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl std::fmt::Display for Elapsed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("timed out")
    }
}

impl std::error::Error for Elapsed {}

impl From<Elapsed> for std::io::Error {
    fn from(_: Elapsed) -> Self {
        std::io::ErrorKind::TimedOut.into()
    }
}

pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Sleeps until `clock` reaches `deadline`. Returns immediately if the deadline has passed.
pub async fn sleep_until(clock: &dyn Clock, deadline: Monotonic) {
    let remaining = deadline.since(clock.monotonic());
    if !remaining.is_zero() {
        tokio::time::sleep(remaining).await;
    }
}

/// Fails with `Elapsed` if `future` does not complete within `duration`.
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout {
        future,
        duration,
        sleep: None,
    }
}

pin_project! {
    /// The future that [`timeout`] returns. It is written by hand because an `async fn` would store the inner future twice,
    /// once as its argument and once while awaiting it, which would increase the memory use of every connection.
    #[must_use = "futures do nothing unless polled"]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        duration: Duration,
        // The timer, created when the future first returns `Pending`. It is unconstrained, so that it fires even if the
        // future exhausts the task's cooperative scheduling budget.
        #[pin]
        sleep: Option<Unconstrained<Sleep>>,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        poll_timer(this.sleep, *this.duration, context).map(Err)
    }
}

/// Starts the timer if necessary. This is not generic, so that the hundreds of types of [`Timeout`] share it.
fn poll_timer(
    mut sleep: Pin<&mut Option<Unconstrained<Sleep>>>,
    duration: Duration,
    context: &mut Context<'_>,
) -> Poll<Elapsed> {
    if sleep.is_none() {
        sleep.set(Some(unconstrained(tokio::time::sleep(duration))));
    }
    match sleep.as_pin_mut() {
        Some(sleep) => sleep.poll(context).map(|()| Elapsed),
        None => Poll::Pending,
    }
}

/// A timer that ticks every `period`, starting after one period. A late tick delays the following ones instead of
/// causing a burst.
#[derive(Debug)]
pub struct Interval(tokio::time::Interval);

/// Creates an interval timer. A period below one millisecond is raised to one millisecond.
pub fn interval(period: Duration) -> Interval {
    let period = period.max(Duration::from_millis(1));
    let mut interval = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Interval(interval)
}

impl Interval {
    /// Waits for the next tick. Cancel safe.
    pub async fn tick(&mut self) {
        self.0.tick().await;
    }
}

/// Lets every other task that is ready run first, and then polls the sockets.
pub async fn yield_now() {
    tokio::task::yield_now().await;
}
