//! `.index`: maps an offset to a position in the segment at or before it.
//!
//! ```text
//! 0 offset i32, relative to the base offset: the last offset of a batch
//! 4 position i32: where that batch starts
//! 8
//! ```
//! An entry is added with the first batch that starts more than `index.interval.bytes` after the previous entry's
//! batch. Preallocated to `segment.index.bytes` while active, trimmed at roll and close; synced with the segment.

use std::ops::Range;

use klamm_types::Offset;

use crate::error::Result;
use crate::file_name::FileKind;
use crate::index_file::{IndexEntry, IndexFile, relative};
use crate::partition_dir::PartitionDir;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetPosition {
    pub(crate) offset: Offset,
    pub(crate) position: u32,
}

pub(crate) type OffsetIndex = IndexFile<OffsetPosition>;

impl IndexEntry for OffsetPosition {
    const KIND: FileKind = FileKind::OffsetIndex;
    const SIZE: usize = 8;

    fn follows(&self, last: &Self) -> bool {
        self.offset > last.offset && self.position > last.position
    }

    fn encode(self, base_offset: Offset, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&relative(self.offset, base_offset).to_be_bytes());
        bytes.extend_from_slice(&self.position.to_be_bytes());
    }

    fn decode(base_offset: Offset, bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        Some(Self {
            offset: base_offset + i64::from(i32::from_be_bytes(*offset)),
            position: u32::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

impl OffsetIndex {
    /// Returns the position from which to scan for `offset`.
    pub(crate) fn lookup(&self, dir: &PartitionDir, offset: Offset) -> Result<u32> {
        let (_, found) = self.search(dir, |entry| entry.offset <= offset)?;
        Ok(found.map_or(0, |entry| entry.position))
    }

    /// Returns the positions of the indexed batches around `offset`, or `None` if the search may wait for the disk or
    /// fails. The range ends at `u32::MAX` after the last entry.
    pub(crate) fn cached_scan_range(&self, dir: &PartitionDir, offset: Offset) -> Option<Range<u32>> {
        let is_before = |entry: &OffsetPosition| entry.offset <= offset;
        if !self.is_search_cached(is_before) {
            return None;
        }
        let (count, previous) = self.search(dir, is_before).ok()?;
        let next = self.get(dir, count).ok()?;
        Some(previous.map_or(0, |entry| entry.position)..next.map_or(u32::MAX, |entry| entry.position))
    }

    /// Returns the first entry whose batch starts at or after `position`. The entry's offset is an upper bound on the
    /// offsets stored before `position`.
    pub(crate) fn first_after_position(&self, dir: &PartitionDir, position: u64) -> Result<Option<OffsetPosition>> {
        let (count, _) = self.search(dir, |entry| u64::from(entry.position) < position)?;
        self.get(dir, count)
    }

    /// Returns the last entry whose batch starts at or before `position`.
    pub(crate) fn last_before_position(&self, dir: &PartitionDir, position: u32) -> Result<Option<OffsetPosition>> {
        Ok(self.search(dir, |entry| entry.position <= position)?.1)
    }

    /// Drops the entries of batches that end at `offset` or after.
    pub(crate) fn truncate_to(&mut self, dir: &PartitionDir, offset: Offset) -> Result<()> {
        let (count, _) = self.search(dir, |entry| entry.offset < offset)?;
        self.truncate(dir, count)
    }

    pub(crate) fn has_capacity_for(&self, entries: usize) -> bool {
        self.entries() as usize + entries <= self.entries_max() as usize
    }

    pub(crate) fn is_full(&self) -> bool {
        self.entries() >= self.entries_max()
    }
}
