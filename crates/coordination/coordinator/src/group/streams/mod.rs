//! Streams groups (KIP-1071), whose members are the threads of a Kafka Streams application and share its tasks.
//!
//! A streams group advances through epochs like a consumer group. Its tasks are derived from the application's `topology` and
//! the existing topics (`topics`): each subtopology has one task per input partition. The `assignor` gives each task to one
//! member as an active task and to others as standby tasks, and each heartbeat moves its member towards its target
//! (`reconcile`). `state` holds the replayed records, and `decider` holds the logic that requests share.

mod assignor;
mod decider;
mod describe;
mod endpoints;
mod event;
mod group_type;
mod heartbeat;
mod leave;
mod member;
mod member_lookup;
mod offset_check;
mod readiness;
mod reconcile;
mod records;
mod replay;
mod settings;
mod state;
mod status;
mod target;
mod task_offsets;
mod tasks;
mod topics;
mod topology;
mod topology_description;

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_protocol::messages::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsGroupTopologyDescriptionUpdateRequest,
    StreamsGroupTopologyDescriptionUpdateResponse,
};
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::event::GroupEvent;
use crate::group::classic::ClassicGroups;
use crate::group::modern::{
    LEAVE_GROUP_MEMBER_EPOCH, LEAVE_GROUP_STATIC_MEMBER_EPOCH, ModernGroup, Rejection, unknown_group, wrong_group_type,
};
use crate::group::{Group, delete_group};
use crate::timers::{MemberTimeout, TimerKey, Timers};
use crate::{GroupCoordinatorConfig, GroupRecord, GroupResponse, RequestContext};

use decider::{Decider, GroupSoftState};
use records::Records;

pub use event::StreamsEvent;
pub(crate) use offset_check::StreamsCommitPermit;
pub(crate) use replay::replay;
pub(crate) use state::{Change, StreamsGroup};

/// The result of a streams group heartbeat: the response, and the internal topics that must be created for the application.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsHeartbeatResult {
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics to create on behalf of the client.
    pub missing_topics: Vec<CreatableTopic>,
}

/// The soft state of streams groups.
#[derive(Debug, Default)]
pub(crate) struct StreamsGroups {
    groups: BTreeMap<Arc<str>, GroupSoftState>,
}

/// Runs the heartbeat checks that do not depend on the group's state. Returns the error response if a check fails.
pub(crate) fn reject_if_invalid(request: &StreamsGroupHeartbeatRequest) -> Option<GroupResponse> {
    let rejection = heartbeat::check_request(request).err()?;
    Some(GroupResponse::StreamsGroupHeartbeat(heartbeat_error(rejection).into()))
}

/// Runs the checks on a topology description update that do not depend on the group's state. Returns the error response if
/// a check fails.
pub(crate) fn reject_description_if_invalid(
    request: &StreamsGroupTopologyDescriptionUpdateRequest,
    config: &GroupCoordinatorConfig,
) -> Option<GroupResponse> {
    let rejection = topology_description::check_request(request, config).err()?;
    Some(description_response(Some(rejection)))
}

fn description_response(rejection: Option<Rejection>) -> GroupResponse {
    GroupResponse::StreamsTopologyDescription(Box::new(StreamsGroupTopologyDescriptionUpdateResponse {
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.error.0),
        error_message: rejection.map(|rejection| rejection.message),
        ..Default::default()
    }))
}

fn heartbeat_error(rejection: Rejection) -> StreamsHeartbeatResult {
    let response = StreamsGroupHeartbeatResponse {
        error_code: rejection.error.0,
        error_message: Some(rejection.message),
        ..Default::default()
    };
    StreamsHeartbeatResult {
        response,
        ..Default::default()
    }
}

impl StreamsGroup {
    /// Appends the tombstones that delete the group, which must be empty.
    pub(crate) fn tombstones(&self, group_id: &str, records: &mut Vec<GroupRecord>) {
        Records { group_id }.group_tombstones(self, records);
    }
}

