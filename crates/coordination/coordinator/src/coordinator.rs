//! The state machine for the groups of one `__consumer_offsets` partition.
//!
//! The `store` holds the hard state. Everything else is soft state: one part per group type, plus the timers. This module only
//! dispatches calls. Each group type handles them in its own module, using its soft state and a [`DecisionContext`].

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_config::NodeConfig;
use klamm_machine::{Machine, Outcome, OutcomeOf};
use klamm_metadata::MetadataImage;
use klamm_types::{ErrorCode, Offset, ProducerId, Timestamp};

use crate::decision::{DecisionContext, Effects};
use crate::group::classic::ClassicGroups;
use crate::group::consumer::{self, ConsumerGroups};
use crate::group::modern::{BrokerMembers, MemberCount, ModernGroup, ModernGroups};
use crate::group::share::{self, ShareGroups};
use crate::group::streams::StreamsGroups;
use crate::group::{Group, delete_groups, list_groups};
use crate::offsets::{OffsetExpiration, commit_offsets, commit_transactional_offsets, delete_offsets, fetch_offsets};
use crate::rebalance_history::{RebalanceHistory, Sender};
use crate::rejection::{error_response, reject_if_invalid};
use crate::store::{GroupChange, GroupStore};
use crate::timers::{ExpiredTimer, TimerKey, Timers};
use crate::workload::Workload;
use crate::{
    Completion, GroupCall, GroupCoordinatorConfig, GroupEvent, GroupGauges, GroupRecord, GroupRequest, GroupResponse,
    GroupSend, MetadataChange, RebalanceCounts, RequestContext,
};

/// The group coordinator for one partition of `__consumer_offsets`.
///
/// A new instance is created each time the node becomes the partition's leader. The driver replays the log, submits
/// [`GroupCall::Activate`], and then submits client requests.
pub struct GroupCoordinator {
    config: GroupCoordinatorConfig,
    store: GroupStore,
    image: Arc<MetadataImage>,
    /// The metadata log offset of `image`.
    image_version: i64,
    modern: ModernGroups,
    timers: Timers,
    soft: SoftState,
    history: RebalanceHistory,
    rebalances: RebalanceCounts,
    is_active: bool,
    /// Groups that were rebuilt after a rollback, and whose session timers the next tick must start.
    groups_to_activate: BTreeSet<Arc<str>>,
    /// Error responses for parked requests that a rollback invalidated. The next tick sends these responses.
    abandoned_responses: Vec<Completion>,
}

/// In-memory state that is not persisted, so a new leader starts without it.
#[derive(Debug, Default)]
struct SoftState {
    classic: ClassicGroups,
    consumer: ConsumerGroups,
    share: ShareGroups,
    streams: StreamsGroups,
    expiration: OffsetExpiration,
}

impl GroupCoordinator {
    /// Creates an empty coordinator, ready to replay the log.
    pub fn new(config: GroupCoordinatorConfig) -> Self {
        Self {
            config,
            store: GroupStore::default(),
            image: Arc::default(),
            image_version: -1,
            modern: ModernGroups::default(),
            timers: Timers::default(),
            soft: SoftState::default(),
            history: RebalanceHistory::default(),
            rebalances: RebalanceCounts::default(),
            is_active: false,
            groups_to_activate: BTreeSet::new(),
            abandoned_responses: Vec::new(),
        }
    }

    /// Makes the coordinator share its heartbeat budget with the other coordinators that count into `members`.
    #[must_use]
    pub fn with_broker_members(mut self, members: BrokerMembers) -> Self {
        self.modern.members = MemberCount::new(members);
        self
    }

    /// Makes the coordinator add its rebalances to `rebalances`.
    #[must_use]
    pub fn with_rebalance_counts(self, rebalances: RebalanceCounts) -> Self {
        Self { rebalances, ..self }
    }

    /// Applies a record of a transactional batch.
    pub fn replay_transactional(&mut self, offset: Offset, producer: ProducerId, record: &GroupRecord) {
        let change = self.store.replay_transactional(offset, producer, record);
        self.update_soft_state(change);
    }

