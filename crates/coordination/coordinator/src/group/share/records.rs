//! Builds the records of share groups, like Kafka's `GroupCoordinatorRecordHelpers`.

use klamm_protocol::messages;
use klamm_protocol::messages::share_group_target_assignment_member_value::{
    ShareGroupTargetAssignmentMemberValue, TopicPartition,
};
use klamm_protocol::messages::{ShareGroupMetadataValue, ShareGroupStatePartitionMetadataKey};
use klamm_types::Timestamp;

use super::member::{CurrentAssignment, MemberMetadata};
use super::state::ShareGroup;
use super::state_partitions::StatePartitions;
use crate::GroupRecord;
use crate::group::assignor::Assignment;
use crate::group::modern::{ModernGroup, RecordBuilder};
use crate::group::record_macro::record_builder;

/// Builds the records of one group. Passing `None` as a record's value builds a tombstone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Records<'a> {
    pub(super) group_id: &'a str,
}

record_builder! {
    group: ShareGroup,
    target_type: Assignment,
    member: ShareGroupMemberMetadata(ShareGroupMemberMetadataKey),
    target: ShareGroupTargetAssignmentMember(ShareGroupTargetAssignmentMemberKey),
    current: ShareGroupCurrentMemberAssignment(ShareGroupCurrentMemberAssignmentKey),
    assignment: ShareGroupTargetAssignmentMetadata(
        ShareGroupTargetAssignmentMetadataKey, ShareGroupTargetAssignmentMetadataValue
    ),
    metadata: ShareGroupMetadata(ShareGroupMetadataKey, ShareGroupMetadataValue),
}

impl Records<'_> {
    pub(super) fn group_epoch(self, epoch: i32, metadata_hash: i64) -> GroupRecord {
        let value = ShareGroupMetadataValue {
            epoch,
            metadata_hash,
            ..Default::default()
        };
        self.group_metadata(Some(value))
    }

    pub(super) fn partitions(self, partitions: Option<&StatePartitions>) -> GroupRecord {
        GroupRecord::ShareGroupStatePartitionMetadata {
            key: ShareGroupStatePartitionMetadataKey {
                group_id: self.group_id.to_owned(),
            },
            value: partitions.map(StatePartitions::to_record),
        }
    }

    /// Appends the tombstones that delete an empty group.
    pub(super) fn group_tombstones(self, group: &ShareGroup, records: &mut Vec<GroupRecord>) {
        records.extend(group.target_ids().map(|id| self.target(id, None)));
        records.extend([
            self.target_metadata(None),
            self.partitions(None),
            self.group_metadata(None),
        ]);
    }
}

fn target_value(target: &Assignment) -> ShareGroupTargetAssignmentMemberValue {
    let topics = target.topics().iter().map(|topic| TopicPartition {
        topic_id: topic.topic_id,
        partitions: topic.partitions.to_vec(),
        ..Default::default()
    });
    ShareGroupTargetAssignmentMemberValue {
        topic_partitions: topics.collect(),
        ..Default::default()
    }
}
