//! Observer: a follower that is not a voter. It fetches but never runs for election.
//!
//! With `controller.quorum.auto.join.enable` (KIP-853), a controller joins the voter set automatically. It first
//! requests the removal of any voter with its node ID and a different directory ID, then requests to be added.

use crate::message::{AddVoterRequest, RemoveVoterRequest, Request};
use crate::raft::NEVER;
use crate::role::{PollResult, Role};
use crate::{Effects, Raft};

impl Raft {
    pub(crate) fn poll_observer(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        let Role::Follower(follower) = &self.role else {
            return PollResult::At(NEVER);
        };
        let leader = follower.leader;
        let update_deadline = follower.update_voter_deadline;
        let is_joining = self.membership.kraft_version().has_dynamic_voters()
            && self.config.can_become_voter
            && self.config.auto_join;
        if !is_joining {
            return PollResult::At(self.fetch_from_best_node(now, effects));
        }
        if now < update_deadline {
            return PollResult::At(self.fetch_from_best_node(now, effects).min(update_deadline));
        }
        let local = &self.config.local;
        let request = match self.membership.voters().get(local.key.id) {
            Some(stale_voter) => Request::RemoveVoter(RemoveVoterRequest { voter: stale_voter.key }),
            None => Request::AddVoter(AddVoterRequest {
                voter: local.key,
                endpoints: local.endpoints.clone(),
                ack_when_committed: false,
            }),
        };
        let send_result = self.send_to_leader(now, leader, request, effects);
        if send_result.is_sent {
            self.role.defer_voter_update(now, &self.config.timeouts);
        }
        PollResult::At(send_result.until)
    }
}
