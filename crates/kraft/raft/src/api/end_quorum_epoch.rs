//! EndQuorumEpoch: the leader announces its resignation and lists its preferred successors.

use klamm_types::ErrorCode;

use crate::message::{CommonFields, EndQuorumEpochRequest};
use crate::role::Role;
use crate::{Peer, Raft};

impl Raft {
    pub(super) fn on_end_quorum_epoch(&mut self, now: u64, request: EndQuorumEpochRequest) -> ErrorCode {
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
        self.state.record_leader_resignation();
        if let Role::Follower(follower) = &mut self.role
            && follower.leader == request.leader
            && self.state.epoch() == request.epoch
        {
            let backoff = self
                .timer
                .succession_backoff_ms(self.config.local.key, &request.preferred_candidates);
            follower.fetch_deadline = now.saturating_add(backoff);
            // The leader has resigned and requests a new election, so this follower grants pre-votes from now on.
            follower.has_fetched = false;
        }
        ErrorCode::NONE
    }

    pub(super) fn on_end_quorum_epoch_response(&mut self, from: Peer, common: CommonFields) -> bool {
        let Peer::Node(from) = from else {
            return false;
        };
        if let Role::Resigned(resigned) = &mut self.role
            && common.error == ErrorCode::NONE
        {
            resigned.unacknowledged_voters.remove(&from);
            return true;
        }
        false
    }
}
