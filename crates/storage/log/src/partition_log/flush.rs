//! Segment rolling and flushing.
//!
//! A roll does not sync. [`PartitionLog::needs_flush`] reports the sealed segment, and the log's owner runs
//! [`PartitionLog::start_flush_sealed`] on a disk thread. The recovery point therefore follows the active segment, and crash
//! recovery reads little more than that segment. Until that flush, the sealed segment has a [`RollMarker`].

use std::ops::Range;
use std::path::PathBuf;

use klamm_io::FileHandle;
use klamm_types::Offset;

use super::PartitionLog;
use super::flush_state::FlushStart;
use super::roll_markers::RollMarker;
use crate::active_segment::ActiveSegment;
use crate::error::{DiskContext, LogError, Result};
use crate::leader_epochs::EpochsWrite;
use crate::partition_dir::PartitionDir;

/// The syncs that make a log durable up to an offset. They can be slow, so they run without borrowing the log.
/// [`PartitionLog::finish_flush`] then advances the recovery point.
#[derive(Debug)]
pub struct FlushPlan {
    dir: PartitionDir,
    files: Vec<FileHandle>,
    /// The write of the leader epoch checkpoint. It is part of the flush because recovery does not rebuild leader epochs
    /// below the recovery point.
    epochs: Option<EpochsWrite>,
    dirs: Vec<PathBuf>,
    /// The new recovery point.
    up_to: Offset,
    /// The markers of the sealed segments among `files`.
    markers: Vec<RollMarker>,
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
        let markers = log.roll_markers_below(log.segments.base_offset(segments.end).unwrap_or(up_to));
        if up_to > log.recovery_point() || !markers.is_empty() {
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
            dir: log.dir.clone(),
            files,
            epochs,
            dirs: log.flush_state.unsynced_dirs(&log.dir),
            up_to,
            markers,
            truncations: log.segments.truncations(),
            start: log.flush_state.start_flush(log.dir.env.clock.monotonic()),
            snapshots,
            has_topic_id,
        })
    }

    /// Performs the syncs.
    ///
    /// # Errors
    /// Returns the first error. Data covered by a failed sync may never become durable.
    pub fn run(&self) -> Result<()> {
        let disk = &*self.dir.env.disk;
        for file in &self.files {
            file.sync_data().disk("sync a file in", self.dir.path())?;
        }
        if let Some(epochs) = &self.epochs {
            epochs.run(disk)?;
        }
        for dir in &self.dirs {
            disk.sync_dir(dir).disk("sync", dir)?;
        }
        RollMarker::remove_all(&self.markers, &self.dir)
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
        let end = match self.segments.active.next_offset(&self.dir) {
            // Recovery ends the log at the corruption in any case.
            Err(LogError::Corrupt { .. }) => self.log_end_offset,
            end => end?,
        };
        let marker = (self.segments.active.size() > 0).then_some(RollMarker { end });
        self.flush_state.record_dir_change();
        marker.map_or(Ok(()), |marker| marker.create(&self.dir))?;
        let options = self.dir.segment_options(&self.config);
        let mut next = match ActiveSegment::create_temporary(&self.dir, base_offset, options) {
            Err(error) => return marker.map_or(Ok(()), |marker| marker.remove(&self.dir)).and(Err(error)),
            Ok(next) => next,
        };
        let renamed = next.rename_to_final(&self.dir);
        self.health.fail_on_any_error(renamed)?;
        next.inherited_dirty_bytes = self.dirty_bytes();
        self.segments.push(next);
        self.roll_markers.extend(marker);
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
        let unflushed = self.first_unsynced_segment()..self.segments.count();
        let result = FlushPlan::prepare(self, unflushed, self.log_end_offset);
        self.health.fail_on_disk_error(result)
    }

    /// Returns whether a sealed segment needs a background flush. This check is cheap enough to call after every append.
    pub fn needs_flush(&self) -> bool {
        self.recovery_point() < self.segments.active_base_offset() || !self.roll_markers.is_empty()
    }

    /// Returns the syncs for the oldest unflushed sealed segments. Repeat until it returns `None`.
    pub fn start_flush_sealed(&mut self) -> Result<Option<FlushPlan>> {
        if self.health.is_failed() || !self.needs_flush() {
            return Ok(None);
        }
        let first = self.first_unsynced_segment();
        let end = self.segments.sealed().len().min(first + FLUSH_SEGMENTS_MAX);
        let up_to = self.segments.base_offset(end).unwrap_or(self.recovery_point());
        let result = FlushPlan::prepare(self, first..end, up_to);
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
            self.untrack_roll_markers(&plan.markers);
            self.flush_state.advance_recovery_point(plan.up_to);
            let recovery_point = self.recovery_point();
            self.segments
                .discount_flushed_bytes(recovery_point, self.log_end_offset);
        }
        self.assert_invariants("after a flush")
    }

    /// Returns the index of the first segment with a file that may not be synced.
    pub(super) fn first_unsynced_segment(&self) -> usize {
        let marked = self.roll_markers.first().map(|marker| marker.end - 1);
        let recovery_point = self.recovery_point();
        self.segments
            .first_index_from(marked.map_or(recovery_point, |marked| marked.min(recovery_point)))
    }

    /// Syncs the marked segments that end at or before `end`, and removes their markers. Unlike a flush, this needs no disk space.
    pub(super) fn sync_marked_segments(&mut self, end: Offset) -> Result<()> {
        let markers = self.roll_markers_below(end);
        if markers.is_empty() {
            return Ok(());
        }
        let indexes = markers
            .iter()
            .filter_map(|marker| self.segments.index_of(marker.end - 1));
        for segment in indexes.filter_map(|index| self.segments.get(index)) {
            for file in segment.handles(&self.dir)? {
                file.sync_data().disk("sync a file in", self.dir.path())?;
            }
        }
        self.flush_state.sync_dir(&self.dir)?;
        RollMarker::remove_all(&markers, &self.dir)?;
        self.untrack_roll_markers(&markers);
        Ok(())
    }

    pub(super) fn roll_markers_below(&self, end: Offset) -> Vec<RollMarker> {
        let markers = self.roll_markers.iter().copied();
        markers.take_while(|marker| marker.end <= end).collect()
    }

    pub(super) fn untrack_roll_markers(&mut self, removed: &[RollMarker]) {
        if let Some(markers) = self.roll_markers.allocated_mut() {
            markers.retain(|marker| !removed.contains(marker));
        }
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
