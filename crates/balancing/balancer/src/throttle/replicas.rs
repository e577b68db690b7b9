//! Maintains the balancer's entries in the topics' lists of throttled replicas.
//!
//! The lists also record which entries and which moves belong to the balancer. A marker is an entry `PARTITION:BROKER`
//! whose partition number is raised by an offset. No such partition exists, so every broker accepts and ignores it.
//!
//! | offset | meaning |
//! |---|---|
//! | 1,000,000,000 | the balancer added the entry without the offset to the same list |
//! | 1,500,000,000 | the balancer moves the replica to another log directory of the broker |
//! | 1,750,000,000 | the balancer's reassignment adds the broker, and removes none |
//! | 2,000,000,000 | the balancer's reassignment adds the broker |
//!
//! The markers are written before a move starts, and they disappear with the topic.

use std::collections::{BTreeMap, BTreeSet};

use klamm_channels::Cluster;
use klamm_client::ClientError;
use klamm_config::keys::topic;
use klamm_planner::{Move, Partition, ReplicaChange};
use klamm_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use klamm_types::{TopicName, TopicPartition};

use crate::configs::{self, Operation};

/// A topic's lists of throttled leader and follower replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ThrottledReplicas([ReplicaList; 2]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReplicaList {
    entries: Entries,
    /// Whether the list is `*`, or has another item that is not a pair of numbers. The balancer never changes such a list.
    is_opaque: bool,
}

/// Pairs of a partition number and a broker ID.
type Entries = BTreeSet<(i64, i32)>;

/// The brokers that take part in the move of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MovingReplicas {
    /// The replicas that may have to send the data, because any of them can become the leader.
    pub(crate) sources: Vec<i32>,
    pub(crate) added: BTreeSet<i32>,
    pub(crate) replication_factor_change: isize,
    /// The brokers whose replica moves to another log directory.
    pub(crate) within_brokers: BTreeSet<i32>,
    /// The added brokers that are in sync or have nearly caught up. Their follower throttle is lifted.
    pub(crate) caught_up: BTreeSet<i32>,
    /// Whether one of those is not in the ISR yet. The leader throttle is then lifted, because it cannot exempt one follower.
    pub(crate) is_joining: bool,
}

/// Writes the lists, and remembers its own entries because a broker may not show them yet.
#[derive(Default)]
pub(crate) struct ListWriter {
    written: BTreeMap<TopicName, [Entries; 2]>,
}

/// The two requests that update one topic. A request can have only one operation for each key.
#[derive(Debug, Default, PartialEq)]
struct TopicChanges {
    removals: Vec<AlterableConfig>,
    additions: Vec<AlterableConfig>,
}

impl ThrottledReplicas {
    pub(crate) const KEYS: [&str; 2] = [
        topic::LEADER_REPLICATION_THROTTLED_REPLICAS.name(),
        topic::FOLLOWER_REPLICATION_THROTTLED_REPLICAS.name(),
    ];

    /// Parses the values of [`Self::KEYS`].
    pub(crate) fn parse(values: [&str; 2]) -> Self {
        Self(values.map(|value| {
            let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
            let entries = items.map(|item| {
                let (partition, broker) = item.split_once(':')?;
                Some((partition.parse().ok()?, broker.parse().ok()?))
            });
            let entries: Option<Entries> = entries.collect();
            ReplicaList {
                is_opaque: entries.is_none(),
                entries: entries.unwrap_or_default(),
            }
        }))
    }

    pub(crate) fn has_own_entries(&self) -> bool {
        self.0.iter().any(|list| list.own_entries().next().is_some())
    }

    /// Returns whether the markers match the partition's ongoing move.
    pub(crate) fn owns(&self, partition: &Partition) -> bool {
        let moving = MovingReplicas::of_ongoing(partition);
        let number = i64::from(partition.name.partition.0);
        let has_marker = |offset: i64, broker: &i32| {
            self.0
                .iter()
                .any(|list| list.entries.contains(&(offset + number, *broker)))
        };
        let has_all_markers = |offset| moving.added.iter().all(|broker| has_marker(offset, broker));
        let owns_directory_move = moving
            .within_brokers
            .iter()
            .any(|broker| has_marker(DIRECTORY_MOVE, broker));
        if partition.is_reassigning() {
            !moving.added.is_empty() && moving.marker_offset().is_some_and(has_all_markers)
        } else {
            owns_directory_move
        }
    }

