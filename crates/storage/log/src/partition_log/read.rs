//! The read path: maps an offset to a range of a segment file, limited by the fetch isolation. It reads no record data.

use std::sync::Arc;

use klamm_types::{Offset, Timestamp};

use super::segments::UpperPosition;
use super::{LogSegments, PartitionLog};
use crate::error::{LogError, Result};
use crate::leader_epochs::LeaderEpochs;
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;
use crate::region::{FileRegion, LayoutVersion, SegmentExtent};
use crate::segment::{BatchLocation, Segment};
use crate::tail_cache::TAIL_BYTES_MAX;
use crate::transaction_index::{AbortedTxn, TransactionIndex};

/// The segments of a log, and the offsets that limit fetches and ListOffsets lookups.
#[derive(Debug)]
pub struct LogReader<'a> {
    pub(super) dir: &'a PartitionDir,
    pub(super) config: &'a LogConfig,
    pub(super) segments: &'a LogSegments,
    pub(super) epochs: &'a LeaderEpochs,
    pub(super) log_start_offset: Offset,
    pub(super) last_stable_offset: Offset,
    pub(super) high_watermark: Offset,
    pub(super) log_end_offset: Offset,
}

/// The upper limit of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchIsolation {
    /// Read up to the log end offset, as followers do.
    LogEnd,
    HighWatermark,
    /// Read up to the last stable offset, as `read_committed` consumers do.
    LastStable,
}

#[derive(Clone, Debug, Default)]
pub struct ReadInfo {
    /// The file range with the batches, or `None` if no records are visible yet. The last batch may be incomplete because
    /// of the size limit. The first batch may start before the requested offset, because batches are never split.
    pub region: Option<FileRegion>,
    /// Whether the size limit cuts the first batch short, so that the region has no complete batch.
    pub is_first_incomplete: bool,
    /// Transactions whose records a read_committed reader has to skip, in the order of their markers.
    pub aborted: Vec<AbortedTxn>,
}

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
struct ReadRequest {
    from: Offset,
    max_bytes: u32,
    /// Whether to return the complete first batch even if it exceeds `max_bytes`.
    min_one_message: bool,
    /// The log's layout version when the read started.
    layout_version: LayoutVersion,
    now: Timestamp,
}

/// The first step of a read: either the result for a recent batch, or a search to run without borrowing the log.
#[derive(Debug)]
pub enum ReadStart {
    Found(ReadInfo),
    Search(ReadSearch),
}

/// A search of sealed segments, or of a snapshot of the active segment. It runs without borrowing the log, because it may
/// have to read or rebuild indexes.
#[derive(Debug)]
pub struct ReadSearch {
    dir: PartitionDir,
    segments: Arc<Vec<Arc<Segment>>>,
    first: usize,
    request: ReadRequest,
    end: UpperPosition,
    /// The end offset of the last of `segments`.
    next_offset: Offset,
    /// The active segment's aborted transactions. Set only for `read_committed` reads.
    aborted: Option<TransactionIndex>,
}

impl ReadSearch {
    /// Finds the batches. Returns `None` if compaction removed all requested records from the sealed segments. The
    /// caller must then read again from [`Self::next_offset`].
    pub fn run(&self) -> Result<Option<ReadInfo>> {
        match self.search() {
            // Retention deleted the segment during the search, so the requested offset is now below the log start offset.
            Err(error) if error.is_missing_file() => Err(LogError::OffsetOutOfRange {
                offset: self.request.from,
                start: self.next_offset,
                end: self.next_offset,
            }),
            result => result,
        }
    }

    fn search(&self) -> Result<Option<ReadInfo>> {
        let end_segment = self.end.segment_index;
        for (index, segment) in self.segments.iter().enumerate().take(end_segment + 1).skip(self.first) {
            let next = self.segments.get(index + 1);
            let next = next.map_or(self.next_offset, |next| next.base_offset());
            // The segment may have no batch at or after the offset, because compaction can remove the end of a segment.
            let Some(found) = segment.locate(&self.dir, self.request.from)? else {
                continue;
            };
            let end = if index == end_segment {
                self.locate_end(segment)?
            } else {
                segment.size()
            };
            let (mut info, region_end) = region_from(&self.dir, segment, found, &self.request, end, next)?;
            if let Some(active) = &self.aborted {
                let upper = offset_bound(&self.dir, segment, region_end)?.unwrap_or(next);
                info.aborted = self.aborted_txns(index, upper, active)?;
            }
            return Ok(Some(info));
        }
        Ok(None)
    }

    /// Returns the position of the read limit in the segment that contains it.
    fn locate_end(&self, segment: &Segment) -> Result<u32> {
        if let Some(position) = self.end.position {
            return Ok(position);
        }
        let found = segment.locate(&self.dir, self.end.offset)?;
        Ok(found.map_or(segment.size(), |found| found.position))
    }

    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    fn aborted_txns(&self, first: usize, upper: Offset, active: &TransactionIndex) -> Result<Vec<AbortedTxn>> {
        let searched = self.segments.iter().skip(first).map(|segment| &segment.transactions);
        collect_aborted_txns(&self.dir, searched.chain([active]), self.request.from, upper)
    }
}

