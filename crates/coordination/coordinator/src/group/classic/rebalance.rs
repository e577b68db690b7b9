//! Classic group rebalances: how the join phase starts, which members it waits for, and how it completes.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use klamm_protocol::messages::sync_group_response::SyncGroupResponse;
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::group::ConsumerChange;
use crate::group::consumer::Downgrade;
use crate::rejection::{join_error, sync_error};
use crate::timers::Timers;
use crate::{Completion, GroupResponse};

use super::deferral::Deferral;
use super::event::{ClassicLeave, ClassicRebalance};
use super::{ClassicGroup, ClassicGroups, ClassicMember, ClassicState, InitialDelay};

impl ClassicGroup {
    /// Starts a rebalance. If a rebalance is already in its join phase, completes that phase instead, provided that all
    /// members have joined.
    pub(super) fn rebalance_or_complete(
        &mut self,
        decision: &mut DecisionContext<'_>,
        reason: impl FnOnce() -> String,
    ) {
        if self.state == ClassicState::PreparingRebalance {
            self.complete_if_all_joined(decision);
        } else {
            self.prepare_rebalance(decision, &reason());
        }
    }

    /// Starts a rebalance. The first rebalance of a previously empty group waits for additional members. Later rebalances
    /// wait only for the existing members.
    pub(super) fn prepare_rebalance(&mut self, decision: &mut DecisionContext<'_>, reason: &str) {
        let generation = self.generation;
        let reason = reason.to_owned();
        decision.log_event(self, ClassicRebalance::Started { generation, reason });
        if self.state == ClassicState::CompletingRebalance {
            self.reset_assignments(ErrorCode::REBALANCE_IN_PROGRESS, decision);
        }
        self.pending_syncs.clear();
        decision.timers.cancel(&self.sync_key());
        self.is_initial_rebalance = self.is_empty();
        self.transition_to(ClassicState::PreparingRebalance, decision.now);
        if self.is_initial_rebalance {
            let delay_ms = decision.config.initial_rebalance_delay_ms;
            let remaining_ms = (self.rebalance_timeout_ms() - i64::from(delay_ms)).max(0);
            self.initial_delay = Some(InitialDelay {
                delay_ms,
                remaining_ms: i32::try_from(remaining_ms).unwrap_or(i32::MAX),
            });
            decision.schedule(self.join_key(), delay_ms.into());
            return;
        }
        self.initial_delay = None;
        if self.have_all_joined() {
            self.complete_join(decision);
        } else {
            decision.schedule(self.join_key(), self.rebalance_timeout_ms());
        }
    }

    /// Starts a rebalance after a member has gone.
    pub(super) fn prepare_or_defer_rebalance(&mut self, decision: &mut DecisionContext<'_>, reason: &str) {
        match Deferral::plan(self, decision) {
            Some(deferral) => self.defer_rebalance(deferral, decision, reason),
            None => self.prepare_rebalance(decision, reason),
        }
    }

    pub(super) fn defer_rebalance(&mut self, deferral: Deferral, decision: &mut DecisionContext<'_>, reason: &str) {
        self.prepare_rebalance(decision, reason);
        let members = deferral.suspects.iter().cloned().collect();
        decision.log_event(self, ClassicRebalance::Deferred { members });
        self.deferral = Some(deferral);
    }

    pub(super) fn review_deferral(&mut self, decision: &mut DecisionContext<'_>) {
        if self.deferral.as_ref().is_some_and(|deferral| !deferral.is_useful(self)) {
            self.end_deferral(decision);
        }
    }

    /// Announces a deferred rebalance. The members get their whole rebalance timeout from now on.
    fn end_deferral(&mut self, decision: &mut DecisionContext<'_>) {
        let Some(deferral) = self.deferral.take() else { return };
        decision.log_event(self, ClassicRebalance::DeferralEnded);
        decision.schedule(self.join_key(), self.rebalance_timeout_ms());
        deferral.release(self, decision);
    }

