//! The inputs for consumer lag: the end offset of a partition, and the timestamp of a group's first unread record.
//!
//! One ListOffsets request returns the end offsets. A timestamp is only stored in the record itself, so small fetches
//! read the first unread records. Partitions without lag are not fetched.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::Request;
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_protocol::messages::list_offsets_request::{ListOffsetsRequest, ListOffsetsTopic};
use klamm_records::{Batch, Batches, DecompressionLimits, TimestampType};
use klamm_types::{ErrorCode, TopicPartition, Uuid};

use crate::fetch::{fetch_partition, fetch_request, fetch_topic, fetched_bytes};
use crate::leader_cache::LeaderCache;
use crate::offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use crate::{Client, ClientError, IsolationLevel, Target, requests};

/// A client that can send requests to any broker of a cluster.
pub trait BrokerSender: Sync {
    /// Sends a request once, in the highest common version up to `version_max`.
    fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> impl Future<Output = Result<R::Response, ClientError>> + Send;
}

/// A consumer position in a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadPosition {
    pub partition: TopicPartition,
    pub topic_id: Uuid,
    /// The offset of the next record to consume.
    pub offset: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnreadRecords {
    /// The end offset visible to consumers (the high watermark).
    pub end_offset: i64,
    /// The timestamp of the first unread record in milliseconds, or `None` if all records have been read. Transaction
    /// markers do not count as unread records.
    pub first_timestamp: Option<i64>,
    /// Whether the next record was deleted before the group consumed it.
    pub has_deleted_records: bool,
    /// Whether the first unread record could not be read, because remote storage has not delivered it.
    pub is_age_unknown: bool,
}

impl UnreadRecords {
    /// Returns the age of the first unread record in seconds. Returns 0 if all records have been read or the record has no
    /// timestamp. `now` is in milliseconds since the Unix epoch.
    pub fn age_seconds(&self, now: i64) -> f64 {
        self.first_timestamp
            .filter(|first_timestamp| *first_timestamp > 0)
            .map_or(0.0, |first_timestamp| (now - first_timestamp).max(0) as f64 / 1000.0)
    }
}

/// The result or error for each partition and offset.
pub type UnreadByPosition = BTreeMap<(TopicPartition, i64), Result<UnreadRecords, ErrorCode>>;

/// Sends every request to the connection's own peer.
impl BrokerSender for crate::Connection {
    async fn send_request<R: Request + Sync>(
        &self,
        _broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        self.send_with_max_version(request, version_max).await
    }
}

impl BrokerSender for Client {
    async fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let connection = self.connection(Target::Node(broker)).await?;
        connection.send_with_max_version(request, version_max).await
    }
}

impl Client {
    /// Looks up the end offset and the first unread record for each partition and offset in `offsets`. A failed request to
    /// a leader is not retried.
    pub async fn unread(&self, offsets: &BTreeSet<(TopicPartition, i64)>) -> Result<UnreadByPosition, ClientError> {
        let mut topics: Vec<String> = offsets.iter().map(|(tp, _)| tp.topic.to_string()).collect();
        topics.dedup();
        let mut leader_cache = LeaderCache::default();
        leader_cache.update(&self.metadata(Some(&topics)).await?);
        let locate = |tp: &TopicPartition| {
            Some((
                leader_cache.leader(&tp.topic, tp.partition.0)?.node,
                leader_cache.topic(&tp.topic)?.id,
            ))
        };
        let mut result: UnreadByPosition = offsets
            .iter()
            .map(|offset| (offset.clone(), Err(ErrorCode::LEADER_NOT_AVAILABLE)))
            .collect();
        for (leader, positions) in ReadPosition::by_leader(offsets.iter().map(|(tp, offset)| (tp, *offset)), locate) {
            result.extend(find_unread(self, leader, &positions).await?);
        }
        Ok(result)
    }
}

