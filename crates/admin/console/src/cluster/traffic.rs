//! Aggregates the [`Activity`] of all brokers: cluster and topic traffic, and the clients that requested changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use klamm_channels::{Activity, BrokerQuery, ClusterUsage, Rates, RecentChange, Tiering, UsageQuery};
use klamm_types::NodeId;

use super::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The last hour's rates, keyed by the end of each period in milliseconds since the Unix epoch.
    pub(crate) history: BTreeMap<i64, Rates>,
    /// The history of each broker, which outlives its restart. A broker has zero rates while it is known to be fenced.
    by_broker: BTreeMap<NodeId, BTreeMap<i64, Rates>>,
    fenced_brokers: Vec<NodeId>,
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

    /// Sums the `activities` of the unfenced brokers. `now` is in milliseconds since the Unix epoch.
    fn sum(
        activities: Vec<(NodeId, Option<Activity>)>,
        fenced_brokers: Vec<NodeId>,
        previous: Option<&Self>,
        now: i64,
    ) -> Self {
        let mut sum = Self {
            by_broker: previous.map(|previous| previous.by_broker.clone()).unwrap_or_default(),
            ..Self::default()
        };
        let periods = (0..HISTORY_MS / PERIOD_MS).map(|age| (now / PERIOD_MS - age) * PERIOD_MS);
        for broker in &fenced_brokers {
            let history = sum.by_broker.entry(*broker).or_default();
            let was_fenced = previous.is_some_and(|previous| previous.fenced_brokers.contains(broker));
            let unknown = Vec::from_iter(periods.clone().take_while(|end| !history.contains_key(end)));
            let count = if was_fenced { unknown.len() } else { 1 };
            history.extend(unknown.into_iter().take(count).map(|end| (end, Rates::default())));
        }
        let registered = Vec::from_iter(
            activities
                .iter()
                .map(|(broker, _)| *broker)
                .chain(fenced_brokers.iter().copied()),
        );
        sum.fenced_brokers = fenced_brokers;
        for (broker, activity) in activities {
            let Some(activity) = activity else {
                sum.unreported_brokers.push(broker);
                continue;
            };
            let is_new = previous.is_some_and(|previous| {
                !previous.by_broker.contains_key(&broker) && !previous.unreported_brokers.contains(&broker)
            });
            let history = sum.by_broker.entry(broker).or_default();
            history.extend(
                periods
                    .clone()
                    .skip(1)
                    .filter(|_| is_new)
                    .map(|end| (end, Rates::default())),
            );
            history.extend(activity.traffic);
            for (topic, rates) in activity.topics {
                *sum.topics.entry(topic).or_default() += rates;
            }
            for (topic, tiering) in activity.tiered_topics {
                sum.tiered_topics.entry(topic).or_default().merge(tiering);
            }
            sum.changes.extend(activity.changes);
        }
        sum.by_broker.retain(|broker, history| {
            history.retain(|end, _| now - end < HISTORY_MS);
            registered.contains(broker)
        });
        sum.sum_history();
        sum
    }

    /// Sums only the periods that all counted brokers have, because any other would look like a drop in traffic.
    fn sum_history(&mut self) {
        let counted = self
            .by_broker
            .iter()
            .filter(|(broker, _)| !self.unreported_brokers.contains(broker));
        let histories = Vec::from_iter(counted.map(|(_, history)| history));
        for end in histories.first().into_iter().flat_map(|first| first.keys()) {
            let all = histories.iter().try_fold(Rates::default(), |mut sum, history| {
                sum += *history.get(end)?;
                Some(sum)
            });
            self.history.extend(all.map(|rates| (*end, rates)));
        }
    }
}

/// Sums the tables of usage of all brokers, or returns that of `only`.
pub(crate) async fn query_usage(cluster: &Cluster, query: &UsageQuery, only: Option<i32>) -> ClusterUsage {
    let registered = cluster.published().image.cluster.brokers.clone();
    let brokers = registered.values().map(|broker| (broker.id.0, broker.is_fenced));
    let selected = Vec::from_iter(brokers.filter(|(id, _)| only.is_none_or(|only| only == *id)));
    query.send(&cluster.brokers, &selected).await
}

pub(super) async fn query(cluster: Cluster, previous: Option<Arc<Traffic>>) -> Traffic {
    let query_broker = async |broker: NodeId| {
        let response = BrokerQuery::Activity.send(&cluster.brokers, broker.0).await;
        (broker, response.ok().and_then(|response| response.activity))
    };
    let live = cluster.live_brokers();
    let registered = Vec::from_iter(cluster.published().image.cluster.brokers.keys().copied());
    let fenced = registered.into_iter().filter(|broker| !live.contains(broker)).collect();
    let activities = join_all(live.into_iter().map(query_broker)).await;
    Traffic::sum(activities, fenced, previous.as_deref(), cluster.now())
}

const PERIOD_MS: i64 = klamm_server::TRAFFIC_PERIOD.as_millis() as i64;
const HISTORY_MS: i64 = 3_600_000;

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
        let (first, second) = (PERIOD_MS, 2 * PERIOD_MS);
        let activities = vec![
            (NodeId(1), Some(activity(&[(0, 1.0), (first, 2.0), (second, 3.0)]))),
            (NodeId(2), Some(activity(&[(first, 5.0)]))),
            (NodeId(3), None),
        ];
        let sum = Traffic::sum(activities, Vec::new(), None, second);
        assert_eq!(sum.tiered_topics["t"], tiering(4));
        assert_eq!(sum.history, [(first, rates(7.0))].into());
        assert_eq!(
            (sum.topic_rates("t"), &sum.unreported_brokers[..]),
            (rates(3.0), &[NodeId(3)][..])
        );

        // Broker 2 dies, and broker 1 takes over its load.
        let last = 3 * PERIOD_MS;
        let activities = vec![(NodeId(1), Some(activity(&[(first, 2.0), (second, 3.0), (last, 7.0)])))];
        let sum = Traffic::sum(activities, vec![NodeId(2)], Some(&sum), last);
        assert_eq!(sum.history, [(first, rates(7.0)), (last, rates(7.0))].into());
    }
}
