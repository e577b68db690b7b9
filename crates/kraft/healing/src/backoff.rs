//! The time for which a disk, a follower or a broker must be stable before its remedy ends.

use std::time::Duration;

/// A period of `BASE_SECONDS` that doubles with each incident, up to eight times. A long stable time resets it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff<const BASE_SECONDS: u64> {
    incidents: u32,
    /// The last time at which the symptom was present, or `None` before the first incident.
    unstable_at: Option<Duration>,
}

impl<const BASE_SECONDS: u64> Backoff<BASE_SECONDS> {
    pub(crate) const BASE: Duration = Duration::from_secs(BASE_SECONDS);

    pub(crate) fn start_incident(&mut self, now: Duration) {
        let is_recurrence = self.was_unstable_within(Self::BASE * MEMORY_FACTOR, now);
        self.incidents = if is_recurrence {
            self.incidents.saturating_add(1)
        } else {
            1
        };
        self.unstable_at = Some(now);
    }

    /// Restarts the period, because the symptom of the last incident persists.
    pub(crate) fn extend(&mut self, now: Duration) {
        assert!(self.incidents > 0, "a backoff must start with an incident");
        self.unstable_at = Some(now);
    }

    pub(crate) fn incidents(&self) -> u32 {
        self.incidents
    }

    pub(crate) fn period(&self) -> Duration {
        Self::BASE * (1 << self.incidents.saturating_sub(1).min(DOUBLINGS_MAX))
    }

    pub(crate) fn is_running(&self, now: Duration) -> bool {
        self.was_unstable_within(self.period(), now)
    }

    pub(crate) fn was_unstable_within(&self, period: Duration, now: Duration) -> bool {
        self.unstable_at.is_some_and(|at| now < at + period)
    }
}

const DOUBLINGS_MAX: u32 = 3;
/// The number of stable base periods after which earlier incidents no longer count.
const MEMORY_FACTOR: u32 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_doubles_up_to_a_limit_and_resets_after_a_stable_time() {
        let mut backoff = Backoff::<10>::default();
        assert!(!backoff.is_running(Duration::ZERO));
        for (at, period) in [(0, 10), (100, 20), (200, 40), (300, 80), (939, 80), (1579, 10)] {
            backoff.start_incident(Duration::from_secs(at));
            let is_running = [period - 1, period].map(|after| backoff.is_running(Duration::from_secs(at + after)));
            assert_eq!(is_running, [true, false], "{at}");
        }
    }
}