impl ReadPosition {
    /// Groups positions by leader. `locate` returns the leader and topic ID of a partition. Partitions for which it returns
    /// `None` are omitted.
    pub fn by_leader<'a>(
        offsets: impl Iterator<Item = (&'a TopicPartition, i64)>,
        locate: impl Fn(&TopicPartition) -> Option<(i32, Uuid)>,
    ) -> BTreeMap<i32, BTreeSet<Self>> {
        let mut by_leader: BTreeMap<i32, BTreeSet<Self>> = BTreeMap::new();
        for (partition, offset) in offsets {
            if let Some((leader, topic_id)) = locate(partition) {
                by_leader.entry(leader).or_default().insert(Self {
                    partition: partition.clone(),
                    topic_id,
                    offset,
                });
            }
        }
        by_leader
    }

    fn key(&self) -> (TopicPartition, i64) {
        (self.partition.clone(), self.offset)
    }
}

/// Looks up the unread records at `positions`, whose partitions must all be led by `leader`.
pub async fn find_unread<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    positions: &BTreeSet<ReadPosition>,
) -> Result<UnreadByPosition, ClientError> {
    let partitions: BTreeSet<&TopicPartition> = positions.iter().map(|position| &position.partition).collect();
    let ends = list_at_leader(brokers, leader, &partitions, LATEST_TIMESTAMP, UNCOMMITTED).await?;
    let mut result = UnreadByPosition::new();
    let mut searches = VecDeque::new();
    for position in positions {
        let end = ends.get(&position.partition).copied();
        let end = end.unwrap_or(Err(ErrorCode::UNKNOWN_SERVER_ERROR));
        result.insert(
            position.key(),
            end.map(|end| UnreadRecords {
                end_offset: end,
                first_timestamp: None,
                has_deleted_records: false,
                is_age_unknown: position.offset < end,
            }),
        );
        if let Ok(end) = end
            && position.offset < end
        {
            searches.push_back(Search {
                position,
                end,
                next: position.offset,
                bytes_max: INITIAL_FETCH_BYTES,
                attempts: 0,
                has_deleted_records: false,
            });
        }
    }
    find_timestamps(brokers, leader, searches, &mut result).await?;
    Ok(result)
}

/// Runs the searches, and replaces the entries of those that end in `result`.
async fn find_timestamps<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    mut searches: VecDeque<Search<'_>>,
    result: &mut UnreadByPosition,
) -> Result<(), ClientError> {
    let mut empty_responses = 0;
    while !searches.is_empty() && empty_responses < EMPTY_RESPONSES_MAX {
        let round = take_round(&mut searches);
        let response = brokers.send_request(leader, &build_request(&round), i16::MAX).await?;
        ClientError::check(response.error_code, None)?;
        // A broker returns at least one batch of any size, unless it is waiting for remote storage.
        let is_pending = |search: &Search<'_>| partition_data(&response, search.position).is_some_and(is_empty);
        if round.iter().all(is_pending) {
            empty_responses += 1;
            searches.extend(round);
            continue;
        }
        let mut deleted = Vec::new();
        for mut search in round {
            let step = match partition_data(&response, search.position) {
                Some(data) => search.advance(data),
                None if response.throttle_time_ms > 0 => SearchStep::Done(Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)),
                None => SearchStep::Done(Err(ErrorCode::UNKNOWN_SERVER_ERROR)),
            };
            match step {
                SearchStep::Done(first_timestamp) => {
                    let Search {
                        end,
                        has_deleted_records,
                        ..
                    } = search;
                    let unread = first_timestamp.map(|first_timestamp| UnreadRecords {
                        end_offset: end,
                        first_timestamp,
                        has_deleted_records,
                        is_age_unknown: false,
                    });
                    result.insert(search.position.key(), unread);
                }
                // Put this search first in the next fetch, because a broker returns a batch that exceeds the size limit
                // only for the first partition.
                SearchStep::BatchTooLarge => searches.push_front(search),
                SearchStep::Continue => searches.push_back(search),
                SearchStep::Deleted => deleted.push(search),
            }
        }
        if !deleted.is_empty() {
            skip_to_log_start(brokers, leader, &mut deleted).await?;
            searches.extend(deleted);
        }
    }
    Ok(())
}

