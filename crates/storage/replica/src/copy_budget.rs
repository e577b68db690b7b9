//! A token bucket that spreads a broker's throttled fetches evenly over time.
//!
//! A fetcher reserves its bytes before it fetches, and waits until the rate has covered all earlier reservations. The
//! fetchers therefore take turns, and a change of the rate applies to those that are already waiting.

use std::time::Duration;

use klamm_io::Monotonic;

#[derive(Debug)]
pub(crate) struct CopyBudget {
    /// The limit in bytes per second.
    rate: u64,
    /// The longest wait of a reservation. Like Kafka's throttle, the budget forgets traffic after one quota period.
    wait_max: Duration,
    /// The total of the bytes that were reserved or transferred.
    charged: f64,
    /// The total of the bytes that the rate has allowed.
    allowed: f64,
    updated_at: Monotonic,
}

#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) bytes: u64,
    /// The total that was charged before this reservation.
    preceding: f64,
    deadline: Monotonic,
}

impl CopyBudget {
    pub(crate) fn new(wait_max: Duration) -> Self {
        Self {
            rate: u64::MAX,
            wait_max,
            charged: 0.0,
            allowed: 0.0,
            updated_at: Monotonic::default(),
        }
    }

    /// Sets the rate in bytes per second. `None` removes the limit.
    pub(crate) fn set_rate(&mut self, rate: Option<u64>) {
        self.rate = rate.unwrap_or(u64::MAX);
        if rate.is_none() {
            self.allowed = self.charged;
        }
    }

    /// Returns the bytes that the rate allows in `time`.
    pub(crate) fn bytes_in(&self, time: Duration) -> f64 {
        self.rate as f64 * time.as_secs_f64()
    }

    /// Counts bytes that have no reservation.
    pub(crate) fn charge(&mut self, bytes: u64, now: Monotonic) {
        self.update(now);
        self.charged += bytes as f64;
    }

    pub(crate) fn reserve(&mut self, bytes: u64, now: Monotonic) -> Reservation {
        let preceding = self.charged;
        self.charge(bytes, now);
        Reservation {
            bytes,
            preceding,
            deadline: now.plus(self.wait_max),
        }
    }

    /// Returns how long the reservation must still wait at the current rate, or `None` if it may be used.
    pub(crate) fn wait_time(&mut self, reservation: &Reservation, now: Monotonic) -> Option<Duration> {
        self.update(now);
        if now >= reservation.deadline {
            self.allowed = self.allowed.max(reservation.preceding);
        }
        let missing = reservation.preceding - self.allowed;
        (missing >= 1.0).then(|| {
            let time = Duration::try_from_secs_f64(missing / self.rate as f64).unwrap_or(Duration::MAX);
            time.min(reservation.deadline.since(now))
        })
    }

    /// Replaces the reserved bytes with the bytes that were transferred.
    pub(crate) fn settle(&mut self, reservation: &Reservation, bytes: u64) {
        self.charged += bytes.saturating_sub(reservation.bytes) as f64;
        self.allowed += reservation.bytes.saturating_sub(bytes) as f64;
    }

    fn update(&mut self, now: Monotonic) {
        let allowed = self.allowed + self.bytes_in(now.since(self.updated_at));
        self.allowed = allowed.min(self.charged + self.bytes_in(BURST));
        self.updated_at = self.updated_at.max(now);
    }
}

/// The longest time for which unused bytes accumulate. It compensates for timers that fire late.
const BURST: Duration = Duration::from_millis(4);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Monotonic {
        Monotonic(ms * 1_000_000)
    }

    /// Returns a budget of one byte per millisecond.
    fn budget() -> CopyBudget {
        let mut budget = CopyBudget::new(Duration::from_secs(11));
        budget.set_rate(Some(1000));
        budget
    }

    fn wait_ms(budget: &mut CopyBudget, reservation: &Reservation, ms: u64) -> Option<u128> {
        budget.wait_time(reservation, at(ms)).map(|time| time.as_millis())
    }

    #[test]
    fn reservations_take_turns_and_an_idle_time_allows_no_burst() {
        let mut budget = budget();
        let reservations = [(); 3].map(|()| budget.reserve(500, at(60_000)));
        let waits = reservations.map(|reservation| wait_ms(&mut budget, &reservation, 60_000));
        assert_eq!(waits, [None, Some(496), Some(996)]);
    }

    #[test]
    fn the_transferred_bytes_replace_the_reserved_bytes() {
        for (bytes, expected) in [(0, None), (250, Some(250)), (2000, Some(2000))] {
            let mut budget = budget();
            let first = budget.reserve(500, at(0));
            budget.settle(&first, bytes);
            let second = budget.reserve(500, at(0));
            assert_eq!(wait_ms(&mut budget, &second, 0), expected);
        }
    }

    #[test]
    fn a_new_rate_applies_to_a_waiting_reservation() {
        let mut budget = budget();
        budget.charge(8000, at(0));
        let reservation = budget.reserve(500, at(0));
        for (rate, expected) in [(Some(4000), Some(2000)), (Some(0), Some(11_000)), (None, None)] {
            budget.set_rate(rate);
            assert_eq!(wait_ms(&mut budget, &reservation, 0), expected);
        }
    }

    #[test]
    fn excess_traffic_is_forgotten_after_the_quota_period() {
        let mut budget = budget();
        budget.charge(1 << 40, at(0));
        let first = budget.reserve(500, at(0));
        assert_eq!(wait_ms(&mut budget, &first, 10_000), Some(1000));
        assert_eq!(wait_ms(&mut budget, &first, 11_000), None);
        let second = budget.reserve(500, at(11_000));
        assert_eq!(wait_ms(&mut budget, &second, 11_000), Some(500));
    }
}
