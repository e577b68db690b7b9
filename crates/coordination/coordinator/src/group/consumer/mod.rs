//! Consumer groups (KIP-848): their hard state and their request handlers.
//!
//! A group advances through epochs. Any change that affects the assignment (a member, a subscription, a topic) bumps
//! the group epoch. A target assignment is computed for the group epoch, and each heartbeat moves its member one step
//! towards its target (`reconcile`). `state` holds the replayed records, `decider` holds the logic that requests share,
//! and each request has its own module.

mod assigned_partitions;
mod classic_protocol;
mod decider;
mod describe;
mod embedded_protocol;
pub(crate) mod event;
mod group_type;
mod heartbeat;
mod leave;
mod leftovers;
pub(super) mod member;
mod migration;
mod offset_check;
mod reconcile;
mod records;
mod regular_expressions;
mod replay;
mod state;
mod target;

use std::sync::Arc;

use klamm_protocol::messages::consumer_group_describe_response::DescribedGroup;
use klamm_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, SyncGroupRequest,
};
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::event::GroupEvent;
use crate::group::Group;
use crate::group::classic::ClassicGroups;
use crate::group::modern::{
    LEAVE_GROUP_MEMBER_EPOCH, LEAVE_GROUP_STATIC_MEMBER_EPOCH, ModernGroup, Rejection, unknown_group, wrong_group_type,
};
use crate::rejection::{heartbeat_response, join_error, leave_error, sync_error};
use crate::timers::MemberTimeout;
use crate::{GroupCoordinatorConfig, GroupRecord, GroupResponse, RequestContext};

use decider::Decider;
use event::ConsumerChange;
use migration::{Upgrade, upgrade};
use records::Records;

pub(crate) use decider::{ConsumerGroups, Downgrade};
pub use migration::MigrationPolicy;
pub(crate) use offset_check::OffsetCommitPermit;
pub(crate) use replay::replay;
pub(crate) use state::{Change, ConsumerGroup};

/// Runs the heartbeat checks that do not depend on the group's state. Returns the error response if a check fails.
pub(crate) fn reject_if_invalid(
    request: &ConsumerGroupHeartbeatRequest,
    api_version: i16,
    config: &GroupCoordinatorConfig,
) -> Option<GroupResponse> {
    let rejection = heartbeat::check_request(request, api_version, config).err()?;
    Some(GroupResponse::ConsumerGroupHeartbeat(heartbeat_error(rejection).into()))
}

fn heartbeat_error(rejection: Rejection) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse {
        error_code: rejection.error.0,
        error_message: Some(rejection.message),
        ..Default::default()
    }
}

impl ConsumerGroup {
    /// Returns the state's name in ListGroups and ConsumerGroupDescribe: `Empty`, `Assigning`, `Reconciling` or `Stable`.
    pub(crate) fn state(&self) -> &'static str {
        self.group_state().name()
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscriptions().is_subscribed_to(topic)
    }

    /// Appends the tombstones that delete the group.
    pub(crate) fn tombstones(&self, group_id: &str, records: &mut Vec<GroupRecord>) {
        records.extend(Records { group_id }.group_tombstones(self, Arc::clone));
    }
}

