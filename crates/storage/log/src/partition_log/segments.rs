//! The segments of one log in offset order, and the state that depends on their layout.
//!
//! A segment's index is its position in this order, so the index of the active segment is the number of sealed segments.
//! The caller creates, renames and removes the segments' files.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use klamm_types::{Offset, Timestamp};

use crate::active_segment::ActiveSegment;
use crate::error::Result;
use crate::lazy_box::LazyBox;
use crate::partition_dir::PartitionDir;
use crate::region::{FileRegion, LayoutVersion};
use crate::scrubbing::Corruption;
use crate::segment::{Segment, SegmentOptions};
use crate::transaction_checksums::TransactionChecksums;

#[derive(Debug)]
pub struct LogSegments {
    /// The sealed segments, sorted by base offset. The list is copy-on-write, so readers keep a snapshot while the log
    /// changes.
    sealed: Arc<Vec<Arc<Segment>>>,
    /// The active segment, which starts at or after the end of the last sealed segment.
    pub(super) active: LazyBox<ActiveSegment>,
    /// The number of truncations. A flush that started before a truncation does not cover the records written after it.
    truncations: u64,
    /// The number of times that sealed segments were swapped.
    segment_swaps: u64,
    /// The transaction index checksums.
    transaction_checksums: LazyBox<TransactionChecksums>,
}

/// The exclusive limit of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct UpperPosition {
    pub(super) offset: Offset,
    pub(super) segment_index: usize,
    /// The position of the batch that contains `offset`, or `None` if finding it needs a search of the segment.
    pub(super) position: Option<u32>,
}

impl LogSegments {
    /// Creates the segments of a log that has no files yet, without allocating.
    pub(super) fn new() -> Self {
        Self {
            sealed: NO_SEGMENTS.clone(),
            active: LazyBox::default(),
            truncations: 0,
            segment_swaps: 0,
            transaction_checksums: LazyBox::default(),
        }
    }

    /// Updates this read-only copy to the state of `source`. Makes no system call.
    pub(super) fn follow(&mut self, source: &Self, dir: &PartitionDir) {
        if !Arc::ptr_eq(&self.sealed, &source.sealed) {
            self.sealed = source.sealed.clone();
        }
        (self.truncations, self.segment_swaps) = (source.truncations, source.segment_swaps);
        if let Some(active) = source.active.allocated() {
            self.active.follow(active, dir);
        }
    }

    /// Takes over the active segment's aborted transactions from another read-only copy, without copying them.
    pub(super) fn share_aborted_txns(&mut self, other: &Self) {
        if let Some(active) = other.active.allocated() {
            self.active.segment_mut().transactions = active.transactions.reopen();
        }
    }

