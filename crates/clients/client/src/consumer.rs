//! A consumer for manually assigned partitions, without a group.
//!
//! One Fetch is in flight per leader. Its records are decompressed on arrival and returned by `poll`. Fetch sessions
//! are not used, because this consumer handles few partitions and requests. With read_committed, aborted transactions
//! are filtered as in KIP-98, using the response's list of aborted transactions and the markers in the data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Monotonic, time};
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_records::{Batch, Batches, DecompressionLimits, Record, TimestampType};
use klamm_types::{ErrorCode, TopicName, TopicPartition};

use crate::fetch::{fetch_partition, fetch_topic};
use crate::in_flight::InFlight;
use crate::leader_cache::LeaderCache;
use crate::offsets::Visibility;
use crate::offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListedOffsets};
use crate::{Client, ClientError, Target};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    ReadUncommitted = 0,
    ReadCommitted = 1,
}

/// The position to start from, or to reset to when the position is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOffset {
    Earliest,
    Latest,
    At(i64),
}

#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    pub isolation: IsolationLevel,
    /// The maximum time that the broker delays a fetch response until `bytes_min` bytes are available.
    pub wait: Duration,
    pub bytes_min: i32,
    pub bytes_max: i32,
    pub partition_bytes_max: i32,
    /// The position that the consumer resets to when its current position is out of range.
    pub reset: StartOffset,
    /// Whether a position that is missing or out of range is an error instead of being reset (`auto.offset.reset=none`).
    pub forbids_reset: bool,
}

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
    fetches: InFlight<'static, CompletedFetch>,
    busy_nodes: BTreeSet<i32>,
    ready: VecDeque<ConsumedRecord>,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    next: StartOffset,
    high_watermark: i64,
}

