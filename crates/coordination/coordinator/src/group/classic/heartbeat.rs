//! Heartbeat, versions 0 to 4: keeps a member's session alive and reports whether it must rejoin.

use klamm_protocol::messages::{HeartbeatRequest, OffsetCommitRequest};
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::rejection::heartbeat_response;
use crate::{GroupResponse, RequestContext};

use super::{ClassicGroup, ClassicGroups, ClassicState};

impl ClassicGroups {
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        request: &HeartbeatRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let result = self.decide(&request.group_id, decision, |group, decision| {
            group.record_contact(&request.member_id, context, decision);
            group.heartbeat(request, decision)
        });
        let result = result.unwrap_or(Err(ErrorCode::UNKNOWN_MEMBER_ID));
        GroupResponse::Heartbeat(heartbeat_response(result.err().unwrap_or_default()))
    }

    /// Records that the sender of an offset commit is alive. The commit also extends its session, unless the group is completing
    /// a rebalance.
    pub(crate) fn record_commit(
        &mut self,
        context: &RequestContext,
        request: &OffsetCommitRequest,
        decision: &mut DecisionContext<'_>,
    ) {
        self.decide(&request.group_id, decision, |group, decision| {
            group.record_contact(&request.member_id, context, decision);
            let counts_as_heartbeat = matches!(group.state, ClassicState::Stable | ClassicState::PreparingRebalance);
            if let Some((id, member)) = group.members.get_key_value(request.member_id.as_str())
                && counts_as_heartbeat
            {
                decision.extend_session(group, id, member);
            }
        });
    }
}

impl ClassicGroup {
    fn heartbeat(&self, request: &HeartbeatRequest, decision: &mut DecisionContext<'_>) -> Result<(), ErrorCode> {
        self.check_sender(
            &request.member_id,
            request.group_instance_id.as_deref(),
            "heartbeat",
            decision,
        )?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        let member = self.members.get_key_value(request.member_id.as_str());
        let (id, member) = member.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        decision.extend_session(self, id, member);
        match self.state {
            ClassicState::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            ClassicState::PreparingRebalance if self.deferral.is_none() => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            ClassicState::PreparingRebalance | ClassicState::CompletingRebalance | ClassicState::Stable => Ok(()),
        }
    }
}
