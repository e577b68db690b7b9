//! The totally ordered history of a run: the call and return of each client operation, and each node stop.
//!
//! Clients and the whole-log reader only record events; the checkers evaluate them after the run. An operation takes effect
//! between its call and its return. An operation whose response was lost has no return and may take effect at any later time. For
//! these, the history keeps only the values sent and the offsets up to which records may be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use klamm_coordinator_runtime::{GROUP_METADATA_TOPIC, coordinator_partition};
use klamm_metadata::MetadataImage;
use klamm_types::{NodeId, TopicPartition, Uuid};
use parking_lot::{Mutex, MutexGuard};

use crate::checkers::in_sync;
use crate::durability::{Acks, Durability, DurabilityConfig, NodeStop, PermittedLosses, StopKind, Tick};
use crate::power_cut::PowerCut;
use crate::registrations::{self, Registration};
use crate::topics::LiveTopic;
use crate::value::ValueId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionKey {
    pub topic: Uuid,
    pub partition: i32,
}

/// A point in time during a run, together with the earliest tick from which the state that nodes reported is guaranteed to
/// have survived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment {
    pub ms: u64,
    pub tick: Tick,
    /// State reported before this tick may have been lost.
    pub valid_since: Tick,
}

impl Moment {
    pub fn is_still_valid(&self, then: Tick) -> bool {
        then >= self.valid_since
    }
}

/// The history of a run. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub struct State {
    now: Tick,
    allows_unclean_elections: bool,
    pub operations: Vec<Operation>,
    pub stops: Vec<NodeStop>,
    /// The topics whose `compression.type` may have changed.
    pub recompressed: BTreeSet<String>,
    /// The process pauses of each node, in milliseconds.
    pauses: Vec<(NodeId, RangeInclusive<u64>)>,
    /// The pauses after which a controller may have replaced a leader early.
    pub long_pauses: Vec<(NodeId, Range<Tick>)>,
    pub partitions: BTreeMap<PartitionKey, Partition>,
    /// The published registrations of each partition, including internal topics.
    pub registered: BTreeMap<PartitionKey, Vec<Registration>>,
    /// For each partition, the newest leader epoch that has appeared in the leader's own metadata, and the last tick before
    /// that epoch appeared.
    known_to_leaders: BTreeMap<PartitionKey, (i32, Tick)>,
    /// The topic ID and partition count of `__consumer_offsets`.
    offsets_topic: Option<(Uuid, i32)>,
    /// The newest published epoch of each broker.
    broker_epochs: BTreeMap<NodeId, i64>,
    /// The epoch of each broker when it last stopped.
    stopped_epochs: BTreeMap<NodeId, i64>,
    /// The partition to which each value was sent, indexed by value ID.
    pub values: Vec<PartitionKey>,
    /// The position of each continuously polling consumer.
    seen: BTreeMap<(Arc<str>, PartitionKey), i64>,
}

/// An operation that received a response.
#[derive(Clone, Debug)]
pub struct Operation {
    pub client: Arc<str>,
    pub partition: PartitionKey,
    /// The node that responded.
    pub node: NodeId,
    pub call: Tick,
    pub returned: Tick,
    pub observation: Observation,
}

/// The information that a response gives about a partition.
#[derive(Clone, Debug)]
pub enum Observation {
    /// These values were appended at consecutive offsets from `base_offset`.
    Acked {
        values: Vec<ValueId>,
        base_offset: i64,
        acks: Acks,
    },
    /// These values were sent with `acks=0` between the acknowledged values `before` and `after`, all on one connection.
    Unacknowledged {
        values: Vec<ValueId>,
        before: ValueId,
        after: ValueId,
    },
    /// These values start the batches that one connection had sent without waiting, and that failed when their leader was replaced.
    /// The broker was not allowed to work ahead for them.
    Deposed { values: Vec<ValueId> },
    /// These values were rejected.
    Rejected { values: Vec<ValueId> },
    /// The records returned for a fetch at `from`, excluding any below that offset.
    Polled { from: i64, records: Vec<(i64, ValueId)> },
    /// A fetch at `from` failed with `OFFSET_OUT_OF_RANGE`.
    OutOfRange { from: i64 },
    /// The earliest and latest offsets according to ListOffsets.
    ListedBounds { log_start: i64, high_watermark: i64 },
    /// The log start offset and high watermark according to a fetch response. A new leader's high watermark may be stale.
    FetchedBounds { log_start: i64, high_watermark: i64 },
    /// Records below `to` are deleted.
    Deleted { to: i64 },
    /// All records between two offsets, from a read of the whole log.
    FullRead {
        start: i64,
        end: i64,
        records: Vec<(i64, ValueId)>,
    },
}

