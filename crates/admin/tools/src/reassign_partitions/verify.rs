//! `--verify` and `--list`: report the progress of reassignments.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, Reassignment, Replica, ReplicaDirectories};
use klamm_types::TopicPartition;
use serde_json::json;

use super::assignment::{Assignment, ReassignmentFile};
use super::throttle;
use crate::failure::Outcome;
use crate::json_output;
use crate::lists::join;
use crate::options::Options;
use crate::terminal::Terminal;

pub(super) async fn verify(admin: &Admin, file: &[u8], options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let requested = ReassignmentFile::parse(file)?;
    let in_progress = admin.reassignments(None).await?;
    let inactive = requested.partitions.iter().map(|(partition, _)| partition);
    let inactive = inactive.filter(|partition| !in_progress.contains_key(partition));
    let topics: BTreeSet<&str> = inactive.map(|partition| partition.topic.as_str()).collect();
    let current = admin.replicas(&topics).await?;
    terminal.line("Status of partition reassignment:")?;
    // If the file lists a partition twice, the last entry wins.
    let targets: Assignment = requested.partitions.iter().cloned().collect();
    for (partition, target) in &targets {
        let is_moving = in_progress.contains_key(partition);
        let replicas = current.get(partition).map(Vec::as_slice).unwrap_or_default();
        terminal.line(format_partition_status(partition, is_moving, replicas, target))?;
    }
    let directories = admin.replica_directories(requested.directories.keys()).await?;
    let moves = requested.directories.iter().map(|(replica, target)| {
        let location = directories.get(replica).cloned().unwrap_or_default();
        format_replica_status(replica, &location, target)
    });
    let (lines, are_done): (Vec<String>, Vec<bool>) = moves.unzip();
    // This prints an empty line if there are no moves between log directories.
    terminal.line(lines.join("\n"))?;
    if !in_progress.is_empty() || are_done.contains(&false) || options.has("preserve-throttles") {
        return Ok(());
    }
    throttle::clear(admin, &requested.partitions, terminal).await
}

fn format_partition_status(partition: &TopicPartition, is_moving: bool, replicas: &[i32], target: &[i32]) -> String {
    if is_moving {
        return format!("Reassignment of partition {partition} is still in progress.");
    }
    if replicas == target {
        return format!("Reassignment of partition {partition} is completed.");
    }
    format!(
        "There is no active reassignment of partition {partition}, but replica set is {} rather than {}.",
        join(replicas),
        join(target)
    )
}

/// Returns the status line for a replica's move to `target`, and whether the move is over.
fn format_replica_status(replica: &Replica, location: &ReplicaDirectories, target: &str) -> (String, bool) {
    let Replica { broker, partition } = replica;
    match (&location.current, &location.future) {
        (None, _) => {
            let text = format!(
                "Partition {partition} is not found in any live log dir on broker {broker}. There is likely an offline \
                 log directory on the broker."
            );
            (text, false)
        }
        (Some(current), None) if current == target => (
            format!("Reassignment of replica {replica} completed successfully."),
            true,
        ),
        (Some(current), None) => {
            let text = format!(
                "Partition {partition} on broker {broker} is not being moved from log dir {current} to {target}."
            );
            (text, true)
        }
        (Some(_), Some(future)) if future == target => (
            format!("Reassignment of replica {replica} is still in progress."),
            false,
        ),
        (Some(_), Some(future)) => {
            let text = format!(
                "Partition {partition} on broker {broker} is being moved to log dir {future} instead of {target}."
            );
            (text, false)
        }
    }
}

pub(super) async fn list(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let moves = admin.reassignments(None).await?;
    if !options.has("json") {
        return Ok(terminal.line(format_reassignments(&moves))?);
    }
    let reassignments = moves.iter().map(|(tp, moved)| {
        json!({
            "topic": tp.topic.as_str(),
            "partition": tp.partition.0,
            "replicas": moved.replicas,
            "addingReplicas": moved.adding,
            "removingReplicas": moved.removing,
        })
    });
    json_output::print_list("reassignments", reassignments, terminal)
}

