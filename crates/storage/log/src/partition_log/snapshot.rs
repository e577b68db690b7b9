//! The state of a log after its last completed change, from which readers are served while the next change waits for the disk.
//!
//! Creating and updating a snapshot makes no system call. It stays valid during appends, rolls, flushes and retention, which
//! leave the bytes of its segments unchanged. During a segment swap or a rename of the directory, only its open files stay valid. It
//! is invalid during a truncation.

use std::path::Path;
use std::sync::Arc;

use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicPartition};

use super::{BatchValidator, LogReader, LogSegments, PartitionLog};
use crate::leader_epochs::{EpochEndOffset, LeaderEpochs};
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;

#[derive(Debug)]
pub struct LogSnapshot {
    pub(super) dir: PartitionDir,
    pub(super) config: Arc<LogConfig>,
    pub(super) segments: LogSegments,
    pub(super) epochs: LeaderEpochs,
    status: LogStatus,
}

/// A log's offsets and pending work. Each field has the value of the [`PartitionLog`] method with its name, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStatus {
    pub log_start_offset: Offset,
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
    pub acknowledgeable_end: Offset,
    pub log_end_offset: Offset,
    pub recovery_point: Offset,
    pub uploaded_end: Offset,
    pub cleaned_to: Option<Offset>,
    pub dirty_bytes: u64,
    /// When the oldest open transaction last appended, or -1 if there is none.
    pub oldest_txn_append_time: Timestamp,
    pub is_failed: bool,
    pub has_dir: bool,
    pub has_explicit_log_start: bool,
    pub has_compaction_gaps: bool,
    pub has_derived_producers: bool,
    pub has_open_transactions: bool,
    pub has_expirable_producers: bool,
    pub has_shrinkable_producers: bool,
    pub has_files_to_remove: bool,
    pub has_timed_flush: bool,
    pub has_uncleaned_segments: bool,
    pub needs_flush: bool,
    pub needs_topic_id_sync: bool,
}

impl LogSnapshot {
    pub fn of(log: &PartitionLog) -> Self {
        let mut snapshot = Self {
            dir: log.dir.clone(),
            config: log.config.clone(),
            segments: LogSegments::new(),
            epochs: LeaderEpochs::default(),
            status: LogStatus::of(log),
        };
        snapshot.follow(log);
        snapshot
    }

    /// Updates a snapshot of `log` after any change. If the log's segments have changed, returns the previous snapshot,
    /// because dropping it may close files.
    #[must_use]
    pub fn update(snapshot: &mut Arc<Self>, log: &PartitionLog) -> Option<Arc<Self>> {
        if snapshot.segments.has_layout_of(&log.segments) && Arc::ptr_eq(&snapshot.dir.path, &log.dir.path) {
            Arc::make_mut(snapshot).follow(log);
            None
        } else {
            Some(std::mem::replace(snapshot, Arc::new(Self::of(log))))
        }
    }

    /// Like [`Self::update`], after a change that wrote no file.
    pub fn update_status(snapshot: &mut Arc<Self>, log: &PartitionLog) {
        Arc::make_mut(snapshot).follow_status(log);
    }

    /// Shows readers a configuration that the log receives when its current change has finished.
    pub fn set_config(snapshot: &mut Arc<Self>, config: Arc<LogConfig>) {
        Arc::make_mut(snapshot).config = config;
    }

    fn follow(&mut self, log: &PartitionLog) {
        self.segments.follow(&log.segments, &log.dir);
        self.follow_status(log);
    }

    fn follow_status(&mut self, log: &PartitionLog) {
        if !Arc::ptr_eq(&self.config, &log.config) {
            self.config = log.config.clone();
        }
        self.epochs.follow(&log.epochs);
        self.status = LogStatus::of(log);
    }

    pub fn reader(&self) -> LogReader<'_> {
        LogReader {
            dir: &self.dir,
            config: &self.config,
            segments: &self.segments,
            epochs: &self.epochs,
            log_start_offset: self.status.log_start_offset,
            last_stable_offset: self.status.last_stable_offset,
            high_watermark: self.status.high_watermark,
            log_end_offset: self.status.log_end_offset,
        }
    }

    /// Creates a validator for the batches of the partition `name`.
    pub fn batch_validator(&self, name: &TopicPartition) -> BatchValidator {
        BatchValidator::new(name.clone(), self.config.clone(), self.dir.env.clock.clone())
    }

    pub fn status(&self) -> &LogStatus {
        &self.status
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the configuration, whose identity shows whether it was changed and reverted in the meantime.
    pub fn config(&self) -> &Arc<LogConfig> {
        &self.config
    }

    /// Returns whether this replica's policy or its cleaner's progress shows a compaction.
    pub fn was_compacted(&self) -> bool {
        self.config.is_compact || self.status.cleaned_to > Some(Offset::ZERO)
    }

    pub fn segments(&self) -> &LogSegments {
        &self.segments
    }

    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    pub fn log_start_offset(&self) -> Offset {
        self.status.log_start_offset
    }

    /// Returns the first offset that can be read from disk.
    pub fn local_start_offset(&self) -> Offset {
        self.status.log_start_offset.max(self.segments.first_offset())
    }

    pub fn high_watermark(&self) -> Offset {
        self.status.high_watermark
    }

    pub fn log_end_offset(&self) -> Offset {
        self.status.log_end_offset
    }

    pub fn is_empty(&self) -> bool {
        self.status.log_start_offset == self.status.log_end_offset
    }

    /// Returns whether acknowledgements are waiting for a sync.
    pub fn needs_group_commit(&self) -> bool {
        self.status.acknowledgeable_end < self.status.log_end_offset
    }

    /// Returns the largest epoch up to `epoch` and its end offset (KIP-101, KIP-279).
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEndOffset> {
        self.epochs.end_offset_for(epoch, self.status.log_end_offset)
    }
}

impl Clone for LogSnapshot {
    fn clone(&self) -> Self {
        let mut copy = Self {
            dir: self.dir.clone(),
            config: self.config.clone(),
            segments: LogSegments::new(),
            epochs: LeaderEpochs::default(),
            status: self.status,
        };
        copy.segments.share_aborted_txns(&self.segments);
        copy.segments.follow(&self.segments, &self.dir);
        copy.epochs.follow(&self.epochs);
        copy
    }
}

impl LogStatus {
    fn of(log: &PartitionLog) -> Self {
        Self {
            log_start_offset: log.log_start_offset,
            last_stable_offset: log.last_stable_offset(),
            high_watermark: log.high_watermark,
            acknowledgeable_end: log.acknowledgeable_end(),
            log_end_offset: log.log_end_offset,
            recovery_point: log.recovery_point(),
            uploaded_end: log.uploaded_end,
            cleaned_to: log.cleaned_to,
            dirty_bytes: log.dirty_bytes(),
            is_failed: log.health.is_failed(),
            has_dir: log.has_dir,
            has_explicit_log_start: log.has_explicit_log_start(),
            has_compaction_gaps: log.compaction_gaps.is_some(),
            has_derived_producers: log.snapshots.is_derived,
            oldest_txn_append_time: log.producers.oldest_txn_append_time(),
            has_open_transactions: log.producers.first_undecided_offset().is_some(),
            has_expirable_producers: log.producers.can_expire(),
            has_shrinkable_producers: log.producers.can_shrink(),
            has_files_to_remove: log.deletions.has_scheduled_removals(),
            has_timed_flush: log.has_timed_flush(),
            has_uncleaned_segments: log.has_uncleaned_segments(),
            needs_flush: log.needs_flush(),
            needs_topic_id_sync: log.needs_topic_id_sync(),
        }
    }
}
