//! The hard state of a streams group, and the counts derived from it. Hard state changes only in
//! [`StreamsGroup::apply`], which returns the inverse change.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_machine::replace_entry;
use klamm_protocol::messages::StreamsGroupMetadataValue;

use super::member::Member;
use super::tasks::{AssignedTasks, TaskId, Tasks};
use super::topology::Topology;
use crate::group::modern::{GroupEpochs, ModernGroup, decrement};

/// The hard state of a streams group.
#[derive(Debug, Default)]
pub(crate) struct StreamsGroup {
    pub(super) members: BTreeMap<Arc<str>, Arc<Member>>,
    pub(super) targets: BTreeMap<Arc<str>, Arc<Tasks>>,
    pub(super) epochs: GroupEpochs,
    metadata: GroupMetadata,
    topology: Option<Arc<Topology>>,
    counts: Counts,
}

/// The fields of the group's metadata record, apart from the epoch and the metadata hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupMetadata {
    /// The topology epoch for which all topics were ready at the last group epoch bump, or -1 if the topics were not ready.
    pub(super) validated_topology_epoch: i32,
    /// The settings used for the last target assignment. Changing a setting triggers a new target assignment.
    pub(super) assignment_configs: BTreeMap<String, String>,
    /// The topology epochs of descriptions that an Apache Kafka plugin received. Klamm preserves them unchanged.
    pub(super) stored_description_topology_epoch: i32,
    pub(super) failed_description_topology_epoch: i32,
}

/// A single change to the hard state of a streams group.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Member { id: Arc<str>, member: Option<Arc<Member>> },
    Target { id: Arc<str>, target: Option<Arc<Tasks>> },
    Epochs(GroupEpochs),
    Metadata(GroupEpochs, GroupMetadata),
    Topology(Option<Arc<Topology>>),
}

/// The state of a streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupState {
    Empty,
    /// Topics are missing or incorrectly partitioned.
    NotReady,
    Assigning,
    Reconciling,
    Stable,
}

#[derive(Debug, Default)]
struct Counts {
    /// Member IDs by instance ID.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    active: Holders,
    standby: Holders,
    warmup: Holders,
    /// The number of stable members at each epoch.
    stable: BTreeMap<i32, usize>,
}

/// Maps each task to the processes that hold or are revoking it, and each such process to the number of its members that
/// hold or are revoking the task.
#[derive(Debug, Default)]
pub(super) struct Holders(BTreeMap<TaskId, BTreeMap<Arc<str>, usize>>);

impl Default for GroupMetadata {
    fn default() -> Self {
        Self {
            validated_topology_epoch: -1,
            assignment_configs: BTreeMap::new(),
            stored_description_topology_epoch: -1,
            failed_description_topology_epoch: -1,
        }
    }
}

impl GroupMetadata {
    pub(super) fn from_record(value: &StreamsGroupMetadataValue) -> Self {
        let configs = value.last_assignment_configs.iter().flatten();
        Self {
            validated_topology_epoch: value.validated_topology_epoch,
            assignment_configs: configs
                .map(|config| (config.key.clone(), config.value.clone()))
                .collect(),
            stored_description_topology_epoch: value.stored_description_topology_epoch,
            failed_description_topology_epoch: value.failed_description_topology_epoch,
        }
    }
}

impl GroupState {
    fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::NotReady => "NotReady",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

impl StreamsGroup {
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
            Change::Epochs(epochs) => Change::Epochs(std::mem::replace(&mut self.epochs, epochs)),
            Change::Metadata(epochs, metadata) => Change::Metadata(
                std::mem::replace(&mut self.epochs, epochs),
                std::mem::replace(&mut self.metadata, metadata),
            ),
            Change::Topology(topology) => Change::Topology(std::mem::replace(&mut self.topology, topology)),
        }
    }

    pub(super) fn metadata(&self) -> &GroupMetadata {
        &self.metadata
    }

    pub(super) fn topology(&self) -> Option<&Arc<Topology>> {
        self.topology.as_ref()
    }

    /// Returns the ID of the member with this instance ID.
    pub(super) fn static_member_id(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.counts.static_members.get(instance_id)
    }

    pub(super) fn active(&self) -> &Holders {
        &self.counts.active
    }

    pub(super) fn standby(&self) -> &Holders {
        &self.counts.standby
    }

    pub(super) fn warmup(&self) -> &Holders {
        &self.counts.warmup
    }

    /// Returns the state's name in ListGroups and StreamsGroupDescribe: `Empty`, `NotReady`, `Assigning`, `Reconciling`
    /// or `Stable`.
    pub(crate) fn state(&self) -> &'static str {
        self.group_state().name()
    }

    pub(super) fn group_state(&self) -> GroupState {
        let epochs = &self.epochs;
        let topology_epoch = self.topology.as_ref().map(|topology| topology.epoch);
        let reconciled = || self.counts.stable.get(&epochs.assignment_epoch).copied().unwrap_or(0);
        if self.members.is_empty() {
            GroupState::Empty
        } else if topology_epoch != Some(self.metadata.validated_topology_epoch) {
            GroupState::NotReady
        } else if epochs.group_epoch > epochs.assignment_epoch {
            GroupState::Assigning
        } else if reconciled() < self.members.len() {
            GroupState::Reconciling
        } else {
            GroupState::Stable
        }
    }

    /// Returns whether the group's metadata hash depends on a topic.
    pub(crate) fn requires(&self, topic: &str) -> bool {
        self.topology
            .as_ref()
            .is_some_and(|topology| topology.is_required(topic))
    }

    /// Returns whether the group's members consume a topic, in which case the group's offsets for that topic are in use.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        let topology = self.topology.as_ref().filter(|_| !self.is_empty());
        topology.is_some_and(|topology| topology.subtopology_reading(topic).is_some())
    }
}

