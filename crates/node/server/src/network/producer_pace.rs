//! Recognizes a producer whose throughput depends on the time of each response, so that its records are never held for batching.

use std::time::Duration;

use klamm_io::Monotonic;

#[derive(Debug, Default)]
pub(super) struct ProducerPace {
    sent_at: Monotonic,
    /// The number of consecutive requests that quickly followed the previous one, but never preceded its response.
    lockstep_requests: u8,
}

impl ProducerPace {
    /// Records that `in_flight` requests, including a new one, have no response. Returns whether the producer now probably
    /// waits for a response.
    pub(super) fn record_request(&mut self, now: Monotonic, in_flight: usize) -> bool {
        let is_quick = now.since(std::mem::replace(&mut self.sent_at, now)) < QUICK_INTERVAL_MAX;
        self.lockstep_requests = if is_quick && in_flight == 1 {
            self.lockstep_requests.saturating_add(1)
        } else {
            0
        };
        self.lockstep_requests >= LOCKSTEP_REQUESTS_MIN || in_flight >= IN_FLIGHT_LIMIT
    }
}

const QUICK_INTERVAL_MAX: Duration = Duration::from_millis(10);
const LOCKSTEP_REQUESTS_MIN: u8 = 24;
/// The default of `max.in.flight.requests.per.connection`, and its maximum with idempotence.
const IN_FLIGHT_LIMIT: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_waits_if_it_is_synchronous_or_has_reached_its_limit() {
        let cases: [(u64, &[usize], bool); 4] = [
            (1, &[1], true),
            (20, &[1], false),
            (1, &[2, 1, 1, 1], false),
            (1, &[5], true),
        ];
        for (interval_ms, in_flight, expected) in cases {
            let mut pace = ProducerPace::default();
            let mut waits = false;
            for (number, in_flight) in (0..1000).zip(in_flight.iter().cycle()) {
                waits = pace.record_request(Monotonic(number * interval_ms * 1_000_000), *in_flight);
            }
            assert_eq!(waits, expected, "{interval_ms} {in_flight:?}");
        }
    }
}
