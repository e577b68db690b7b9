//! Candidate: this node has voted for itself in a new epoch and is collecting votes from the other voters.

use crate::connections::{Connections, Readiness};
use crate::election::Election;
use crate::election_timer::ElectionTimer;
use crate::raft::NEVER;
use crate::role::{PollResult, Role};
use crate::{Effects, Peer, Raft, ReplicaKey};

#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) election: Election,
    pub(crate) election_deadline: u64,
    /// Whether the election failed and the deadline was moved earlier as a result.
    pub(crate) is_backing_off: bool,
}

impl Candidate {
    /// Moves the election deadline earlier after a split vote, which should not cost a full election timeout.
    /// Candidates retry after a random, exponentially growing backoff, so that one of them goes first.
    fn back_off_after_split_vote(&mut self, now: u64, connections: &mut Connections, timer: &mut ElectionTimer) {
        if !self.is_backing_off && self.is_vote_split(now, connections) {
            let retry_at = now.saturating_add(timer.split_vote_backoff_ms());
            self.is_backing_off = true;
            self.election_deadline = self.election_deadline.min(retry_at);
        }
    }

    /// Returns whether this election has failed. An election fails if a majority is no longer possible, or if one
    /// voter has rejected the candidate and all voters that have not responded, such as the failed leader, are unreachable.
    fn is_vote_split(&self, now: u64, connections: &mut Connections) -> bool {
        let election = &self.election;
        let is_unreachable = |key: ReplicaKey| {
            let readiness = connections.readiness(Peer::Node(key.id), now);
            matches!(readiness, Readiness::BackingOff { .. })
        };
        election.is_lost() || election.has_rejection() && election.pending_voters().into_iter().all(is_unreachable)
    }
}

impl Raft {
    pub(crate) fn poll_candidate(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        let Role::Candidate(candidate) = &mut self.role else {
            return PollResult::At(NEVER);
        };
        candidate.back_off_after_split_vote(now, &mut self.connections, &mut self.timer);
        let deadline = candidate.election_deadline;
        if candidate.election.is_won() {
            self.become_leader(now, effects);
            return PollResult::Again;
        }
        if !self.is_stopping && now >= deadline {
            self.become_prospective(now);
            return PollResult::Again;
        }
        let pending_voters = if candidate.election.is_lost() {
            Vec::new()
        } else {
            candidate.election.pending_voters()
        };
        let until = self.send_votes(now, pending_voters, false, effects);
        PollResult::At(if self.is_stopping { until } else { until.min(deadline) })
    }
}
