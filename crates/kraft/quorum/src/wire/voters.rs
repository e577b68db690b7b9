//! AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter (KIP-853), and the ApiVersions request by which a leader learns a
//! new voter's supported kraft.version range.

use klamm_client::{ClientError, Connection};
use klamm_protocol::messages::add_raft_voter_request::{self, AddRaftVoterRequest};
use klamm_protocol::messages::update_raft_voter_request::{self, UpdateRaftVoterRequest};
use klamm_protocol::messages::update_raft_voter_response::{CurrentLeader, UpdateRaftVoterResponse};
use klamm_protocol::messages::{
    AddRaftVoterResponse, ApiVersionsRequest, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use klamm_raft::message::{self, CommonFields, Reply, Request, Response, VoterChangeResult};
use klamm_raft::{Endpoint, KRaftVersion, ReplicaKey, VersionRange};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId};

use super::Sender;
use crate::handle::{QuorumHandle, RequestOrigin};

pub(super) async fn send_add_voter(
    connection: &Connection,
    sender: &Sender,
    request: &message::AddVoterRequest,
) -> Result<Response, ClientError> {
    let wire = AddRaftVoterRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        voter_id: request.voter.id.0,
        voter_directory_id: request.voter.directory_id_or_zero(),
        listeners: to_listeners!(add_raft_voter_request::Listener, request.endpoints),
        ack_when_committed: request.ack_when_committed,
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    Ok(Response::AddVoter(ErrorCode(response.error_code)))
}

pub(super) async fn send_remove_voter(
    connection: &Connection,
    sender: &Sender,
    request: &message::RemoveVoterRequest,
) -> Result<Response, ClientError> {
    let wire = RemoveRaftVoterRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        voter_id: request.voter.id.0,
        voter_directory_id: request.voter.directory_id_or_zero(),
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    Ok(Response::RemoveVoter(ErrorCode(response.error_code)))
}

pub(super) async fn send_update_voter(
    connection: &Connection,
    sender: &Sender,
    request: &message::UpdateVoterRequest,
) -> Result<Response, ClientError> {
    let wire = UpdateRaftVoterRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        current_leader_epoch: request.epoch.0,
        voter_id: request.voter.id.0,
        voter_directory_id: request.voter.directory_id_or_zero(),
        listeners: to_listeners!(update_raft_voter_request::Listener, request.endpoints),
        kraft_version_feature: update_raft_voter_request::KRaftVersionFeature {
            min_supported_version: request.kraft_versions.min,
            max_supported_version: request.kraft_versions.max,
            ..Default::default()
        },
        ..Default::default()
    };
    let response = connection.send(&wire).await?;
    let leader = &response.current_leader;
    let port = u16::try_from(leader.port).ok().filter(|_| !leader.host.is_empty());
    let endpoint = port.map(|port| Endpoint::new(&sender.listener, &leader.host, port));
    let endpoints = endpoint.into_iter().collect();
    Ok(Response::UpdateVoter(super::common_fields(
        response.error_code,
        leader.leader_id,
        leader.leader_epoch,
        endpoints,
    )))
}

pub(super) async fn send_api_versions(connection: &Connection) -> Result<Response, ClientError> {
    let request = ApiVersionsRequest {
        client_software_name: "klamm".to_owned(),
        client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    };
    let response = connection.send(&request).await?;
    let feature = response
        .supported_features
        .iter()
        .find(|feature| feature.name == KRaftVersion::FEATURE_NAME);
    Ok(Response::ApiVersions {
        error: ErrorCode(response.error_code),
        kraft_versions: feature.map(|feature| VersionRange {
            min: feature.min_version,
            max: feature.max_version,
        }),
    })
}

impl QuorumHandle {
    pub async fn add_raft_voter(&self, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
        let decoded = Request::AddVoter(message::AddVoterRequest {
            voter: ReplicaKey::new(NodeId(request.voter_id), request.voter_directory_id),
            endpoints: to_endpoints!(request.listeners),
            ack_when_committed: request.ack_when_committed,
        });
        let change = self.change_voters(request.cluster_id, decoded).await;
        AddRaftVoterResponse {
            error_code: change.error.0,
            error_message: change.message,
            ..Default::default()
        }
    }

    pub async fn remove_raft_voter(&self, request: RemoveRaftVoterRequest) -> RemoveRaftVoterResponse {
        let decoded = Request::RemoveVoter(message::RemoveVoterRequest {
            voter: ReplicaKey::new(NodeId(request.voter_id), request.voter_directory_id),
        });
        let change = self.change_voters(request.cluster_id, decoded).await;
        RemoveRaftVoterResponse {
            error_code: change.error.0,
            error_message: change.message,
            ..Default::default()
        }
    }

    async fn change_voters(&self, cluster_id: Option<String>, request: Request) -> VoterChangeResult {
        let reply = self.request(cluster_id, request).await.map(|result| result.reply);
        let error = super::top_level_error(reply.as_ref());
        match reply {
            Some(Reply::AddVoter(change) | Reply::RemoveVoter(change)) => change,
            _ => VoterChangeResult { error, message: None },
        }
    }

    /// Handles an UpdateRaftVoter request.
    pub async fn update_raft_voter(
        &self,
        origin: &RequestOrigin,
        request: UpdateRaftVoterRequest,
    ) -> UpdateRaftVoterResponse {
        let versions = &request.kraft_version_feature;
        let decoded = Request::UpdateVoter(message::UpdateVoterRequest {
            epoch: LeaderEpoch(request.current_leader_epoch),
            voter: ReplicaKey::new(NodeId(request.voter_id), request.voter_directory_id),
            endpoints: to_endpoints!(request.listeners),
            kraft_versions: VersionRange {
                min: versions.min_supported_version,
                max: versions.max_supported_version,
            },
        });
        let reply = self
            .request(request.cluster_id, decoded)
            .await
            .map(|result| result.reply);
        match &reply {
            Some(Reply::UpdateVoter(common)) => update_voter_response(common, origin),
            _ => error_response!(UpdateRaftVoterResponse, super::top_level_error(reply.as_ref())),
        }
    }
}

fn update_voter_response(common: &CommonFields, origin: &RequestOrigin) -> UpdateRaftVoterResponse {
    let (leader_id, leader_epoch) = super::leader_id_and_epoch(common);
    let endpoint = super::leader_endpoint(common, origin, ENDPOINTS_SINCE).map(|(_, endpoint)| endpoint);
    UpdateRaftVoterResponse {
        error_code: common.error.0,
        current_leader: CurrentLeader {
            leader_id,
            leader_epoch,
            host: endpoint.map(|endpoint| endpoint.host.clone()).unwrap_or_default(),
            port: endpoint.map_or(0, |endpoint| endpoint.port.into()),
            ..Default::default()
        },
        ..Default::default()
    }
}

/// The first version whose response includes the leader's endpoint.
const ENDPOINTS_SINCE: i16 = 0;
