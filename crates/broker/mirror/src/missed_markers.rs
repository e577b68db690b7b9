//! Finds the mirror's committed records that the source may have aborted.
//!
//! After a missed abort marker, the producer's next commit also applies to the aborted records. If later records replace all
//! their keys, the logs look the same as after the compaction of one committed transaction, so the outcome is unknown.
//!
//! A cleaner removes a marker only after all records of its transaction. A transaction is therefore in doubt only if it spans
//! an offset that neither log has, and the source has none of its records before that offset, or if it spans a marker of its
//! producer that only the source has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

#[derive(Clone, Debug, Default)]
pub(crate) struct MissedMarkers {
    /// The first offset of each open transaction of the mirror by producer ID, or `None` if the source still has its marker.
    open: BTreeMap<i64, Option<i64>>,
    /// The offset after the batches of both logs so far.
    next_offset: i64,
    /// The offset after the last one that is in no batch of either log.
    hole_end: i64,
    /// An offset of the first transaction whose outcome is in doubt.
    pub(crate) unproven_commit: Option<i64>,
}

impl MissedMarkers {
    /// Adds the batch of the next record or marker of either log.
    pub(crate) fn add_batch(&mut self, offsets: &RangeInclusive<i64>) {
        if *offsets.start() > self.next_offset {
            self.hole_end = *offsets.start();
        }
        self.next_offset = self.next_offset.max(offsets.end().saturating_add(1));
    }

    /// Adds a transactional record of the mirror.
    pub(crate) fn add_record(&mut self, producer_id: i64, offset: i64, is_on_source: bool) {
        let first = self.open.entry(producer_id).or_insert(Some(offset));
        if is_on_source && *first >= Some(self.hole_end) {
            *first = None;
        }
    }

    /// Adds a marker that only the source has. Its leader may have compacted less than the replica that was copied.
    pub(crate) fn add_source_marker(&mut self, producer_id: i64, offset: i64) {
        if self.open.contains_key(&producer_id) {
            self.unproven_commit.get_or_insert(offset);
        }
    }

    /// Adds a marker of the mirror.
    pub(crate) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) {
        let first = self.open.remove(&producer_id).flatten();
        let unproven = first.filter(|first| is_commit && *first < self.hole_end);
        self.unproven_commit = self.unproven_commit.or(unproven);
    }
}
