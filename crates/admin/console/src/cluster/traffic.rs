//! Aggregates the [`Activity`] of all brokers: cluster and topic traffic, and the clients that requested changes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use klamm_channels::{Activity, BrokerQuery, Rates, RecentChange, Tiering};
use klamm_types::NodeId;

use super::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The last hour's rates, keyed by the end of each period in milliseconds since the Unix epoch.
    pub(crate) history: BTreeMap<i64, Rates>,
    topics: BTreeMap<String, Rates>,
    pub(crate) tiered_topics: BTreeMap<String, Tiering>,
    pub(crate) changes: Vec<RecentChange>,
    /// Brokers that report no activity: Kafka brokers, brokers without a console, and unreachable ones.
    pub(crate) unreported_brokers: Vec<NodeId>,
}

impl Traffic {
    pub(crate) fn topic_rates(&self, topic: &str) -> Rates {
        self.topics.get(topic).copied().unwrap_or_default()
    }

    pub(crate) fn latest(&self) -> Option<Rates> {
        self.history.values().next_back().copied()
    }

    fn sum(activities: Vec<(NodeId, Option<Activity>)>) -> Self {
        // Use only the periods that every broker has reported. A period that just ended may be missing from some responses,
        // and its sum would look like a drop in traffic.
        let last_periods = activities
            .iter()
            .filter_map(|(_, activity)| Some(activity.as_ref()?.traffic.back()?.0));
        let complete = last_periods.min().unwrap_or(i64::MAX);
        let mut sum = Self::default();
        for (broker, activity) in activities {
            let Some(activity) = activity else {
                sum.unreported_brokers.push(broker);
                continue;
            };
            for (end, rates) in activity.traffic.into_iter().filter(|(end, _)| *end <= complete) {
                *sum.history.entry(end).or_default() += rates;
            }
            for (topic, rates) in activity.topics {
                *sum.topics.entry(topic).or_default() += rates;
            }
            for (topic, tiering) in activity.tiered_topics {
                sum.tiered_topics.entry(topic).or_default().merge(tiering);
            }
            sum.changes.extend(activity.changes);
        }
        sum
    }
}

pub(super) async fn query(cluster: Cluster) -> Traffic {
    let query_broker = async |broker: NodeId| {
        let response = BrokerQuery::Activity.send(&cluster.brokers, broker.0).await;
        (broker, response.ok().and_then(|response| response.activity))
    };
    Traffic::sum(join_all(cluster.live_brokers().into_iter().map(query_broker)).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_periods_that_all_brokers_have_reported_are_summed() {
        let rates = |records_in| Rates {
            records_in,
            ..Rates::default()
        };
        let tiering = |lag_bytes| Tiering {
            bytes: 100,
            lag_bytes,
            lag_seconds: 7,
        };
        let activity = |periods: &[(i64, f32)]| Activity {
            traffic: periods.iter().map(|(end, records)| (*end, rates(*records))).collect(),
            topics: [("t".to_owned(), rates(1.5))].into(),
            changes: Vec::new(),
            tiered_topics: [("t".to_owned(), tiering(2))].into(),
        };
        let sum = Traffic::sum(vec![
            (NodeId(1), Some(activity(&[(10, 1.0), (20, 2.0), (30, 3.0)]))),
            (NodeId(2), Some(activity(&[(20, 5.0)]))),
            (NodeId(3), None),
            (NodeId(4), Some(activity(&[]))),
        ]);
        assert_eq!(sum.tiered_topics["t"], tiering(6));
        assert_eq!(sum.history, [(10, rates(1.0)), (20, rates(7.0))].into());
        assert_eq!(
            (sum.topic_rates("t"), sum.unreported_brokers),
            (rates(4.5), vec![NodeId(3)])
        );
    }
}
