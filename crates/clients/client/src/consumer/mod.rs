//! A consumer for manually assigned partitions, without a group.
//!
//! One request is in flight per broker. `poll` decompresses a response in portions, and fetches again when all of it has been
//! returned. Fetch sessions are not used. After a leader change, a position is validated before it is fetched (KIP-320).

mod config;
mod fetched_batches;
mod position;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Monotonic, time};
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_protocol::messages::fetch_response::FetchResponse;
use klamm_protocol::messages::offset_for_leader_epoch_response::OffsetForLeaderEpochResponse;
use klamm_records::{Batch, Record, TimestampType};
use klamm_types::{ErrorCode, TopicName, TopicPartition};

use self::fetched_batches::FetchedBatches;
use self::position::{Position, RequestedPositions, validation_request};
use crate::fetch::{fetch_partition, fetch_topic};
use crate::in_flight::InFlight;
use crate::leader_cache::LeaderCache;
use crate::offsets::Visibility;
use crate::offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListedOffsets};
use crate::{Client, ClientError, Target};

pub use config::{ConsumerConfig, IsolationLevel, StartOffset};
pub use fetched_batches::AbortedTransactions;
pub(crate) use position::EpochOffset;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedRecord {
    pub partition: TopicPartition,
    pub offset: i64,
    /// The timestamp in milliseconds, or -1 if there is none.
    pub timestamp: i64,
    pub timestamp_type: TimestampType,
    pub leader_epoch: i32,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// A consumer for manually assigned partitions.
#[derive(Debug)]
pub struct PartitionConsumer {
    client: Client,
    config: ConsumerConfig,
    positions: BTreeMap<TopicPartition, Position>,
    leader_cache: LeaderCache,
    is_metadata_stale: bool,
    requests: InFlight<'static, CompletedRequest>,
    busy_nodes: BTreeSet<i32>,
    /// The batches of the last response that `poll` has not returned yet.
    fetched: VecDeque<FetchedBatches>,
}

struct CompletedRequest {
    node: i32,
    requested: RequestedPositions,
    response: Result<Response, ClientError>,
}

enum Response {
    Fetch(FetchResponse),
    Validation(OffsetForLeaderEpochResponse),
    /// The broker lacks OffsetForLeaderEpoch, so the positions are accepted as they are.
    ValidationUnsupported,
}

impl ConsumedRecord {
    pub(crate) fn new(partition: &TopicPartition, batch: &Batch<'_>, record: &Record<'_>) -> Self {
        let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
        let headers = record
            .headers
            .iter()
            .map(|h| (Bytes::copy_from_slice(h.key), copy(h.value)));
        Self {
            partition: partition.clone(),
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            timestamp_type: batch.timestamp_type(),
            leader_epoch: batch.leader_epoch().0,
            key: copy(record.key),
            value: copy(record.value),
            headers: headers.collect(),
        }
    }
}

impl PartitionConsumer {
    pub fn new(client: Client, config: ConsumerConfig) -> Self {
        Self {
            client,
            config,
            positions: BTreeMap::new(),
            leader_cache: LeaderCache::default(),
            is_metadata_stale: true,
            requests: InFlight::default(),
            busy_nodes: BTreeSet::new(),
            fetched: VecDeque::new(),
        }
    }

    /// Assigns a partition, or moves the position of a partition that is already assigned. The partition's buffered records
    /// are discarded. If a fetch for a different offset is in flight, its response is discarded too.
    pub fn assign(&mut self, partition: TopicPartition, start: StartOffset) {
        self.set_position(partition, Position::new(start, -1));
    }

    /// Like [`Self::assign`], but rewinds if the log was truncated after the offset was consumed.
    pub(crate) fn resume(&mut self, partition: TopicPartition, committed: EpochOffset) {
        self.set_position(
            partition,
            Position::new(StartOffset::At(committed.offset), committed.epoch),
        );
    }

    fn set_position(&mut self, partition: TopicPartition, position: Position) {
        self.fetched.retain(|batches| batches.partition != partition);
        self.positions.insert(partition, position);
        self.is_metadata_stale = true;
    }

    /// Returns the known results of [`Self::position`].
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, i64)> {
        self.positions.keys().filter_map(|tp| Some((tp, self.position(tp)?)))
    }

    pub fn is_assigned(&self, partition: &TopicPartition) -> bool {
        self.positions.contains_key(partition)
    }

    /// Returns the offset after the records that `poll` has returned, or `None` if it is not known yet.
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        self.epoch_offset(partition).map(|position| position.offset)
    }

    pub(crate) fn epoch_offset(&self, partition: &TopicPartition) -> Option<EpochOffset> {
        self.positions.get(partition)?.epoch_offset()
    }

    /// Returns whether partitions are assigned and all of them have reached [`ConsumerConfig::end_offsets`].
    pub fn is_at_end(&self) -> bool {
        !self.positions.is_empty()
            && self
                .positions
                .iter()
                .all(|(tp, position)| self.has_reached_end(tp, position))
    }

    fn has_reached_end(&self, tp: &TopicPartition, position: &Position) -> bool {
        let leader = || self.leader_cache.leader(&tp.topic, tp.partition.0);
        matches!(position.next, StartOffset::At(offset) if offset >= self.config.end_offset(tp))
            && leader().is_some_and(|leader| position.is_valid_in(leader.epoch))
    }

    /// Returns the partition's high watermark from the last fetch response, or -1 if it is not known yet.
    pub fn high_watermark(&self, partition: &TopicPartition) -> i64 {
        self.positions.get(partition).map_or(-1, |p| p.high_watermark)
    }

    /// Returns the buffered records, or waits up to `timeout` for new ones. Returns an empty list on timeout or
    /// at the end offsets.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let deadline = self.client.io().clock.monotonic().plus(timeout);
        self.poll_until(deadline, deadline).await
    }

    /// Waits for records until `deadline`, but lets a lookup of leaders or offsets run until `lookup_deadline`. Unlike a
    /// fetch, an interrupted lookup starts over.
    pub(crate) async fn poll_until(
        &mut self,
        deadline: Monotonic,
        lookup_deadline: Monotonic,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        let clock = self.client.io().clock.clone();
        loop {
            let records = self.read_fetched()?;
            if !records.is_empty() {
                return Ok(records);
            }
            match time::timeout(lookup_deadline.since(clock.monotonic()), self.resolve_positions()).await {
                Err(_) => return Ok(Vec::new()),
                Ok(resolved) => resolved?,
            }
            if self.is_at_end() {
                return Ok(Vec::new());
            }
            self.start_requests();
            match time::timeout(deadline.since(clock.monotonic()), self.requests.next()).await {
                Err(_) => return Ok(Vec::new()),
                Ok(completed) => self.handle_response(completed).await?,
            }
        }
    }

    /// Returns the next portion of the fetched records, and advances the positions past it.
    fn read_fetched(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < POLL_BYTES_MAX
            && records.len() < self.config.poll_records_max
            && let Some(batches) = self.fetched.front_mut()
        {
            let count = records.len();
            let position = self.positions.get_mut(&batches.partition);
            match position.map_or(Ok(None), |position| {
                batches.read_batch(position, &self.config, &mut records)
            }) {
                Ok(Some(size)) => bytes += size,
                Ok(None) => drop(self.fetched.pop_front()),
                Err(error) if count == 0 => {
                    self.fetched.pop_front();
                    return Err(error);
                }
                // The next call reports the corrupt batch, after the records that precede it.
                Err(_) => {
                    records.truncate(count);
                    break;
                }
            }
        }
        Ok(records)
    }

    /// Resolves the leaders and start offsets of all partitions.
    async fn resolve_positions(&mut self) -> Result<(), ClientError> {
        if self.is_metadata_stale {
            let mut topics: Vec<String> = self.positions.keys().map(|tp| tp.topic.to_string()).collect();
            topics.dedup();
            self.leader_cache.update(&self.client.metadata(Some(&topics)).await?);
            self.is_metadata_stale = false;
        }
        // The end is requested before the timestamp, so that a record appended between the two lookups is not skipped.
        let bounds = self
            .list_offsets(|start| match start {
                StartOffset::Earliest => Some(EARLIEST_TIMESTAMP),
                StartOffset::Latest | StartOffset::Time(_) | StartOffset::Age(_) => Some(LATEST_TIMESTAMP),
                StartOffset::At(_) => None,
            })
            .await?;
        let now = self.client.io().clock.wall().0;
        let timestamp = move |start| match start {
            StartOffset::Time(ms) => Some(ms.max(0)),
            StartOffset::Age(age) => Some(i64::try_from(age.as_millis()).map_or(0, |ms| now.saturating_sub(ms).max(0))),
            _ => None,
        };
        let by_time = self.list_offsets(timestamp).await?;
        for (tp, bound) in bounds {
            let (Some(position), Ok(bound)) = (self.positions.get_mut(&tp), bound) else {
                continue;
            };
            let found = match by_time.get(&tp) {
                Some(Ok(found)) if found.offset >= 0 => *found,
                Some(Ok(_)) => bound,
                _ if timestamp(position.next).is_some() => continue,
                _ => bound,
            };
            position.next = StartOffset::At(found.offset.max(0));
            position.epoch = found.leader_epoch;
        }
        Ok(())
    }

    /// Looks up the positions for which `timestamp` returns a value. All errors in the result are retriable.
    async fn list_offsets(
        &mut self,
        timestamp: impl Fn(StartOffset) -> Option<i64>,
    ) -> Result<ListedOffsets, ClientError> {
        let mut timestamps = BTreeMap::new();
        for (tp, position) in &self.positions {
            timestamps.extend(timestamp(position.next).map(|timestamp| (tp.clone(), timestamp)));
        }
        if timestamps.is_empty() {
            return Ok(ListedOffsets::new());
        }
        // Look up the offsets only once, so that a leaderless partition does not block the other partitions. Offsets that
        // are still missing are requested again before the next fetch.
        let missing: Vec<TopicPartition> = timestamps.keys().cloned().collect();
        let mut listed = ListedOffsets::new();
        let lookup = self.client.list_offsets_once(
            &missing,
            &timestamps,
            Visibility::Consumer(self.config.isolation),
            &mut listed,
        );
        match lookup.await {
            Err(error) if !error.is_retriable() => return Err(error),
            // Even after a retriable failure, use the offsets from the brokers that did respond.
            _ => {}
        }
        let fatal = listed
            .values()
            .find_map(|result| result.err().filter(|code| !code.is_retriable()));
        fatal.map_or(Ok(listed), |code| Err(ClientError::from_code(code)))
    }

    /// Sends a request to each broker that has none in flight.
    fn start_requests(&mut self) {
        let now = self.client.io().clock.monotonic();
        let mut validations: BTreeMap<i32, RequestedPositions> = BTreeMap::new();
        let mut fetches: BTreeMap<i32, RequestedPositions> = BTreeMap::new();
        for (tp, position) in &self.positions {
            let (Some(offset), Some(leader)) = (
                position.epoch_offset(),
                self.leader_cache.leader(&tp.topic, tp.partition.0),
            ) else {
                self.is_metadata_stale = true;
                continue;
            };
            let requested = if !position.is_valid_in(leader.epoch) {
                validations.entry(leader.node)
            } else if self.has_reached_end(tp, position) {
                continue;
            } else {
                let follower = position.follower.filter(|(_, expiry)| now < *expiry);
                fetches.entry(follower.map_or(leader.node, |(node, _)| node))
            };
            requested.or_default().insert(tp.clone(), (offset, leader));
        }
        for (node, requested) in validations {
            if self.busy_nodes.insert(node) {
                self.send_validation(node, requested);
            }
        }
        for (node, requested) in fetches {
            if self.busy_nodes.insert(node) {
                self.send_fetch(node, requested);
            }
        }
        if self.requests.is_empty() {
            // No partition can be fetched now. Back off and retry with fresh metadata.
            let mut backoff = self.client.backoff();
            self.requests.push(async move {
                backoff.wait().await;
                CompletedRequest {
                    node: -1,
                    requested: BTreeMap::new(),
                    response: Ok(Response::Fetch(FetchResponse::default())),
                }
            });
        }
    }

    fn send_validation(&mut self, node: i32, requested: RequestedPositions) {
        let request = validation_request(&requested);
        let client = self.client.clone();
        self.requests.push(async move {
            let response = match client.send_once(Target::Node(node), &request).await {
                Err(ClientError::UnsupportedVersion { .. }) => Ok(Response::ValidationUnsupported),
                response => response.map(Response::Validation),
            };
            CompletedRequest {
                node,
                requested,
                response,
            }
        });
    }

    fn send_fetch(&mut self, node: i32, requested: RequestedPositions) {
        let mut topics: BTreeMap<TopicName, Vec<FetchPartition>> = BTreeMap::new();
        for (tp, (position, leader)) in &requested {
            topics.entry(tp.topic.clone()).or_default().push(FetchPartition {
                current_leader_epoch: leader.epoch,
                ..fetch_partition(tp.partition.0, position.offset, self.config.partition_bytes_max)
            });
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            let topic_id = self.leader_cache.topic(&name).map(|t| t.id).unwrap_or_default();
            fetch_topic(&name, topic_id, partitions)
        });
        let request = FetchRequest {
            max_wait_ms: i32::try_from(self.config.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.config.bytes_min,
            max_bytes: self.config.bytes_max,
            isolation_level: self.config.isolation as i8,
            topics: topics.collect(),
            rack_id: self.config.rack.clone().unwrap_or_default(),
            ..FetchRequest::default()
        };
        let client = self.client.clone();
        let wait = self.config.wait;
        self.requests.push(async move {
            let response = async {
                let connection = client.connection(Target::Node(node)).await?;
                connection.send_with_extra_timeout(&request, wait).await
            };
            CompletedRequest {
                node,
                requested,
                response: response.await.map(Response::Fetch),
            }
        });
    }

    async fn handle_response(&mut self, completed: CompletedRequest) -> Result<(), ClientError> {
        let CompletedRequest {
            node,
            mut requested,
            response,
        } = completed;
        self.busy_nodes.remove(&node);
        // After a seek, a response for the old position must neither deliver records nor change the new position.
        requested.retain(|tp, (position, _)| self.epoch_offset(tp) == Some(*position));
        let handled = response.and_then(|response| match response {
            Response::Fetch(response) => self.handle_fetch(node, &requested, response),
            Response::Validation(response) => self.handle_validation(&requested, &response),
            Response::ValidationUnsupported => {
                for (tp, (_, leader)) in &requested {
                    self.positions
                        .entry(tp.clone())
                        .and_modify(|position| position.validated_epoch = leader.epoch);
                }
                Ok(())
            }
        });
        if !handled.as_ref().is_err_and(ClientError::is_retriable) {
            return handled;
        }
        for position in self.positions.values_mut() {
            position.follower.take_if(|(follower, _)| *follower == node);
        }
        self.is_metadata_stale = true;
        self.client.backoff().wait().await;
        Ok(())
    }

    fn handle_validation(
        &mut self,
        requested: &RequestedPositions,
        response: &OffsetForLeaderEpochResponse,
    ) -> Result<(), ClientError> {
        let mut result = Ok(());
        for topic in &response.topics {
            for end in &topic.partitions {
                let tp = TopicPartition::new(&topic.topic, end.partition);
                let (Some(position), Some((consumed, leader))) = (self.positions.get_mut(&tp), requested.get(&tp))
                else {
                    continue;
                };
                match ErrorCode(end.error_code) {
                    ErrorCode::NONE => {}
                    code if code.is_retriable() => {
                        result = Err(ClientError::from_code(code));
                        continue;
                    }
                    code => return Err(ClientError::from_code(code)),
                }
                if end.end_offset < consumed.offset {
                    if self.config.forbids_reset {
                        return Err(ClientError::Truncated {
                            partition: tp.to_string(),
                            offset: consumed.offset,
                        });
                    }
                    // As in Java, the reset policy applies only if the leader does not know the epoch at all.
                    let next = if end.end_offset < 0 {
                        self.config.reset
                    } else {
                        StartOffset::At(end.end_offset)
                    };
                    *position = Position::new(next, end.leader_epoch);
                }
                position.validated_epoch = leader.epoch;
            }
        }
        result
    }

    fn handle_fetch(
        &mut self,
        node: i32,
        requested: &RequestedPositions,
        response: FetchResponse,
    ) -> Result<(), ClientError> {
        ClientError::check(response.error_code, None)?;
        // The lower limit leaves time for a fetch between two redirections.
        let follower_expiry = self
            .client
            .io()
            .clock
            .monotonic()
            .plus(self.config.metadata_age_max.max(Duration::from_secs(1)));
        let mut result = Ok(());
        for topic in response.responses {
            let name = if topic.topic.is_empty() {
                self.leader_cache
                    .topic_name(topic.topic_id)
                    .unwrap_or_default()
                    .to_owned()
            } else {
                topic.topic
            };
            for data in topic.partitions {
                let tp = TopicPartition::new(&name, data.partition_index);
                let (Some(position), Some((_, leader))) = (self.positions.get_mut(&tp), requested.get(&tp)) else {
                    continue;
                };
                match ErrorCode(data.error_code) {
                    ErrorCode::NONE => {
                        position.high_watermark = data.high_watermark;
                        position.validated_epoch = leader.epoch;
                        if data.preferred_read_replica >= 0 {
                            position.follower = Some((data.preferred_read_replica, follower_expiry));
                        }
                        self.fetched
                            .push_back(FetchedBatches::new(tp, data, self.config.isolation));
                    }
                    // A follower can lag, so only the leader decides that an offset is out of range.
                    ErrorCode::OFFSET_OUT_OF_RANGE if node != leader.node => position.follower = None,
                    ErrorCode::OFFSET_OUT_OF_RANGE if !self.config.forbids_reset => {
                        *position = Position::new(self.config.reset, -1)
                    }
                    code if code.is_retriable() => result = Err(ClientError::from_code(code)),
                    code => return Err(ClientError::from_code(code)),
                }
            }
        }
        result
    }
}

/// The memory of the records at which `poll` stops decompressing further batches.
const POLL_BYTES_MAX: usize = 1 << 20;
