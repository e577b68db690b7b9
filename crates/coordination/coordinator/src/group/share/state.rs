//! The hard state of a share group, and the counts derived from it. Hard state changes only in [`ShareGroup::apply`],
//! which returns the inverse change.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_machine::replace_entry;
use klamm_metadata::{MetadataImage, TopicImage};
use klamm_types::Uuid;

use super::member::Member;
use super::state_partitions::StatePartitions;
use crate::group::assignor::Assignment;
use crate::group::modern::{GroupEpochs, ModernGroup, Subscriptions, decrement};

/// The hard state of a share group.
#[derive(Debug, Default)]
pub(crate) struct ShareGroup {
    pub(super) members: BTreeMap<Arc<str>, Arc<Member>>,
    pub(super) targets: BTreeMap<Arc<str>, Assignment>,
    pub(super) epochs: GroupEpochs,
    /// The partitions for which the share coordinators hold state for this group.
    partitions: Arc<StatePartitions>,
    subscriptions: Subscriptions,
    /// The number of members whose target assignment contains each partition, by topic.
    assignee_counts: BTreeMap<Uuid, BTreeMap<i32, usize>>,
}

/// A single change to the hard state of a share group.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Member { id: Arc<str>, member: Option<Arc<Member>> },
    Target { id: Arc<str>, target: Option<Assignment> },
    Epochs(GroupEpochs),
    Partitions(Arc<StatePartitions>),
}

impl ShareGroup {
    /// Applies a change and returns its inverse.
    pub(crate) fn apply(&mut self, change: Change) -> Change {
        match change {
            Change::Member { id, member } => {
                let before = replace_entry(&mut self.members, &id, member.clone());
                if let Some(before) = &before {
                    self.subscriptions.remove(&*before.metadata);
                }
                if let Some(member) = &member {
                    self.subscriptions.add(&*member.metadata);
                }
                Change::Member { id, member: before }
            }
            Change::Target { id, target } => {
                for (topic_id, partition) in target.iter().flat_map(Assignment::iter) {
                    let counts = self.assignee_counts.entry(topic_id).or_default();
                    *counts.entry(partition).or_default() += 1;
                }
                let before = replace_entry(&mut self.targets, &id, target);
                for (topic_id, partition) in before.iter().flat_map(Assignment::iter) {
                    let counts = self.assignee_counts.entry(topic_id).or_default();
                    decrement(counts, &partition);
                    if counts.is_empty() {
                        self.assignee_counts.remove(&topic_id);
                    }
                }
                Change::Target { id, target: before }
            }
            Change::Epochs(epochs) => Change::Epochs(std::mem::replace(&mut self.epochs, epochs)),
            Change::Partitions(partitions) => Change::Partitions(std::mem::replace(&mut self.partitions, partitions)),
        }
    }

    /// Returns the state's name in ListGroups and ShareGroupDescribe.
    pub(crate) fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscriptions.is_subscribed_to(topic)
    }

    pub(super) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    pub(super) fn partitions(&self) -> &Arc<StatePartitions> {
        &self.partitions
    }

    /// Returns whether a subscribed partition has initialized share state but is in no member's target assignment.
    pub(super) fn has_unassigned(&self, image: &MetadataImage) -> bool {
        let subscribed = self.subscriptions.topic_names();
        let mut topics = subscribed.filter_map(|name| image.topics.get_by_name(name));
        topics.any(|topic| self.has_unassigned_in(topic))
    }

    fn has_unassigned_in(&self, topic: &TopicImage) -> bool {
        let mut assignable = self.partitions.assignable(topic);
        let Some(counts) = self.assignee_counts.get(&topic.id) else {
            return assignable.next().is_some();
        };
        // Every heartbeat runs this check, so the partitions of a fully assigned topic are not visited.
        let end = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let assigned = counts.len() - counts.range(..0).count() - counts.range(end..).count();
        assigned < topic.partitions.len() && assignable.any(|partition| !counts.contains_key(&partition.partition.0))
    }
}
