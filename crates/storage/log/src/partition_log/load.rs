//! Opens a partition directory: completes or rolls back an interrupted compaction or deletion, then finds the log end
//! offset. The files are trusted after a clean shutdown and recovered otherwise.
//!
//! The target is to open ten thousand partitions in one second. After a clean shutdown, opening therefore lists the
//! directory once and reads only the end of the active segment's indexes, that segment's last batches, the leader epochs
//! and, if the log has producers, one producer snapshot. A log that has rolled also needs the batch headers that
//! [`misnamed_segments`] reads.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use klamm_io::{DirEntry, OpenMode};
use klamm_types::{Offset, TopicPartition, Uuid};

use super::compaction_gaps::{self, CompactionGaps};
use super::flush_state::FlushState;
use super::producer_snapshots::{DERIVED_MARK, ProducerSnapshots};
use super::roll_markers::RollMarker;
use super::topic_id::TopicIdFile;
use super::{LogHealth, LogSegments, PartitionLog, first_snapshot, misnamed_segments};
use crate::active_segment::ActiveSegment;
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{DirName, FileKind, FileName, FileState};
use crate::lazy_box::LazyBox;
use crate::leader_epochs::{self, LeaderEpochs};
use crate::log_config::LogConfig;
use crate::partition_dir::{LogEnv, PartitionDir};
use crate::removal::TruncationReason;
use crate::segment::{ListedFiles, Segment};
use crate::transaction_checksums::{self, TransactionChecksums};
use crate::{partition_metadata, producer_snapshot};

/// A partition's state according to the checkpoints of its log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenState {
    /// The offset from `recovery-point-offset-checkpoint`, or 0 if the file has no entry for the partition.
    pub recovery_point: Offset,
    /// Whether `recovery-point-offset-checkpoint` has an entry for the partition.
    pub is_recovery_point_known: bool,
    /// The offset from `log-start-offset-checkpoint`, or 0 if the file has no entry for the partition.
    pub log_start_offset: Offset,
    /// The offset from `cleaner-offset-checkpoint`, if the file has an entry for the partition.
    pub cleaned_to: Option<Offset>,
    /// Whether the directory had its clean-shutdown marker.
    pub is_clean: bool,
    /// The topic ID, if known. It must match the directory's ID, or is assigned if the directory has none.
    pub topic_id: Option<Uuid>,
    pub missing_topic_id: MissingTopicId,
    /// Whether a missing directory is created only when the log first needs a file. Kafka also creates the missing
    /// directory of an assigned replica at startup.
    pub defers_directory: bool,
}

/// How to open a log that has records but no readable `partition.metadata`. The records may belong to a deleted topic of the
/// same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingTopicId {
    /// Assigns the expected topic ID.
    Assign,
    /// Assigns the expected topic ID only after a clean shutdown. A power loss can lose `partition.metadata` but keep
    /// records that were never flushed.
    AssignIfClean,
    /// Fails with [`LogError::InconsistentTopicId`].
    Reject,
}

