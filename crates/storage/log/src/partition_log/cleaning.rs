//! The compaction methods of `PartitionLog`: selecting the cleanable range and swapping in cleaned segments.

use std::sync::Arc;

use klamm_types::{Offset, Timestamp};

use super::pending_deletions::rename_segment;
use super::{PartitionLog, first_snapshot};
use crate::cleaning::{CleanedSegment, CleaningRound, RoundScope, cleaned_segment};
use crate::error::Result;
use crate::file_name::{FileName, FileState};
use crate::segment::Segment;

/// The range of a log that can be compacted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanableRange {
    /// The first offset that has not been compacted.
    pub first_dirty: Offset,
    /// The first uncleanable offset. Later records may still be truncated, are too recent, or are in the active
    /// segment.
    pub end: Offset,
    /// The size in bytes of the log before `first_dirty`. `dirty_bytes` is the size from `first_dirty` to `end`.
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
    /// Whether some dirty records have reached `max.compaction.lag.ms`.
    pub is_overdue: bool,
}

impl CleanableRange {
    /// Returns the cleanable range, or `None` if the log cannot be compacted now. May read indexes to
    /// check the compaction lag.
    pub fn of(log: &PartitionLog) -> Result<Option<Self>> {
        // Compaction cannot reach remote segments, which may have the records that a local tombstone deletes.
        let has_remote_part = log.log_start_offset < log.local_start_offset();
        // After a missed marker, an aborted record can look committed and would supersede a committed one.
        let needs_reconciliation = log.compaction_gaps.is_some();
        if !log.config.is_compact || has_remote_part || needs_reconciliation || log.health.is_failed() {
            return Ok(None);
        }
        let expected = log
            .cleaned_to
            .filter(|to| (log.log_start_offset..=log.log_end_offset).contains(to));
        let first_dirty = expected.unwrap_or(log.log_start_offset);
        let dirty_from = log.segments.first_index_from(first_dirty);
        let limit = log.segments.first_index_from(log.last_stable_offset());
        let now = log.dir.env.clock.wall();
        let mut end = dirty_from;
        let mut is_overdue = false;
        while let Some(segment) = log.segments.sealed().get(end).filter(|_| end < limit) {
            let is_recent = |time: Timestamp, lag_ms: i64| time.0 > now.0.saturating_sub(lag_ms);
            if log.config.min_compaction_lag_ms > 0
                && is_recent(segment.largest_timestamp(&log.dir)?, log.config.min_compaction_lag_ms)
            {
                break;
            }
            if log.config.max_compaction_lag_ms < i64::MAX && !is_overdue {
                let first = segment.first_timestamp(&log.dir)?;
                is_overdue = first.is_some_and(|first| !is_recent(first, log.config.max_compaction_lag_ms));
            }
            end += 1;
        }
        let bytes = |segments: &[Arc<Segment>]| segments.iter().map(|segment| u64::from(segment.size())).sum();
        Ok(Some(Self {
            first_dirty,
            end: log.segments.base_offset(end).unwrap_or(log.log_end_offset),
            clean_bytes: bytes(log.segments.sealed().get(..dirty_from).unwrap_or_default()),
            dirty_bytes: bytes(log.segments.sealed().get(dirty_from..end).unwrap_or_default()),
            is_overdue,
        }))
    }

    /// Returns the dirty fraction of the bytes that a round would read.
    pub fn dirty_ratio(&self) -> f64 {
        match self.clean_bytes + self.dirty_bytes {
            0 => 0.0,
            all => self.dirty_bytes as f64 / all as f64,
        }
    }
}

impl PartitionLog {
    /// Returns whether the topic is compacted and the log has sealed segments that no round has covered yet.
    pub fn has_uncleaned_segments(&self) -> bool {
        let is_cleaned = |to: Offset| {
            (self.segments.active_base_offset().max(self.log_start_offset)..=self.log_end_offset).contains(&to)
        };
        self.config.is_compact && !self.segments.sealed().is_empty() && !self.cleaned_to.is_some_and(is_cleaned)
    }

    /// Starts a cleaning round. The round covers only flushed records, because compaction must not remove a record in favor
    /// of a newer record that a power failure could lose. `map_bytes` limits the size of the offset map.
    pub fn start_cleaning(&self, cleanable: &CleanableRange, map_bytes: usize) -> Result<CleaningRound> {
        self.health.check()?;
        let count = self.segments.first_index_from(cleanable.end.min(self.recovery_point()));
        let end = self.segments.base_offset(count).unwrap_or(self.log_end_offset);
        let segments = self.segments.sealed().get(..count).unwrap_or_default().to_vec();
        let first = segments.first().map_or(end, |first| first.base_offset());
        let producers = self.producers.iter().map(|(id, state)| {
            let last_data = state.last_batch().map(|batch| batch.last_offset);
            (id, (last_data, state.producer_epoch))
        });
        let scope = RoundScope {
            dir: self.dir.clone(),
            config: self.config.clone(),
            segments,
            first_dirty: cleanable.first_dirty.min(end),
            end,
            high_watermark: self.high_watermark,
            aborted: self.reader().collect_aborted_txns(first, end)?,
            producers: producers.collect(),
            now: self.dir.env.clock.wall(),
            truncations: self.segments.truncations(),
        };
        let secret = (self.dir.env.random.next_u64(), self.dir.env.random.next_u64());
        Ok(CleaningRound::new(scope, map_bytes, secret))
    }

