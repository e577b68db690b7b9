//! Segment rolling and flushing.
//!
//! After a roll, the sealed segment's indexes and the directory must be synced. [`PartitionLog::needs_flush`] reports this, and the
//! log's owner runs [`PartitionLog::start_flush_sealed`] on a disk thread. The recovery point therefore follows the active
//! segment, and crash recovery reads little more than that segment.
//!
//! A recovered log is a prefix of what was written (decision 41), so a segment must never reach the disk before its predecessors.
//! A roll therefore syncs the old segment's records and its directory entry before it creates the next segment. Appends wait for
//! that sync, so disk threads sync the directory when a segment is half full, and the records repeatedly as the roll approaches.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_io::{Disk, FileHandle};
use klamm_types::Offset;

use super::PartitionLog;
use super::flush_state::FlushStart;
use crate::active_segment::ActiveSegment;
use crate::error::{DiskContext, LogError, Result};
use crate::leader_epochs::EpochsWrite;
use crate::partition_dir::PartitionDir;

/// The syncs that make a log durable up to an offset. They can be slow, so they run without borrowing the log.
/// [`PartitionLog::finish_flush`] then advances the recovery point.
#[derive(Debug)]
pub struct FlushPlan {
    disk: Arc<dyn Disk>,
    files: Vec<FileHandle>,
    /// The write of the leader epoch checkpoint. It is part of the flush because recovery does not rebuild leader epochs
    /// below the recovery point.
    epochs: Option<EpochsWrite>,
    dirs: Vec<PathBuf>,
    /// The new recovery point.
    up_to: Offset,
    /// The base offset of the active segment.
    active: Offset,
    truncations: u64,
    start: FlushStart,
    /// The offsets of the producer snapshots among `files`.
    snapshots: Vec<Offset>,
    /// Whether `partition.metadata` is among `files`.
    has_topic_id: bool,
}

impl FlushPlan {
    fn prepare(log: &mut PartitionLog, segments: Range<usize>, up_to: Offset) -> Result<Self> {
        let mut files = Vec::new();
        let mut epochs = None;
        if up_to > log.recovery_point() {
            for index in segments {
                match log.segments.sealed().get(index) {
                    Some(sealed) => files.extend(sealed.handles(&log.dir)?),
                    None => files.extend(log.segments.active.handle(&log.dir)?),
                }
            }
            if log.epochs.is_dirty_below(up_to) {
                epochs = log.epochs.start_write(&log.dir);
            }
        }
        let has_topic_id = log.needs_topic_id_sync();
        if has_topic_id {
            files.push(log.topic_id_file.open(&log.dir, &mut log.flush_state)?);
        }
        let snapshots = log.snapshots.start_sync(&log.dir, &mut files)?;
        Ok(Self {
            disk: log.dir.env.disk.clone(),
            files,
            epochs,
            dirs: log.flush_state.unsynced_dirs(&log.dir),
            up_to,
            active: log.segments.active_base_offset(),
            truncations: log.segments.truncations(),
            start: log.flush_state.start_flush(log.dir.env.clock.monotonic()),
            snapshots,
            has_topic_id,
        })
    }

    /// Adds the active segment if it is about to roll. The recovery point stays below it, because the roll would otherwise
    /// have to sync the indexes too.
    fn with_early_sync(mut self, log: &mut PartitionLog) -> Result<Self> {
        if log.segments.active.needs_early_sync(&log.config) {
            self.files.extend(log.segments.active.handle(&log.dir)?);
            log.segments.active.start_early_sync();
        }
        Ok(self)
    }

    /// Performs the syncs.
    ///
    /// # Errors
    /// Returns the first error. Data covered by a failed sync may never become durable.
    pub fn run(&self) -> Result<()> {
        for file in &self.files {
            file.sync_data().disk("sync a file in", self.dir())?;
        }
        if let Some(epochs) = &self.epochs {
            epochs.run(&*self.disk)?;
        }
        for dir in &self.dirs {
            self.disk.sync_dir(dir).disk("sync", dir)?;
        }
        Ok(())
    }

    fn dir(&self) -> &std::path::Path {
        self.dirs.first().map_or(std::path::Path::new(""), PathBuf::as_path)
    }
}

/// A range of the active segment to write to disk in the background. Writeback limits the amount of dirty data in the page
/// cache, but does not make the data durable.
#[derive(Debug)]
pub struct Writeback {
    file: FileHandle,
    range: Range<u64>,
    dir: PartitionDir,
}