    /// Returns whether the group has at least `members_min` members and the next JoinGroup request may complete its join
    /// phase.
    pub(crate) fn may_complete_join_phase(&self, members_min: usize) -> bool {
        let members = self.members.len();
        members >= members_min && self.state == ClassicState::PreparingRebalance && self.joined_count + 1 >= members
    }

    /// Completes the join phase if all members have joined. The initial rebalance always waits for its delay instead.
    pub(super) fn complete_if_all_joined(&mut self, decision: &mut DecisionContext<'_>) {
        if self.state == ClassicState::PreparingRebalance && !self.is_initial_rebalance && self.have_all_joined() {
            self.complete_join(decision);
        }
    }

    /// Completes the join phase: removes the dynamic members that have not rejoined, and starts the next generation.
    fn complete_join(&mut self, decision: &mut DecisionContext<'_>) {
        self.end_deferral(decision);
        decision.timers.cancel(&self.join_key());
        self.initial_delay = None;
        let is_missing = |member: &ClassicMember| member.join.is_none() && !member.is_static();
        let missing = self.members.iter().filter(|(_, member)| is_missing(member));
        let missing: Vec<Arc<str>> = missing.map(|(id, _)| id.clone()).collect();
        for id in &missing {
            self.evict_member(id, decision);
        }
        if !missing.is_empty() {
            decision.log_event(self, ClassicRebalance::MissingMembersRemoved { members: missing });
        }
        if !self.elect_joined_leader(decision) && !self.members.is_empty() {
            decision.log_event(self, ClassicRebalance::NoMemberRejoined);
            // Only static members are left and none has rejoined, so wait until a member rejoins or the sessions expire.
            // The wait has a minimum length, because with a rebalance timeout of 0 the current tick would loop forever.
            let backoff_ms = self.rebalance_timeout_ms().max(JOIN_RETRY_BACKOFF_MS_MIN);
            decision.schedule(self.join_key(), backoff_ms);
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(0);
        self.pending_syncs.clear();
        self.protocol = self.elect_protocol();
        self.subscribed_topics = self.read_subscriptions();
        self.log_unparsable_subscriptions(decision);
        let generation = self.generation;
        let members = self.members.len();
        if self.members.is_empty() {
            self.transition_to(ClassicState::Empty, decision.now);
            decision.log_event(self, ClassicRebalance::BecameEmpty { generation });
            self.emit_record(decision.effects);
        } else {
            decision.log_event(self, ClassicRebalance::Stabilized { generation, members });
            self.transition_to(ClassicState::CompletingRebalance, decision.now);
            self.send_join_responses(decision);
        }
    }

    /// Keeps the leader if it has rejoined, and otherwise elects a member that has rejoined. Returns `false` if no member
    /// has rejoined.
    fn elect_joined_leader(&mut self, decision: &mut DecisionContext<'_>) -> bool {
        let Some(leader) = self.leader.clone() else {
            return false;
        };
        let member = self.members.get(&leader);
        if member.is_some_and(|member| member.join.is_some()) {
            return true;
        }
        let instance = member.and_then(|member| member.instance_id.clone());
        let mut joined = self.members.iter().filter(|(_, member)| member.join.is_some());
        let Some((id, _)) = joined.next() else { return false };
        let elected = id.clone();
        self.leader = Some(elected.clone());
        let event = ClassicRebalance::LeaderReplaced {
            leader,
            instance,
            elected,
        };
        decision.log_event(self, event);
        true
    }

    /// Responds to all parked JoinGroup requests, and starts the sync timeout for all members.
    fn send_join_responses(&mut self, decision: &mut DecisionContext<'_>) {
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let response = self.join_response(&id);
            self.respond_to_join(&id, response, &mut decision.effects.sends);
            if let Some(member) = self.members.get_mut(&id) {
                member.is_new = false;
            }
            self.extend_session(&id, decision);
            self.pending_syncs.insert(id);
        }
        decision.timers.schedule(
            self.sync_key(),
            decision.now.plus_ms(self.rebalance_timeout_ms()),
            self.generation,
        );
    }