/// The default state is used for a new partition, or for a partition that has no checkpoint entries.
impl Default for OpenState {
    fn default() -> Self {
        Self {
            recovery_point: Offset::ZERO,
            is_recovery_point_known: true,
            log_start_offset: Offset::ZERO,
            cleaned_to: None,
            is_clean: false,
            topic_id: None,
            missing_topic_id: MissingTopicId::AssignIfClean,
            defers_directory: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryEvent {
    Reading(RecoveryProgress),
    /// The unsynced part of the log has a gap between two segments at this offset, or continues in an older leader epoch.
    Discontinuity(Offset),
}

/// The progress of log recovery, reported before each segment is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// The base offset of the segment that is read next.
    pub base_offset: Offset,
    pub segments_done: usize,
    pub segments_total: usize,
}

impl PartitionLog {
    /// Opens the log in `dir`, creating it if necessary. The directory name determines the partition.
    pub fn open(env: impl Into<Arc<LogEnv>>, dir: &Path, config: Arc<LogConfig>, state: OpenState) -> Result<Self> {
        Self::open_with_progress(env.into(), dir, config, state, &mut |_| ())
    }

    /// Like [`Self::open`], but reports the events of a recovery to `progress`.
    pub fn open_with_progress(
        env: Arc<LogEnv>,
        dir: &Path,
        config: Arc<LogConfig>,
        mut state: OpenState,
        progress: &mut dyn FnMut(RecoveryEvent),
    ) -> Result<Self> {
        let topic_partition = topic_partition_of(dir)?;
        let dir = PartitionDir { env, path: dir.into() };
        let found = list(&dir)?;
        let is_new = found.is_none();
        let is_deferred = is_new && state.defers_directory && state.log_start_offset == Offset::ZERO;
        if is_new && !is_deferred {
            dir.env.disk.create_dir_all(&dir.path).disk("create", &dir.path)?;
        }
        let mut listing = complete_interrupted_operations(&dir, found.unwrap_or_default())?;
        let was_compacted = config.is_compact || state.cleaned_to.is_some();
        if let Some(first_offset) = misnamed_segments::rename_all(&dir, &listing, was_compacted)? {
            listing = list(&dir)?.unwrap_or_default();
            if config.tiering.is_none() {
                state.log_start_offset = state.log_start_offset.max(first_offset);
            }
        }
        let mut log = Self {
            flush_state: FlushState::new(state.recovery_point, dir.env.clock.monotonic()),
            roll_markers: LazyBox::default(),
            deletions: LazyBox::default(),
            batch_validator: OnceLock::new(),
            has_dir: !is_deferred,
            topic_partition,
            topic_id_file: TopicIdFile::default(),
            config,
            segments: LogSegments::new(),
            log_start_offset: state.log_start_offset,
            log_end_offset: state.log_start_offset,
            high_watermark: Offset::ZERO,
            uploaded_end: Offset::UNKNOWN,
            epochs: LeaderEpochs::default(),
            producers: LazyBox::default(),
            snapshots: LazyBox::default(),
            cleaned_to: state.cleaned_to,
            compaction_gaps: None,
            health: LogHealth::default(),
            dir,
        };
        if is_deferred {
            log.flush_state.truncate_to(Offset::ZERO);
            log.topic_id_file = TopicIdFile::assign(state.topic_id);
        } else {
            let mut loader = LogLoader {
                log: &mut log,
                state: &state,
                listing: &listing,
                progress,
            };
            loader.load(is_new)?;
        }
        Ok(log)
    }

    /// Replaces the partition's name with an equal name, so that all logs of a topic can share one string.
    pub fn share_name(&mut self, name: &TopicPartition) {
        assert_eq!(self.topic_partition, *name, "a log cannot be renamed");
        self.topic_partition = name.clone();
    }
}

/// Loads and recovers a log that has no readers yet. Only these steps may change a sealed segment in place.
pub(super) struct LogLoader<'a> {
    pub(super) log: &'a mut PartitionLog,
    pub(super) state: &'a OpenState,
    /// The files of the directory before recovery.
    pub(super) listing: &'a [DirEntry],
    pub(super) progress: &'a mut dyn FnMut(RecoveryEvent),
}

impl LogLoader<'_> {
    /// Loads the contents of the directory, or initializes a new log.
    fn load(&mut self, is_new: bool) -> Result<()> {
        let state = self.state;
        if !state.is_clean {
            // Treat the directory as unsynced. The previous process may have crashed before syncing it, and the page cache
            // makes unsynced changes look the same as durable changes.
            self.log.flush_state.record_dir_change();
        }
        if is_new || !state.is_clean {
            self.log.flush_state.record_parent_change();
        }
        let has_records = || self.listing.iter().any(is_nonempty_log_file);
        // The metadata topic is never recreated.
        let can_be_recreated = state.topic_id != Some(Uuid::METADATA_TOPIC);
        let may_assign = match state.missing_topic_id {
            MissingTopicId::Assign => true,
            MissingTopicId::AssignIfClean => state.is_clean,
            MissingTopicId::Reject => false,
        };
        let is_owner_unknown = can_be_recreated && !may_assign && has_records();
        let has_topic_id = self.has_file(partition_metadata::FILE_NAME);
        self.log.topic_id_file = TopicIdFile::load(&self.log.dir, state, has_topic_id, is_owner_unknown)?;
        self.load_epochs(self.has_file(leader_epochs::FILE_NAME))?;
        self.load_segments()?;
        if self.has_file(DERIVED_MARK) {
            self.log.snapshots.is_derived = true;
        }
        if self.has_file(transaction_checksums::FILE_NAME) {
            let checksums = TransactionChecksums::read(&self.log.dir)?;
            self.log.segments.set_transaction_checksums(checksums);
        }
        self.load_log_end(state.is_clean)?;
        self.remove_obsolete_roll_markers()?;
        if self.has_file(compaction_gaps::FILE_NAME) {
            CompactionGaps::restore(self.log);
        }
        self.log.high_watermark = self.log.local_start_offset();
        if self
            .log
            .flush_state
            .has_reached_flush_messages(self.log.log_end_offset, &self.log.config)
        {
            // A crash between a write and its sync leaves unacknowledged, unsynced records. Sync them now, because
            // consumers can read them and a producer that retries them receives an acknowledgement.
            self.log.flush()?;
        }
        // Close the file to save a file descriptor, because most partitions stay idle after they are opened.
        if let Some(active) = self.log.segments.active.allocated_mut() {
            active.close_file();
        }
        self.log.assert_invariants("load")
    }

