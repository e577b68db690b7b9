//! The active segment of a log: appending to it, deciding when to roll it, and sealing it.
//!
//! A batch becomes visible to readers only after the call that writes the batch has returned.

use std::ops::{Deref, Range};
use std::sync::{Arc, OnceLock};

use klamm_io::{FileHandle, OpenMode};
use klamm_records::BatchHeader;
use klamm_types::{Offset, Timestamp};

use crate::error::{DiskContext, Result};
use crate::file_name::{FileKind, FileName, FileState};
use crate::lazy_box::initial_value;
use crate::log_config::LogConfig;
use crate::offset_index::{OffsetIndex, OffsetPosition};
use crate::partition_dir::PartitionDir;
use crate::recent_batches::RecentBatches;
use crate::segment::{BatchLocation, Indexes, ListedFiles, Segment, SegmentOptions};
use crate::tail_cache::SegmentTail;
use crate::time_index::{TimeIndex, TimestampOffset};
use crate::transaction_index::AbortedTxn;

#[derive(Debug)]
pub(crate) struct ActiveSegment {
    segment: Segment,
    /// Whether the segment has no files yet. The files of a partition's first segment are created by the first append.
    is_deferred: bool,
    /// Whether the `preallocate` setting has extended the file beyond the end of the segment's data.
    is_file_extended: bool,
    /// When this process activated the segment. The age of a segment without timestamps is measured from this time.
    created: Timestamp,
    bytes_since_index_entry: u32,
    roll_jitter_ms: i64,
    recent: RecentBatches,
    /// The position up to which writeback to disk has been started.
    writeback_position: u32,
    /// The bytes of earlier segments that were still dirty when the log rolled to this segment.
    pub(crate) inherited_dirty_bytes: u64,
}

initial_value!(ActiveSegment, ActiveSegment::deferred());

impl Deref for ActiveSegment {
    type Target = Segment;

    fn deref(&self) -> &Segment {
        &self.segment
    }
}

impl ActiveSegment {
    /// Returns the segment of an empty partition without creating files; [`Self::create_first`] replaces it before the
    /// first append. No file name is needed to persist the base offset, because the base offset is 0.
    fn deferred() -> Self {
        let options = SegmentOptions::new(&LogConfig::default(), 0, Timestamp(0));
        let segment = Segment::open(Offset::ZERO, ListedFiles::NONE, options);
        Self {
            is_deferred: true,
            ..Self::new(segment.expect("an empty segment is not too large"), options)
        }
    }

    /// Activates a segment whose files exist.
    pub(crate) fn new(segment: Segment, options: SegmentOptions) -> Self {
        Self {
            writeback_position: segment.size,
            inherited_dirty_bytes: 0,
            recent: RecentBatches::default(),
            segment,
            is_deferred: false,
            is_file_extended: false,
            created: options.now,
            bytes_since_index_entry: 0,
            roll_jitter_ms: options.roll_jitter_ms,
        }
    }

    /// Updates this read-only copy to the state of `source`. Makes no system call.
    pub(crate) fn follow(&mut self, source: &Self, dir: &PartitionDir) {
        self.segment.follow(&source.segment);
        self.recent.follow(&source.recent, &dir.env.tail_cache);
        self.is_deferred = source.is_deferred;
    }

    /// Converts the active segment into an immutable segment. Call [`Self::seal`] first.
    pub(crate) fn into_sealed(self) -> Segment {
        self.segment
    }

    /// Returns the segment so that recovery can update it.
    pub(crate) fn segment_mut(&mut self) -> &mut Segment {
        &mut self.segment
    }

    /// Creates the files of a new segment, replacing any stale files with the same base offset.
    pub(crate) fn create(dir: &PartitionDir, base_offset: Offset, options: SegmentOptions) -> Result<Self> {
        dir.remove(FileName::live(base_offset, FileKind::TransactionIndex))?;
        let mut segment = Self::new(Segment::open(base_offset, ListedFiles::NONE, options)?, options);
        segment.create_files_as(dir, options, |kind| FileName::live(base_offset, kind))?;
        Ok(segment)
    }

