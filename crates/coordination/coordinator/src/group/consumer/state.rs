//! The hard state of a consumer group, and the counts derived from it.
//!
//! Hard state changes only in [`ConsumerGroup::apply`], which returns the inverse change. Frequently needed values
//! (subscriptions, owned partitions, reconciled members) are maintained incrementally, so that a heartbeat's lookups
//! never iterate over the members.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_machine::replace_entry;
use klamm_types::{Offset, Uuid};

use super::member::{Member, MemberMetadata};
use crate::group::assignor::Assignment;
use crate::group::modern::{GroupEpochs, ModernGroup, Subscriptions, decrement};

/// The hard state of a consumer group.
#[derive(Debug, Default)]
pub(crate) struct ConsumerGroup {
    pub(super) members: BTreeMap<Arc<str>, Arc<Member>>,
    pub(super) targets: BTreeMap<Arc<str>, Target>,
    regexes: BTreeMap<Arc<str>, Arc<ResolvedRegularExpression>>,
    pub(super) epochs: GroupEpochs,
    /// Whether the log still contains the group's obsolete partition metadata record, which Kafka wrote before 4.1. The
    /// coordinator must delete that record.
    has_partition_metadata_record: bool,
    counts: Counts,
}

/// The topics that a regular expression matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedRegularExpression {
    /// The sorted topic names.
    pub(crate) topics: Arc<[Arc<str>]>,
    /// The version of the metadata image that the expression was matched against.
    pub(crate) version: i64,
    /// The time of the resolution, in milliseconds.
    pub(crate) timestamp: i64,
}

/// A member's target assignment.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) assignment: Assignment,
    /// The log offset of the target assignment record. A record with a higher offset belongs to the same target assignment
    /// or to a later one.
    pub(crate) offset: Offset,
}

/// A single change to the hard state of a consumer group.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Member {
        id: Arc<str>,
        member: Option<Arc<Member>>,
    },
    Target {
        id: Arc<str>,
        target: Option<Target>,
    },
    Regex {
        regex: Arc<str>,
        resolved: Option<Arc<ResolvedRegularExpression>>,
    },
    Epochs(GroupEpochs),
    PartitionMetadataRecord(bool),
}

/// The state of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupState {
    Empty,
    Assigning,
    Reconciling,
    Stable,
}

#[derive(Debug, Default)]
struct Counts {
    subscriptions: Subscriptions,
    /// Member IDs by instance ID.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// The number of members that request each server-side assignor.
    assignors: BTreeMap<Arc<str>, usize>,
    classic_members: usize,
    /// The number of classic-protocol members that support each client-side assignor.
    classic_protocols: BTreeMap<Arc<str>, usize>,
    /// For each partition, the number of members that own or are revoking it. A count exceeds one only if the log is
    /// inconsistent.
    owners: BTreeMap<(Uuid, i32), usize>,
    /// The number of stable members at each epoch.
    stable: BTreeMap<i32, usize>,
}

impl GroupState {
    /// Returns the state's name in ListGroups and ConsumerGroupDescribe.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

impl ConsumerGroup {
    /// Applies a change and returns its inverse.
    pub(crate) fn apply(&mut self, change: Change) -> Change {
        match change {
            Change::Member { id, member } => {
                let before = replace_entry(&mut self.members, &id, member.clone());
                self.counts.replace(before.as_deref(), member.as_deref());
                Change::Member { id, member: before }
            }
            Change::Target { id, target } => {
                let before = replace_entry(&mut self.targets, &id, target);
                Change::Target { id, target: before }
            }
            Change::Regex { regex, resolved } => {
                let before = replace_entry(&mut self.regexes, &regex, resolved.clone());
                if let Some(before) = &before {
                    self.counts.subscriptions.remove_resolved(&before.topics);
                }
                if let Some(resolved) = &resolved {
                    self.counts.subscriptions.add_resolved(&resolved.topics);
                }
                Change::Regex {
                    regex,
                    resolved: before,
                }
            }
            Change::Epochs(epochs) => Change::Epochs(std::mem::replace(&mut self.epochs, epochs)),
            Change::PartitionMetadataRecord(exists) => {
                Change::PartitionMetadataRecord(std::mem::replace(&mut self.has_partition_metadata_record, exists))
            }
        }
    }

    pub(crate) fn group_state(&self) -> GroupState {
        let epochs = &self.epochs;
        let reconciled = || self.counts.stable.get(&epochs.assignment_epoch).copied().unwrap_or(0);
        if self.members.is_empty() {
            GroupState::Empty
        } else if epochs.group_epoch > epochs.assignment_epoch {
            GroupState::Assigning
        } else if reconciled() < self.members.len() {
            GroupState::Reconciling
        } else {
            GroupState::Stable
        }
    }

    /// Returns the ID of the member with this instance ID.
    pub(super) fn static_member_id(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.counts.static_members.get(instance_id)
    }

