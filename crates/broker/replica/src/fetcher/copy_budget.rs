//! A token bucket that spreads a broker's throttled fetches evenly over time.
//!
//! A fetcher takes a ticket, waits until the rate has covered all bytes that were charged before it, and is charged for the
//! response. The fetchers therefore take turns, and a leader that sends nothing does not delay other fetchers.

use std::time::Duration;

use klamm_io::Monotonic;

#[derive(Debug)]
pub struct CopyBudget {
    /// The limit in bytes per second.
    rate: u64,
    /// The longest wait of a ticket, after which the traffic before it is forgotten.
    wait_max: Duration,
    /// The total of the bytes that were transferred.
    charged: f64,
    /// The total of the bytes that the rate has allowed.
    allowed: f64,
    /// The total of the bytes that the rate would have allowed, but that were not used in time.
    unused: f64,
    updated_at: Monotonic,
}

#[derive(Debug)]
pub struct Ticket {
    /// The total that was charged before this ticket.
    preceding: f64,
    /// The total of the unused bytes when the fetch started.
    unused: f64,
    deadline: Monotonic,
}

impl CopyBudget {
    pub fn new(wait_max: Duration) -> Self {
        Self {
            rate: u64::MAX,
            wait_max,
            charged: 0.0,
            allowed: 0.0,
            unused: 0.0,
            updated_at: Monotonic::default(),
        }
    }

    /// Sets the rate in bytes per second. `None` removes the limit.
    pub fn set_rate(&mut self, rate: Option<u64>) {
        let previous = std::mem::replace(&mut self.rate, rate.unwrap_or(u64::MAX));
        if rate.is_none() {
            self.allowed = self.charged;
        }
        if self.rate != previous {
            // The total at a very high rate would leave no precision for a low rate.
            self.unused = 0.0;
        }
    }

    /// Returns the bytes that the rate allows in `time`.
    pub fn bytes_in(&self, time: Duration) -> f64 {
        self.rate as f64 * time.as_secs_f64()
    }

    /// Counts bytes that were fetched without a ticket.
    pub fn charge(&mut self, bytes: u64, now: Monotonic) {
        self.update(now);
        self.charged += bytes as f64;
    }

    pub fn ticket(&self, now: Monotonic) -> Ticket {
        Ticket {
            preceding: self.charged,
            unused: self.unused,
            deadline: now.plus(self.wait_max),
        }
    }

    /// Returns how long the ticket must still wait at the current rate, or `None` if its fetch starts now.
    pub fn wait_time(&mut self, ticket: &mut Ticket, now: Monotonic) -> Option<Duration> {
        self.update(now);
        ticket.unused = self.unused;
        if now >= ticket.deadline {
            self.allowed = self.allowed.max(ticket.preceding);
        }
        let missing = ticket.preceding - self.allowed;
        (missing >= 1.0).then(|| {
            let time = Duration::try_from_secs_f64(missing / self.rate as f64).unwrap_or(Duration::MAX);
            time.min(ticket.deadline.since(now))
        })
    }

    /// Counts the response to a ticket's fetch. The bytes that were unused during the fetch cover it first, so that a long
    /// round trip does not lower the rate.
    pub fn settle(&mut self, ticket: &Ticket, bytes: u64, now: Monotonic) {
        self.charge(bytes, now);
        let covered = (self.unused - ticket.unused).clamp(0.0, bytes as f64);
        self.unused -= covered;
        self.allowed += covered;
    }

    fn update(&mut self, now: Monotonic) {
        let allowed_max = self.charged + self.bytes_in(BURST);
        let allowed = self.allowed.min(allowed_max) + self.bytes_in(now.since(self.updated_at));
        self.allowed = allowed.min(allowed_max);
        self.unused += allowed - self.allowed;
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

    fn wait_ms(budget: &mut CopyBudget, ticket: &mut Ticket, ms: u64) -> Option<u128> {
        budget.wait_time(ticket, at(ms)).map(|time| time.as_millis())
    }

    fn new_wait_ms(budget: &mut CopyBudget, ms: u64) -> Option<u128> {
        let mut ticket = budget.ticket(at(ms));
        wait_ms(budget, &mut ticket, ms)
    }

    #[test]
    fn an_idle_time_allows_no_burst() {
        let mut budget = budget();
        let mut ticket = budget.ticket(at(60_000));
        assert_eq!(wait_ms(&mut budget, &mut ticket, 60_000), None);
        budget.settle(&ticket, 504, at(60_000));
        assert_eq!(new_wait_ms(&mut budget, 60_000), Some(500));
    }

    #[test]
    fn the_time_of_concurrent_fetches_counts_once() {
        let mut budget = budget();
        for ticket in [budget.ticket(at(0)), budget.ticket(at(0))] {
            budget.settle(&ticket, 750, at(1000));
        }
        assert_eq!(new_wait_ms(&mut budget, 1000), Some(500));
    }

    #[test]
    fn a_new_rate_applies_to_a_waiting_ticket() {
        let mut budget = budget();
        budget.charge(8000, at(0));
        let mut ticket = budget.ticket(at(0));
        for (rate, expected) in [(Some(4000), Some(2000)), (Some(0), Some(11_000)), (None, None)] {
            budget.set_rate(rate);
            assert_eq!(wait_ms(&mut budget, &mut ticket, 0), expected);
        }
    }

    #[test]
    fn excess_traffic_is_forgotten_after_the_quota_period() {
        let mut budget = budget();
        budget.charge(1 << 40, at(0));
        let mut ticket = budget.ticket(at(0));
        assert_eq!(wait_ms(&mut budget, &mut ticket, 10_000), Some(1000));
        assert_eq!(wait_ms(&mut budget, &mut ticket, 11_000), None);
        budget.settle(&ticket, 500, at(11_000));
        assert_eq!(new_wait_ms(&mut budget, 11_000), Some(500));
    }
}
