//! The inputs for consumer lag: the offsets of a partition, and how long a group's first unread record has waited there.
//!
//! Two ListOffsets requests per leader return them, and no record is fetched. Only Klamm's brokers report the wait times.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join_all, try_join};
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use klamm_protocol::private_tags::WAIT_TIMES_TAG;
use klamm_types::{ErrorCode, TopicPartition};

use crate::leader_cache::LeaderCache;
use crate::offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use crate::{BrokerSender, Client, ClientError, GroupPosition, IsolationLevel, requests};

/// The distinct positions of groups in each partition.
pub type ReadPositions<'a> = BTreeMap<&'a TopicPartition, BTreeSet<i64>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnreadRecords {
    pub start_offset: i64,
    /// The end offset visible to consumers (the high watermark).
    pub end_offset: i64,
    /// How long the first unread record has been in the leader's log, or `None` if the leader does not report that.
    pub wait: Option<WaitTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitTime {
    pub ms: i64,
    /// Whether the record arrived before its leader's last restart, and may have waited longer.
    pub is_lower_limit: bool,
}

/// The result or error for each partition and offset.
pub type UnreadByPosition = BTreeMap<(TopicPartition, i64), Result<UnreadRecords, ErrorCode>>;

impl WaitTime {
    pub fn seconds(self) -> f64 {
        self.ms as f64 / 1000.0
    }

    /// Returns the bytes of one entry of [`WAIT_TIMES_TAG`].
    pub fn encode(self) -> impl Iterator<Item = u8> {
        self.ms.to_be_bytes().into_iter().chain([u8::from(self.is_lower_limit)])
    }

    fn decode([ms @ .., is_lower_limit]: &[u8; 9]) -> Self {
        Self {
            ms: i64::from_be_bytes(*ms),
            is_lower_limit: *is_lower_limit != 0,
        }
    }
}

impl Client {
    /// Looks up the unread records at each position. A failed request to a leader is not retried.
    pub async fn unread(&self, positions: &[GroupPosition]) -> Result<UnreadByPosition, ClientError> {
        let topics = BTreeSet::from_iter(positions.iter().map(|position| &position.partition.topic));
        let topics = Vec::from_iter(topics.into_iter().map(ToString::to_string));
        let mut leaders = LeaderCache::default();
        leaders.update(&self.metadata(Some(&topics)).await?);
        let by_leader = positions_by_leader(positions, |tp| Some(leaders.leader(&tp.topic, tp.partition.0)?.node));
        let mut result = UnreadByPosition::new();
        for found in join_all(
            by_leader
                .iter()
                .map(|(leader, positions)| find_unread(self, *leader, positions)),
        )
        .await
        {
            result.extend(found?);
        }
        for position in positions {
            let key = (position.partition.clone(), position.offset);
            result.entry(key).or_insert(Err(ErrorCode::LEADER_NOT_AVAILABLE));
        }
        Ok(result)
    }
}

/// Groups positions by their leader, and omits the partitions for which `find_leader` returns `None`.
pub fn positions_by_leader(
    positions: &[GroupPosition],
    find_leader: impl Fn(&TopicPartition) -> Option<i32>,
) -> BTreeMap<i32, ReadPositions<'_>> {
    let mut all = ReadPositions::new();
    for position in positions {
        all.entry(&position.partition).or_default().insert(position.offset);
    }
    let mut by_leader = BTreeMap::<i32, ReadPositions<'_>>::new();
    for (partition, offsets) in all {
        if let Some(leader) = find_leader(partition) {
            by_leader.entry(leader).or_default().insert(partition, offsets);
        }
    }
    by_leader
}

/// Looks up the unread records at `positions`, whose partitions must all be led by `leader`.
pub async fn find_unread<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    positions: &ReadPositions<'_>,
) -> Result<UnreadByPosition, ClientError> {
    let partitions = BTreeSet::from_iter(positions.keys().copied());
    let with_offsets = |partition: &TopicPartition| {
        let offsets = Vec::from_iter(positions[partition].iter().flat_map(|offset| offset.to_be_bytes()));
        ListOffsetsPartition {
            unknown_tagged_fields: vec![(WAIT_TIMES_TAG, offsets.into())],
            ..requests::offset_query(partition.partition.0, LATEST_TIMESTAMP)
        }
    };
    let starts = list_at_leader(brokers, leader, &partitions, EARLIEST_TIMESTAMP, UNCOMMITTED);
    let (starts, ends) = try_join(
        starts,
        send_queries(brokers, leader, &partitions, UNCOMMITTED, with_offsets),
    )
    .await?;
    let mut result = UnreadByPosition::new();
    for (&partition, offsets) in positions {
        let missing = Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        let end = ends.get(partition);
        let range = starts.get(partition).copied().unwrap_or(missing);
        let range = range.and_then(|start| Ok(start..end.map_or(missing, to_offset)?));
        let mut fields = end.into_iter().flat_map(|end| &end.unknown_tagged_fields);
        let waits = fields
            .find(|(tag, _)| *tag == WAIT_TIMES_TAG)
            .map_or(&[][..], |(_, bytes)| bytes.as_chunks().0);
        for (index, offset) in offsets.iter().enumerate() {
            let unread = range.clone().map(|range| UnreadRecords {
                start_offset: range.start,
                end_offset: range.end,
                wait: waits.get(index).map(WaitTime::decode),
            });
            result.insert((partition.clone(), *offset), unread);
        }
    }
    Ok(result)
}

/// Looks up the offset for a timestamp, or for a special ListOffsets timestamp, in partitions that `leader` leads. The
/// offset is -1 if the partition has no record at or after the timestamp.
pub async fn list_at_leader<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    partitions: &BTreeSet<&TopicPartition>,
    timestamp: i64,
    isolation: IsolationLevel,
) -> Result<BTreeMap<TopicPartition, Result<i64, ErrorCode>>, ClientError> {
    let query = |partition: &TopicPartition| requests::offset_query(partition.partition.0, timestamp);
    let listed = send_queries(brokers, leader, partitions, isolation, query).await?;
    Ok(listed
        .into_iter()
        .map(|(partition, result)| (partition, to_offset(&result)))
        .collect())
}

async fn send_queries<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    partitions: &BTreeSet<&TopicPartition>,
    isolation: IsolationLevel,
    query: impl Fn(&TopicPartition) -> ListOffsetsPartition + Send + Sync,
) -> Result<BTreeMap<TopicPartition, ListOffsetsPartitionResponse>, ClientError> {
    let partitions: Vec<&TopicPartition> = partitions.iter().copied().collect();
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic);
    let topics = topics.map(|partitions| ListOffsetsTopic {
        name: partitions[0].topic.to_string(),
        partitions: partitions.iter().map(|partition| query(partition)).collect(),
        ..ListOffsetsTopic::default()
    });
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation as i8,
        topics: topics.collect(),
        ..ListOffsetsRequest::default()
    };
    let mut listed = BTreeMap::new();
    for topic in brokers.send_request(leader, &request, i16::MAX).await?.topics {
        for partition in topic.partitions {
            listed.insert(TopicPartition::new(&topic.name, partition.partition_index), partition);
        }
    }
    Ok(listed)
}

fn to_offset(result: &ListOffsetsPartitionResponse) -> Result<i64, ErrorCode> {
    let code = ErrorCode(result.error_code);
    if code.is_none() { Ok(result.offset) } else { Err(code) }
}

const UNCOMMITTED: IsolationLevel = IsolationLevel::ReadUncommitted;