    /// Returns a member's target assignment, or an empty assignment if the member has no target.
    pub(crate) fn target_or_empty(&self, member_id: &str) -> Assignment {
        self.target(member_id).cloned().unwrap_or_default()
    }

    /// Returns the target assignments, ordered by member ID.
    pub(crate) fn targets(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Target)> {
        self.targets.iter()
    }

    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.counts.subscriptions
    }

    pub(crate) fn resolved(&self, regex: &str) -> Option<&Arc<ResolvedRegularExpression>> {
        self.regexes.get(regex)
    }

    /// Returns the resolved regular expressions, ordered by expression.
    pub(crate) fn resolved_regexes(
        &self,
    ) -> impl ExactSizeIterator<Item = (&Arc<str>, &Arc<ResolvedRegularExpression>)> {
        self.regexes.iter()
    }

    /// Returns whether a partition is assigned to, or pending revocation by, any member.
    pub(crate) fn is_owned(&self, topic_id: Uuid, partition: i32) -> bool {
        self.counts.owners.contains_key(&(topic_id, partition))
    }

    pub(crate) fn has_partition_metadata_record(&self) -> bool {
        self.has_partition_metadata_record
    }

    /// Returns the number of members that request each assignor, excluding `left` and including `joined`.
    pub(crate) fn assignor_counts(
        &self,
        left: Option<&MemberMetadata>,
        joined: Option<&MemberMetadata>,
    ) -> BTreeMap<Arc<str>, usize> {
        let mut counts = self.counts.assignors.clone();
        let assignor = |member: Option<&MemberMetadata>| member.and_then(|member| member.server_assignor.clone());
        if let Some(name) = assignor(left) {
            decrement(&mut counts, &name);
        }
        if let Some(name) = assignor(joined) {
            *counts.entry(name).or_default() += 1;
        }
        counts
    }

    pub(crate) fn classic_member_count(&self) -> usize {
        self.counts.classic_members
    }

    /// Returns whether all classic-protocol members support the named assignor.
    pub(crate) fn all_classic_members_support(&self, protocol: &str) -> bool {
        let supporters = self.counts.classic_protocols.get(protocol).copied().unwrap_or(0);
        supporters == self.counts.classic_members
    }
}

impl Counts {
    fn replace(&mut self, before: Option<&Member>, after: Option<&Member>) {
        // Most changes affect only the member's assignment and leave its metadata unchanged.
        let is_same_metadata = match (before, after) {
            (Some(before), Some(after)) => Arc::ptr_eq(&before.metadata, &after.metadata),
            _ => false,
        };
        if !is_same_metadata {
            if let Some(before) = before {
                self.remove_metadata(before);
            }
            if let Some(after) = after {
                self.add_metadata(after);
            }
        }
        if let Some(before) = before {
            self.remove_current(before);
        }
        if let Some(after) = after {
            self.add_current(after);
        }
    }

    fn add_metadata(&mut self, member: &Member) {
        let metadata = &member.metadata;
        self.subscriptions.add(&**metadata);
        if let Some(instance_id) = &metadata.instance_id {
            self.static_members
                .insert(instance_id.clone(), member.member_id.clone());
        }
        if let Some(assignor) = &metadata.server_assignor {
            *self.assignors.entry(assignor.clone()).or_default() += 1;
        }
        if let Some(classic) = &metadata.classic {
            self.classic_members += 1;
            for (name, _) in &classic.protocols {
                *self.classic_protocols.entry(name.clone()).or_default() += 1;
            }
        }
    }

    fn remove_metadata(&mut self, member: &Member) {
        let metadata = &member.metadata;
        self.subscriptions.remove(&**metadata);
        // Another member may have taken over the instance ID already.
        if let Some(instance_id) = &metadata.instance_id
            && self.static_members.get(instance_id) == Some(&member.member_id)
        {
            self.static_members.remove(instance_id);
        }
        if let Some(assignor) = &metadata.server_assignor {
            decrement(&mut self.assignors, assignor);
        }
        if let Some(classic) = &metadata.classic {
            self.classic_members -= 1;
            for (name, _) in &classic.protocols {
                decrement(&mut self.classic_protocols, name);
            }
        }
    }

    fn add_current(&mut self, member: &Member) {
        for partition in owned(member) {
            *self.owners.entry(partition).or_default() += 1;
        }
        if member.is_reconciled_to(member.current.epoch) {
            *self.stable.entry(member.current.epoch).or_default() += 1;
        }
    }

    fn remove_current(&mut self, member: &Member) {
        for partition in owned(member) {
            decrement(&mut self.owners, &partition);
        }
        if member.is_reconciled_to(member.current.epoch) {
            decrement(&mut self.stable, &member.current.epoch);
        }
    }
}

fn owned(member: &Member) -> impl Iterator<Item = (Uuid, i32)> + '_ {
    let all = member
        .current
        .assigned
        .iter()
        .chain(member.current.pending_revocation.iter());
    all.map(|(topic_id, partition, _)| (topic_id, partition))
}