    /// Returns the entries that the balancer needs in each list for `moves`, given by partition number. An entry that the
    /// operator has added is not repeated, and so it stays when the move is complete.
    fn needed_entries(&self, moves: &[(i64, &MovingReplicas)], own: &[Entries; 2]) -> [Entries; 2] {
        let mut needed = [Entries::new(), Entries::new()];
        let marker_list = if self.0[FOLLOWERS].is_opaque {
            LEADERS
        } else {
            FOLLOWERS
        };
        for (number, moving) in moves {
            let sources = moving.sources.iter().filter(|_| !moving.is_joining);
            let copying = moving.added.difference(&moving.caught_up);
            let sources = sources.map(|broker| (LEADERS, *broker));
            for (list, broker) in sources.chain(copying.map(|broker| (FOLLOWERS, *broker))) {
                if !self.0[list].entries.contains(&(*number, broker)) || own[list].contains(&(*number, broker)) {
                    needed[list].extend([(*number, broker), (OWN_ENTRY + number, broker)]);
                }
            }
            let offset = moving.marker_offset().unwrap_or(REASSIGNMENT);
            needed[marker_list].extend(moving.added.iter().map(|broker| (offset + number, *broker)));
            needed[marker_list].extend(
                moving
                    .within_brokers
                    .iter()
                    .map(|broker| (DIRECTORY_MOVE + number, *broker)),
            );
        }
        for (needed, list) in needed.iter_mut().zip(&self.0) {
            needed.retain(|_| !list.is_opaque);
        }
        needed
    }

    /// Returns the changes that replace the balancer's `own` entries with the `needed` ones.
    fn changes(&self, own: &[Entries; 2], needed: &[Entries; 2]) -> TopicChanges {
        let mut changes = TopicChanges::default();
        let join = |entries: Entries| {
            entries
                .iter()
                .map(|(partition, broker)| format!("{partition}:{broker}"))
                .collect::<Vec<_>>()
                .join(",")
        };
        for (index, list) in self.0.iter().enumerate().filter(|(_, list)| !list.is_opaque) {
            let key = Self::KEYS[index];
            let obsolete = &own[index] - &needed[index];
            let missing = &needed[index] - &list.entries;
            if !obsolete.is_empty() {
                let becomes_empty = needed[index].is_empty() && list.entries.is_subset(&obsolete);
                let operation = if becomes_empty {
                    Operation::Delete
                } else {
                    Operation::Subtract
                };
                changes.removals.push(configs::change(operation, key, &join(obsolete)));
            }
            if !missing.is_empty() {
                changes
                    .additions
                    .push(configs::change(Operation::Append, key, &join(missing)));
            }
        }
        changes
    }
}

impl ReplicaList {
    fn own_entries(&self) -> impl Iterator<Item = (i64, i32)> {
        let is_own = |(partition, broker): &(i64, i32)| {
            *partition >= OWN_ENTRY || self.entries.contains(&(OWN_ENTRY + partition, *broker))
        };
        self.entries.iter().copied().filter(is_own)
    }
}

impl MovingReplicas {
    pub(crate) fn of_planned(planned: &Move) -> Self {
        let added: BTreeSet<i32> = planned.added_brokers().collect();
        let within_brokers = planned.copies.iter().filter(|copy| copy.source == copy.target);
        Self {
            sources: if added.is_empty() {
                Vec::new()
            } else {
                planned.from.clone()
            },
            within_brokers: within_brokers.map(|copy| copy.target).collect(),
            added,
            replication_factor_change: planned.to.len().cast_signed() - planned.from.len().cast_signed(),
            ..Self::default()
        }
    }

    pub(crate) fn of_ongoing(partition: &Partition) -> Self {
        let replicas = || partition.replicas.iter();
        let sources =
            replicas().filter(|replica| partition.is_reassigning() && replica.change != ReplicaChange::Adding);
        Self {
            sources: sources.map(|replica| replica.broker).collect(),
            added: partition.adding_replicas().map(|replica| replica.broker).collect(),
            replication_factor_change: partition.replication_factor_change(),
            within_brokers: replicas()
                .filter(|replica| replica.future.is_some())
                .map(|replica| replica.broker)
                .collect(),
            ..Self::default()
        }
    }

