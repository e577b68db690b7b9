//! Requests for group membership and offsets.

use klamm_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use klamm_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use klamm_protocol::messages::heartbeat_request::HeartbeatRequest;
use klamm_protocol::messages::initialize_share_group_state_request::{
    InitializeShareGroupStateRequest, InitializeStateData, PartitionData,
};
use klamm_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use klamm_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use klamm_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_types::Uuid;

use super::Topic;

/// Builds a request for version 4 or later.
pub fn find_coordinator(key_type: i8, key: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest {
        key_type,
        coordinator_keys: vec![key.to_owned()],
        ..Default::default()
    }
}

pub fn group_protocol(name: &str, metadata: Vec<u8>) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol {
        name: name.to_owned(),
        metadata: metadata.into(),
        ..Default::default()
    }
}

pub fn heartbeat(group: &str, member: &str, generation_id: i32, group_instance_id: Option<String>) -> HeartbeatRequest {
    HeartbeatRequest {
        group_id: group.to_owned(),
        generation_id,
        member_id: member.to_owned(),
        group_instance_id,
        ..Default::default()
    }
}

/// Builds the request of a consumer that uses the range assignor.
pub fn sync_group(group: &str, member: &str, generation_id: i32) -> SyncGroupRequest {
    SyncGroupRequest {
        group_id: group.to_owned(),
        generation_id,
        member_id: member.to_owned(),
        protocol_type: Some("consumer".to_owned()),
        protocol_name: Some("range".to_owned()),
        ..Default::default()
    }
}

pub fn member_assignment(member: &str, assignment: &[u8]) -> SyncGroupRequestAssignment {
    SyncGroupRequestAssignment {
        member_id: member.to_owned(),
        assignment: assignment.to_vec().into(),
        ..Default::default()
    }
}

/// Builds a request for version 3 or later.
pub fn leave_group(group: &str, member_id: String, group_instance_id: Option<String>) -> LeaveGroupRequest {
    LeaveGroupRequest {
        group_id: group.to_owned(),
        members: vec![MemberIdentity {
            member_id,
            group_instance_id,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn join_consumer_group(group: &str, member: &str, topic: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![topic.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..consumer_heartbeat(group, member, 0)
    }
}

pub fn consumer_heartbeat(group: &str, member: &str, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        member_epoch,
        ..Default::default()
    }
}

pub fn delete_group(group: &str) -> DeleteGroupsRequest {
    DeleteGroupsRequest {
        groups_names: vec![group.to_owned()],
        ..Default::default()
    }
}

pub fn commit_offset(
    group: &str,
    topic: impl Into<Topic>,
    partition_index: i32,
    committed_offset: i64,
) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        ..Default::default()
    };
    commit_offsets(group, topic, vec![partition])
}

pub fn commit_offsets(
    group: &str,
    topic: impl Into<Topic>,
    partitions: Vec<OffsetCommitRequestPartition>,
) -> OffsetCommitRequest {
    let topic: Topic = topic.into();
    OffsetCommitRequest {
        group_id: group.to_owned(),
        topics: vec![OffsetCommitRequestTopic {
            name: topic.name,
            topic_id: topic.id,
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Builds a request for version 8 or later.
pub fn fetch_offset(group: &str, topic: impl Into<Topic>, partition: i32) -> OffsetFetchRequest {
    let topic: Topic = topic.into();
    OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: topic.name,
                topic_id: topic.id,
                partition_indexes: vec![partition],
                ..Default::default()
            }]),
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Builds a request for version 8 or later.
pub fn fetch_all_offsets(group: &str) -> OffsetFetchRequest {
    OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn alter_share_offset(
    group: &str,
    topic: &str,
    partition_index: i32,
    start_offset: i64,
) -> AlterShareGroupOffsetsRequest {
    AlterShareGroupOffsetsRequest {
        group_id: group.to_owned(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: topic.to_owned(),
            partitions: vec![AlterShareGroupOffsetsRequestPartition {
                partition_index,
                start_offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn describe_share_offsets(group: &str) -> DescribeShareGroupOffsetsRequest {
    DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareGroupOffsetsRequestGroup {
            group_id: group.to_owned(),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Builds a request for partition 0.
pub fn initialize_share_state(
    group: &str,
    topic_id: Uuid,
    state_epoch: i32,
    start_offset: i64,
) -> InitializeShareGroupStateRequest {
    InitializeShareGroupStateRequest {
        group_id: group.to_owned(),
        topics: vec![InitializeStateData {
            topic_id,
            partitions: vec![PartitionData {
                state_epoch,
                start_offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}
