//! The requests that start, cancel and complete moves.

use std::collections::BTreeMap;

use klamm_channels::Cluster;
use klamm_client::{ClientError, requests};
use klamm_protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use klamm_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use klamm_types::{ErrorCode, TopicPartition};

use crate::CONTROLLER_TIMEOUT_MS;

/// The partitions that a request rejected.
pub(super) type Rejections = BTreeMap<TopicPartition, ClientError>;

/// Starts a reassignment for each partition that has target replicas, and cancels it for each that has `None`.
pub(super) async fn reassign(
    cluster: &Cluster,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    changes_factor: bool,
) -> Result<Rejections, ClientError> {
    if targets.is_empty() {
        return Ok(Rejections::new());
    }
    let mut request = AlterPartitionReassignmentsRequest {
        timeout_ms: CONTROLLER_TIMEOUT_MS,
        // This makes the controller reject a move that was planned from outdated metadata with another replica count.
        allow_replication_factor_change: changes_factor,
        topics: requests::reassignable_topics(targets),
        ..Default::default()
    };
    let response = loop {
        match cluster
            .send_any(&request, |response| {
                (response.error_code, response.error_message.as_deref())
            })
            .await
        {
            // Kafka has had the flag since version 4.1.
            Err(ClientError::Encode { .. }) if !request.allow_replication_factor_change => {
                request.allow_replication_factor_change = true
            }
            outcome => break outcome?,
        }
    };
    Ok(requests::read_rejections(response))
}

/// Requests log directories on one broker. For a replica that the broker does not have yet, the broker returns an error
/// but remembers the directory, so that error is not a rejection.
pub(super) async fn assign_directories(
    cluster: &Cluster,
    broker: i32,
    replicas: &[(&str, &TopicPartition)],
) -> Result<Rejections, ClientError> {
    let mut by_path: BTreeMap<&str, Vec<&TopicPartition>> = BTreeMap::new();
    for (path, partition) in replicas {
        by_path.entry(path).or_default().push(partition);
    }
    let request = requests::alter_log_dirs(&by_path);
    let mut rejections = Rejections::new();
    for topic in cluster.send(broker, &request).await?.results {
        for partition in topic.partitions {
            let error = ClientError::check(partition.error_code, None).err();
            let is_rejection = |error: &ClientError| !NO_REPLICA_YET.iter().any(|code| error.code() == Some(*code));
            let name = || TopicPartition::new(&topic.topic_name, partition.partition_index);
            rejections.extend(error.filter(is_rejection).map(|error| (name(), error)));
        }
    }
    Ok(rejections)
}

/// Elects the preferred leaders. The balancer never requests an unclean election. The results of the partitions are
/// ignored, because the next plan repeats an election that is still needed.
pub(super) async fn elect_preferred_leaders(
    cluster: &Cluster,
    partitions: &[TopicPartition],
) -> Result<(), ClientError> {
    if partitions.is_empty() {
        return Ok(());
    }
    let request = ElectLeadersRequest {
        election_type: PREFERRED_ELECTION,
        topic_partitions: Some(requests::election_topics(partitions)),
        timeout_ms: CONTROLLER_TIMEOUT_MS,
        ..Default::default()
    };
    cluster
        .send_any(&request, |response| (response.error_code, None))
        .await
        .map(drop)
}

const PREFERRED_ELECTION: i8 = 0;
const NO_REPLICA_YET: [ErrorCode; 2] = [ErrorCode::REPLICA_NOT_AVAILABLE, ErrorCode::NOT_LEADER_OR_FOLLOWER];
