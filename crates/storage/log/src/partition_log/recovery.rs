//! Log recovery after an unclean shutdown. Starting with the segment that contains the recovery point, every batch is read
//! and its checksum is verified. The log is truncated before the first invalid batch, as in Kafka. Indexes, producer state,
//! leader epochs and aborted transactions are rebuilt from the valid batches.
//!
//! The log also ends in a segment that does not reach its [roll marker](super::roll_markers). Recovery interprets no other
//! gap between two segments, because it looks the same as compaction.

use klamm_records::Batch;
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::append::AppendOrigin;
use super::load::{LogLoader, RecoveryEvent, RecoveryProgress};
use super::producer_checks::end_txn_marker;
use super::roll_markers::RollMarker;
use crate::batch_reader::{BatchReader, ReadError};
use crate::error::{LogError, Result};
use crate::index_builder::IndexBuilder;
use crate::leader_epochs::LeaderEpochs;
use crate::partition_dir::PartitionDir;
use crate::producer_append::ProducerAppend;
use crate::producer_states::{CompletedTxn, ProducerStates};
use crate::removal::TruncationReason;
use crate::segment::Segment;
use crate::transaction_checksums::TransactionChecksums;
use crate::transaction_index::AbortedTxn;

/// The result of scanning a segment.
struct SegmentScan {
    valid_bytes: u32,
    next_offset: Offset,
    /// The highest leader epoch in this segment and the preceding ones.
    leader_epoch: LeaderEpoch,
    /// The first batch whose leader epoch is older than that of an earlier batch.
    epoch_regression: Option<Offset>,
}

/// The result of reading a segment during recovery, before it is truncated.
struct RecoveredSegment {
    scan: SegmentScan,
    /// The number of bytes after the valid batches.
    torn_bytes: u32,
    indexes: IndexBuilder,
    aborted: Vec<AbortedTxn>,
}

/// The state that a segment scan rebuilds.
struct RecoveryState<'a> {
    dir: &'a PartitionDir,
    epochs: &'a mut LeaderEpochs,
    producers: &'a mut ProducerStates,
}

