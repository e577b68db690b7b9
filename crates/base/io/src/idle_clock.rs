//! Measures how long a network thread waits for work.
//!
//! A thread is idle while it sleeps in its socket poll. A thread that is blocked in a disk write
//! uses no CPU but is not idle, which is why the idle time cannot be derived from the CPU time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::real::thread::now;
use crate::{Monotonic, RateWindow};

/// The idle time of one network thread.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct IdleTime {
    /// The idle time since the thread started.
    pub total: Duration,
    /// The idle fraction of the recent time, from 0 to 1.
    pub recent_ratio: f64,
}

/// Accumulates the idle time of one thread. Only that thread writes, so updates need no atomic read-modify-write.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct IdleClock {
    started_at: Instant,
    /// The lowest bit is set while the thread is idle. The other bits hold, in nanoseconds, the busy time so far while the
    /// thread is idle, and the idle time so far while it is busy. Both are constant until the next transition.
    state: AtomicU64,
    /// The time of the last transition in nanoseconds, and the bits of the `f64` load at that time.
    changed_at: AtomicU64,
    load: AtomicU64,
    window: RateWindow<1>,
}

impl IdleClock {
    pub(crate) fn new() -> Self {
        Self {
            started_at: now(),
            state: AtomicU64::new(0),
            changed_at: AtomicU64::new(0),
            load: AtomicU64::new(0),
            window: RateWindow::new(Monotonic(0)),
        }
    }

    /// Records that the thread stops or resumes working.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.set_idle_at(is_idle, self.elapsed());
    }

    pub(crate) fn read(&self) -> IdleTime {
        self.read_at(self.elapsed())
    }

    /// Returns a moving average of the thread's busy share, from 0 to 1. It is approximate during a transition.
    pub(crate) fn load(&self) -> f64 {
        self.load_at(self.elapsed())
    }

    fn load_at(&self, elapsed: Monotonic) -> f64 {
        let is_busy = self.state.load(Ordering::Relaxed) & 1 == 0;
        let previous = f64::from_bits(self.load.load(Ordering::Relaxed));
        let unchanged_ns = elapsed.0.saturating_sub(self.changed_at.load(Ordering::Relaxed));
        previous + (f64::from(u8::from(is_busy)) - previous) * (unchanged_ns as f64 / LOAD_WINDOW_NS).min(1.0)
    }

    fn set_idle_at(&self, is_idle: bool, elapsed: Monotonic) {
        let state = self.state.load(Ordering::Relaxed);
        if state & 1 != u64::from(is_idle) {
            self.load.store(self.load_at(elapsed).to_bits(), Ordering::Relaxed);
            self.changed_at.store(elapsed.0, Ordering::Relaxed);
            let complement = elapsed.0.saturating_sub(state >> 1);
            self.state
                .store((complement << 1) | u64::from(is_idle), Ordering::Relaxed);
        }
    }

    fn read_at(&self, elapsed: Monotonic) -> IdleTime {
        let state = self.state.load(Ordering::Relaxed);
        let idle_ns = if state & 1 == 1 {
            elapsed.0.saturating_sub(state >> 1)
        } else {
            state >> 1
        };
        let [idle_ns_per_second] = self.window.per_second(elapsed, [idle_ns]);
        IdleTime {
            total: Duration::from_nanos(idle_ns),
            recent_ratio: (idle_ns_per_second / 1e9).min(1.0),
        }
    }

    fn elapsed(&self) -> Monotonic {
        Monotonic(0).plus(now().saturating_duration_since(self.started_at))
    }
}

/// A thread that is busy or idle for this long has a load of 1 or 0.
const LOAD_WINDOW_NS: f64 = 500e6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_rises_while_the_thread_works_and_decays_while_it_waits() {
        let clock = IdleClock::new();
        let at = |ms: u64| Monotonic(ms * 1_000_000);
        assert_eq!([0, 250, 900].map(|ms| clock.load_at(at(ms))), [0.0, 0.5, 1.0]);
        clock.set_idle_at(true, at(1000));
        assert_eq!([1000, 1250, 1900].map(|ms| clock.load_at(at(ms))), [1.0, 0.5, 0.0]);
    }

    #[test]
    fn idle_time_includes_the_current_wait_and_stands_still_while_the_thread_works() {
        let clock = IdleClock::new();
        let at = |seconds: u64| Monotonic(seconds * 1_000_000_000);
        let check = |seconds: u64, total: u64, recent_ratio: f64| {
            let total = Duration::from_secs(total);
            assert_eq!(clock.read_at(at(seconds)), IdleTime { total, recent_ratio });
        };
        check(1, 0, 0.0);
        clock.set_idle_at(true, at(1));
        clock.set_idle_at(true, at(2));
        check(4, 3, 0.75);
        clock.set_idle_at(false, at(5));
        check(8, 4, 0.5);
        clock.set_idle_at(true, at(12));
        check(16, 8, 0.5);
    }
}
