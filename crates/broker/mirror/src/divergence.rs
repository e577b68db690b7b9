//! Decides whether the source's log still continues the local copy, and tracks when the copy was last complete.
//!
//! Two kinds of evidence exist for the last copied offset: its records, and the source's leader epoch in which it was written.
//! Either can refute continuity. Equal records prove it. An equal epoch proves it only together with an equal topic ID,
//! because a re-created topic repeats its epochs. Decision 35 has the argument.

use klamm_records::{Batch, DecompressionLimits};
use klamm_types::{LeaderEpoch, Offset};

use crate::TopicEntry;
use crate::batch::{InvalidBatch, ProducerIdMapping};
use crate::record::Progress;

/// The facts about the end of a copy whose last offset is within the source's log.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The local log end offset.
    pub end: Offset,
    /// The local batch with the last offset, unless retention or compaction has removed it.
    pub local: Option<Batch<'a>>,
    /// The source's first batch that ends at or after the last offset, if it returned one.
    pub source: Option<Batch<'a>>,
    /// The stored source epoch of the last offset.
    pub epoch: Option<LeaderEpoch>,
    /// The source's OffsetForLeaderEpoch result for that epoch.
    pub epoch_end: Option<(LeaderEpoch, Offset)>,
    pub has_same_topic_id: bool,
    pub is_compacted: bool,
    pub mapping: ProducerIdMapping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Continuous,
    /// The source has replaced the last offset in another leader epoch.
    Truncated,
    /// The two logs have different records at the last offset.
    Diverged,
    Unknown,
}

/// Tracks the latest time whose records have all been copied, also for a copy that never quite catches up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LagTracker {
    first: Progress,
    latest: Progress,
    /// An earlier observation whose end offset the copy has yet to reach.
    target: Progress,
}

impl Evidence<'_> {
    pub fn judge(&self) -> Result<Verdict, InvalidBatch> {
        self.local.iter().chain(&self.source).try_for_each(Batch::verify_crc)?;
        let source = self.source.filter(|batch| batch.first_offset() < self.end);
        let local = self.local.filter(|batch| batch.records_count() != 0);
        let has_same_epoch = self.has_same_epoch(source);
        // The mirror writes empty batches of its own, to which the stored epoch does not apply.
        let is_filler = self.local.is_some() && local.is_none();
        if has_same_epoch == Some(false) && !is_filler {
            return Ok(Verdict::Truncated);
        }
        let has_same_records = match (local, source) {
            (_, Some(source)) if source.next_offset() != self.end => Some(false),
            (Some(local), Some(source)) => self.has_same_records(&local, &source)?,
            (Some(_), None) if self.source.is_some() && !self.is_compacted => Some(false),
            _ => None,
        };
        Ok(match has_same_records {
            Some(true) => Verdict::Continuous,
            Some(false) => Verdict::Diverged,
            None if has_same_epoch == Some(true) && self.has_same_topic_id => Verdict::Continuous,
            None => Verdict::Unknown,
        })
    }

    fn has_same_epoch(&self, source: Option<Batch<'_>>) -> Option<bool> {
        let stored = self.epoch?;
        match source.filter(|batch| batch.leader_epoch() > LeaderEpoch::NONE) {
            Some(batch) => Some(batch.leader_epoch() == stored),
            None => self
                .epoch_end
                .map(|epoch_end| epoch_reaches(epoch_end, stored, self.end)),
        }
    }

    /// Compares the records that both batches still have. Returns `None` if compaction has left none in common.
    fn has_same_records(&self, local: &Batch<'_>, source: &Batch<'_>) -> Result<Option<bool>, InvalidBatch> {
        let producer = |batch: &Batch<'_>| (batch.producer_epoch(), batch.base_sequence(), batch.is_control());
        if local.producer_id() != self.mapping.map(source.producer_id()) || producer(local) != producer(source) {
            return Ok(Some(false));
        }
        let bases = |batch: &Batch<'_>| (batch.base_offset(), batch.base_timestamp(), batch.max_timestamp());
        if bases(local) == bases(source) && local.body() == source.body() {
            return Ok(Some(true));
        }
        let mut local_records = local.records(&DecompressionLimits::default())?;
        let mut source_records = source.records(&DecompressionLimits::default())?;
        let mut is_same = None;
        let mut copy = local_records.next_record()?;
        while let Some(original) = source_records.next_record()? {
            while copy.is_some_and(|copy| copy.offset < original.offset) {
                copy = local_records.next_record()?;
            }
            match copy.filter(|copy| copy.offset == original.offset) {
                Some(copy) if copy == original => is_same = Some(true),
                None if self.is_compacted => {}
                _ => return Ok(Some(false)),
            }
        }
        Ok(is_same)
    }
}

impl LagTracker {
    /// Starts from the stored progress, or from the first observation of the source.
    pub fn new(first: Progress) -> Self {
        Self {
            first,
            latest: first,
            target: first,
        }
    }

    /// Records that the source ended at `source_end` at the time `at_ms`, and that the copy now ends at `end`.
    pub fn observe(&mut self, source_end: Offset, at_ms: i64, end: Offset) {
        self.latest.source_end_offset = source_end.0;
        self.latest.seen_at_ms = at_ms;
        for observed in [self.target, self.latest] {
            if end.0 >= observed.source_end_offset {
                self.latest.caught_up_at_ms = Some(observed.seen_at_ms);
                self.target = self.latest;
            }
        }
    }

