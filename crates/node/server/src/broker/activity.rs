//! Records recent broker activity that the console shows but no Kafka API exposes: traffic rates, and which client
//! requested which change.
//!
//! A console requests the activity from every broker with a tagged field of DescribeLogDirs (KIP-482), which Apache Kafka
//! ignores (docs/decisions/0017). The activity is encoded as JSON and kept only in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::requests;
use klamm_io::{Io, TaskKind, time};
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::BROKER_ACTIVITY_TAG;
use klamm_replica::{RemoteUsage, ReplicaManager, Traffic};
use klamm_types::{Timestamp, TopicName};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::audit::{Audit, RecentChange};

/// The recent activity of one broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Rates for the last hour, oldest first, keyed by the end of each [`TRAFFIC_PERIOD`] (Unix time in milliseconds, a
    /// multiple of the period).
    pub traffic: VecDeque<(i64, Rates)>,
    /// Rates in the last period, for the topics that had traffic.
    pub topics: BTreeMap<String, Rates>,
    /// Recent metadata changes, oldest first.
    pub changes: Vec<RecentChange>,
    /// The topics that use tiered storage.
    pub tiered_topics: BTreeMap<String, Tiering>,
}

/// A topic's size in remote storage and its upload lag. The fields are those of [`RemoteUsage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tiering {
    pub bytes: u64,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
}

/// Client produce and consume rates, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    pub records_in: f32,
    pub bytes_in: f32,
    pub bytes_out: f32,
}

/// Measures traffic by sampling the partition counters once per period, which adds no work to the produce path.
#[derive(Debug, Default)]
pub(crate) struct TrafficMeter(Mutex<Activity>);

type Counters = BTreeMap<TopicName, Traffic>;

impl Activity {
    /// Builds a DescribeLogDirs request that asks only for the broker's activity and names no partitions.
    pub fn request() -> DescribeLogDirsRequest {
        requests::tagged_query(BROKER_ACTIVITY_TAG, Bytes::new())
    }

    /// Extracts the activity. Returns `None` if the broker is Apache Kafka or has no console, or if the requester lacks
    /// ClusterAction.
    pub fn from_response(response: &DescribeLogDirsResponse) -> Option<Self> {
        let (_, json) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == BROKER_ACTIVITY_TAG)?;
        serde_json::from_slice(json).ok()
    }

    pub(crate) fn is_requested(request: &DescribeLogDirsRequest) -> bool {
        request
            .unknown_tagged_fields
            .iter()
            .any(|(tag, _)| *tag == BROKER_ACTIVITY_TAG)
    }

    /// Records the period that ends at `now`, in which the counters went from `before` to `after`.
    fn record_period(&mut self, now: Timestamp, elapsed: Duration, before: &Counters, after: &Counters) {
        let mut total = Rates::default();
        self.topics.clear();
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
                self.topics.insert(topic.to_string(), rates);
            }
        }
        let end = (now.0 + PERIOD_MS / 2) / PERIOD_MS * PERIOD_MS;
        // Remove expired entries. Also remove entries at or after `end`, because a period would otherwise appear twice
        // after the clock was set back.
        self.traffic.retain(|(at, _)| (end - HISTORY_MS..end).contains(at));
        self.traffic.push_back((end, total));
    }
}

impl std::ops::AddAssign for Rates {
    fn add_assign(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl Tiering {
    /// Adds the report of another broker. Each broker knows the whole remote size, but only the lag of its own leaders.
    pub fn merge(&mut self, other: Self) {
        self.bytes = self.bytes.max(other.bytes);
        self.lag_bytes += other.lag_bytes;
        self.lag_seconds = self.lag_seconds.max(other.lag_seconds);
    }
}

impl TrafficMeter {
    pub(crate) fn start(io: &Io, replicas: Arc<ReplicaManager>) -> Arc<Self> {
        let meter = Arc::new(Self::default());
        io.tasks
            .spawn(TaskKind::Survey, meter.clone().run(io.clone(), replicas));
        meter
    }

    /// Encodes the traffic and the recent changes as the tagged field of a DescribeLogDirs response.
    pub(crate) fn to_tagged_field(&self, audit: &Audit, replicas: &ReplicaManager) -> Option<(u32, Bytes)> {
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
        Some((BROKER_ACTIVITY_TAG, serde_json::to_vec(&activity).ok()?.into()))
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
            self.0
                .lock()
                .record_period(now, ended_at.since(started_at), &before, &after);
            (before, started_at) = (after, ended_at);
        }
    }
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
            activity.record_period(Timestamp(period * PERIOD_MS + 3), TRAFFIC_PERIOD, &before, &after);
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
