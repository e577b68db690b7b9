//! Share groups (KIP-932), whose members share the partitions of the topics that they subscribe to.
//!
//! A share group advances through epochs like a consumer group, but members never wait for others to revoke partitions.
//! Instead, a partition's state must be initialized on a share coordinator before the partition is assigned, and
//! deleted before the group is. `state_partitions` tracks the status of each partition, and `state_change` defines the
//! requests that change it.

mod decider;
mod deleted_epochs;
mod describe;
mod event;
mod group_type;
mod heartbeat;
mod member;
mod offsets;
mod outcome;
mod records;
mod replay;
mod state;
mod state_change;
mod state_partitions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::messages::delete_groups_response::DeletableGroupResult;
use klamm_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use klamm_types::{ErrorCode, Timestamp, Uuid};

use crate::decision::DecisionContext;
use crate::group::Group;
use crate::group::modern::{LEAVE_GROUP_MEMBER_EPOCH, Rejection, unknown_group, wrong_group_type};
use crate::timers::{MemberTimeout, TimerKey, Timers};
use crate::{Completion, GroupRecord, GroupResponse, RequestContext, Token};

use decider::Decider;
use deleted_epochs::DeletedEpochs;
use records::Records;
use state_change::{ChangePurpose, StateChanges};

pub(crate) use describe::describe;
pub use event::ShareEvent;
pub(crate) use offsets::partitions;
pub(crate) use replay::replay;
pub(crate) use state::{Change, ShareGroup};
pub use state_change::{ShareStateAction, ShareStateChange, ShareStateOutcome};

/// The soft state of share groups.
#[derive(Debug, Default)]
pub(crate) struct ShareGroups {
    /// The share state changes in flight, by group.
    changes: BTreeMap<Arc<str>, StateChanges>,
    /// DeleteGroups requests that are waiting for share state to be deleted.
    deletions: BTreeMap<Token, PendingDeleteGroups>,
    /// The IDs of deleted topics that the records of share groups may still refer to.
    deleted_topics: BTreeSet<Uuid>,
    deleted_epochs: DeletedEpochs,
}

/// The partial results of a parked DeleteGroups request.
#[derive(Debug)]
struct PendingDeleteGroups {
    results: Vec<DeletableGroupResult>,
    pending_groups: usize,
}

/// Runs the heartbeat checks that do not depend on the group's state. Returns the error response if a check fails.
pub(crate) fn reject_if_invalid(request: &ShareGroupHeartbeatRequest) -> Option<GroupResponse> {
    let rejection = heartbeat::check_request(request).err()?;
    Some(GroupResponse::ShareGroupHeartbeat(heartbeat_error(rejection).into()))
}

fn heartbeat_error(rejection: Rejection) -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse {
        error_code: rejection.error.0,
        error_message: Some(rejection.message),
        ..Default::default()
    }
}

impl ShareGroup {
    /// Appends the tombstones that delete the group, which must be empty.
    pub(crate) fn tombstones(&self, group_id: &str, records: &mut Vec<GroupRecord>) {
        Records { group_id }.group_tombstones(self, records);
    }
}