    /// Replaces the source segments of a cleaned segment with the cleaned segment. If the source segments have changed in
    /// the meantime, removes the cleaned files and returns `false`. A crash at any point leaves either the old segments or
    /// the new segment.
    pub fn replace_segments(&mut self, cleaned: CleanedSegment) -> Result<bool> {
        self.health.check()?;
        self.assert_invariants("before a segment swap")?;
        let result = self.swap_segments(&cleaned);
        let is_replaced = self.health.fail_on_disk_error(result)?;
        self.assert_invariants("after a segment swap")?;
        Ok(is_replaced)
    }

    fn swap_segments(&mut self, cleaned: &CleanedSegment) -> Result<bool> {
        let base_offset = cleaned.base_offset();
        let sealed = self.segments.sealed();
        let first = sealed.partition_point(|segment| segment.base_offset() < base_offset);
        let current = sealed.get(first..first + cleaned.replaced.len()).unwrap_or_default();
        let are_unchanged = current.len() == cleaned.replaced.len()
            && current
                .iter()
                .zip(&cleaned.replaced)
                .all(|(current, expected)| Arc::ptr_eq(current, expected));
        if !are_unchanged || cleaned.truncations != self.segments.truncations() {
            cleaned_segment::remove(&self.dir, base_offset)?;
            return Ok(false);
        }
        self.sync_marked_segments(self.segments.sealed_end_offset(first + cleaned.replaced.len() - 1))?;
        let segment = Segment::open(base_offset, cleaned.files, self.dir.segment_options(&self.config))?;
        let files = cleaned_segment::FILES.map(|kind| FileName::live(base_offset, kind));
        let [log, indexes @ ..] = &files;
        // A power failure may persist any subset of the renames between two syncs, and startup relies on the file
        // names. While any file is still `.cleaned`, the swap has not taken effect.
        for name in &files {
            let existed = self
                .dir
                .change_state(name.in_state(FileState::Cleaned), FileState::Swap)?;
            if !existed && name == log {
                // The `.cleaned` file is missing. The cleaner of a deleted topic with the same name removed it when that
                // cleaner aborted its round.
                cleaned_segment::remove(&self.dir, base_offset)?;
                return Ok(false);
            }
        }
        if let Err(error) = self.dir.sync() {
            // The swap is abandoned and the old segments stay in use, so remove the swap files before a startup can apply
            // them.
            let mut swap_files = files.iter().map(|name| name.in_state(FileState::Swap));
            swap_files.try_for_each(|name| self.dir.remove(name))?;
            return Err(error);
        }
        // The new log file now has the `.swap` suffix, which commits the swap. The old segments in its offset range are
        // obsolete.
        let mut deleted = Vec::new();
        for old in &cleaned.replaced {
            let retains_snapshot = old.base_offset() == base_offset;
            deleted.extend(rename_segment(&self.dir, old.base_offset(), retains_snapshot)?);
            if !retains_snapshot {
                self.snapshots.untrack(old.base_offset());
            }
        }
        self.flush_state.sync_dir_during_swap(&self.dir)?;
        self.dir.change_state(log.in_state(FileState::Swap), FileState::Live)?;
        self.flush_state.sync_dir_during_swap(&self.dir)?;
        // At this point only index files can still have the `.swap` suffix, and they belong to the new log file.
        for name in indexes {
            self.dir.change_state(name.in_state(FileState::Swap), FileState::Live)?;
        }
        self.flush_state.record_dir_change();
        self.segments.swap(first..first + cleaned.replaced.len(), segment);
        self.deletions.schedule_removal(&self.dir, deleted, &self.config);
        self.segments.write_transaction_checksums(&self.dir)?;
        Ok(true)
    }

    /// Repairs the derived files of a sealed segment: its indexes, and the producer snapshots at its start and end.
    pub fn repair_indexes(&mut self, base_offset: Offset) -> Result<()> {
        let Some((index, segment)) = self.segments.find(base_offset) else {
            return Ok(());
        };
        let reopened = segment.without_indexes(&self.dir, self.dir.segment_options(&self.config))?;
        let end = self.segments.base_offset(index + 1).unwrap_or(self.log_end_offset);
        self.snapshots.repair(&self.dir, &[base_offset, end], &self.producers)?;
        self.segments.swap(index..index + 1, reopened);
        first_snapshot::repair(self)
    }

    /// Returns the offset up to which the log is compacted, or `None` if it never was.
    pub fn cleaned_to(&self) -> Option<Offset> {
        self.cleaned_to
    }

    /// Sets the offset up to which the log is compacted. Used when this log is a copy of a compacted log.
    pub fn set_cleaned_to(&mut self, offset: Option<Offset>) {
        self.cleaned_to = offset;
    }

    /// Records that the log has gaps from another replica's compaction, so that they do not count as lost segments.
    pub(super) fn record_foreign_compaction(&mut self) {
        self.cleaned_to.get_or_insert(Offset::ZERO);
    }

    /// Records that a cleaning round finished at `cleaned_to`.
    pub fn finish_cleaning(&mut self, cleaning: &CleaningRound, cleaned_to: Offset) {
        if cleaning.truncations() == self.segments.truncations() {
            self.cleaned_to = Some(cleaned_to);
        }
    }
}
