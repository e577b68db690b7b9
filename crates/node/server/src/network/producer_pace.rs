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
    /// Records a request. Returns whether the producer, or its next request, now probably waits for the response.
    pub(super) fn record_request(&mut self, now: Monotonic, has_next_request: bool) -> bool {
        let is_quick = now.since(std::mem::replace(&mut self.sent_at, now)) < QUICK_INTERVAL_MAX;
        self.lockstep_requests = if is_quick && !has_next_request {
            self.lockstep_requests.saturating_add(1)
        } else {
            0
        };
        self.lockstep_requests >= LOCKSTEP_REQUESTS_MIN || has_next_request
    }
}

const QUICK_INTERVAL_MAX: Duration = Duration::from_millis(10);
const LOCKSTEP_REQUESTS_MIN: u8 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_waits_if_it_is_synchronous_or_has_another_request() {
        let cases: [(u64, &[bool], bool); 4] = [
            (1, &[false], true),
            (20, &[false], false),
            (1, &[true, false, false, false], false),
            (20, &[true], true),
        ];
        for (interval_ms, has_next, expected) in cases {
            let mut pace = ProducerPace::default();
            let mut waits = false;
            for (number, has_next) in (0..1000).zip(has_next.iter().cycle()) {
                waits = pace.record_request(Monotonic(number * interval_ms * 1_000_000), *has_next);
            }
            assert_eq!(waits, expected, "{interval_ms} {has_next:?}");
        }
    }
}
