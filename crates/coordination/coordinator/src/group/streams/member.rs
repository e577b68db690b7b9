//! A member of a streams group, built from its two records: its metadata and its current assignment.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::streams_group_current_member_assignment_value::{
    StreamsGroupCurrentMemberAssignmentValue, TaskIds,
};
use klamm_protocol::messages::streams_group_member_metadata_value::{
    Endpoint as RecordedEndpoint, KeyValue, StreamsGroupMemberMetadataValue,
};

use super::tasks::{AssignedTasks, TaskId, by_subtopology, from_lists, to_lists};
use crate::group::modern;

pub(crate) type Member = modern::Member<MemberMetadata, CurrentAssignment>;

/// The metadata that a member reported in its requests. A member is usually one thread of a Kafka Streams application.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MemberMetadata {
    pub(super) instance_id: Option<Arc<str>>,
    pub(super) rack_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(super) client_host: Arc<str>,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) topology_epoch: i32,
    /// The ID of the member's process. All members of one process share a state directory.
    pub(super) process_id: Arc<str>,
    /// The endpoint that other members use for interactive queries.
    pub(super) user_endpoint: Option<Endpoint>,
    pub(super) client_tags: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(super) host: String,
    pub(super) port: u16,
}

/// A member's current assignment and its progress towards its target assignment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CurrentAssignment {
    pub(super) state: MemberState,
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) assigned: AssignedTasks,
    /// The tasks whose revocation the member must acknowledge before other members receive them.
    pub(super) pending_revocation: AssignedTasks,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The member has all tasks of its epoch's target assignment.
    #[default]
    Stable,
    /// The member must still revoke tasks.
    UnrevokedTasks,
    /// The member is waiting for tasks that other members have not yet revoked.
    UnreleasedTasks,
    /// An unknown member state, which a newer version of the coordinator wrote.
    Unknown(i8),
}

impl Member {
    pub(super) fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.current.state == MemberState::Stable && self.current.epoch == assignment_epoch
    }
}

impl Default for MemberMetadata {
    fn default() -> Self {
        Self {
            instance_id: None,
            rack_id: None,
            client_id: "".into(),
            client_host: "".into(),
            rebalance_timeout_ms: -1,
            topology_epoch: -1,
            process_id: "".into(),
            user_endpoint: None,
            client_tags: BTreeMap::new(),
        }
    }
}

impl MemberMetadata {
    pub(super) fn from_record(value: &StreamsGroupMemberMetadataValue) -> Self {
        let text = |text: &Option<String>| text.as_deref().map(Arc::from);
        let tags = value.client_tags.iter();
        Self {
            instance_id: text(&value.instance_id),
            rack_id: text(&value.rack_id),
            client_id: value.client_id.as_str().into(),
            client_host: value.client_host.as_str().into(),
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            topology_epoch: value.topology_epoch,
            process_id: value.process_id.as_str().into(),
            user_endpoint: value.user_endpoint.as_ref().map(|endpoint| Endpoint {
                host: endpoint.host.clone(),
                port: endpoint.port,
            }),
            client_tags: tags.map(|tag| (tag.key.clone(), tag.value.clone())).collect(),
        }
    }

    pub(super) fn to_record(&self) -> StreamsGroupMemberMetadataValue {
        let tags = self.client_tags.iter().map(|(key, value)| KeyValue {
            key: key.clone(),
            value: value.clone(),
            ..Default::default()
        });
        StreamsGroupMemberMetadataValue {
            instance_id: self.instance_id.as_ref().map(ToString::to_string),
            rack_id: self.rack_id.as_ref().map(ToString::to_string),
            client_id: self.client_id.to_string(),
            client_host: self.client_host.to_string(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            topology_epoch: self.topology_epoch,
            process_id: self.process_id.to_string(),
            user_endpoint: self.user_endpoint.as_ref().map(|endpoint| RecordedEndpoint {
                host: endpoint.host.clone(),
                port: endpoint.port,
                ..Default::default()
            }),
            client_tags: tags.collect(),
            ..Default::default()
        }
    }
}

impl CurrentAssignment {
    pub(super) fn from_record(value: &StreamsGroupCurrentMemberAssignmentValue) -> Self {
        let tasks = |active: &[TaskIds], standby: &[TaskIds], warmup: &[TaskIds]| AssignedTasks {
            active: with_epochs(active, value.member_epoch),
            standby: from_lists(standby.iter().map(list)),
            warmup: from_lists(warmup.iter().map(list)),
        };
        Self {
            state: MemberState::from_code(value.state),
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            assigned: tasks(&value.active_tasks, &value.standby_tasks, &value.warmup_tasks),
            pending_revocation: tasks(
                &value.active_tasks_pending_revocation,
                &value.standby_tasks_pending_revocation,
                &value.warmup_tasks_pending_revocation,
            ),
        }
    }

    pub(super) fn to_record(&self) -> StreamsGroupCurrentMemberAssignmentValue {
        let assigned = &self.assigned;
        let pending = &self.pending_revocation;
        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(),
            active_tasks: to_record_active_tasks(&assigned.active),
            standby_tasks: to_record_tasks(&assigned.standby),
            warmup_tasks: to_record_tasks(&assigned.warmup),
            active_tasks_pending_revocation: to_record_active_tasks(&pending.active),
            standby_tasks_pending_revocation: to_record_tasks(&pending.standby),
            warmup_tasks_pending_revocation: to_record_tasks(&pending.warmup),
            ..Default::default()
        }
    }
}

impl MemberState {
    fn from_code(code: i8) -> Self {
        match code {
            1 => Self::Stable,
            2 => Self::UnrevokedTasks,
            3 => Self::UnreleasedTasks,
            code => Self::Unknown(code),
        }
    }

    fn code(self) -> i8 {
        match self {
            Self::Stable => 1,
            Self::UnrevokedTasks => 2,
            Self::UnreleasedTasks => 3,
            Self::Unknown(code) => code,
        }
    }
}

fn list(tasks: &TaskIds) -> (&str, &[i32]) {
    (&tasks.subtopology_id, &tasks.partitions)
}

/// Reads active tasks with their assignment epochs. Records from before Kafka 4.3 have no assignment epochs, so the member
/// epoch is used instead.
fn with_epochs(lists: &[TaskIds], member_epoch: i32) -> BTreeMap<TaskId, i32> {
    let tasks = lists.iter().flat_map(|tasks| {
        let id: Arc<str> = tasks.subtopology_id.as_str().into();
        let epochs = tasks.assignment_epochs.as_deref().unwrap_or_default();
        let has_all_epochs = epochs.len() == tasks.partitions.len();
        let epochs = epochs.iter().copied().filter(move |_| has_all_epochs);
        let epochs = epochs.chain(std::iter::repeat(member_epoch));
        let partitions = tasks.partitions.iter().zip(epochs);
        partitions.map(move |(partition, epoch)| (TaskId::new(id.clone(), *partition), epoch))
    });
    tasks.collect()
}

fn to_record_active_tasks(tasks: &BTreeMap<TaskId, i32>) -> Vec<TaskIds> {
    let mut epochs = tasks.values().copied();
    let lists = by_subtopology(tasks.keys()).into_iter();
    lists
        .map(|(id, partitions)| TaskIds {
            subtopology_id: id.to_string(),
            assignment_epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
            partitions,
            ..Default::default()
        })
        .collect()
}

fn to_record_tasks<'a>(tasks: impl IntoIterator<Item = &'a TaskId>) -> Vec<TaskIds> {
    to_lists!(TaskIds, tasks)
}
