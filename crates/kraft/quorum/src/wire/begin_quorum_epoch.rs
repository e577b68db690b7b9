//! BeginQuorumEpoch, versions 0 and 1. Version 1 adds directory IDs and endpoints (KIP-595, KIP-853).

use klamm_client::{ClientError, Connection};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::begin_quorum_epoch_request::{self, BeginQuorumEpochRequest, LeaderEndpoint};
use klamm_protocol::messages::begin_quorum_epoch_response::{self, BeginQuorumEpochResponse, NodeEndpoint};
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
    let endpoints = request.leader_endpoints.iter().map(|endpoint| LeaderEndpoint {
        name: endpoint.listener.clone(),
        host: endpoint.host.clone(),
        port: endpoint.port,
        ..Default::default()
    });
    let wire = BeginQuorumEpochRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        voter_id: request.voter.map_or(NodeId::NONE, |voter| voter.id).0,
        topics: vec![begin_quorum_epoch_request::TopicData {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        leader_endpoints: endpoints.collect(),
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::BeginQuorumEpoch))?;
    let endpoints = response
        .node_endpoints
        .iter()
        .map(|node| (node.node_id, node.host.clone(), node.port));
    Ok(Response::BeginQuorumEpoch(super::common_fields(
        partition.error_code,
        partition.leader_id,
        partition.leader_epoch,
        super::find_leader_endpoint(partition.leader_id, &sender.listener, endpoints),
    )))
}

impl QuorumHandle {
    /// Handles a BeginQuorumEpoch request.
    pub async fn begin_quorum_epoch(
        &self,
        origin: &RequestOrigin,
        request: BeginQuorumEpochRequest,
    ) -> BeginQuorumEpochResponse {
        let Some(decoded) = from_wire(&request) else {
            return error_response(ErrorCode::INVALID_REQUEST);
        };
        let result = self
            .request(request.cluster_id, Request::BeginQuorumEpoch(decoded))
            .await;
        let reply = result.map(|result| result.reply);
        let Some(Reply::BeginQuorumEpoch(common)) = &reply else {
            return error_response(super::top_level_error(reply.as_ref()));
        };
        let (leader_id, leader_epoch) = super::leader_id_and_epoch(common);
        let partition = begin_quorum_epoch_response::PartitionData {
            partition_index: METADATA_PARTITION,
            error_code: common.error.0,
            leader_id,
            leader_epoch,
            ..Default::default()
        };
        let endpoint = super::leader_endpoint(common, origin, ENDPOINTS_SINCE).map(|(id, endpoint)| NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..Default::default()
        });
        BeginQuorumEpochResponse {
            topics: vec![begin_quorum_epoch_response::TopicData {
                topic_name: METADATA_TOPIC.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
            node_endpoints: endpoint.into_iter().collect(),
            ..Default::default()
        }
    }
}

fn from_wire(request: &BeginQuorumEpochRequest) -> Option<message::BeginQuorumEpochRequest> {
    let topic = super::only_element(&request.topics)?;
    let partition = super::only_element(&topic.partitions)?;
    let is_metadata = topic.topic_name == METADATA_TOPIC && partition.partition_index == METADATA_PARTITION;
    let endpoints = request
        .leader_endpoints
        .iter()
        .map(|endpoint| Endpoint::new(&endpoint.name, &endpoint.host, endpoint.port));
    is_metadata.then(|| message::BeginQuorumEpochRequest {
        leader: NodeId(partition.leader_id),
        epoch: LeaderEpoch(partition.leader_epoch),
        voter: super::replica_key(request.voter_id, partition.voter_directory_id),
        leader_endpoints: endpoints.collect(),
    })
}

fn error_response(error: ErrorCode) -> BeginQuorumEpochResponse {
    BeginQuorumEpochResponse {
        error_code: error.0,
        ..Default::default()
    }
}

/// The first version whose response includes the leader's endpoint.
const ENDPOINTS_SINCE: i16 = 1;
