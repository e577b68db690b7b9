//! The log of one replica: its segments and the state derived from them (leader epochs, producer state and offsets).
//!
//! ```text
//! log start offset ≤ high watermark ≤ log end offset      recovery point ≤ log end offset
//!        └ last stable offset = min(high watermark, first offset of an undecided transaction)       ┘
//! ```
//! The log owns the files in its directory. Its owner serializes access, and serves readers from a [`LogSnapshot`] while a
//! change waits for the disk. After an I/O error on a write, the log fails and rejects all changes until it is reopened.
//!
//! These parts own their state and never see the log: [`LogSegments`], [`LeaderEpochs`], [`ProducerStates`], [`LogHealth`],
//! [`TopicIdFile`], [`FlushState`] (the recovery point and unsynced directories), [`ProducerSnapshots`] (the snapshot files)
//! and [`PendingDeletions`] (the files of deleted segments). [`LogReader`], [`append::Appender`] and [`load::LogLoader`]
//! borrow the log for one operation.
//!
//! A broker can have a million logs, so the large parts are allocated on first use ([`LazyBox`]).

mod append;
mod batch_validator;
mod cleaning;
mod close;
mod compaction_gaps;
mod deletion;
mod export;
pub(crate) mod first_snapshot;
mod flush;
mod flush_state;
mod future;
mod health;
mod indexer;
mod invariants;
mod list_offsets;
mod load;
mod misnamed_segments;
mod missing_offsets;
mod pending_deletions;
mod producer_checks;
mod producer_snapshots;
mod producers;
mod read;
mod reconciliation;
mod recovery;
mod replicated;
mod retries;
mod roll_markers;
mod sealed_producers;
mod segments;
mod snapshot;
mod snapshot_replay;
mod tail_part;
mod tiering;
mod topic_id;
mod truncate;

use std::fmt::Arguments;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use klamm_types::{LeaderEpoch, Offset, TopicPartition, Uuid};

pub use self::append::{AppendInfo, AppendOrigin, AppendSize, LeaderAppend};
pub use self::batch_validator::BatchValidator;
pub use self::cleaning::CleanableRange;
pub use self::close::ClosePlan;
pub use self::compaction_gaps::CompactionGaps;
pub use self::export::SegmentExport;
pub use self::flush::{FlushPlan, Writeback};
use self::flush_state::FlushState;
pub use self::health::LogHealth;
pub use self::indexer::SegmentIndexer;
use self::invariants::LogOffsets;
pub use self::list_offsets::{ListedOffset, TimeLookup};
pub use self::load::{MissingTopicId, OpenState, RecoveryEvent, RecoveryProgress};
pub use self::missing_offsets::MissingOffsets;
use self::pending_deletions::PendingDeletions;
pub use self::pending_deletions::{DueFiles, RetentionPlan};
use self::producer_snapshots::ProducerSnapshots;
pub use self::producers::ActiveProducer;
pub use self::read::{FetchIsolation, LogReader, ReadInfo, ReadSearch, ReadStart};
pub use self::reconciliation::{Reconciliation, ReconciliationStep};
use self::roll_markers::RollMarker;
pub use self::sealed_producers::{RebuiltSnapshot, SnapshotSync};
pub use self::segments::LogSegments;
pub use self::snapshot::{LogSnapshot, LogStatus};
pub use self::snapshot_replay::SnapshotReplay;
pub use self::tail_part::TailPart;
pub use self::tiering::{LocalTransactions, LogView, RemoteState, SegmentTotals};
use self::topic_id::TopicIdFile;
use crate::error::{DiskContext, LogError, Result};
use crate::lazy_box::LazyBox;
use crate::leader_epochs::{EpochEndOffset, LeaderEpochs};
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;
use crate::producer_states::ProducerStates;
use crate::removal::{LogStartReason, RemovalReason};

#[derive(Debug)]
pub struct PartitionLog {
    pub(crate) dir: PartitionDir,
    /// Whether the directory exists. See [`OpenState::defers_directory`].
    has_dir: bool,
    topic_partition: TopicPartition,
    topic_id_file: TopicIdFile,
    config: Arc<LogConfig>,
    batch_validator: OnceLock<Arc<BatchValidator>>,
    segments: LogSegments,
    log_start_offset: Offset,
    log_end_offset: Offset,
    high_watermark: Offset,
    /// The value of [`Self::uploaded_end`].
    uploaded_end: Offset,
    epochs: LeaderEpochs,
    producers: LazyBox<ProducerStates>,
    snapshots: LazyBox<ProducerSnapshots>,
    deletions: LazyBox<PendingDeletions>,
    flush_state: FlushState,
    /// The sealed segments that await their flush, oldest first.
    roll_markers: LazyBox<Vec<RollMarker>>,
    /// The offset up to which the log is compacted.
    cleaned_to: Option<Offset>,
    compaction_gaps: Option<Box<CompactionGaps>>,
    health: LogHealth,
}

crate::lazy_box::initial_value!(Vec<Range<Offset>>, Vec::new());

