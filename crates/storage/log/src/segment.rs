//! Read access to one segment of a log: the record file and its three indexes.
//!
//! ```text
//! <base offset>.log        consecutive batches in the wire format
//! <base offset>.index      offset → position
//! <base offset>.timeindex  timestamp → offset
//! <base offset>.txnindex   aborted transactions, if any
//! ```
//! A sealed segment is immutable and shared with readers, which search it without borrowing the log. The active segment is
//! owned by [`ActiveSegment`](crate::active_segment::ActiveSegment), which appends to it. Bytes after `size` are not
//! part of the log. Files are opened lazily.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use klamm_io::{DiskThreads, FileHandle, OpenMode};
use klamm_records::{Batch, BatchHeader};
use klamm_types::{Offset, Timestamp};

use crate::batch_reader::{BatchReader, HEADER_WINDOW_BYTES, HeaderReader, ReadError};
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{FileKind, FileName};
use crate::index_builder::IndexBuilder;
use crate::log_config::LogConfig;
use crate::offset_index::OffsetIndex;
use crate::open_files::{FileSlot, share_again};
use crate::partition_dir::PartitionDir;
use crate::read_ahead::ReadAhead;
use crate::time_index::{TimeIndex, TimestampOffset};
use crate::transaction_index::TransactionIndex;

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base_offset: Offset,
    /// The size in bytes of the complete batches at the start of the file.
    pub(crate) size: u32,
    pub(crate) file: FileSlot,
    pub(crate) indexes: OnceLock<Indexes>,
    /// Held while the indexes are opened, which may have to write them.
    opening: Mutex<()>,
    listed: ListedFiles,
    pub(crate) transactions: TransactionIndex,
    /// The segment's largest timestamp, and the last offset of the batch with that timestamp. Loaded lazily.
    pub(crate) max_timestamp: OnceLock<TimestampOffset>,
    /// The timestamp of the first batch. The age of the segment is measured from this timestamp.
    pub(crate) first_timestamp: OnceLock<Timestamp>,
    /// When the record file was last written.
    pub(crate) modified: Timestamp,
    pub(crate) index_interval_bytes: u32,
    pub(crate) index_bytes: u32,
    /// The position of the first known corrupt batch. No data from this position on is served.
    corrupt_from: AtomicU32,
    read_ahead: OnceLock<Arc<ReadAhead>>,
}

#[derive(Debug)]
pub(crate) struct Indexes {
    pub(crate) offsets: OffsetIndex,
    pub(crate) times: TimeIndex,
}

/// The lengths of a segment's files according to the directory listing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedFiles {
    pub(crate) log: Option<u64>,
    pub(crate) offset_index: Option<u64>,
    pub(crate) time_index: Option<u64>,
    pub(crate) transaction_index: Option<u64>,
    /// When the record file was last written; -1 if that is not known.
    pub(crate) modified: Timestamp,
}

impl ListedFiles {
    pub(crate) const NONE: Self = Self {
        log: None,
        offset_index: None,
        time_index: None,
        transaction_index: None,
        modified: Timestamp::NONE,
    };
}

/// The position and header of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    pub(crate) position: u32,
    pub(crate) header: BatchHeader,
}

/// The position and size of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLocation {
    pub(crate) position: u32,
    pub(crate) size_bytes: u32,
    /// When this process appended the batch, or `None` if that is not known.
    pub(crate) appended_at: Option<Timestamp>,
}

/// The log settings and the current time that a segment needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentOptions {
    pub(crate) index_interval_bytes: u32,
    pub(crate) index_bytes: u32,
    pub(crate) roll_jitter_ms: i64,
    pub(crate) now: Timestamp,
    /// The length to preallocate for the file, or 0 for none.
    pub(crate) preallocate_bytes: u32,
}

impl SegmentOptions {
    pub(crate) fn new(config: &LogConfig, random: u64, now: Timestamp) -> Self {
        Self {
            index_interval_bytes: config.index_interval_bytes,
            index_bytes: config.segment_index_bytes,
            roll_jitter_ms: config.roll_jitter_ms(random),
            now,
            preallocate_bytes: if config.preallocate { config.segment_bytes } else { 0 },
        }
    }
}