impl StreamsGroups {
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let response = self.try_heartbeat(context, request, classic, decision);
        GroupResponse::StreamsGroupHeartbeat(response.unwrap_or_else(heartbeat_error).into())
    }

    pub(crate) fn update_description(
        &mut self,
        request: &StreamsGroupTopologyDescriptionUpdateRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let available_bytes = self.free_memory_for_description(request, decision.store);
        let updated = self.decide(&request.group_id, None, decision, |decider| {
            decider.update_description(request, available_bytes)
        });
        description_response(updated.err())
    }

    fn try_heartbeat(
        &mut self,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<StreamsHeartbeatResult, Rejection> {
        let id = request.group_id.as_str();
        match request.member_epoch {
            LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH => {
                let response = self.decide(id, None, decision, |decider| decider.leave(request))?;
                Ok(StreamsHeartbeatResult {
                    response,
                    ..Default::default()
                })
            }
            0 => self.join(context, request, classic, decision),
            _ if !decision.store.contains(id) => {
                let message = format!("Streams group {id} not found.");
                Err(Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, message))
            }
            _ => self.decide(id, None, decision, |decider| decider.heartbeat(context, request)),
        }
    }

    /// Handles the heartbeat of a joining member. An empty classic group with the same ID is replaced.
    fn join(
        &mut self,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<StreamsHeartbeatResult, Rejection> {
        let id = request.group_id.as_str();
        // A classic group may already exist in soft state without a record.
        let live = classic.get(id);
        let replaces_classic_group = match decision.store.get(id) {
            Some(Group::Classic(_)) => live.is_none_or(|group| group.is_empty()),
            None if live.is_some_and(|group| !group.is_empty()) => return Err(wrong_group_type::<StreamsGroup>(id)),
            _ => false,
        };
        let new = StreamsGroup::default();
        let is_new = replaces_classic_group || decision.store.get(id).is_none();
        let heartbeat = decision.attempt(|mut decision| {
            if replaces_classic_group {
                delete_group(id, decision.store, &mut decision.effects.records);
            }
            let decide = |decider: &mut Decider<'_>| decider.heartbeat(context, request);
            self.decide(id, is_new.then_some(&new), &mut decision, decide)
        })?;
        if replaces_classic_group {
            classic.remove_group(id, decision);
            let event = GroupEvent::new(&decision.store.shared_id(id), StreamsEvent::Converted);
            decision.effects.events.push(event);
        }
        Ok(heartbeat)
    }

    /// Runs `decide` on a streams group, or on `new` if none exists. Discards the records if `decide` returns an error.
    fn decide<R>(
        &mut self,
        id: &str,
        new: Option<&StreamsGroup>,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let (group, exists) = match (decision.store.get(id), new) {
            (Some(Group::Streams(group)), _) => (&**group, true),
            (_, Some(new)) => (new, false),
            (Some(_), None) => return Err(wrong_group_type::<StreamsGroup>(id)),
            (None, None) => return Err(unknown_group(id)),
        };
        let group_id = decision.store.shared_id(id);
        let mut soft = self.groups.remove(id).unwrap_or_default();
        let result = Decider::run(decision, &mut soft, group_id.clone(), group, decide);
        // Keep the soft state only if the group exists, so that a failed request for an unknown group leaves no state
        // behind.
        if exists || result.is_ok() {
            self.groups.insert(group_id, soft);
        }
        result
    }

    /// Runs `decide` on a group after a timer or a rollback. Does nothing if the group has since been deleted or converted
    /// to another type.
    fn decide_if_exists(
        &mut self,
        id: &str,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>),
    ) {
        let result = self.decide(id, None, decision, |decider| {
            decide(decider);
            Ok(())
        });
        result.unwrap_or_default();
    }

    /// Starts the members' sessions and deletes leftover records, after the coordinator is activated or the group is
    /// rolled back.
    pub(crate) fn activate(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.decide_if_exists(id, decision, |decider| {
            let group = decider.group;
            decider.restore_timeouts();
            decider.soft.task_offsets.retain(|id, _| group.member(id).is_some());
            decider.delete_orphaned_records();
        });
    }

    /// Fences a member whose timeout expired.
    pub(crate) fn expire_member(
        &mut self,
        id: &str,
        member_id: &str,
        timeout: MemberTimeout,
        epoch: i32,
        decision: &mut DecisionContext<'_>,
    ) {
        self.decide_if_exists(id, decision, |decider| decider.expire_member(timeout, member_id, epoch));
    }

    /// Computes a group's first target assignment, after its initial rebalance delay has expired.
    pub(crate) fn end_initial_rebalance_delay(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.decide_if_exists(id, decision, |decider| decider.compute_initial_target());
    }

    /// Invalidates all cached settings after a configuration change.
    pub(crate) fn invalidate_settings(&mut self) {
        self.groups.values_mut().for_each(|group| group.settings = None);
    }

    /// Drops the soft state of a deleted group.
    pub(crate) fn remove_group(&mut self, id: &Arc<str>, timers: &mut Timers) {
        self.groups.remove(id);
        timers.cancel(&TimerKey::StreamsInitialRebalance { group: id.clone() });
    }

    /// Drops the state derived from a group's topology, because a rollback may have removed the topology.
    pub(crate) fn invalidate_topology(&mut self, id: &str) {
        if let Some(group) = self.groups.get_mut(id) {
            (group.configured, group.description) = (None, None);
        }
    }
}
