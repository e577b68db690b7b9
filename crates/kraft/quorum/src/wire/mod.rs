//! Converts the quorum's requests and responses to and from wire messages. Each file has both sides of one API.
//!
//! The only partition is `__cluster_metadata-0`. A request for any other is rejected as a whole.

#[macro_use]
mod conversions;

mod begin_quorum_epoch;
mod end_quorum_epoch;
mod fetch;
mod fetch_snapshot;
mod vote;
mod voters;

use klamm_client::{ClientError, Connection};
use klamm_protocol::ApiKey;
use klamm_raft::message::{CommonFields, Reply, Request, Response};
use klamm_raft::{Endpoint, LeaderAndEpoch, ReplicaKey};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

use crate::CombinedConsent;
use crate::handle::RequestOrigin;
use crate::peers::Payload;

/// The sender's state that all its requests share.
#[derive(Clone, Debug)]
pub(crate) struct Sender {
    pub(crate) cluster_id: String,
    pub(crate) listener: String,
    pub(crate) combined_consent: CombinedConsent,
}

/// Sends a request in the highest version that both sides support.
pub(crate) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &Request,
) -> Result<(Response, Payload), ClientError> {
    let response = match request {
        Request::Vote(request) => vote::send(connection, sender, request).await?,
        Request::BeginQuorumEpoch(request) => begin_quorum_epoch::send(connection, sender, request).await?,
        Request::EndQuorumEpoch(request) => end_quorum_epoch::send(connection, sender, request).await?,
        Request::Fetch(request) => return fetch::send(connection, sender, request).await,
        Request::FetchSnapshot(request) => return fetch_snapshot::send(connection, sender, request).await,
        Request::AddVoter(request) => voters::send_add_voter(connection, sender, request).await?,
        Request::RemoveVoter(request) => voters::send_remove_voter(connection, sender, request).await?,
        Request::UpdateVoter(request) => voters::send_update_voter(connection, sender, request).await?,
        Request::ApiVersions => voters::send_api_versions(connection).await?,
    };
    Ok((response, Payload::Empty))
}

/// Returns the error for a response that lacks the requested partition.
fn missing_partition_error(api: ApiKey) -> ClientError {
    ClientError::Decode {
        api,
        error: klamm_protocol::DecodeError::Null { field: "topics" },
    }
}

/// Returns the top-level error for a request that did not get the reply of its API.
fn top_level_error(reply: Option<&Reply>) -> ErrorCode {
    match reply {
        // The quorum task has exited: the node is stopping.
        None => ErrorCode::BROKER_NOT_AVAILABLE,
        Some(Reply::Rejected(error)) => *error,
        Some(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

fn only_element<T>(list: &[T]) -> Option<&T> {
    list.first().filter(|_| list.len() == 1)
}

fn common_fields(error: i16, leader: i32, epoch: i32, leader_endpoints: Vec<Endpoint>) -> CommonFields {
    CommonFields {
        error: ErrorCode(error),
        leader: LeaderAndEpoch {
            leader: optional_node_id(leader),
            epoch: LeaderEpoch(epoch),
        },
        leader_endpoints,
    }
}

/// Returns the leader id and epoch in their wire representation.
fn leader_id_and_epoch(common: &CommonFields) -> (i32, i32) {
    (common.leader.leader.unwrap_or(NodeId::NONE).0, common.leader.epoch.0)
}

fn optional_node_id(id: i32) -> Option<NodeId> {
    (id >= 0).then_some(NodeId(id))
}

fn replica_key(id: i32, directory_id: Uuid) -> Option<ReplicaKey> {
    optional_node_id(id).map(|id| ReplicaKey::new(id, directory_id))
}

/// Returns the leader's endpoint for the request's listener, if the response version supports endpoints.
fn leader_endpoint<'a>(common: &'a CommonFields, origin: &RequestOrigin, since: i16) -> Option<(NodeId, &'a Endpoint)> {
    let mut endpoints = common.leader_endpoints.iter().filter(|_| origin.version >= since);
    let endpoint = endpoints.find(|endpoint| endpoint.listener == *origin.listener);
    common.leader.leader.zip(endpoint)
}

/// Finds the leader's endpoint in a response. All endpoints in the response are for the listener that this node connected
/// through.
fn find_leader_endpoint(
    leader: i32,
    listener: &str,
    mut endpoints: impl Iterator<Item = (i32, String, u16)>,
) -> Vec<Endpoint> {
    let found = endpoints.find(|(id, ..)| *id == leader);
    let endpoint = found.map(|(_, host, port)| Endpoint::new(listener, host, port));
    endpoint.into_iter().collect()
}

const METADATA_TOPIC: &str = "__cluster_metadata";
const METADATA_PARTITION: i32 = 0;