    /// Applies a transaction's commit or abort marker.
    pub fn replay_end_transaction(&mut self, offset: Offset, producer: ProducerId, is_committed: bool) {
        self.store.replay_end_transaction(offset, producer, is_committed);
    }

    /// Returns whether a request may be too slow to process on a network thread.
    pub fn is_expensive(&self, now: Timestamp, request: &GroupRequest) -> bool {
        let workload = Workload {
            now,
            config: &self.config,
            store: &self.store,
            classic: &self.soft.classic,
            modern: &self.modern,
        };
        workload.is_expensive(&request.call)
    }

    /// Returns whether a group has become a classic group, but gets its protocols and its rebalance only with the next tick.
    pub fn has_unfinished_downgrade(&self) -> bool {
        !self.soft.consumer.downgraded.is_empty()
    }

    /// Computes the gauges. The cost is proportional to the number of groups and topics, not members.
    pub fn gauges(&self) -> GroupGauges {
        GroupGauges::count(
            &self.store,
            &self.soft.classic,
            &self.soft.streams,
            &self.timers,
            &self.history,
        )
    }

    /// Returns the ID and the number of members of each group.
    pub fn member_counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.store.groups().map(|(id, group)| {
            // The members of a classic group are stored only at the end of a rebalance.
            let live = self.soft.classic.get(id).filter(|_| matches!(group, Group::Classic(_)));
            (
                &**id,
                live.map_or_else(|| group.member_count(), |live| live.members().len()),
            )
        })
    }

    /// Splits the coordinator into a decision context and the soft state, so that both can be borrowed together.
    fn decision<'a>(
        &'a mut self,
        now: Timestamp,
        effects: &'a mut Effects,
    ) -> (DecisionContext<'a>, &'a mut SoftState) {
        let decision = DecisionContext {
            now,
            config: &self.config,
            image: &self.image,
            image_version: self.image_version,
            store: &self.store,
            modern: &mut self.modern,
            timers: &mut self.timers,
            rebalances: &self.rebalances,
            effects,
        };
        (decision, &mut self.soft)
    }

    fn decide_call(
        &mut self,
        now: Timestamp,
        context: &RequestContext,
        call: GroupCall,
        effects: &mut Effects,
    ) -> GroupResponse {
        let (mut decision, soft) = self.decision(now, effects);
        let store = decision.store;
        let decision = &mut decision;
        // A classic-protocol request may be for a consumer group, because consumer groups can have classic-protocol
        // members.
        let consumer_group = |id: &str| match store.get(id) {
            Some(Group::Consumer(group)) => Some(group),
            _ => None,
        };
        let has_members = |id: &str| consumer_group(id).is_some_and(|group| !group.is_empty());
        match call {
            GroupCall::JoinGroup(request) if has_members(&request.group_id) => {
                soft.consumer.join(context, &request, decision)
            }
            GroupCall::JoinGroup(request) => soft.classic.join(context, &request, decision),
            GroupCall::SyncGroup(request) if has_members(&request.group_id) => soft.consumer.sync(&request, decision),
            GroupCall::SyncGroup(request) => soft.classic.sync(context, &request, decision),
            GroupCall::Heartbeat(request)
                if consumer_group(&request.group_id).is_some() && soft.classic.get(&request.group_id).is_none() =>
            {
                soft.consumer.classic_heartbeat(&request, decision)
            }
            GroupCall::Heartbeat(request) => soft.classic.heartbeat(context, &request, decision),
            GroupCall::LeaveGroup(request) if consumer_group(&request.group_id).is_some() => {
                soft.consumer.leave(&request, decision)
            }
            GroupCall::LeaveGroup(request) => soft.classic.leave(&request, decision),
            GroupCall::ConsumerGroupHeartbeat(request) => {
                soft.consumer.heartbeat(context, &request, &mut soft.classic, decision)
            }
            GroupCall::ConsumerGroupDescribe(ids) => consumer::describe(&ids, decision),
            GroupCall::ShareGroupHeartbeat(request) => soft.share.heartbeat(context, &request, decision),
            GroupCall::ShareGroupDescribe(ids) => share::describe(&ids, decision),
            GroupCall::StreamsGroupHeartbeat(request) => {
                soft.streams.heartbeat(context, &request, &mut soft.classic, decision)
            }
            GroupCall::StreamsGroupDescribe { ids, with_description } => {
                soft.streams.describe(&ids, with_description, store)
            }
            GroupCall::StreamsTopologyDescription(request) => soft.streams.update_description(&request, decision),
            GroupCall::SharePartitions(id) => share::partitions(&id, store),
            GroupCall::AlterShareGroupOffsets(request) => soft.share.alter_offsets(context, &request, decision),
            GroupCall::DeleteShareGroupOffsets(request) => soft.share.delete_offsets(context.token, &request, decision),
            GroupCall::ShareStateChanged(outcome) => soft.share.finish(&outcome, decision),
            GroupCall::OffsetCommit(request) => commit_offsets(context, &request, &mut soft.classic, decision),
            GroupCall::TxnOffsetCommit(request) => {
                commit_transactional_offsets(context, &request, &soft.classic, decision)
            }
            GroupCall::OffsetFetch { group, require_stable } => fetch_offsets(&group, require_stable, store),
            GroupCall::OffsetDelete(request) => delete_offsets(&request, &soft.classic, decision),
            GroupCall::DescribeGroups(ids) => soft.classic.describe(context, &ids, store),
            GroupCall::Rebalances(id) => GroupResponse::Rebalances(Ok(self.history.of_group(&id))),
            GroupCall::ListGroups(request) => list_groups(&request, store, &soft.classic),
            GroupCall::DeleteGroups(ids) => delete_groups(context, &ids, &soft.classic, &mut soft.share, decision),
            GroupCall::MetadataChanged(change) => self.change_metadata(now, *change),
            GroupCall::Activate { image, version, config } => {
                self.configure(config);
                self.activate(now, image, version, effects)
            }
            GroupCall::TransactionEnded => GroupResponse::Done,
            GroupCall::Tick => self.tick(now, effects),
        }
    }

    /// Applies a dynamic configuration change. Deadlines that are already scheduled do not move.
    fn configure(&mut self, config: Option<Arc<NodeConfig>>) {
        if let Some(config) = config
            && !Arc::ptr_eq(&config, &self.config.node)
        {
            self.config = GroupCoordinatorConfig::new(config);
            self.invalidate_settings();
        }
    }

    fn invalidate_settings(&mut self) {
        self.modern.invalidate_settings();
        self.soft.streams.invalidate_settings();
    }

    fn activate(
        &mut self,
        now: Timestamp,
        image: Arc<MetadataImage>,
        version: i64,
        effects: &mut Effects,
    ) -> GroupResponse {
        self.image = image;
        self.image_version = version;
        self.soft.consumer.new_topics_version = version;
        self.is_active = true;
        let interval_ms = self.config.offsets_retention_check_interval_ms;
        self.timers
            .schedule(TimerKey::OffsetExpiration, now.plus_ms(interval_ms), 0);
        for (id, group) in self.store.groups() {
            if let Group::Classic(value) = group {
                self.soft.classic.load(id.clone(), value);
            }
        }
        let ids: Vec<Arc<str>> = self.store.groups().map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.activate_group(now, &id, effects);
        }
        GroupResponse::Done
    }

    fn activate_group(&mut self, now: Timestamp, id: &Arc<str>, effects: &mut Effects) {
        let (mut decision, soft) = self.decision(now, effects);
        match decision.store.get(id) {
            Some(Group::Classic(_)) | None => soft.classic.activate(id, &mut decision),
            Some(Group::Consumer(_)) => soft.consumer.activate(id, &mut decision),
            Some(Group::Share(_)) => soft.share.activate(id, &mut decision),
            Some(Group::Streams(_)) => soft.streams.activate(id, &mut decision),
        }
    }

    fn change_metadata(&mut self, now: Timestamp, change: MetadataChange) -> GroupResponse {
        let topics = &change.image.topics;
        let changed = change.changed_topics.iter().filter_map(|id| topics.get(*id));
        let changed = changed.map(|topic| topic.name.to_string());
        let deleted = change.deleted_topics.iter().map(|(name, _)| name.clone());
        let names: Vec<String> = changed.chain(deleted).collect();
        let store = &self.store;
        self.modern.invalidate_hashes(&names, |id| match store.get(id) {
            Some(Group::Consumer(group)) => names.iter().any(|topic| group.is_subscribed_to(topic)),
            Some(Group::Share(group)) => names.iter().any(|topic| group.is_subscribed_to(topic)),
            Some(Group::Streams(group)) => names.iter().any(|topic| group.requires(topic)),
            _ => false,
        });
        let is_new = |id| self.image.topics.get(id).is_none();
        if change.changed_topics.iter().any(|id| is_new(*id)) {
            self.soft.consumer.new_topics_version = change.version;
        }
        if !self.image.configs.resources.ptr_eq(&change.image.configs.resources) {
            self.invalidate_settings();
        }
        self.configure(change.config);
        self.image = change.image;
        self.image_version = change.version;
        self.soft
            .share
            .queue_deleted_topics(&change.deleted_topics, now, &mut self.timers);
        self.soft
            .expiration
            .queue_deleted_topics(&change.deleted_topics, now, &mut self.timers);
        GroupResponse::Done
    }

    /// Handles expired timers, and stops after the first timer that produces records, because those records must be
    /// replayed before the next timer is handled. The driver learns from `next_deadline` that more timers are due.
    fn tick(&mut self, now: Timestamp, effects: &mut Effects) -> GroupResponse {
        effects.sends.append(&mut self.abandoned_responses);
        while effects.records.is_empty()
            && let Some(id) = self.groups_to_activate.pop_first()
        {
            self.timers.set_restoring(true);
            self.activate_group(now, &id, effects);
            self.timers.set_restoring(false);
        }
        // The tick that finishes a downgrade precedes the queued requests, so it must not expire the sessions that they extend.
        if effects.records.is_empty()
            && let Some(downgrade) = self.take_downgrade_timer()
        {
            self.handle_timer(now, &downgrade, effects);
            return GroupResponse::Done;
        }
        while effects.records.is_empty()
            && let Some(expired) = self.timers.pop_expired(now)
        {
            self.handle_timer(now, &expired, effects);
        }
        GroupResponse::Done
    }

    fn take_downgrade_timer(&mut self) -> Option<ExpiredTimer> {
        let mut groups = self.soft.consumer.downgraded.keys().cloned();
        groups.find_map(|group| self.timers.take(TimerKey::ClassicDowngraded { group }))
    }

    fn handle_timer(&mut self, now: Timestamp, expired: &ExpiredTimer, effects: &mut Effects) {
        let (mut decision, soft) = self.decision(now, effects);
        let decision = &mut decision;
        match &expired.key {
            TimerKey::ClassicSession { group, member } => soft.classic.handle_session_timeout(group, member, decision),
            TimerKey::ClassicJoin { group } => soft.classic.handle_join_timeout(group, decision),
            TimerKey::ClassicSync { group } => soft.classic.handle_sync_timeout(group, expired.epoch, decision),
            TimerKey::ClassicDowngraded { group } => {
                let downgrade = soft.consumer.downgraded.remove(group).unwrap_or_default();
                soft.classic
                    .finish_downgrade(group, &downgrade, expired.epoch != 0, decision);
            }
            TimerKey::ConsumerMember { timeout, group, member } => {
                soft.consumer
                    .expire_member(group, member, *timeout, expired.epoch, decision)
            }
            TimerKey::ConsumerRegexes { group } => soft.consumer.resolve_regular_expressions(group, decision),
            TimerKey::ShareMember { timeout, group, member } => {
                soft.share
                    .expire_member(group, member, *timeout, expired.epoch, decision)
            }
            TimerKey::StreamsMember { timeout, group, member } => {
                soft.streams
                    .expire_member(group, member, *timeout, expired.epoch, decision)
            }
            TimerKey::StreamsInitialRebalance { group } => soft.streams.end_initial_rebalance_delay(group, decision),
            TimerKey::ShareTopicDeletion => soft.share.remove_deleted_topics(decision),
            TimerKey::OffsetExpiration => soft.expiration.expire(&soft.classic, decision),
            TimerKey::TopicDeletion => soft.expiration.delete_offsets_of_deleted_topics(decision),
        }
    }

    /// Updates a group's soft state after a record changed its hard state.
    fn update_soft_state(&mut self, change: Option<GroupChange>) {
        match change {
            None => {}
            Some(GroupChange::ClassicWritten(id)) if self.soft.classic.take_own_record(&id) => {}
            Some(GroupChange::ClassicWritten(id) | GroupChange::ClassicReplaced(id)) => self.reload_classic_group(&id),
            Some(GroupChange::ModernDeleted(id)) => {
                self.modern.remove_group(&id);
                self.soft.streams.remove_group(&id, &mut self.timers);
            }
        }
    }

    /// Rebuilds a classic group's soft state from its last record, or drops it if the group is no longer classic.
    /// Parked requests fail with `COORDINATOR_NOT_AVAILABLE`, so that their clients rediscover the coordinator.
    fn reload_classic_group(&mut self, id: &Arc<str>) {
        let error = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        let classic = &mut self.soft.classic;
        classic.unload(id, error, &mut self.timers, &mut self.abandoned_responses);
        if self.is_active
            && let Some(Group::Classic(value)) = self.store.get(id)
        {
            if !value.members.is_empty() {
                self.groups_to_activate.insert(id.clone());
            }
            classic.load(id.clone(), value);
        }
    }
}

