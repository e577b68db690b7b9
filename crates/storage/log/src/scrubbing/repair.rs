//! Repairs a corrupt segment by rebuilding it from another replica's batches.
//!
//! Replicas compact independently, so segments of different replicas must not be mixed: one replica may have removed a tombstone
//! or marker whose record the other still has. If the copy differs from the original, all sealed segments are copied (decision 29).

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_records::control::ControlRecord;
use klamm_records::{Batch, Batches, DecompressionLimits};
use klamm_types::{LeaderEpoch, Offset, ProducerId};

use super::SequenceChecker;
use crate::cleaning::CleanedSegment;
use crate::cleaning::cleaned_segment::{self, SegmentWriter};
use crate::error::{LogError, Result};
use crate::partition_dir::PartitionDir;
use crate::partition_log::{LogSnapshot, PartitionLog};
use crate::segment::Segment;
use crate::{AbortedTxn, CompactionGaps};

/// A segment that is being written to replace a corrupt sealed segment. [`PartitionLog::replace_segments`] swaps it into
/// the log.
#[derive(Debug)]
pub struct Repair {
    dir: PartitionDir,
    corrupt: Arc<Segment>,
    checker: SequenceChecker,
    writer: SegmentWriter,
    size_bytes: u64,
    truncations: u64,
    has_gaps: bool,
    last_epoch: Option<LeaderEpoch>,
    /// Set if the repair is part of a copy of all sealed segments, which also rebuilds their transaction indexes.
    transactions: Option<OpenTransactions>,
}

/// The first offsets of the transactions whose markers a copy of all sealed segments has not reached yet.
#[derive(Debug, Default)]
pub struct OpenTransactions(BTreeMap<ProducerId, Offset>);

impl Repair {
    /// Starts repairing the sealed segment with this base offset. Returns `None` if there is no such segment.
    /// Compaction must not run concurrently, because it uses the same file names.
    ///
    /// With `transactions`, the repair continues a copy of all sealed segments.
    pub fn start(
        log: &PartitionLog,
        base_offset: Offset,
        transactions: Option<OpenTransactions>,
    ) -> Result<Option<Self>> {
        let Some((index, _)) = log.segments().find(base_offset) else {
            return Ok(None);
        };
        let Some(corrupt) = log.segments().sealed().get(index) else {
            return Ok(None);
        };
        let dir = &log.dir;
        let mut writer = SegmentWriter::create(dir, base_offset, log.config().index_interval_bytes)?;
        if transactions.is_none() {
            for txn in corrupt.transactions.entries(dir)? {
                writer.append_aborted_txn(*txn);
            }
        }
        Ok(Some(Self {
            dir: dir.clone(),
            corrupt: corrupt.clone(),
            checker: SequenceChecker::new(base_offset, log.segments().sealed_end_offset(index)),
            writer,
            size_bytes: 0,
            truncations: log.segments().truncations(),
            has_gaps: false,
            last_epoch: None,
            transactions,
        }))
    }

    /// Prepares a copy of all sealed segments and returns their base offsets. The copies may be less compacted than the originals,
    /// so the caller must checkpoint the cleaner's offset before it swaps one in.
    pub fn prepare_full_copy(log: &mut PartitionLog) -> Vec<Offset> {
        log.set_cleaned_to(Some(Offset::ZERO));
        let sealed = log.segments().sealed();
        sealed.iter().map(|segment| segment.base_offset()).collect()
    }

    /// Returns whether the complete segment lacks records of the original, although the log is not compacted. The original
    /// may then have their only copy.
    pub fn loses_records(&self, log: &PartitionLog) -> bool {
        let may_shrink = log.config().is_compact
            || log.cleaned_to().is_some()
            || self.corrupt.base_offset() < log.log_start_offset();
        let has_gaps = self.has_gaps || self.next_offset() < self.end();
        !may_shrink && has_gaps && self.size_bytes < u64::from(self.corrupt.size())
    }

    /// Returns whether the complete segment may replace the original while the log's other segments stay.
    pub fn fits_into(&self, log: &PartitionLog) -> bool {
        let has_same_size = self.size_bytes == u64::from(self.corrupt.size());
        let has_gaps = self.has_gaps || self.next_offset() < self.end();
        match log.cleaned_to() {
            // A copy of all segments may have been interrupted.
            Some(Offset::ZERO) => false,
            Some(cleaned_to) if self.corrupt.base_offset() < cleaned_to => has_same_size,
            None if !log.config().is_compact => true,
            _ => has_same_size || !has_gaps,
        }
    }

