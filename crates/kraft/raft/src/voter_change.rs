//! The leader's in-progress voter changes. At most one is allowed at a time (KIP-853).

use klamm_types::{ErrorCode, Offset};

use crate::message::{Reply, VoterChangeResult};
use crate::raft::NEVER;
use crate::role::Role;
use crate::{Effect, Effects, Endpoint, Peer, Raft, ReplicaKey, RequestId};

#[derive(Debug, Default)]
pub(crate) struct PendingVoterChanges {
    pub(crate) adding: Option<PendingAddVoter>,
    pub(crate) removing: Option<PendingRemoveVoter>,
}

#[derive(Debug)]
pub(crate) struct PendingAddVoter {
    /// The request to respond to, or `None` once the response is sent.
    pub(crate) request: Option<RequestId>,
    pub(crate) voter: ReplicaKey,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) ack_when_committed: bool,
    pub(crate) deadline: u64,
    /// The offset of the voters record, or `None` while the ApiVersions request to the new voter is in flight.
    pub(crate) offset: Option<Offset>,
}

#[derive(Debug)]
pub(crate) struct PendingRemoveVoter {
    pub(crate) request: RequestId,
    pub(crate) deadline: u64,
    pub(crate) offset: Offset,
}

impl PendingAddVoter {
    /// Returns whether `peer` is the new voter and its ApiVersions response is still pending.
    pub(crate) fn is_awaiting_versions(&self, peer: Peer) -> bool {
        self.offset.is_none() && peer == Peer::Node(self.voter.id)
    }
}

impl PendingVoterChanges {
    pub(crate) fn is_pending(&self) -> bool {
        self.adding.is_some() || self.removing.is_some()
    }

    fn deadline(&self) -> u64 {
        let adding = self.adding.as_ref().map_or(NEVER, |adding| adding.deadline);
        let removing = self.removing.as_ref().map_or(NEVER, |removing| removing.deadline);
        adding.min(removing)
    }
}

impl Raft {
    /// Fails the voter change requests that have timed out, and returns the next deadline. The voters record of a timed-out
    /// change may still be committed if it was already written.
    pub(crate) fn expire_voter_change(&mut self, now: u64, effects: &mut Effects) -> u64 {
        let Role::Leader(leader) = &self.role else {
            return NEVER;
        };
        if leader
            .changes
            .adding
            .as_ref()
            .is_some_and(|adding| adding.deadline <= now)
        {
            self.complete_add_voter(ErrorCode::REQUEST_TIMED_OUT, None, effects);
        }
        let Role::Leader(leader) = &self.role else {
            return NEVER;
        };
        if leader
            .changes
            .removing
            .as_ref()
            .is_some_and(|removing| removing.deadline <= now)
        {
            self.complete_remove_voter(ErrorCode::REQUEST_TIMED_OUT, effects);
        }
        match &self.role {
            Role::Leader(leader) => leader.changes.deadline(),
            _ => NEVER,
        }
    }

    pub(crate) fn complete_add_voter(&mut self, error: ErrorCode, message: Option<String>, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if let Some(adding) = leader.changes.adding.take()
            && let Some(to) = adding.request
        {
            let reply = Reply::AddVoter(VoterChangeResult::new(error, message));
            self.emit(Effect::Reply { to, reply }, effects);
        }
    }

    pub(crate) fn complete_remove_voter(&mut self, error: ErrorCode, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if let Some(removing) = leader.changes.removing.take() {
            let reply = Reply::RemoveVoter(VoterChangeResult::new(error, None));
            let to = removing.request;
            self.emit(Effect::Reply { to, reply }, effects);
        }
    }

    /// Responds to the voter changes that are now committed. A leader that is no longer a voter resigns.
    pub(crate) fn complete_committed_voter_changes(&mut self, high_watermark: Offset, effects: &mut Effects) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let is_committed = |offset: Offset| high_watermark > offset;
        let changes = &leader.changes;
        let is_added = changes
            .adding
            .as_ref()
            .and_then(|adding| adding.offset)
            .is_some_and(is_committed);
        let is_removed = changes
            .removing
            .as_ref()
            .is_some_and(|removing| is_committed(removing.offset));
        if is_added {
            self.complete_add_voter(ErrorCode::NONE, None, effects);
        }
        if is_removed {
            self.complete_remove_voter(ErrorCode::NONE, effects);
        }
        // A removed leader must resign even if the request timed out or an earlier leader started the change.
        let is_change_committed = self.membership.voters_offset().is_some_and(is_committed);
        if is_change_committed
            && !self.membership.is_voter()
            && let Role::Leader(leader) = &mut self.role
        {
            leader.is_resigning = true;
        }
    }
}
