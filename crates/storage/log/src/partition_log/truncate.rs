//! Log truncation: removing a tail that diverges from the leader, or restarting the log at another offset.

use klamm_types::Offset;

use super::{PartitionLog, first_snapshot};
use crate::active_segment::ActiveSegment;
use crate::error::Result;
use crate::removal::TruncationReason;
use crate::segment::Segment;

impl PartitionLog {
    /// Truncates the log to `offset`, at batch granularity. Returns `true` if records were removed. Later leader epochs are
    /// removed even if no records are, because an epoch may have no records (KAFKA-10706).
    pub fn truncate_to(&mut self, offset: Offset, reason: TruncationReason) -> Result<bool> {
        self.check_truncation(offset)?;
        if offset >= self.log_end_offset {
            self.epochs.truncate_from_end(self.log_end_offset);
            return Ok(false);
        }
        self.announce_truncation(offset, reason)?;
        let result = match self.segments.index_of(offset) {
            Some(index) => self.truncate_segments(index, offset),
            // Restart a tiered log at its start offset. A log that started at `offset` would disown its remote part, and would
            // delete it after becoming the leader.
            None => self.reset_to(offset.min(self.log_start_offset)),
        };
        self.health.fail_on_disk_error(result)?;
        self.assert_invariants("after a truncation")?;
        Ok(true)
    }

    pub(super) fn announce_truncation(&self, offset: Offset, reason: TruncationReason) -> Result<()> {
        let step = format_args!("Truncating to offset {offset}");
        self.announce_removal(step, &reason, reason.justifies_end(self, offset))
    }

    fn check_truncation(&mut self, offset: Offset) -> Result<()> {
        if offset < Offset::ZERO {
            self.fail_invariant(format!("cannot truncate to the negative offset {offset}"));
        }
        self.health.check()?;
        self.assert_invariants("before a truncation")
    }

    fn truncate_segments(&mut self, index: usize, offset: Offset) -> Result<()> {
        // The repair may need an abort marker that is about to be removed. A full disk must not prevent the truncation.
        match first_snapshot::repair(self) {
            Err(error) if error.is_shortage() => {}
            repaired => repaired?,
        }
        if index < self.segments.sealed().len() {
            // Complete the pending renames before changing any state, because they can run out of file descriptors. A retry
            // after a partial change would miss the truncated segments, and startup would load their files again.
            self.deletions.complete_renames(&self.dir)?;
            self.sync_marked_segments(self.log_end_offset)?;
        }
        if let Some(sealed) = self.segments.sealed().get(index) {
            // Readers may still hold a reference to the sealed segment, so the log opens a new `Segment` instance as its
            // active segment.
            let options = self.dir.segment_options(&self.config);
            let mut segment = Segment::open(sealed.base_offset(), sealed.listed_files(), options)?;
            segment.transactions = sealed.transactions.reopen();
            // Delete the newest segment first, so that a crash leaves a log that is too long rather than a log with a gap.
            let later = self.segments.iter_from(index + 1).rev();
            let removed: Vec<Offset> = later.map(Segment::base_offset).collect();
            self.segments.replace_from(index, ActiveSegment::new(segment, options));
            self.deletions
                .delete_segments(&self.dir, &removed, &mut self.snapshots, &self.config)?;
        }
        self.segments
            .active
            .truncate_to(&self.dir, offset, self.dir.env.clock.wall())?;
        self.segments.record_truncation();
        self.log_end_offset = offset;
        self.flush_state.truncate_to(offset);
        self.cleaned_to = self.cleaned_to.map(|to| to.min(offset));
        self.log_start_offset = self.log_start_offset.min(offset);
        self.high_watermark = self.high_watermark.min(offset);
        self.uploaded_end = self.uploaded_end.min(offset);
        self.epochs.truncate_from_end(offset);
        self.epochs.write_after_truncation(&self.dir)?;
        // Any error from here on puts the log into the failed state, because the records are already removed and a retried
        // truncation would do nothing.
        let rebuilt = first_snapshot::checksum_active_aborts(self).and_then(|()| self.rebuild_producers(offset));
        self.health.fail_on_any_error(rebuilt)
    }

    /// Deletes all records and restarts the log at `offset`.
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset, reason: TruncationReason) -> Result<()> {
        self.check_truncation(offset)?;
        let result = self.restart_at(offset, reason);
        self.health.fail_on_disk_error(result)?;
        self.assert_invariants("after a full truncation")
    }

    pub(super) fn restart_at(&mut self, offset: Offset, reason: TruncationReason) -> Result<()> {
        let step = format_args!("Truncating fully and starting at offset {offset}");
        self.announce_removal(step, &reason, reason.justifies_restart(self, offset))?;
        self.reset_to(offset)
    }

    fn reset_to(&mut self, offset: Offset) -> Result<()> {
        self.create_dir()?;
        self.sync_marked_segments(self.segments.active_base_offset())?;
        // Create the new segment first, so that a full disk leaves the log unchanged. Its files keep temporary names until
        // the old segments are deleted, because startup would otherwise load the old and new segments as one log.
        let next = ActiveSegment::create_temporary(&self.dir, offset, self.dir.segment_options(&self.config))?;
        let removed: Vec<Offset> = self.segments.iter().map(Segment::base_offset).collect();
        self.deletions
            .delete_segments(&self.dir, &removed, &mut self.snapshots, &self.config)?;
        let renamed = next.rename_to_final(&self.dir);
        self.health.fail_on_any_error(renamed)?;
        self.segments.replace_from(0, next);
        self.flush_state.record_dir_change();
        self.snapshots.set_current_offset(Offset::ZERO);
        self.producers.clear(offset);
        self.report_producer_count();
        self.segments.record_truncation();
        self.cleaned_to = None;
        self.log_end_offset = offset;
        self.log_start_offset = offset;
        self.high_watermark = offset;
        self.uploaded_end = Offset::UNKNOWN;
        self.flush_state.truncate_to(offset);
        self.epochs.clear();
        self.epochs.write_after_truncation(&self.dir)?;
        // A leftover snapshot would make startup load producers that have no records in the log.
        let removal = self.snapshots.remove_all(&self.dir);
        self.health.fail_on_any_error(removal)?;
        self.snapshots.write(&self.dir, &self.producers)
    }
}
