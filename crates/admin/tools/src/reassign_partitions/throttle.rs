//! Reassignment throttles: rate limits on brokers, and lists of throttled replicas on topics.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, Reassignment, resource_type};
use klamm_types::{TopicName, TopicPartition};

use super::assignment::Assignment;
use super::plural;
use crate::failure::Outcome;
use crate::java;
use crate::lists::join;
use crate::terminal::Terminal;

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const DIRECTORIES_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// The brokers that a partition is copied from, and those that it is copied to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PartitionMove {
    from: BTreeSet<i32>,
    to: BTreeSet<i32>,
}

type PartitionMoves = BTreeMap<TopicPartition, PartitionMove>;

/// Throttles the ongoing and the proposed reassignments.
pub(super) async fn throttle_broker_moves(
    admin: &Admin,
    in_progress: &BTreeMap<TopicPartition, Reassignment>,
    proposed: &Assignment,
    current: &Assignment,
    rate: i64,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let moves = partition_moves(in_progress, proposed, current);
    for (topic, (leaders, followers)) in throttled_replicas(&moves) {
        let changes = [set(LEADER_REPLICAS, leaders), set(FOLLOWER_REPLICAS, followers)];
        admin.alter_configs(resource_type::TOPIC, topic, &changes).await?;
    }
    let brokers: BTreeSet<&i32> = moves
        .values()
        .flat_map(|partition_move| partition_move.from.union(&partition_move.to))
        .collect();
    for broker in brokers {
        let changes = [set(LEADER_RATE, rate), set(FOLLOWER_RATE, rate)];
        admin
            .alter_configs(resource_type::BROKER, &broker.to_string(), &changes)
            .await?;
    }
    terminal.line(format!("The inter-broker throttle limit was set to {rate} B/s"))?;
    Ok(())
}

/// Throttles moves between the log directories of each broker.
pub(super) async fn throttle_directory_moves(
    admin: &Admin,
    brokers: BTreeSet<i32>,
    rate: i64,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    for broker in brokers {
        let changes = [set(DIRECTORIES_RATE, rate)];
        admin
            .alter_configs(resource_type::BROKER, &broker.to_string(), &changes)
            .await?;
    }
    terminal.line(format!("The replica-alter-dir throttle limit was set to {rate} B/s"))?;
    Ok(())
}

/// Removes the throttles from all brokers, because the source brokers of the reassignment are no longer known.
pub(super) async fn clear(
    admin: &Admin,
    partitions: &[(TopicPartition, Vec<i32>)],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let nodes = admin.describe_cluster(false).await?.brokers;
    let alive: BTreeSet<i32> = nodes.iter().map(|node| node.broker_id).collect();
    let involved: BTreeSet<i32> = partitions
        .iter()
        .flat_map(|(_, replicas)| replicas.iter().copied())
        .collect();
    // Skip brokers that are down, because only the broker itself can remove its throttles. Kafka's tool instead waits a
    // minute for such a broker and then fails (KAFKA-13392).
    for down in &involved - &alive {
        terminal.error_line(format!(
            "Broker {down} is down, so its throttles were not removed. Run this command again when the broker is back."
        ))?;
    }
    let mut brokers: Vec<i32> = alive.into_iter().collect();
    java::sort_in_hash_order(&mut brokers, 16, |id| *id);
    terminal.line(format!(
        "Clearing broker-level throttles on broker{} {}",
        plural(brokers.len()),
        join(&brokers)
    ))?;
    let unset = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), None)).collect::<Vec<_>>();
    for broker in brokers {
        let changes = unset(&[LEADER_RATE, FOLLOWER_RATE, DIRECTORIES_RATE]);
        admin
            .alter_configs(resource_type::BROKER, &broker.to_string(), &changes)
            .await?;
    }
    let topics: BTreeSet<&TopicName> = partitions.iter().map(|(partition, _)| &partition.topic).collect();
    let mut topics: Vec<&TopicName> = topics.into_iter().collect();
    java::sort_in_hash_order(&mut topics, 16, |topic| java::hash_text(topic));
    terminal.line(format!(
        "Clearing topic-level throttles on topic{} {}",
        plural(topics.len()),
        join(&topics)
    ))?;
    for topic in topics {
        let changes = unset(&[LEADER_REPLICAS, FOLLOWER_REPLICAS]);
        admin.alter_configs(resource_type::TOPIC, topic, &changes).await?;
    }
    Ok(())
}

