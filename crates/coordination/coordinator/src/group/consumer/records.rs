//! Builds the records of consumer groups, like Kafka's `GroupCoordinatorRecordHelpers`.

use std::sync::Arc;

use klamm_protocol::messages;
use klamm_protocol::messages::consumer_group_target_assignment_member_value::{
    ConsumerGroupTargetAssignmentMemberValue, TopicPartition,
};
use klamm_protocol::messages::{
    ConsumerGroupMetadataValue, ConsumerGroupPartitionMetadataKey, ConsumerGroupRegularExpressionKey,
    ConsumerGroupRegularExpressionValue,
};
use klamm_types::Timestamp;

use super::member::{CurrentAssignment, MemberMetadata};
use super::state::{ConsumerGroup, ResolvedRegularExpression};
use crate::GroupRecord;
use crate::group::assignor::Assignment;
use crate::group::modern::{ModernGroup, RecordBuilder};
use crate::group::record_macro::record_builder;

/// Builds the records of one group. Passing `None` as a record's value builds a tombstone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Records<'a> {
    pub(crate) group_id: &'a str,
}

record_builder! {
    group: ConsumerGroup,
    target_type: Assignment,
    member: ConsumerGroupMemberMetadata(ConsumerGroupMemberMetadataKey),
    target: ConsumerGroupTargetAssignmentMember(ConsumerGroupTargetAssignmentMemberKey),
    current: ConsumerGroupCurrentMemberAssignment(ConsumerGroupCurrentMemberAssignmentKey),
    assignment: ConsumerGroupTargetAssignmentMetadata(
        ConsumerGroupTargetAssignmentMetadataKey, ConsumerGroupTargetAssignmentMetadataValue
    ),
    metadata: ConsumerGroupMetadata(ConsumerGroupMetadataKey, ConsumerGroupMetadataValue),
}

impl Records<'_> {
    pub(crate) fn group_epoch(self, epoch: i32, metadata_hash: i64) -> GroupRecord {
        let value = ConsumerGroupMetadataValue {
            epoch,
            metadata_hash,
            ..Default::default()
        };
        self.group_metadata(Some(value))
    }

    pub(crate) fn regex(self, regex: &str, resolved: Option<&ResolvedRegularExpression>) -> GroupRecord {
        GroupRecord::ConsumerGroupRegularExpression {
            key: ConsumerGroupRegularExpressionKey {
                group_id: self.group_id.to_owned(),
                regular_expression: regex.to_owned(),
            },
            value: resolved.map(|resolved| ConsumerGroupRegularExpressionValue {
                topics: resolved.topics.iter().map(ToString::to_string).collect(),
                version: resolved.version,
                timestamp: resolved.timestamp,
                ..Default::default()
            }),
        }
    }

    pub(crate) fn partition_metadata_tombstone(self) -> GroupRecord {
        GroupRecord::ConsumerGroupPartitionMetadata {
            key: ConsumerGroupPartitionMetadataKey {
                group_id: self.group_id.to_owned(),
            },
            value: None,
        }
    }

    /// Returns the tombstones that delete the group. `name` maps each member ID to the ID under which the log stores that
    /// member when the tombstones are written.
    pub(crate) fn group_tombstones(
        self,
        group: &ConsumerGroup,
        name: impl Fn(&Arc<str>) -> Arc<str>,
    ) -> Vec<GroupRecord> {
        let ids: Vec<Arc<str>> = group.members().map(|member| name(&member.member_id)).collect();
        let mut records = Vec::with_capacity(3 * ids.len() + 3);
        records.extend(ids.iter().map(|id| self.current(id, None)));
        records.extend(ids.iter().map(|id| self.target(id, None)));
        records.push(self.target_metadata(None));
        records.extend(ids.iter().map(|id| self.member(id, None)));
        records.extend(group.resolved_regexes().map(|(regex, _)| self.regex(regex, None)));
        records.push(self.partition_metadata_tombstone());
        records.push(self.group_metadata(None));
        records
    }
}

fn target_value(target: &Assignment) -> ConsumerGroupTargetAssignmentMemberValue {
    let topics = target.topics().iter().map(|topic| TopicPartition {
        topic_id: topic.topic_id,
        partitions: topic.partitions.to_vec(),
        ..Default::default()
    });
    ConsumerGroupTargetAssignmentMemberValue {
        topic_partitions: topics.collect(),
        ..Default::default()
    }
}
