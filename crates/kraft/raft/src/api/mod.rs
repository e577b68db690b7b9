//! Handlers for incoming requests and for the responses to this node's requests, one file per API.

mod add_voter;
mod begin_quorum_epoch;
mod end_quorum_epoch;
mod fetch;
mod fetch_snapshot;
mod remove_voter;
mod update_voter;
mod upgrade;
mod vote;

use std::ops::ControlFlow;

use klamm_types::{ErrorCode, LeaderEpoch};

use crate::message::{CommonFields, Failure, Reply, Request, Response};
use crate::role::Role;
use crate::{CorrelationId, Effect, Effects, Endpoint, Peer, Raft, RequestId};

pub use upgrade::UpgradeError;

impl Raft {
    pub(crate) fn on_request(
        &mut self,
        now: u64,
        id: RequestId,
        cluster_id: Option<String>,
        request: Request,
        effects: &mut Effects,
    ) {
        // A request without a cluster ID is assumed to come from this cluster.
        if let Some(other) = cluster_id.filter(|cluster| *cluster != self.config.cluster_id) {
            let reply = self.reject_other_cluster(&other, &request);
            self.emit(Effect::Reply { to: id, reply }, effects);
            return;
        }
        let reply = match request {
            Request::Vote(request) => {
                let (error, is_granted) = self.on_vote(now, &request);
                let common = self.state.common_fields(error);
                Some(Reply::Vote { common, is_granted })
            }
            Request::BeginQuorumEpoch(request) => {
                let error = self.on_begin_quorum_epoch(now, request);
                Some(Reply::BeginQuorumEpoch(self.state.common_fields(error)))
            }
            Request::EndQuorumEpoch(request) => {
                let error = self.on_end_quorum_epoch(now, request);
                Some(Reply::EndQuorumEpoch(self.state.common_fields(error)))
            }
            Request::Fetch(request) => self.on_fetch(now, id, request, effects),
            Request::FetchSnapshot(request) => Some(self.on_fetch_snapshot(now, &request)),
            Request::AddVoter(request) => self.on_add_voter(now, id, request, effects).err().map(Reply::AddVoter),
            Request::RemoveVoter(request) => self
                .on_remove_voter(now, id, &request, effects)
                .err()
                .map(Reply::RemoveVoter),
            Request::UpdateVoter(request) => {
                let error = self.on_update_voter(now, request, effects);
                Some(Reply::UpdateVoter(self.state.common_fields(error)))
            }
            Request::ApiVersions => Some(Reply::Rejected(ErrorCode::INVALID_REQUEST)),
        };
        if let Some(reply) = reply {
            self.emit(Effect::Reply { to: id, reply }, effects);
        }
    }

    fn reject_other_cluster(&self, other: &str, request: &Request) -> Reply {
        let error = ErrorCode::INCONSISTENT_CLUSTER_ID;
        let message = || {
            let cluster_id = &self.config.cluster_id;
            Some(format!(
                "The given id \"{other}\" doesn't match the cluster id \"{cluster_id}\""
            ))
        };
        match request {
            Request::AddVoter(_) => Reply::AddVoter(crate::message::VoterChangeResult::new(error, message())),
            Request::RemoveVoter(_) => Reply::RemoveVoter(crate::message::VoterChangeResult::new(error, message())),
            Request::UpdateVoter(_) => Reply::UpdateVoter(self.state.common_fields(error)),
            _ => Reply::Rejected(error),
        }
    }

    pub(crate) fn on_response(
        &mut self,
        now: u64,
        from: Peer,
        correlation_id: CorrelationId,
        result: Result<Response, Failure>,
        effects: &mut Effects,
    ) {
        if !self.connections.is_expected(from, correlation_id) {
            return;
        }
        let is_useful = match result {
            Ok(response) => self.dispatch_response(now, from, response, effects),
            Err(failure) => self.on_failure(now, from, failure, effects),
        };
        self.connections.record_response(from, correlation_id, is_useful, now);
    }

    fn dispatch_response(&mut self, now: u64, from: Peer, response: Response, effects: &mut Effects) -> bool {
        if let Some(common) = response.common_fields()
            && let ControlFlow::Break(is_useful) = self.handle_common_fields(now, common)
        {
            return is_useful;
        }
        match response {
            Response::Vote { common, is_granted } => self.on_vote_response(now, from, common, is_granted),
            // No acknowledgement is recorded, because the voter's next Fetch shows that it knows the leader.
            Response::BeginQuorumEpoch(common) => common.error == ErrorCode::NONE,
            Response::EndQuorumEpoch(common) => self.on_end_quorum_epoch_response(from, common),
            Response::Fetch {
                common,
                high_watermark,
                content,
            } => self.on_fetch_response(now, common, high_watermark, content, effects),
            Response::FetchSnapshot { common, chunk } => self.on_fetch_snapshot_response(now, common, chunk, effects),
            Response::AddVoter(ErrorCode::NONE | ErrorCode::REQUEST_TIMED_OUT | ErrorCode::DUPLICATE_VOTER)
            | Response::RemoveVoter(ErrorCode::NONE | ErrorCode::REQUEST_TIMED_OUT | ErrorCode::VOTER_NOT_FOUND) => {
                self.role.defer_voter_update(now, &self.config.timeouts);
                true
            }
            Response::AddVoter(_) | Response::RemoveVoter(_) => false,
            Response::UpdateVoter(common) => self.on_update_voter_response(now, common),
            Response::ApiVersions { error, kraft_versions } => {
                self.on_api_versions_response(now, from, error, kraft_versions, effects)
            }
        }
    }