impl Segment {
    /// Creates a segment from a directory listing without opening any file.
    ///
    /// # Errors
    /// `Corrupt` if the file is larger than a segment can be.
    pub(crate) fn open(base_offset: Offset, listed: ListedFiles, options: SegmentOptions) -> Result<Self> {
        let len = listed.log.unwrap_or(0);
        let size = i32::try_from(len).map_err(|_| LogError::Corrupt {
            path: FileName::live(base_offset, FileKind::Log).to_string().into(),
            reason: format!("the segment size of {len} bytes exceeds the maximum"),
        })?;
        Ok(Self {
            base_offset,
            size: size.unsigned_abs(),
            file: FileSlot::default(),
            indexes: OnceLock::new(),
            opening: Mutex::default(),
            listed,
            transactions: TransactionIndex::new(base_offset, listed.transaction_index.unwrap_or(0)),
            max_timestamp: OnceLock::new(),
            first_timestamp: OnceLock::new(),
            modified: match listed.modified {
                Timestamp::NONE => options.now,
                modified => modified,
            },
            index_interval_bytes: options.index_interval_bytes,
            index_bytes: options.index_bytes,
            corrupt_from: AtomicU32::new(u32::MAX),
            read_ahead: OnceLock::new(),
        })
    }

    /// Returns a copy of the segment whose offset and time indexes will be rebuilt.
    pub(crate) fn without_indexes(&self, dir: &PartitionDir, options: SegmentOptions) -> Result<Self> {
        let listed = ListedFiles {
            offset_index: None,
            time_index: None,
            ..self.listed_files()
        };
        Ok(Self {
            transactions: self.transactions.restore(dir)?,
            ..Self::open(self.base_offset, listed, options)?
        })
    }

    /// Returns the position of the first known corrupt batch, or `u32::MAX` if there is none.
    pub(crate) fn intact_end(&self) -> u32 {
        self.corrupt_from.load(Ordering::Relaxed)
    }

    /// Records a corrupt batch. Returns `false` if corruption at or before `position` was already known.
    pub(crate) fn mark_corrupt(&self, position: u32) -> bool {
        self.corrupt_from.fetch_min(position, Ordering::Relaxed) > position
    }

    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    pub(crate) fn size(&self) -> u32 {
        self.size
    }

    pub(crate) fn file(&self, dir: &PartitionDir) -> Result<FileHandle> {
        self.file
            .get(&dir.env.files, || dir.open(self.log_name(), OpenMode::ReadWrite))
    }

    /// Returns whether `offset` can be stored relative to the base offset.
    pub(crate) fn can_hold(&self, offset: Offset) -> bool {
        (0..=i64::from(i32::MAX)).contains(&(offset - self.base_offset))
    }

    /// Returns the largest timestamp in the first batch, or `None` if the segment is empty or that batch has no timestamp.
    pub(crate) fn first_timestamp(&self, dir: &PartitionDir) -> Result<Option<Timestamp>> {
        if self.first_timestamp.get().is_none() && self.size > 0 {
            let file = self.file(dir)?;
            let mut headers = HeaderReader::new(file.as_ref(), 0, self.size);
            if let Some((_, header)) = headers.next().map_err(|e| self.read_error(dir, e))? {
                let _ = self.first_timestamp.set(header.max_timestamp());
            }
        }
        Ok(self.first_timestamp.get().copied().filter(|first| first.0 >= 0))
    }

    /// Returns the segment's largest timestamp and the last offset of the batch with that timestamp. If no record has a
    /// timestamp, returns -1 and the base offset.
    pub(crate) fn max_timestamp(&self, dir: &PartitionDir) -> Result<TimestampOffset> {
        if let Some(max) = self.max_timestamp.get() {
            return Ok(*max);
        }
        let max = match self.size {
            0 => None,
            _ => self.indexes(dir)?.times.last(),
        };
        let max = max.unwrap_or(TimestampOffset {
            timestamp: Timestamp::NONE,
            offset: self.base_offset,
        });
        Ok(*self.max_timestamp.get_or_init(|| max))
    }