    pub fn progress(&self) -> Progress {
        self.latest
    }

    /// Returns the progress to store. It remains the first observation during the initial copy, so that a later leader
    /// knows when that copy started.
    pub fn progress_to_store(&self) -> Progress {
        if self.latest.caught_up_at_ms.is_some() {
            self.latest
        } else {
            self.first
        }
    }

    /// Returns the time since the copy was last complete, or else since it started. Once it exceeds `delete.retention.ms`,
    /// the source may have removed a tombstone or a marker that applies to a copied record.
    pub fn lag_ms(&self, now_ms: i64) -> i64 {
        now_ms
            .saturating_sub(self.latest.caught_up_at_ms.unwrap_or(self.first.seen_at_ms))
            .max(0)
    }
}

/// Returns whether the source's OffsetForLeaderEpoch result for `epoch` shows that this epoch lasted at least until `end`.
pub fn epoch_reaches((found, found_end): (LeaderEpoch, Offset), epoch: LeaderEpoch, end: Offset) -> bool {
    found == epoch && found_end >= end
}

/// Returns whether a copy that ends at `end` may still start at any offset, so that the earlier offsets are no gap.
pub fn is_initial_copy(entry: &TopicEntry, end: i64, progress: Option<Progress>) -> bool {
    let was_complete = progress.is_some_and(|progress| progress.caught_up_at_ms.is_some());
    // A reversed topic was complete at its promotion, including its empty partitions and those that were added later.
    let is_reversed = entry.generation > 0;
    end == 0 && !was_complete && !is_reversed
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Continuous, Diverged, Truncated, Unknown};
    use super::*;
    use crate::batch::tests::{batch, translate, translator};

    /// Judges a copy that ends at offset 12, with the records `local` from the source's epoch 3.
    #[track_caller]
    fn check(local: &str, source: &[u8], change: fn(&mut Evidence<'_>), expected: Verdict) {
        let copy = translate(&batch(10, 3, local)).unwrap();
        let mut evidence = Evidence {
            end: Offset(12),
            local: Batch::parse(&copy).unwrap(),
            source: Batch::parse(source).unwrap(),
            epoch: Some(LeaderEpoch(3)),
            epoch_end: None,
            has_same_topic_id: true,
            is_compacted: true,
            mapping: translator().mapping,
        };
        change(&mut evidence);
        assert_eq!(evidence.judge(), Ok(expected));
    }

    #[test]
    fn a_rewritten_source_is_detected_with_and_without_a_new_epoch() {
        check("ab", &batch(10, 3, "ab"), |e| e.epoch = None, Continuous);
        check("ab", &batch(10, 4, "ab"), |_| {}, Truncated);
        check("ab", &batch(10, 3, "xb"), |_| {}, Diverged);
        check("ab", &batch(10, 3, "abc"), |_| {}, Diverged);
        check("ab", &batch(12, 3, "c"), |e| e.is_compacted = false, Diverged);
    }

    #[test]
    fn equal_records_of_a_local_producer_are_a_divergence() {
        check(
            "ab",
            &translate(&batch(10, 3, "ab")).unwrap(),
            |e| e.epoch = None,
            Diverged,
        );
    }

    #[test]
    fn removed_records_need_the_epoch_and_the_topic_id() {
        check("ab", &batch(10, 3, "_b"), |e| e.epoch = None, Continuous);
        check("a_", &batch(10, 3, "_b"), |_| {}, Continuous);
        check("a_", &batch(10, 3, "_b"), |e| e.has_same_topic_id = false, Unknown);
        check("ab", &batch(10, 3, "ab"), |e| e.local = None, Continuous);
        check("ab", &batch(10, 4, "ab"), |e| e.local = None, Truncated);
        check("__", &batch(10, 4, "ab"), |_| {}, Unknown);
        let later = batch(20, 5, "z");
        check("ab", &later, |_| {}, Unknown);
        check(
            "ab",
            &later,
            |e| e.epoch_end = Some((LeaderEpoch(3), Offset(12))),
            Continuous,
        );
        check(
            "ab",
            &later,
            |e| e.epoch_end = Some((LeaderEpoch(3), Offset(11))),
            Truncated,
        );
        check(
            "ab",
            &later,
            |e| e.epoch_end = Some((LeaderEpoch(2), Offset(15))),
            Truncated,
        );
    }

    #[test]
    fn the_lag_is_the_age_of_the_last_source_end_that_the_copy_has_reached() {
        let mut tracker = LagTracker::new(Progress {
            source_end_offset: 100,
            seen_at_ms: 10,
            caught_up_at_ms: None,
        });
        for (source_end, now, end, lag) in [
            (200, 20, 50, 10),
            (300, 30, 150, 20),
            (400, 40, 300, 10),
            (400, 50, 400, 0),
        ] {
            tracker.observe(Offset(source_end), now, Offset(end));
            assert_eq!(tracker.lag_ms(now), lag);
            assert_eq!(LagTracker::new(tracker.progress_to_store()).lag_ms(now + 7), lag + 7);
        }
    }
}
