//! Looks up the current replica assignment, and moves replicas between log directories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::{Admin, ClientError, Replica};
use klamm_io::time;
use klamm_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use klamm_types::{ErrorCode, TopicPartition};

use super::assignment::Assignment;
use super::{plural, print_failure};
use crate::failure::{Failure, Outcome, failure};
use crate::java;
use crate::lists::join;
use crate::terminal::Terminal;

/// Returns the replicas of all partitions of `topics`. Fails if a topic does not exist.
pub(super) async fn topics_assignment(admin: &Admin, topics: BTreeSet<&str>) -> Result<Assignment, Failure> {
    let described = admin.replicas(&topics).await?;
    let is_missing = |topic: &&&str| !described.keys().any(|partition| partition.topic.as_str() == **topic);
    match topics.iter().find(is_missing) {
        Some(topic) => Err(unknown_partition_failure(format!("Topic {topic} not found."))),
        None => Ok(described),
    }
}

/// Returns the current replicas of the partitions in `requested`. Fails if a partition does not exist.
pub(super) async fn current_assignment(admin: &Admin, requested: &Assignment) -> Result<Assignment, Failure> {
    let mut current = topics_assignment(
        admin,
        requested.keys().map(|partition| partition.topic.as_str()).collect(),
    )
    .await?;
    current.retain(|partition, _| requested.contains_key(partition));
    let mut missing: Vec<&TopicPartition> = requested.keys().filter(|id| !current.contains_key(id)).collect();
    if !missing.is_empty() {
        java::sort_in_hash_order(&mut missing, 16, |id| java::hash_partition(id));
        let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
        return Err(unknown_partition_failure(format!(
            "Unable to find partition: {}",
            missing.join(", ")
        )));
    }
    Ok(current)
}

fn unknown_partition_failure(message: String) -> Failure {
    Failure::Client(ClientError::Code {
        code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        message: Some(message),
    })
}

/// Returns the log directories of all replicas on live brokers.
pub(super) async fn current_directories(
    admin: &Admin,
    assignment: &Assignment,
    cluster: &[DescribeClusterBroker],
) -> Result<BTreeMap<Replica, String>, ClientError> {
    let is_live = |id: i32| cluster.iter().any(|broker| broker.broker_id == id);
    let replicas = assignment.iter().flat_map(|(partition, replicas)| {
        let replicas = replicas.iter().copied().filter(|id| is_live(*id));
        replicas.map(|broker| {
            let partition = partition.clone();
            Replica { broker, partition }
        })
    });
    let replicas: Vec<Replica> = replicas.collect();
    let found = admin.replica_directories(replicas.iter()).await?;
    let current = found
        .into_iter()
        .filter_map(|(replica, directories)| Some((replica, directories.current?)));
    Ok(current.collect())
}

/// Starts moving replicas to log directories. A replica that is not on its broker yet is retried until `timeout` expires.
pub(super) async fn start(
    admin: &Admin,
    mut pending: BTreeMap<Replica, String>,
    timeout: Duration,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let deadline = terminal.io.clock.monotonic().plus(timeout);
    loop {
        for replica in start_once(admin, &pending).await? {
            let Some(directory) = pending.remove(&replica) else {
                continue;
            };
            let Replica { broker, partition } = replica;
            // The trailing space in this message is intentional, because Kafka's tool prints it too.
            terminal.line(format!(
                "Successfully started moving log directory to {directory} for replica {partition} with broker {broker} "
            ))?;
        }
        if pending.is_empty() {
            return Ok(());
        }
        if terminal.io.clock.monotonic() >= deadline {
            let text = format!(
                "Timed out before log directory move{} could be started for: {}",
                plural(pending.len()),
                join(pending.keys())
            );
            return print_failure(text, terminal);
        }
        time::sleep(RETRY_BACKOFF).await;
    }
}

/// Sends one request to each broker, and returns the replicas whose moves started.
async fn start_once(admin: &Admin, requested: &BTreeMap<Replica, String>) -> Result<Vec<Replica>, Failure> {
    let mut brokers: BTreeMap<i32, BTreeMap<&str, Vec<&TopicPartition>>> = BTreeMap::new();
    for (replica, directory) in requested {
        let directories = brokers.entry(replica.broker).or_default();
        directories.entry(directory).or_default().push(&replica.partition);
    }
    let mut started = Vec::new();
    for (broker, directories) in brokers {
        let failure = |replica: &Replica, error: &ClientError| {
            let cause = java::format_exception(error);
            failure!("Failed to alter dir for {replica}\nCaused by: {cause}")
        };
        let outcomes = match admin.alter_replica_log_dirs(broker, &directories).await {
            Ok(outcomes) => outcomes,
            Err(error) => match requested.keys().find(|replica| replica.broker == broker) {
                Some(first) => return Err(failure(first, &error)),
                None => continue,
            },
        };
        for (replica, outcome) in outcomes {
            match outcome {
                Ok(()) => started.push(replica),
                Err(error) if error.code() == Some(ErrorCode::REPLICA_NOT_AVAILABLE) => {}
                Err(error) => return Err(failure(&replica, &error)),
            }
        }
    }
    Ok(started)
}

/// The backoff before retrying replicas that are not on their broker yet.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