impl PartitionLog {
    pub fn reader(&self) -> LogReader<'_> {
        LogReader {
            dir: &self.dir,
            config: &self.config,
            segments: &self.segments,
            epochs: &self.epochs,
            log_start_offset: self.log_start_offset,
            last_stable_offset: self.last_stable_offset(),
            high_watermark: self.high_watermark,
            log_end_offset: self.log_end_offset,
        }
    }

    /// Finds up to `max_bytes` of batches starting at `from`. With `min_one_message`, the first batch is returned
    /// complete even if it is larger.
    pub fn read(&self, from: Offset, max_bytes: u32, upper: FetchIsolation, min_one_message: bool) -> Result<ReadInfo> {
        let mut from = from;
        loop {
            let search = match self.reader().start_read(from, max_bytes, upper, min_one_message)? {
                ReadStart::Found(info) => return Ok(info),
                ReadStart::Search(search) => search,
            };
            match search.run()? {
                Some(info) => return Ok(info),
                None => from = search.next_offset(),
            }
        }
    }
}

impl LogReader<'_> {
    /// Like [`PartitionLog::read`], but returns any search of files for the caller to run without borrowing the log.
    pub fn start_read(
        &self,
        from: Offset,
        max_bytes: u32,
        upper: FetchIsolation,
        min_one_message: bool,
    ) -> Result<ReadStart> {
        let first = self.check_readable(from)?;
        let upper_offset = self.upper_offset(upper);
        if from >= upper_offset {
            return Ok(ReadStart::Found(ReadInfo::default()));
        }
        let end = self.segments.upper_position(upper_offset, self.log_end_offset);
        let is_committed = upper == FetchIsolation::LastStable;
        let request = ReadRequest {
            from,
            max_bytes,
            min_one_message,
            layout_version: self.segments.layout_version(),
            now: self.dir.env.clock.wall(),
        };
        let transactions = &self.segments.active.transactions;
        // Load the entries first, because the file may grow during the search.
        let share = || transactions.entries(self.dir).map(|_| transactions.reopen());
        let aborted = || is_committed.then(share).transpose();
        if first < self.segments.sealed().len() {
            return Ok(ReadStart::Search(ReadSearch {
                dir: self.dir.clone(),
                segments: self.segments.sealed().clone(),
                first,
                request,
                end,
                next_offset: self.segments.active_base_offset(),
                aborted: aborted()?,
            }));
        }
        let log_end = self.log_end_offset;
        let Some(found) = self.segments.active.locate_recent(from) else {
            if self.segments.active.size() == 0 {
                return Ok(ReadStart::Found(ReadInfo::default()));
            }
            return Ok(ReadStart::Search(ReadSearch {
                dir: self.dir.clone(),
                segments: Arc::new(vec![Arc::new(self.segments.active.snapshot(self.dir)?)]),
                first: 0,
                request,
                end: UpperPosition {
                    segment_index: 0,
                    ..end
                },
                next_offset: log_end,
                aborted: aborted()?,
            }));
        };
        // All batches after a recent batch are recent too, so a limit without a position is past the last batch.
        let end = end.position.unwrap_or(self.segments.active.size());
        let (mut info, region_end) = region_from(self.dir, &self.segments.active, found, &request, end, log_end)?;
        if let Some(region) = info
            .region
            .as_mut()
            .filter(|region| region.len <= TAIL_BYTES_MAX as u32)
        {
            region.tail = Some(self.segments.active.tail(self.dir));
        }
        // The bound needs an index search, and matters only if a transaction was aborted at or after `from`.
        let has_later_abort = |entries: &[AbortedTxn]| entries.last().is_some_and(|last| last.last_offset >= from);
        if is_committed && has_later_abort(transactions.entries(self.dir)?) {
            let upper = offset_bound(self.dir, &self.segments.active, region_end)?.unwrap_or(self.log_end_offset);
            info.aborted = self.collect_aborted_txns(from, upper)?;
        }
        Ok(ReadStart::Found(info))
    }

    /// Returns whether a read may block on the disk while it locates its start or its upper limit.
    pub fn is_read_cold(&self, from: Offset, upper: FetchIsolation) -> bool {
        let upper = self.upper_offset(upper);
        // A read locates its upper limit only in the segment that it returns.
        let is_active = from >= self.segments.active_base_offset();
        from < upper && (self.is_cold(from) || (is_active && self.is_cold_in_active_segment(upper)))
    }

    /// Returns whether locating this offset may block on the disk. The last sealed segment counts as cached
    /// once its indexes are open, because caught-up consumers read it.
    pub fn is_cold(&self, from: Offset) -> bool {
        let sealed = self.segments.sealed();
        let is_old = sealed.last().is_some_and(|last| from < last.base_offset());
        let is_remote = from < self.segments.first_offset();
        // A consumer that waits at its upper limit searches nothing.
        let is_visible = from < self.high_watermark && from != self.last_stable_offset;
        !is_remote
            && (is_old || self.segments.needs_index_load(from) || (is_visible && self.is_cold_in_active_segment(from)))
    }

    /// Returns whether the offset is in the active segment, and locating it needs pages that are not cached.
    pub fn is_cold_in_active_segment(&self, from: Offset) -> bool {
        (self.segments.active_base_offset()..self.log_end_offset).contains(&from)
            && self.segments.active.size() > 0
            && self.segments.active.locate_recent(from).is_none()
            && !self.segments.active.is_lookup_cached(self.dir, from)
    }

    /// Returns whether later segments have visible records that a single read from `from` does not reach.
    pub fn has_visible_later_segment(&self, from: Offset, upper: FetchIsolation) -> bool {
        let next = match self.segments.index_of(from) {
            Some(index) if from < self.segments.active_base_offset() => self.segments.get(index + 1),
            _ => None,
        };
        next.is_some_and(|next| next.base_offset() < self.upper_offset(upper))
    }

    fn upper_offset(&self, upper: FetchIsolation) -> Offset {
        match upper {
            FetchIsolation::LogEnd => self.log_end_offset,
            FetchIsolation::HighWatermark => self.high_watermark,
            FetchIsolation::LastStable => self.last_stable_offset,
        }
    }

    /// Returns the aborted transactions that have records in `from..upper`.
    pub fn collect_aborted_txns(&self, from: Offset, upper: Offset) -> Result<Vec<AbortedTxn>> {
        let first = self.segments.index_of(from).into_iter();
        let segments = first.flat_map(|first| self.segments.iter_from(first));
        collect_aborted_txns(self.dir, segments.map(|segment| &segment.transactions), from, upper)
    }

    /// Returns the index of the first segment that may contain the offset, or an error if the offset is outside the log.
    fn check_readable(&self, offset: Offset) -> Result<usize> {
        let segment = self.segments.index_of(offset);
        let is_in_range = (self.log_start_offset..=self.log_end_offset).contains(&offset);
        segment.filter(|_| is_in_range).ok_or(LogError::OffsetOutOfRange {
            offset,
            start: self.log_start_offset,
            end: self.log_end_offset,
        })
    }

    /// Returns the end offset of a sealed segment.
    pub fn segment_end_offset(&self, base_offset: Offset) -> Option<Offset> {
        let (index, _) = self.segments.find(base_offset)?;
        Some(self.segments.base_offset(index + 1).unwrap_or(self.log_end_offset))
    }
}

