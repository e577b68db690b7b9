//! Vote, versions 0 to 2. Version 1 adds directory IDs and the leader's endpoint, and version 2 adds pre-votes (KIP-595,
//! KIP-853, KIP-996).

use klamm_client::{ClientError, Connection};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::vote_request::{self, VoteRequest};
use klamm_protocol::messages::vote_response::{self, VoteResponse};
use klamm_raft::message::{self, Reply, Request, Response};
use klamm_raft::{OffsetAndEpoch, ReplicaKey};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use super::{METADATA_PARTITION, METADATA_TOPIC, Sender};
use crate::handle::{QuorumHandle, RequestOrigin};

pub(super) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &message::VoteRequest,
) -> Result<Response, ClientError> {
    let version = connection.negotiated_version::<VoteRequest>()?;
    if request.is_pre_vote && version < PRE_VOTE_SINCE {
        let offered = Some((0, version));
        let api = ApiKey::Vote;
        return Err(ClientError::UnsupportedVersion { api, offered });
    }
    let partition = vote_request::PartitionData {
        partition_index: METADATA_PARTITION,
        replica_epoch: request.epoch.0,
        replica_id: request.candidate.id.0,
        replica_directory_id: request.candidate.directory_id_or_zero(),
        voter_directory_id: request
            .voter
            .map(|voter| voter.directory_id_or_zero())
            .unwrap_or_default(),
        last_offset_epoch: request.end.epoch.0,
        last_offset: request.end.offset.0,
        pre_vote: request.is_pre_vote,
        ..Default::default()
    };
    let wire = VoteRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        voter_id: request.voter.map_or(NodeId::NONE, |voter| voter.id).0,
        topics: vec![vote_request::TopicData {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::Vote))?;
    let common = read_common_fields!(response, partition, partition, sender);
    let is_granted = partition.vote_granted;
    Ok(Response::Vote { common, is_granted })
}

impl QuorumHandle {
    /// Handles a Vote request.
    pub async fn vote(&self, origin: &RequestOrigin, request: VoteRequest) -> VoteResponse {
        let Some(decoded) = from_wire(&request) else {
            return error_response!(VoteResponse, ErrorCode::INVALID_REQUEST);
        };
        let result = self.request(request.cluster_id, Request::Vote(decoded)).await;
        let reply = result.map(|result| result.reply);
        let Some(Reply::Vote { common, is_granted }) = &reply else {
            return error_response!(VoteResponse, super::top_level_error(reply.as_ref()));
        };
        election_response!(vote_response::VoteResponse, common, origin, vote_granted: *is_granted)
    }
}

fn from_wire(request: &VoteRequest) -> Option<message::VoteRequest> {
    let topic = super::only_element(&request.topics)?;
    let partition = super::only_element(&topic.partitions)?;
    let is_metadata = topic.topic_name == METADATA_TOPIC && partition.partition_index == METADATA_PARTITION;
    is_metadata.then(|| message::VoteRequest {
        epoch: LeaderEpoch(partition.replica_epoch),
        candidate: ReplicaKey::new(NodeId(partition.replica_id), partition.replica_directory_id),
        voter: super::replica_key(request.voter_id, partition.voter_directory_id),
        end: OffsetAndEpoch::new(Offset(partition.last_offset), LeaderEpoch(partition.last_offset_epoch)),
        is_pre_vote: partition.pre_vote,
    })
}

const PRE_VOTE_SINCE: i16 = 2;