/// The request handlers of consumer groups.
impl ConsumerGroups {
    /// Handles ConsumerGroupHeartbeat. The first consumer-protocol member to join a classic group upgrades it.
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let response = self.try_heartbeat(context, request, classic, decision);
        GroupResponse::ConsumerGroupHeartbeat(response.unwrap_or_else(heartbeat_error).into())
    }

    fn try_heartbeat(
        &mut self,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, Rejection> {
        let id = decision.store.shared_id(&request.group_id);
        let is_leaving = matches!(
            request.member_epoch,
            LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH
        );
        let is_joining = request.member_epoch == 0;
        match decision.store.get(&id) {
            Some(Group::Consumer(_)) if is_leaving => self.decide(&id, decision, |decider| decider.leave(request)),
            Some(Group::Consumer(_)) => self.decide(&id, decision, |decider| decider.heartbeat(context, request)),
            Some(Group::Classic(_)) if is_joining => self.upgrade_and_join(&id, context, request, classic, decision),
            Some(_) => Err(wrong_group_type::<ConsumerGroup>(&id)),
            None if is_leaving => Err(unknown_group(&id)),
            // A classic group may already exist in soft state without a record.
            None if is_joining => self.upgrade_and_join(&id, context, request, classic, decision),
            None => {
                let message = format!("Consumer group {id} not found.");
                Err(Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, message))
            }
        }
    }

    /// Adds the first consumer-protocol member. Upgrades the classic group with this ID if there is one, and otherwise
    /// creates a consumer group.
    fn upgrade_and_join(
        &mut self,
        id: &Arc<str>,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
        classic: &mut ClassicGroups,
        decision: &mut DecisionContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, Rejection> {
        let upgrade = upgrade(id, classic.get(id), decision)?;
        if let Some(Upgrade { was_empty, .. }) = upgrade {
            let event = GroupEvent::new(id, ConsumerChange::Upgraded { was_empty });
            decision.effects.events.push(event);
        }
        let is_upgrade = upgrade.is_some();
        let (group, mut records) = upgrade.map_or_else(Default::default, |upgrade| (upgrade.group, upgrade.records));
        let response = Decider::run(decision, self, id.clone(), &group, |decider| {
            decider.decision.effects.records.append(&mut records);
            let response = decider.heartbeat(context, request)?;
            for member in group.members() {
                let classic = member.metadata.classic.as_ref();
                let timeout_ms = classic.map_or(0, |classic| classic.session_timeout_ms);
                decider.schedule_timeout(MemberTimeout::Session, &member.member_id, timeout_ms);
            }
            Ok(response)
        })?;
        if is_upgrade {
            classic.remove_group(id, decision);
        }
        Ok(response)
    }

    /// Runs `decide` on an existing consumer group. If `decide` returns an error, the records that it emitted are
    /// discarded.
    fn decide<R>(
        &mut self,
        id: &Arc<str>,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let Some(Group::Consumer(group)) = decision.store.get(id) else {
            return Err(wrong_group_type::<ConsumerGroup>(id));
        };
        Decider::run(decision, self, id.clone(), group, decide)
    }

    /// Runs `decide` on a group after a timer or a rollback. Does nothing if the group has since been deleted or converted
    /// to another type.
    fn decide_if_exists(
        &mut self,
        id: &Arc<str>,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>),
    ) {
        let result = self.decide(id, decision, |decider| {
            decide(decider);
            Ok(())
        });
        result.unwrap_or_default();
    }

    /// Handles a classic-protocol JoinGroup request for a non-empty consumer group.
    pub(crate) fn join(
        &mut self,
        context: &RequestContext,
        request: &JoinGroupRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let id = decision.store.shared_id(&request.group_id);
        let result = self.decide(&id, decision, |decider| decider.join(context, request));
        GroupResponse::JoinGroup(result.unwrap_or_else(|rejection| join_error(rejection.error)).into())
    }

    pub(crate) fn sync(&mut self, request: &SyncGroupRequest, decision: &mut DecisionContext<'_>) -> GroupResponse {
        let id = decision.store.shared_id(&request.group_id);
        let result = self.decide(&id, decision, |decider| decider.sync(request));
        GroupResponse::SyncGroup(result.unwrap_or_else(|rejection| sync_error(rejection.error)).into())
    }

    /// Handles a classic-protocol Heartbeat request.
    pub(crate) fn classic_heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let id = decision.store.shared_id(&request.group_id);
        let result = self.decide(&id, decision, |decider| decider.classic_heartbeat(request));
        let error = result.err().map_or(ErrorCode::NONE, |rejection| rejection.error);
        GroupResponse::Heartbeat(heartbeat_response(error))
    }

    pub(crate) fn leave(&mut self, request: &LeaveGroupRequest, decision: &mut DecisionContext<'_>) -> GroupResponse {
        let id = decision.store.shared_id(&request.group_id);
        let result = self.decide(&id, decision, |decider| Ok(decider.classic_leave(request)));
        GroupResponse::LeaveGroup(result.unwrap_or_else(|rejection| leave_error(request, rejection.error)))
    }

    /// Starts the members' sessions and deletes leftover records, after the coordinator is activated or the group is
    /// rolled back.
    pub(crate) fn activate(&mut self, id: &Arc<str>, decision: &mut DecisionContext<'_>) {
        self.decide_if_exists(id, decision, |decider| {
            decider.restore_timeouts();
            decider.delete_leftovers();
        });
    }

    /// Fences a member whose timeout expired.
    pub(crate) fn expire_member(
        &mut self,
        id: &Arc<str>,
        member_id: &str,
        timeout: MemberTimeout,
        epoch: i32,
        decision: &mut DecisionContext<'_>,
    ) {
        self.decide_if_exists(id, decision, |decider| decider.expire_member(timeout, member_id, epoch));
    }

    /// Resolves a group's regular expressions to topics, after a heartbeat has scheduled the resolution.
    pub(crate) fn resolve_regular_expressions(&mut self, id: &Arc<str>, decision: &mut DecisionContext<'_>) {
        let describable = self.describable.remove(id).unwrap_or_default();
        self.decide_if_exists(id, decision, |decider| {
            decider.resolve_regular_expressions(&describable)
        });
    }
}

/// Handles ConsumerGroupDescribe.
pub(crate) fn describe(ids: &[String], decision: &DecisionContext<'_>) -> GroupResponse {
    let describe = |id: &String| match decision.store.get(id) {
        Some(Group::Consumer(group)) => group.describe(id, decision.config, decision.image),
        found => DescribedGroup {
            group_id: id.clone(),
            error_code: ErrorCode::GROUP_ID_NOT_FOUND.0,
            error_message: Some(match found {
                Some(_) => wrong_group_type::<ConsumerGroup>(id).message,
                None => unknown_group(id).message,
            }),
            ..Default::default()
        },
    };
    GroupResponse::ConsumerGroupDescribe(ids.iter().map(describe).collect())
}