    /// Creates the files of the first segment of a log that has none.
    pub(crate) fn create_first(dir: &PartitionDir, options: SegmentOptions) -> Result<Self> {
        let mut segment = Self::new(Segment::open(Offset::ZERO, ListedFiles::NONE, options)?, options);
        segment.create_files_as(dir, options, |kind| FileName::live(Offset::ZERO, kind))?;
        Ok(segment)
    }

    /// Creates the files of a new segment under temporary names. Until [`Self::rename_to_final`] is called, a restart
    /// removes them. Changes nothing on failure.
    pub(crate) fn create_temporary(dir: &PartitionDir, base_offset: Offset, options: SegmentOptions) -> Result<Self> {
        let mut segment = Self::new(Segment::open(base_offset, ListedFiles::NONE, options)?, options);
        if let Err(error) = segment.create_files_as(dir, options, temporary_name) {
            FILES
                .into_iter()
                .try_for_each(|kind| dir.remove(temporary_name(kind)))?;
            return Err(error.into_retriable());
        }
        Ok(segment)
    }

    /// Renames the files from [`Self::create_temporary`] to their final names, which must be unused. Needs neither disk
    /// space nor file descriptors.
    pub(crate) fn rename_to_final(&self, dir: &PartitionDir) -> Result<()> {
        dir.remove(FileName::live(self.base_offset, FileKind::TransactionIndex))?;
        for kind in FILES {
            dir.rename(temporary_name(kind), FileName::live(self.base_offset, kind))?;
        }
        Ok(())
    }

    fn create_files_as(
        &mut self,
        dir: &PartitionDir,
        options: SegmentOptions,
        name: impl Fn(FileKind) -> FileName,
    ) -> Result<()> {
        let log = name(FileKind::Log);
        let base_offset = self.base_offset;
        let file = self.file.get(&dir.env.files, || dir.open(log, OpenMode::Create))?;
        file.set_len(0).disk("resize", &dir.file(log))?;
        if options.preallocate_bytes > 0 {
            let resized = file.set_len(u64::from(options.preallocate_bytes));
            resized.disk("preallocate", &dir.file(log))?;
            self.is_file_extended = true;
        }
        let offsets = OffsetIndex::create(dir, name(FileKind::OffsetIndex), base_offset, options.index_bytes)?;
        let times = TimeIndex::create(dir, name(FileKind::TimeIndex), base_offset, options.index_bytes)?;
        self.segment.indexes = OnceLock::from(Indexes { offsets, times });
        Ok(())
    }

    /// Closes the record file until it is needed again.
    pub(crate) fn close_file(&mut self) {
        self.segment.file.close();
    }

    /// Whether the segment has no files yet.
    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Appends complete batches with a single write. `headers` has the header of each batch.
    ///
    /// # Errors
    /// If the write fails, none of its bytes belong to the segment, and the file is truncated back if possible.
    pub(crate) fn append(
        &mut self,
        dir: &PartitionDir,
        batches: &[u8],
        headers: impl Iterator<Item = BatchHeader>,
        now: Timestamp,
    ) -> Result<()> {
        let position = self.size;
        let log_name = self.log_name();
        let file = self.file(dir)?;
        if let Err(e) = file.write_all_at(batches, u64::from(position)) {
            // Truncate the partially written batch now instead of leaving that to recovery, so that the next append does
            // not overwrite only a part of the batch.
            let _ = file.set_len(u64::from(position));
            self.is_file_extended = false;
            return Err(e).disk("append to", &dir.file(log_name));
        }
        self.segment.size += batches.len() as u32;
        self.segment.modified = now;
        let start = position;
        let mut position = position;
        for batch in headers {
            self.index_batch(dir, position, &batch)?;
            let offsets = [batch.base_offset(), batch.last_offset()];
            let size_bytes = batch.size_bytes() as u32;
            self.recent.push(offsets, position, size_bytes, now);
            position += size_bytes;
        }
        self.recent.cache(start, batches, now);
        Ok(())
    }

