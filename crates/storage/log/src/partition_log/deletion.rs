//! Deletion of old records (time and size retention, DeleteRecords) and of the whole log.
//!
//! Retention borrows the log only to select segments. [`super::pending_deletions`] renames and removes their files.

use klamm_io::Monotonic;
use klamm_types::{Offset, Uuid};

use super::pending_deletions::{DueFiles, RetentionPlan};
use super::sealed_producers::SnapshotSync;
use super::{PartitionLog, first_snapshot};
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{DirKind, marked_dir_name};
use crate::removal::{LogStartReason, SegmentReason};
use crate::segment::Segment;

impl PartitionLog {
    /// Advances the log start offset. Returns `true` if it changed. The next
    /// [`Self::delete_old_segments`] deletes the segments entirely below it.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if `offset` is above the high watermark, because unreplicated records cannot be deleted.
    pub fn increment_log_start_offset(&mut self, offset: Offset, reason: LogStartReason) -> Result<bool> {
        self.health.check()?;
        if offset > self.high_watermark {
            return Err(LogError::OffsetOutOfRange {
                offset,
                start: self.log_start_offset,
                end: self.high_watermark,
            });
        }
        if offset <= self.log_start_offset {
            return Ok(false);
        }
        self.assert_invariants("before advancing the log start offset")?;
        self.set_log_start(offset, reason)?;
        self.producers.remove_completed_txns_before(offset);
        if self.producers.end_offset() < offset {
            self.producers.set_end_offset(offset);
        }
        // Kafka also raises the recovery point here. Klamm does not, so that all records below the recovery point are known
        // to be flushed.
        self.assert_invariants("after advancing the log start offset")?;
        Ok(true)
    }

    pub(super) fn set_log_start(&mut self, offset: Offset, reason: LogStartReason) -> Result<()> {
        if offset > self.log_start_offset {
            let step = format_args!(
                "Advancing the log start offset from {} to {offset}",
                self.log_start_offset
            );
            self.announce_removal(step, &reason, reason.justifies(self, offset))?;
            self.log_start_offset = offset;
            self.epochs.truncate_from_start(offset);
        }
        Ok(())
    }

    /// Deletes the segments that are past retention and returns their number.
    pub fn delete_old_segments(&mut self) -> Result<usize> {
        let mut snapshots = SnapshotSync::start(self)?;
        let synced = snapshots.as_mut().map_or(Ok(()), |snapshots| {
            let outcome = snapshots.run(|rebuilt| rebuilt.store(self));
            snapshots.finish(self, outcome)
        });
        let plan = self.start_retention(snapshots.as_ref())?;
        let outcome = plan.run();
        self.finish_retention(outcome)?;
        synced.map(|()| plan.segments_count)
    }

    /// Removes the segments that are past retention from the log, and returns the renames of their files. Local retention
    /// removes only the segments that `snapshots` has completed.
    pub fn start_retention(&mut self, snapshots: Option<&SnapshotSync>) -> Result<RetentionPlan> {
        self.health.check()?;
        self.assert_invariants("before a deletion")?;
        let deleted = RetentionPass { log: self, deleted: 0 }.run(snapshots)?;
        Ok(match self.deletions.allocated() {
            Some(deletions) => deletions.plan_renames(&self.dir, deleted),
            None => RetentionPlan::empty(&self.dir),
        })
    }

    /// Records the outcome of the plan and schedules the renamed files for removal.
    pub fn finish_retention(&mut self, outcome: Result<()>) -> Result<()> {
        self.deletions.schedule_renamed(&self.dir, &self.config);
        self.health.fail_on_disk_error(outcome)
    }

    /// Returns whether the log start offset must be checkpointed. The segment file names are not enough, because the topic
    /// may be tiered by the next startup, and its log would then start at 0.
    pub fn has_explicit_log_start(&self) -> bool {
        self.log_start_offset > Offset::ZERO || self.config.tiering.is_some()
    }

    /// Returns the next deadline for [`Self::take_due_files`].
    pub fn next_removal(&self) -> Option<Monotonic> {
        self.deletions.next_removal()
    }

    /// Takes the files whose delay has passed, so that the caller can do the slow removal without borrowing the log.
    pub fn take_due_files(&mut self) -> DueFiles {
        self.deletions.take_due_files(&self.dir, self.dir.env.clock.monotonic())
    }

