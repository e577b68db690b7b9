//! Verifies one segment without borrowing the log. Of the active segment, only the batches that are already written are read.

use std::sync::Arc;

use klamm_types::{Offset, Timestamp};

use super::{InvalidBatch, SequenceChecker};
use crate::batch_reader::{BatchReader, ReadError};
use crate::error::{LogError, Result};
use crate::index_file::{IndexEntry, IndexFile};
use crate::offset_index::OffsetPosition;
use crate::partition_dir::PartitionDir;
use crate::partition_log::{PartitionLog, first_snapshot};
use crate::producer_snapshot;
use crate::segment::{Segment, SegmentOptions};
use crate::time_index::TimestampOffset;

/// The progress of verifying (scrubbing) one segment.
#[derive(Debug)]
pub struct Scrub {
    dir: PartitionDir,
    segment: Arc<Segment>,
    position: u32,
    checker: SequenceChecker,
    offsets: IndexCursor<OffsetPosition>,
    times: IndexCursor<TimestampOffset>,
    are_indexes_intact: bool,
    /// Whether the producer snapshot at the base offset must exist, because the earlier records are only remote.
    requires_snapshot: bool,
    /// For the active segment, the number of truncations at the start. Its indexes still change, so they are not verified.
    active_truncations: Option<u64>,
}

/// The result of one scrub step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// This many bytes were verified, and more remain.
    Progress(u64),
    /// The segment is intact.
    Intact,
    /// The records are intact, but an index or a producer snapshot is corrupt.
    CorruptDerivedFile,
    CorruptBatch(Corruption),
}

/// The location of a corrupt batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The base offset of the segment.
    pub segment: Offset,
    /// The position in the segment file. No data from this position on is served.
    pub position: u32,
    pub reason: String,
}

/// Walks over the entries of an index.
#[derive(Debug)]
struct IndexCursor<E> {
    count: u32,
    /// The cached entry at index `count`. The inner `None` marks the end of the index.
    next: Option<Option<E>>,
    /// The previous entry.
    last: Option<E>,
}

impl<E: IndexEntry> IndexCursor<E> {
    const START: Self = Self {
        count: 0,
        next: None,
        last: None,
    };

    fn peek(&mut self, dir: &PartitionDir, index: &IndexFile<E>) -> Result<Option<E>> {
        let next = match self.next {
            Some(next) => next,
            None => index.get(dir, self.count)?,
        };
        self.next = Some(next);
        Ok(next)
    }

    fn advance(&mut self) {
        self.last = self.next.take().flatten();
        self.count += 1;
    }
}

impl Scrub {
    /// Starts scrubbing the first sealed segment whose base offset is at least `from`.
    pub fn start(log: &PartitionLog, from: Offset) -> Option<Self> {
        let sealed = log.segments().sealed();
        let index = sealed.partition_point(|segment| segment.base_offset() < from);
        let segment = sealed.get(index)?.clone();
        Some(Self::new(log, segment, log.segments().sealed_end_offset(index)))
    }

    /// Starts scrubbing the batches that the active segment has now. Returns `None` if it has none.
    pub fn start_active(log: &PartitionLog) -> Option<Self> {
        let base_offset = log.segments().active_base_offset();
        let (_, active) = log
            .segments()
            .find(base_offset)
            .filter(|(_, active)| active.size() > 0)?;
        let options = SegmentOptions::new(log.config(), 0, active.modified());
        let written = Segment::open(base_offset, active.listed_files(), options).ok()?;
        Some(Self {
            active_truncations: Some(log.segments().truncations()),
            ..Self::new(log, Arc::new(written), log.log_end_offset())
        })
    }

    fn new(log: &PartitionLog, segment: Arc<Segment>, end: Offset) -> Self {
        Self {
            dir: log.dir.clone(),
            position: 0,
            checker: SequenceChecker::new(segment.base_offset(), end),
            requires_snapshot: first_snapshot::offset(log) == Some(segment.base_offset()),
            segment,
            offsets: IndexCursor::START,
            times: IndexCursor::START,
            are_indexes_intact: true,
            active_truncations: None,
        }
    }

    /// Returns whether the scrubbed segment is still part of the log. If compaction replaced it, the scrub may have
    /// read the replacement's files. The scrub of an active segment ends with a truncation, a roll or a move.
    pub fn is_current(&self, log: &PartitionLog) -> bool {
        if let Some(truncations) = self.active_truncations {
            return log.segments().truncations() == truncations
                && log.segments().active_base_offset() == self.base_offset()
                && log.dir.path() == self.dir.path();
        }
        let current = log
            .segments()
            .find(self.base_offset())
            .and_then(|(index, _)| log.segments().sealed().get(index));
        current.is_some_and(|sealed| Arc::ptr_eq(sealed, &self.segment))
    }

