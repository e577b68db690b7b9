//! Records recent broker activity that the console shows but no Kafka API exposes: traffic rates, and which client
//! requested which change.
//!
//! A console queries the activity of every broker (docs/decisions/0017). It is kept only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_channels::{Activity, Rates, Tiering};
use klamm_io::{Io, TaskKind, time};
use klamm_replica::{RemoteUsage, ReplicaManager, Traffic};
use klamm_types::{Timestamp, TopicName};
use parking_lot::Mutex;

use crate::audit::Audit;

/// Measures traffic by sampling the partition counters once per period, which adds no work to the produce path.
#[derive(Debug, Default)]
pub(crate) struct TrafficMeter(Mutex<Activity>);

type Counters = BTreeMap<TopicName, Traffic>;

impl TrafficMeter {
    pub(crate) fn start(io: &Io, replicas: Arc<ReplicaManager>) -> Arc<Self> {
        let meter = Arc::new(Self::default());
        io.tasks
            .spawn(TaskKind::Survey, meter.clone().run(io.clone(), replicas));
        meter
    }

    /// Returns the traffic with the recent changes and the use of tiered storage.
    pub(crate) fn activity(&self, audit: &Audit, replicas: &ReplicaManager) -> Activity {
        let mut activity = self.0.lock().clone();
        activity.changes = audit.recent_changes();
        for (topic, usage) in replicas.remote_tier().map(|tier| tier.usage()).unwrap_or_default() {
            let RemoteUsage {
                bytes,
                lag_bytes,
                lag_seconds,
            } = usage;
            activity.tiered_topics.insert(
                topic.to_string(),
                Tiering {
                    bytes,
                    lag_bytes,
                    lag_seconds,
                },
            );
        }
        activity
    }

    async fn run(self: Arc<Self>, io: Io, replicas: Arc<ReplicaManager>) {
        let mut before = Counters::new();
        let mut started_at = io.clock.monotonic();
        loop {
            // Periods end at the same time on all brokers, so that the brokers' rates can be summed. Each period lasts at
            // least one second.
            let remaining_ms = PERIOD_MS - (io.clock.wall().0 + 1000).rem_euclid(PERIOD_MS) + 1000;
            time::sleep(Duration::from_millis(remaining_ms.unsigned_abs())).await;
            let replicas = replicas.clone();
            let now = io.clock.wall();
            let ended_at = io.clock.monotonic();
            let after = io.disk_threads.compute(move || replicas.traffic_by_topic()).await;
            record_period(&mut self.0.lock(), now, ended_at.since(started_at), &before, &after);
            (before, started_at) = (after, ended_at);
        }
    }
}

/// Records the period that ends at `now`, in which the counters went from `before` to `after`.
fn record_period(activity: &mut Activity, now: Timestamp, elapsed: Duration, before: &Counters, after: &Counters) {
    let mut total = Rates::default();
    activity.topics.clear();
    for (topic, after) in after {
        let before = before.get(topic).copied().unwrap_or_default();
        // Saturate at zero, because the counters decrease when a partition leaves this broker.
        let rate = |before: u64, after: u64| after.saturating_sub(before) as f32 / elapsed.as_secs_f32();
        let rates = Rates {
            records_in: rate(before.messages_in, after.messages_in),
            bytes_in: rate(before.bytes_in, after.bytes_in),
            bytes_out: rate(before.bytes_out, after.bytes_out),
        };
        if rates != Rates::default() {
            total += rates;
            activity.topics.insert(topic.to_string(), rates);
        }
    }
    let end = (now.0 + PERIOD_MS / 2) / PERIOD_MS * PERIOD_MS;
    // Remove expired entries. Also remove entries at or after `end`, because a period would otherwise appear twice
    // after the clock was set back.
    activity.traffic.retain(|(at, _)| (end - HISTORY_MS..end).contains(at));
    activity.traffic.push_back((end, total));
}

pub const TRAFFIC_PERIOD: Duration = Duration::from_secs(10);
const PERIOD_MS: i64 = TRAFFIC_PERIOD.as_millis() as i64;
const HISTORY_MS: i64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_rates_cover_the_last_period_and_the_history_one_hour() {
        let counters = |topics: &[(&str, u64)]| -> Counters {
            let to_counter = |(topic, records): &(&str, u64)| {
                let mut traffic = Traffic::default();
                (traffic.messages_in, traffic.bytes_in) = (*records, 100 * records);
                (TopicName::new(topic), traffic)
            };
            topics.iter().map(to_counter).collect()
        };
        let before = counters(&[("busy", 50), ("deleted", 7), ("idle", 9), ("moved", 80)]);
        let after = counters(&[("busy", 250), ("idle", 9), ("moved", 40), ("new", 10)]);
        let mut activity = Activity::default();
        for period in 1..=400 {
            record_period(
                &mut activity,
                Timestamp(period * PERIOD_MS + 3),
                TRAFFIC_PERIOD,
                &before,
                &after,
            );
        }
        let rates: Vec<_> = activity
            .topics
            .iter()
            .map(|(name, rates)| (name.as_str(), rates.records_in))
            .collect();
        assert_eq!(rates, [("busy", 20.0), ("new", 1.0)]);
        let (last, total) = activity.traffic.back().unwrap();
        assert_eq!(
            (*last, total.bytes_in, activity.traffic.len()),
            (400 * PERIOD_MS, 2100.0, 361)
        );
    }
}