    /// Takes all files that await removal, even if `file.delete.delay.ms` has not passed. Call this only when no reader is
    /// using any of the files.
    pub fn take_deleted_files(&mut self) -> DueFiles {
        self.deletions.take_due_files(&self.dir, Monotonic(u64::MAX))
    }

    /// Renames the directory to mark it as deleted or (for a future replica) current. `id` makes the name unique.
    pub(super) fn rename_dir(&mut self, kind: DirKind, id: Uuid) -> Result<()> {
        let name = match kind {
            DirKind::Current => self.topic_partition.to_string(),
            _ => marked_dir_name(&self.topic_partition, kind, id),
        };
        let from = self.dir.path().to_owned();
        let to = self.dir.parent().join(name);
        let renamed = self.dir.env.disk.rename(&from, &to).disk("rename", &from);
        self.health.fail_on_disk_error(renamed)?;
        self.dir.path = to.into();
        self.flush_state.record_parent_change();
        Ok(())
    }

    /// Renames the directory, if it exists, with the `-delete` suffix and makes the log reject further changes. [`Self::delete_dir`]
    /// removes the directory later.
    pub fn mark_deleted(&mut self, id: Uuid) -> Result<()> {
        self.epochs.disable_writes();
        if self.has_dir {
            self.deletions.cancel_renames();
            self.rename_dir(DirKind::Delete, id)?;
        }
        self.health.close("the log was deleted");
        Ok(())
    }

    /// Removes the directory and its contents.
    pub fn delete_dir(self) -> Result<()> {
        if !self.has_dir {
            return Ok(());
        }
        let path = self.dir.path();
        self.dir.env.disk.remove_dir_all(path).disk("remove", path)
    }
}

/// One application of the retention limits to a log.
struct RetentionPass<'a> {
    log: &'a mut PartitionLog,
    /// The number of segments deleted so far.
    deleted: usize,
}

impl RetentionPass<'_> {
    /// Returns the number of deleted segments.
    fn run(mut self, snapshots: Option<&SnapshotSync>) -> Result<usize> {
        self.delete_first_segments(SegmentReason::BelowLogStart(self.log.log_start_offset))?;
        // A compacted topic's remote segments do not expire, so the log start offset must not pass them.
        let retains_remote_part =
            self.log.config.is_compact && self.log.log_start_offset < self.log.local_start_offset();
        // Time and size retention apply only with the `delete` cleanup policy, or to the local copies of remote segments.
        if self.log.config.copying().is_some() {
            self.delete_uploaded_segments(snapshots)?;
        } else if self.log.config.is_delete && !(retains_remote_part && self.log.config.tiering.is_some()) {
            self.delete_first_segments(SegmentReason::RetentionBytes(self.log.config.retention_bytes))?;
            self.delete_first_segments(SegmentReason::RetentionMs(self.log.config.retention_ms))?;
        }
        Ok(self.deleted)
    }

    /// Applies the local retention of a tiered log.
    fn delete_uploaded_segments(&mut self, snapshots: Option<&SnapshotSync>) -> Result<()> {
        if let Some(snapshots) = snapshots {
            let uploaded_end = self.log.uploaded_end.min(snapshots.synced_end(self.log));
            self.delete_first_segments(SegmentReason::LocalRetention { uploaded_end })?;
        }
        // Only a sealed segment is uploaded. As in Kafka, the roll waits for the upload of the earlier segments.
        let must_roll = self.log.segments.sealed().is_empty()
            && self.log.segments.active.size() > 0
            && count_over_size(self.log) + count_over_age(self.log)? > 0;
        if must_roll && self.log.high_watermark == self.log.log_end_offset {
            match self.log.roll() {
                Err(LogError::OutOfSpace { .. }) => {}
                rolled => rolled?,
            }
        }
        Ok(())
    }

    fn delete_first_segments(&mut self, reason: SegmentReason) -> Result<()> {
        let count = match reason {
            SegmentReason::BelowLogStart(start) => self.log.segments.count_before(start),
            SegmentReason::RetentionBytes(_) => count_over_size(self.log),
            SegmentReason::RetentionMs(_) => count_over_age(self.log)?,
            SegmentReason::LocalRetention { uploaded_end } => count_locally_expired(self.log, uploaded_end)?,
        };
        let is_deletable = |index: &usize| {
            let next = self.log.segments.get(index + 1);
            let end = next.map_or(self.log.log_end_offset, Segment::base_offset);
            self.log.high_watermark >= end && !(next.is_none() && self.log.segments.active.size() == 0)
        };
        let count = (0..count).take_while(is_deletable).count();
        if count == 0 {
            return Ok(());
        }
        let result = self.remove_first_segments(count);
        let count = self.log.health.fail_on_disk_error(result)?;
        tracing::info!(
            target: "org.apache.kafka.storage.internals.log.UnifiedLog",
            "Deleting {count} segments of {} because {reason}; the log start offset is now {}",
            self.log.topic_partition, self.log.log_start_offset
        );
        self.log.dir.env.removals.record(&reason);
        self.deleted += count;
        self.log.assert_invariants("after a deletion")
    }

    /// Removes up to `count` of the oldest segments and returns how many were removed.
    fn remove_first_segments(&mut self, mut count: usize) -> Result<usize> {
        let log = &mut *self.log;
        if count > log.segments.sealed().len() {
            match log.roll_to(log.log_end_offset) {
                // There is no disk space for the roll. Delete only the sealed segments for now, which frees space.
                Err(LogError::OutOfSpace { .. }) if !log.segments.sealed().is_empty() => {
                    count = log.segments.sealed().len()
                }
                rolled => rolled?,
            }
        }
        let start = log.segments.base_offset(count).unwrap_or(log.log_end_offset);
        if log.config.copying().is_none() {
            log.increment_log_start_offset(start, LogStartReason::Retention)?;
        } else if log
            .segments
            .active
            .transactions
            .entries(&log.dir)?
            .iter()
            .any(|txn| txn.first_offset < start)
        {
            // The abort has no checksum if tiering was enabled after it.
            first_snapshot::checksum_active_aborts(log)?;
        }
        let removed = log.segments.remove_first(count);
        for base_offset in &removed {
            log.snapshots.untrack(*base_offset);
        }
        let markers = log.roll_markers_below(start);
        log.untrack_roll_markers(&markers);
        log.deletions.queue_renames(removed, markers);
        Ok(count)
    }
}

