//! Identifies the log of a partition by one recent record.
//!
//! A topic keeps its ID when it loses records, producers choose their timestamps, and a rollback to an offline backup reuses leader
//! epochs. A log counts as the exported one only up to a record whose offset, timestamp and leader epoch are all unchanged.
//! ListOffsets returns these, so an export needs no permission to read records.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, EARLIEST_TIMESTAMP, ListedOffset};
use klamm_types::TopicPartition;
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
}

impl Fingerprint {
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
