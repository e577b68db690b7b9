//! The positions of the last batches that this process appended to the active segment.
//!
//! Followers and caught-up consumers read these batches. Finding them here needs no index lookup and no file read.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use klamm_types::{Offset, Timestamp};

use crate::open_files::share_again;
use crate::segment::BatchLocation;
use crate::tail_cache::{SegmentTail, TailCache};

#[derive(Debug, Default)]
pub(crate) struct RecentBatches {
    /// Consecutive batches up to the end of the segment, oldest first.
    batches: VecDeque<RecentBatch>,
    /// No batch that precedes `batches` has this offset or a higher one.
    first_offset: Offset,
    /// The contents of the last batches. The first read or [`Self::follow`] creates it.
    tail: OnceLock<Arc<SegmentTail>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RecentBatch {
    last_offset: Offset,
    position: u32,
    size_bytes: u32,
    appended_at: Timestamp,
}

impl RecentBatches {
    /// Records a batch that was appended to the end of the segment.
    pub(crate) fn push(&mut self, offsets: [Offset; 2], position: u32, size_bytes: u32, now: Timestamp) {
        let [base_offset, last_offset] = offsets;
        if self.batches.is_empty() {
            self.first_offset = base_offset;
        } else if self.batches.len() == BATCHES_MAX
            && let Some(oldest) = self.batches.pop_front()
        {
            self.first_offset = oldest.last_offset + 1;
        }
        self.batches.push_back(RecentBatch {
            last_offset,
            position,
            size_bytes,
            appended_at: now,
        });
    }

    /// Passes the bytes of the batches that were just pushed to the tail cache.
    pub(crate) fn cache(&self, position: u32, bytes: &[u8], now: Timestamp) {
        let Some(tail) = self.tail.get() else { return };
        let expired = self
            .batches
            .partition_point(|batch| now.ms_since(batch.appended_at) > CACHED_MS);
        let keep_from = self.batches.get(expired).map_or(position, |batch| batch.position);
        tail.append(position.into(), bytes, keep_from.into());
    }

    /// Updates this read-only copy to the state of `source`, whose tail it shares.
    pub(crate) fn follow(&mut self, source: &Self, cache: &Arc<TailCache>) {
        // Copy only the new batches, because an append must not touch the memory of all the others.
        let newest = source
            .batches
            .iter()
            .rposition(|batch| Some(batch) == self.batches.back());
        let known = newest
            .map(|index| index + 1)
            .filter(|count| *count <= self.batches.len());
        self.batches.drain(..self.batches.len() - known.unwrap_or(0));
        self.batches.extend(source.batches.range(known.unwrap_or(0)..));
        self.first_offset = source.first_offset;
        if !source.batches.is_empty() {
            let tail = source.tail.get_or_init(|| SegmentTail::new(cache));
            self.tail = share_again(tail, std::mem::take(&mut self.tail));
        }
    }

    pub(crate) fn tail(&self, cache: &Arc<TailCache>) -> Arc<SegmentTail> {
        self.tail.get_or_init(|| SegmentTail::new(cache)).clone()
    }

    /// Returns the first batch that ends at or after `offset`, or `None` if that may be a batch that is not recorded here.
    pub(crate) fn find(&self, offset: Offset) -> Option<BatchLocation> {
        if offset < self.first_offset {
            return None;
        }
        let batch = self
            .batches
            .get(self.batches.partition_point(|batch| batch.last_offset < offset))?;
        Some(BatchLocation {
            position: batch.position,
            size_bytes: batch.size_bytes,
            appended_at: Some(batch.appended_at),
        })
    }
}

/// The number of batches to remember. A reader that is further behind reads much data with each index lookup.
const BATCHES_MAX: usize = 32;
/// An append evicts older batches from the tail cache, so that a partition with little traffic needs little memory.
const CACHED_MS: i64 = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_offsets_that_cannot_be_in_an_older_batch_are_found() {
        let mut recent = RecentBatches::default();
        let position = |recent: &RecentBatches, offset| recent.find(Offset(offset)).map(|found| found.position);
        assert_eq!(position(&recent, 0), None);
        // Each batch has two records and is followed by a gap of one offset.
        let push = |recent: &mut RecentBatches, number: u32| {
            let base = Offset(10 + 3 * i64::from(number));
            recent.push([base, base + 1], 100 * number, 100, Timestamp(0));
        };
        (0..2).for_each(|number| push(&mut recent, number));
        let found: Vec<_> = (9..16).map(|offset| position(&recent, offset)).collect();
        assert_eq!(found, [None, Some(0), Some(0), Some(100), Some(100), Some(100), None]);
        (2..=BATCHES_MAX as u32).for_each(|number| push(&mut recent, number));
        assert_eq!([11, 12].map(|offset| position(&recent, offset)), [None, Some(100)]);
    }
}