    /// Returns whether both have the same segments, so that only the active one may have grown.
    pub(super) fn has_layout_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.sealed, &other.sealed)
            && self.layout_version() == other.layout_version()
            && self.active_base_offset() == other.active_base_offset()
    }

    /// Returns the total size of all segments in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.sealed_bytes() + u64::from(self.active.size())
    }

    pub fn count(&self) -> usize {
        self.sealed.len() + 1
    }

    /// Returns the total size of the sealed segments in bytes.
    pub fn sealed_bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| u64::from(segment.size())).sum()
    }

    pub fn active_base_offset(&self) -> Offset {
        self.active.base_offset()
    }

    /// Returns the number of truncations since the log was opened.
    pub fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Returns the number of segment swaps so far. A search of sealed segments must restart if this number changes during
    /// the search.
    pub fn swaps(&self) -> u64 {
        self.segment_swaps
    }

    /// Returns the time of the last write to the active segment. A snapshot does not follow it.
    pub fn active_modified(&self) -> Option<Timestamp> {
        self.iter().next_back().map(Segment::modified)
    }

    /// Returns the time of the last write to the sealed segment that has `offset`, or that follows it.
    pub fn sealed_modified(&self, offset: Offset) -> Option<Timestamp> {
        let segment = self.sealed().get(self.index_of(offset).unwrap_or(0))?;
        Some(segment.modified())
    }

    pub(super) fn layout_version(&self) -> LayoutVersion {
        LayoutVersion {
            truncations: self.truncations,
            segment_swaps: self.segment_swaps,
        }
    }

    /// Returns whether the region is still valid: the log had no truncation or segment swap since the region was
    /// located.
    pub fn is_region_valid(&self, region: &FileRegion) -> bool {
        self.layout_version() == region.layout_version
    }

    /// Returns whether the offset is in a sealed segment whose indexes must still be opened or rebuilt.
    pub fn needs_index_load(&self, from: Offset) -> bool {
        let sealed = self.index_of(from).and_then(|index| self.sealed.get(index));
        sealed.is_some_and(|segment| segment.indexes.get().is_none())
    }

    /// Hides corrupt data from readers. Returns `false` if the corruption was already known or the segment no longer
    /// exists.
    pub fn mark_corrupt(&self, corruption: &Corruption) -> bool {
        let segment = self.find(corruption.segment);
        segment.is_some_and(|(_, segment)| segment.mark_corrupt(corruption.position))
    }

    /// Returns whether the segment has a corrupt batch that is hidden from readers.
    pub fn is_corrupt(&self, base_offset: Offset) -> bool {
        let segment = self.find(base_offset);
        segment.is_some_and(|(_, segment)| segment.intact_end() < u32::MAX)
    }

    /// All segments, the active one last.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, index: usize) -> impl DoubleEndedIterator<Item = &Segment> {
        let sealed = self
            .sealed
            .get(index..)
            .unwrap_or_default()
            .iter()
            .map(|sealed| &**sealed);
        let active = (index <= self.sealed.len()).then(|| &**self.active);
        sealed.chain(active)
    }

    pub(super) fn get(&self, index: usize) -> Option<&Segment> {
        self.iter_from(index).next()
    }

    pub(super) fn base_offset(&self, index: usize) -> Option<Offset> {
        self.get(index).map(Segment::base_offset)
    }

    /// Returns the base offset of the first segment.
    pub(super) fn first_offset(&self) -> Offset {
        self.sealed
            .first()
            .map_or(self.active.base_offset(), |first| first.base_offset())
    }

    /// Returns the index of the segment that contains `offset`, or `None` if the offset is before the first segment.
    pub(super) fn index_of(&self, offset: Offset) -> Option<usize> {
        if self.active.base_offset() <= offset {
            return Some(self.sealed.len());
        }
        let after = self.sealed.partition_point(|segment| segment.base_offset() <= offset);
        after.checked_sub(1)
    }

    /// Returns the segment with this base offset, and its index.
    pub(crate) fn find(&self, base_offset: Offset) -> Option<(usize, &Segment)> {
        let index = self.index_of(base_offset)?;
        let segment = self.get(index)?;
        (segment.base_offset() == base_offset).then_some((index, segment))
    }

    /// Returns the index of the first segment that may have records at or after `offset`.
    pub(super) fn first_index_from(&self, offset: Offset) -> usize {
        self.index_of(offset).unwrap_or(0)
    }

    pub(crate) fn sealed(&self) -> &Arc<Vec<Arc<Segment>>> {
        &self.sealed
    }

    /// Returns the base offset of the segment that follows the sealed segment at `index`.
    pub(crate) fn sealed_end_offset(&self, index: usize) -> Offset {
        self.base_offset(index + 1).unwrap_or(self.active.base_offset())
    }

    /// Returns the number of sealed segments that are entirely below `offset`.
    pub(super) fn count_before(&self, offset: Offset) -> usize {
        let ends = self.iter_from(1).map(Segment::base_offset);
        ends.take_while(|end| *end <= offset).count()
    }

    /// Returns the segment at `index`. Valid only while the log is being opened.
    pub(super) fn get_mut(&mut self, index: usize) -> &mut Segment {
        match Arc::make_mut(&mut self.sealed).get_mut(index) {
            Some(sealed) => Arc::get_mut(sealed).expect("a log must have no readers while it is being opened"),
            None => self.active.segment_mut(),
        }
    }

    /// Adds the active segment to the sealed segments, and activates `next`.
    pub(super) fn push(&mut self, next: ActiveSegment) {
        let sealed = std::mem::replace(&mut *self.active, next).into_sealed();
        Arc::make_mut(&mut self.sealed).push(Arc::new(sealed));
    }

    /// Replaces a range of sealed segments with one segment. The active segment is never replaced.
    pub(super) fn swap(&mut self, range: Range<usize>, segment: Segment) {
        if range.end <= self.sealed.len() {
            Arc::make_mut(&mut self.sealed).splice(range, [Arc::new(segment)]);
        }
        self.segment_swaps += 1;
    }

    /// Removes the oldest `count` sealed segments and returns their base offsets.
    pub(super) fn remove_first(&mut self, count: usize) -> Vec<Offset> {
        let removed = Arc::make_mut(&mut self.sealed).drain(..count);
        removed.map(|sealed| sealed.base_offset()).collect()
    }

    /// Replaces all segments from `index` on with `active`.
    pub(super) fn replace_from(&mut self, index: usize, active: ActiveSegment) {
        *self.active = active;
        Arc::make_mut(&mut self.sealed).truncate(index);
    }

    /// Removes the segments from `index` on, and activates the preceding one. Valid only while the log is being opened.
    pub(super) fn remove_from(&mut self, index: usize, options: SegmentOptions) {
        let sealed = Arc::make_mut(&mut self.sealed);
        sealed.truncate(index);
        let last = sealed.pop().and_then(Arc::into_inner);
        let last = last.expect("recovery must hold the only reference to the last recovered segment");
        self.active = ActiveSegment::new(last, options).into();
    }

    /// Invalidates the flushes, cleaning rounds and file regions that are in use.
    pub(super) fn record_truncation(&mut self) {
        self.truncations += 1;
    }

    /// Removes the data below the recovery point from the count of dirty bytes.
    pub(super) fn discount_flushed_bytes(&mut self, recovery_point: Offset, log_end_offset: Offset) {
        let unflushed = self.sealed.iter().skip(self.first_index_from(recovery_point));
        let sealed_bytes: u64 = unflushed.map(|segment| u64::from(segment.size())).sum();
        let is_complete = recovery_point >= log_end_offset;
        if let Some(active) = self.active.allocated_mut() {
            active.inherited_dirty_bytes = active.inherited_dirty_bytes.min(sealed_bytes);
            if is_complete {
                active.take_dirty_range(u32::MAX);
            }
        }
    }

    /// Locates the read limit `upper` as far as possible without reading a file.
    pub(super) fn upper_position(&self, upper: Offset, log_end_offset: Offset) -> UpperPosition {
        let position = if upper >= log_end_offset {
            Some(self.active.size())
        } else {
            self.active.locate_recent(upper).map(|found| found.position)
        };
        let segment_index = match position {
            Some(_) => self.sealed.len(),
            None => self.first_index_from(upper),
        };
        UpperPosition {
            offset: upper,
            segment_index,
            position,
        }
    }

    pub(super) fn transaction_checksums(&self) -> &TransactionChecksums {
        &self.transaction_checksums
    }

    pub(super) fn set_transaction_checksums(&mut self, checksums: TransactionChecksums) {
        self.transaction_checksums = checksums.into();
    }

    /// Persists the checksums of the transaction indexes if they changed. Most appends to the active segment need no update,
    /// because recovery rebuilds its index.
    pub(super) fn write_transaction_checksums(&mut self, dir: &PartitionDir) -> Result<()> {
        let mut checksums = TransactionChecksums::default();
        for segment in self.iter() {
            checksums.insert(segment.base_offset(), segment.transactions.entries(dir)?);
        }
        self.store_transaction_checksums(dir, checksums)
    }

    /// Like [`Self::write_transaction_checksums`], but reuses the checksums of the sealed segments.
    pub(super) fn write_active_transaction_checksum(&mut self, dir: &PartitionDir) -> Result<()> {
        let mut checksums = self.transaction_checksums.before(self.active.base_offset());
        checksums.insert(self.active.base_offset(), self.active.transactions.entries(dir)?);
        self.store_transaction_checksums(dir, checksums)
    }

    fn store_transaction_checksums(&mut self, dir: &PartitionDir, checksums: TransactionChecksums) -> Result<()> {
        if checksums == *self.transaction_checksums {
            return Ok(());
        }
        self.transaction_checksums = checksums.into();
        match self.transaction_checksums.write(dir) {
            // A full disk is not an error here: the checksums stay in memory, and the next call writes them.
            Err(error) if error.is_out_of_space() => Ok(()),
            written => written,
        }
    }

    /// Returns the last indexed offset that is at least `bytes` before `end`, or the first offset.
    pub(super) fn offset_before(&self, dir: &PartitionDir, end: Offset, bytes: u32) -> Result<Offset> {
        let mut remaining = bytes;
        let segments = self.iter().rev();
        for segment in segments.skip_while(|segment| segment.base_offset() >= end) {
            let last = segment.find(dir, end - 1)?;
            let size = last.map_or(segment.size(), |last| last.position);
            if let Some(from) = size.checked_sub(remaining) {
                let entry = segment.indexes(dir)?.offsets.last_before_position(dir, from)?;
                return Ok(entry.map_or(segment.base_offset(), |entry| entry.offset));
            }
            remaining -= size;
        }
        Ok(self.first_offset())
    }
}

/// The empty list of sealed segments, which all logs share until their first roll.
static NO_SEGMENTS: LazyLock<Arc<Vec<Arc<Segment>>>> = LazyLock::new(Arc::default);