    fn on_failure(&mut self, now: u64, from: Peer, failure: Failure, effects: &mut Effects) -> bool {
        if let Role::Leader(leader) = &mut self.role {
            let reply = leader.changes.on_request_failed(from, failure);
            self.emit_all(reply, effects);
        }
        match (failure, from) {
            // The voter does not support pre-vote, so skip to a standard election.
            (Failure::Rejected(ErrorCode::UNSUPPORTED_VERSION), _) if matches!(self.role, Role::Prospective(_)) => {
                self.become_candidate(now);
            }
            // With static voters, a leader too old for UpdateRaftVoter does not need this voter's endpoints.
            (Failure::Rejected(ErrorCode::UNSUPPORTED_VERSION), Peer::Node(peer)) => {
                if let Role::Follower(follower) = &mut self.role
                    && follower.leader == peer
                {
                    follower.has_updated_leader = true;
                }
            }
            (Failure::Disconnected, Peer::Node(peer)) => self.role.on_connection_lost(now, peer, &mut self.timer),
            _ => {}
        }
        false
    }

    /// Handles the part of a response that is common to all APIs, such as a higher epoch or a newly discovered leader.
    /// Returns `Break` if no further handling is needed, with a flag that is true if the response was useful.
    fn handle_common_fields(&mut self, now: u64, common: &CommonFields) -> ControlFlow<bool> {
        let CommonFields {
            error,
            leader,
            leader_endpoints,
        } = common;
        let endpoints = match leader.leader {
            Some(leader) => self
                .membership
                .resolve_leader_endpoints(leader, leader_endpoints.clone()),
            None => leader_endpoints.clone(),
        };
        let is_stale = matches!(
            *error,
            ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::NOT_LEADER_OR_FOLLOWER
        );
        if leader.epoch < self.state.epoch() || *error == ErrorCode::UNKNOWN_LEADER_EPOCH {
            return ControlFlow::Break(false);
        }
        if leader.epoch > self.state.epoch() || is_stale {
            let before = (self.state.epoch(), self.state.leader());
            self.maybe_transition(now, leader.epoch, leader.leader, endpoints);
            return ControlFlow::Break(before != (self.state.epoch(), self.state.leader()));
        }
        let is_unattached = self.state.leader().is_none() || matches!(self.role, Role::Unattached(_));
        if is_unattached && leader.leader.is_some() {
            let has_followed = self.maybe_transition(now, leader.epoch, leader.leader, endpoints);
            if *error != ErrorCode::NONE {
                return ControlFlow::Break(has_followed);
            }
        }
        match *error {
            ErrorCode::BROKER_NOT_AVAILABLE | ErrorCode::INVALID_VOTER_KEY | ErrorCode::INVALID_REQUEST => {
                ControlFlow::Break(false)
            }
            _ => ControlFlow::Continue(()),
        }
    }

    /// Validates a request that only the leader of `epoch` can serve, and returns the error code.
    fn check_leader_request(&self, epoch: LeaderEpoch) -> ErrorCode {
        if epoch < self.state.epoch() {
            ErrorCode::FENCED_LEADER_EPOCH
        } else if epoch > self.state.epoch() {
            ErrorCode::UNKNOWN_LEADER_EPOCH
        } else if !self.is_leader() {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        } else if self.is_stopping {
            ErrorCode::BROKER_NOT_AVAILABLE
        } else {
            ErrorCode::NONE
        }
    }
}

/// Returns whether a voter's endpoints are too large to accept. The endpoints of all voters form one record of the metadata
/// log, and a leader that cannot append a record stops.
fn are_oversized(endpoints: &[Endpoint]) -> bool {
    let size = |endpoint: &Endpoint| ENDPOINT_OVERHEAD_BYTES + endpoint.listener.len() + endpoint.host.len();
    endpoints.iter().map(size).sum::<usize>() > ENDPOINTS_BYTES_MAX
}

/// The maximum encoded size of one voter's endpoints. The limit allows more than 50 listeners with DNS names of maximum
/// length.
const ENDPOINTS_BYTES_MAX: usize = 16 * 1024;
/// The encoded size of an endpoint apart from its strings: the port, two string lengths and the tagged field count.
const ENDPOINT_OVERHEAD_BYTES: usize = 7;
