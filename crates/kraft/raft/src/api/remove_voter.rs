//! RemoveRaftVoter (KIP-853). As with adding, only one voter change may be in progress. A leader that removes itself
//! keeps leading, without counting toward the majority, until the removal is committed. Then it resigns.

use klamm_types::{ErrorCode, NodeId};

use crate::message::{RemoveVoterRequest, Reply, VoterChangeResult};
use crate::role::Role;
use crate::voter_change::PendingRemoveVoter;
use crate::{ControlRecord, Effects, Raft, RequestId};

impl Raft {
    /// Handles a RemoveRaftVoter request. Returns `None` if the response is deferred.
    pub(crate) fn on_remove_voter(
        &mut self,
        now: u64,
        id: RequestId,
        request: &RemoveVoterRequest,
        effects: &mut Effects,
    ) -> Option<Reply> {
        match self.remove_voter(now, id, request, effects) {
            Ok(()) => None,
            Err(rejection) => Some(Reply::RemoveVoter(rejection)),
        }
    }

    fn remove_voter(
        &mut self,
        now: u64,
        id: RequestId,
        request: &RemoveVoterRequest,
        effects: &mut Effects,
    ) -> Result<(), VoterChangeResult> {
        let error = self.check_leader_request(self.state.epoch());
        if error != ErrorCode::NONE {
            return Err(VoterChangeResult::new(error, None));
        }
        if request.voter.id < NodeId(0) || request.voter.directory_id.is_none() {
            let message = "Remove voter request didn't include a valid voter".to_owned();
            return Err(VoterChangeResult::new(ErrorCode::INVALID_REQUEST, message));
        }
        let voters = self.voters_if_changeable("removing")?;
        let remaining = voters.with_removed(request.voter).ok_or_else(|| {
            let message = format!(
                "Cannot remove voter {} from the set of voters [{voters}]",
                request.voter
            );
            VoterChangeResult::new(ErrorCode::VOTER_NOT_FOUND, message)
        })?;
        let offset = self.append_control(vec![ControlRecord::Voters(remaining)], effects);
        let deadline = now.saturating_add(self.config.timeouts.request_timeout_ms);
        if let Role::Leader(leader) = &mut self.role {
            leader.changes.removing = Some(PendingRemoveVoter {
                request: id,
                deadline,
                offset,
            });
        }
        Ok(())
    }

    pub(super) fn on_remove_voter_response(&mut self, now: u64, error: ErrorCode) -> bool {
        let is_useful = matches!(
            error,
            ErrorCode::NONE | ErrorCode::REQUEST_TIMED_OUT | ErrorCode::VOTER_NOT_FOUND
        );
        if is_useful {
            self.role.defer_voter_update(now, &self.config.timeouts);
        }
        is_useful
    }
}
