//! Removes from a follower's log the records that compaction has removed from its leader's log (decision 29).
//!
//! A leader removes a tombstone or a marker no earlier than the records that it refers to. A comparison that starts after
//! the follower's last gap therefore finds every record whose tombstone or marker was in a gap.
//!
//! The follower keeps its own tombstones and markers, because the leader may have removed them during the comparison, after
//! their records were compared. A transactional tombstone may have been aborted, so it is removed and the comparison repeats.

use std::ops::Range;
use std::sync::Arc;

use klamm_records::{Batch, CompactionOptions, CompactionResult, DecompressionLimits, Record};
use klamm_types::{LeaderEpoch, Offset};

use super::append::corrupt;
use super::{CompactionGaps, PartitionLog, first_snapshot};
use crate::batch_reader::BatchReader;
use crate::cleaning::CleanedSegment;
use crate::cleaning::cleaned_segment::{self, SegmentWriter};
use crate::cleaning::removed_batches::{RemovedBatchReview, RemovedBatchWriter};
use crate::error::{LogError, Result};
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;
use crate::segment::Segment;

/// One comparison of a log with the leader's. It runs without borrowing the log, and must not overlap a compaction or a repair.
#[derive(Debug)]
pub struct Reconciliation {
    dir: PartitionDir,
    config: Arc<LogConfig>,
    gaps: Option<CompactionGaps>,
    truncations: u64,
    offsets: Range<Offset>,
    /// The remaining segments, in reverse order, and the position of the next batch in the last of them.
    segments: Vec<Arc<Segment>>,
    position: u32,
    /// The replacement of the current segment, which exists once a record was removed.
    writer: Option<SegmentWriter>,
    /// The original batches that the replacement changes or omits.
    removed: Option<RemovedBatchWriter>,
    leader: LeaderBatches,
    /// The leader epoch for a rewritten message of an old format.
    leader_epoch: LeaderEpoch,
    must_repeat: bool,
    removed_records: u64,
}

#[derive(Debug)]
pub enum ReconciliationStep {
    Progress,
    /// The caller must pass the leader's batches from this offset to [`Reconciliation::set_leader_batches`].
    Fetch(Offset),
    /// The caller must swap this segment into the log.
    Replace(CleanedSegment),
    Finished,
}

/// The records of one fetch response, and the position of the first batch that may still be needed.
#[derive(Debug, Default)]
struct LeaderBatches {
    bytes: Vec<u8>,
    position: usize,
}

impl Reconciliation {
    /// Starts a comparison. `committed` are the committed offsets that the leader has on disk. Blocks on disk I/O.
    pub fn start(log: &mut PartitionLog, committed: Range<Offset>) -> Result<Self> {
        let gaps = CompactionGaps::of(log);
        let end = gaps.map_or(Offset::ZERO, |gaps| gaps.end.min(committed.end));
        let offsets = committed.start.max(log.log_start_offset)..end;
        if log.segments.active_base_offset() < end {
            log.roll()?;
        }
        log.record_foreign_compaction();
        let sealed = log.segments.sealed();
        let segments = sealed.iter().filter(|segment| segment.base_offset() < end);
        Ok(Self {
            dir: log.dir.clone(),
            config: log.config.clone(),
            gaps,
            truncations: log.segments.truncations(),
            segments: segments.rev().cloned().collect(),
            offsets,
            position: 0,
            writer: None,
            removed: None,
            leader: LeaderBatches::default(),
            leader_epoch: LeaderEpoch(0),
            must_repeat: false,
            removed_records: 0,
        })
    }

    /// Returns whether the log has neither skipped another gap nor been truncated since the start.
    pub fn is_current(&self, log: &PartitionLog) -> bool {
        CompactionGaps::of(log) == self.gaps && log.segments.truncations() == self.truncations
    }

    /// Keeps all records, because the gaps are not from compaction. Call it before the first [`Self::advance`].
    pub fn skip_comparison(&mut self) {
        self.segments.clear();
    }

    pub fn removed_records(&self) -> u64 {
        self.removed_records
    }

    pub fn set_leader_batches(&mut self, bytes: Vec<u8>) {
        self.leader = LeaderBatches { bytes, position: 0 };
    }