    /// Builds a member's JoinGroup response for the current generation. Only the leader's response lists the members.
    pub(super) fn join_response(&self, id: &str) -> JoinGroupResponse {
        let members = if self.is_leader(id) {
            self.joined_members()
        } else {
            Vec::new()
        };
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type().map(str::to_owned),
            protocol_name: self.protocol().map(str::to_owned),
            leader: self.leader().unwrap_or_default().to_owned(),
            member_id: id.to_owned(),
            members,
            ..Default::default()
        }
    }

    fn joined_members(&self) -> Vec<JoinGroupResponseMember> {
        let protocol = self.protocol().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| JoinGroupResponseMember {
            member_id: id.to_string(),
            group_instance_id: member.instance_id.as_deref().map(str::to_owned),
            metadata: member.metadata(protocol),
            ..Default::default()
        });
        members.collect()
    }

    /// Handles the join deadline: extends the initial delay if new members have joined, or else completes the join phase.
    fn handle_join_timeout(&mut self, decision: &mut DecisionContext<'_>) {
        match self.initial_delay {
            Some(InitialDelay { delay_ms, remaining_ms }) if self.has_new_member && remaining_ms != 0 => {
                self.has_new_member = false;
                let next_delay_ms = decision.config.initial_rebalance_delay_ms.min(remaining_ms);
                self.initial_delay = Some(InitialDelay {
                    delay_ms: next_delay_ms,
                    remaining_ms: (remaining_ms - delay_ms).max(0),
                });
                decision.schedule(self.join_key(), next_delay_ms.into());
            }
            _ if self.deferral.is_some() => self.end_deferral(decision),
            _ if self.state == ClassicState::PreparingRebalance => self.complete_join(decision),
            _ => {}
        }
    }

    /// Removes the members that did not sync in time, and starts a rebalance.
    fn handle_sync_timeout(&mut self, generation: i32, decision: &mut DecisionContext<'_>) {
        let is_awaited = matches!(self.state, ClassicState::CompletingRebalance | ClassicState::Stable);
        if generation != self.generation || !is_awaited || self.pending_syncs.is_empty() {
            return;
        }
        let missing = std::mem::take(&mut self.pending_syncs);
        for id in &missing {
            self.evict_member(id, decision);
        }
        let missing: Vec<&str> = missing.iter().map(|id| &**id).collect();
        let reason = format!("Removing [{}] on pending sync request expiration", missing.join(", "));
        self.prepare_rebalance(decision, &reason);
    }

    /// Handles the expiry of a member's session.
    fn handle_session_timeout(&mut self, id: &Arc<str>, decision: &mut DecisionContext<'_>) {
        let member = id.clone();
        if self.pending_joins.remove(id) {
            decision.log_event(self, ClassicLeave::PendingExpired { member });
            // As in Kafka, removing the expired member completes even the initial rebalance if all other members have
            // joined.
            if self.state == ClassicState::PreparingRebalance && self.have_all_joined() {
                self.complete_join(decision);
            }
            return;
        }
        if self
            .members
            .get(id)
            .is_none_or(ClassicMember::is_exempt_from_session_timeout)
        {
            return;
        }
        decision.log_event(self, ClassicLeave::Failed { member });
        self.evict_member(id, decision);
        match self.state {
            ClassicState::Stable | ClassicState::CompletingRebalance => {
                self.prepare_or_defer_rebalance(decision, &format!("removing member {id} on heartbeat expiration."));
            }
            ClassicState::PreparingRebalance if self.have_all_joined() => self.complete_join(decision),
            ClassicState::PreparingRebalance | ClassicState::Empty => {}
        }
    }

    /// Removes a member and fails its parked requests with `UNKNOWN_MEMBER_ID`.
    pub(super) fn evict_member(&mut self, id: &Arc<str>, decision: &mut DecisionContext<'_>) {
        decision.timers.cancel(&self.session_key(id));
        let response = join_error(ErrorCode::UNKNOWN_MEMBER_ID);
        self.respond_to_join(id, response, &mut decision.effects.sends);
        let response = sync_error(ErrorCode::UNKNOWN_MEMBER_ID);
        self.respond_to_sync(id, response, &mut decision.effects.sends);
        self.remove(id);
    }

    /// Clears all assignments and fails the parked SyncGroup requests with `error`.
    fn reset_assignments(&mut self, error: ErrorCode, decision: &mut DecisionContext<'_>) {
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        let waiting = self.members.iter().filter(|(_, member)| member.sync.is_some());
        let waiting: Vec<Arc<str>> = waiting.map(|(id, _)| id.clone()).collect();
        for id in waiting {
            self.respond_to_sync(&id, sync_error(error), &mut decision.effects.sends);
            self.extend_session(&id, decision);
        }
    }

    pub(super) fn extend_session(&self, id: &Arc<str>, decision: &mut DecisionContext<'_>) {
        if let Some(member) = self.members.get(id) {
            decision.extend_session(self, id, member);
        }
    }

    /// Responds to a member's parked JoinGroup request, if it has one.
    pub(super) fn respond_to_join(&mut self, id: &str, response: JoinGroupResponse, sends: &mut Vec<Completion>) {
        let Some(member) = self.members.get_mut(id) else { return };
        if let Some(token) = member.join.take() {
            self.joined_count -= 1;
            let response = GroupResponse::JoinGroup(response.into());
            sends.push(Completion { token, response });
        }
    }

    /// Responds to a member's parked SyncGroup request, if it has one.
    pub(super) fn respond_to_sync(&mut self, id: &str, response: SyncGroupResponse, sends: &mut Vec<Completion>) {
        let Some(member) = self.members.get_mut(id) else { return };
        if let Some(token) = member.sync.take() {
            let response = GroupResponse::SyncGroup(response.into());
            sends.push(Completion { token, response });
        }
    }

    /// Fails all parked requests with `error`.
    pub(crate) fn abandon(&mut self, error: ErrorCode, sends: &mut Vec<Completion>) {
        if let Some(deferral) = self.deferral.take() {
            deferral.fail_joins(error, sends);
        }
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let response = JoinGroupResponse {
                member_id: id.to_string(),
                ..join_error(error)
            };
            self.respond_to_join(&id, response, sends);
            self.respond_to_sync(&id, sync_error(error), sends);
        }
    }

    pub(crate) fn cancel_timers(&self, timers: &mut Timers) {
        timers.cancel(&self.join_key());
        timers.cancel(&self.sync_key());
        for id in self.members.keys().chain(&self.pending_joins) {
            timers.cancel(&self.session_key(id));
        }
    }

    /// Logs an event if the members are consumers whose subscriptions cannot be parsed.
    pub(super) fn log_unparsable_subscriptions(&self, decision: &mut DecisionContext<'_>) {
        if self.uses_consumer_protocol_type()
            && self.subscribed_topics.is_none()
            && let Some(protocol) = self.protocol.clone()
        {
            decision.log_event(self, ClassicRebalance::UnparsableSubscriptions { protocol });
        }
    }

    /// Gives every member a full session timeout after the group is loaded. A group that exceeds the maximum size
    /// rebalances, which gives its members a chance to commit their offsets.
    pub(super) fn activate(&mut self, decision: &mut DecisionContext<'_>) {
        self.log_unparsable_subscriptions(decision);
        for (id, member) in &self.members {
            decision.extend_session(self, id, member);
        }
        let size = self.members.len();
        let max = decision.config.group_size_max;
        if size > max {
            let reason = format!(
                "Freshly-loaded group {} (size {size}) is over capacity {max}. Rebalancing in order to give a chance for \
                 consumers to commit offsets",
                self.id
            );
            self.prepare_rebalance(decision, &reason);
        }
    }
}