    /// Returns the segment's entry in the tail cache.
    pub(crate) fn tail(&self, dir: &PartitionDir) -> Arc<SegmentTail> {
        self.recent.tail(&dir.env.tail_cache)
    }

    /// Like [`Segment::locate`], but returns `None` instead of reading a file.
    pub(crate) fn locate_recent(&self, offset: Offset) -> Option<BatchLocation> {
        self.recent.find(offset)
    }

    /// Returns the number of appended bytes whose writeback has not been started.
    pub(crate) fn dirty_bytes(&self) -> u32 {
        self.size.saturating_sub(self.writeback_position)
    }

    /// Returns the next range to write back, of at most `bytes_max`. The range excludes the end of the segment, because an
    /// append to a page that is being written would have to wait, or would cause the page to be written again.
    pub(crate) fn take_dirty_range(&mut self, bytes_max: u32) -> Range<u64> {
        let start = self.writeback_position;
        let end = self.size.min(start.saturating_add(bytes_max));
        self.writeback_position = (end - end % WRITEBACK_ALIGNMENT).max(start);
        u64::from(start)..u64::from(self.writeback_position)
    }

    /// Updates the timestamps and indexes for an appended batch.
    fn index_batch(&mut self, dir: &PartitionDir, position: u32, batch: &BatchHeader) -> Result<()> {
        if position == 0 {
            self.segment.first_timestamp = OnceLock::from(batch.max_timestamp());
        }
        let mut max = self.max_timestamp(dir)?;
        if batch.max_timestamp() > max.timestamp {
            max = TimestampOffset {
                timestamp: batch.max_timestamp(),
                offset: batch.last_offset(),
            };
            self.segment.max_timestamp = OnceLock::from(max);
        }
        if self.bytes_since_index_entry > self.index_interval_bytes {
            let entry = OffsetPosition {
                offset: batch.last_offset(),
                position,
            };
            let indexes = self.indexes_mut(dir)?;
            indexes.offsets.append(dir, entry)?;
            indexes.times.maybe_append(dir, max)?;
            self.bytes_since_index_entry = 0;
        }
        self.bytes_since_index_entry = self.bytes_since_index_entry.saturating_add(batch.size_bytes() as u32);
        Ok(())
    }

    /// Whether an append of `bytes` up to `last_offset` has to go into a new segment.
    pub(crate) fn should_roll(
        &self,
        dir: &PartitionDir,
        config: &LogConfig,
        bytes: usize,
        last_offset: Offset,
        max_timestamp: Timestamp,
        now: Timestamp,
    ) -> Result<bool> {
        let is_too_large = u64::from(self.size) + bytes as u64 > u64::from(config.segment_bytes);
        if is_too_large || !self.can_hold(last_offset) {
            return Ok(true);
        }
        let roll_ms = config.roll_ms().saturating_sub(self.roll_jitter_ms);
        if self.size > 0 && self.time_waited_for_roll(dir, max_timestamp, now)? > roll_ms {
            return Ok(true);
        }
        let indexes = self.indexes(dir)?;
        Ok(indexes.offsets.is_full() || indexes.times.is_full())
    }

    /// Returns whether the indexes and the first timestamp are in memory, so that [`Self::should_roll`] reads no file.
    pub(crate) fn is_loaded(&self) -> bool {
        self.segment.indexes.get().is_some() && self.segment.first_timestamp.get().is_some()
    }

    /// Returns whether the indexes have capacity for the entries of `batches` more batches.
    pub(crate) fn can_index(&self, dir: &PartitionDir, batches: usize) -> Result<bool> {
        let indexes = self.indexes(dir)?;
        Ok(indexes.offsets.has_capacity_for(batches) && indexes.times.has_capacity_for(batches))
    }

    /// Returns the segment age to compare with `segment.ms`. The age is measured by record timestamps if the records have
    /// timestamps.
    fn time_waited_for_roll(&self, dir: &PartitionDir, max_timestamp: Timestamp, now: Timestamp) -> Result<i64> {
        Ok(match self.first_timestamp(dir)? {
            Some(first) => max_timestamp.ms_since(first),
            None => now.ms_since(self.created),
        })
    }