/// Returns the number of segments below `uploaded_end` that are past the local retention. A segment must also be flushed: the
/// flush makes its leader epochs durable, which cannot be rebuilt from the records once these are deleted.
pub(super) fn count_locally_expired(log: &PartitionLog, uploaded_end: Offset) -> Result<usize> {
    let uploaded = log.segments.count_before(uploaded_end.min(log.recovery_point()));
    if uploaded == 0 || log.config.copying().is_none() {
        return Ok(0);
    }
    Ok(count_over_size(log).max(count_over_age(log)?).min(uploaded))
}

fn count_over_size(log: &PartitionLog) -> usize {
    let local = log.config.copying().map(|tiering| tiering.local_retention_bytes);
    let limit = u64::try_from(local.unwrap_or(log.config.retention_bytes)).ok();
    let mut excess = limit.and_then(|limit| log.size_bytes().checked_sub(limit));
    let expired = log.segments.iter().take_while(|segment| {
        excess = excess.and_then(|bytes| bytes.checked_sub(u64::from(segment.size())));
        excess.is_some()
    });
    expired.count()
}

fn count_over_age(log: &PartitionLog) -> Result<usize> {
    let local = log.config.copying().map(|tiering| tiering.local_retention_ms);
    let retention_ms = local.unwrap_or(log.config.retention_ms);
    if retention_ms < 0 {
        return Ok(0);
    }
    let now = log.dir.env.clock.wall();
    let mut count = 0;
    for segment in log.segments.iter() {
        let mut largest = segment.largest_timestamp(&log.dir)?;
        if now < largest && local.is_some() && count < log.segments.sealed().len() {
            // The records stay in remote storage, so their timestamps need not keep them on the disk (KAFKA-20609).
            // The active segment cannot fill the disk, so it rolls no earlier than in Kafka.
            largest = segment.modified();
        } else if now < largest {
            tracing::warn!(
                target: "LogFutureTimestampLogger",
                "[UnifiedLog partition={}, dir={}] LogSegment(baseOffset={}, size={}, lastModifiedTime={}, \
                 largestRecordTimestamp={largest}) contains future timestamp(s), making it ineligible to be deleted",
                log.topic_partition, log.dir.parent().display(), segment.base_offset(), segment.size(), segment.modified()
            );
        }
        if now.ms_since(largest) <= retention_ms {
            break;
        }
        count += 1;
    }
    Ok(count)
}