#[derive(Clone, Debug)]
pub struct Partition {
    pub named: TopicPartition,
    /// Retention may move the log start at any time.
    pub has_retention: bool,
    pub durability_config: DurabilityConfig,
    /// The topic is, or may be, deleted.
    pub is_retired: bool,
    /// DeleteRecords requests: the earliest tick at which each may take effect, and its offset.
    pub deletions: Vec<(Tick, i64)>,
    /// Offsets removed by compaction.
    pub cleaned: BTreeSet<i64>,
    /// Offsets that a power loss removed from the middle of some replica's log.
    pub holes: Vec<Range<i64>>,
    pub power_cuts: Vec<PowerCut>,
}

impl History {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Permits data loss through unclean elections. Must be called before the first partition is opened.
    pub fn allow_unclean_elections(&self) {
        self.lock().allows_unclean_elections = true;
    }

    /// Returns the tick for a request that is about to be sent.
    pub fn call(&self) -> Tick {
        self.lock().tick()
    }

    /// Allocates value IDs for records that are about to be sent.
    pub fn new_values(&self, partition: PartitionKey, count: usize) -> Vec<ValueId> {
        let mut state = self.lock();
        let first = state.values.len();
        state.values.resize(first + count, partition);
        (first..first + count).map(|id| id as ValueId).collect()
    }

    /// Adds a partition that is known to exist to the history, and returns its key.
    pub fn open(&self, topic: &LiveTopic, partition: i32) -> PartitionKey {
        let key = PartitionKey {
            topic: topic.id,
            partition,
        };
        let mut state = self.lock();
        let allows_unclean_elections = state.allows_unclean_elections;
        state.partitions.entry(key).or_insert_with(|| Partition {
            named: TopicPartition::new(&topic.name, partition),
            has_retention: topic.has_retention,
            durability_config: DurabilityConfig {
                min_insync_replicas: topic.min_insync_replicas,
                is_flushed: topic.syncs_every_write,
                allows_unclean_elections,
            },
            is_retired: false,
            deletions: Vec::new(),
            cleaned: BTreeSet::new(),
            holes: Vec::new(),
            power_cuts: Vec::new(),
        });
        key
    }

    /// Records a response. Responses about a topic that may be deleted are ignored.
    pub fn record_response(
        &self,
        client: &Arc<str>,
        partition: PartitionKey,
        node: NodeId,
        call: Tick,
        observation: Observation,
    ) {
        let mut state = self.lock();
        let returned = state.tick();
        if state.partitions.get(&partition).is_none_or(|known| known.is_retired) {
            return;
        }
        state.operations.push(Operation {
            client: client.clone(),
            partition,
            node,
            call,
            returned,
            observation,
        });
    }

    /// Records that a consumer has read all records below `offset`.
    pub fn record_position(&self, client: &Arc<str>, partition: PartitionKey, offset: i64) {
        self.lock().seen.insert((client.clone(), partition), offset);
    }

    pub fn has_seen(&self, client: &str, partition: PartitionKey, offset: i64) -> bool {
        let seen = self.lock().seen.get(&(client.into(), partition)).copied();
        seen.is_some_and(|position| position > offset)
    }

    /// Returns the partition's name for messages.
    pub fn name(&self, partition: PartitionKey) -> String {
        let state = self.lock();
        let known = state.partitions.get(&partition);
        known.map_or_else(|| format!("{partition:?}"), |known| known.named.to_string())
    }

    /// Records a DeleteRecords request. Call this before sending, because the request may take effect without a response.
    pub fn may_delete_to(&self, partition: PartitionKey, offset: i64) {
        let mut state = self.lock();
        let now = state.tick();
        if let Some(partition) = state.partitions.get_mut(&partition) {
            partition.deletions.push((now, offset));
        }
    }

    /// Records that compaction removed these offsets.
    pub fn record_cleaned(&self, partition: PartitionKey, offsets: impl IntoIterator<Item = i64>) {
        if let Some(partition) = self.lock().partitions.get_mut(&partition) {
            partition.cleaned.extend(offsets);
        }
    }

