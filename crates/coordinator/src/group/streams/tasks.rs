//! Tasks: a subtopology's work on one partition of its source topics. What a member has of them is told in three roles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One task. Ordered by subtopology, then partition, as requests and records list them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId {
    pub(crate) subtopology_id: Arc<str>,
    pub(crate) partition: i32,
}

/// What a member is to have, or says that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tasks {
    pub(super) active: BTreeSet<TaskId>,
    pub(super) standby: BTreeSet<TaskId>,
    pub(super) warmup: BTreeSet<TaskId>,
}

/// What a member has: active tasks with the epoch in which it got them, by which late commits of offsets are judged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AssignedTasks {
    pub(super) active: BTreeMap<TaskId, i32>,
    pub(super) standby: BTreeSet<TaskId>,
    pub(super) warmup: BTreeSet<TaskId>,
}

impl AssignedTasks {
    pub(super) fn are(&self, tasks: &Tasks) -> bool {
        self.active.keys().eq(&tasks.active) && (&self.standby, &self.warmup) == (&tasks.standby, &tasks.warmup)
    }
}

impl TaskId {
    pub(super) fn new(subtopology_id: impl Into<Arc<str>>, partition: i32) -> Self {
        Self {
            subtopology_id: subtopology_id.into(),
            partition,
        }
    }
}

impl Tasks {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty() && self.warmup.is_empty()
    }

    /// Whether there is a task in both, in the same role.
    pub(super) fn has_any_of(&self, other: &AssignedTasks) -> bool {
        self.active.iter().any(|task| other.active.contains_key(task))
            || !self.standby.is_disjoint(&other.standby)
            || !self.warmup.is_disjoint(&other.warmup)
    }
}

impl AssignedTasks {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty() && self.warmup.is_empty()
    }

    /// In whatever role.
    pub(super) fn has(&self, task: &TaskId) -> bool {
        self.active.contains_key(task) || self.standby.contains(task) || self.warmup.contains(task)
    }

    pub(super) fn has_all_of(&self, other: &Tasks) -> bool {
        other.active.iter().all(|task| self.active.contains_key(task))
            && other.standby.is_subset(&self.standby)
            && other.warmup.is_subset(&self.warmup)
    }

    /// As if the active tasks had been there from the beginning.
    pub(super) fn with_epoch_zero(&self) -> Self {
        Self {
            active: self.active.keys().map(|task| (task.clone(), 0)).collect(),
            ..self.clone()
        }
    }
}

/// Tasks by subtopology, with the partitions of each in ascending order: the shape of all messages.
pub(super) fn by_subtopology<'a>(tasks: impl IntoIterator<Item = &'a TaskId>) -> Vec<(&'a Arc<str>, Vec<i32>)> {
    let mut lists: Vec<(&Arc<str>, Vec<i32>)> = Vec::new();
    for task in tasks {
        match lists.last_mut() {
            Some((id, partitions)) if *id == &task.subtopology_id => partitions.push(task.partition),
            _ => lists.push((&task.subtopology_id, vec![task.partition])),
        }
    }
    lists
}

/// Collects what messages list by subtopology.
pub(super) fn from_lists<'a>(lists: impl IntoIterator<Item = (&'a str, &'a [i32])>) -> BTreeSet<TaskId> {
    let tasks = lists.into_iter().flat_map(|(id, partitions)| {
        let id: Arc<str> = id.into();
        partitions
            .iter()
            .map(move |partition| TaskId::new(id.clone(), *partition))
    });
    tasks.collect()
}