    /// Returns the offset of the markers for the added brokers, or `None` for a kind of reassignment that only other clients start.
    fn marker_offset(&self) -> Option<i64> {
        match self.replication_factor_change {
            0 => Some(REASSIGNMENT),
            change => (change == self.added.len().cast_signed()).then_some(GROWTH),
        }
    }

    /// Finds the new replicas that must no longer be throttled, given the partition's writes in bytes per second. Apache
    /// Kafka's high watermark waits for a replica that has nearly caught up, but its throttles still delay that replica. Writes
    /// with acks=all would then be blocked for as long as the broker's other copies exceed the rate.
    pub(crate) fn update_caught_up(&mut self, partition: &Partition, write_rate: u64) {
        let source_bytes = partition.copy_bytes();
        let backlog_max = (source_bytes / BACKLOG_DIVISOR).min(BACKLOG_BYTES_MAX);
        let backlog_max = backlog_max.max(write_rate.saturating_mul(BACKLOG_SECONDS));
        let caught_up = || {
            partition.adding_replicas().filter(move |replica| {
                replica.is_in_sync || (replica.bytes > 0 && replica.bytes.abs_diff(source_bytes) <= backlog_max)
            })
        };
        self.caught_up = caught_up().map(|replica| replica.broker).collect();
        self.is_joining = caught_up().any(|replica| !replica.is_in_sync);
    }

    /// Returns the brokers that write a copy.
    pub(crate) fn targets(&self) -> impl Iterator<Item = i32> {
        self.added.union(&self.within_brokers).copied()
    }
}

impl ListWriter {
    /// Makes the balancer's entries in the `observed` topics match `moves`.
    pub(crate) async fn update(
        &mut self,
        cluster: &Cluster,
        observed: &BTreeMap<TopicName, ThrottledReplicas>,
        moves: &BTreeMap<TopicPartition, MovingReplicas>,
    ) -> Result<(), ClientError> {
        let mut by_topic: BTreeMap<&TopicName, Vec<(i64, &MovingReplicas)>> = BTreeMap::new();
        for (name, moving) in moves {
            by_topic
                .entry(&name.topic)
                .or_default()
                .push((name.partition.0.into(), moving));
        }
        let mut removals = Vec::new();
        let mut additions = Vec::new();
        let mut written = BTreeMap::new();
        for (topic, lists) in observed {
            let mut own = self.written.get(topic).cloned().unwrap_or_default();
            own.iter_mut()
                .zip(&lists.0)
                .for_each(|(own, list)| own.extend(list.own_entries()));
            let needed = lists.needed_entries(by_topic.get(topic).map_or(&[], Vec::as_slice), &own);
            let changes = lists.changes(&own, &needed);
            removals.extend((!changes.removals.is_empty()).then(|| (topic.to_string(), changes.removals)));
            additions.extend((!changes.additions.is_empty()).then(|| (topic.to_string(), changes.additions)));
            if needed.iter().any(|entries| !entries.is_empty()) {
                written.insert(topic.clone(), needed);
            }
        }
        configs::alter_topics(cluster, removals).await?;
        // Remember the entries before they are written, because a request that fails may still have taken effect.
        self.written = written;
        configs::alter_topics(cluster, additions).await
    }
}

/// A new replica has nearly caught up if it lacks only this fraction of the partition, up to [`BACKLOG_BYTES_MAX`], or only
/// the writes of [`BACKLOG_SECONDS`].
const BACKLOG_DIVISOR: u64 = 100;
const BACKLOG_BYTES_MAX: u64 = 8 << 20;
const BACKLOG_SECONDS: u64 = 2;
const LEADERS: usize = 0;
const FOLLOWERS: usize = 1;
const OWN_ENTRY: i64 = 1_000_000_000;
const DIRECTORY_MOVE: i64 = 1_500_000_000;
const GROWTH: i64 = 1_750_000_000;
const REASSIGNMENT: i64 = 2_000_000_000;

