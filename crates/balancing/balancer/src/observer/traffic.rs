//! Computes the client traffic of each partition from two samples of the brokers' counters.
//!
//! Only Klamm brokers report the counters. The traffic stays unknown unless all brokers report it, because a broker with
//! unknown traffic would look idle and attract leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::Cluster;
use klamm_io::{Monotonic, time};
use klamm_planner::Snapshot;
use klamm_types::TopicPartition;

use super::requests;

#[derive(Default)]
pub(super) struct TrafficMeter {
    previous: Option<Sample>,
    /// The bytes per second between the last two samples.
    rates: BTreeMap<TopicPartition, u64>,
}

struct Sample {
    at: Monotonic,
    counters: BTreeMap<(TopicPartition, i32), u64>,
}

impl TrafficMeter {
    pub(super) async fn prepare(&mut self, cluster: &Cluster, brokers: Vec<i32>) {
        self.previous = Sample::take(cluster, &brokers).await;
        if self.previous.as_ref().is_some_and(|sample| !sample.counters.is_empty()) {
            time::sleep(WINDOW_MIN).await;
        }
    }

    /// Sets the traffic of the snapshot's partitions. Keeps the last rates if the last sample is too recent.
    pub(super) async fn fill_in(&mut self, cluster: &Cluster, snapshot: &mut Snapshot) {
        if self
            .previous
            .as_ref()
            .is_none_or(|sample| cluster.now().since(sample.at) >= WINDOW_MIN)
        {
            let brokers: Vec<i32> = snapshot
                .brokers
                .iter()
                .filter(|broker| broker.is_up())
                .map(|broker| broker.id)
                .collect();
            let current = Sample::take(cluster, &brokers).await;
            let both = self.previous.as_ref().zip(current.as_ref());
            self.rates = both
                .map(|(previous, current)| current.rates_since(previous))
                .unwrap_or_default();
            self.previous = current;
        }
        for partition in &mut snapshot.partitions {
            partition.traffic = self.rates.get(&partition.name).copied().unwrap_or(0);
        }
    }
}

impl Sample {
    /// Returns `None` if any broker does not report its counters.
    async fn take(cluster: &Cluster, brokers: &[i32]) -> Option<Self> {
        let no_partitions = BTreeSet::new();
        let query = |broker: &i32| requests::describe_log_dirs(cluster, *broker, Some(&no_partitions), true);
        let mut counters = BTreeMap::new();
        for (broker, outcome) in brokers.iter().zip(join_all(brokers.iter().map(query)).await) {
            for (topic, partitions) in outcome.ok()?.0.load?.traffic {
                for (partition, bytes) in partitions {
                    counters.insert((TopicPartition::new(&topic, partition), *broker), bytes);
                }
            }
        }
        Some(Self {
            at: cluster.now(),
            counters,
        })
    }

    /// Sums the increases on all brokers, because the leader may have changed. A counter that fell was reset.
    fn rates_since(&self, previous: &Self) -> BTreeMap<TopicPartition, u64> {
        let seconds = self.at.since(previous.at).as_secs_f64().max(1.0);
        let mut rates: BTreeMap<TopicPartition, u64> = BTreeMap::new();
        for (key, bytes) in &self.counters {
            let earlier = previous.counters.get(key).filter(|earlier| *earlier <= bytes);
            let rate = ((bytes - earlier.unwrap_or(&0)) as f64 / seconds).min(RATE_MAX) as u64;
            *rates.entry(key.0.clone()).or_default() += rate;
        }
        rates
    }
}

/// The shortest time over which a rate is computed.
const WINDOW_MIN: Duration = Duration::from_secs(5);
/// A limit far above any real rate, which keeps the planner's sums from overflowing on an invalid report.
const RATE_MAX: f64 = 1e11;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_a_partition_across_leader_changes_and_restarts() {
        let sample = |seconds: u64, counters: &[(i32, i32, u64)]| Sample {
            at: Monotonic(seconds * 1_000_000_000),
            counters: counters
                .iter()
                .map(|(partition, broker, bytes)| ((TopicPartition::new("t", *partition), *broker), *bytes))
                .collect(),
        };
        let previous = sample(0, &[(0, 1, 1000), (1, 1, 9000), (2, 1, 50)]);
        let current = sample(10, &[(0, 1, 1500), (0, 2, 500), (1, 1, 300), (2, 1, 50)]);
        assert_eq!(
            current.rates_since(&previous).into_values().collect::<Vec<_>>(),
            [100, 30, 0]
        );
    }
}