    /// Records that a replica of the named partition lacks these offsets but has later ones.
    pub fn record_hole(&self, name: &TopicPartition, offsets: Range<i64>) {
        for partition in self.lock().partitions.values_mut().filter(|known| known.named == *name) {
            partition.holes.push(offsets.clone());
        }
    }

    /// Marks a topic as possibly deleted, or clears the mark.
    pub fn retire(&self, topic: Uuid, is_retired: bool) {
        let mut state = self.lock();
        let in_topic = state.partitions.iter_mut().filter(|(key, _)| key.topic == topic);
        for (_, partition) in in_topic {
            partition.is_retired = is_retired;
        }
    }

    /// Records that a node stops now.
    pub fn record_stop(&self, node: NodeId, stop_kind: StopKind) {
        let mut state = self.lock();
        let at = state.tick();
        state.stops.push(NodeStop {
            at,
            node,
            stop_kind,
            flushed: BTreeMap::new(),
        });
        let epoch = state.broker_epochs.get(&node).copied().unwrap_or(-1);
        state.stopped_epochs.insert(node, epoch);
    }

    /// Records a process pause, in milliseconds.
    pub fn record_pause(&self, node: NodeId, during: RangeInclusive<u64>) {
        self.lock().pauses.push((node, during));
    }

    /// Records that `node` resumes now from a pause that began at `since` and was long enough for an early failover.
    pub fn record_long_pause(&self, node: NodeId, since: Tick) {
        let mut state = self.lock();
        let now = state.tick();
        state.long_pauses.push((node, since..now));
    }

    /// Returns whether `node` was paused for the whole interval, so that none of its timers fired.
    pub fn was_paused(&self, node: NodeId, from_ms: u64, to_ms: u64) -> bool {
        let state = self.lock();
        let mut pauses = state.pauses.iter().filter(|(paused, _)| *paused == node);
        pauses.any(|(_, during)| during.contains(&from_ms) && during.contains(&to_ms))
    }

    /// Records the metadata that a node published, and returns a violation if there is one.
    pub fn record_published(&self, publisher: NodeId, image: &MetadataImage) -> Option<String> {
        let mut state = self.lock();
        for (node, epoch) in registrations::broker_epochs(image) {
            let known = state.broker_epochs.entry(node).or_insert(epoch);
            *known = epoch.max(*known);
        }
        if let Some(topic) = image.topics.get_by_name(GROUP_METADATA_TOPIC) {
            state.offsets_topic = Some((topic.id, topic.partitions.len() as i32));
        }
        let State {
            now,
            allows_unclean_elections,
            partitions,
            registered,
            known_to_leaders,
            broker_epochs,
            stopped_epochs,
            ..
        } = &mut *state;
        let is_current = |node: NodeId| {
            // Count only unfenced brokers, because a broker reports its incomplete logs between its registration and its
            // unfencing.
            let unfenced = image.cluster.broker(node).filter(|broker| !broker.is_fenced);
            let in_image = unfenced.map(|broker| broker.epoch.0);
            in_image == broker_epochs.get(&node).copied() && in_image > stopped_epochs.get(&node).copied()
        };
        for topic in image.topics.iter() {
            for (id, registration) in &topic.partitions {
                let key = PartitionKey {
                    topic: topic.id,
                    partition: id.0,
                };
                let all = registered.entry(key).or_default();
                let known = all
                    .iter()
                    .rev()
                    .find(|entry| entry.partition_epoch <= registration.partition_epoch.0);
                let next = Registration::new(*now + 1, registration, is_current);
                let is_new = all.last().is_none_or(|last| next.is_newer_than(last));
                let min = partitions
                    .get(&key)
                    .map(|known| known.durability_config.min_insync_replicas);
                if let Some(violation) = in_sync::check(known, &next, min, *allows_unclean_elections) {
                    return Some(format!("{}-{}: {violation}", topic.name, id.0));
                }
                if is_new {
                    *now += 1;
                    all.push(next);
                }
                if next.leader == publisher {
                    let known = known_to_leaders.entry(key).or_insert((next.leader_epoch, *now));
                    if next.leader_epoch > known.0 {
                        *known = (next.leader_epoch, *now);
                    }
                }
            }
        }
        None
    }

    /// Records the recovery points that a node had when it last stopped. If `is_monotonic` is set, the recovery points from
    /// the node's earlier stops still apply as lower bounds.
    pub fn record_flushed(&self, node: NodeId, mut flushed: BTreeMap<TopicPartition, i64>, is_monotonic: bool) {
        let mut state = self.lock();
        let mut stops = state.stops.iter_mut().rev().filter(|end| end.node == node);
        let last = stops.next();
        if let Some(before) = stops.next().filter(|_| is_monotonic) {
            for (partition, offset) in &before.flushed {
                let known = flushed.entry(partition.clone()).or_insert(*offset);
                *known = (*offset).max(*known);
            }
        }
        if let Some(last) = last {
            last.flushed = flushed;
        }
    }

