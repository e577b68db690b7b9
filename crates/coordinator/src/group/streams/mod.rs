//! Streams groups (KIP-1071): the threads of a Kafka Streams application, which share its tasks.
//!
//! A group is a log of epochs as a consumer group is one. What it shares out follows from the application's `topology` and from the
//! topics that there are (`topics`): each subtopology has a task for each partition that it reads. The `assignor` gives each task to
//! one member as active, and to others as standbys; each member is then moved to its target with its own heartbeats
//! (`reconcile`). `state` is what the records add up to, `decider` what a decision works with.

mod assignor;
mod decider;
mod describe;
mod endpoints;
mod event;
mod heartbeat;
mod joining;
mod leave;
mod member;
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
use klamm_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use klamm_protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use klamm_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::event::GroupEvent;
use crate::group::classic::ClassicGroups;
use crate::group::modern::{LEAVE_GROUP_MEMBER_EPOCH, LEAVE_GROUP_STATIC_MEMBER_EPOCH, Refused};
use crate::group::{Group, delete_group};
use crate::timers::{Due, TimerKey, Timers};
use crate::{GroupCoordinatorConfig, GroupRecord, GroupResponse, RequestContext};

use decider::{Decider, SoftGroup};
use records::Records;

pub use event::StreamsEvent;
pub(crate) use offset_check::StreamsCommitPermit;
pub(crate) use replay::replay;
pub(crate) use state::{Change, StreamsGroup};

/// What a heartbeat is answered, and what its application needs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsHeartbeat {
    pub response: StreamsGroupHeartbeatResponse,
    /// Internal topics that are to be made, in the name of the client.
    pub missing_topics: Vec<CreatableTopic>,
}

/// What is soft of streams groups.
#[derive(Debug, Default)]
pub(crate) struct StreamsGroups {
    groups: BTreeMap<Arc<str>, SoftGroup>,
}

/// What is wrong with a heartbeat by itself.
pub(crate) fn refusal(request: &StreamsGroupHeartbeatRequest) -> Option<GroupResponse> {
    let refused = heartbeat::check_request(request).err()?;
    Some(GroupResponse::StreamsGroupHeartbeat(refused_heartbeat(refused).into()))
}

/// What is wrong with the description of a topology by itself.
pub(crate) fn description_refusal(
    request: &StreamsGroupTopologyDescriptionUpdateRequest,
    config: &GroupCoordinatorConfig,
) -> Option<GroupResponse> {
    let refused = topology_description::check_request(request, config).err()?;
    Some(description_response(Some(refused)))
}

fn description_response(refused: Option<Refused>) -> GroupResponse {
    GroupResponse::StreamsTopologyDescription(Box::new(StreamsGroupTopologyDescriptionUpdateResponse {
        error_code: refused.as_ref().map_or(0, |refused| refused.error.0),
        error_message: refused.map(|refused| refused.message),
        ..Default::default()
    }))
}

fn refused_heartbeat(refused: Refused) -> StreamsHeartbeat {
    let response = StreamsGroupHeartbeatResponse {
        error_code: refused.error.0,
        error_message: Some(refused.message),
        ..Default::default()
    };
    StreamsHeartbeat {
        response,
        ..Default::default()
    }
}

