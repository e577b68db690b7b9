//! The records of the compacted topic `__klamm_mirror`. Keys and values are JSON, and unknown fields are ignored.
//!
//! Each source epoch, gap, failure and attempt to promote has its own key, so a delayed write cannot replace a later one.
//! Times are milliseconds since the Unix epoch.

use bytes::Bytes;
use klamm_types::Uuid;
use serde::{Deserialize, Serialize};

use crate::definition::MirrorId;
use crate::status::Check;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: RecordKey,
    /// The JSON value, or `None` for a tombstone.
    pub value: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordKey {
    /// The first copied offset of this leader epoch of the source.
    SourceEpoch(PartitionKey, i32),
    Progress(PartitionKey),
    /// The failure in this revision of the topic's entry.
    Failure(PartitionKey, u32),
    /// The gap that starts at this offset.
    Gap(PartitionKey, i64),
    /// The offset up to which gaps no longer make the mirror unhealthy.
    AcknowledgedGaps(PartitionKey),
    /// The source may have compacted offsets before they were copied.
    Holes(PartitionKey),
    /// One of the holes may have been the marker of a copied transaction.
    MarkerHole(PartitionKey),
    Cutover(PartitionKey),
    /// The [`CutoverPoint`] of the promotion that stopped the copying in this revision of the topic's entry.
    PromotionAttempt(PartitionKey, u32),
    /// An object that the metadata sync has written to this cluster.
    Synced(MirrorId, SyncedKind, String),
}

/// A local partition in one generation of its topic's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionKey {
    pub mirror: MirrorId,
    #[serde(with = "crate::text_field")]
    pub topic_id: Uuid,
    pub generation: u32,
    pub partition: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncedKind {
    Topic,
    Group,
    ShareGroup,
    Acl,
    /// A revocation of write access that the sync has copied.
    Revocation,
}

/// The last known position of the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The source's high watermark.
    pub source_end_offset: i64,
    pub seen_at_ms: i64,
    /// The last time at which the copy had all records of the source, or `None` if it never had.
    pub caught_up_at_ms: Option<i64>,
}

/// The reason why a partition stopped copying. Its data is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
    pub at_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    SourceTruncated,
    SourceDeleted,
    SourceRecreated,
    /// The source may have removed tombstones before they were copied. Only release 0.3.0 stores this kind.
    SourceCompacted,
    /// The two logs have different records at the same offset.
    Diverged,
    InvalidBatch,
    #[serde(other)]
    Other,
}

/// A range of offsets that the source deleted before they were copied. An empty range means that the continuity of
/// the two logs at that offset could not be proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub start_offset: i64,
    /// The first offset after the gap.
    pub end_offset: i64,
    pub at_ms: i64,
}

/// The offsets at which a partition stopped mirroring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverPoint {
    /// The source's log start offset, to which the leaders advance theirs once the topic is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_offset: Option<i64>,
    /// The checks that found a difference, or `None` after a promotion by release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unproven: Option<Vec<Check>>,
    /// The offset after the last copied record.
    pub end_offset: i64,
    pub at_ms: i64,
    /// The revision of the promotion's [`RecordKey::PromotionAttempt`], or `None` after a promotion by release 0.5.0 or earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
}

impl Record {
    pub fn source_epoch(partition: PartitionKey, epoch: i32, start_offset: i64) -> Self {
        Self::new(RecordKey::SourceEpoch(partition, epoch), &start_offset)
    }

    pub fn progress(partition: PartitionKey, progress: &Progress) -> Self {
        Self::new(RecordKey::Progress(partition), progress)
    }

    pub fn failure(partition: PartitionKey, revision: u32, failure: &Failure) -> Self {
        Self::new(RecordKey::Failure(partition, revision), failure)
    }

    pub fn gap(partition: PartitionKey, gap: &Gap) -> Self {
        Self::new(RecordKey::Gap(partition, gap.start_offset), gap)
    }

    pub fn acknowledged_gaps(partition: PartitionKey, end_offset: i64) -> Self {
        Self::new(RecordKey::AcknowledgedGaps(partition), &end_offset)
    }

    pub fn holes(partition: PartitionKey) -> Self {
        Self::new(RecordKey::Holes(partition), &true)
    }

    pub fn marker_hole(partition: PartitionKey) -> Self {
        Self::new(RecordKey::MarkerHole(partition), &true)
    }

    pub fn cutover(partition: PartitionKey, point: &CutoverPoint) -> Self {
        Self::new(RecordKey::Cutover(partition), point)
    }

    pub fn promotion_attempt(partition: PartitionKey, revision: u32, point: &CutoverPoint) -> Self {
        Self::new(RecordKey::PromotionAttempt(partition, revision), point)
    }

    /// Creates the record of a synced object. The keys of any map in `value` must be strings or integers.
    pub fn synced(mirror: MirrorId, kind: SyncedKind, name: &str, value: &impl Serialize) -> Self {
        Self::new(RecordKey::Synced(mirror, kind, name.to_owned()), value)
    }

    pub fn tombstone(key: RecordKey) -> Self {
        Self { key, value: None }
    }

    fn new(key: RecordKey, value: &impl Serialize) -> Self {
        Self {
            key,
            value: Some(to_json(value)),
        }
    }
}

impl RecordKey {
    pub fn encode(&self) -> Bytes {
        to_json(self)
    }

    /// Returns `None` for a key that this version does not know.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    pub fn mirror(&self) -> MirrorId {
        match self {
            Self::SourceEpoch(key, _)
            | Self::Progress(key)
            | Self::Failure(key, _)
            | Self::Gap(key, _)
            | Self::AcknowledgedGaps(key)
            | Self::Holes(key)
            | Self::MarkerHole(key)
            | Self::PromotionAttempt(key, _)
            | Self::Cutover(key) => key.mirror,
            Self::Synced(mirror, ..) => *mirror,
        }
    }

    pub fn partition(&self) -> Option<PartitionKey> {
        match self {
            Self::SourceEpoch(key, _)
            | Self::Progress(key)
            | Self::Failure(key, _)
            | Self::Gap(key, _)
            | Self::AcknowledgedGaps(key)
            | Self::Holes(key)
            | Self::MarkerHole(key)
            | Self::PromotionAttempt(key, _)
            | Self::Cutover(key) => Some(*key),
            Self::Synced(..) => None,
        }
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("all map keys are strings or integers")
        .into()
}

/// The name of the topic, which has one partition.
pub const HISTORY_TOPIC: &str = "__klamm_mirror";
