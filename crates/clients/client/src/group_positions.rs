//! The positions of groups: committed offsets for consumer groups, and start offsets for share groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use klamm_protocol::messages::{
    ConsumerProtocolAssignment, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest,
};
use klamm_protocol::{Decoder, Message};
use klamm_types::{ErrorCode, PartitionId, TopicName, TopicPartition};

use crate::offset_commit::LAST_VERSION_BY_NAME;
use crate::{BrokerSender, ClientError, UnreadByPosition, UnreadRecords, WaitTime};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPosition {
    /// The group ID. All positions of the group share one copy, because an ID can be 32 KiB long.
    pub group: Arc<str>,
    pub partition: TopicPartition,
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The lag that the broker reports for a share group. If it is `None`, all records from `offset` to the end of the log
    /// count as lag.
    pub reported_lag: Option<i64>,
}

impl GroupPosition {
    /// Returns the lag in records, and the wait time of the first unread record if it is known.
    pub fn lag(&self, unread: &UnreadRecords) -> (i64, Option<WaitTime>) {
        // A share group's reported lag can be stale, because its progress is only persisted with its next write.
        match self.reported_lag.unwrap_or(unread.end_offset - self.offset) {
            ..=0 => (0, Some(WaitTime::default())),
            records => (records, unread.wait),
        }
    }

    /// Returns a position for each partition of the groups' topics that has none. Its offset is past the end, so a lookup of its
    /// unread records only shows whether the partition is empty. `positions` must be ordered by group, then by topic.
    pub fn find_uncommitted(positions: &[Self], count_partitions: impl Fn(&str) -> usize) -> Vec<Self> {
        let mut uncommitted = Vec::new();
        for own in positions.chunk_by(|a, b| (&a.group, &a.partition.topic) == (&b.group, &b.partition.topic)) {
            let committed = BTreeSet::from_iter(own.iter().map(|position| position.partition.partition));
            let topic = &own[0].partition.topic;
            let all = (0..).take(count_partitions(topic)).map(PartitionId);
            uncommitted.extend(all.filter(|index| !committed.contains(index)).map(|partition| Self {
                group: own[0].group.clone(),
                partition: TopicPartition {
                    topic: topic.clone(),
                    partition,
                },
                offset: i64::MAX,
                reported_lag: None,
            }));
        }
        uncommitted
    }

    /// Returns the result of [`crate::find_unread`] for this position.
    pub fn find_in(&self, unread: &UnreadByPosition) -> Result<UnreadRecords, ErrorCode> {
        let found = unread.get(&(self.partition.clone(), self.offset));
        found.copied().unwrap_or(Err(ErrorCode::UNKNOWN_SERVER_ERROR))
    }

    /// Returns whether the partition has records, or may have some.
    pub fn may_have_records(&self, unread: &UnreadByPosition) -> bool {
        !self
            .find_in(unread)
            .is_ok_and(|found| found.start_offset == found.end_offset)
    }
}

/// Returns the positions of the groups on `coordinator` for which `is_selected` returns `true`. A group that was deleted in
/// the meantime is omitted. A retriable error for any group fails the whole call.
pub async fn fetch_group_positions<B: BrokerSender>(
    brokers: &B,
    coordinator: i32,
    is_selected: impl Fn(&str) -> bool + Send,
) -> Result<Vec<GroupPosition>, ClientError> {
    let mut groups = list_coordinator_groups(brokers, coordinator).await?;
    groups.retain(|group| is_selected(&group.group_id));
    fetch_positions(brokers, coordinator, &groups).await
}

/// Lists all groups on `coordinator`.
pub async fn list_coordinator_groups<B: BrokerSender>(
    brokers: &B,
    coordinator: i32,
) -> Result<Vec<ListedGroup>, ClientError> {
    let request = ListGroupsRequest::default();
    let listed = brokers.send_request(coordinator, &request, i16::MAX).await?;
    ClientError::check(listed.error_code, None)?;
    Ok(listed.groups)
}