    fn load_epochs(&mut self, has_file: bool) -> Result<()> {
        let log = &mut *self.log;
        log.epochs = match LeaderEpochs::read(&log.dir, has_file) {
            Err(LogError::Corrupt { path, reason }) => {
                tracing::warn!(path = %path.display(), reason, "the leader epoch checkpoint is corrupt; rebuilding it from the log");
                // Recover the whole log, because the epochs below the recovery point can only be rebuilt from the records.
                log.flush_state.reset_recovery_point(Offset::ZERO);
                LeaderEpochs::default()
            }
            result => result?,
        };
        if !has_file && log.config.tiering.is_some() {
            // Rebuild the epochs from the records, because remote segments are looked up by epoch.
            log.flush_state.reset_recovery_point(Offset::ZERO);
        }
        Ok(())
    }

    /// Creates segments from the directory listing without opening any file, and removes orphaned indexes.
    fn load_segments(&mut self) -> Result<()> {
        let log = &mut *self.log;
        let mut found: BTreeMap<Offset, ListedFiles> = BTreeMap::new();
        let mut snapshots = Vec::new();
        for (name, entry) in self.listing.iter().filter_map(|e| Some((FileName::parse(&e.name)?, e))) {
            if RollMarker::of(name).is_some() {
                continue;
            }
            let files = found.entry(name.offset).or_insert(ListedFiles::NONE);
            let len = entry.len;
            match name.kind {
                FileKind::Log => {
                    files.log = Some(len);
                    files.modified = entry.modified;
                }
                FileKind::OffsetIndex => files.offset_index = Some(len),
                FileKind::TimeIndex => files.time_index = Some(len),
                FileKind::TransactionIndex => files.transaction_index = Some(len),
                FileKind::ProducerSnapshot => snapshots.push(name.offset),
            }
        }
        if !snapshots.is_empty() {
            log.snapshots = ProducerSnapshots::new(snapshots).into();
        }
        if self.state.is_clean && log.config.tiering.is_none() {
            replace_lost_first_segment(&log.dir, &mut found, self.state.log_start_offset)?;
        }
        self.load_roll_markers(&mut found)?;
        let log = &mut *self.log;
        for (base_offset, files) in found {
            if files.log.is_some() {
                let options = log.dir.segment_options(&log.config);
                let segment = Segment::open(base_offset, files, options)?;
                let next = ActiveSegment::new(segment, options);
                if log.segments.active.is_deferred() {
                    log.segments.active = next.into();
                } else {
                    log.segments.push(next);
                }
                continue;
            }
            let orphans = [FileKind::OffsetIndex, FileKind::TimeIndex, FileKind::TransactionIndex];
            let lens = [files.offset_index, files.time_index, files.transaction_index];
            for (kind, _) in orphans.into_iter().zip(lens).filter(|(_, len)| len.is_some()) {
                log.dir.remove(FileName::live(base_offset, kind))?;
            }
        }
        Ok(())
    }