    /// Returns whether any node has stopped since `then`.
    pub fn has_stopped_since(&self, then: Tick) -> bool {
        self.lock().stops.iter().any(|end| end.at > then)
    }

    /// Returns whether a record acknowledged with acks=all at `since` must still exist, because it cannot be deleted or lost.
    pub fn is_retained(&self, partition: PartitionKey, offset: i64, since: Tick) -> bool {
        let state = self.lock();
        let Some(known) = state.partitions.get(&partition).filter(|known| !known.is_retired) else {
            return false;
        };
        let durability = Durability {
            acks: Acks::All,
            leader: NodeId::NONE,
        };
        let lost_from = state.losses(partition).lost_from(durability, &(since..state.now + 1));
        offset >= known.deletable_to(state.now) && offset < lost_from
    }

    /// Records a registration as if a node had published it.
    #[cfg(test)]
    pub fn register(&self, partition: PartitionKey, registered: Registration) {
        let mut state = self.lock();
        let at = state.tick();
        let all = state.registered.entry(partition).or_default();
        all.push(Registration { at, ..registered });
    }

    /// Returns the partition's newest registration.
    pub fn registered(&self, partition: PartitionKey) -> Option<Registration> {
        self.lock().registered.get(&partition)?.last().copied()
    }

    /// Returns whether any node's metadata shows that `node` no longer coordinates the group. `node` itself may not know yet.
    pub fn has_lost_group(&self, node: NodeId, group: &str) -> bool {
        let offsets_topic = self.lock().offsets_topic;
        let registered = offsets_topic.and_then(|(topic, count)| {
            let partition = coordinator_partition(group, count).0;
            self.registered(PartitionKey { topic, partition })
        });
        registered.is_some_and(|registered| registered.leader != node)
    }

    /// Returns whether `node` has led the partition without interruption since `since`, according to the newest metadata.
    pub fn has_led_since(&self, partition: PartitionKey, node: NodeId, since: Tick) -> bool {
        let state = self.lock();
        state.losses(partition).led_throughout(node, &(since..state.now + 1))
    }

    /// Like [`Self::has_led_since`], for topics whose records the history does not track. A leader epoch starts when the
    /// leader learns of it, because a leader that was partitioned and re-elected acts in its old epoch until then.
    pub fn leads_since(&self, partition: PartitionKey, node: NodeId, since: Tick) -> bool {
        let state = self.lock();
        let all = state.registered.get(&partition).map_or(&[][..], Vec::as_slice);
        let Some(newest) = all.last().filter(|newest| newest.leader == node) else {
            return false;
        };
        let known = state.known_to_leaders.get(&partition);
        let has_stopped = state.stops.iter().any(|end| end.node == node && end.at > since);
        known.is_some_and(|(epoch, at)| *epoch == newest.leader_epoch && *at < since) && !has_stopped
    }

    /// Returns whether the partition has been given to `node` after `since`.
    pub fn is_elected_since(&self, partition: PartitionKey, node: NodeId, since: Tick) -> bool {
        let state = self.lock();
        let all = state.registered.get(&partition).map_or(&[][..], Vec::as_slice);
        all.array_windows().any(|[before, after]| {
            after.at > since && after.leader == node && before.leader_epoch != after.leader_epoch
        })
    }

    /// Returns whether the leader's log may have offset gaps, either from compaction or because a replica with a hole in
    /// its log was elected.
    pub fn has_gaps(&self, partition: PartitionKey) -> bool {
        let state = self.lock();
        state.partitions.get(&partition).is_some_and(|known| {
            !known.cleaned.is_empty() || !known.holes.is_empty() && state.losses(partition).may_have_lost_since(0)
        })
    }

    pub fn may_have_lost_since(&self, partition: PartitionKey, since: Tick) -> bool {
        self.lock().losses(partition).may_have_lost_since(since)
    }

    /// Whether `node` was among the replicas at `since` and in every registration after it.
    pub fn is_replica_since(&self, partition: PartitionKey, node: NodeId, since: Tick) -> bool {
        let state = self.lock();
        let all = state.registered.get(&partition).map_or(&[][..], Vec::as_slice);
        let first = all.partition_point(|entry| entry.at <= since).checked_sub(1);
        first.is_some_and(|first| all[first..].iter().all(|entry| entry.replicas.contains(node)))
    }