impl Holders {
    /// Returns whether any process holds the task.
    pub(super) fn contains(&self, task: &TaskId) -> bool {
        self.0.contains_key(task)
    }

    pub(super) fn is_held_by(&self, task: &TaskId, process_id: &str) -> bool {
        self.0
            .get(task)
            .is_some_and(|processes| processes.contains_key(process_id))
    }

    fn add<'a>(&mut self, tasks: impl Iterator<Item = &'a TaskId>, process_id: &Arc<str>) {
        for task in tasks {
            let processes = self.0.entry(task.clone()).or_default();
            *processes.entry(process_id.clone()).or_default() += 1;
        }
    }

    fn remove<'a>(&mut self, tasks: impl Iterator<Item = &'a TaskId>, process_id: &Arc<str>) {
        for task in tasks {
            let processes = self.0.get_mut(task);
            assert!(
                processes.is_some(),
                "a member released a task that has no recorded owner"
            );
            let Some(processes) = processes else { return };
            decrement(processes, process_id);
            if processes.is_empty() {
                self.0.remove(task);
            }
        }
    }
}

impl Counts {
    fn replace(&mut self, before: Option<&Member>, after: Option<&Member>) {
        // Only new metadata claims an instance ID. Otherwise, a departed member whose tombstones this replica has missed would
        // take the ID from its successor when its own assignment is deleted.
        let is_same_metadata = before
            .zip(after)
            .is_some_and(|(before, after)| Arc::ptr_eq(&before.metadata, &after.metadata));
        if !is_same_metadata {
            self.replace_instance_id(before, after);
        }
        if let Some(before) = before {
            self.remove(before);
        }
        if let Some(after) = after {
            self.add(after);
        }
    }

    fn replace_instance_id(&mut self, before: Option<&Member>, after: Option<&Member>) {
        // Another member may have taken over the instance ID already.
        if let Some(member) = before
            && let Some(instance_id) = &member.metadata.instance_id
            && self.static_members.get(instance_id) == Some(&member.member_id)
        {
            self.static_members.remove(instance_id);
        }
        if let Some(member) = after
            && let Some(instance_id) = &member.metadata.instance_id
        {
            self.static_members
                .insert(instance_id.clone(), member.member_id.clone());
        }
    }

    fn add(&mut self, member: &Member) {
        let process_id = &member.metadata.process_id;
        for tasks in held_tasks(member) {
            self.active.add(tasks.active.keys(), process_id);
            self.standby.add(tasks.standby.iter(), process_id);
            self.warmup.add(tasks.warmup.iter(), process_id);
        }
        if member.is_reconciled_to(member.current.epoch) {
            *self.stable.entry(member.current.epoch).or_default() += 1;
        }
    }

    fn remove(&mut self, member: &Member) {
        let process_id = &member.metadata.process_id;
        for tasks in held_tasks(member) {
            self.active.remove(tasks.active.keys(), process_id);
            self.standby.remove(tasks.standby.iter(), process_id);
            self.warmup.remove(tasks.warmup.iter(), process_id);
        }
        if member.is_reconciled_to(member.current.epoch) {
            decrement(&mut self.stable, &member.current.epoch);
        }
    }
}

fn held_tasks(member: &Member) -> [&AssignedTasks; 2] {
    [&member.current.assigned, &member.current.pending_revocation]
}
