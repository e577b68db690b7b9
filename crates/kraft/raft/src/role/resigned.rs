//! Resigned: this node was the epoch's leader, and either resigned or restarted.
//!
//! It never appends or votes in that epoch again, because its unsynced records may be lost and one offset and epoch
//! must never identify two different records. It notifies the voters, and moves to the next epoch after an election
//! timeout.

use std::collections::BTreeSet;

use klamm_types::NodeId;

use crate::message::{EndQuorumEpochRequest, Request};
use crate::raft::NEVER;
use crate::role::{PollResult, Role};
use crate::{Effects, Peer, Raft, ReplicaKey};

#[derive(Debug)]
pub(crate) struct Resigned {
    pub(crate) election_deadline: u64,
    /// The voters that have not acknowledged the resignation.
    pub(crate) unacknowledged_voters: BTreeSet<NodeId>,
    /// The other voters, ordered from the longest log to the shortest. The list is empty if the node became resigned by
    /// restarting.
    pub(crate) preferred_successors: Vec<ReplicaKey>,
}

impl Raft {
    pub(crate) fn poll_resigned(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        let Role::Resigned(resigned) = &self.role else {
            return PollResult::At(NEVER);
        };
        let deadline = resigned.election_deadline;
        if !self.is_stopping && now >= deadline {
            // Bump the epoch, or this node's responses would still report it as the leader.
            let Some(epoch) = self.next_epoch() else {
                return PollResult::At(NEVER);
            };
            self.become_unattached(now, epoch, None);
            return PollResult::Again;
        }
        let request = Request::EndQuorumEpoch(EndQuorumEpochRequest {
            leader: self.config.local.key.id,
            epoch: self.state.epoch(),
            preferred_candidates: resigned.preferred_successors.clone(),
            leader_endpoints: self.config.local.endpoints.clone(),
        });
        let mut until = if self.is_stopping { NEVER } else { deadline };
        for id in resigned.unacknowledged_voters.clone() {
            if let Some(endpoint) = self.membership.voter_endpoint(id) {
                until = until.min(self.send(now, Peer::Node(id), endpoint, request.clone(), effects).until);
            }
        }
        PollResult::At(until)
    }
}