impl Writeback {
    /// Returns the oldest dirty range of the active segment, of at most `bytes_max`, or `None` if the range would be too small.
    pub fn take(log: &mut PartitionLog, bytes_max: u32) -> Result<Option<Self>> {
        if log.dirty_bytes() == 0 {
            return Ok(None);
        }
        let range = log.segments.active.take_dirty_range(bytes_max);
        let dir = log.dir.clone();
        let file = log.segments.active.file(&log.dir)?;
        Ok((!range.is_empty()).then_some(Self { file, range, dir }))
    }

    pub fn size_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Starts writing the range without waiting for the disk.
    pub fn start(&self) {
        self.file.start_writeback(self.range.clone());
    }

    /// Waits until the range is written.
    ///
    /// # Errors
    /// The kernel reports a write error only once. The caller must therefore pass the outcome to
    /// [`PartitionLog::finish_writeback`], and must not let a flush of the log run in the meantime.
    pub fn wait(&self) -> Result<()> {
        let written = self.file.wait_for_writeback(self.range.clone());
        written.disk("write a segment in", self.dir.path())
    }
}

impl PartitionLog {
    /// Starts a new segment at the log end offset, unless the active segment is empty and already starts at that offset.
    pub fn roll(&mut self) -> Result<()> {
        self.health.check()?;
        let result = self.roll_to(self.log_end_offset);
        self.health.fail_on_disk_error(result)
    }

    pub(super) fn roll_to(&mut self, first_offset: Offset) -> Result<()> {
        let base_offset = first_offset.max(self.log_end_offset);
        if self.segments.active_base_offset() == base_offset && self.segments.active.size() == 0 {
            return Ok(());
        }
        self.segments.active.seal(&self.dir).map_err(LogError::into_retriable)?;
        if self.recovery_point() >= base_offset {
            // The recovery point already covers this segment, so recovery will start at the new segment and will not
            // rebuild this segment's indexes. Sync this segment's files now.
            for file in self.segments.active.handles(&self.dir)? {
                file.sync_data().disk("sync a file in", self.dir.path())?;
            }
            // The directory may need a sync, because index files that were missing during recovery may have been created
            // just now.
            self.flush_state.record_dir_change();
        } else if let Some(file) = self.segments.active.handle(&self.dir)? {
            file.sync_data().disk("sync a file in", self.dir.path())?;
        }
        self.flush_state.sync_dir(&self.dir)?;
        let mut next = match ActiveSegment::create(&self.dir, base_offset, self.dir.segment_options(&self.config)) {
            Err(error) if error.is_shortage() => {
                // Remove the partially created files. The current segment may grow far past this offset, and a startup that
                // found the files would end the log here.
                ActiveSegment::remove_files(&self.dir, base_offset)?;
                self.flush_state.record_dir_change();
                return Err(error.into_retriable());
            }
            created => created?,
        };
        next.inherited_dirty_bytes = self.dirty_bytes();
        self.segments.push(next);
        self.flush_state.record_dir_change();
        // A follower may roll to an offset beyond its log end offset when the leader's offsets have a gap. The gap counts
        // as replicated even if the following append fails.
        if std::mem::replace(&mut self.log_end_offset, base_offset) < base_offset {
            self.record_foreign_compaction();
        }
        // The new segment's files and the snapshot are synced with the next flush.
        self.producers.set_end_offset(base_offset);
        self.segments.write_transaction_checksums(&self.dir)?;
        self.snapshots.write(&self.dir, &self.producers)
    }

    /// Makes all records durable.
    pub fn flush(&mut self) -> Result<()> {
        let plan = self.start_flush()?;
        let result = plan.run();
        self.finish_flush(&plan, result)
    }

    /// Returns the syncs that make all current records durable.
    pub fn start_flush(&mut self) -> Result<FlushPlan> {
        self.health.check()?;
        let unflushed = self.segments.first_index_from(self.recovery_point())..self.segments.count();
        let result = FlushPlan::prepare(self, unflushed, self.log_end_offset);
        self.health.fail_on_disk_error(result)
    }

    /// Returns whether a background flush is needed, either so that a later append does not have to sync or to shorten
    /// crash recovery. This check is cheap enough to call after every append.
    pub fn needs_flush(&self) -> bool {
        let next_roll_would_sync = || {
            let is_half_full = self.segments.active.size() > self.config.segment_bytes / 2;
            is_half_full && !self.flush_state.is_dir_synced()
        };
        self.recovery_point() < self.segments.active_base_offset()
            || next_roll_would_sync()
            || self.segments.active.needs_early_sync(&self.config)
    }

