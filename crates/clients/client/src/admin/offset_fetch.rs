//! Fetches all committed offsets of a group, also from a broker before Kafka 3.0, whose request has no list of groups.

use klamm_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use klamm_protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};

use super::{AdminTransport, single_result};
use crate::ClientError;
use crate::offset_commit::{LAST_VERSION_BY_NAME, fetch_error};

pub(super) async fn fetch_all_offsets(
    client: &impl AdminTransport,
    group: &str,
) -> Result<OffsetFetchResponseGroup, ClientError> {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    };
    match client
        .call_coordinator(group, &request, LAST_VERSION_BY_NAME, fetch_error)
        .await
    {
        Err(ClientError::Encode { .. }) => {}
        response => return single_result(response?.groups),
    }
    let request = OffsetFetchRequest {
        group_id: group.to_owned(),
        topics: None,
        ..Default::default()
    };
    client
        .call_coordinator(group, &request, LAST_SINGLE_GROUP_VERSION, fetch_error)
        .await
        .map(convert_to_group)
}

fn convert_to_group(response: OffsetFetchResponse) -> OffsetFetchResponseGroup {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| OffsetFetchResponsePartitions {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata,
                error_code: partition.error_code,
                ..Default::default()
            });
        OffsetFetchResponseTopics {
            name: topic.name,
            partitions: partitions.collect(),
            ..Default::default()
        }
    });
    OffsetFetchResponseGroup {
        topics: topics.collect(),
        error_code: response.error_code,
        ..Default::default()
    }
}

const LAST_SINGLE_GROUP_VERSION: i16 = 7;
