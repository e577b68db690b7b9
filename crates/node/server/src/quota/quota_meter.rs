//! Computes quota usage and throttle times. The caller supplies the current time.
//!
//! A client that has stayed below its rate may send a burst as large as Kafka's windows allow (`quota.window.num` minus one
//! windows of `quota.window.size.seconds` each). The client is then throttled for the same time as in Kafka.
//!
//! Kafka allows another burst as soon as the first burst has left the windows, so a client that sends at full speed exceeds
//! its quota. Klamm instead reduces the burst allowance by half of each throttle time, down to a minimum that is just
//! enough to even out the gaps between requests.

use std::time::Duration;

use klamm_io::Monotonic;

/// The limits on the size of a burst, expressed as seconds of usage at the client's quota rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Bursts {
    /// The allowance after a period of low usage.
    largest: f64,
    /// The allowance under sustained full usage.
    smallest: f64,
}

/// The usage of one quota by one client, or by all clients that share the quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuotaMeter {
    per_second: f64,
    /// The usage that the quota has not covered yet. The debt decreases over time at the quota's rate.
    debt: f64,
    /// How large `debt` may be before the client is throttled.
    debt_max: f64,
    /// The time since `debt` was last zero, or `None` if the client has been throttled since then.
    burst_seconds: Option<f64>,
    at: Monotonic,
}

impl Bursts {
    pub(crate) fn new(windows: i32, window_seconds: i32) -> Self {
        let window = f64::from(window_seconds);
        Self {
            largest: f64::from((windows - 1).max(1)) * window,
            smallest: window / 2.0,
        }
    }
}

impl QuotaMeter {
    pub(crate) fn new(now: Monotonic, per_second: f64, bursts: Bursts) -> Self {
        Self {
            per_second,
            debt: 0.0,
            debt_max: per_second * bursts.largest,
            burst_seconds: Some(0.0),
            at: now,
        }
    }

    /// Records usage and returns the throttle time.
    pub(crate) fn charge(&mut self, now: Monotonic, bursts: Bursts, amount: f64) -> Duration {
        self.advance(now, bursts);
        self.debt += amount;
        let allowance = self.allowance(bursts);
        let excess = self.debt - allowance;
        if excess <= 0.0 {
            return Duration::ZERO;
        }
        self.burst_seconds = None;
        self.debt_max = (allowance - excess / 2.0).max(self.per_second * bursts.smallest);
        Duration::try_from_secs_f64(excess / self.per_second)
            .unwrap_or(THROTTLE_MAX)
            .min(THROTTLE_MAX)
    }

    /// Records usage that counts toward the next request's throttle time.
    pub(crate) fn record(&mut self, amount: f64) {
        self.debt += amount;
    }

    /// Caps the debt that exceeds `debt_max` at the size of the largest burst. When throttle times are capped, a client
    /// could never pay back a larger debt. Kafka likewise discards the excess when its windows expire.
    pub(crate) fn drop_excess(&mut self, bursts: Bursts) {
        self.debt = self.debt.min(self.debt_max + self.per_second * bursts.largest);
    }

    /// Returns how much the client may use without being throttled. The result is at least half of the smallest burst
    /// allowance.
    pub(crate) fn available(&mut self, now: Monotonic, bursts: Bursts) -> f64 {
        self.advance(now, bursts);
        let minimum = self.per_second * bursts.smallest / 2.0;
        (self.allowance(bursts) - self.debt).max(minimum)
    }

    /// Changes the quota's rate. Earlier usage that stayed within the old rate does not cause throttling under the new
    /// rate.
    pub(crate) fn set_rate(&mut self, per_second: f64) {
        if per_second == self.per_second {
            return;
        }
        let change = per_second / self.per_second;
        self.debt *= change.min(1.0);
        self.debt_max *= change;
        self.per_second = per_second;
    }

    /// Returns the time from which the meter equals a new one, if the client sends nothing more.
    pub(crate) fn recovered_at(&self, bursts: Bursts) -> Monotonic {
        let seconds = (self.debt - self.debt_max) / self.per_second + bursts.largest;
        let remaining = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(THROTTLE_MAX);
        self.at.plus(remaining.min(THROTTLE_MAX))
    }

