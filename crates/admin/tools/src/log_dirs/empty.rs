//! `--empty`, which Apache Kafka does not have: generates a `kafka-reassign-partitions` file that moves all replicas
//! from a log directory to the broker's other directories.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, Replica};
use klamm_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use klamm_types::TopicPartition;

use crate::admin::PARTITIONS_PER_PAGE;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::reassign_partitions::assignment::{self, Assignment};
use crate::terminal::Terminal;

pub(super) async fn print_reassignment(
    admin: &Admin,
    path: &str,
    described: &[(i32, Vec<DescribeLogDirsResult>)],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut directories = BTreeMap::new();
    for (broker, dirs) in described {
        for (partition, directory) in plan_moves(*broker, path, dirs)? {
            let replica = Replica {
                broker: *broker,
                partition,
            };
            directories.insert(replica, directory);
        }
    }
    if directories.is_empty() {
        bail!(
            "No partitions are stored in {path} on these brokers. Specify the directory exactly as --describe prints it."
        );
    }
    // Deduplicate the partitions, because several brokers may store replicas of one partition under the same directory
    // path.
    let moved: BTreeSet<&TopicPartition> = directories.keys().map(|replica| &replica.partition).collect();
    let mut topics: Vec<String> = moved.iter().map(|partition| partition.topic.to_string()).collect();
    topics.dedup();
    let mut assignment = Assignment::new();
    for topic in admin.describe_topics(&topics, PARTITIONS_PER_PAGE).await? {
        for partition in topic.partitions {
            let name = TopicPartition::new(&topic.name, partition.index);
            if moved.contains(&name) {
                assignment.insert(name, partition.replicas);
            }
        }
    }
    terminal.line(assignment::format_assignment(&assignment, &directories))?;
    Ok(())
}

/// Assigns each partition in the directory, largest first, to the other directory with the most free space remaining.
fn plan_moves(
    broker: i32,
    path: &str,
    dirs: &[DescribeLogDirsResult],
) -> Result<Vec<(TopicPartition, String)>, Failure> {
    let Some(source) = dirs.iter().find(|dir| dir.log_dir == path) else {
        return Ok(Vec::new());
    };
    let others = dirs
        .iter()
        .filter(|dir| dir.log_dir != path && dir.error_code == 0 && !dir.is_cordoned);
    let mut others: Vec<(i64, &str)> = others.map(|dir| (dir.usable_bytes, dir.log_dir.as_str())).collect();
    let mut partitions: Vec<(i64, TopicPartition)> = Vec::new();
    for topic in &source.topics {
        let current = topic.partitions.iter().filter(|partition| !partition.is_future_key);
        partitions.extend(current.map(|partition| {
            let name = TopicPartition::new(&topic.name, partition.partition_index);
            (partition.partition_size, name)
        }));
    }
    partitions.sort_by_key(|(size, _)| std::cmp::Reverse(*size));
    let moves = partitions.into_iter().map(|(size, partition)| {
        let emptiest = others.iter_mut().max_by_key(|(usable, _)| *usable).ok_or_else(|| {
            failure!("Broker {broker} has no other log directory that accepts partitions: add one to its log.dirs.")
        })?;
        emptiest.0 -= size;
        Ok((partition, emptiest.1.to_owned()))
    });
    moves.collect()
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::describe_log_dirs_response::{DescribeLogDirsPartition, DescribeLogDirsTopic};

    use super::*;

    fn dir(path: &str, usable_bytes: i64, sizes: &[i64]) -> DescribeLogDirsResult {
        let partitions = (0..)
            .zip(sizes)
            .map(|(partition_index, size)| DescribeLogDirsPartition {
                partition_index,
                partition_size: *size,
                ..Default::default()
            });
        DescribeLogDirsResult {
            log_dir: path.to_owned(),
            usable_bytes,
            topics: vec![DescribeLogDirsTopic {
                name: "t".to_owned(),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn each_partition_moves_to_the_directory_with_most_free_space() {
        let dirs = [dir("/a", 0, &[10, 50, 30]), dir("/b", 100, &[]), dir("/c", 70, &[])];
        let moves = plan_moves(1, "/a", &dirs).unwrap();
        let moves: Vec<_> = moves
            .iter()
            .map(|(partition, to)| (partition.partition.0, to.as_str()))
            .collect();
        assert_eq!(moves, [(1, "/b"), (2, "/c"), (0, "/b")]);
        assert!(plan_moves(1, "/a", &dirs[..1]).is_err());
        assert!(plan_moves(1, "/elsewhere", &dirs).unwrap().is_empty());
    }
}
