//! Identifies the log of a partition by one recent record.
//!
//! A topic keeps its ID when it loses records, producers choose their timestamps, and a rollback to an offline backup reuses leader
//! epochs. A log counts as the exported one only up to a record whose offset, timestamp, leader epoch and checksum are all
//! unchanged. An export of an earlier release, or by a client that may not read records, has no checksums.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use klamm_client::{
    Admin, Client, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, ListedOffset, PartitionClient, fetched_bytes,
};
use klamm_protocol::messages::MetadataResponse;
use klamm_records::{Batch, DecompressionLimits};
use klamm_types::{ErrorCode, TopicPartition};
use serde::{Deserialize, Serialize};

use super::file::Backup;
use super::inventory::list_offsets;

/// A record whose timestamp exceeds all earlier ones in its partition, so that a lookup by that timestamp finds it again.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fingerprint {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) leader_epoch: i32,
    /// The offset up to which this log was in the bucket. The record itself is often too recent for a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) uploaded_end: Option<i64>,
    /// The CRC-32C of the record's key and value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) checksum: Option<u32>,
}

/// The checksum of one record in each partition, or `None` if the partition no longer has that record.
pub(super) type Checksums = BTreeMap<TopicPartition, Result<Option<u32>, ClientError>>;

impl Fingerprint {
    pub(super) fn topic_partition(&self) -> TopicPartition {
        TopicPartition::new(&self.topic, self.partition)
    }

    /// Returns whether `found` has this offset and timestamp. A restore from the bucket keeps both, but not the leader epoch.
    pub(super) fn has_position_of(&self, found: &ListedOffset) -> bool {
        (self.offset, self.timestamp) == (found.offset, found.timestamp)
    }
}

/// Adds a fingerprint for each partition that a group has read. An unavailable partition does not prevent the backup.
pub(super) async fn export(admin: &Admin, backup: &mut Backup) {
    let mut pending = BTreeSet::new();
    for entry in &backup.offsets {
        let consumed = entry.partitions.iter().filter(|(_, offset)| **offset > 0);
        pending.extend(consumed.map(|(index, _)| TopicPartition::new(&entry.topic, *index)));
    }
    let now = admin.client.io().clock.wall().0;
    let mut unavailable = 0_usize;
    let uploaded_ends = read_uploaded_ends(admin, &pending).await;
    // The first lookup finds no record in a busy partition, whose newest one is above the high watermark.
    for timestamp in [MAX_TIMESTAMP, now, (now - REPLICATION_LAG_MS).max(0)] {
        let listed = list_offsets(admin, &pending, timestamp).await.unwrap_or_default();
        pending.retain(|partition| {
            match listed.get(partition) {
                Some(Ok(found)) if found.offset < 0 || found.timestamp < 0 => return true,
                Some(Ok(found)) => backup.fingerprints.push(Fingerprint {
                    topic: partition.topic.to_string(),
                    partition: partition.partition.0,
                    offset: found.offset,
                    timestamp: found.timestamp,
                    leader_epoch: found.leader_epoch,
                    uploaded_end: uploaded_ends.get(partition).copied(),
                    checksum: None,
                }),
                Some(Err(_)) | None => unavailable += 1,
            }
            false
        });
    }
    backup
        .fingerprints
        .sort_by_key(|entry| (entry.topic.clone(), entry.partition));
    if unavailable > 0 {
        backup.not_exported.push(format!(
            "the fingerprints of unavailable partitions ({unavailable}), which verify their group offsets"
        ));
    }
    add_checksums(admin, backup).await;
}

async fn add_checksums(admin: &Admin, backup: &mut Backup) {
    let mut checksums = read_checksums(admin, backup.fingerprints.iter().collect()).await;
    let mut unreadable = 0_usize;
    for fingerprint in &mut backup.fingerprints {
        match checksums.remove(&fingerprint.topic_partition()) {
            Some(Ok(checksum)) => fingerprint.checksum = checksum,
            Some(Err(_)) | None => unreadable += 1,
        }
    }
    if unreadable > 0 {
        backup.not_exported.push(format!(
            "the checksums of fingerprints ({unreadable}), which detect a rewritten log and need Read on their topics"
        ));
    }
}

/// Reads the records at the offsets of the fingerprints.
pub(super) async fn read_checksums(admin: &Admin, fingerprints: Vec<&Fingerprint>) -> Checksums {
    let client = &admin.client;
    let mut checksums = Checksums::new();
    for chunk in fingerprints.chunks(CONCURRENT_FETCHES_MAX) {
        let mut pending = chunk.to_vec();
        let mut retry = client.retry();
        loop {
            let results = fetch_checksums(client, &pending).await;
            let mut errors = results.values().filter_map(|result| result.as_ref().err());
            let transient = errors.find(|error| error.is_retriable()).cloned();
            pending.retain(
                |entry| matches!(results.get(&entry.topic_partition()), Some(Err(error)) if error.is_retriable()),
            );
            checksums.extend(results);
            let Some(error) = transient else { break };
            if retry.backoff_after(error).await.is_err() {
                // An outage must not cost one timeout for each chunk.
                return checksums;
            }
        }
    }
    checksums
}