/// Returns the requested batches of a segment from the batch `found` up to position `end`, together with their end position.
/// `next_offset` is the segment's end offset.
fn region_from(
    dir: &PartitionDir,
    segment: &Segment,
    found: BatchLocation,
    request: &ReadRequest,
    end: u32,
    next_offset: Offset,
) -> Result<(ReadInfo, u64)> {
    let intact_end = segment.intact_end();
    if found.position >= intact_end {
        return Err(LogError::Corrupt {
            path: segment.path(dir),
            reason: format!("the batch at position {} is corrupt", found.position),
        });
    }
    let end = end.min(intact_end);
    let batch_size = found.size_bytes;
    let limit = if request.min_one_message {
        request.max_bytes.max(batch_size)
    } else {
        request.max_bytes
    };
    let len = end.saturating_sub(found.position).min(limit);
    let age_ms = found.appended_at.map(|at| request.now.ms_since(at));
    let is_just_written = age_ms.is_some_and(|age_ms| (0..JUST_WRITTEN_MS).contains(&age_ms));
    let region = FileRegion {
        file: segment.file(dir)?,
        segment: SegmentExtent {
            base_offset: segment.base_offset(),
            end_offset: next_offset,
            size_bytes: segment.size(),
        },
        position: u64::from(found.position),
        tail: None,
        len,
        cold_read: None,
        layout_version: request.layout_version,
        read_ahead: (!is_just_written).then(|| segment.read_ahead().clone()),
    };
    let region_end = region.position + u64::from(len);
    let info = ReadInfo {
        region: (len > 0).then_some(region),
        is_first_incomplete: limit < batch_size,
        aborted: Vec::new(),
    };
    Ok((info, region_end))
}

/// Returns the aborted transactions in consecutive `indexes` that have records in `from..upper`.
fn collect_aborted_txns<'a>(
    dir: &PartitionDir,
    indexes: impl Iterator<Item = &'a TransactionIndex>,
    from: Offset,
    upper: Offset,
) -> Result<Vec<AbortedTxn>> {
    let mut found = Vec::new();
    for index in indexes {
        if index.collect(dir, from, upper, &mut found)? {
            break;
        }
    }
    Ok(found)
}

/// Returns an upper bound on the offsets before `position`, if the segment's index provides one.
fn offset_bound(dir: &PartitionDir, segment: &Segment, position: u64) -> Result<Option<Offset>> {
    let entry = segment.indexes(dir)?.offsets.first_after_position(dir, position)?;
    Ok(entry.map(|entry| entry.offset))
}

/// Records that were appended less than this many milliseconds ago count as cached without asking the kernel, which would
/// have had to write them to disk and evict them in that time.
const JUST_WRITTEN_MS: i64 = 200;
