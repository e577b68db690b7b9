//! RemoveRaftVoter (KIP-853). As with adding, only one voter change may be in progress. A leader that removes itself
//! keeps leading, without counting toward the majority, until the removal is committed. Then it resigns.

use klamm_types::{ErrorCode, NodeId};

use crate::message::{RemoveVoterRequest, VoterChangeResult};
use crate::role::Role;
use crate::voter_change::PendingRemoveVoter;
use crate::{ControlRecord, Effects, Raft, RequestId};

impl Raft {
    /// Starts the voter change. Unless the request is rejected, the response is deferred.
    pub(super) fn on_remove_voter(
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
}
