//! The consumer lag of all groups, by group and by topic, with one hour of history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use klamm_client::{ClientError, GroupPosition, UnreadByPosition, fetch_positions, list_coordinator_groups};
use klamm_coordinator_runtime::GROUP_METADATA_TOPIC;
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_types::{NodeId, TopicName};
use parking_lot::Mutex;

use super::Cluster;
use super::groups::describe;
use crate::failure::Failure;
use crate::visitor::{Permission, Visitor};

#[derive(Default)]
pub(crate) struct Lags {
    pub(crate) groups: BTreeMap<Arc<str>, GroupLag>,
    /// The groups that read each topic.
    topics: BTreeMap<TopicName, Vec<(Arc<str>, Lag)>>,
    /// Coordinators whose groups could not be queried.
    pub(crate) failures: Vec<(NodeId, Failure)>,
    /// The number of offsets topic partitions without a leader. Their groups have no coordinator.
    pub(crate) leaderless: usize,
}

#[derive(Clone)]
pub(crate) struct GroupLag {
    /// The group type: `classic`, `consumer`, `share` or `streams`.
    pub(crate) kind: String,
    pub(crate) state: String,
    /// The group's total lag, or `None` if the group has no committed offsets.
    pub(crate) lag: Option<Lag>,
    pub(crate) trend: Trend,
}

/// The lag over several partitions: the sum in records, and the maximum in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Lag {
    pub(crate) records: i64,
    pub(crate) seconds: f64,
    /// Whether the real lag may be higher, because a leader did not respond, or because a partition has no committed offset.
    pub(crate) is_partial: bool,
    /// Whether `seconds` is only a lower limit, because a leader has restarted or runs Apache Kafka.
    pub(crate) is_time_partial: bool,
}

/// Lag samples, oldest first: the time in milliseconds since the Unix epoch, and the lag in records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trend(pub(crate) Vec<(i64, i64)>);

impl Lags {
    pub(crate) fn groups_of(&self, topic: &str) -> &[(Arc<str>, Lag)] {
        self.topics.get(topic).map_or(&[], Vec::as_slice)
    }

    /// Returns the lag on `topic` of the group whose lag in seconds is largest.
    pub(crate) fn topic_lag(&self, topic: &str) -> Option<Lag> {
        let mut lags = self.groups_of(topic).iter().map(|(_, lag)| *lag);
        let largest = lags.clone().max_by_key(Lag::sort_key)?;
        Some(Lag {
            is_partial: lags.any(|lag| lag.is_partial),
            ..largest
        })
    }

    /// Returns a copy with only the groups and topics that the visitor may describe. A group that also reads other topics
    /// has no trend, because the trend covers all its topics.
    pub(crate) fn visible_to(&self, visitor: &Visitor) -> Self {
        let mut visible = Self {
            failures: self.failures.clone(),
            leaderless: self.leaderless,
            ..Self::default()
        };
        for (id, group) in self
            .groups
            .iter()
            .filter(|(id, _)| visitor.may(Permission::DescribeGroup(id)))
        {
            visible.groups.insert(
                id.clone(),
                GroupLag {
                    lag: None,
                    ..group.clone()
                },
            );
        }
        for (topic, readers) in &self.topics {
            let sees_topic = visitor.sees_topic(topic);
            for (id, lag) in readers {
                match visible.groups.get_mut(id) {
                    Some(group) if sees_topic => {
                        group.lag = Some(group.lag.into_iter().chain([*lag]).sum());
                        visible
                            .topics
                            .entry(topic.clone())
                            .or_default()
                            .push((id.clone(), *lag));
                    }
                    Some(group) => group.trend = Trend::default(),
                    None => {}
                }
            }
        }
        visible
    }