    fn load_log_end(&mut self, is_clean: bool) -> Result<()> {
        let state = self.state;
        // A corrupt leader epoch checkpoint requires recovery, just as a crash does.
        let is_clean = is_clean && self.log.recovery_point() == state.recovery_point;
        let first_recovered = if is_clean {
            usize::MAX
        } else {
            self.log.segments.first_index_from(self.log.recovery_point())
        };
        let stored = self.log.segments.transaction_checksums().clone();
        first_snapshot::accept_synced_aborts(self.log, first_recovered)?;
        let is_recovered = !is_clean && self.recover()?;
        self.recover_bad_transaction_indexes(&stored, first_recovered)?;
        let end = match self.verified_end(is_clean) {
            Err(LogError::Corrupt { path, reason }) if is_clean => {
                tracing::error!(
                    path = %path.display(), reason,
                    "found a corrupt segment after a clean shutdown; recovering the log"
                );
                return self.recover_whole_log();
            }
            // Indexes and producer snapshots may refer to the lost records, so the log needs recovery.
            Ok(end) if is_clean && end < state.recovery_point && !self.log.segments.active.is_deferred() => {
                return self.recover_whole_log();
            }
            end => end?,
        };
        if self.log.segments.active.is_deferred() || end < state.log_start_offset {
            return self.initialize_empty(state.log_start_offset);
        }
        self.log.log_end_offset = end;
        if is_clean {
            if state.is_recovery_point_known && end > state.recovery_point {
                self.restore_epochs_from(state.recovery_point)?;
            }
            self.log.flush_state.reset_recovery_point(end);
        } else {
            self.log.flush_state.truncate_to(end);
        }
        // A tiered log starts before its first segment (KAFKA-15351).
        self.log.log_start_offset = state.log_start_offset;
        if self.log.config.tiering.is_none() {
            self.log.log_start_offset = self.log.local_start_offset();
        }
        self.log.epochs.align_with_log_end(end);
        // The checkpoint may still have epochs whose records retention has deleted.
        self.log.epochs.truncate_from_start(self.log.log_start_offset);
        if !is_recovered {
            self.load_producers()?;
        }
        self.log
            .snapshots
            .remove_strays(&self.log.dir, |offset| self.log.segments.find(offset).is_some())
    }

    /// Returns the end of the active segment. Records past the recovery point show that the log was written after its clean
    /// shutdown, so a power loss may have torn them.
    fn verified_end(&self, is_clean: bool) -> Result<Offset> {
        let log = &*self.log;
        let active = &log.segments.active;
        let state = self.state;
        let end = active.next_offset(&log.dir)?;
        if is_clean && state.is_recovery_point_known && end > state.recovery_point && active.size() > 0 {
            active.for_each_batch(&log.dir, 0..active.size(), |_, batch| match batch.verify_crc() {
                Err(error) if batch.last_offset() >= state.recovery_point => Err(LogError::Corrupt {
                    path: active.path(&log.dir),
                    reason: error.to_string(),
                }),
                _ => Ok(true),
            })?;
        }
        Ok(end)
    }

