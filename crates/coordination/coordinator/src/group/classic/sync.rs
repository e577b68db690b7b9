//! SyncGroup, versions 0 to 5: a member requests its assignment, and the leader submits the assignments of all members.
//!
//! From version 5, the request includes the protocol that the member expects, and the coordinator validates it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::rejection::sync_error;
use crate::{GroupResponse, RequestContext, Token};

use super::event::ClassicRebalance;
use super::{ClassicGroup, ClassicGroups, ClassicState};

impl ClassicGroups {
    pub(crate) fn sync(
        &mut self,
        context: &RequestContext,
        request: &SyncGroupRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let response = self.decide(&request.group_id, decision, |group, decision| {
            group.record_contact(&request.member_id, context, decision);
            match group.sync(context.token, request, decision) {
                Ok(Some(response)) => GroupResponse::SyncGroup(response.into()),
                Ok(None) => GroupResponse::Parked,
                Err(error) => GroupResponse::SyncGroup(sync_error(error).into()),
            }
        });
        response.unwrap_or_else(|| GroupResponse::SyncGroup(sync_error(ErrorCode::UNKNOWN_MEMBER_ID).into()))
    }
}

impl ClassicGroup {
    fn sync(
        &mut self,
        token: Token,
        request: &SyncGroupRequest,
        decision: &mut DecisionContext<'_>,
    ) -> Result<Option<SyncGroupResponse>, ErrorCode> {
        self.check_sync(request, decision)?;
        let id = request.member_id.as_str();
        match self.state {
            ClassicState::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            ClassicState::PreparingRebalance => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            ClassicState::Stable => {
                self.mark_synced(id, decision);
                Ok(Some(self.sync_response(id)))
            }
            ClassicState::CompletingRebalance => {
                let superseded = sync_error(ErrorCode::REBALANCE_IN_PROGRESS);
                self.respond_to_sync(id, superseded, &mut decision.effects.sends);
                if let Some(member) = self.members.get_mut(id) {
                    member.sync = Some(token);
                }
                self.mark_synced(id, decision);
                if self.is_leader(id) {
                    self.assign(request, decision);
                }
                Ok(None)
            }
        }
    }

    fn check_sync(&self, request: &SyncGroupRequest, decision: &mut DecisionContext<'_>) -> Result<(), ErrorCode> {
        let instance_id = request.group_instance_id.as_deref();
        self.check_sender(&request.member_id, instance_id, "sync-group", decision)?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        let differs = |requested: Option<&str>, known: Option<&str>| {
            requested
                .zip(known)
                .is_some_and(|(requested, known)| requested != known)
        };
        if differs(request.protocol_type.as_deref(), self.protocol_type())
            || differs(request.protocol_name.as_deref(), self.protocol())
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        Ok(())
    }

    fn mark_synced(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.pending_syncs.remove(id);
        if self.pending_syncs.is_empty() {
            decision.timers.cancel(&self.sync_key());
        }
    }

    /// Persists the leader's assignment and responds to all parked SyncGroup requests. The driver sends the responses
    /// once the record is committed.
    fn assign(&mut self, request: &SyncGroupRequest, decision: &mut DecisionContext<'_>) {
        self.log_assignment(request, decision);
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        for assigned in &request.assignments {
            if let Some(member) = self.members.get_mut(assigned.member_id.as_str()) {
                // Copy the bytes, because a slice would keep the whole request in memory.
                member.assignment = Bytes::copy_from_slice(&assigned.assignment);
            }
        }
        for (id, _) in self.members.iter().filter(|(_, member)| member.assignment.is_empty()) {
            let member = id.clone();
            let generation = self.generation;
            decision.log_event(self, ClassicRebalance::EmptyAssignment { member, generation });
        }
        self.emit_record(decision.effects);
        self.transition_to(ClassicState::Stable, decision.now);
        decision.rebalances.count("classic");
        let waiting = self.members.iter().filter(|(_, member)| member.sync.is_some());
        let waiting: Vec<_> = waiting.map(|(id, _)| id.clone()).collect();
        for id in waiting {
            let response = self.sync_response(&id);
            self.respond_to_sync(&id, response, &mut decision.effects.sends);
            self.extend_session(&id, decision);
        }
    }

    fn log_assignment(&self, request: &SyncGroupRequest, decision: &mut DecisionContext<'_>) {
        let generation = self.generation;
        let assigned = ClassicRebalance::Assigned {
            leader: request.member_id.as_str().into(),
            generation,
            members: self.members.len(),
            static_members: self.static_members.len(),
        };
        decision.log_event(self, assigned);
        let named: BTreeSet<&str> = request
            .assignments
            .iter()
            .map(|assigned| &*assigned.member_id)
            .collect();
        let missing = self.members.keys().filter(|id| !named.contains(&***id));
        let members: Vec<Arc<str>> = missing.cloned().collect();
        if !members.is_empty() {
            decision.log_event(self, ClassicRebalance::AssignmentsMissing { members, generation });
        }
    }

    fn sync_response(&self, id: &str) -> SyncGroupResponse {
        let member = self.members.get(id);
        SyncGroupResponse {
            protocol_type: self.protocol_type().map(str::to_owned),
            protocol_name: self.protocol().map(str::to_owned),
            assignment: member.map(|member| member.assignment.clone()).unwrap_or_default(),
            ..Default::default()
        }
    }
}
