//! BeginQuorumEpoch: the leader announces itself to voters that are not fetching from it.

use klamm_types::ErrorCode;

use crate::Raft;
use crate::message::BeginQuorumEpochRequest;

impl Raft {
    pub(super) fn on_begin_quorum_epoch(&mut self, now: u64, request: BeginQuorumEpochRequest) -> ErrorCode {
        let error = self.state.check_voter_request(request.leader, request.epoch);
        if error != ErrorCode::NONE {
            return error;
        }
        let endpoints = self
            .membership
            .resolve_leader_endpoints(request.leader, request.leader_endpoints);
        if !self.maybe_transition(now, request.epoch, Some(request.leader), endpoints) {
            return ErrorCode::INVALID_REQUEST;
        }
        self.on_leader_alive(now, request.leader, request.epoch);
        if !self.membership.is_addressed_to_this_node(request.voter) {
            return ErrorCode::INVALID_VOTER_KEY;
        }
        ErrorCode::NONE
    }
}
