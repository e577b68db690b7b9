//! Limits the connection creation rate, like the windowed `Rate` that Kafka's `ConnectionQuotas` uses.
//!
//! The rate is the total of all samples divided by the time that the samples span. That time is taken to be at least
//! `quota.window.num` minus one windows. After a quiet period, a node therefore accepts a burst of connections before it
//! throttles. The burst size is the rate limit multiplied by that minimum time.

use std::time::Duration;

use klamm_io::{Monotonic, Samples};

/// Counts connections in `quota.window.num` windows of `quota.window.size.seconds`.
#[derive(Debug)]
pub(crate) struct ConnectionRate(Samples);

impl ConnectionRate {
    pub(crate) fn new(windows_max: usize, window: Duration) -> Self {
        Self(Samples::new(u32::try_from(windows_max).unwrap_or(u32::MAX), window))
    }

    /// Counts a connection that arrived at `now`. Returns how long the connection must wait for the rate to fall to
    /// `per_second_max`. The wait is at most one window.
    pub(crate) fn record(&mut self, now: Monotonic, per_second_max: u32) -> Duration {
        self.0.add(now, 1);
        self.throttle_time(now, per_second_max, 0)
    }

    /// Like [`ConnectionRate::record`], but does not count a connection that would be throttled.
    pub(crate) fn try_record(&mut self, now: Monotonic, per_second_max: u32) -> Duration {
        let wait = self.throttle_time(now, per_second_max, 1);
        if wait.is_zero() {
            self.0.add(now, 1);
        }
        wait
    }

    /// Returns the number of recent connections.
    pub(crate) fn count(&mut self, now: Monotonic) -> u64 {
        self.0.total(now).0
    }

    fn throttle_time(&mut self, now: Monotonic, per_second_max: u32, additional: u64) -> Duration {
        let (count, elapsed) = self.0.total(now);
        let window = self.0.window();
        let span = self.span(elapsed).as_secs_f64();
        let limit = f64::from(per_second_max);
        let rate = (count + additional) as f64 / span;
        if rate <= limit {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64((rate - limit) / limit * span)
            .unwrap_or(window)
            .min(window)
    }

    /// Returns the time spanned by the samples, the oldest of which started `elapsed` ago.
    fn span(&self, elapsed: Duration) -> Duration {
        let window = self.0.window();
        let full = u32::try_from(elapsed.as_nanos() / window.as_nanos().max(1)).unwrap_or(u32::MAX);
        elapsed + window * (self.0.windows_max() - 1).saturating_sub(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Monotonic {
        Monotonic(ms * 1_000_000)
    }

    #[test]
    fn a_burst_is_accepted_and_then_the_limit_applies() {
        let mut rate = ConnectionRate::new(11, SECOND);
        // The rate is measured over at least ten seconds, so a limit of 10 per second allows a burst of 100 connections.
        for _ in 0..100 {
            assert_eq!(rate.record(at(0), 10), Duration::ZERO);
        }
        assert_eq!(rate.record(at(0), 10), Duration::from_millis(100));
        assert_eq!(rate.record(at(0), 10), Duration::from_millis(200));
        assert_eq!(rate.record(at(11_000), 10), Duration::ZERO);
    }

    #[test]
    fn the_throttle_time_is_at_most_one_window() {
        let mut rate = ConnectionRate::new(11, SECOND);
        let mut longest = Duration::ZERO;
        for _ in 0..1000 {
            longest = rate.record(at(5), 1).max(longest);
        }
        assert_eq!(longest, SECOND);
        assert_eq!(ConnectionRate::new(11, SECOND).record(at(0), 0), SECOND);
    }

    #[test]
    fn a_steady_stream_below_the_limit_never_waits() {
        let mut rate = ConnectionRate::new(11, SECOND);
        for n in 0..10_000 {
            assert_eq!(rate.record(at(n * 105), 10), Duration::ZERO, "{n}");
        }
    }
}