fn is_empty(data: &PartitionData) -> bool {
    data.error_code == 0 && data.records.as_ref().is_none_or(|records| records.bytes().is_empty())
}

/// Moves the offset of each search forward to its partition's current log start offset.
async fn skip_to_log_start<B: BrokerSender>(
    brokers: &B,
    leader: i32,
    searches: &mut [Search<'_>],
) -> Result<(), ClientError> {
    let partitions = searches.iter().map(|search| &search.position.partition).collect();
    let starts = list_at_leader(brokers, leader, &partitions, EARLIEST_TIMESTAMP, UNCOMMITTED).await?;
    for search in searches {
        if let Some(Ok(start)) = starts.get(&search.position.partition) {
            search.has_deleted_records |= search.next < *start;
            search.next = search.next.max(*start);
        }
    }
    Ok(())
}

/// A search for the first record at or after an offset.
struct Search<'a> {
    position: &'a ReadPosition,
    end: i64,
    next: i64,
    bytes_max: i32,
    attempts: u32,
    has_deleted_records: bool,
}

enum SearchStep {
    /// The record's timestamp, or `None` if there is no record before the end offset.
    Done(Result<Option<i64>, ErrorCode>),
    BatchTooLarge,
    Continue,
    /// The fetch offset is out of range because the records were deleted.
    Deleted,
}

impl Search<'_> {
    fn advance(&mut self, data: &PartitionData) -> SearchStep {
        self.attempts += 1;
        match ErrorCode(data.error_code) {
            _ if self.attempts > ATTEMPTS_MAX => return SearchStep::Done(Err(ErrorCode::REQUEST_TIMED_OUT)),
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE => return SearchStep::Deleted,
            code => return SearchStep::Done(Err(code)),
        }
        let before = self.next;
        match self.find_first_record(data) {
            Ok(Some(timestamp)) => SearchStep::Done(Ok(Some(timestamp))),
            Ok(None) if self.next >= self.end => SearchStep::Done(Ok(None)),
            Ok(None) if self.next > before => SearchStep::Continue,
            Ok(None) => {
                self.bytes_max = self.bytes_max.saturating_mul(8);
                SearchStep::BatchTooLarge
            }
            Err(()) => SearchStep::Done(Err(ErrorCode::CORRUPT_MESSAGE)),
        }
    }

    /// Returns the timestamp of the first unread record in `data`. The search advances past batches that contain no unread
    /// record.
    fn find_first_record(&mut self, data: &PartitionData) -> Result<Option<i64>, ()> {
        let bytes = fetched_bytes(data);
        for batch in Batches::new(bytes) {
            let batch = batch.map_err(drop)?;
            if batch.last_offset().0 < self.next {
                continue;
            }
            if !batch.is_control()
                && let Some(timestamp) = first_timestamp_in(&batch, self.next)
            {
                return Ok(Some(timestamp));
            }
            self.next = batch.next_offset().0;
        }
        Ok(None)
    }
}

/// Returns the timestamp of the first record at or after `offset` in a batch. Decompression is limited because a broker
/// calls this function whenever its metrics are read. If the batch exceeds the limits, the timestamp is taken from the
/// batch header.
fn first_timestamp_in(batch: &Batch<'_>, offset: i64) -> Option<i64> {
    let result = batch.records(&LIMITS).and_then(|mut records| {
        while let Some(record) = records.next_record()? {
            if record.offset.0 >= offset {
                return Ok(Some(record.timestamp.0));
            }
        }
        Ok(None)
    });
    let is_base_timestamp_of_first_record =
        batch.timestamp_type() == TimestampType::CreateTime && !batch.has_delete_horizon();
    let header_timestamp = if is_base_timestamp_of_first_record {
        batch.base_timestamp()
    } else {
        batch.max_timestamp()
    };
    result.unwrap_or(Some(header_timestamp.0))
}