#[derive(Debug)]
struct CompletedFetch {
    node: i32,
    /// The offset that was requested for each partition.
    fetch_offsets: BTreeMap<TopicPartition, i64>,
    response: Result<FetchResponse, ClientError>,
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

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            isolation: IsolationLevel::ReadUncommitted,
            wait: Duration::from_millis(500),
            bytes_min: 1,
            bytes_max: 50 << 20,
            partition_bytes_max: 1 << 20,
            reset: StartOffset::Latest,
            forbids_reset: false,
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
            fetches: InFlight::default(),
            busy_nodes: BTreeSet::new(),
            ready: VecDeque::new(),
        }
    }

    /// Assigns a partition, or moves the position of a partition that is already assigned. The partition's buffered records
    /// are discarded. If a fetch for a different offset is in flight, its response is discarded too.
    pub fn assign(&mut self, partition: TopicPartition, start: StartOffset) {
        self.ready.retain(|record| record.partition != partition);
        self.positions.insert(
            partition,
            Position {
                next: start,
                high_watermark: -1,
            },
        );
        self.is_metadata_stale = true;
    }

    pub fn is_assigned(&self, partition: &TopicPartition) -> bool {
        self.positions.contains_key(partition)
    }

    /// Returns the offset of the next fetch, or `None` if it is not known yet.
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        match self.positions.get(partition)?.next {
            StartOffset::At(offset) => Some(offset),
            _ => None,
        }
    }

    /// Returns the partition's high watermark from the last fetch response, or -1 if it is not known yet.
    pub fn high_watermark(&self, partition: &TopicPartition) -> i64 {
        self.positions.get(partition).map_or(-1, |p| p.high_watermark)
    }

    /// Returns the buffered records, or waits up to `timeout` for new ones. Returns an empty list on timeout.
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
            if !self.ready.is_empty() {
                return Ok(self.ready.drain(..).collect());
            }
            match time::timeout(lookup_deadline.since(clock.monotonic()), self.resolve_positions()).await {
                Err(_) => return Ok(Vec::new()),
                Ok(resolved) => resolved?,
            }
            self.start_fetches();
            match time::timeout(deadline.since(clock.monotonic()), self.fetches.next()).await {
                Err(_) => return Ok(Vec::new()),
                Ok(completed) => self.handle_fetch_response(completed).await?,
            }
        }
    }

    /// Resolves the leaders and start offsets of all partitions.
    async fn resolve_positions(&mut self) -> Result<(), ClientError> {
        if self.is_metadata_stale {
            let mut topics: Vec<String> = self.positions.keys().map(|tp| tp.topic.to_string()).collect();
            topics.dedup();
            self.leader_cache.update(&self.client.metadata(Some(&topics)).await?);
            self.is_metadata_stale = false;
        }
        let timestamp = |position: &Position| match position.next {
            StartOffset::Earliest => Some(EARLIEST_TIMESTAMP),
            StartOffset::Latest => Some(LATEST_TIMESTAMP),
            StartOffset::At(_) => None,
        };
        let timestamps: BTreeMap<TopicPartition, i64> = self
            .positions
            .iter()
            .filter_map(|(tp, position)| Some((tp.clone(), timestamp(position)?)))
            .collect();
        if timestamps.is_empty() {
            return Ok(());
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
        for (tp, result) in listed {
            match result {
                Ok(found) => {
                    if let Some(position) = self.positions.get_mut(&tp) {
                        position.next = StartOffset::At(found.offset.max(0));
                    }
                }
                Err(code) if code.is_retriable() => {}
                Err(code) => return Err(ClientError::Code { code, message: None }),
            }
        }
        Ok(())
    }

    /// Sends a Fetch request to each leader that has no fetch in flight.
    fn start_fetches(&mut self) {
        let mut by_node: BTreeMap<i32, BTreeMap<TopicName, Vec<FetchPartition>>> = BTreeMap::new();
        for (tp, position) in &self.positions {
            let (StartOffset::At(offset), Some(leader)) =
                (position.next, self.leader_cache.leader(&tp.topic, tp.partition.0))
            else {
                self.is_metadata_stale = true;
                continue;
            };
            if self.busy_nodes.contains(&leader.node) {
                continue;
            }
            by_node
                .entry(leader.node)
                .or_default()
                .entry(tp.topic.clone())
                .or_default()
                .push(FetchPartition {
                    current_leader_epoch: leader.epoch,
                    ..fetch_partition(tp.partition.0, offset, self.config.partition_bytes_max)
                });
        }
        for (node, topics) in by_node {
            self.send_fetch(node, topics);
        }
        if self.fetches.is_empty() {
            // No partition can be fetched now. Back off and retry with fresh metadata.
            let mut backoff = self.client.backoff();
            self.fetches.push(async move {
                backoff.wait().await;
                CompletedFetch {
                    node: -1,
                    fetch_offsets: BTreeMap::new(),
                    response: Ok(FetchResponse::default()),
                }
            });
        }
    }

    fn send_fetch(&mut self, node: i32, topics: BTreeMap<TopicName, Vec<FetchPartition>>) {
        let mut fetch_offsets = BTreeMap::new();
        for (topic, partitions) in &topics {
            let offset = |p: &FetchPartition| (TopicPartition::new(topic, p.partition), p.fetch_offset);
            fetch_offsets.extend(partitions.iter().map(offset));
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
            ..FetchRequest::default()
        };
        let client = self.client.clone();
        let wait = self.config.wait;
        self.busy_nodes.insert(node);
        self.fetches.push(async move {
            let response = async {
                let connection = client.connection(Target::Node(node)).await?;
                connection.send_with_extra_timeout(&request, wait).await
            };
            CompletedFetch {
                node,
                fetch_offsets,
                response: response.await,
            }
        });
    }

    async fn handle_fetch_response(&mut self, completed: CompletedFetch) -> Result<(), ClientError> {
        self.busy_nodes.remove(&completed.node);
        let response = match completed.response {
            Ok(response) => response,
            Err(error) if error.is_retriable() => return self.backoff_and_refresh().await,
            Err(error) => return Err(error),
        };
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => {}
            code if code.is_retriable() => return self.backoff_and_refresh().await,
            code => return Err(ClientError::Code { code, message: None }),
        }
        let mut has_retriable_error = false;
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
                // After a seek, a response for the old position must neither deliver records nor change the new position.
                let fetch_position = completed.fetch_offsets.get(&tp).copied().map(StartOffset::At);
                let position = self.positions.get_mut(&tp);
                let Some(position) = position.filter(|position| Some(position.next) == fetch_position) else {
                    continue;
                };
                match ErrorCode(data.error_code) {
                    ErrorCode::NONE => {
                        position.high_watermark = data.high_watermark;
                        read_partition(&tp, position, &data, self.config.isolation, &mut self.ready)?;
                    }
                    ErrorCode::OFFSET_OUT_OF_RANGE if !self.config.forbids_reset => position.next = self.config.reset,
                    code if code.is_retriable() => has_retriable_error = true,
                    code => return Err(ClientError::Code { code, message: None }),
                }
            }
        }
        if has_retriable_error {
            self.backoff_and_refresh().await
        } else {
            Ok(())
        }
    }

    /// Marks the metadata as stale and backs off.
    async fn backoff_and_refresh(&mut self) -> Result<(), ClientError> {
        self.is_metadata_stale = true;
        self.client.backoff().wait().await;
        Ok(())
    }
}

