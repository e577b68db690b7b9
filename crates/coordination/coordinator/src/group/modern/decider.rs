//! The context of a decision about one consumer, share or streams group: its effects, its settings, its group epoch, and
//! the schedule of its target assignments.
//!
//! Each group type adds its request handlers to its own instantiation of [`Decider`].

use std::sync::Arc;

use super::{GroupSettings, Intervals, ModernEvent, ModernGroup, RecordBuilder, Rejection, Subscriptions};
use crate::decision::DecisionContext;
use crate::{GroupEvent, GroupEventKind, GroupRecord};

/// Makes the decisions for one group. It emits records and never modifies the group directly.
pub(crate) struct Decider<'a, G: ModernGroup> {
    pub(crate) decision: DecisionContext<'a>,
    pub(crate) soft: &'a mut G::SoftState,
    pub(crate) group_id: Arc<str>,
    pub(crate) group: &'a G,
}

/// Whether a group needs a new target assignment now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetStatus {
    /// The target assignment was computed for the group epoch.
    UpToDate,
    /// The group epoch is newer, but the assignment interval has not elapsed.
    Delayed,
    Due,
}

/// A member's target assignment, and the assignment epoch that it belongs to.
#[derive(Clone, Debug)]
pub(crate) struct MemberTarget<T> {
    pub(crate) epoch: i32,
    pub(crate) assignment: T,
}

impl<G: ModernGroup> Decider<'_, G> {
    /// Runs `decide` on `group`. If `decide` returns an error, the records that it emitted are discarded.
    pub(crate) fn run<R>(
        decision: &mut DecisionContext<'_>,
        soft: &mut G::SoftState,
        group_id: Arc<str>,
        group: &G,
        decide: impl FnOnce(&mut Decider<'_, G>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        decision.attempt(|decision| {
            decide(&mut Decider {
                decision,
                soft,
                group_id,
                group,
            })
        })
    }

    pub(crate) fn record_builder(&self) -> G::Records<'_> {
        RecordBuilder::new(&self.group_id)
    }

    /// Builds one record with `build` and adds it to the decision's records.
    pub(crate) fn emit(&mut self, build: impl FnOnce(G::Records<'_>) -> GroupRecord) {
        let record = build(self.record_builder());
        self.decision.effects.records.push(record);
    }

    pub(crate) fn log_event(&mut self, kind: impl Into<GroupEventKind>) {
        self.decision.effects.events.push(GroupEvent::new(&self.group_id, kind));
    }

    /// Returns the group's settings. Settings are cached only for groups with members, so that requests for unknown group
    /// IDs do not consume memory.
    pub(crate) fn settings(&mut self) -> GroupSettings {
        let config = self.decision.config;
        let image = self.decision.image;
        let id = &self.group_id;
        let has_members = !self.group.is_empty();
        let modern = &mut self.decision.modern;
        modern.settings(id, has_members, &G::SETTING_KEYS, config, image)
    }

    pub(crate) fn intervals(&mut self) -> Intervals {
        let settings = self.settings();
        let members = self.group.member_count();
        self.decision.modern.intervals(settings, members, self.decision.config)
    }

    /// Computes the metadata hash of `topics`, which must be sorted and without duplicates.
    pub(crate) fn hash_topics<'t>(&mut self, topics: impl IntoIterator<Item = &'t Arc<str>>) -> i64 {
        self.decision.modern.hashes.group_hash(topics, self.decision.image)
    }

    /// Returns whether a topic may have changed since the group's metadata hash was computed.
    pub(crate) fn is_metadata_stale(&self) -> bool {
        let group_epoch = self.group.epochs().group_epoch;
        self.group.is_empty() || self.decision.modern.is_metadata_stale(&self.group_id, group_epoch)
    }

    /// Records that the metadata hash is up to date for `group_epoch`.
    pub(crate) fn mark_hash_current(&mut self, group_epoch: i32) {
        if !self.group.is_empty() {
            self.decision.modern.mark_hash_current(&self.group_id, group_epoch);
        }
    }

    /// Emits the record that bumps the group epoch, and returns the new epoch.
    pub(crate) fn bump_group_epoch(&mut self, metadata_hash: i64) -> i32 {
        let group = self.group;
        let epoch = self.group.epochs().next_group_epoch();
        self.emit(|records| group.group_epoch_record(records, epoch, metadata_hash));
        epoch
    }

    /// Like [`Self::bump_group_epoch`], but also logs the new epoch.
    pub(crate) fn bump_and_log_group_epoch(&mut self, metadata_hash: i64) -> i32 {
        let epoch = self.bump_group_epoch(metadata_hash);
        self.log_event(ModernEvent::EpochBumped { epoch, metadata_hash });
        epoch
    }

    pub(crate) fn count_rebalance(&self) {
        self.decision.rebalances.count(G::NAME);
    }

    /// Recomputes the metadata hash of `subscriptions`, and bumps the group epoch if the hash changed or `must_bump` is
    /// set. Returns the resulting group epoch.
    pub(crate) fn refresh_metadata_hash(&mut self, must_bump: bool, subscriptions: &Subscriptions) -> i32 {
        let epochs = *self.group.epochs();
        let metadata_hash = self.hash_topics(subscriptions.topic_names());
        let group_epoch = if must_bump || metadata_hash != epochs.metadata_hash {
            self.count_rebalance();
            self.bump_and_log_group_epoch(metadata_hash)
        } else {
            epochs.group_epoch
        };
        self.mark_hash_current(group_epoch);
        group_epoch
    }

    /// Returns whether a target assignment must be computed for `group_epoch`. That happens at most once per group epoch
    /// and once per assignment interval.
    pub(crate) fn target_status(&mut self, group_epoch: i32) -> TargetStatus {
        let epochs = *self.group.epochs();
        if epochs.assignment_epoch >= group_epoch {
            TargetStatus::UpToDate
        } else if epochs.may_assign(self.decision.now, self.intervals().assignment_ms()) {
            TargetStatus::Due
        } else {
            TargetStatus::Delayed
        }
    }

    /// Emits the record that completes a target assignment and starts the assignment interval. The caller must already have
    /// emitted the target assignment records of the members.
    pub(crate) fn finish_target_assignment(&mut self, epoch: i32, assignor: &'static str) {
        let now = self.decision.now;
        self.emit(|records| records.assignment_epoch(epoch, now));
        self.log_event(ModernEvent::TargetComputed { epoch, assignor });
    }
}