impl Machine for GroupCoordinator {
    type Request = GroupRequest;
    type Response = GroupResponse;
    type Record = GroupRecord;
    type Send = GroupSend;
    type Event = GroupEvent;

    fn decide(&mut self, now: Timestamp, request: GroupRequest) -> OutcomeOf<Self> {
        if let Some(response) = reject_if_invalid(request.context.api_version, &request.call, &self.config) {
            return Outcome::reply(response);
        }
        if let Some(precondition) = &request.context.precondition
            && let Err(error) = precondition.check()
        {
            return Outcome::reply(error_response(&request.call, error));
        }
        let mut effects = Effects::default();
        let sender = Sender {
            client_id: &request.context.client_id,
            joining_member: match &request.call {
                GroupCall::JoinGroup(request) => Some(request.member_id.clone()),
                _ => None,
            },
        };
        self.history.settle(&self.store);
        let response = self.decide_call(now, &request.context, request.call, &mut effects);
        self.history.observe(now, &sender, &effects, &self.store);
        self.modern.members.set(self.timers.session_count());
        self.store.reserve(effects.records.len());
        let responses = effects.sends.into_iter().map(GroupSend::Response);
        let changes = effects.state_changes.into_iter().map(GroupSend::ShareState);
        Outcome {
            records: effects.records,
            response,
            sends: responses.chain(changes).collect(),
            events: effects.events,
        }
    }

    fn replay(&mut self, offset: Offset, record: &GroupRecord) {
        let change = self.store.replay(offset, record);
        self.update_soft_state(change);
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        if !self.abandoned_responses.is_empty() || !self.groups_to_activate.is_empty() {
            return Some(Timestamp(0));
        }
        self.timers.next()
    }

    fn commit(&mut self, up_to: Offset) {
        self.store.commit(up_to);
    }

    fn roll_back_to(&mut self, offset: Offset) {
        let groups = self.store.roll_back_to(offset);
        for id in groups.changed.iter().chain(&groups.replaced) {
            self.soft.share.abandon(id, &mut self.abandoned_responses);
            if self.store.contains(id) {
                self.soft.streams.invalidate_topology(id)
            } else {
                self.soft.streams.remove_group(id, &mut self.timers)
            }
        }
        self.groups_to_activate.extend(groups.changed);
        for id in groups.replaced {
            self.reload_classic_group(&id);
        }
    }
}