impl ShareGroups {
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        request: &ShareGroupHeartbeatRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let is_leaving = request.member_epoch == LEAVE_GROUP_MEMBER_EPOCH;
        let may_create = request.member_epoch == 0;
        if !is_leaving && !may_create && !decision.store.contains(&request.group_id) {
            let message = format!("Share group {} not found.", request.group_id);
            let response = heartbeat_error(Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, message));
            return GroupResponse::ShareGroupHeartbeat(response.into());
        }
        let response = self.decide(&request.group_id, may_create, decision, |decider| {
            if is_leaving {
                decider.leave(request)
            } else {
                decider.heartbeat(context, request)
            }
        });
        GroupResponse::ShareGroupHeartbeat(response.unwrap_or_else(heartbeat_error).into())
    }

    /// Runs `decide` on a share group, or on a new empty one if none exists and `may_create` is set. Discards the
    /// records if `decide` returns an error.
    fn decide<R>(
        &mut self,
        id: &str,
        may_create: bool,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let new;
        let group = match decision.store.get(id) {
            Some(Group::Share(group)) => group,
            None if may_create => {
                new = self.deleted_epochs.new_group(id);
                &new
            }
            None => return Err(unknown_group(id)),
            Some(_) => return Err(wrong_group_type::<ShareGroup>(id)),
        };
        let group_id = decision.store.shared_id(id);
        Decider::run(decision, self, group_id, group, decide)
    }

    /// Runs `decide` on a group after a timer or a rollback. Does nothing if the group has since been deleted or converted
    /// to another type.
    fn decide_if_exists(
        &mut self,
        id: &str,
        decision: &mut DecisionContext<'_>,
        decide: impl FnOnce(&mut Decider<'_>),
    ) {
        let result = self.decide(id, false, decision, |decider| {
            decide(decider);
            Ok(())
        });
        result.unwrap_or_default();
    }

    /// Starts the members' sessions and resumes pending state deletions, after the coordinator is activated or the
    /// group is rolled back. Pending initializations resume with the next heartbeat.
    pub(crate) fn activate(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.decide_if_exists(id, decision, |decider| {
            decider.restore_timeouts();
            decider.delete_orphaned_records();
            decider.resume_state_deletions();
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

    /// Starts deleting an empty group's share state. Returns whether the group has share state, in which case the caller
    /// must park the request with [`Self::await_deletions`].
    pub(crate) fn start_state_deletion(&mut self, id: &str, token: Token, decision: &mut DecisionContext<'_>) -> bool {
        let has_state = self.decide(id, false, decision, |decider| {
            decider.soft.deleted_epochs.record(id, decider.group);
            let (partitions, deleted) = decider.group.partitions().with_all_deleting(decider.decision.image);
            let has_state = !deleted.is_empty();
            if has_state {
                decider.emit_state_partitions(partitions);
                decider.change_state(ShareStateAction::Delete(deleted), ChangePurpose::DeleteGroup(token));
            }
            Ok(has_state)
        });
        has_state.unwrap_or_default()
    }

    /// Stores the partial results of a parked DeleteGroups request. `pending_groups` is the number of groups whose share
    /// state must be deleted before the response is sent.
    pub(crate) fn await_deletions(&mut self, token: Token, results: Vec<DeletableGroupResult>, pending_groups: usize) {
        self.deletions.insert(
            token,
            PendingDeleteGroups {
                results,
                pending_groups,
            },
        );
    }

    /// Queues deleted topics, so that a later tick removes them from the share groups' records.
    pub(crate) fn queue_deleted_topics(&mut self, topics: &[(String, Uuid)], now: Timestamp, timers: &mut Timers) {
        if !topics.is_empty() {
            self.deleted_topics.extend(topics.iter().map(|(_, topic_id)| *topic_id));
            timers.schedule(TimerKey::ShareTopicDeletion, now, 0);
        }
    }

    /// Removes deleted topics from the groups' records. No request to delete the topics' share state is sent, because the
    /// share coordinators observe the topic deletion themselves.
    pub(crate) fn remove_deleted_topics(&mut self, decision: &mut DecisionContext<'_>) {
        for (id, group) in decision.store.groups() {
            let Group::Share(group) = group else { continue };
            let partitions = group.partitions().without_topics(&self.deleted_topics);
            if partitions != **group.partitions() {
                let record = Records { group_id: id }.partitions(Some(&partitions));
                decision.effects.records.push(record);
            }
            if decision.effects.records.len() >= RECORDS_PER_TICK {
                break;
            }
        }
        if decision.effects.records.is_empty() {
            self.deleted_topics.clear();
            return;
        }
        // Schedule another pass, because the records of this pass may be rolled back. Passes repeat until one finds nothing
        // to remove.
        let at = decision.now.plus_ms(SCAN_DELAY_MS);
        decision.timers.schedule(TimerKey::ShareTopicDeletion, at, 0);
    }

    /// Drops the in-flight state changes of a group that was rolled back, and ignores their results. Requests that wait
    /// for them fail with `COORDINATOR_NOT_AVAILABLE`, so that their clients rediscover the coordinator.
    pub(crate) fn abandon(&mut self, id: &str, responses: &mut Vec<Completion>) {
        let changes = self.changes.remove(id).into_iter();
        for purpose in changes.flat_map(StateChanges::into_purposes) {
            self.complete_request(id, purpose, ErrorCode::COORDINATOR_NOT_AVAILABLE, responses);
        }
    }
}

/// The approximate maximum number of records that one tick writes.
const RECORDS_PER_TICK: usize = 1000;
/// The delay between two passes that remove deleted topics. The delay makes each pass run in a separate tick.
const SCAN_DELAY_MS: i64 = 1;
