//! A member of a share group, built from its two records: its metadata and its current assignment.

use std::sync::Arc;

use klamm_protocol::messages::share_group_current_member_assignment_value::{
    ShareGroupCurrentMemberAssignmentValue, TopicPartitions,
};
use klamm_protocol::messages::share_group_member_metadata_value::ShareGroupMemberMetadataValue;

use crate::group::assignor::Assignment;
use crate::group::modern::{self, Subscriber, sorted_names};

pub(crate) type Member = modern::Member<MemberMetadata, CurrentAssignment>;

/// The metadata that a member reported in its requests.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MemberMetadata {
    pub(super) rack_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(super) client_host: Arc<str>,
    /// The subscribed topic names, sorted and without duplicates.
    pub(super) subscribed_topic_names: Arc<[Arc<str>]>,
}

/// A member's current assignment. A member moves to its target assignment immediately, because shared partitions need no
/// revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CurrentAssignment {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) assigned: Assignment,
}

impl Default for CurrentAssignment {
    fn default() -> Self {
        Self {
            epoch: 0,
            previous_epoch: -1,
            assigned: Assignment::default(),
        }
    }
}

impl CurrentAssignment {
    pub(super) fn from_record(value: &ShareGroupCurrentMemberAssignmentValue) -> Self {
        let topics = value.assigned_partitions.iter();
        Self {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            assigned: Assignment::from_topics(topics.map(|topic| (topic.topic_id, topic.partitions.clone()))),
        }
    }

    pub(super) fn to_record(&self) -> ShareGroupCurrentMemberAssignmentValue {
        let topics = self.assigned.topics().iter().map(|topic| TopicPartitions {
            topic_id: topic.topic_id,
            partitions: topic.partitions.to_vec(),
            ..Default::default()
        });
        ShareGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: STABLE,
            assigned_partitions: topics.collect(),
            ..Default::default()
        }
    }
}

impl MemberMetadata {
    pub(super) fn from_record(value: &ShareGroupMemberMetadataValue) -> Self {
        Self {
            rack_id: value.rack_id.as_deref().map(Arc::from),
            client_id: value.client_id.as_str().into(),
            client_host: value.client_host.as_str().into(),
            subscribed_topic_names: sorted_names(&value.subscribed_topic_names),
        }
    }

    pub(super) fn to_record(&self) -> ShareGroupMemberMetadataValue {
        ShareGroupMemberMetadataValue {
            rack_id: self.rack_id.as_ref().map(ToString::to_string),
            client_id: self.client_id.to_string(),
            client_host: self.client_host.to_string(),
            subscribed_topic_names: self.topic_names().iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }
}

impl Subscriber for MemberMetadata {
    fn topic_names(&self) -> &[Arc<str>] {
        &self.subscribed_topic_names
    }

    fn regex(&self) -> Option<&Arc<str>> {
        None
    }
}

/// The only member state in share groups.
const STABLE: i8 = 0;