    /// Truncates the segment before the batch that contains `offset`.
    pub(crate) fn truncate_to(&mut self, dir: &PartitionDir, offset: Offset, now: Timestamp) -> Result<()> {
        let found = self.find(dir, offset)?;
        self.recent = RecentBatches::default();
        self.segment.transactions.truncate_to(dir, offset)?;
        let indexes = self.indexes_mut(dir)?;
        indexes.offsets.truncate_to(dir, offset)?;
        indexes.times.truncate_to(dir, offset)?;
        if let Some(found) = found {
            let file = self.file(dir)?;
            // Sync the truncation. Otherwise, after a power loss, truncated batches could reappear among the batches that
            // were written later.
            let truncated = file.set_len(u64::from(found.position)).and_then(|()| file.sync_data());
            truncated.disk("truncate", &dir.file(self.log_name()))?;
            self.is_file_extended = false;
            self.segment.size = found.position;
            self.writeback_position = self.writeback_position.min(found.position);
        }
        if self.size == 0 {
            self.created = now;
            self.segment.first_timestamp.take();
        }
        self.bytes_since_index_entry = 0;
        self.segment.max_timestamp = OnceLock::from(self.read_max_timestamp(dir)?);
        Ok(())
    }

    /// Seals the segment: appends the final time index entry and trims preallocated space from all files. Returns
    /// `true` if a file changed.
    pub(crate) fn seal(&mut self, dir: &PartitionDir) -> Result<bool> {
        if self.is_deferred {
            return Ok(false);
        }
        self.segment.transactions.close_file();
        let max = self.max_timestamp(dir)?;
        let indexes = self.indexes_mut(dir)?;
        indexes.times.maybe_append(dir, max)?;
        let mut is_changed = indexes.offsets.trim(dir)?;
        is_changed |= indexes.times.trim(dir)?;
        if std::mem::take(&mut self.is_file_extended) {
            let trimmed = self.file(dir)?.set_len(u64::from(self.size));
            trimmed.disk("trim", &dir.file(self.log_name()))?;
            is_changed = true;
        }
        Ok(is_changed)
    }

    /// Preallocates `count` transaction index entries, so that indexing an abort marker cannot run out of disk space
    /// after the marker is appended.
    pub(crate) fn preallocate_aborted_txns(&mut self, dir: &PartitionDir, count: usize) -> Result<()> {
        match count {
            0 => Ok(()),
            _ => self.segment.transactions.preallocate(dir, count),
        }
    }

    /// Adds an aborted transaction, whose marker is in this segment, to the transaction index.
    pub(crate) fn append_aborted_txn(&mut self, dir: &PartitionDir, entry: AbortedTxn) -> Result<()> {
        self.segment.transactions.append(dir, entry)
    }

    /// Returns the file to sync to make the segment durable. The indexes need no sync, because crash recovery rebuilds
    /// them.
    pub(crate) fn handle(&self, dir: &PartitionDir) -> Result<Option<FileHandle>> {
        if self.is_deferred {
            Ok(None)
        } else {
            self.file(dir).map(Some)
        }
    }

    fn indexes_mut(&mut self, dir: &PartitionDir) -> Result<&mut Indexes> {
        self.segment.indexes(dir)?;
        Ok(self.segment.indexes.get_mut().expect("the indexes were just opened"))
    }
}

/// Returns the temporary name for a file whose final name is still in use. The name has a base offset that no segment can
/// have, and the `.deleted` suffix, so startup removes the file.
pub(crate) const fn temporary_name(kind: FileKind) -> FileName {
    FileName::live(Offset(i64::MAX), kind).in_state(FileState::Deleted)
}

/// Writeback ends at a multiple of this many bytes, which is a multiple of the page size.
const WRITEBACK_ALIGNMENT: u32 = 256 << 10;
/// The files that every new segment has.
const FILES: [FileKind; 3] = [FileKind::Log, FileKind::OffsetIndex, FileKind::TimeIndex];
