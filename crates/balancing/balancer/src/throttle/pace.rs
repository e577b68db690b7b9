//! Adapts the copy rate to the clients' latency. Like TCP's congestion control, it halves the rate when the latency rises,
//! and raises it gradually otherwise.
//!
//! A latency that stays high at the lowest rate has another cause than the copies, and becomes the new baseline.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_channels::BrokerQueryResponse;
use klamm_io::Monotonic;

/// A measure of how responsive a broker is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Latency {
    /// The 99th percentile of the produce requests that waited for replication.
    Produce(Duration),
    /// The round-trip time of a small request, for a broker that reports no latency, such as Apache Kafka.
    RoundTrip(Duration),
}

pub(crate) struct Pace {
    rate: u64,
    rate_max: u64,
    baselines: BTreeMap<i32, Baseline>,
    adjusted_at: Option<Monotonic>,
}

/// The estimated latency of one broker without copying.
#[derive(Default)]
struct Baseline {
    lowest: Duration,
    /// The latency that persisted at the lowest rate. It falls again after a whole window of lower latencies.
    raised: Duration,
    /// Up to [`SLOW_SAMPLES`] latencies at the lowest rate.
    slow_samples: Vec<Duration>,
    /// Up to [`SLOW_SAMPLES`] consecutive latencies at any rate.
    window: Vec<Duration>,
}

impl Latency {
    /// Returns the latency that a response shows. `round_trip` is `None` if the response was too large to be a probe.
    pub(crate) fn of(response: &BrokerQueryResponse, round_trip: Option<Duration>) -> Option<Self> {
        match &response.load {
            Some(report) => report.produce_p99.map(Self::Produce),
            None => round_trip.map(Self::RoundTrip),
        }
    }
}

impl Pace {
    pub(crate) fn new(rate_max: u64) -> Self {
        Self {
            rate: rate_max / 2,
            rate_max,
            baselines: BTreeMap::new(),
            adjusted_at: None,
        }
    }

    /// Returns the rate in bytes per second at which each broker may copy existing data.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    pub(crate) fn set_rate_max(&mut self, rate_max: u64) {
        (self.rate, self.rate_max) = (self.rate.clamp(rate_max / RATE_MIN_DIVISOR, rate_max), rate_max);
    }

    /// Takes the latest latencies. All brokers count, because a busy follower delays the leaders on other brokers.
    pub(crate) fn update(&mut self, now: Monotonic, latencies: &BTreeMap<i32, Latency>, is_copying: bool) {
        // A new broker gets its first clients during the run, so the other brokers provide its baseline.
        let typical = self
            .baselines
            .values()
            .map(Baseline::value)
            .max()
            .filter(|_| is_copying);
        let adjusted_at = *self.adjusted_at.get_or_insert(now);
        let is_due = is_copying && now.since(adjusted_at) >= ADJUSTMENT_INTERVAL;
        let mut is_congested = false;
        for (broker, latency) in latencies {
            let (latency, slack, is_probe) = match *latency {
                Latency::Produce(latency) => (latency, PRODUCE_SLACK, false),
                Latency::RoundTrip(latency) => (latency, ROUND_TRIP_SLACK, true),
            };
            let baseline = self.baselines.entry(*broker).or_insert_with(|| Baseline {
                lowest: typical.filter(|_| !is_probe).unwrap_or(latency),
                ..Baseline::default()
            });
            if is_probe || !is_copying {
                baseline.lowest = latency.min(baseline.lowest);
            }
            if is_due {
                baseline.adapt(latency, self.rate, self.rate_max / RATE_MIN_DIVISOR);
            }
            let expected = baseline.value();
            is_congested |= latency > expected.saturating_add(expected / 2).saturating_add(slack);
        }
        if is_due {
            self.rate = if is_congested {
                self.rate / 2
            } else {
                self.rate.saturating_add(self.rate / 4)
            };
            self.set_rate_max(self.rate_max);
            self.adjusted_at = Some(now);
        }
    }
}