    /// Returns whether the complete segment has the size of the original and belongs to the same history. Only then can it come
    /// from a replica outside the ISR, which may have diverged or missed a tombstone.
    pub fn matches_original(&self, log: &PartitionLog) -> bool {
        let epoch = LogSnapshot::of(log).epochs().epoch_for_offset(self.next_offset() - 1);
        self.size_bytes == u64::from(self.corrupt.size()) && self.last_epoch == epoch && self.fits_into(log)
    }

    /// Returns the state with which a copy of all sealed segments continues.
    pub fn take_transactions(&mut self) -> OpenTransactions {
        self.transactions.take().unwrap_or_default()
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the first offset that is still missing.
    pub fn next_offset(&self) -> Offset {
        self.checker.from
    }

    /// Returns the base offset of the next segment.
    pub fn end(&self) -> Offset {
        self.checker.end
    }

    /// Adds another replica's batches from [`Self::next_offset`] on, of which the last may be incomplete. Returns
    /// `true` once the segment is complete.
    ///
    /// # Errors
    /// `CorruptRecord` if a batch is corrupt or cannot belong to this segment.
    pub fn add(&mut self, records: &[u8]) -> Result<bool> {
        for batch in Batches::new(records) {
            let batch = batch.map_err(corrupt)?;
            if batch.last_offset() < self.checker.from {
                continue;
            }
            if batch.last_offset() >= self.checker.end && batch.base_offset() >= self.checker.end {
                return Ok(true);
            }
            self.has_gaps |= CompactionGaps::are_in(batch.bytes(), self.checker.from);
            self.checker
                .check(0, &batch)
                .map_err(|invalid| LogError::CorruptRecord(invalid.reason))?;
            self.size_bytes += batch.size_bytes() as u64;
            self.last_epoch = Some(batch.leader_epoch());
            if self.size_bytes > SIZE_MAX {
                // The batches can be too large for one segment if the other replica is less compacted than this replica.
                let reason =
                    "the other replica's records for this offset range exceed the maximum segment size".to_owned();
                return Err(LogError::CorruptRecord(reason));
            }
            self.writer.append(&self.dir, batch.header(), batch.bytes())?;
            if let Some(transactions) = &mut self.transactions
                && let Some(aborted) = transactions.visit(&batch)?
            {
                self.writer.append_aborted_txn(aborted);
            }
        }
        Ok(self.checker.from >= self.checker.end)
    }

    /// Completes and syncs the new segment.
    pub fn finish(self) -> Result<CleanedSegment> {
        Ok(CleanedSegment {
            files: self.writer.finish(&self.dir, self.corrupt.modified())?,
            dir: self.dir,
            replaced: vec![self.corrupt],
            truncations: self.truncations,
        })
    }

    /// Aborts the repair and removes its files.
    pub fn abandon(self) -> Result<()> {
        cleaned_segment::remove(&self.dir, self.corrupt.base_offset())
    }
}

impl OpenTransactions {
    /// Returns the transaction that the batch aborts, unless compaction has removed all of its records.
    fn visit(&mut self, batch: &Batch<'_>) -> Result<Option<AbortedTxn>> {
        let producer_id = batch.producer_id();
        if !batch.is_control() {
            if batch.is_transactional() {
                self.0.entry(producer_id).or_insert(batch.base_offset());
            }
            return Ok(None);
        }
        let Some(first_offset) = self.0.remove(&producer_id) else {
            return Ok(None);
        };
        let mut records = batch.records(&DecompressionLimits::default()).map_err(corrupt)?;
        let record = records.next_record().map_err(corrupt)?;
        let control = record
            .as_ref()
            .map(ControlRecord::decode)
            .transpose()
            .map_err(corrupt)?;
        let is_abort = matches!(control, Some(ControlRecord::EndTransaction(marker)) if !marker.is_commit);
        Ok(is_abort.then(|| AbortedTxn {
            producer_id,
            first_offset,
            last_offset: batch.last_offset(),
            last_stable_offset: self.0.values().copied().min().unwrap_or(batch.next_offset()),
        }))
    }
}

fn corrupt(error: impl ToString) -> LogError {
    LogError::CorruptRecord(error.to_string())
}

/// The maximum segment size in bytes. Apache Kafka stores file positions as signed 32-bit integers.
const SIZE_MAX: u64 = i32::MAX as u64;
