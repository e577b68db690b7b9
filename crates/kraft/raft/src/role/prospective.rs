//! Prospective: the node checks with a pre-vote whether it would win, before it disrupts the quorum with a new epoch
//! (KIP-996).
//!
//! This role persists nothing: the epoch, the vote and the known leader stay unchanged.

use crate::election::Election;
use crate::raft::NEVER;
use crate::role::{PollResult, Role};
use crate::{Effects, Raft};

#[derive(Debug)]
pub(crate) struct Prospective {
    pub(crate) election: Election,
    pub(crate) election_deadline: u64,
}

impl Raft {
    pub(crate) fn poll_prospective(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        let Role::Prospective(prospective) = &self.role else {
            return PollResult::At(NEVER);
        };
        let deadline = prospective.election_deadline;
        let is_lost = prospective.election.is_lost();
        if prospective.election.is_won() {
            self.become_candidate(now);
            return PollResult::Again;
        }
        if !self.is_stopping && (is_lost || now >= deadline) {
            self.abandon_pre_vote(now);
            return PollResult::Again;
        }
        let pending_voters = prospective.election.pending_voters();
        let until = self.send_votes(now, pending_voters, true, effects);
        PollResult::At(if self.is_stopping { until } else { until.min(deadline) })
    }

    /// Leaves the prospective role after a failed pre-vote. The node follows the known leader again, or becomes unattached.
    pub(crate) fn abandon_pre_vote(&mut self, now: u64) {
        match self.state.leader() {
            Some(leader) if !self.state.leader_endpoints().is_empty() => {
                let endpoints = self.state.leader_endpoints().to_vec();
                self.become_follower(now, self.state.epoch(), leader, endpoints);
            }
            leader => self.become_unattached(now, self.state.epoch(), leader),
        }
    }
}