    /// Compares about `bytes_max` more bytes of the log. Blocks on disk I/O.
    pub fn advance(&mut self, bytes_max: u32) -> Result<ReconciliationStep> {
        let Some(segment) = self.segments.last().cloned() else {
            return Ok(ReconciliationStep::Finished);
        };
        let file = segment.file(&self.dir)?;
        let mut batches = BatchReader::new(file.as_ref(), self.position, segment.size());
        let pause_at = self.position.saturating_add(bytes_max);
        while let Some((position, batch)) = batches.next().map_err(|e| segment.read_error(&self.dir, e))? {
            // A rewritten batch gets a new checksum, which would hide corruption.
            batch.verify_crc().map_err(|error| LogError::Corrupt {
                path: segment.path(&self.dir),
                reason: error.to_string(),
            })?;
            self.leader_epoch = self.leader_epoch.max(batch.leader_epoch());
            let from = batch.first_offset().max(self.offsets.start);
            let is_deleted = batch.last_offset() < self.offsets.start && self.config.tiering.is_none();
            let result = if is_deleted && batch.is_transactional() && !batch.is_control() {
                // The batch cannot be compared, and would keep its transaction open if the marker was in a gap.
                CompactionResult::Removed
            } else if batch.is_control() || from >= self.offsets.end.min(batch.next_offset()) {
                CompactionResult::Unchanged
            } else if let Some(result) = self.compare(&batch, from)? {
                result
            } else {
                return Ok(ReconciliationStep::Fetch(from));
            };
            self.write(&segment, &batch, &result)?;
            self.position = position + batch.size_bytes() as u32;
            if self.position >= pause_at {
                return Ok(ReconciliationStep::Progress);
            }
        }
        if let Some(removed) = self.removed.take() {
            // Finishing the replacement syncs the directory.
            removed.finish(&self.dir, &segment)?;
        }
        self.segments.pop();
        self.position = 0;
        let Some(writer) = self.writer.take() else {
            return Ok(ReconciliationStep::Progress);
        };
        Ok(ReconciliationStep::Replace(CleanedSegment {
            dir: self.dir.clone(),
            files: writer.finish(&self.dir, segment.modified())?,
            replaced: vec![segment],
            truncations: self.truncations,
        }))
    }