/// Removes and returns as many searches as fit in one request, at most one per partition.
fn take_round<'a>(searches: &mut VecDeque<Search<'a>>) -> Vec<Search<'a>> {
    let mut round = Vec::new();
    let mut deferred = VecDeque::new();
    let mut requested = BTreeSet::new();
    while let Some(search) = searches.pop_front() {
        if round.len() < PARTITIONS_MAX && requested.insert(&search.position.partition) {
            round.push(search)
        } else {
            deferred.push_back(search)
        }
    }
    *searches = deferred;
    round
}

fn build_request(round: &[Search<'_>]) -> FetchRequest {
    let topics = round.chunk_by(|a, b| a.position.partition.topic == b.position.partition.topic);
    let partition =
        |search: &Search<'_>| fetch_partition(search.position.partition.partition.0, search.next, search.bytes_max);
    let topics = topics.map(|searches| {
        let first = &searches[0].position;
        let partitions = searches.iter().map(partition).collect();
        fetch_topic(&first.partition.topic, first.topic_id, partitions)
    });
    fetch_request(topics.collect(), RESPONSE_BYTES_MAX, None)
}

fn partition_data<'a>(response: &'a FetchResponse, position: &ReadPosition) -> Option<&'a PartitionData> {
    let is_topic = |name: &str, id: Uuid| {
        if name.is_empty() {
            id == position.topic_id
        } else {
            position.partition.topic.as_str() == name
        }
    };
    let topics = response.responses.iter();
    let mut partitions = topics
        .filter(|topic| is_topic(&topic.topic, topic.topic_id))
        .flat_map(|topic| &topic.partitions);
    partitions.find(|data| data.partition_index == position.partition.partition.0)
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
    let partitions: Vec<&TopicPartition> = partitions.iter().copied().collect();
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic);
    let topics = topics.map(|partitions| ListOffsetsTopic {
        name: partitions[0].topic.to_string(),
        partitions: partitions
            .iter()
            .map(|partition| requests::offset_query(partition.partition.0, timestamp))
            .collect(),
        ..ListOffsetsTopic::default()
    });
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation as i8,
        topics: topics.collect(),
        ..ListOffsetsRequest::default()
    };
    let response = brokers.send_request(leader, &request, i16::MAX).await?;
    let mut listed = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let code = ErrorCode(partition.error_code);
            let offset = if code.is_none() {
                Ok(partition.offset)
            } else {
                Err(code)
            };
            listed.insert(TopicPartition::new(&topic.name, partition.partition_index), offset);
        }
    }
    Ok(listed)
}

const UNCOMMITTED: IsolationLevel = IsolationLevel::ReadUncommitted;
const LIMITS: DecompressionLimits = DecompressionLimits {
    bytes_max: 8 << 20,
    ratio_max: 2048,
    bytes_always_allowed: 8 << 20,
    record_bytes_max: 8 << 20,
    zstd_window_log_max: 27,
};
/// The initial fetch size per partition. Most batches are smaller.
const INITIAL_FETCH_BYTES: i32 = 16 << 10;
const RESPONSE_BYTES_MAX: i32 = 4 << 20;
const PARTITIONS_MAX: usize = 200;
/// The maximum number of fetches per search. The search is abandoned at this limit, which a long run of transaction markers
/// can reach.
const ATTEMPTS_MAX: u32 = 20;
/// The number of responses without records after which the remaining searches are abandoned. Each takes the broker's
/// `remote.fetch.max.wait.ms`, so an outage of remote storage would otherwise delay the lag of all partitions.
const EMPTY_RESPONSES_MAX: u32 = 3;
