//! Decides what a replica has to do, from its log and its remote segments.

use std::sync::Arc;

use klamm_log::LogView;
use klamm_remote_metadata::{Lineage, PartitionSegments, RemoteSegment, Retention};
use klamm_replica::ReplicaView;
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::context::lineage;

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The first offset that must still be uploaded.
    pub(super) upload_from: Offset,
    /// The segment whose leader epochs the log needs, because it has lost those of its remote part.
    pub(super) epoch_source: Option<Arc<RemoteSegment>>,
    /// The last segment of a restored partition that this leader must continue, and the first offset of the partition.
    pub(super) restored: Option<(Arc<RemoteSegment>, Offset)>,
    pub(super) deletions: Vec<Arc<RemoteSegment>>,
}

impl Plan {
    pub(super) fn new(view: &ReplicaView, segments: &PartitionSegments) -> Self {
        let log = &view.log;
        if log.config.tiering.is_none() {
            let is_disabled = view.is_leader && log.config.deletes_remote_on_disable;
            return Self {
                deletions: segments.iter().filter(|_| is_disabled).cloned().collect(),
                ..Self::default()
            };
        }
        let lineage = lineage_of(log);
        let deletable = segments.deletable(log.log_start_offset, view.leader_epoch, &lineage);
        Self {
            upload_from: segments.uploaded_end(log.local_start_offset, &lineage),
            epoch_source: epoch_source(log, segments),
            restored: restored(view, segments),
            deletions: deletable.filter(|_| view.is_leader).cloned().collect(),
        }
    }

    /// Returns the offset after the last uploaded record of the log, or -1 if there is none. As in Kafka, the offset remains
    /// after all uploaded records were deleted.
    pub(super) fn uploaded_end(&self, log: &LogView) -> Offset {
        if self.upload_from > log.log_start_offset {
            self.upload_from
        } else if log.uploaded_end <= log.log_start_offset {
            log.uploaded_end
        } else {
            Offset::UNKNOWN
        }
    }

    /// Returns the leader's log start offset after retention. That offset is never below the first record that exists.
    pub(super) fn log_start_offset(&self, log: &LogView, segments: &PartitionSegments, now: Timestamp) -> Offset {
        if log.config.tiering.is_none() || self.epoch_source.is_some() {
            return log.log_start_offset;
        }
        let lineage = lineage_of(log);
        let first_remote = segments.first_covered(log.log_start_offset..log.local_start_offset, &lineage);
        let start = first_remote.unwrap_or(log.local_start_offset);
        if !log.config.is_delete {
            return start;
        }
        let retention = Retention {
            retention_ms: log.config.retention_ms,
            retention_bytes: log.config.retention_bytes,
            uploaded: start..self.upload_from,
            local_only_bytes: log.bytes_from(self.upload_from),
            now,
        };
        segments.retained_from(&retention, &lineage)
    }
}

fn lineage_of(log: &LogView) -> Lineage {
    lineage(&log.epochs, log.log_end_offset)
}

fn epoch_source(log: &LogView, segments: &PartitionSegments) -> Option<Arc<RemoteSegment>> {
    let first = log.epochs.first().map(|first| (first.start_offset, first.epoch));
    let (known_from, epoch) = first.unwrap_or((log.local_start_offset, LeaderEpoch(i32::MAX)));
    let has_lost_epochs = known_from > log.log_start_offset;
    has_lost_epochs.then(|| segments.predecessor(known_from, epoch).cloned())?
}

/// Recognizes a partition whose restore is complete. `klamm remote restore` creates it with `max.message.bytes=0`, which keeps
/// producers out, and enables uploads when it has written all segments.
fn restored(view: &ReplicaView, segments: &PartitionSegments) -> Option<(Arc<RemoteSegment>, Offset)> {
    let config = &view.log.config;
    let is_waiting = view.log.log_end_offset == Offset::ZERO && config.rules.batch_bytes_max == 0;
    if !view.is_leader || !is_waiting || config.copying().is_none() {
        return None;
    }
    let finished = || segments.iter().filter(|segment| segment.is_finished());
    Some((finished().next_back()?.clone(), finished().next()?.start_offset))
}
