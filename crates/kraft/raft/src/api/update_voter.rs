//! UpdateRaftVoter (KIP-853): a voter reports changed endpoints or supported versions. With kraft.version 0 the leader
//! keeps them only in memory, for the upgrade that writes the voter set to the log (KIP-1186).

use klamm_types::{ErrorCode, NodeId};

use crate::message::{CommonFields, UpdateVoterRequest};
use crate::role::Role;
use crate::{ControlRecord, Effects, Raft, Voter};

impl Raft {
    pub(super) fn on_update_voter(
        &mut self,
        now: u64,
        request: UpdateVoterRequest,
        effects: &mut Effects,
    ) -> ErrorCode {
        let error = self.check_leader_request(request.epoch);
        if error != ErrorCode::NONE {
            return error;
        }
        let range = request.kraft_versions;
        let is_invalid = request.voter.id < NodeId(0)
            || request.voter.directory_id.is_none()
            || self.membership.select_endpoint(&request.endpoints).is_none()
            || super::are_oversized(&request.endpoints)
            || range.min < 0
            || range.max < range.min;
        if is_invalid {
            return ErrorCode::INVALID_REQUEST;
        }
        let key = request.voter;
        let voter = Voter {
            key,
            endpoints: request.endpoints,
            kraft_versions: range,
        };
        let error = if self.membership.kraft_version().has_dynamic_voters() {
            self.update_voter_record(voter, effects)
        } else if self.log.high_watermark().is_some()
            && let Role::Leader(leader) = &mut self.role
        {
            leader.update_volatile_voter(voter)
        } else {
            ErrorCode::REQUEST_TIMED_OUT
        };
        if error == ErrorCode::NONE {
            self.role.record_voter_fetch(key, now, &self.config.timeouts);
        }
        error
    }

    fn update_voter_record(&mut self, voter: Voter, effects: &mut Effects) -> ErrorCode {
        let voters = match self.voters_if_changeable("updating") {
            Ok(voters) => voters,
            Err(rejection) => return rejection.error,
        };
        if !voter.kraft_versions.contains(self.membership.kraft_version()) {
            return ErrorCode::INVALID_REQUEST;
        }
        match voters.with_updated(voter) {
            Some(voters) => {
                self.append_control(vec![ControlRecord::Voters(voters)], effects);
                ErrorCode::NONE
            }
            None => ErrorCode::VOTER_NOT_FOUND,
        }
    }

    pub(super) fn on_update_voter_response(&mut self, now: u64, common: CommonFields) -> bool {
        let is_useful = matches!(common.error, ErrorCode::NONE | ErrorCode::UNSUPPORTED_VERSION);
        if is_useful && let Role::Follower(follower) = &mut self.role {
            follower.has_updated_leader = true;
            self.record_leader_contact(now);
        }
        is_useful
    }
}