impl StreamsGroup {
    /// The records that delete the group, which must have no members.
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
        GroupResponse::StreamsGroupHeartbeat(response.unwrap_or_else(refused_heartbeat).into())
    }

    pub(crate) fn update_description(
        &mut self,
        request: &StreamsGroupTopologyDescriptionUpdateRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let room_bytes = self.room_for_description(request, decision.store);
        let updated = self.decide(&request.group_id, None, decision, |decider| {
            decider.update_description(request, room_bytes)
        });
        description_response(updated.err())
    }

    fn try_heartbeat(
        &mut self,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<StreamsHeartbeat, Refused> {
        let id = request.group_id.as_str();
        match request.member_epoch {
            LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH => {
                let response = self.decide(id, None, decision, |decider| decider.leave(request))?;
                Ok(StreamsHeartbeat {
                    response,
                    ..Default::default()
                })
            }
            0 => self.join(context, request, classic, decision),
            _ if !decision.store.contains(id) => {
                let message = format!("Streams group {id} not found.");
                Err(Refused::new(ErrorCode::GROUP_ID_NOT_FOUND, message))
            }
            _ => self.decide(id, None, decision, |decider| decider.heartbeat(context, request)),
        }
    }

    /// A classic group without members makes way.
    fn join(
        &mut self,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<StreamsHeartbeat, Refused> {
        let id = request.group_id.as_str();
        // A classic group may be there already that has no record yet.
        let live = classic.get(id);
        let makes_way = match decision.store.get(id) {
            Some(Group::Classic(_)) => live.is_none_or(|group| group.is_empty()),
            None if live.is_some_and(|group| !group.is_empty()) => return Err(not_a_streams_group(id)),
            _ => false,
        };
        let new = StreamsGroup::default();
        let is_new = makes_way || decision.store.get(id).is_none();
        let answer = decision.attempt(|mut decision| {
            if makes_way {
                delete_group(id, decision.store, &mut decision.effects.records);
            }
            let decide = |decider: &mut Decider<'_>| decider.heartbeat(context, request);
            self.decide(id, is_new.then_some(&new), &mut decision, decide)
        })?;
        if makes_way {
            classic.forget(id, decision);
            let event = GroupEvent::new(&decision.store.shared_id(id), StreamsEvent::Converted);
            decision.effects.events.push(event);
        }
        Ok(answer)
    }

    /// Runs `decide` on a streams group, or on the `new` one that is to be. Its records count only if nothing is refused.
    fn decide<R>(
        &mut self,
        id: &str,
        new: Option<&StreamsGroup>,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>) -> Result<R, Refused>,
    ) -> Result<R, Refused> {
        let (group, is_there) = match (decision.store.get(id), new) {
            (Some(Group::Streams(group)), _) => (&**group, true),
            (_, Some(new)) => (new, false),
            (Some(_), None) => return Err(not_a_streams_group(id)),
            (None, None) => {
                let message = format!("Group {id} not found.");
                return Err(Refused::new(ErrorCode::GROUP_ID_NOT_FOUND, message));
            }
        };
        let group_id = decision.store.shared_id(id);
        let mut soft = self.groups.remove(id).unwrap_or_default();
        let decided = decision.attempt(|decision| {
            decide(&mut Decider {
                decision,
                soft: &mut soft,
                group_id: group_id.clone(),
                group,
            })
        });
        // Nothing stays of a group that was merely asked for.
        if is_there || decided.is_ok() {
            self.groups.insert(group_id, soft);
        }
        decided
    }

    /// This node has become the coordinator, or the group has lost records: sessions of the group's members start, and what
    /// should not be there is deleted.
    pub(crate) fn activate(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        let activated = self.decide(id, None, decision, |decider| {
            let timeout_ms = decider.settings().session_timeout_ms;
            let group = decider.group;
            for member in group.members() {
                decider.time_session(&member.member_id, timeout_ms);
                decider.time_revocation(member);
            }
            decider.soft.task_offsets.retain(|id, _| group.member(id).is_some());
            decider.delete_leftovers();
            Ok(())
        });
        // A group that is not there any more has no sessions.
        activated.unwrap_or_default();
    }

    /// A deadline of a streams group has passed.
    pub(crate) fn meet_deadline(&mut self, due: &Due, decision: &mut DecisionContext<'_>) {
        let (TimerKey::StreamsSession { group, .. }
        | TimerKey::StreamsRebalance { group, .. }
        | TimerKey::StreamsInitialRebalance { group }) = &due.key
        else {
            return;
        };
        let met = self.decide(group, None, decision, |decider| {
            match &due.key {
                TimerKey::StreamsInitialRebalance { .. } => decider.assign_first(),
                _ => decider.meet_deadline(due),
            }
            Ok(())
        });
        // The group may have gone before the deadline.
        met.unwrap_or_default();
    }

    /// Configurations may have changed.
    pub(crate) fn forget_settings(&mut self) {
        self.groups.values_mut().for_each(|group| group.settings = None);
    }

    /// The group is gone.
    pub(crate) fn forget(&mut self, id: &Arc<str>, timers: &mut Timers) {
        self.groups.remove(id);
        timers.cancel(&TimerKey::StreamsInitialRebalance { group: id.clone() });
    }

    /// The group has lost records, and maybe its topology.
    pub(crate) fn forget_topics(&mut self, id: &str) {
        if let Some(group) = self.groups.get_mut(id) {
            (group.configured, group.description) = (None, None);
        }
    }
}

fn not_a_streams_group(id: &str) -> Refused {
    let message = format!("Group {id} is not a streams group.");
    Refused::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
}