#[cfg(test)]
mod tests {
    use klamm_planner::Replica;

    use super::*;

    /// Checks the changes that start the move of partition 7 from broker 1 to broker 4, or that end all moves.
    fn check(lists: [&str; 2], is_moving: bool, expected: &[(Operation, usize, &str)]) {
        let moving = MovingReplicas {
            sources: vec![1, 2],
            added: BTreeSet::from([4]),
            ..MovingReplicas::default()
        };
        let lists = ThrottledReplicas::parse(lists);
        let own = lists.0.each_ref().map(|list| list.own_entries().collect());
        let moves = if is_moving { vec![(7, &moving)] } else { Vec::new() };
        let TopicChanges { removals, additions } = lists.changes(&own, &lists.needed_entries(&moves, &own));
        let expected = expected
            .iter()
            .map(|(operation, list, value)| configs::change(*operation, ThrottledReplicas::KEYS[*list], value));
        assert_eq!([removals, additions].concat(), expected.collect::<Vec<_>>());
    }

    const OWN_LEADERS: &str = "7:1,7:2,1000000007:1,1000000007:2";
    const OWN_FOLLOWERS: &str = "7:4,1000000007:4,2000000007:4";

    #[test]
    fn a_move_adds_its_entries_once_and_deletes_the_lists_afterwards() {
        check(
            ["", ""],
            true,
            &[
                (Operation::Append, LEADERS, OWN_LEADERS),
                (Operation::Append, FOLLOWERS, OWN_FOLLOWERS),
            ],
        );
        check([OWN_LEADERS, OWN_FOLLOWERS], true, &[]);
        let deletions = [
            (Operation::Delete, LEADERS, OWN_LEADERS),
            (Operation::Delete, FOLLOWERS, OWN_FOLLOWERS),
        ];
        check([OWN_LEADERS, OWN_FOLLOWERS], false, &deletions);
    }

    #[test]
    fn a_replica_that_has_nearly_caught_up_is_not_throttled() {
        // Returns the throttled brokers of both lists, while brokers 4 and 5 copy a million bytes from broker 1.
        let throttled = |bytes: u64, is_in_sync: bool, write_rate: u64| {
            let replica = |broker: i32, bytes: u64, is_in_sync: bool, change: ReplicaChange| Replica {
                broker,
                directory: Some(0),
                bytes,
                is_in_sync,
                change,
                ..Replica::default()
            };
            let partition = Partition {
                name: TopicPartition::new("t", 7),
                replicas: vec![
                    replica(4, bytes, is_in_sync, ReplicaChange::Adding),
                    replica(5, 0, false, ReplicaChange::Adding),
                    replica(1, 1_000_000, true, ReplicaChange::Removing),
                ],
                leader: Some(1),
                min_isr: 1,
                traffic: 0,
            };
            let mut moving = MovingReplicas::of_ongoing(&partition);
            moving.update_caught_up(&partition, write_rate);
            let needed = ThrottledReplicas::default().needed_entries(&[(7, &moving)], &Default::default());
            assert!(needed[FOLLOWERS].contains(&(REASSIGNMENT + 7, 4)));
            needed.map(|entries| {
                let real = entries.into_iter().filter(|(number, _)| *number == 7);
                real.map(|(_, broker)| broker).collect::<Vec<i32>>()
            })
        };
        assert_eq!(throttled(900_000, false, 0), [vec![1], vec![4, 5]]);
        assert_eq!(throttled(995_000, false, 0), [vec![], vec![5]]);
        assert_eq!(throttled(900_000, false, 60_000), [vec![], vec![5]]);
        assert_eq!(throttled(1_000_000, true, 0), [vec![1], vec![5]]);
    }

    #[test]
    fn the_operators_entries_stay() {
        check(
            ["7:1", "*"],
            true,
            &[(Operation::Append, LEADERS, "7:2,1000000007:2,2000000007:4")],
        );
        let own = "7:2,1000000007:2,2000000007:4";
        check(
            [&format!("7:1,{own}"), "*"],
            false,
            &[(Operation::Subtract, LEADERS, own)],
        );
        check(["*", "*"], true, &[]);
        check(["0:1, 3:2", "99999999999999999999:1"], false, &[]);
    }
}
