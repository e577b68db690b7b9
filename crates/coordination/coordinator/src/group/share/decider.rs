//! The logic that several requests of a share group have in common: target assignments, member removal, and the share state
//! that a partition needs before it can be assigned.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_types::{TopicIdPartition, Uuid};

use super::member::{CurrentAssignment, Member, MemberMetadata};
use super::state::ShareGroup;
use super::state_change::{ChangePurpose, ShareStateAction, ShareStateChange};
use super::state_partitions::{StatePartitions, all_partitions, key};
use crate::group::assignor::{Assignment, GroupSpec, MemberSpec, SIMPLE_ASSIGNOR, assign_shared};
use crate::group::modern::{self, MemberTarget, ModernGroup, RecordBuilder, Subscriptions, TargetStatus};

/// Makes the decisions for one share group.
pub(super) type Decider<'a> = modern::Decider<'a, ShareGroup>;

impl<'a> Decider<'a> {
    /// Returns the group's subscriptions with a member's metadata changed from `before` to `after`.
    pub(super) fn subscriptions(&self, before: &MemberMetadata, after: &MemberMetadata) -> Cow<'a, Subscriptions> {
        let mut subscriptions = Cow::Borrowed(self.group.subscriptions());
        if before.subscribed_topic_names != after.subscribed_topic_names {
            let changed = subscriptions.to_mut();
            changed.remove(before);
            changed.add(after);
        }
        subscriptions
    }

    /// Recomputes the metadata hash if a topic may have changed, and bumps the group epoch if the hash changed or
    /// `must_bump` is set. Returns the resulting group epoch.
    pub(super) fn update_group_epoch(&mut self, must_bump: bool, subscriptions: &Subscriptions) -> i32 {
        if must_bump || self.is_metadata_stale() {
            self.refresh_metadata_hash(must_bump, subscriptions)
        } else {
            self.group.epochs().group_epoch
        }
    }

    /// Returns the assignment epoch and the member's target. Computes a new target assignment first if the group epoch
    /// is newer and the assignment interval has elapsed.
    pub(super) fn target(
        &mut self,
        group_epoch: i32,
        member: &Member,
        subscriptions: &Subscriptions,
        is_initializing: bool,
    ) -> MemberTarget<Assignment> {
        // Partitions whose share state is being initialized will need another assignment, so the interval is not shortened.
        let interval_ms_max = self.settings().assignment_interval.max_ms;
        let awaits_state = is_initializing && !self.group.epochs().may_assign(self.decision.now, interval_ms_max);
        if awaits_state || self.target_status(group_epoch) != TargetStatus::Due {
            return MemberTarget {
                epoch: self.group.epochs().assignment_epoch,
                assignment: self.group.target(&member.member_id).cloned().unwrap_or_default(),
            };
        }
        let group = self.group;
        let mut members: BTreeMap<&Arc<str>, &Member> =
            group.members().map(|member| (&member.member_id, &**member)).collect();
        members.insert(&member.member_id, member);
        let targets = self.assign(&members, subscriptions);
        let mut member_target = Assignment::default();
        for (id, target) in members.into_keys().zip(targets) {
            if group.target(id) != Some(&target) {
                self.emit(|records| records.target(id, Some(&target)));
            }
            if *id == member.member_id {
                member_target = target;
            }
        }
        self.finish_target_assignment(group_epoch, SIMPLE_ASSIGNOR);
        MemberTarget {
            epoch: group_epoch,
            assignment: member_target,
        }
    }

    fn assign(&self, members: &BTreeMap<&Arc<str>, &Member>, subscriptions: &Subscriptions) -> Vec<Assignment> {
        let empty = Assignment::default();
        let topics: Vec<Vec<Uuid>> = members.values().map(|member| self.topic_ids(member)).collect();
        let specs = members.iter().zip(&topics).map(|((id, _), topics)| MemberSpec {
            member_id: id,
            instance_id: None,
            subscribed_topic_ids: topics,
            assignment: self.group.target(id).unwrap_or(&empty),
        });
        let spec = GroupSpec {
            members: specs.collect(),
            subscription_type: subscriptions.subscription_type(members.len()),
        };
        let partitions = self.group.partitions();
        let is_assignable = |topic_id, partition| partitions.is_initialized(key(topic_id, partition));
        assign_shared(&spec, self.decision.image, &is_assignable)
    }

    /// Returns the sorted IDs of the existing topics that a member subscribes to.
    fn topic_ids(&self, member: &Member) -> Vec<Uuid> {
        let names = member.metadata.subscribed_topic_names.iter();
        let mut ids: Vec<Uuid> = names.filter_map(|name| self.decision.image.topics.id(name)).collect();
        ids.sort_unstable();
        ids
    }

    /// Moves the member to its target assignment, omitting topics that it does not subscribe to.
    pub(super) fn reconcile(
        &mut self,
        member: &Member,
        target: &MemberTarget<Assignment>,
        has_group_changed: bool,
    ) -> CurrentAssignment {
        let epoch = target.epoch;
        let target = &target.assignment;
        if epoch == member.current.epoch && !has_group_changed {
            return member.current.clone();
        }
        let subscribed = self.topic_ids(member);
        let topics = target.topics().iter();
        let assigned = topics.filter(|topic| subscribed.binary_search(&topic.topic_id).is_ok());
        let mut current = CurrentAssignment {
            assigned: assigned.cloned().collect(),
            ..member.current.clone()
        };
        if epoch != member.current.epoch {
            current.previous_epoch = current.epoch;
            current.epoch = epoch;
        }
        if current != member.current {
            self.emit(|records| records.current(&member.member_id, Some(&current)));
        }
        current
    }

    /// Returns the subscribed partitions that have neither share state nor a share state change in flight.
    pub(super) fn find_uninitialized_partitions(&mut self, subscriptions: &Subscriptions) -> Vec<TopicIdPartition> {
        let now = self.decision.now;
        let timeout_ms = self.decision.config.share_initialize_retry_interval_ms;
        let in_flight = self.soft.changes.get_mut(&self.group_id);
        let in_flight = in_flight.map(|changes| {
            changes.remove_timed_out(now, timeout_ms);
            &*changes
        });
        let partitions = self.group.partitions();
        let names = subscriptions.topic_names();
        let topics = names.filter_map(|name| self.decision.image.topics.get_by_name(name));
        let missing = topics.filter(|topic| partitions.assignable_count(topic) < topic.partitions.len());
        missing
            .flat_map(all_partitions)
            .filter(|partition| !partitions.is_initialized(*partition))
            .filter(|partition| in_flight.is_none_or(|changes| !changes.contains_partition(*partition)))
            .collect()
    }

    /// Requests the initialization of the share state of `partitions`.
    pub(super) fn initialize_partitions(&mut self, partitions: &[TopicIdPartition], state_epoch: i32) {
        if partitions.is_empty() {
            return;
        }
        let known = self.group.partitions();
        self.emit_state_partitions(known.with_initializing(partitions.iter().copied(), self.decision.image));
        // A partition added to a topic that the group already consumes has only new records, so it starts at offset 0.
        let start_offsets = partitions.iter().map(|partition| {
            if known.is_added(*partition) {
                (*partition, 0)
            } else {
                (*partition, UNINITIALIZED_START_OFFSET)
            }
        });
        let action = ShareStateAction::Initialize {
            state_epoch,
            start_offsets: start_offsets.collect(),
        };
        self.change_state(action, ChangePurpose::Background);
    }

    /// Emits a record with the share state status of the group's partitions, if that status changed.
    pub(super) fn emit_state_partitions(&mut self, partitions: StatePartitions) {
        if partitions != **self.group.partitions() {
            self.emit(|records| records.partitions(Some(&partitions)));
        }
    }

    pub(super) fn change_state(&mut self, action: ShareStateAction, purpose: ChangePurpose) {
        let change = Arc::new(ShareStateChange {
            group_id: self.group_id.clone(),
            action,
        });
        self.decision.effects.state_changes.push(change.clone());
        let changes = self.soft.changes.entry(self.group_id.clone()).or_default();
        changes.insert(change, self.decision.now, purpose);
    }

    /// Removes a member and bumps the group epoch.
    pub(super) fn fence(&mut self, member: &Member) {
        self.remove_member(&member.member_id);
        let mut subscriptions = self.group.subscriptions().clone();
        subscriptions.remove(&*member.metadata);
        let metadata_hash = self.hash_topics(subscriptions.topic_names());
        let epoch = self.bump_group_epoch(metadata_hash);
        self.complete_assignment_if_empty(epoch, 1);
    }
}

/// The start offset that tells the partition leader to choose the actual start offset from the group's configuration.
const UNINITIALIZED_START_OFFSET: i64 = -1;
