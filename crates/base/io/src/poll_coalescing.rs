//! Decides whether and how long a network thread pauses between two socket polls.
//!
//! A thread that polls as soon as it is idle finds only one or two requests, and pays a sleep, a wakeup, a poll and a log
//! write for them. Under load this overhead exceeds the cost of the requests, and takes CPU time from clients on the same
//! machine. Network cards solve the same problem with interrupt coalescing, which delays an interrupt briefly to batch many
//! events. In the same way, the thread pauses only if the pause batches many requests, is too short for clients to notice,
//! and gives its core to another thread. A thread that has a core to itself never pauses.

use std::time::Duration;

/// The activity of a thread during one measurement window.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Window {
    pub(crate) elapsed: Duration,
    /// The CPU time used.
    pub(crate) busy: Duration,
    /// The number of times that data arrived on any of the thread's connections.
    pub(crate) arrivals: u32,
    /// The number of connections that received bytes.
    pub(crate) connections: u32,
}

impl Window {
    /// Returns how long to pause between polls. Returns zero if clients would notice the pause or too few requests would be
    /// batched.
    ///
    /// Only a busy thread pauses. The pause delays a closed-loop client by a fraction of that client's request interval.
    /// Pausing reduces the thread's load, so the thresholds for pausing are halved while `is_pausing` is set (hysteresis).
    pub(crate) fn pause(&self, is_pausing: bool) -> Duration {
        let hysteresis = if is_pausing { 2 } else { 1 };
        let Some(between_requests) = (self.elapsed * self.connections).checked_div(self.arrivals) else {
            return Duration::ZERO;
        };
        let pause = (between_requests / PAUSE_DIVISOR).min(PAUSE_MAX);
        let is_busy = self.busy * BUSY_DIVISOR * hysteresis >= self.elapsed;
        let batches_enough = pause * self.arrivals * hysteresis >= self.elapsed * BATCHED_REQUESTS_MIN;
        if is_busy && batches_enough {
            pause
        } else {
            Duration::ZERO
        }
    }
}

/// Detects whether other threads compete for a thread's core. The kernel preempts a thread only to run another one, for which
/// it has usually found no idle core.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contention {
    /// The time since the thread's count of preemptions was `preemptions`.
    elapsed: Duration,
    preemptions: u64,
    is_contended: bool,
}

impl Contention {
    /// Records the end of a window. `count_preemptions` returns the thread's total, and is called only once in a period.
    pub(crate) fn record(&mut self, window: Duration, count_preemptions: impl FnOnce() -> u64) {
        self.elapsed += window;
        if self.elapsed < CONTENTION_PERIOD {
            return;
        }
        let preemptions = count_preemptions();
        let added = u32::try_from(preemptions.saturating_sub(self.preemptions)).unwrap_or(u32::MAX);
        *self = Self {
            elapsed: Duration::ZERO,
            preemptions,
            is_contended: PREEMPTION_INTERVAL_MAX * added >= self.elapsed,
        };
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.is_contended
    }
}

const CONTENTION_PERIOD: Duration = Duration::from_millis(50);
/// The kernel's own threads preempt a thread less often than this.
const PREEMPTION_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// The minimum length of a measurement window.
pub(crate) const WINDOW_MIN: Duration = Duration::from_millis(2);
/// A pause lasts `1 / PAUSE_DIVISOR` of the interval between two requests on a connection.
const PAUSE_DIVISOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_micros(400);
/// A thread must be busy for `1 / BUSY_DIVISOR` of the time to start pausing.
const BUSY_DIVISOR: u32 = 3;
/// The minimum number of requests that must be expected during a pause.
const BATCHED_REQUESTS_MIN: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn window(busy_us: u64, arrivals: u32, connections: u32) -> Window {
        Window {
            elapsed: Duration::from_millis(2),
            busy: Duration::from_micros(busy_us),
            arrivals,
            connections,
        }
    }

    #[test]
    fn a_busy_thread_with_many_connections_pauses_for_a_third_of_the_request_interval() {
        // The thread has 50 connections, each of which sends one request every 0.9 ms.
        let pause = window(800, 111, 50).pause(false);
        assert_eq!(pause.as_micros(), 300);
        // If each connection sends one request every 1.8 ms, the pause reaches its maximum.
        assert_eq!(window(800, 111, 100).pause(false), PAUSE_MAX);
    }

    #[test]
    fn a_thread_with_few_connections_never_pauses() {
        for connections in 1..12 {
            // The thread does not pause, even though it is busy for the whole measurement window.
            assert_eq!(
                window(2000, 200, connections).pause(false),
                Duration::ZERO,
                "{connections}"
            );
        }
        for connections in 1..6 {
            assert_eq!(
                window(2000, 200, connections).pause(true),
                Duration::ZERO,
                "{connections}"
            );
        }
    }

    #[test]
    fn a_core_is_contended_only_while_its_thread_is_preempted_frequently() {
        let mut contention = Contention::default();
        for (elapsed_ms, preemptions, expected) in [
            (50, 4, false),
            (50, 9, true),
            (2, 9, true),
            (48, 10, false),
            (60_000, 1000, false),
        ] {
            contention.record(Duration::from_millis(elapsed_ms), || preemptions);
            assert_eq!(contention.is_contended(), expected, "{elapsed_ms} ms, {preemptions}");
        }
    }

    #[test]
    fn a_lightly_loaded_thread_polls_immediately() {
        assert_eq!(window(600, 60, 60).pause(false), Duration::ZERO);
        assert_eq!(window(20, 2, 2).pause(false), Duration::ZERO);
        assert_eq!(window(0, 0, 0).pause(true), Duration::ZERO);
        assert_eq!(Window::default().pause(true), Duration::ZERO);
    }

    #[test]
    fn a_pausing_thread_keeps_pausing_at_a_lower_load() {
        let window = window(400, 60, 60);
        assert_eq!(window.pause(false), Duration::ZERO);
        assert_eq!(window.pause(true), PAUSE_MAX);
        let fewer = Window {
            arrivals: 9,
            connections: 9,
            ..window
        };
        assert_eq!(fewer.pause(true), Duration::ZERO);
    }
}
