//! Decides what a replica has to do, from its log and its remote segments.

use std::ops::Range;
use std::sync::Arc;

use klamm_config::keys;
use klamm_log::LogView;
use klamm_metadata::ConfigResource;
use klamm_remote_metadata::{
    EpochStart, LeaderLog, Lineage, LogStartReason, PartitionSegments, RemoteSegment, Retention, Tiering,
};
use klamm_replica::ReplicaView;
use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicName, Uuid};

use super::deleter::Deletion;
use super::producer_download::ProducerSource;
use crate::context::{Context, lineage};

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The first offset that must still be uploaded.
    pub(super) upload_from: Offset,
    /// The segment whose leader epochs the log needs, because it has lost those of its remote part.
    pub(super) epoch_source: Option<Arc<RemoteSegment>>,
    /// The segments from which the log restores its producers, because it has lost their snapshot.
    pub(super) producer_source: Option<ProducerSource>,
    /// The last segment of a restored partition that this leader must continue, and the first offset of the partition.
    pub(super) restored: Option<(Arc<RemoteSegment>, Offset)>,
    /// The offsets at the start of a leader's log that have no segment.
    pub(super) gap: Option<Range<Offset>>,
    pub(super) deletions: Vec<Deletion>,
}

impl Plan {
    pub(super) fn new(context: &Context, view: &ReplicaView, segments: &PartitionSegments) -> Self {
        let leader = segments.topic().and_then(|topic| leader_log(context, topic, view));
        let log = &view.log;
        let deletions = leader.map_or_else(Vec::new, |leader| leader.deletable(segments));
        if log.config.tiering.is_none() {
            return Self {
                deletions,
                ..Self::default()
            };
        }
        Self {
            upload_from: segments.uploaded_end(log.local_start_offset, &lineage_of(log)),
            epoch_source: epoch_source(log, segments),
            producer_source: ProducerSource::find(log, segments),
            restored: restored(view, segments),
            gap: leading_gap(log, segments).filter(|_| view.is_leader),
            deletions,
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
}

/// Returns the state that decides a leader's deletions, or `None` if the replica must delete nothing.
pub(super) fn leader_log(context: &Context, topic: &TopicName, view: &ReplicaView) -> Option<LeaderLog> {
    let log = &view.log;
    let config = &view.log.config;
    // A log without tiering settings does not prove that tiering was disabled for its topic.
    if !view.is_leader || (config.tiering.is_none() && is_tiering_enabled(context, topic)) {
        return None;
    }
    let tiering = if config.tiering.is_some() || view.checkpointed_start < log.local_start_offset {
        Tiering::InUse
    } else if config.deletes_remote_on_disable {
        Tiering::DisabledWithDeletion
    } else {
        Tiering::Disabled
    };
    Some(LeaderLog {
        epoch: view.leader_epoch,
        lineage: lineage_of(log),
        log_start_offset: view.checkpointed_start,
        tiering,
        retention_ms: if has_remote_retention(log) {
            config.retention_ms
        } else {
            -1
        },
        now: context.io.clock.wall(),
    })
}

fn is_tiering_enabled(context: &Context, topic: &TopicName) -> bool {
    let published = context.metadata.load();
    let resource = ConfigResource::topic(topic);
    let value = published
        .image
        .configs
        .get(&resource, keys::topic::REMOTE_STORAGE_ENABLE.name());
    value.is_some_and(|value| !value.trim().eq_ignore_ascii_case("false"))
}

/// Returns whether remote segments expire. A topic is not tiered while a broker default makes it compacted, so they then do not.
fn has_remote_retention(log: &LogView) -> bool {
    log.config.is_delete && !log.config.is_compact
}

/// Returns the log start offset after remote retention and its reason, or `None` if no segment expires.
pub(super) fn retained_from(
    log: &LogView,
    segments: &PartitionSegments,
    now: Timestamp,
) -> Option<(Offset, LogStartReason)> {
    if log.config.tiering.is_none() || !has_remote_retention(log) {
        return None;
    }
    let lineage = lineage_of(log);
    let uploaded_end = segments.uploaded_end(log.local_start_offset, &lineage);
    let retention = Retention {
        retention_ms: log.config.retention_ms,
        retention_bytes: log.config.retention_bytes,
        uploaded: log.log_start_offset..uploaded_end,
        local_only_bytes: log.bytes_from(uploaded_end),
        now,
    };
    segments.retained_from(&retention, &lineage)
}

/// Returns the offsets at the start of the log that neither the disk nor a known segment has.
pub(super) fn leading_gap(log: &LogView, segments: &PartitionSegments) -> Option<Range<Offset>> {
    let first_remote = segments.first_covered(log.log_start_offset..log.local_start_offset, &lineage_of(log));
    let gap = log.log_start_offset..first_remote.unwrap_or(log.local_start_offset);
    (!gap.is_empty() && epoch_source(log, segments).is_none()).then_some(gap)
}

/// Returns the IDs of the segments whose records a new leader does not have.
pub(super) fn discarded_by(view: &ReplicaView, segments: &PartitionSegments) -> Vec<Uuid> {
    if is_being_restored(&view.log) {
        return Vec::new();
    }
    let mut lineage = lineage_of(&view.log);
    lineage.epochs.push(EpochStart {
        epoch: view.leader_epoch,
        start_offset: view.log.log_end_offset,
    });
    segments.discarded_by(&lineage)
}

pub(super) fn lineage_of(log: &LogView) -> Lineage {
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
    if !view.is_leader || !is_being_restored(&view.log) || view.log.config.copying().is_none() {
        return None;
    }
    let finished = || segments.iter().filter(|segment| segment.is_finished());
    Some((finished().next_back()?.clone(), finished().next()?.start_offset))
}

fn is_being_restored(log: &LogView) -> bool {
    log.log_end_offset == Offset::ZERO && log.config.rules.batch_bytes_max == 0
}
