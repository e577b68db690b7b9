//! BeginQuorumEpoch, versions 0 and 1. Version 1 adds directory IDs and endpoints (KIP-595, KIP-853).

use klamm_client::{ClientError, Connection};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::begin_quorum_epoch_request::{self, BeginQuorumEpochRequest};
use klamm_protocol::messages::begin_quorum_epoch_response::{self, BeginQuorumEpochResponse};
use klamm_raft::Endpoint;
use klamm_raft::message::{self, Reply, Request, Response};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId};

use super::{METADATA_PARTITION, METADATA_TOPIC, Sender};
use crate::handle::{QuorumHandle, RequestOrigin};

pub(super) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &message::BeginQuorumEpochRequest,
) -> Result<Response, ClientError> {
    let partition = begin_quorum_epoch_request::PartitionData {
        partition_index: METADATA_PARTITION,
        leader_id: request.leader.0,
        leader_epoch: request.epoch.0,
        voter_directory_id: request
            .voter
            .map(|voter| voter.directory_id_or_zero())
            .unwrap_or_default(),
        ..Default::default()
    };
    let wire = BeginQuorumEpochRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        voter_id: request.voter.map_or(NodeId::NONE, |voter| voter.id).0,
        topics: vec![begin_quorum_epoch_request::TopicData {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        leader_endpoints: to_listeners!(begin_quorum_epoch_request::LeaderEndpoint, request.leader_endpoints),
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::BeginQuorumEpoch))?;
    let common = read_common_fields!(response, partition, partition, sender);
    Ok(Response::BeginQuorumEpoch(common))
}

impl QuorumHandle {
    /// Handles a BeginQuorumEpoch request.
    pub async fn begin_quorum_epoch(
        &self,
        origin: &RequestOrigin,
        request: BeginQuorumEpochRequest,
    ) -> BeginQuorumEpochResponse {
        let Some(decoded) = from_wire(&request) else {
            return error_response!(BeginQuorumEpochResponse, ErrorCode::INVALID_REQUEST);
        };
        let result = self
            .request(request.cluster_id, Request::BeginQuorumEpoch(decoded))
            .await;
        let reply = result.map(|result| result.reply);
        let Some(Reply::BeginQuorumEpoch(common)) = &reply else {
            return error_response!(BeginQuorumEpochResponse, super::top_level_error(reply.as_ref()));
        };
        election_response!(begin_quorum_epoch_response::BeginQuorumEpochResponse, common, origin)
    }
}

fn from_wire(request: &BeginQuorumEpochRequest) -> Option<message::BeginQuorumEpochRequest> {
    let topic = super::only_element(&request.topics)?;
    let partition = super::only_element(&topic.partitions)?;
    let is_metadata = topic.topic_name == METADATA_TOPIC && partition.partition_index == METADATA_PARTITION;
    is_metadata.then(|| message::BeginQuorumEpochRequest {
        leader: NodeId(partition.leader_id),
        epoch: LeaderEpoch(partition.leader_epoch),
        voter: super::replica_key(request.voter_id, partition.voter_directory_id),
        leader_endpoints: to_endpoints!(request.leader_endpoints),
    })
}