    pub fn base_offset(&self) -> Offset {
        self.segment.base_offset()
    }

    /// Returns the offset after the scrubbed batches, which for a sealed segment is the base offset of the next one.
    pub fn end(&self) -> Offset {
        self.checker.end
    }

    pub fn size_bytes(&self) -> u64 {
        u64::from(self.segment.size())
    }

    /// Verifies about `bytes_max` more bytes. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns any I/O error, including for a file that was deleted in the meantime.
    pub fn advance(&mut self, bytes_max: u64) -> Result<ScrubStep> {
        let segment = self.segment.clone();
        let file = segment.file(&self.dir)?;
        let mut batches = BatchReader::new(file.as_ref(), self.position, segment.size());
        let mut checked = 0;
        while checked < bytes_max {
            let (position, batch) = match batches.next() {
                Ok(Some(next)) => next,
                Ok(None) if self.active_truncations.is_some() => return Ok(ScrubStep::Intact),
                Ok(None) => return self.finish(),
                Err(ReadError::Corrupt { position, reason }) => return Ok(self.corrupt_batch(position, reason)),
                Err(error @ ReadError::Disk(_)) => return Err(segment.read_error(&self.dir, error)),
            };
            let first = self.checker.from;
            if let Err(InvalidBatch { position, reason }) = self.checker.check(position, &batch) {
                return Ok(self.corrupt_batch(position, reason));
            }
            let last = batch.last_offset();
            let max = batch.max_timestamp();
            if self.are_indexes_intact && self.active_truncations.is_none() {
                self.are_indexes_intact = unreadable_as_corrupt(self.check_index_entries(position, first, last, max))?;
            }
            checked += batch.size_bytes() as u64;
            self.position = position + batch.size_bytes() as u32;
        }
        Ok(ScrubStep::Progress(checked))
    }

    /// Verifies the index entries for a batch with offsets from `first` to `last`.
    fn check_index_entries(&mut self, position: u32, first: Offset, last: Offset, max: Timestamp) -> Result<bool> {
        let indexes = self.segment.indexes(&self.dir)?;
        let mut are_intact = true;
        while let Some(entry) = self.offsets.peek(&self.dir, &indexes.offsets)? {
            if entry.position > position {
                break;
            }
            // Followers on older Kafka releases write one index entry for a group of batches that were fetched together,
            // and that entry has the last offset of the group.
            let is_increasing = self.offsets.last.is_none_or(|before| before.offset < entry.offset);
            are_intact &=
                entry.position == position && entry.offset >= last && entry.offset < self.checker.end && is_increasing;
            self.offsets.advance();
        }
        while let Some(entry) = self.times.peek(&self.dir, &indexes.times)? {
            if entry.offset > last {
                break;
            }
            are_intact &= entry.offset >= first && entry.timestamp == max;
            self.times.advance();
        }
        Ok(are_intact)
    }

    fn finish(&mut self) -> Result<ScrubStep> {
        let is_intact = self.are_indexes_intact
            && unreadable_as_corrupt(self.are_indexes_exhausted())?
            && self.segment.transactions.is_intact(&self.dir)?
            && self.is_base_snapshot_intact()?
            && producer_snapshot::find_corruption(&self.dir, self.end())?.is_none();
        Ok(if is_intact {
            ScrubStep::Intact
        } else {
            ScrubStep::CorruptDerivedFile
        })
    }

    fn is_base_snapshot_intact(&self) -> Result<bool> {
        Ok(if self.requires_snapshot {
            producer_snapshot::read_if_valid(&self.dir, self.base_offset())?.is_some()
        } else {
            producer_snapshot::find_corruption(&self.dir, self.base_offset())?.is_none()
        })
    }

    fn are_indexes_exhausted(&mut self) -> Result<bool> {
        let indexes = self.segment.indexes(&self.dir)?;
        let offset = self.offsets.peek(&self.dir, &indexes.offsets)?;
        let time = self.times.peek(&self.dir, &indexes.times)?;
        Ok(offset.is_none() && time.is_none())
    }

    fn corrupt_batch(&self, position: u32, reason: String) -> ScrubStep {
        ScrubStep::CorruptBatch(Corruption {
            segment: self.base_offset(),
            position,
            reason,
        })
    }
}

/// Treats an unreadable index as corrupt rather than as an error.
fn unreadable_as_corrupt(are_intact: Result<bool>) -> Result<bool> {
    match are_intact {
        Err(LogError::Corrupt { .. }) => Ok(false),
        are_intact => are_intact,
    }
}