    /// Returns the debt above which the client is throttled. Kafka's windows count all usage of a burst, so the part that
    /// the quota has covered in the meantime does not extend the burst.
    fn allowance(&self, bursts: Bursts) -> f64 {
        let seconds = (bursts.largest - self.burst_seconds.unwrap_or(0.0)).max(bursts.smallest);
        self.debt_max.min(self.per_second * seconds)
    }

    fn advance(&mut self, now: Monotonic, bursts: Bursts) {
        let elapsed = now.since(self.at).as_secs_f64();
        let earned = self.per_second * elapsed;
        self.burst_seconds = if earned >= self.debt {
            Some(0.0)
        } else {
            self.burst_seconds.map(|seconds| seconds + elapsed)
        };
        self.at = self.at.max(now);
        let spare = (earned - self.debt).max(0.0);
        self.debt = (self.debt - earned).max(0.0);
        self.debt_max = (self.debt_max + spare).min(self.per_second * bursts.largest);
    }
}

/// The largest throttle time that a response can encode.
const THROTTLE_MAX: Duration = Duration::from_millis(i32::MAX as u64);

#[cfg(test)]
mod tests {
    use super::*;

    const BURSTS: Bursts = Bursts {
        largest: 10.0,
        smallest: 0.5,
    };

    fn at(seconds: f64) -> Monotonic {
        Monotonic((seconds * 1e9) as u64)
    }

    #[test]
    fn usage_beyond_the_burst_is_throttled_as_in_kafka() {
        assert_eq!(Bursts::new(11, 1), BURSTS);
        let mut meter = QuotaMeter::new(at(0.0), 1000.0, BURSTS);
        assert_eq!(meter.charge(at(0.0), BURSTS, 10_000.0), Duration::ZERO);
        // The client exceeds its 10-second burst by 100 kB, so it is throttled for 100 seconds, as in Kafka.
        assert_eq!(meter.charge(at(0.0), BURSTS, 100_000.0), Duration::from_secs(100));
        assert_eq!(meter.charge(at(200.0), BURSTS, 10_000.0), Duration::ZERO);
    }

    #[test]
    fn a_steady_client_is_throttled_once_it_has_filled_kafkas_windows() {
        for (interval, amount, expected) in [
            (0.125, 300.0, Some(34)),
            (0.125, 150.0, Some(67)),
            (0.125, 125.0, None),
            (10.0, 9000.0, None),
        ] {
            let mut meter = QuotaMeter::new(at(0.0), 1000.0, BURSTS);
            let first_throttled = (1..1000_u32).find(|request| {
                let now = at(f64::from(*request) * interval);
                !meter.charge(now, BURSTS, amount).is_zero()
            });
            assert_eq!(first_throttled, expected, "{amount} every {interval} s");
        }
    }

    #[test]
    fn lowering_the_rate_does_not_throttle_earlier_usage() {
        let mut meter = QuotaMeter::new(at(0.0), 1000.0, BURSTS);
        meter.charge(at(0.0), BURSTS, 10_000.0);
        meter.set_rate(10.0);
        assert_eq!(meter.charge(at(0.0), BURSTS, 10.0), Duration::from_secs(1));
        meter.set_rate(1e9);
        assert_eq!(meter.charge(at(0.0), BURSTS, 1e6), Duration::ZERO);
    }

    /// Returns the throughput of clients that send at full speed, as a fraction of their quota.
    fn share(clients: usize, request: f64, seconds: f64) -> f64 {
        let per_second = 1e6;
        let mut meter = QuotaMeter::new(at(0.0), per_second, BURSTS);
        let mut ready = vec![0.0f64; clients];
        let mut used = 0.0;
        loop {
            let (next, now) = (0..)
                .zip(ready.iter().copied())
                .min_by(|a, b| a.1.total_cmp(&b.1))
                .unwrap();
            if now >= seconds {
                return used / per_second / seconds;
            }
            used += request;
            let wait = meter.charge(at(now), BURSTS, request).as_millis() as f64 / 1000.0;
            // The next request takes just over a millisecond to arrive.
            ready[next] = now + wait + 0.0013;
        }
    }

    #[test]
    fn the_rate_holds_over_half_a_minute() {
        for (clients, request) in [(1, 16e3), (5, 16e3), (50, 16e3), (1, 1e6), (10, 1e5)] {
            for seconds in [30.0, 120.0] {
                let share = share(clients, request, seconds);
                assert!((0.98..1.05).contains(&share), "{clients} {request} {seconds}: {share}");
            }
        }
    }
}