/// Appends the records that are visible at this isolation level to `ready`, and advances the position past the data.
fn read_partition(
    tp: &TopicPartition,
    position: &mut Position,
    data: &PartitionData,
    isolation: IsolationLevel,
    ready: &mut VecDeque<ConsumedRecord>,
) -> Result<(), ClientError> {
    let (StartOffset::At(mut next), Some(records)) = (position.next, &data.records) else {
        return Ok(());
    };
    let corrupt = |reason: String| ClientError::Records {
        topic: tp.topic.to_string(),
        partition: tp.partition.0,
        reason,
    };
    let mut aborted = AbortedTransactions::new(data, isolation);
    for batch in Batches::new(records.bytes()) {
        let batch = batch.map_err(|e| corrupt(e.to_string()))?;
        if batch.last_offset().0 < next {
            continue;
        }
        batch.verify_crc().map_err(|e| corrupt(e.to_string()))?;
        if !aborted.should_skip(&batch) && !batch.is_control() {
            let mut records = batch
                .records(&DecompressionLimits::default())
                .map_err(|e| corrupt(e.to_string()))?;
            while let Some(record) = records.next_record().map_err(|e| corrupt(e.to_string()))? {
                if record.offset.0 < next {
                    continue;
                }
                ready.push_back(ConsumedRecord::new(tp, &batch, &record));
            }
        }
        next = batch.next_offset().0;
    }
    position.next = StartOffset::At(next);
    Ok(())
}

/// The aborted transactions in one partition's fetch data, which a read_committed consumer must skip.
pub struct AbortedTransactions {
    /// The first offset and producer ID of each aborted transaction that the consumer has not reached yet, sorted by
    /// offset.
    pending: VecDeque<(i64, i64)>,
    producers: BTreeSet<i64>,
}

impl AbortedTransactions {
    pub fn new(data: &PartitionData, isolation: IsolationLevel) -> Self {
        let mut pending: Vec<(i64, i64)> = match (isolation, &data.aborted_transactions) {
            (IsolationLevel::ReadCommitted, Some(aborted)) => {
                aborted.iter().map(|a| (a.first_offset, a.producer_id)).collect()
            }
            _ => Vec::new(),
        };
        pending.sort_unstable();
        Self {
            pending: pending.into(),
            producers: BTreeSet::new(),
        }
    }

    /// Returns whether the batch is a control batch or belongs to an aborted transaction. Must be called for every
    /// batch, in order.
    pub fn should_skip(&mut self, batch: &Batch<'_>) -> bool {
        while let Some((_, producer)) = self.pending.pop_front_if(|(first, _)| *first <= batch.last_offset().0) {
            self.producers.insert(producer);
        }
        let producer = batch.producer_id().0;
        if batch.is_control() {
            if is_abort_marker(batch) {
                self.producers.remove(&producer);
            }
            return true;
        }
        batch.is_transactional() && self.producers.contains(&producer)
    }
}

/// Returns whether a control batch is an abort marker. Its key is a 16-bit version and a 16-bit type, and type 0 means abort.
fn is_abort_marker(batch: &Batch<'_>) -> bool {
    let records = batch.records(&DecompressionLimits::default());
    let Ok(mut records) = records else { return false };
    matches!(records.next_record(), Ok(Some(record)) if matches!(record.key, Some([_, _, 0, 0, ..])))
}
