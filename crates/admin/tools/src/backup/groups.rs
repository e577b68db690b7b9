//! Lists all groups of a cluster, or fails.
//!
//! ListGroups omits the groups of a coordinator that is missing, moving or failed, without an error. A broker's list therefore counts
//! only if the broker leads its partitions of the offsets topic in the same epochs before and after the request.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, EARLIEST_TIMESTAMP, Target, requests};
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_protocol::messages::list_offsets_request::ListOffsetsPartition;
use klamm_protocol::messages::{DescribeGroupsRequest, ListGroupsRequest};
use klamm_types::ErrorCode;

use crate::java;

/// The partitions of the offsets topic, by their leader.
type Coordinators = BTreeMap<i32, Vec<ListOffsetsPartition>>;

/// Returns the groups by their ID.
pub(super) async fn list_groups(admin: &Admin) -> Result<BTreeMap<String, ListedGroup>, ClientError> {
    let mut retry = admin.client.retry();
    let groups = loop {
        let coordinators = find_coordinators(admin).await?;
        if coordinators.is_empty() {
            // The topic does not exist yet, or this client may not describe it.
            break admin.list_groups(&[], &[]).await?;
        }
        match list_on(admin, &coordinators).await {
            Ok(groups) => break groups,
            Err(error) => retry.backoff_after(error).await?,
        }
    };
    Ok(groups
        .into_iter()
        .map(|group| (group.group_id.clone(), group))
        .collect())
}

async fn find_coordinators(admin: &Admin) -> Result<Coordinators, ClientError> {
    let metadata = admin.client.metadata(Some(&[OFFSETS_TOPIC.to_owned()])).await?;
    let mut coordinators = Coordinators::new();
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        let index = partition.partition_index;
        if partition.leader_id < 0 {
            let message = format!("{OFFSETS_TOPIC}-{index} has no leader, so its groups cannot be read");
            ClientError::check(ErrorCode::COORDINATOR_NOT_AVAILABLE.0, Some(&message))?;
        }
        coordinators
            .entry(partition.leader_id)
            .or_default()
            .push(ListOffsetsPartition {
                partition_index: index,
                current_leader_epoch: partition.leader_epoch,
                timestamp: EARLIEST_TIMESTAMP,
                ..ListOffsetsPartition::default()
            });
    }
    Ok(coordinators)
}

async fn list_on(admin: &Admin, coordinators: &Coordinators) -> Result<Vec<ListedGroup>, ClientError> {
    let mut groups = Vec::new();
    let count = coordinators.values().flatten().count() as i32;
    for (&node, partitions) in coordinators {
        confirm_leadership(admin, node, partitions).await?;
        confirm_loaded(admin, node, partitions, count).await?;
        let response = admin
            .client
            .send_once(Target::Node(node), &ListGroupsRequest::default())
            .await?;
        ClientError::check(response.error_code, None)?;
        confirm_leadership(admin, node, partitions).await?;
        groups.extend(response.groups);
    }
    Ok(groups)
}

async fn confirm_leadership(admin: &Admin, node: i32, partitions: &[ListOffsetsPartition]) -> Result<(), ClientError> {
    let request = requests::list_offsets(-1, OFFSETS_TOPIC, partitions.to_vec());
    let response = admin.client.send_once(Target::Node(node), &request).await?;
    let message = format!("broker {node} does not confirm that it coordinates its groups");
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| ClientError::check(result.error_code, Some(&message)))
}

/// Describes an arbitrary group of each partition, which fails if the leader has not loaded that partition.
async fn confirm_loaded(
    admin: &Admin,
    node: i32,
    partitions: &[ListOffsetsPartition],
    count: i32,
) -> Result<(), ClientError> {
    let group_in = |partition: &ListOffsetsPartition| {
        // Consecutive characters give consecutive hash codes, and so reach every partition.
        let mut ids = ('\u{100}'..'\u{d7ff}').map(|last| format!("klamm-probe-{last}"));
        ids.find(|id| java::hash_text(id).wrapping_abs() % count == partition.partition_index)
    };
    let request = DescribeGroupsRequest {
        groups: partitions.iter().filter_map(group_in).collect(),
        ..DescribeGroupsRequest::default()
    };
    let response = admin.client.send_once(Target::Node(node), &request).await?;
    let mut codes = response.groups.iter().map(|group| ErrorCode(group.error_code));
    let code = codes.find(|code| code.is_retriable()).unwrap_or(ErrorCode::NONE);
    ClientError::check(
        code.0,
        Some(&format!("broker {node} has not loaded all its groups; check its log")),
    )
}

const OFFSETS_TOPIC: &str = "__consumer_offsets";