impl ClassicGroups {
    /// Starts a group's sessions after the coordinator is activated or the group is rolled back.
    pub(crate) fn activate(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.decide(id, decision, |group, decision| group.activate(decision));
    }

    /// Finishes the downgrade of a consumer group: restores the members' protocols, starts their sessions, and
    /// rebalances if requested.
    pub(crate) fn finish_downgrade(
        &mut self,
        id: &str,
        downgrade: &Downgrade,
        must_rebalance: bool,
        decision: &mut DecisionContext<'_>,
    ) {
        self.decide(id, decision, |group, decision| {
            for (member, supported) in &downgrade.supported {
                group.restore_protocols(member, &supported.protocols);
            }
            group.activate(decision);
            if must_rebalance {
                let cause = if downgrade.is_static_replacement {
                    "with stale assignment"
                } else {
                    "for member leaving"
                };
                let reason = || format!("Downgrade group {id} from consumer to classic {cause}.");
                group.rebalance_or_complete(decision, reason);
            }
            decision.log_event(group, ConsumerChange::Downgraded);
        });
    }

    pub(crate) fn handle_session_timeout(&mut self, id: &str, member: &Arc<str>, decision: &mut DecisionContext<'_>) {
        self.decide(id, decision, |group, decision| {
            group.handle_session_timeout(member, decision);
        });
    }

