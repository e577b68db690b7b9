//! The timers and signals that interrupt a connection's waits: shutdown, eviction, the idle timeout and the quiet interval.

use std::future::{Pending, pending};
use std::pin::{Pin, pin};
use std::time::Duration;

use klamm_io::{Progress, Tasks, TurnBudget, WakeGated, time};

use super::close_reason::CloseReason;
use crate::quota::ConnectionActivity;

/// The timers and signals that interrupt a wait for the peer: shutdown, and `connections.max.idle.ms` without traffic in
/// either direction.
pub(super) struct Deadlines<'a, F> {
    /// The connection's progress indicator, which is updated whenever bytes are sent or received.
    pub(super) progress: &'a Progress,
    pub(super) closing: Pin<&'a mut F>,
    pub(super) turn: TurnBudget,
    pub(super) quiet: QuietTimer<'a>,
}

/// Detects when a connection has been quiet long enough to release its buffers.
pub(super) struct QuietTimer<'a> {
    pub(super) timer: WakeGated<Pin<&'a mut time::Timeout<Pending<()>>>>,
    /// Whether no data has arrived since the timer was set.
    pub(super) is_silent: bool,
}

impl QuietTimer<'_> {
    /// Completes when no data has arrived for one to two times [`QUIET_INTERVAL`]. Cancel safe.
    pub(super) async fn elapsed(&mut self) {
        loop {
            let _ = (&mut self.timer).await;
            self.timer
                .modify(|timer| timer.set(time::timeout(QUIET_INTERVAL, pending())));
            if std::mem::replace(&mut self.is_silent, true) {
                return;
            }
        }
    }
}

/// Completes on shutdown, on eviction, or when the connection has made no `progress` for `idle_max`. The idle timeout may
/// fire up to 25% late, because progress does not reset a timer. Instead, a single timer checks for progress each time it
/// fires.
pub(super) async fn wait_for_close(
    tasks: &Tasks,
    idle_max: Duration,
    progress: &Progress,
    activity: &ConnectionActivity,
) -> CloseReason {
    let mut excess = pin!(activity.evicted());
    let mut stopping = pin!(tasks.cancelled());
    let mut silent_quarters = 0;
    while silent_quarters < 4 {
        tokio::select! {
            biased;
            () = stopping.as_mut() => return CloseReason::Stopping,
            () = excess.as_mut() => return CloseReason::Evicted,
            () = time::sleep(idle_max / 4) => {}
        }
        silent_quarters = if progress.take() { 0 } else { silent_quarters + 1 };
    }
    CloseReason::Idle
}

/// A connection that is quiet for one to two of these intervals releases its buffers.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_millis(500);
