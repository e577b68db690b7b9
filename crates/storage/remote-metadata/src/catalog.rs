//! The remote segments of all partitions of a cluster.

use std::collections::BTreeMap;

use klamm_types::{TopicIdPartition, Uuid};

use crate::{PartitionSegments, RemoteRecord, RemoteSegment, SegmentState};

/// The result of replaying `__remote_log_metadata`. A segment is dropped when its deletion finishes, and a partition with its
/// last segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    partitions: BTreeMap<TopicIdPartition, PartitionSegments>,
}

/// The reason why a record has no effect. Such records are normal, because no broker is fenced from writing (KAFKA-15632).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IgnoredRecord {
    UnknownSegment,
    InvalidTransition,
}

impl Catalog {
    pub fn apply(&mut self, record: RemoteRecord) -> Result<(), IgnoredRecord> {
        match record {
            RemoteRecord::Segment(segment) if segment.state == SegmentState::CopyStarted => {
                let segments = self.partitions.entry(segment.id.partition).or_default();
                segments.discard_replaced_by(&segment);
                segments.insert(segment)
            }
            RemoteRecord::Segment(_) => Err(IgnoredRecord::InvalidTransition),
            RemoteRecord::Update(update) => {
                let partition = update.id.partition;
                let segments = self
                    .partitions
                    .get_mut(&partition)
                    .ok_or(IgnoredRecord::UnknownSegment)?;
                segments.update(update)?;
                if segments.is_empty() {
                    self.partitions.remove(&partition);
                }
                Ok(())
            }
            RemoteRecord::PartitionDeletion(_) => Ok(()),
        }
    }

    /// Adds a segment in any state.
    pub fn insert(&mut self, segment: RemoteSegment) -> Result<(), IgnoredRecord> {
        self.partitions.entry(segment.id.partition).or_default().insert(segment)
    }

    /// Marks a segment as [discarded](PartitionSegments::is_discarded).
    pub fn discard(&mut self, partition: TopicIdPartition, segment_id: Uuid) {
        if let Some(segments) = self.partitions.get_mut(&partition) {
            segments.discard(segment_id);
        }
    }

    /// Returns the segments of a partition, which may be none.
    pub fn partition(&self, partition: TopicIdPartition) -> &PartitionSegments {
        static EMPTY: PartitionSegments = PartitionSegments::new();
        self.partitions.get(&partition).unwrap_or(&EMPTY)
    }

    /// Returns the partitions that have segments.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicIdPartition, &PartitionSegments)> {
        self.partitions
            .iter()
            .map(|(partition, segments)| (*partition, segments))
    }
}
