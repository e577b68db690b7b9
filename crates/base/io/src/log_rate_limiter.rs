//! Rate limiting for repetitive log messages.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Monotonic;

/// A rate limiter for one log message.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    /// The time until which the message is suppressed, in nanoseconds of the monotonic clock.
    suppressed_until: AtomicU64,
}

impl LogRateLimiter {
    pub const fn new() -> Self {
        Self {
            suppressed_until: AtomicU64::new(0),
        }
    }

    /// Returns whether to log the message now. Returns `true` at most once per [`Self::INTERVAL`].
    pub fn is_due(&self, now: Monotonic) -> bool {
        let until = self.suppressed_until.load(Ordering::Relaxed);
        let next = now.plus(Self::INTERVAL).0;
        // If several threads call concurrently, the atomic update succeeds for only one of them, so the message is logged
        // once.
        now.0 >= until
            && self
                .suppressed_until
                .compare_exchange(until, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    pub const INTERVAL: Duration = Duration::from_secs(30);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_logged_once_per_interval() {
        let limiter = LogRateLimiter::new();
        let start = Monotonic(5);
        assert!(limiter.is_due(start));
        assert!(!limiter.is_due(start));
        assert!(!limiter.is_due(start.plus(LogRateLimiter::INTERVAL / 2)));
        assert!(limiter.is_due(start.plus(LogRateLimiter::INTERVAL)));
        assert!(!limiter.is_due(start.plus(LogRateLimiter::INTERVAL * 3 / 2)));
    }
}
