//! Looks up offsets (earliest, latest or by timestamp) by sending ListOffsets to each partition's leader.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_types::{ErrorCode, TopicPartition};

use crate::leader_cache::LeaderCache;
use crate::{Client, ClientError, IsolationLevel, Target};

/// The special ListOffsets timestamps for the latest and the earliest offset.
pub const LATEST_TIMESTAMP: i64 = -1;
pub const EARLIEST_TIMESTAMP: i64 = -2;

/// The result of an offset lookup. `offset` is -1 if no record matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    pub offset: i64,
    pub timestamp: i64,
    pub leader_epoch: i32,
}

/// The result or error for each partition.
pub type ListedOffsets = BTreeMap<TopicPartition, Result<ListedOffset, ErrorCode>>;

/// The part of a log that a lookup covers.
#[derive(Clone, Copy)]
pub(crate) enum Visibility {
    Consumer(IsolationLevel),
    /// The whole log, including the records above the high watermark.
    Replica,
}

impl Client {
    /// Looks up an offset for each partition, by timestamp or by one of the special timestamps. Retriable partition
    /// errors are retried with fresh metadata until the call times out.
    pub async fn list_offsets(
        &self,
        timestamps: &BTreeMap<TopicPartition, i64>,
        isolation: IsolationLevel,
    ) -> Result<ListedOffsets, ClientError> {
        self.list_offsets_waiting(timestamps, Visibility::Consumer(isolation), self.config().call_timeout)
            .await
    }

    /// Like [`Self::list_offsets`], but waits only briefly for a partition that has no leader or does not exist. The result
    /// of such a partition is its error code.
    pub async fn list_available_offsets(
        &self,
        timestamps: &BTreeMap<TopicPartition, i64>,
        isolation: IsolationLevel,
    ) -> Result<ListedOffsets, ClientError> {
        self.list_offsets_waiting(timestamps, Visibility::Consumer(isolation), LEADER_WAIT)
            .await
    }

    /// Like [`Self::list_available_offsets`], for the leaders' log end offsets.
    pub async fn list_log_end_offsets(&self, partitions: &[TopicPartition]) -> Result<ListedOffsets, ClientError> {
        let timestamps = partitions
            .iter()
            .map(|partition| (partition.clone(), LATEST_TIMESTAMP))
            .collect();
        self.list_offsets_waiting(&timestamps, Visibility::Replica, LEADER_WAIT)
            .await
    }

    /// Looks up offsets, and waits up to `leader_wait` for partitions that have no leader in the metadata.
    async fn list_offsets_waiting(
        &self,
        timestamps: &BTreeMap<TopicPartition, i64>,
        visibility: Visibility,
        leader_wait: Duration,
    ) -> Result<ListedOffsets, ClientError> {
        let clock = self.io().clock.clone();
        let deadline = clock.monotonic().plus(self.config().call_timeout);
        let leader_deadline = clock.monotonic().plus(leader_wait);
        let mut backoff = self.backoff();
        let mut listed = ListedOffsets::new();
        let mut missing: Vec<TopicPartition> = timestamps.keys().cloned().collect();
        while !missing.is_empty() {
            let outcome = self
                .list_offsets_once(&missing, timestamps, visibility, &mut listed)
                .await;
            let now = clock.monotonic();
            missing.retain(|tp| match listed.get(tp) {
                None => true,
                Some(Ok(_)) => false,
                Some(Err(ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => {
                    now < leader_deadline.min(deadline)
                }
                Some(Err(code)) => code.is_retriable() && now < deadline,
            });
            match outcome {
                Err(error) if !error.is_retriable() || (now >= deadline && !missing.is_empty()) => return Err(error),
                _ if missing.is_empty() || now >= deadline => break,
                _ => backoff.wait().await,
            }
        }
        Ok(listed)
    }

    /// Like [`Self::list_offsets`], without retries.
    pub(crate) async fn list_offsets_once(
        &self,
        missing: &[TopicPartition],
        timestamps: &BTreeMap<TopicPartition, i64>,
        visibility: Visibility,
        listed: &mut ListedOffsets,
    ) -> Result<(), ClientError> {
        let (replica_id, isolation) = match visibility {
            Visibility::Consumer(isolation) => (-1, isolation),
            Visibility::Replica => (DEBUGGING_REPLICA_ID, IsolationLevel::ReadUncommitted),
        };
        let mut names: Vec<String> = missing.iter().map(|tp| tp.topic.to_string()).collect();
        names.dedup();
        let mut leader_cache = LeaderCache::default();
        leader_cache.update(&self.metadata(Some(&names)).await?);
        let mut by_node: BTreeMap<i32, BTreeMap<String, Vec<ListOffsetsPartition>>> = BTreeMap::new();
        for tp in missing {
            let Some(leader) = leader_cache.leader(&tp.topic, tp.partition.0) else {
                listed.insert(tp.clone(), Err(leader_cache.missing_leader_error(&tp.topic)));
                continue;
            };
            by_node
                .entry(leader.node)
                .or_default()
                .entry(tp.topic.to_string())
                .or_default()
                .push(ListOffsetsPartition {
                    partition_index: tp.partition.0,
                    current_leader_epoch: leader.epoch,
                    timestamp: timestamps.get(tp).copied().unwrap_or(LATEST_TIMESTAMP),
                    ..ListOffsetsPartition::default()
                });
        }
        for (node, topics) in by_node {
            let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopic {
                name,
                partitions,
                ..ListOffsetsTopic::default()
            });
            let request = ListOffsetsRequest {
                replica_id,
                isolation_level: isolation as i8,
                topics: topics.collect(),
                timeout_ms: i32::try_from(self.config().connection.request_timeout.as_millis()).unwrap_or(i32::MAX),
                ..ListOffsetsRequest::default()
            };
            let response = self.send_once(Target::Node(node), &request).await?;
            for topic in response.topics {
                for partition in topic.partitions {
                    let tp = TopicPartition::new(&topic.name, partition.partition_index);
                    let offset = ListedOffset {
                        offset: partition.offset,
                        timestamp: partition.timestamp,
                        leader_epoch: partition.leader_epoch,
                    };
                    let code = ErrorCode(partition.error_code);
                    listed.insert(tp, if code.is_none() { Ok(offset) } else { Err(code) });
                }
            }
        }
        Ok(())
    }
}

/// The time that [`Client::list_available_offsets`] waits for a leader. It covers an election and the propagation of a new
/// topic to all brokers.
const LEADER_WAIT: Duration = Duration::from_secs(1);
/// `ListOffsetsRequest.DEBUGGING_REPLICA_ID`, which needs only a consumer's permissions.
const DEBUGGING_REPLICA_ID: i32 = -2;