    /// Returns the remainder of a data batch, or `None` if the leader's batches end before `from`.
    fn compare(&mut self, batch: &Batch<'_>, from: Offset) -> Result<Option<CompactionResult>> {
        let Some(next) = self.leader.seek(from)? else {
            return Ok(None);
        };
        if next.bytes() == batch.bytes() {
            return Ok(Some(CompactionResult::Unchanged));
        }
        let counterpart = Some(next).filter(|next| next.first_offset() <= batch.last_offset());
        let retained = counterpart.as_ref().map_or(Ok(Vec::new()), record_offsets)?;
        let options = CompactionOptions {
            retains_empty_batch: counterpart.is_some(),
            is_obsolete_marker: false,
            delete_horizon: self.dir.env.clock.wall().plus_ms(self.config.delete_retention_ms),
            leader_epoch: self.leader_epoch,
        };
        let removed_before = self.removed_records;
        let should_retain = |record: &Record<'_>| {
            let is_tombstone = record.value.is_none();
            let is_retained =
                retained.binary_search(&record.offset).is_ok() || is_tombstone && !batch.is_transactional();
            self.removed_records += u64::from(!is_retained);
            self.must_repeat |= is_tombstone && !is_retained;
            is_retained
        };
        let result = batch.compact(&DecompressionLimits::default(), &options, should_retain);
        Ok(Some(match result.map_err(corrupt)? {
            // A new delete horizon alone is left to the cleaner.
            CompactionResult::Rewritten(_) if self.removed_records == removed_before => CompactionResult::Unchanged,
            result => result,
        }))
    }

    fn write(&mut self, segment: &Segment, batch: &Batch<'_>, result: &CompactionResult) -> Result<()> {
        let dir = &self.dir;
        if self.writer.is_none() && *result != CompactionResult::Unchanged {
            let writer = SegmentWriter::create(dir, segment.base_offset(), self.config.index_interval_bytes)?;
            let writer = self.writer.insert(writer);
            for txn in segment.transactions.entries(dir)? {
                writer.append_aborted_txn(*txn);
            }
            segment.for_each_batch(dir, 0..self.position, |_, earlier| {
                writer.append(dir, earlier.header(), earlier.bytes()).map(|()| true)
            })?;
            self.removed = Some(RemovedBatchWriter::create(dir)?);
        }
        let is_changed = *result != CompactionResult::Unchanged && batch.last_offset() >= self.offsets.start;
        if let Some(removed) = self.removed.as_mut().filter(|_| is_changed) {
            removed.append(batch)?;
        }
        let retained = match result {
            CompactionResult::Unchanged => Some(*batch),
            CompactionResult::Rewritten(bytes) => Batch::parse(bytes).map_err(corrupt)?,
            CompactionResult::Removed => None,
        };
        match (&mut self.writer, retained) {
            (Some(writer), Some(retained)) => writer.append(dir, retained.header(), retained.bytes()),
            _ => Ok(()),
        }
    }

    /// Ends a finished comparison. Returns `false` if the log needs another one. Blocks on disk I/O.
    pub fn finish(&self, log: &mut PartitionLog) -> Result<bool> {
        assert!(self.segments.is_empty(), "the comparison must be finished");
        log.health.check()?;
        if self.must_repeat || !self.is_current(log) {
            return Ok(false);
        }
        if let Some(first) = first_removed_transaction(log)? {
            first_snapshot::remove_deleted_transactions(log)?;
            let retained = first_snapshot::offset(log);
            log.snapshots
                .remove_if(&log.dir, |offset| offset > first && Some(offset) != retained)?;
            let rebuilt = log.rebuild_producers(log.log_end_offset);
            log.health.fail_on_any_error(rebuilt)?;
        }
        let synced = log.dir.sync();
        log.health.fail_on_disk_error(synced)?;
        CompactionGaps::clear(log);
        Ok(true)
    }

    /// Starts the review of the batches that any comparison has removed from the log. Blocks on disk I/O.
    pub fn start_review(log: &mut PartitionLog) -> Result<Option<RemovedBatchReview>> {
        let files = RemovedBatchReview::find_files(&log.dir)?;
        if files.is_empty() {
            return Ok(None);
        }
        if !log.config.is_compact && log.cleaned_to.is_none_or(|to| to == Offset::ZERO) {
            // Only compaction makes a record obsolete for having no key or a later value. The leader may have lost a segment.
            return Ok(Some(RemovedBatchReview::keeping_all(&log.dir, files)));
        }
        log.roll()?;
        let aborted = log
            .reader()
            .collect_aborted_txns(log.segments.first_offset(), log.log_end_offset)?;
        Ok(Some(RemovedBatchReview::new(
            &log.dir,
            files,
            log.segments.sealed().to_vec(),
            &aborted,
        )))
    }

    /// Removes the files of an unfinished segment.
    pub fn abandon(&self) -> Result<()> {
        if let Some(segment) = self.segments.last() {
            cleaned_segment::remove(&self.dir, segment.base_offset())?;
        }
        RemovedBatchWriter::abandon(&self.dir)
    }
}

impl LeaderBatches {
    /// Returns the first batch that ends at or after `offset`.
    fn seek(&mut self, offset: Offset) -> Result<Option<Batch<'_>>> {
        while let Some(batch) = Batch::parse(&self.bytes[self.position..]).map_err(corrupt)? {
            if batch.last_offset() >= offset {
                return Ok(Some(batch));
            }
            self.position += batch.size_bytes();
        }
        Ok(None)
    }
}

fn record_offsets(batch: &Batch<'_>) -> Result<Vec<Offset>> {
    batch.verify_crc().map_err(corrupt)?;
    let mut offsets = Vec::new();
    let mut records = batch.records(&DecompressionLimits::default()).map_err(corrupt)?;
    while let Some(record) = records.next_record().map_err(corrupt)? {
        offsets.push(record.offset);
    }
    offsets.sort_unstable();
    Ok(offsets)
}

/// Returns the first offset of the oldest open transaction whose first batch is gone. Compaction never reaches an open
/// transaction, so its marker was in a gap.
fn first_removed_transaction(log: &PartitionLog) -> Result<Option<Offset>> {
    let open = log
        .producers
        .iter()
        .filter_map(|(_, state)| state.current_txn_first_offset());
    let remote = log.log_start_offset..log.local_start_offset();
    let mut open: Vec<Offset> = open.filter(|first| !remote.contains(first)).collect();
    open.sort_unstable();
    for first in open {
        let segment = log.segments.index_of(first).and_then(|index| log.segments.get(index));
        let found = segment.map_or(Ok(None), |segment| segment.find(&log.dir, first))?;
        if found.is_none_or(|found| found.header.base_offset() != first) {
            return Ok(Some(first));
        }
    }
    Ok(None)
}