    fn mark_partial(&mut self, id: Arc<str>, topic: TopicName) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        group.lag.get_or_insert_default().is_partial = true;
        let readers = self.topics.entry(topic).or_default();
        match readers.iter_mut().find(|(reader, _)| *reader == id) {
            Some((_, lag)) => lag.is_partial = true,
            None => readers.push((
                id,
                Lag {
                    is_partial: true,
                    ..Lag::default()
                },
            )),
        }
    }

    /// Adds the lag of `groups`. `positions` must be ordered by group, then by topic.
    fn add(&mut self, groups: &[ListedGroup], positions: &[GroupPosition], unread: &UnreadByPosition) {
        for listed in groups {
            let group = GroupLag {
                kind: listed.group_type.to_lowercase(),
                state: listed.group_state.clone(),
                lag: None,
                trend: Trend::default(),
            };
            self.groups.insert(listed.group_id.as_str().into(), group);
        }
        for topic_positions in
            positions.chunk_by(|a, b| (&a.group, &a.partition.topic) == (&b.group, &b.partition.topic))
        {
            let Some((id, mut group)) = self.groups.remove_entry(&topic_positions[0].group) else {
                continue;
            };
            let lag: Lag = topic_positions
                .iter()
                .map(|position| Lag::at_position(position, unread))
                .sum();
            group.lag = Some(group.lag.into_iter().chain([lag]).sum());
            self.topics
                .entry(topic_positions[0].partition.topic.clone())
                .or_default()
                .push((id.clone(), lag));
            self.groups.insert(id, group);
        }
    }
}

impl Lag {
    pub(crate) fn at_position(position: &GroupPosition, unread: &UnreadByPosition) -> Self {
        let found = position.find_in(unread).ok();
        let (records, wait) = found.map_or((0, None), |unread| position.lag(&unread));
        Self {
            records,
            seconds: wait.unwrap_or_default().seconds(),
            is_partial: found.is_none(),
            is_time_partial: wait.is_none_or(|wait| wait.is_lower_limit),
        }
    }

    /// Returns the sort key for lists.
    pub(crate) fn sort_key(&self) -> (i64, i64) {
        (self.seconds as i64, self.records)
    }
}

impl std::iter::Sum for Lag {
    fn sum<I: Iterator<Item = Self>>(lags: I) -> Self {
        lags.fold(Self::default(), |sum, lag| Self {
            records: sum.records.saturating_add(lag.records),
            seconds: sum.seconds.max(lag.seconds),
            is_partial: sum.is_partial || lag.is_partial,
            is_time_partial: sum.is_time_partial || lag.is_time_partial,
        })
    }
}

impl Trend {
    /// Returns the lag's growth in records per second over the last minute. It is zero unless the last seconds confirm it.
    pub(crate) fn slope(&self) -> Option<f64> {
        let (last, earlier) = self.0.split_last()?;
        let slope_over = |span_ms: i64| {
            let first = earlier.iter().min_by_key(|(at, _)| (last.0 - at).abs_diff(span_ms))?;
            let elapsed_ms = Some(last.0 - first.0).filter(|ms| (1..=2 * SLOPE_MS).contains(ms))?;
            Some((last.1 - first.1) as f64 * 1000.0 / elapsed_ms as f64)
        };
        let (slope, recent) = slope_over(SLOPE_MS).zip(slope_over(SLOPE_MS / 4))?;
        Some(if slope * recent > 0.0 { slope } else { 0.0 })
    }

    /// Adds a lag sample. If the history is then too long, removes the sample whose two neighbors are closest together. The last
    /// minute keeps more detail.
    fn record(&mut self, now: i64, records: i64) {
        self.0.retain(|(at, _)| (now - TREND_MS..now).contains(at));
        self.0.push((now, records));
        if self.0.len() > TREND_POINTS_MAX {
            let weight = |at: usize| if now - self.0[at].0 <= SLOPE_MS { 12 } else { 1 };
            let closest = (1..self.0.len() - 1).min_by_key(|at| (self.0[at + 1].0 - self.0[at - 1].0) * weight(*at));
            self.0.remove(closest.unwrap_or(0));
        }
        self.0.shrink_to_fit();
    }
}