    /// Returns the syncs for the oldest unflushed sealed segments, and for an active segment that is about to roll. Repeat
    /// until it returns `None`.
    pub fn start_flush_sealed(&mut self) -> Result<Option<FlushPlan>> {
        if self.health.is_failed() || !self.needs_flush() {
            return Ok(None);
        }
        let first = self.segments.first_index_from(self.recovery_point());
        let end = self.segments.sealed().len().min(first + FLUSH_SEGMENTS_MAX);
        let up_to = self.segments.base_offset(end).unwrap_or(self.recovery_point());
        let result = FlushPlan::prepare(self, first..end, up_to).and_then(|plan| plan.with_early_sync(self));
        self.health.fail_on_disk_error(result).map(Some)
    }

    /// Records the outcome of a flush. Other flushes may have started and finished in the meantime.
    pub fn finish_flush(&mut self, plan: &FlushPlan, outcome: Result<()>) -> Result<()> {
        self.health.fail_on_disk_error(outcome)?;
        // The kernel reports a write error only once, and a roll may have received it in the meantime.
        if self.health.is_failed() {
            return Ok(());
        }
        self.flush_state.finish_flush(plan.start);
        if plan.has_topic_id {
            self.topic_id_file.mark_synced();
        }
        if let Some(epochs) = &plan.epochs {
            self.epochs.finish_write(epochs);
        }
        if plan.truncations == self.segments.truncations() {
            if let Some(snapshots) = self.snapshots.allocated_mut() {
                snapshots.finish_sync(&plan.snapshots);
            }
            // If the log has rolled at `plan.up_to` since the flush started, the indexes of the newly sealed segment are
            // still unsynced, so the recovery point must stay inside that segment. A power failure could zero the indexes,
            // which would make retention consider the segment expired.
            let is_rolled = plan.active < plan.up_to && self.segments.find(plan.up_to).is_some();
            let up_to = plan.up_to - i64::from(is_rolled);
            self.flush_state.advance_recovery_point(up_to);
            let recovery_point = self.recovery_point();
            self.segments
                .discount_flushed_bytes(recovery_point, self.log_end_offset);
        }
        self.assert_invariants("after a flush")
    }

    /// Records the outcome of [`Writeback::wait`]. An error fails the log, like a failed sync.
    pub fn finish_writeback(&mut self, outcome: Result<()>) -> Result<()> {
        self.health.fail_on_disk_error(outcome)
    }

    /// Returns the offset up to which records may be acknowledged without exceeding the number of unsynced records that
    /// `flush.messages` allows.
    pub fn acknowledgeable_end(&self) -> Offset {
        self.flush_state.acknowledgeable_end(self.log_end_offset, &self.config)
    }

    /// Returns whether acknowledgements are waiting for a sync. One sync covers all waiting appends (group commit).
    pub fn needs_group_commit(&self) -> bool {
        self.acknowledgeable_end() < self.log_end_offset
    }

    /// Returns the number of appended bytes that are not flushed and whose writeback has not been started.
    pub fn dirty_bytes(&self) -> u64 {
        if self.recovery_point() >= self.log_end_offset || self.health.is_failed() {
            0
        } else if self.recovery_point() < self.segments.active_base_offset() {
            self.segments.active.inherited_dirty_bytes + u64::from(self.segments.active.dirty_bytes())
        } else {
            self.segments.active.dirty_bytes().into()
        }
    }

    /// Returns whether there are unsynced records that `flush.ms` will require to be flushed.
    pub fn has_timed_flush(&self) -> bool {
        self.config.flush_ms < i64::MAX && self.recovery_point() < self.log_end_offset
    }

    /// Returns whether there are unsynced records and `flush.ms` has elapsed since the last flush.
    pub fn is_flush_due(&self) -> bool {
        let now = self.dir.env.clock.monotonic();
        self.flush_state
            .has_reached_flush_ms(self.log_end_offset, &self.config, now)
    }

    /// Writes the leader epoch checkpoint if it is out of date.
    pub fn write_epochs(&mut self) -> Result<()> {
        self.health.check()?;
        let result = self.epochs.write_if_dirty(&self.dir);
        self.health.fail_on_disk_error(result)
    }
}

/// The maximum number of segments that one flush holds open. A log may have thousands to sync after an unclean
/// shutdown.
const FLUSH_SEGMENTS_MAX: usize = 8;