fn format_reassignments(moves: &BTreeMap<TopicPartition, Reassignment>) -> String {
    if moves.is_empty() {
        return "No partition reassignments found.".to_owned();
    }
    let mut text = "Current partition reassignments:".to_owned();
    for (partition, moved) in moves {
        text += &format!("\n{partition}: replicas: {}.", join(&moved.replicas));
        for (label, replicas) in [("adding", &moved.adding), ("removing", &moved.removing)] {
            if !replicas.is_empty() {
                text += &format!(" {label}: {}.", join(replicas));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests that a partition's status compares its replicas with the target replicas. The expected messages come from
    /// Kafka 4.3.1.
    #[test]
    fn partition_status_compares_replicas_with_the_target() {
        let partition = TopicPartition::new("r1", 1);
        let check = |is_moving, replicas: &[i32], expected: &str| {
            assert_eq!(
                format_partition_status(&partition, is_moving, replicas, &[2, 1]),
                expected
            );
        };
        check(true, &[], "Reassignment of partition r1-1 is still in progress.");
        check(false, &[2, 1], "Reassignment of partition r1-1 is completed.");
        check(
            false,
            &[2],
            "There is no active reassignment of partition r1-1, but replica set is 2 rather than 2,1.",
        );
        check(
            false,
            &[],
            "There is no active reassignment of partition r1-1, but replica set is  rather than 2,1.",
        );
    }

    /// Tests that a replica's status compares its log directories with the target directory. The expected messages come
    /// from Kafka 4.3.1.
    #[test]
    fn replica_status_compares_directories_with_the_target() {
        let replica = Replica {
            broker: 3,
            partition: TopicPartition::new("r1", 0),
        };
        let check = |current: Option<&str>, future: Option<&str>, expected: (&str, bool)| {
            let location = ReplicaDirectories {
                current: current.map(str::to_owned),
                future: future.map(str::to_owned),
            };
            let (text, is_done) = format_replica_status(&replica, &location, "/b");
            assert_eq!((text.as_str(), is_done), expected);
        };
        check(
            None,
            None,
            (
                "Partition r1-0 is not found in any live log dir on broker 3. There is likely an offline log directory on \
                 the broker.",
                false,
            ),
        );
        check(
            Some("/b"),
            None,
            ("Reassignment of replica r1-0-3 completed successfully.", true),
        );
        check(
            Some("/a"),
            None,
            (
                "Partition r1-0 on broker 3 is not being moved from log dir /a to /b.",
                true,
            ),
        );
        check(
            Some("/a"),
            Some("/b"),
            ("Reassignment of replica r1-0-3 is still in progress.", false),
        );
        check(
            Some("/b"),
            Some("/a"),
            (
                "Partition r1-0 on broker 3 is being moved to log dir /a instead of /b.",
                false,
            ),
        );
    }

    #[test]
    fn reassignment_list_matches_kafka() {
        assert_eq!(
            format_reassignments(&BTreeMap::new()),
            "No partition reassignments found."
        );
        let moved = |replicas: &[i32], adding: &[i32], removing: &[i32]| Reassignment {
            replicas: replicas.to_vec(),
            adding: adding.to_vec(),
            removing: removing.to_vec(),
        };
        let moves = BTreeMap::from([
            (TopicPartition::new("r1", 0), moved(&[3, 1], &[3], &[1])),
            (TopicPartition::new("r1", 1), moved(&[2, 1], &[1], &[])),
        ]);
        assert_eq!(
            format_reassignments(&moves),
            "Current partition reassignments:\nr1-0: replicas: 3,1. adding: 3. removing: 1.\nr1-1: replicas: 2,1. \
             adding: 1."
        );
    }
}