pub(super) async fn query(cluster: Cluster, previous: Option<Arc<Lags>>) -> Lags {
    let brokers = &cluster.brokers;
    let lags = Mutex::new(Lags::default());
    let uncommitted = Mutex::new(BTreeSet::new());
    let query_coordinator = async |broker: NodeId| {
        // Process the groups in batches and sum each batch immediately, because the per-partition data of all groups would
        // take megabytes.
        for groups in list_coordinator_groups(brokers, broker.0)
            .await?
            .chunks(GROUPS_PER_BATCH)
        {
            let positions = fetch_positions(brokers, broker.0, groups).await?;
            let others = cluster.find_uncommitted(&positions);
            let unread = brokers.find_unread_records(&[&positions[..], &others].concat()).await;
            let with_records = others.into_iter().filter(|position| position.may_have_records(&unread));
            uncommitted
                .lock()
                .extend(with_records.map(|position| (position.group, position.partition.topic)));
            for groups in groups.chunks(DESCRIPTIONS_IN_FLIGHT_MAX) {
                let queries: Vec<_> = groups
                    .iter()
                    .map(|group| find_uncommitted_topics(&cluster, broker, group, &positions))
                    .collect();
                for topics in join_all(queries).await {
                    uncommitted.lock().extend(topics?);
                }
            }
            lags.lock().add(groups, &positions, &unread);
        }
        Ok::<_, ClientError>(())
    };
    let live = cluster.live_brokers();
    let results = join_all(live.iter().copied().map(query_coordinator)).await;
    let mut lags = lags.into_inner();
    let failure = |(broker, results): (NodeId, Result<(), ClientError>)| Some((broker, results.err()?.into()));
    lags.failures = live.into_iter().zip(results).filter_map(failure).collect();
    if let Ok(offsets) = cluster.topic(GROUP_METADATA_TOPIC) {
        lags.leaderless = offsets
            .partitions
            .values()
            .filter(|partition| !partition.has_leader())
            .count();
    }
    let now = cluster.now();
    for (id, group) in &mut lags.groups {
        if let Some(previous_group) = previous.as_ref().and_then(|previous| previous.groups.get(id)) {
            group.trend = previous_group.trend.clone();
        }
        if let Some(lag) = group.lag.filter(|lag| !lag.is_partial) {
            group.trend.record(now, lag.records);
        }
    }
    // The chart still follows the committed partitions, because some clients never commit an empty partition.
    for (id, topic) in uncommitted.into_inner() {
        lags.mark_partial(id, topic);
    }
    lags
}

/// Returns the group's ID with each topic in which it may have an assigned partition without a committed offset.
async fn find_uncommitted_topics(
    cluster: &Cluster,
    coordinator: NodeId,
    group: &ListedGroup,
    positions: &[GroupPosition],
) -> Result<BTreeSet<(Arc<str>, TopicName)>, ClientError> {
    if group.group_state == "Empty" {
        return Ok(BTreeSet::new());
    }
    let id: Arc<str> = group.group_id.as_str().into();
    let description = describe(&cluster.admin_for(coordinator), &group.group_type.to_lowercase(), &id).await;
    let own = positions.iter().filter(|position| position.group == id);
    let committed: BTreeSet<_> = own.map(|position| &position.partition).collect();
    match description {
        Ok((_, members)) => {
            let assigned = members.into_iter().flat_map(|member| member.assignment);
            let uncommitted =
                assigned.filter(|partition| !committed.contains(partition) && cluster.topic(&partition.topic).is_ok());
            Ok(uncommitted.map(|partition| (id.clone(), partition.topic)).collect())
        }
        Err(ClientError::Code { .. }) => Ok(committed
            .iter()
            .map(|partition| (id.clone(), partition.topic.clone()))
            .collect()),
        Err(error) => Err(error),
    }
}

pub(crate) const TREND_MS: i64 = 3_600_000;
const GROUPS_PER_BATCH: usize = 100;
const DESCRIPTIONS_IN_FLIGHT_MAX: usize = 10;
const SLOPE_MS: i64 = 60_000;
const TREND_POINTS_MAX: usize = 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trend_spans_an_hour_at_any_sampling_rate() {
        let mut trend = Trend::default();
        assert_eq!(trend.slope(), None);
        // The lag falls by 2 per second for two hours, then grows by 7 per second for ten minutes.
        for second in (0..=7800).step_by(2) {
            trend.record(
                second * 1000,
                20_000 - 2 * second.min(7200) + 7 * (second - 7200).max(0),
            );
        }
        let gaps = trend.0.windows(2).map(|pair| pair[1].0 - pair[0].0);
        assert!(gaps.max().unwrap() <= 180_000, "{trend:?}");
        assert!(
            trend.0.len() <= TREND_POINTS_MAX && trend.0[0].0 < 4_400_000,
            "{trend:?}"
        );
        assert_eq!(trend.slope(), Some(7.0));
    }

    #[test]
    fn a_consumer_that_hangs_stops_catching_up_within_half_a_minute() {
        let mut trend = Trend::default();
        for second in (0..=3630).step_by(2) {
            trend.record(second * 1000, 500_000 - 100 * second.min(3600));
        }
        assert_eq!(trend.slope(), Some(0.0));
    }
}