fn set(name: &str, value: impl ToString) -> (String, Option<String>) {
    (name.to_owned(), Some(value.to_string()))
}

/// Returns the source and target brokers of each partition. An ongoing reassignment keeps its original source brokers even
/// if a proposed reassignment replaces it.
fn partition_moves(
    in_progress: &BTreeMap<TopicPartition, Reassignment>,
    proposed: &Assignment,
    current: &Assignment,
) -> PartitionMoves {
    let ids = |ids: &[i32]| ids.iter().copied().collect::<BTreeSet<i32>>();
    let started = in_progress.iter().map(|(partition, reassignment)| {
        let to = ids(&reassignment.adding);
        let from = &ids(&reassignment.replicas) - &to;
        (partition.clone(), PartitionMove { from, to })
    });
    let mut moves: PartitionMoves = started.collect();
    for (partition, replicas) in proposed {
        let partition_move = moves.entry(partition.clone()).or_insert_with(|| PartitionMove {
            from: current.get(partition).map(|replicas| ids(replicas)).unwrap_or_default(),
            to: BTreeSet::new(),
        });
        partition_move.to = &ids(replicas) - &partition_move.from;
    }
    moves
}

/// Returns each topic's throttled leader and follower replicas, as `partition:broker` lists in lexicographic order.
fn throttled_replicas(moves: &PartitionMoves) -> BTreeMap<&TopicName, (String, String)> {
    let mut topics: BTreeMap<&TopicName, (BTreeSet<String>, BTreeSet<String>)> = BTreeMap::new();
    for (partition, partition_move) in moves {
        let (leaders, followers) = topics.entry(&partition.topic).or_default();
        let replica = |broker: &i32| format!("{}:{broker}", partition.partition);
        leaders.extend(partition_move.from.iter().map(replica));
        followers.extend(partition_move.to.iter().map(replica));
    }
    let joined = |(topic, (leaders, followers))| (topic, (join::<String>(leaders), join::<String>(followers)));
    topics.into_iter().map(joined).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttles_apply_to_source_and_target_replicas() {
        let partition = |partition| TopicPartition::new("r1", partition);
        let check = |in_progress: &[(i32, Reassignment)], proposed: &[(i32, Vec<i32>)], expected: (&str, &str)| {
            let in_progress = in_progress.iter().cloned().map(|(id, moved)| (partition(id), moved));
            let proposed = proposed.iter().cloned().map(|(id, replicas)| (partition(id), replicas));
            let current = Assignment::from([
                (partition(0), vec![1]),
                (partition(1), vec![2]),
                (partition(10), vec![2]),
            ]);
            let moves = partition_moves(&in_progress.collect(), &proposed.collect(), &current);
            let (leaders, followers) = &throttled_replicas(&moves)[&TopicName::new("r1")];
            assert_eq!((leaders.as_str(), followers.as_str()), expected);
        };
        // The expected throttled replicas are those that Kafka 4.3.1 set.
        check(&[], &[(0, vec![3]), (1, vec![2, 1])], ("0:1,1:2", "0:3,1:1"));
        check(&[], &[(1, vec![2]), (10, vec![1])], ("10:2,1:2", "10:1"));
        let started = Reassignment {
            replicas: vec![3, 1],
            adding: vec![3],
            removing: vec![1],
        };
        check(&[(0, started.clone())], &[(0, vec![2])], ("0:1", "0:2"));
        check(&[(0, started)], &[(1, vec![1])], ("0:1,1:2", "0:3,1:1"));
    }
}