    /// Recovers the whole log, for a partition that is corrupt despite the clean shutdown marker.
    fn recover_whole_log(&mut self) -> Result<()> {
        self.log.flush_state.reset_recovery_point(Offset::ZERO);
        self.load_log_end(false)
    }

    /// Resets a log that has no valid records to one empty segment at `offset`.
    fn initialize_empty(&mut self, offset: Offset) -> Result<()> {
        let log = &mut *self.log;
        if log.segments.active.is_deferred() {
            // Defer creating files where possible: many partitions are empty at startup and stay empty.
            if offset > Offset::ZERO {
                log.flush_state.record_dir_change();
                log.segments.active =
                    ActiveSegment::create(&log.dir, offset, log.dir.segment_options(&log.config))?.into();
                log.producers.clear(offset);
            }
            log.log_start_offset = offset;
            log.log_end_offset = offset;
            log.flush_state.truncate_to(offset);
            if let Some(snapshots) = log.snapshots.allocated_mut() {
                snapshots.remove_all(&log.dir)?;
            }
            log.epochs.align_with_log_end(offset);
            return Ok(());
        }
        tracing::warn!(
            dir = %log.dir.path().display(),
            "the log end offset is below the log start offset; deleting all segments"
        );
        log.restart_at(offset, TruncationReason::CheckpointedStart(offset))
    }

    /// Loads the producer state from the newest snapshot and the batches after it.
    fn load_producers(&mut self) -> Result<()> {
        let log = &mut *self.log;
        let end = log.log_end_offset;
        let snapshot = producer_snapshot::name(end).to_string();
        let is_empty = |e: &DirEntry| e.name == snapshot && e.len == producer_snapshot::EMPTY_LEN;
        if log.snapshots.newest_offset() == Some(end) && self.listing.iter().any(is_empty) {
            log.producers.clear(end);
            log.report_producer_count();
            log.snapshots.set_current_offset(end);
            return Ok(());
        }
        log.rebuild_producers(end)
    }

    fn has_file(&self, name: &str) -> bool {
        self.listing.iter().any(|entry| entry.name == name)
    }
}

/// Creates an empty segment if a cleanly closed log starts with an offset index that has no record file. Otherwise the loss
/// would advance the log start offset, and the followers would delete their copies once this replica leads.
fn replace_lost_first_segment(
    dir: &PartitionDir,
    found: &mut BTreeMap<Offset, ListedFiles>,
    log_start: Offset,
) -> Result<()> {
    let first = found.iter().find(|(_, files)| files.log.is_some());
    let first = first.map(|(offset, files)| (*offset, files.modified));
    let Some((first, modified)) = first.filter(|(first, _)| log_start < *first) else {
        return Ok(());
    };
    let Some((&base_offset, files)) = found.range_mut(..first).find(|(_, files)| files.offset_index.is_some()) else {
        return Ok(());
    };
    let name = FileName::live(base_offset, FileKind::Log);
    let path = dir.file(name);
    tracing::error!(
        path = %path.display(),
        "the first segment is missing; replacing it with an empty one, so that the other replicas keep their records. \
         Use kafka-delete-records.sh if they are not needed"
    );
    let file = dir.open(name, OpenMode::Create)?;
    if modified.0 >= 0 {
        // An empty segment expires by its modification time, which must not delay the retention of the next one.
        file.set_modified(modified)
            .disk("set the modification time of", &path)?;
    }
    for kind in [FileKind::OffsetIndex, FileKind::TimeIndex, FileKind::TransactionIndex] {
        dir.remove(FileName::live(base_offset, kind))?;
    }
    *files = ListedFiles {
        log: Some(0),
        modified,
        ..ListedFiles::NONE
    };
    dir.sync()
}

fn is_nonempty_log_file(entry: &DirEntry) -> bool {
    let is_log = |name: FileName| name.kind == FileKind::Log && name.state == FileState::Live;
    entry.len > 0 && FileName::parse(&entry.name).is_some_and(is_log)
}

