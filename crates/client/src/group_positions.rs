//! Up to where groups have read: the offsets that they have committed, and of share groups those behind which all is done.

use std::sync::Arc;

use klamm_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use klamm_protocol::messages::{
    ConsumerProtocolAssignment, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest,
};
use klamm_protocol::{Decoder, Message};
use klamm_types::{ErrorCode, PartitionId, TopicName, TopicPartition};

use crate::{AskBrokers, ClientError, Unread};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPosition {
    /// Shared by all its positions: it may be 32 KiB long.
    pub group: Arc<str>,
    pub partition: TopicPartition,
    /// Of the next record.
    pub offset: i64,
    /// How many records a share group has left; others have all that follow.
    pub left: Option<i64>,
}

impl GroupPosition {
    /// Records that were not read, and the seconds that the first of them has waited, `now` being in milliseconds since 1970.
    pub fn lag(&self, unread: &Unread, now: i64) -> (i64, f64) {
        // What a share group has behind it is written down with what it does next.
        match self.left.unwrap_or(unread.end - self.offset) {
            ..=0 => (0, 0.0),
            records => (records, unread.seconds(now)),
        }
    }
}

/// Of the groups that `coordinator` has, and that are wanted. One that has gone meanwhile is left out; an error that passes is
/// the whole answer's.
pub async fn group_positions<B: AskBrokers>(
    brokers: &B,
    coordinator: i32,
    is_wanted: impl Fn(&str) -> bool + Send,
) -> Result<Vec<GroupPosition>, ClientError> {
    let mut groups = listed_groups(brokers, coordinator).await?;
    groups.retain(|group| is_wanted(&group.group_id));
    positions_of(brokers, coordinator, &groups).await
}

/// All groups that `coordinator` has.
pub async fn listed_groups<B: AskBrokers>(brokers: &B, coordinator: i32) -> Result<Vec<ListedGroup>, ClientError> {
    let request = ListGroupsRequest::default();
    let listed = brokers.ask(coordinator, &request, i16::MAX).await?;
    ClientError::check(listed.error_code, None)?;
    Ok(listed.groups)
}

/// As [`group_positions`], of groups that `coordinator` has listed.
pub async fn positions_of<B: AskBrokers>(
    brokers: &B,
    coordinator: i32,
    groups: &[ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let (shares, others): (Vec<_>, Vec<_>) = groups
        .iter()
        .partition(|group| group.group_type.eq_ignore_ascii_case("share"));
    let mut positions = Vec::new();
    for groups in others.chunks(GROUPS_MAX) {
        positions.extend(committed(brokers, coordinator, groups).await?);
    }
    for groups in shares.chunks(GROUPS_MAX) {
        positions.extend(started(brokers, coordinator, groups).await?);
    }
    Ok(positions)
}

/// What the leader of a classic group has told a member; nothing that can be read is nothing assigned.
pub fn assigned_partitions(assignment: &[u8]) -> Vec<TopicPartition> {
    let mut d = Decoder::new(assignment);
    let Ok(version) = d.i16() else {
        return Vec::new();
    };
    let newest = *ConsumerProtocolAssignment::VALID_VERSIONS.end();
    let assignment = ConsumerProtocolAssignment::decode(&mut d, version.min(newest)).unwrap_or_default();
    let topics = assignment.assigned_partitions.iter();
    let topics = topics.flat_map(|topic| {
        // One copy of the name, whose length the leader has chosen as freely as the number of partitions.
        let name = TopicName::new(&topic.topic);
        topic.partitions.iter().map(move |index| TopicPartition {
            topic: name.clone(),
            partition: PartitionId(*index),
        })
    });
    topics.collect()
}

async fn committed<B: AskBrokers>(
    brokers: &B,
    coordinator: i32,
    groups: &[&ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let of_group = |group: &&ListedGroup| OffsetFetchRequestGroup {
        group_id: group.group_id.clone(),
        topics: None,
        ..Default::default()
    };
    let request = OffsetFetchRequest {
        groups: groups.iter().map(of_group).collect(),
        ..Default::default()
    };
    let mut positions = Vec::new();
    for group in brokers.ask(coordinator, &request, LAST_VERSION_BY_NAME).await?.groups {
        check_if_passing(group.error_code)?;
        let id: Arc<str> = group.group_id.into();
        for topic in group.topics {
            let committed = topic.partitions.iter().filter(|partition| partition.error_code == 0);
            let read = committed.filter(|partition| partition.committed_offset >= 0);
            positions.extend(read.map(|partition| GroupPosition {
                group: id.clone(),
                partition: TopicPartition::new(&topic.name, partition.partition_index),
                offset: partition.committed_offset,
                left: None,
            }));
        }
    }
    Ok(positions)
}

/// Of share groups.
async fn started<B: AskBrokers>(
    brokers: &B,
    coordinator: i32,
    groups: &[&ListedGroup],
) -> Result<Vec<GroupPosition>, ClientError> {
    let of_group = |group: &&ListedGroup| DescribeShareGroupOffsetsRequestGroup {
        group_id: group.group_id.clone(),
        topics: None,
        ..Default::default()
    };
    let request = DescribeShareGroupOffsetsRequest {
        groups: groups.iter().map(of_group).collect(),
        ..Default::default()
    };
    let mut positions = Vec::new();
    for group in brokers.ask(coordinator, &request, i16::MAX).await?.groups {
        check_if_passing(group.error_code)?;
        let id: Arc<str> = group.group_id.into();
        for topic in group.topics {
            let begun = topic.partitions.iter().filter(|partition| partition.error_code == 0);
            let read = begun.filter(|partition| partition.start_offset >= 0);
            positions.extend(read.map(|partition| GroupPosition {
                group: id.clone(),
                partition: TopicPartition::new(&topic.topic_name, partition.partition_index),
                offset: partition.start_offset,
                left: Some(partition.lag).filter(|lag| *lag >= 0),
            }));
        }
    }
    Ok(positions)
}

fn check_if_passing(code: i16) -> Result<(), ClientError> {
    match ErrorCode(code).is_retriable() {
        true => ClientError::check(code, None),
        false => Ok(()),
    }
}

/// In one request.
const GROUPS_MAX: usize = 100;
/// OffsetFetch names topics up to this version.
const LAST_VERSION_BY_NAME: i16 = 9;

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::consumer_protocol_assignment;

    use super::*;

    #[test]
    fn the_partitions_of_an_assignment_share_their_name() {
        let topic = consumer_protocol_assignment::TopicPartition {
            topic: "t".repeat(32_000),
            partitions: vec![0, 1],
        };
        let assignment = ConsumerProtocolAssignment {
            assigned_partitions: vec![topic],
            ..Default::default()
        };
        let assigned = assigned_partitions(&[vec![0, 0], assignment.to_bytes(0).unwrap()].concat());
        assert!(std::ptr::eq(assigned[0].topic.as_str(), assigned[1].topic.as_str()));
    }
}