    /// Returns whether the log start offset may now be greater than `offset`.
    pub fn may_start_beyond(&self, partition: PartitionKey, offset: i64) -> bool {
        let state = self.lock();
        let known = state.partitions.get(&partition);
        known.is_none_or(|known| known.is_retired || known.deletable_to(state.now) > offset)
    }

    /// Returns the first tick after the last power loss. Unflushed data that a node reported before this tick may have been
    /// lost.
    pub fn valid_since(&self) -> Tick {
        let state = self.lock();
        let mut lossy = state
            .stops
            .iter()
            .rev()
            .filter(|end| end.stop_kind == StopKind::PowerLoss);
        lossy.next().map_or(0, |end| end.at + 1)
    }
}

impl Operation {
    pub fn durability(&self, acks: Acks) -> Durability {
        Durability {
            acks,
            leader: self.node,
        }
    }
}

impl State {
    fn tick(&mut self) -> Tick {
        self.now += 1;
        self.now
    }

    pub fn losses(&self, key: PartitionKey) -> PermittedLosses {
        let Some(partition) = self.partitions.get(&key) else {
            return PermittedLosses::default();
        };
        let registered = self.registered.get(&key).map_or(&[][..], Vec::as_slice);
        PermittedLosses::new(&self.stops, registered, &partition.named, partition.durability_config)
    }
}

impl Partition {
    /// Returns the offset below which records, and their producer state, may be deleted at tick `at`.
    pub fn deletable_to(&self, at: Tick) -> i64 {
        let requested = self.deletions.iter().filter(|(call, _)| *call <= at);
        if self.has_retention {
            i64::MAX
        } else {
            requested.map(|(_, to)| *to).max().unwrap_or(0)
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_metadata::MetadataDelta;
    use klamm_protocol::MetadataRecord;
    use klamm_protocol::messages::partition_record::PartitionRecord;
    use klamm_protocol::messages::topic_record::TopicRecord;

    use super::*;

    fn publish(history: &History, publisher: NodeId, epoch: i32) {
        let topic = TopicRecord {
            name: "queue".to_owned(),
            topic_id: KEY.topic,
            ..TopicRecord::default()
        };
        let partition = PartitionRecord {
            partition_id: KEY.partition,
            topic_id: KEY.topic,
            replicas: vec![LEADER.0],
            isr: vec![LEADER.0],
            directories: vec![Uuid::UNASSIGNED_DIRECTORY],
            leader: LEADER.0,
            leader_epoch: epoch,
            partition_epoch: epoch,
            ..PartitionRecord::default()
        };
        let mut delta = MetadataDelta::new(MetadataImage::default());
        delta.replay(&MetadataRecord::Topic(topic)).unwrap();
        delta.replay(&MetadataRecord::Partition(partition)).unwrap();
        assert_eq!(history.record_published(publisher, &delta.into_image()), None);
    }

    #[test]
    fn an_epoch_starts_when_its_leader_publishes_it() {
        let history = History::default();
        publish(&history, LEADER, 0);
        let first = history.call();
        assert!(history.leads_since(KEY, LEADER, first));
        publish(&history, NodeId(1), 2);
        let unaware = history.call();
        assert!(!history.leads_since(KEY, LEADER, unaware));
        publish(&history, LEADER, 2);
        let aware = history.call();
        publish(&history, LEADER, 2);
        let leads = [first, unaware, aware].map(|since| history.leads_since(KEY, LEADER, since));
        assert_eq!(leads, [false, false, true]);
    }

    #[test]
    fn an_interval_must_be_within_one_pause_of_the_node() {
        let history = History::default();
        history.record_pause(LEADER, 10..=20);
        history.record_pause(LEADER, 30..=40);
        assert!(history.was_paused(LEADER, 10, 20));
        assert!(!history.was_paused(NodeId(1), 10, 20));
        for (from_ms, to_ms) in [(9, 20), (10, 21), (15, 35)] {
            assert!(!history.was_paused(LEADER, from_ms, to_ms), "{from_ms} to {to_ms}");
        }
    }

    const LEADER: NodeId = NodeId(4);
    const KEY: PartitionKey = PartitionKey {
        topic: Uuid::from_u64_pair(8, 8),
        partition: 0,
    };
}