impl Baseline {
    fn value(&self) -> Duration {
        self.lowest.max(self.raised)
    }

    /// Takes the latency of one adjustment interval at `rate`.
    fn adapt(&mut self, latency: Duration, rate: u64, rate_min: u64) {
        self.window.push(latency);
        if self.window.len() == SLOW_SAMPLES {
            let highest = self.window.drain(..).fold(latency, Duration::max);
            self.raised = self.raised.min(highest);
        }
        if rate <= rate_min {
            self.slow_samples.push(latency);
        } else if rate > 2 * rate_min {
            // A fluctuating latency lifts the rate slightly now and then, which is not a recovery.
            self.slow_samples.clear();
        }
        if self.slow_samples.len() == SLOW_SAMPLES {
            self.slow_samples.sort_unstable();
            self.raised = self.slow_samples[SLOW_SAMPLES * 3 / 4];
            self.slow_samples.clear();
        }
    }
}

/// The number of intervals at the lowest rate after which the upper quartile of their latencies becomes the baseline.
const SLOW_SAMPLES: usize = 12;
/// The latency that is tolerated in addition to one and a half times the baseline.
const PRODUCE_SLACK: Duration = Duration::from_millis(2);
const ROUND_TRIP_SLACK: Duration = Duration::from_millis(50);
/// The interval between adjustments, which is about the time over which a broker reports its latency.
const ADJUSTMENT_INTERVAL: Duration = Duration::from_secs(5);
/// The rate never falls below this fraction of the maximum, so that the moves finish even if the latency has another cause.
const RATE_MIN_DIVISOR: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rate after each of the latencies, in milliseconds. The first one is measured before the copying starts.
    fn rates(kind: fn(Duration) -> Latency, latencies: &[u64]) -> Vec<u64> {
        let mut pace = Pace::new(1600);
        let steps = (0..).zip(latencies).map(|(step, ms)| {
            let latencies = BTreeMap::from([(1, kind(Duration::from_millis(*ms)))]);
            pace.update(Monotonic(step * 5_000_000_000), &latencies, step > 0);
            pace.rate()
        });
        steps.collect()
    }

    #[test]
    fn the_rate_recovers_after_a_lasting_change_in_latency() {
        for kind in [Latency::Produce, Latency::RoundTrip] {
            let last = |phases: &[&[u64]]| rates(kind, &phases.concat()).pop().unwrap();
            assert_eq!(last(&[&[10], &[200; 14]]), 100);
            assert_eq!(last(&[&[10], &[200; 30]]), 1600);
            assert_eq!(last(&[&[10], &[200, 180, 220, 200, 10].repeat(40)]), 1600);
            // The clients are still protected, both at the new level and after the latency has returned to the old one.
            assert_eq!(last(&[&[10], &[200; 30], &[500]]), 800);
            assert_eq!(last(&[&[10], &[200; 30], &[10; 30], &[200]]), 800);
        }
    }

    #[test]
    fn latency_that_the_copies_cause_does_not_raise_the_baseline() {
        let mut pace = Pace::new(1600);
        for step in 0..1000 {
            let latency = Duration::from_millis(if step > 0 && pace.rate() > 150 { 50 } else { 10 });
            pace.update(
                Monotonic(step * 5_000_000_000),
                &BTreeMap::from([(1, Latency::Produce(latency))]),
                step > 0,
            );
            assert!(step < 3 || pace.rate() < 200);
        }
    }

    #[test]
    fn moves_slow_down_while_clients_suffer_and_speed_up_afterwards() {
        let suffering = rates(Latency::Produce, &[10, 11, 30, 30, 30, 30, 30, 12, 12]);
        assert_eq!(suffering, [800, 1000, 500, 250, 125, 100, 100, 125, 156]);
        assert_eq!(rates(Latency::Produce, &[10; 6]), [800, 1000, 1250, 1562, 1600, 1600]);
        assert_eq!(rates(Latency::RoundTrip, &[2, 40, 200]), [800, 1000, 500]);
    }
}
