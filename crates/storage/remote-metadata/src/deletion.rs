//! The reasons for deleting a remote segment, and the rules by which a leader finds them.
//!
//! A former leader may still run these rules on an outdated log, so they never select a segment of a newer leader.

use std::sync::Arc;

use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::{Lineage, PartitionSegments, RemoteSegment, SegmentState};

/// The reason why a remote segment is deleted, with its evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionReason {
    /// The segment ends below this checkpointed log start offset.
    BelowLogStart { log_start_offset: Offset },
    /// A discarded segment is below the log start offset, and its own records have exceeded the retention time.
    DiscardedAndExpired {
        retention_ms: i64,
        max_timestamp: Timestamp,
    },
    /// The topic is no longer tiered, and the leader has all records from this checkpointed log start offset on its disk.
    TieringDisabled { log_start_offset: Offset },
    /// This broker saw the topic disappear from the cluster metadata at or before this offset.
    TopicDeleted { metadata_offset: Offset },
    /// The upload is unfinished, and finished segments have the same records up to this offset.
    UploadReplaced { uploaded_end: Offset },
    /// This broker's own upload failed before the record that would finish it was sent.
    UploadFailed,
    /// The topic does not exist, and a listing of the bucket has no object of the segment. Only the metadata remains.
    ObjectsRemoved,
    /// The metadata has the record that starts the deletion.
    Resumed,
}

/// The state of a leader's log that decides which segments are deleted.
#[derive(Clone, Debug)]
pub struct LeaderLog {
    pub epoch: LeaderEpoch,
    pub lineage: Lineage,
    /// The checkpointed log start offset, which no crash can lower (KAFKA-15352).
    pub log_start_offset: Offset,
    pub tiering: Tiering,
    /// The time after which records expire, or a negative value if they do not.
    pub retention_ms: i64,
    pub now: Timestamp,
}

/// Whether a log depends on remote storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tiering {
    InUse,
    /// The log is entirely on disk. `remote.log.delete.on.disable` was removed again, so only copies of the log are deleted.
    Disabled,
    /// The log is entirely on disk, and `remote.log.delete.on.disable` is set (KIP-950).
    DisabledWithDeletion,
}

impl DeletionReason {
    /// Returns the value of the `reason` label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::BelowLogStart { .. } => "below_log_start",
            Self::DiscardedAndExpired { .. } => "discarded_and_expired",
            Self::TieringDisabled { .. } => "tiering_disabled",
            Self::TopicDeleted { .. } => "topic_deleted",
            Self::UploadReplaced { .. } => "upload_replaced",
            Self::UploadFailed => "upload_failed",
            Self::ObjectsRemoved => "objects_removed",
            Self::Resumed => "resumed",
        }
    }
}

impl LeaderLog {
    /// Returns the segments that the leader may delete.
    pub fn deletable(&self, segments: &PartitionSegments) -> Vec<(Arc<RemoteSegment>, DeletionReason)> {
        let is_candidate = |segment: &&Arc<RemoteSegment>| {
            self.tiering != Tiering::InUse || segment.start_offset < self.log_start_offset
        };
        let unfinished = segments.unfinished().filter(|segment| !is_candidate(segment));
        let candidates = segments.iter().take_while(is_candidate).chain(unfinished);
        candidates
            .filter_map(|segment| {
                self.deletion_reason(segments, segment)
                    .map(|reason| (segment.clone(), reason))
            })
            .collect()
    }

    /// Returns the reason for deleting one of `segments`, or `None` if it must stay.
    pub fn deletion_reason(&self, segments: &PartitionSegments, segment: &RemoteSegment) -> Option<DeletionReason> {
        let Self {
            log_start_offset,
            retention_ms,
            ..
        } = *self;
        if segment.state == SegmentState::DeleteStarted {
            return Some(DeletionReason::Resumed);
        }
        if segment.last_epoch() > self.epoch {
            return None;
        }
        if self.tiering == Tiering::DisabledWithDeletion {
            return Some(DeletionReason::TieringDisabled { log_start_offset });
        }
        if segment.end_offset < log_start_offset {
            if !segments.is_discarded(segment) {
                return Some(DeletionReason::BelowLogStart { log_start_offset });
            }
            // The log start offset has passed other records that reuse these offsets.
            let max_timestamp = segment.max_timestamp;
            let reason = DeletionReason::DiscardedAndExpired {
                retention_ms,
                max_timestamp,
            };
            return segment.is_expired(retention_ms, self.now).then_some(reason);
        }
        let from = segment.start_offset.max(log_start_offset);
        if self.lineage.shared_end(segment, from) != Some(segment.next_offset()) {
            return None;
        }
        if self.tiering == Tiering::Disabled {
            return Some(DeletionReason::TieringDisabled { log_start_offset });
        }
        if segment.is_finished() {
            return None;
        }
        // The upload may be in progress on another broker, and its last record may be in flight.
        let uploaded_end = segments.uploaded_end(from, &self.lineage);
        (uploaded_end > segment.end_offset).then_some(DeletionReason::UploadReplaced { uploaded_end })
    }
}