impl LogLoader<'_> {
    /// Adds the leader epochs of the batches from `offset` on, without changing any segment.
    ///
    /// A log that extends past its recovery point despite a clean-shutdown marker was written after that shutdown, for
    /// example if the marker was restored from a backup. Its checkpoint file may then lack the latest epochs.
    pub(super) fn restore_epochs_from(&mut self, offset: Offset) -> Result<()> {
        let log = &mut *self.log;
        let mut starts = Vec::new();
        let mut latest = log.epochs.latest_epoch().unwrap_or(LeaderEpoch::NONE);
        for segment in log.segments.iter_from(log.segments.first_index_from(offset)) {
            let scanned = segment.for_each_batch(&log.dir, 0..segment.size(), |_, batch| {
                if batch_epoch(batch) > latest {
                    latest = batch_epoch(batch);
                    starts.push((latest, batch.base_offset()));
                }
                Ok(true)
            });
            match scanned {
                // Ignore corruption here, because the scrubber reports and repairs corrupt segments.
                Ok(()) | Err(LogError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        for (epoch, start) in starts {
            log.epochs.assign(epoch, start);
        }
        log.epochs.write_if_dirty(&log.dir)
    }

    /// Recovers the segments from the recovery point on. Returns `true` if the producer state now covers the whole log. All
    /// records before the checkpointed recovery point are synced, even if recovery reads them again.
    pub(super) fn recover(&mut self) -> Result<bool> {
        let durable = self.state.recovery_point;
        if self.log.segments.active.is_deferred() {
            return Ok(false);
        }
        let first = self.log.segments.first_index_from(self.log.recovery_point());
        let segments_total = self.log.segments.count() - first;
        let start = self.log.segments.base_offset(first).unwrap_or(Offset::ZERO);
        self.log.rebuild_producers(start)?;
        let mut expected = start;
        let mut newest_epoch = LeaderEpoch::NONE;
        for index in first..=self.log.segments.sealed().len() {
            let base_offset = self.log.segments.base_offset(index).unwrap_or(expected);
            if base_offset > expected.max(self.log.log_start_offset) {
                self.report_discontinuity(expected);
            }
            let progress = RecoveryProgress {
                base_offset,
                segments_done: index - first,
                segments_total,
            };
            (self.progress)(RecoveryEvent::Reading(progress));
            let read = self.read_segment(index, &mut newest_epoch)?;
            let torn_bytes = read.torn_bytes;
            expected = read.scan.next_offset;
            if let Some(offset) = read.scan.epoch_regression {
                self.report_discontinuity(offset);
            }
            let is_last = self.is_incomplete(index, &read);
            if is_last {
                self.check_truncatable(index, durable)?;
                tracing::warn!(
                    dir = %self.log.dir.path().display(), torn_bytes, next_offset = %expected,
                    "found an invalid batch or an incomplete segment; truncating the log"
                );
                // Drop the later segments before truncating this segment. If the process crashes in between, the next
                // recovery truncates this segment again instead of seeing an offset gap.
                self.drop_segments(index + 1)?;
            }
            self.finish_segment(index, read, is_last)?;
            if is_last {
                break;
            }
        }
        let end = self.log.producers.end_offset();
        self.log.snapshots.remove_if(&self.log.dir, |offset| offset > end)?;
        Ok(true)
    }

    /// Returns whether the segment at `index` has lost records at its end. A segment that reaches its marker can still have
    /// the preallocated space that its roll has trimmed.
    fn is_incomplete(&self, index: usize, read: &RecoveredSegment) -> bool {
        let segments = &self.log.segments;
        let ends_segment = |marker: &&RollMarker| segments.index_of(marker.end - 1) == Some(index);
        let marker = self.log.roll_markers.iter().rfind(ends_segment);
        match marker.filter(|_| index < segments.sealed().len()) {
            Some(marker) if read.scan.next_offset == marker.end => false,
            Some(marker) if marker.end > read.scan.next_offset.max(self.state.recovery_point) => true,
            _ => read.torn_bytes > 0,
        }
    }

    fn report_discontinuity(&mut self, offset: Offset) {
        if !self.state.is_clean && offset >= self.state.recovery_point {
            (self.progress)(RecoveryEvent::Discontinuity(offset.max(self.log.log_start_offset)));
        }
    }

    /// Returns an error if the segment at `index`, which has an invalid batch, was synced completely. Recovery reads a
    /// fully synced segment only to rebuild another file. Kafka would not read the segment, and truncating it would discard
    /// the valid records after the invalid batch.
    fn check_truncatable(&self, index: usize, durable: Offset) -> Result<()> {
        match (self.log.segments.get(index), self.log.segments.get(index + 1)) {
            (Some(segment), Some(next)) if next.base_offset() <= durable => Err(LogError::Corrupt {
                path: segment.path(&self.log.dir),
                reason: "it has an invalid batch below the recovery point, and the leader epochs or the transaction index \
                         cannot be rebuilt without it. Stop the broker. If another replica is in sync, remove the partition \
                         directory; otherwise restore this segment from a backup or remove it"
                    .to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Removes the segments from `index` on, and activates the preceding segment.
    fn drop_segments(&mut self, index: usize) -> Result<()> {
        let log = &mut *self.log;
        let removed: Vec<Offset> = log.segments.iter_from(index).map(Segment::base_offset).collect();
        if removed.is_empty() {
            return Ok(());
        }
        let options = log.dir.segment_options(&log.config);
        log.segments.remove_from(index, options);
        log.deletions
            .delete_segments(&log.dir, &removed, &mut log.snapshots, &log.config)
    }

    /// Reads one segment and updates `newest_epoch`. The producer state must cover the log up to this segment. Call
    /// [`Self::finish_segment`] next.
    fn read_segment(&mut self, index: usize, newest_epoch: &mut LeaderEpoch) -> Result<RecoveredSegment> {
        let log = &mut *self.log;
        let mut state = RecoveryState {
            dir: &log.dir,
            epochs: &mut log.epochs,
            producers: &mut log.producers,
        };
        state.scan_segment(log.segments.get_mut(index), newest_epoch)
    }

    /// Truncates the torn tail and installs the rebuilt indexes.
    fn finish_segment(&mut self, index: usize, read: RecoveredSegment, has_lost_records: bool) -> Result<()> {
        let log = &mut *self.log;
        if has_lost_records {
            let end = read.scan.next_offset;
            log.announce_truncation(end, TruncationReason::InvalidBatch(end))?;
        }
        let is_active = index == log.segments.sealed().len();
        let segment = log.segments.get_mut(index);
        // The old index must survive a failed scan, because it can hold the only record of a remote transaction's start.
        segment.transactions.rewrite(&log.dir, read.aborted)?;
        segment.apply_recovery(&log.dir, read.scan.valid_bytes, &read.indexes, is_active)?;
        log.producers.set_end_offset(read.scan.next_offset);
        // The active segment needs no snapshot if there are no producers, because closing the log writes one at the log end
        // offset.
        if !is_active || !log.producers.is_empty() {
            log.snapshots.write(&log.dir, &log.producers)?;
        }
        Ok(())
    }

    /// Recovers the segments whose transaction index is invalid or does not match `stored`, because the list of aborted
    /// transactions must be complete. Skips the segments from `first_recovered` on, whose indexes were just rebuilt.
    pub(super) fn recover_bad_transaction_indexes(
        &mut self,
        stored: &TransactionChecksums,
        first_recovered: usize,
    ) -> Result<()> {
        for index in 0..=self.log.segments.sealed().len() {
            let segment = self.log.segments.get(index);
            let checked = segment.map(|segment| {
                let entries = segment.transactions.entries(&self.log.dir)?;
                let is_new = index >= first_recovered;
                if is_new || stored.matches(segment.base_offset(), entries) {
                    Ok(())
                } else {
                    Err(segment.transactions.checksum_mismatch(&self.log.dir))
                }
            });
            match checked {
                Some(Err(LogError::Corrupt { path, reason })) => {
                    tracing::warn!(path = %path.display(), reason, "found a corrupt index; recovering its segment");
                    let start = self.log.segments.base_offset(index).unwrap_or(Offset::ZERO);
                    let saved_producers = std::mem::take(&mut self.log.producers);
                    let saved_snapshot_offset = self.log.snapshots.current_offset();
                    self.log.rebuild_producers(start)?;
                    let mut newest_epoch = LeaderEpoch::NONE;
                    let read = self.read_segment(index, &mut newest_epoch)?;
                    let is_torn = read.torn_bytes > 0;
                    if is_torn {
                        self.check_truncatable(index, self.log.recovery_point())?;
                    }
                    self.finish_segment(index, read, is_torn)?;
                    self.log.producers = saved_producers;
                    self.log.snapshots.set_current_offset(saved_snapshot_offset);
                }
                Some(result) => result?,
                None => {}
            }
        }
        self.log.segments.write_transaction_checksums(&self.log.dir)
    }
}

impl RecoveryState<'_> {
    /// Reads a segment up to the first invalid batch.
    fn scan_segment(&mut self, segment: &Segment, newest_epoch: &mut LeaderEpoch) -> Result<RecoveredSegment> {
        let size = segment.size();
        let mut builder = segment.index_builder();
        let mut scan = SegmentScan {
            valid_bytes: 0,
            next_offset: segment.base_offset(),
            leader_epoch: *newest_epoch,
            epoch_regression: None,
        };
        let mut aborted = Vec::new();
        if size > 0 {
            let file = segment.file(self.dir)?;
            let mut batches = BatchReader::new(file.as_ref(), 0, size);
            loop {
                let (position, batch) = match batches.next() {
                    Ok(Some(found)) => found,
                    Ok(None) => break,
                    Err(error @ ReadError::Disk(_)) => return Err(segment.read_error(self.dir, error)),
                    Err(ReadError::Corrupt { reason, .. }) => {
                        tracing::warn!(
                            position = scan.valid_bytes,
                            reason,
                            "stopping segment recovery at an invalid batch"
                        );
                        break;
                    }
                };
                if let Some(reason) = invalid_batch_reason(&batch, segment, &scan) {
                    tracing::warn!(position, reason, "stopping segment recovery at an invalid batch");
                    break;
                }
                // A leader epoch decreases if a power loss restored a truncated batch, or if another cluster has taken over
                // the log.
                let epoch = batch_epoch(&batch);
                if epoch != LeaderEpoch::NONE && epoch < scan.leader_epoch {
                    scan.epoch_regression.get_or_insert(batch.base_offset());
                }
                scan.leader_epoch = scan.leader_epoch.max(epoch);
                self.restore_epoch(&batch);
                aborted.extend(replay(self.producers, &batch)?);
                builder.add(position, batch.header());
                scan.valid_bytes = position + batch.size_bytes() as u32;
                scan.next_offset = batch.next_offset();
            }
        }
        *newest_epoch = scan.leader_epoch;
        Ok(RecoveredSegment {
            torn_bytes: size - scan.valid_bytes,
            scan,
            indexes: builder,
            aborted,
        })
    }

    /// Updates the leader epoch cache from a batch. The batch overrides the checkpoint, because the checkpoint may list a
    /// newer epoch that ended without records, after which an older epoch continued.
    fn restore_epoch(&mut self, batch: &Batch<'_>) {
        let epoch = batch_epoch(batch);
        if epoch == LeaderEpoch::NONE {
            return;
        }
        let newer = self.epochs.entries().iter().find(|entry| entry.epoch > epoch);
        let stale = newer.map(|entry| entry.start_offset);
        if let Some(start) = stale.filter(|start| *start <= batch.base_offset()) {
            self.epochs.truncate_from_end(start);
        }
        if self.epochs.latest().is_none_or(|latest| epoch > latest.epoch) {
            self.epochs.assign(epoch, batch.base_offset());
        }
    }
}

/// Returns the reason why a batch is invalid, or `None` if it is valid.
fn invalid_batch_reason(batch: &Batch<'_>, segment: &Segment, before: &SegmentScan) -> Option<String> {
    if let Err(error) = batch.verify_crc() {
        return Some(error.to_string());
    }
    if !segment.can_hold(batch.last_offset()) {
        return Some(format!(
            "offset {} is outside the range of this segment",
            batch.last_offset()
        ));
    }
    // A misdirected write can leave an intact batch at the wrong position.
    let next_offset = before.next_offset;
    if batch.last_offset() < next_offset || batch.last_offset() < batch.base_offset() {
        return Some(format!(
            "last offset {} is out of order; the next expected offset is {next_offset}",
            batch.last_offset()
        ));
    }
    // The checksum does not cover the base offset, which can be lost with one disk sector while the rest of the batch
    // survives in the next sector. Only v2 batches are checked, because older formats may lack the base offset.
    let is_out_of_order = batch.magic() >= 2 && batch.base_offset() < next_offset;
    is_out_of_order.then(|| {
        format!(
            "base offset {} is below the next expected offset {next_offset}",
            batch.base_offset()
        )
    })
}

/// Returns the batch's leader epoch, or `LeaderEpoch::NONE` if its format has none.
fn batch_epoch(batch: &Batch<'_>) -> LeaderEpoch {
    match batch.magic() {
        2 => batch.leader_epoch().max(LeaderEpoch::NONE),
        _ => LeaderEpoch::NONE,
    }
}

/// Applies a batch to the producer state. Returns the transaction index entry if the batch aborts a transaction.
pub(super) fn replay(producers: &mut ProducerStates, batch: &Batch<'_>) -> Result<Option<AbortedTxn>> {
    let mut aborted = None;
    if batch.has_producer_id() {
        let id = batch.producer_id();
        let mut append = ProducerAppend::new(id, producers.get(id), None, AppendOrigin::Replication);
        let mut completed: Option<CompletedTxn> = None;
        if batch.is_control() {
            if let Some((marker, timestamp)) = end_txn_marker(batch)? {
                let epoch = batch.producer_epoch();
                let offset = batch.base_offset();
                completed = append.append_marker(marker, epoch, offset, timestamp, 0)?;
            }
        } else {
            append.append_data(batch.header())?;
        }
        producers.update(&append, Timestamp::NONE);
        if let Some(completed) = completed {
            aborted = completed.is_aborted.then(|| AbortedTxn {
                producer_id: id,
                first_offset: completed.first_offset,
                last_offset: completed.last_offset,
                last_stable_offset: producers.last_stable_offset(&completed),
            });
            producers.complete_txn(&completed);
        }
    }
    producers.set_end_offset(batch.next_offset());
    Ok(aborted)
}
