//! Estimates the round-trip time to a follower from the pauses between a fetch response and the session's next request.
//!
//! Retransmissions and the follower's own work lengthen only some of those pauses, so the shortest recent one shows the distance.

use std::time::Duration;

use klamm_io::Monotonic;

#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    responded_at: Option<Monotonic>,
    /// The most recent pauses in milliseconds, newest first.
    recent_ms: [Option<u16>; 5],
}

impl RoundTrips {
    pub(super) fn record_response(&mut self, now: Monotonic) {
        self.responded_at = Some(now);
    }

    /// Returns the estimate, or `None` if the session has had no response yet.
    pub(super) fn record_request(&mut self, now: Monotonic) -> Option<Duration> {
        if let Some(responded_at) = self.responded_at.take().filter(|at| now.since(*at) < OUTAGE_MIN) {
            self.recent_ms.rotate_right(1);
            self.recent_ms[0] = Some(now.since(responded_at).min(ROUND_TRIP_MAX).as_millis() as u16);
        }
        let shortest_ms = self.recent_ms.into_iter().flatten().min()?;
        Some(Duration::from_millis(shortest_ms.into()))
    }
}

/// No link on Earth needs longer.
pub(super) const ROUND_TRIP_MAX: Duration = Duration::from_millis(700);
/// Such a pause says nothing about the distance.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
const _: () = assert!(OUTAGE_MIN.as_millis() > ROUND_TRIP_MAX.as_millis());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_distance_and_ignores_single_delays() {
        let cases: [(&[u64], Option<u64>); 6] = [
            (&[], None),
            (&[1, 900, 400, 1, 3000], Some(1)),
            (&[1, 300, 310, 300, 900], Some(1)),
            (&[1, 300, 310, 300, 900, 305], Some(300)),
            (&[900], Some(700)),
            (&[1, 1200, 1200, 1200, 1200, 1200], Some(1)),
        ];
        for (pauses_ms, expected_ms) in cases {
            let mut round_trips = RoundTrips::default();
            let mut now = Monotonic(0);
            let mut estimate = round_trips.record_request(now);
            for pause_ms in pauses_ms {
                round_trips.record_response(now);
                now = now.plus(Duration::from_millis(*pause_ms));
                estimate = round_trips.record_request(now);
            }
            assert_eq!(estimate, expected_ms.map(Duration::from_millis), "{pauses_ms:?}");
        }
    }
}