fn topic_partition_of(dir: &Path) -> Result<TopicPartition> {
    let name = dir.file_name().and_then(|name| name.to_str()).and_then(DirName::parse);
    name.map(|name| name.topic_partition).ok_or_else(|| LogError::Corrupt {
        path: dir.to_owned(),
        reason: "not in the form of topic-partition or topic-partition.uniqueId-delete".to_owned(),
    })
}

/// Lists the files in the directory. Returns `None` if the directory does not exist.
fn list(dir: &PartitionDir) -> Result<Option<Vec<DirEntry>>> {
    match dir.env.disk.list(dir.path()) {
        Ok(mut entries) => {
            entries.retain(|entry| !entry.is_dir);
            Ok(Some(entries))
        }
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e).disk("list", dir.path()),
    }
}

/// Completes or rolls back interrupted operations. Removes `.deleted` files and incomplete `.cleaned` files, and lets
/// `.swap` files replace all files in their offset range.
fn complete_interrupted_operations(dir: &PartitionDir, listing: Vec<DirEntry>) -> Result<Vec<DirEntry>> {
    let in_state = |state| {
        let names = listing.iter().filter_map(|entry| FileName::parse(&entry.name));
        names
            .filter(move |name| name.state == state && RollMarker::of(*name).is_none())
            .collect::<Vec<_>>()
    };
    let deleted = in_state(FileState::Deleted);
    let cleaned = in_state(FileState::Cleaned);
    let swap = in_state(FileState::Swap);
    if deleted.is_empty() && cleaned.is_empty() && swap.is_empty() {
        return Ok(listing);
    }
    // Swap files whose offset is at or after the offset of the first `.cleaned` file belong to an incomplete segment split
    // (KAFKA-6264).
    let first_cleaned = cleaned.iter().map(|name| name.offset).min();
    let is_valid = |name: &&FileName| first_cleaned.is_none_or(|first| name.offset < first);
    for name in deleted
        .iter()
        .chain(swap.iter().filter(|name| !is_valid(name)))
        .chain(&cleaned)
    {
        dir.remove(*name)?;
    }
    let swap: Vec<FileName> = swap.iter().filter(is_valid).copied().collect();
    remove_replaced(dir, &listing, &swap)?;
    for name in swap {
        dir.change_state(name, FileState::Live)?;
    }
    dir.sync()?;
    Ok(list(dir)?.unwrap_or_default())
}

/// Removes the live files that the segments in `swap` replace.
fn remove_replaced(dir: &PartitionDir, listing: &[DirEntry], swap: &[FileName]) -> Result<()> {
    let logs = swap.iter().filter(|name| name.kind == FileKind::Log);
    let mut first = Offset(i64::MAX);
    let mut end = Offset(i64::MIN);
    for name in logs {
        first = first.min(name.offset);
        end = end.max(end_of_swap(dir, *name)?);
    }
    for name in listing.iter().filter_map(|entry| FileName::parse(&entry.name)) {
        // The snapshot at the base offset describes earlier records, which may no longer be local.
        let is_retained = name == producer_snapshot::name(first);
        if name.state == FileState::Live && (first..end).contains(&name.offset) && !is_retained {
            dir.remove(name)?;
        }
    }
    Ok(())
}

/// The offset after the last batch of a swap file.
fn end_of_swap(dir: &PartitionDir, name: FileName) -> Result<Offset> {
    let path = dir.file(name);
    let file = dir.open(name, OpenMode::Read)?;
    let len = u32::try_from(file.len().disk("read the size of", &path)?).unwrap_or(u32::MAX);
    let mut headers = crate::batch_reader::HeaderReader::new(file.as_ref(), 0, len);
    let mut end = name.offset;
    // Stop at an incomplete batch. Recovery truncates it after the swap file is renamed.
    while let Ok(Some((_, header))) = headers.next() {
        end = header.next_offset();
    }
    Ok(end)
}