async fn fetch_checksums(client: &Client, fingerprints: &[&Fingerprint]) -> Checksums {
    let names = BTreeSet::from_iter(fingerprints.iter().map(|entry| entry.topic.clone()));
    let metadata = client.metadata(Some(&Vec::from_iter(names))).await;
    let mut fetches = Vec::new();
    for fingerprint in fingerprints {
        fetches.push(fetch_checksum(client, metadata.as_ref(), fingerprint));
    }
    let partitions = fingerprints.iter().map(|entry| entry.topic_partition());
    let results = join_all(fetches).await;
    partitions.zip(results).collect()
}

async fn fetch_checksum(
    client: &Client,
    metadata: Result<&MetadataResponse, &ClientError>,
    fingerprint: &Fingerprint,
) -> Result<Option<u32>, ClientError> {
    let topics = &metadata.map_err(Clone::clone)?.topics;
    let topic = topics
        .iter()
        .find(|topic| topic.name.as_ref() == Some(&fingerprint.topic));
    let topic = topic.ok_or(ClientError::from_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;
    ClientError::check(topic.error_code, None)?;
    let leader = topic
        .partitions
        .iter()
        .find(|partition| partition.partition_index == fingerprint.partition && partition.leader_id >= 0)
        .ok_or(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE))?;
    let partition = PartitionClient {
        brokers: client,
        leader: leader.leader_id,
        topic: &fingerprint.topic,
        topic_id: topic.topic_id,
        partition: fingerprint.partition,
    };
    let data = match partition
        .fetch(fingerprint.offset, 1, IsolationLevel::ReadUncommitted)
        .await
    {
        Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => return Ok(None),
        fetched => fetched?,
    };
    // A new leader's high watermark can lag, and a broker returns no records while it throttles the client.
    if fetched_bytes(&data).is_empty() {
        return Err(ClientError::from_code(ErrorCode::OFFSET_NOT_AVAILABLE));
    }
    Ok(compute_checksum(fetched_bytes(&data), fingerprint.offset))
}

/// Returns the checksum of the record at `offset` in the first batch. The batch's own checksum would change with compaction.
fn compute_checksum(batches: &[u8], offset: i64) -> Option<u32> {
    let batch = Batch::parse(batches).ok()??;
    let mut records = batch.records(&DecompressionLimits::default()).ok()?;
    while let Some(record) = records.next_record().ok()? {
        if record.offset.0 == offset {
            let content = [record.key.unwrap_or_default(), record.value.unwrap_or_default()].concat();
            return Some(crc_fast::crc32_iscsi(&content));
        }
    }
    None
}

/// Returns the offset up to which each partition is known to be in the bucket.
async fn read_uploaded_ends(admin: &Admin, partitions: &BTreeSet<TopicPartition>) -> BTreeMap<TopicPartition, i64> {
    let mut ends = BTreeMap::new();
    let mut unknown = BTreeSet::new();
    let uploads = list_offsets(admin, partitions, LATEST_TIERED_TIMESTAMP).await;
    for (partition, last) in uploads.unwrap_or_default() {
        let Ok(last) = last else { continue };
        if last.offset >= 0 {
            ends.insert(partition, last.offset.saturating_add(1));
        } else {
            unknown.insert(partition);
        }
    }
    // A restarted leader reports no upload until it has loaded the remote metadata, but the records below its local start are
    // in the bucket. The log start is read last, so that a concurrent deletion is not taken for an upload.
    let local_starts = list_offsets(admin, &unknown, EARLIEST_LOCAL_TIMESTAMP).await;
    let starts = list_offsets(admin, &unknown, EARLIEST_TIMESTAMP)
        .await
        .unwrap_or_default();
    for (partition, local_start) in local_starts.unwrap_or_default() {
        if let (Ok(local_start), Some(Ok(start))) = (local_start, starts.get(&partition))
            && local_start.offset > start.offset
        {
            ends.insert(partition, local_start.offset);
        }
    }
    ends
}

/// The ListOffsets timestamp that selects the record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The ListOffsets timestamp that selects the first record on the leader's disk (KIP-405).
const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// The ListOffsets timestamp that selects the last record in remote storage (KIP-1005).
const LATEST_TIERED_TIMESTAMP: i64 = -5;
/// The age at which a record is usually below the high watermark.
const REPLICATION_LAG_MS: i64 = 5000;
/// Each fetch returns one batch, so this also limits the memory.
const CONCURRENT_FETCHES_MAX: usize = 64;