impl PartitionLog {
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.topic_partition
    }

    /// Returns the topic ID, or `None` for a directory that predates topic IDs.
    pub fn topic_id(&self) -> Option<Uuid> {
        self.topic_id_file.topic_id()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns whether the log's directory exists. It does unless [`OpenState::defers_directory`] was set and the log is
    /// still unused.
    pub fn has_dir(&self) -> bool {
        self.has_dir
    }

    /// Creates the log's directory if it does not exist yet. The next flush makes it durable.
    pub fn create_dir(&mut self) -> Result<()> {
        if !self.has_dir {
            let disk = &*self.dir.env.disk;
            crate::log_dir::check_is_present(disk, &self.dir.parent())?;
            let created = disk.create_dir_all(self.dir.path());
            created
                .disk("create", self.dir.path())
                .map_err(LogError::into_retriable)?;
            self.has_dir = true;
            self.flush_state.record_dir_change();
            self.flush_state.record_parent_change();
        }
        Ok(())
    }

    /// Returns the directory of `log.dirs` that contains this log.
    pub fn parent_dir(&self) -> PathBuf {
        self.dir.parent()
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Returns the configuration, whose identity shows whether it was changed and reverted in the meantime.
    pub fn shared_config(&self) -> Arc<LogConfig> {
        self.config.clone()
    }

    /// Replaces the log's configuration. The change takes effect with the next append, roll or retention run. If it disables
    /// tiered storage, the log starts at its first local record from now on.
    pub fn update_config(&mut self, config: Arc<LogConfig>) {
        self.batch_validator.take();
        self.config = config;
        if self.config.tiering.is_none() {
            self.uploaded_end = Offset::UNKNOWN;
            if let Err(error) = self.set_log_start(self.local_start_offset(), LogStartReason::TieringDisabled) {
                self.fail_invariant(error.to_string());
            }
        }
    }

    /// Returns the first offset that can be read from disk. Earlier offsets of a tiered log are in remote storage.
    pub fn local_start_offset(&self) -> Offset {
        self.log_start_offset.max(self.segments.first_offset())
    }

    /// Returns the offset after the last record that is known to be in remote storage, or -1 if there is none.
    pub fn uploaded_end(&self) -> Offset {
        self.uploaded_end
    }

    pub fn log_start_offset(&self) -> Offset {
        self.log_start_offset
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(&self) -> Offset {
        self.log_end_offset
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the offset before which all records are durable.
    pub fn recovery_point(&self) -> Offset {
        self.flush_state.recovery_point()
    }

    pub fn is_empty(&self) -> bool {
        self.log_start_offset == self.log_end_offset
    }

    /// Returns the total size of all segments in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }

    pub fn segments(&self) -> &LogSegments {
        &self.segments
    }

    pub fn health(&self) -> &LogHealth {
        &self.health
    }

    /// Sets the high watermark, which may decrease on a follower. An offset outside the log is not applied and makes the
    /// log fail.
    pub fn set_high_watermark(&mut self, offset: Offset) {
        let start = self.log_start_offset;
        let end = self.log_end_offset;
        if (start..=end).contains(&offset) {
            // Only committed records are uploaded.
            let offset = offset.max(self.segments.first_offset());
            self.high_watermark = offset;
            if let Some(producers) = self.producers.allocated_mut() {
                producers.remove_completed_txns_before(offset);
            }
        } else {
            self.fail_invariant(format!(
                "high watermark {offset} is outside the log's offset range {start} to {end}"
            ));
        }
    }

    /// Makes the log reject all further changes because an invariant of the log or its partition does not hold.
    pub fn fail_invariant(&mut self, reason: String) {
        self.health.fail_invariant(reason);
    }

    /// Returns the last stable offset: the first offset that a `read_committed` consumer may not read yet.
    pub fn last_stable_offset(&self) -> Offset {
        match self.producers.first_unstable_offset() {
            Some(first) => first.max(self.log_start_offset).min(self.high_watermark),
            None => self.high_watermark,
        }
    }

    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// Returns the largest epoch up to `epoch` and its end offset (KIP-101, KIP-279).
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEndOffset> {
        self.epochs.end_offset_for(epoch, self.log_end_offset)
    }

    /// Records that `epoch` starts at `start_offset`, and removes conflicting entries.
    pub fn assign_epoch_start_offset(&mut self, epoch: LeaderEpoch, start_offset: Offset) {
        self.epochs.assign(epoch, start_offset);
    }

    /// Asserts in constant time that the log's offsets are in order (see [`invariants`]). `step` describes the calling
    /// operation in the error message. A violation fails this log instead of panicking, so that the broker's other
    /// partitions stay online.
    fn assert_invariants(&mut self, step: &str) -> Result<()> {
        let offsets = LogOffsets {
            is_tiered: self.config.tiering.is_some(),
            first_base: self.segments.first_offset(),
            log_start: self.log_start_offset,
            high_watermark: self.high_watermark,
            recovery_point: self.recovery_point(),
            active_base: self.segments.active_base_offset(),
            log_end: self.log_end_offset,
        };
        let Some(violation) = offsets.violation() else {
            return Ok(());
        };
        self.fail_invariant(format!("{step}: {violation}"));
        self.health.check()
    }

    /// Logs and counts a destructive step that is about to start, or rejects it unless `is_justified`.
    fn announce_removal(&self, step: Arguments<'_>, reason: &impl RemovalReason, is_justified: bool) -> Result<()> {
        let partition = &self.topic_partition;
        if !is_justified {
            return Err(LogError::Unjustified(format!(
                "change {partition}: its state does not justify \"{step} because {reason}\""
            )));
        }
        tracing::info!(
            target: "org.apache.kafka.storage.internals.log.UnifiedLog",
            "[UnifiedLog partition={partition}, dir={}] {step} because {reason}", self.dir.parent().display()
        );
        self.dir.env.removals.record(reason);
        Ok(())
    }
}