/// Like [`fetch_group_positions`], for groups that `coordinator` has already listed.
pub async fn fetch_positions<B: BrokerSender>(
    brokers: &B,
    coordinator: i32,
    groups: &[ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let (share_groups, other_groups): (Vec<_>, Vec<_>) = groups
        .iter()
        .partition(|group| group.group_type.eq_ignore_ascii_case("share"));
    let mut positions = Vec::new();
    for groups in other_groups.chunks(GROUPS_MAX) {
        positions.extend(fetch_committed_offsets(brokers, coordinator, groups).await?);
    }
    for groups in share_groups.chunks(GROUPS_MAX) {
        positions.extend(fetch_start_offsets(brokers, coordinator, groups).await?);
    }
    Ok(positions)
}

/// Decodes the assignment of a classic group member. Returns an empty list if the assignment is malformed.
pub fn decode_assignment(assignment: &[u8]) -> Vec<TopicPartition> {
    let mut d = Decoder::new(assignment);
    let Ok(version) = d.i16() else {
        return Vec::new();
    };
    let version_max = *ConsumerProtocolAssignment::VALID_VERSIONS.end();
    let assignment = ConsumerProtocolAssignment::decode(&mut d, version.min(version_max)).unwrap_or_default();
    let topics = assignment.assigned_partitions.iter();
    let topics = topics.flat_map(|topic| {
        // Share one copy of the topic name among its partitions. The group leader chooses both the name's length and the
        // partition count, so separate copies could take excessive memory.
        let name = TopicName::new(&topic.topic);
        topic.partitions.iter().map(move |index| TopicPartition {
            topic: name.clone(),
            partition: PartitionId(*index),
        })
    });
    topics.collect()
}

async fn fetch_committed_offsets<B: BrokerSender>(
    brokers: &B,
    coordinator: i32,
    groups: &[&ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let request_group = |group: &&ListedGroup| OffsetFetchRequestGroup {
        group_id: group.group_id.clone(),
        topics: None,
        ..Default::default()
    };
    let request = OffsetFetchRequest {
        groups: groups.iter().map(request_group).collect(),
        ..Default::default()
    };
    let mut positions = Vec::new();
    for group in brokers
        .send_request(coordinator, &request, LAST_VERSION_BY_NAME)
        .await?
        .groups
    {
        check_retriable(group.error_code)?;
        let id: Arc<str> = group.group_id.into();
        for topic in group.topics {
            let committed = topic.partitions.iter().filter(|partition| partition.error_code == 0);
            let with_offsets = committed.filter(|partition| partition.committed_offset >= 0);
            positions.extend(with_offsets.map(|partition| GroupPosition {
                group: id.clone(),
                partition: TopicPartition::new(&topic.name, partition.partition_index),
                offset: partition.committed_offset,
                reported_lag: None,
            }));
        }
    }
    Ok(positions)
}

/// Returns the start offsets of share groups.
async fn fetch_start_offsets<B: BrokerSender>(
    brokers: &B,
    coordinator: i32,
    groups: &[&ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let request_group = |group: &&ListedGroup| DescribeShareGroupOffsetsRequestGroup {
        group_id: group.group_id.clone(),
        topics: None,
        ..Default::default()
    };
    let request = DescribeShareGroupOffsetsRequest {
        groups: groups.iter().map(request_group).collect(),
        ..Default::default()
    };
    let mut positions = Vec::new();
    for group in brokers.send_request(coordinator, &request, i16::MAX).await?.groups {
        check_retriable(group.error_code)?;
        let id: Arc<str> = group.group_id.into();
        for topic in group.topics {
            let described = topic.partitions.iter().filter(|partition| partition.error_code == 0);
            let with_offsets = described.filter(|partition| partition.start_offset >= 0);
            positions.extend(with_offsets.map(|partition| GroupPosition {
                group: id.clone(),
                partition: TopicPartition::new(&topic.topic_name, partition.partition_index),
                offset: partition.start_offset,
                reported_lag: Some(partition.lag).filter(|lag| *lag >= 0),
            }));
        }
    }
    Ok(positions)
}

fn check_retriable(code: i16) -> Result<(), ClientError> {
    if ErrorCode(code).is_retriable() {
        ClientError::check(code, None)
    } else {
        Ok(())
    }
}

/// The maximum number of groups per request.
const GROUPS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::consumer_protocol_assignment;

    use super::*;

    #[test]
    fn the_partitions_of_an_assignment_share_one_copy_of_the_topic_name() {
        let topic = consumer_protocol_assignment::TopicPartition {
            topic: "t".repeat(32_000),
            partitions: vec![0, 1],
        };
        let assignment = ConsumerProtocolAssignment {
            assigned_partitions: vec![topic],
            ..Default::default()
        };
        let assigned = decode_assignment(&[vec![0, 0], assignment.to_bytes(0).unwrap()].concat());
        assert!(std::ptr::eq(assigned[0].topic.as_str(), assigned[1].topic.as_str()));
    }
}
