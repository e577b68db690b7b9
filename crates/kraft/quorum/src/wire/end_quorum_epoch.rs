//! EndQuorumEpoch, versions 0 and 1. Version 1 adds endpoints and the successors' directory IDs (KIP-595, KIP-853).

use klamm_client::{ClientError, Connection};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::end_quorum_epoch_request::{self, EndQuorumEpochRequest};
use klamm_protocol::messages::end_quorum_epoch_response::{self, EndQuorumEpochResponse};
use klamm_raft::message::{self, Reply, Request, Response};
use klamm_raft::{Endpoint, ReplicaKey};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId};

use super::{METADATA_PARTITION, METADATA_TOPIC, Sender};
use crate::handle::{QuorumHandle, RequestOrigin};

pub(super) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &message::EndQuorumEpochRequest,
) -> Result<Response, ClientError> {
    let partition = end_quorum_epoch_request::PartitionData {
        partition_index: METADATA_PARTITION,
        leader_id: request.leader.0,
        leader_epoch: request.epoch.0,
        preferred_successors: request.preferred_candidates.iter().map(|key| key.id.0).collect(),
        preferred_candidates: request
            .preferred_candidates
            .iter()
            .map(|key| end_quorum_epoch_request::ReplicaInfo {
                candidate_id: key.id.0,
                candidate_directory_id: key.directory_id_or_zero(),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    };
    let wire = EndQuorumEpochRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        topics: vec![end_quorum_epoch_request::TopicData {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        leader_endpoints: to_listeners!(end_quorum_epoch_request::LeaderEndpoint, request.leader_endpoints),
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::EndQuorumEpoch))?;
    let common = read_common_fields!(response, partition, partition, sender);
    Ok(Response::EndQuorumEpoch(common))
}

impl QuorumHandle {
    /// Handles an EndQuorumEpoch request.
    pub async fn end_quorum_epoch(
        &self,
        origin: &RequestOrigin,
        request: EndQuorumEpochRequest,
    ) -> EndQuorumEpochResponse {
        let Some(decoded) = from_wire(&request) else {
            return error_response!(EndQuorumEpochResponse, ErrorCode::INVALID_REQUEST);
        };
        let result = self.request(request.cluster_id, Request::EndQuorumEpoch(decoded)).await;
        let reply = result.map(|result| result.reply);
        let Some(Reply::EndQuorumEpoch(common)) = &reply else {
            return error_response!(EndQuorumEpochResponse, super::top_level_error(reply.as_ref()));
        };
        election_response!(end_quorum_epoch_response::EndQuorumEpochResponse, common, origin)
    }
}

fn from_wire(request: &EndQuorumEpochRequest) -> Option<message::EndQuorumEpochRequest> {
    let topic = super::only_element(&request.topics)?;
    let partition = super::only_element(&topic.partitions)?;
    let is_metadata = topic.topic_name == METADATA_TOPIC && partition.partition_index == METADATA_PARTITION;
    // The request lists successors either by node ID or by replica key, depending on its version. The other list is empty.
    let ids = partition.preferred_successors.iter().map(|id| ReplicaKey {
        id: NodeId(*id),
        directory_id: None,
    });
    let keys = partition.preferred_candidates.iter();
    let keys = keys.map(|key| ReplicaKey::new(NodeId(key.candidate_id), key.candidate_directory_id));
    is_metadata.then(|| message::EndQuorumEpochRequest {
        leader: NodeId(partition.leader_id),
        epoch: LeaderEpoch(partition.leader_epoch),
        preferred_candidates: ids.chain(keys).collect(),
        leader_endpoints: to_endpoints!(request.leader_endpoints),
    })
}