    /// Returns the timestamp that retention uses: the largest record timestamp, or the file's modification time if
    /// there is none.
    pub(crate) fn largest_timestamp(&self, dir: &PartitionDir) -> Result<Timestamp> {
        let max = self.max_timestamp(dir)?.timestamp;
        Ok(if max.0 >= 0 { max } else { self.modified })
    }

    pub(crate) fn modified(&self) -> Timestamp {
        self.modified
    }

    /// Returns the batch that contains `offset`, or the first batch after `offset` if no batch contains it.
    pub(crate) fn find(&self, dir: &PartitionDir, offset: Offset) -> Result<Option<BatchPosition>> {
        if self.size == 0 {
            return Ok(None);
        }
        let position = self.indexes(dir)?.offsets.lookup(dir, offset)?;
        let file = self.file(dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), position, self.size);
        loop {
            match headers.next().map_err(|e| self.read_error(dir, e))? {
                // The indexed batch must end at or before `offset`. Otherwise the scan could skip earlier batches.
                Some((at, header)) if at == position && position > 0 && header.last_offset() > offset => {
                    return Err(LogError::Corrupt {
                        path: self.path(dir),
                        reason: format!(
                            "the offset index points to a batch that ends at offset {}, after the requested offset {offset}",
                            header.last_offset()
                        ),
                    });
                }
                Some((position, header)) if header.last_offset() >= offset => {
                    return Ok(Some(BatchPosition { position, header }));
                }
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// Like [`Self::find`], for a caller that does not need the batch's header.
    pub(crate) fn locate(&self, dir: &PartitionDir, offset: Offset) -> Result<Option<BatchLocation>> {
        Ok(self.find(dir, offset)?.map(|found| BatchLocation {
            position: found.position,
            size_bytes: found.header.size_bytes() as u32,
            appended_at: None,
        }))
    }

    /// Returns whether the index entries and batch headers that [`Self::locate`] reads are in memory.
    pub(crate) fn is_lookup_cached(&self, dir: &PartitionDir, offset: Offset) -> bool {
        let Some(Indexes { offsets, .. }) = self.indexes.get() else {
            return false;
        };
        offsets.cached_scan_range(dir, offset).is_some_and(|scan| {
            let end = scan.end.saturating_add(HEADER_WINDOW_BYTES as u32).min(self.size);
            self.file.is_cached(u64::from(scan.start)..u64::from(end))
        })
    }

    /// Returns a copy for offset lookups without borrowing the log, which is valid until the segment is truncated. Its time
    /// index and transaction index are empty.
    pub(crate) fn snapshot(&self, dir: &PartitionDir) -> Result<Self> {
        Ok(Self {
            file: FileSlot::pinned(self.file(dir)?),
            indexes: OnceLock::from(Indexes {
                offsets: self.indexes(dir)?.offsets.snapshot(dir)?,
                ..self.empty_indexes()
            }),
            opening: Mutex::default(),
            transactions: TransactionIndex::new(self.base_offset, 0),
            max_timestamp: OnceLock::new(),
            first_timestamp: OnceLock::new(),
            corrupt_from: AtomicU32::new(self.intact_end()),
            read_ahead: OnceLock::from(self.read_ahead().clone()),
            ..*self
        })
    }

    /// Updates this read-only copy to the state of `source`, whose open files it shares. Makes no system call.
    pub(crate) fn follow(&mut self, source: &Self) {
        let (offsets, times) = self.indexes.take().map(|own| (own.offsets, own.times)).unzip();
        let indexes = source.indexes.get().map(|indexes| Indexes {
            offsets: indexes.offsets.share(offsets),
            times: indexes.times.share(times),
        });
        let mut transactions = std::mem::replace(&mut self.transactions, TransactionIndex::new(source.base_offset, 0));
        transactions.follow(&source.transactions);
        *self = Self {
            file: source.file.share(std::mem::take(&mut self.file)),
            indexes: indexes.map_or_else(OnceLock::new, OnceLock::from),
            opening: Mutex::default(),
            transactions,
            max_timestamp: source.max_timestamp.clone(),
            first_timestamp: source.first_timestamp.clone(),
            corrupt_from: AtomicU32::new(source.intact_end()),
            read_ahead: share_again(source.read_ahead(), std::mem::take(&mut self.read_ahead)),
            ..*source
        };
    }

    pub(crate) fn read_ahead(&self) -> &Arc<ReadAhead> {
        self.read_ahead.get_or_init(Arc::default)
    }

    /// The offset after the last batch.
    pub(crate) fn next_offset(&self, dir: &PartitionDir) -> Result<Offset> {
        if self.size == 0 {
            return Ok(self.base_offset);
        }
        let indexed = self.indexes(dir)?.offsets.last();
        let position = indexed.map_or(0, |entry| entry.position);
        let file = self.file(dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), position, self.size);
        let mut next_offset = self.base_offset;
        while let Some((_, header)) = headers.next().map_err(|e| self.read_error(dir, e))? {
            next_offset = header.next_offset();
        }
        if let Some(entry) = indexed.filter(|entry| entry.offset >= next_offset) {
            return Err(LogError::Corrupt {
                path: self.path(dir),
                reason: format!(
                    "the segment ends at offset {next_offset}, but its index has an entry for offset {}",
                    entry.offset
                ),
            });
        }
        Ok(next_offset)
    }

    /// Calls `visit` with each batch in `positions` until it returns false.
    pub(crate) fn for_each_batch(
        &self,
        dir: &PartitionDir,
        positions: std::ops::Range<u32>,
        mut visit: impl FnMut(u32, &Batch<'_>) -> Result<bool>,
    ) -> Result<()> {
        let file = self.file(dir)?;
        let mut batches = BatchReader::new(file.as_ref(), positions.start, positions.end.min(self.size));
        while let Some((position, batch)) = batches.next().map_err(|e| self.read_error(dir, e))? {
            if !visit(position, &batch)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the indexes, rebuilding them if they are missing or fail the sanity check.
    pub(crate) fn indexes(&self, dir: &PartitionDir) -> Result<&Indexes> {
        if let Some(indexes) = self.indexes.get() {
            return Ok(indexes);
        }
        let _guard = self.opening.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(indexes) = self.indexes.get() {
            return Ok(indexes);
        }
        let indexes = match self.open_indexes(dir)? {
            Some(indexes) => indexes,
            None => {
                tracing::warn!(segment = %dir.file(self.log_name()).display(), "the index is missing or corrupt; rebuilding it");
                let (offset_index, time_index) = self.rebuild_indexes(dir)?;
                Indexes {
                    offsets: OffsetIndex::open(dir, self.base_offset, self.index_bytes, offset_index)?,
                    times: TimeIndex::open(dir, self.base_offset, self.index_bytes, time_index)?,
                }
            }
        };
        Ok(self.indexes.get_or_init(|| indexes))
    }

    /// Opens the existing indexes. Returns `None` if they must be rebuilt.
    fn open_indexes(&self, dir: &PartitionDir) -> Result<Option<Indexes>> {
        if self.size == 0 {
            return Ok(Some(self.empty_indexes()));
        }
        let (Some(offset_len), Some(time_len)) = (self.listed.offset_index, self.listed.time_index) else {
            return Ok(None);
        };
        if offset_len % 8 != 0 || time_len % 12 != 0 {
            return Ok(None);
        }
        let mut indexes = Indexes {
            offsets: OffsetIndex::open(dir, self.base_offset, self.index_bytes, offset_len)?,
            times: TimeIndex::open(dir, self.base_offset, self.index_bytes, time_len)?,
        };
        let is_offsets_sane = match indexes.offsets.last() {
            // The first batch is never indexed, so an entry with position 0 is zeroed space that was never written.
            Some(last) => last.offset >= self.base_offset && (1..self.size).contains(&last.position),
            None => true,
        };
        let is_times_sane = match (indexes.times.get(dir, 0)?, indexes.times.last()) {
            // A timestamp of 0 in the last entry may be zeroed space, for which retention would delete the segment.
            (_, Some(last)) if last.timestamp.0 == 0 => {
                indexes.times.entries() == 1 && IndexBuilder::scan(self, dir)?.max == last
            }
            (Some(first), Some(last)) => last.timestamp >= first.timestamp && last.offset >= self.base_offset,
            // An empty time index is valid only if no record has a timestamp. This also holds for the active segment,
            // because a clean shutdown adds an entry and any other shutdown is followed by recovery.
            _ => self.first_timestamp(dir)?.is_none(),
        };
        indexes.times.close_file();
        Ok((is_offsets_sane && is_times_sane).then_some(indexes))
    }

    /// Returns empty indexes. Any stale file contents are trimmed when the segment is sealed.
    fn empty_indexes(&self) -> Indexes {
        let offset_len = self.listed.offset_index;
        let time_len = self.listed.time_index;
        let base_offset = self.base_offset;
        let bytes = self.index_bytes;
        Indexes {
            offsets: OffsetIndex::for_empty_segment(base_offset, bytes, offset_len),
            times: TimeIndex::for_empty_segment(base_offset, bytes, time_len),
        }
    }

    /// Rebuilds both indexes from the batches and returns their file lengths. Syncs them immediately, because segments
    /// below the recovery point are never synced again. A power failure could otherwise leave a zeroed time index,
    /// which would make retention consider the segment expired.
    fn rebuild_indexes(&self, dir: &PartitionDir) -> Result<(u64, u64)> {
        let lens = IndexBuilder::scan(self, dir)?.write(dir)?;
        // A request thread gets here if its search continues into a segment whose indexes are missing or corrupt.
        DiskThreads::allow_inline_sync(|| self.sync_index_files(dir))?;
        Ok(lens)
    }

    fn sync_index_files(&self, dir: &PartitionDir) -> Result<()> {
        for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
            let name = FileName::live(self.base_offset, kind);
            let synced = dir.open(name, OpenMode::ReadWrite)?.sync_data();
            synced.disk("sync", &dir.file(name))?;
        }
        dir.sync()
    }

    /// The largest timestamp from the time index and the batches after its last entry.
    pub(crate) fn read_max_timestamp(&self, dir: &PartitionDir) -> Result<TimestampOffset> {
        let indexes = self.indexes(dir)?;
        let mut max = indexes.times.last().unwrap_or(TimestampOffset {
            timestamp: Timestamp::NONE,
            offset: self.base_offset,
        });
        let position = indexes.offsets.lookup(dir, max.offset)?;
        let file = self.file(dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), position, self.size);
        while let Some((_, header)) = headers.next().map_err(|e| self.read_error(dir, e))? {
            if header.max_timestamp() > max.timestamp {
                max = TimestampOffset {
                    timestamp: header.max_timestamp(),
                    offset: header.last_offset(),
                };
            }
        }
        Ok(max)
    }

    /// The files that must be synced for a sealed segment to be durable.
    pub(crate) fn handles(&self, dir: &PartitionDir) -> Result<Vec<FileHandle>> {
        let mut handles = vec![self.file(dir)?];
        if let Some(indexes) = self.indexes.get() {
            handles.push(indexes.offsets.handle(dir)?);
            handles.push(indexes.times.handle(dir)?);
        }
        handles.extend(self.transactions.handle(dir)?);
        Ok(handles)
    }

    /// The files that [`Self::handles`] would open.
    pub(crate) fn paths(&self, dir: &PartitionDir) -> Vec<PathBuf> {
        let indexes = self.indexes.get();
        let mut kinds = vec![FileKind::Log];
        if indexes.is_some_and(|indexes| indexes.offsets.has_file()) {
            kinds.push(FileKind::OffsetIndex);
        }
        if indexes.is_some_and(|indexes| indexes.times.has_file()) {
            kinds.push(FileKind::TimeIndex);
        }
        if self.transactions.has_file() {
            kinds.push(FileKind::TransactionIndex);
        }
        let path = |kind| dir.file(FileName::live(self.base_offset, kind));
        kinds.into_iter().map(path).collect()
    }

    /// Returns the current state of the files, for reopening the segment.
    pub(crate) fn listed_files(&self) -> ListedFiles {
        let indexes = self.indexes.get();
        ListedFiles {
            log: Some(u64::from(self.size)),
            offset_index: indexes.map_or(self.listed.offset_index, |indexes| indexes.offsets.file_len()),
            time_index: indexes.map_or(self.listed.time_index, |indexes| indexes.times.file_len()),
            transaction_index: Some(self.transactions.len()),
            modified: self.modified,
        }
    }

    /// Applies the result of recovery: the valid size and the rebuilt indexes. Writing the active segment's indexes is
    /// deferred, because thousands of partitions may need recovery after a crash.
    pub(crate) fn apply_recovery(
        &mut self,
        dir: &PartitionDir,
        size: u32,
        builder: &IndexBuilder,
        is_active: bool,
    ) -> Result<()> {
        let path = dir.file(self.log_name());
        if self.size > size {
            let file = self.file(dir)?;
            let torn = (self.size - size) as usize;
            // Durably overwrite the torn batch's header before truncating. A power failure can undo the truncation and
            // later writes. The torn batch could then become valid, because files are extended with zeros and many batches
            // end with a zero byte. If the process crashes between the overwrite and the truncation, recovery repeats both
            // steps.
            let overwritten =
                file.write_all_at(&[0; OVERWRITTEN_BYTES][..torn.min(OVERWRITTEN_BYTES)], u64::from(size));
            overwritten
                .and_then(|()| file.sync_data())
                .disk("overwrite the incomplete batch at the end of", &path)?;
            let truncated = file.set_len(u64::from(size));
            truncated.and_then(|()| file.sync_data()).disk("truncate", &path)?;
        }
        let was_empty = self.size == 0;
        self.size = size;
        if was_empty {
            // Skip writing index files for an empty segment, because thousands of partitions may be empty after a crash.
            self.indexes = OnceLock::from(self.empty_indexes());
            return Ok(());
        }
        let base_offset = self.base_offset;
        let bytes_max = self.index_bytes;
        let indexes = if is_active {
            let offset_len = self.listed.offset_index;
            let time_len = self.listed.time_index;
            let times = builder.time_entries();
            Indexes {
                offsets: OffsetIndex::recovered(dir, base_offset, bytes_max, offset_len, &builder.offsets)?,
                times: TimeIndex::recovered(dir, base_offset, bytes_max, time_len, &times)?,
            }
        } else {
            let (offset_len, time_len) = builder.write(dir)?;
            Indexes {
                offsets: OffsetIndex::open(dir, base_offset, bytes_max, offset_len)?,
                times: TimeIndex::open(dir, base_offset, bytes_max, time_len)?,
            }
        };
        self.indexes = OnceLock::from(indexes);
        self.max_timestamp = OnceLock::from(builder.max);
        self.first_timestamp.take();
        Ok(())
    }

    pub(crate) fn index_builder(&self) -> IndexBuilder {
        IndexBuilder::new(self.base_offset, self.index_interval_bytes)
    }

    pub(crate) fn read_error(&self, dir: &PartitionDir, error: ReadError) -> LogError {
        error.into_log_error(&self.path(dir))
    }

    /// Returns the path of the `.log` file.
    pub(crate) fn path(&self, dir: &PartitionDir) -> PathBuf {
        dir.file(self.log_name())
    }

    pub(crate) fn log_name(&self) -> FileName {
        FileName::live(self.base_offset, FileKind::Log)
    }
}

/// The number of bytes to overwrite at the start of a torn batch. It covers the length and checksum fields of the batch
/// header.
const OVERWRITTEN_BYTES: usize = 64;