    pub(crate) fn handle_join_timeout(&mut self, id: &str, decision: &mut DecisionContext<'_>) {
        self.decide(id, decision, ClassicGroup::handle_join_timeout);
    }

    pub(crate) fn handle_sync_timeout(&mut self, id: &str, generation: i32, decision: &mut DecisionContext<'_>) {
        self.decide(id, decision, |group, decision| {
            group.handle_sync_timeout(generation, decision);
        });
    }
}

/// The minimum delay before retrying a join phase in which no member rejoined.
const JOIN_RETRY_BACKOFF_MS_MIN: i64 = 1_000;

#[cfg(test)]
mod tests {
    use klamm_config::{NodeConfig, Properties};
    use klamm_metadata::MetadataImage;
    use klamm_protocol::messages::GroupMetadataValue;
    use klamm_protocol::messages::group_metadata_value::MemberMetadata;
    use klamm_types::Timestamp;

    use super::*;
    use crate::GroupCoordinatorConfig;
    use crate::decision::Effects;
    use crate::group::modern::ModernGroups;
    use crate::store::GroupStore;

    /// A tick keeps handling timers while any timer is due. Without a backoff, the join timer would be due again
    /// immediately and the tick would never finish.
    #[test]
    fn a_join_phase_without_rejoined_members_is_retried_after_a_backoff() {
        let text = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                    controller.listener.names=CONTROLLER\n";
        let properties = Properties::parse(text.as_bytes()).unwrap();
        let node = NodeConfig::from_properties(&properties, &[]).unwrap();
        let config = GroupCoordinatorConfig::new(Arc::new(node));
        let value = GroupMetadataValue {
            protocol_type: "consumer".to_owned(),
            protocol: Some("range".to_owned()),
            leader: Some("a".to_owned()),
            generation: 1,
            members: vec![MemberMetadata {
                member_id: "a".to_owned(),
                group_instance_id: Some("i".to_owned()),
                rebalance_timeout: 0,
                session_timeout: 10_000,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut group = ClassicGroup::load("g".into(), &value);
        let now = Timestamp(1_000_000);
        let mut timers = Timers::default();
        let mut effects = Effects::default();
        let mut decision = DecisionContext {
            now,
            config: &config,
            image: &MetadataImage::default(),
            image_version: 0,
            store: &GroupStore::default(),
            modern: &mut ModernGroups::default(),
            timers: &mut timers,
            rebalances: &crate::RebalanceCounts::default(),
            effects: &mut effects,
        };
        group.prepare_rebalance(&mut decision, "another member has left");
        assert!(decision.timers.pop_expired(now).is_some());
        group.handle_join_timeout(&mut decision);
        assert_eq!(decision.timers.pop_expired(now), None);
    }
}
