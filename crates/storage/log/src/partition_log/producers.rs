//! The log's producer state API: DescribeProducers, transaction verification (KIP-890), expiration and rebuilding.

use std::time::Duration;

use klamm_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::recovery::replay;
use super::{LogSegments, PartitionLog, first_snapshot};
use crate::error::Result;
use crate::partition_dir::PartitionDir;
use crate::producer_states::{ProducerStates, VerificationGuard};

/// A producer as DescribeProducers reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// -1 if no batch is known.
    pub last_sequence: Sequence,
    pub last_timestamp: Timestamp,
    /// The coordinator epoch of the last transaction marker, or -1 if there was none.
    pub coordinator_epoch: i32,
    pub current_txn_start_offset: Option<Offset>,
}

impl PartitionLog {
    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    /// Removes producers that have been inactive for `producer.id.expiration.ms`, and keeps only the last batch of those that have
    /// been inactive for `idle`.
    pub fn shrink_producers(&mut self, idle: Duration) {
        let now = self.dir.env.clock.wall();
        self.producers.shrink(
            now,
            i64::try_from(idle.as_millis()).unwrap_or(i64::MAX),
            self.config.producer_id_expiration_ms,
        );
        self.report_producer_count();
    }

    /// Updates the broker's count of producers. Call it after producers were added or removed.
    pub(super) fn report_producer_count(&mut self) {
        if let Some(producers) = self.producers.allocated_mut() {
            producers.report_count(&self.dir.env.producer_count);
        }
    }

    /// Starts verifying a transaction. Returns `None` if the transaction already has records in this partition. Pass the
    /// returned guard to the append once the transaction coordinator has confirmed the transaction.
    pub fn start_verification(
        &mut self,
        producer_id: ProducerId,
        sequence: Sequence,
        epoch: ProducerEpoch,
        supports_epoch_bump: bool,
    ) -> Option<VerificationGuard> {
        if self.producers.has_ongoing_txn(producer_id, epoch) {
            return None;
        }
        let producer = self.producers.get(producer_id);
        if producer.is_some_and(|producer| epoch < producer.producer_epoch) {
            // This producer is fenced, so the coordinator will reject it. Store no verification state, because its sequence
            // numbers must not affect the producer with the newer epoch.
            return Some(VerificationGuard::FENCED);
        }
        let now = self.dir.env.clock.wall();
        let guard = self
            .producers
            .verify(producer_id, sequence, epoch, supports_epoch_bump, now);
        Some(guard)
    }

    /// Cancels all transaction verifications after a leader change. A late coordinator response then does not allow an
    /// append, and later batches are no longer checked against the sequence numbers of the batches that were waiting.
    pub fn cancel_verifications(&mut self) {
        if let Some(producers) = self.producers.allocated_mut() {
            producers.clear_verifications();
        }
    }

    /// Rebuilds the producer state up to `end` from the newest readable snapshot and the batches after it, then takes a
    /// snapshot.
    pub(super) fn rebuild_producers(&mut self, end: Offset) -> Result<()> {
        self.restore_producers(end)?;
        self.snapshots.write(&self.dir, &self.producers)
    }

    /// Like [`Self::rebuild_producers`], but does not write a snapshot of the rebuilt state.
    pub(super) fn restore_producers(&mut self, end: Offset) -> Result<()> {
        let now = self.dir.env.clock.wall();
        let had_no_producers = self.producers.is_empty() && self.producers.end_offset() >= end && end > Offset::ZERO;
        let first = self.segments.first_offset();
        // The repair needs the later state, which is discarded below.
        let unwritten = match first_snapshot::repair(self) {
            Err(error) if error.is_shortage() => Some((first, first_snapshot::read(self)?)),
            repaired => repaired.map(|()| None)?,
        };
        // Remove snapshots from before the first segment, which can remain after a full truncation. They may list open
        // transactions whose markers are no longer in the log.
        self.snapshots
            .remove_if(&self.dir, |offset| offset > end || offset < first)?;
        let previous = self.producers.take(first.max(self.log_start_offset).min(end));
        if let Some((offset, entries)) = self.snapshots.load_newest(&self.dir, end)?.or(unwritten) {
            let expiration_ms = self.config.producer_id_expiration_ms;
            self.producers.load(offset, &entries, &previous, now, expiration_ms);
        }
        // Without producers, a replay would find only expired ones. A snapshot can still list an expired
        // producer with an open transaction, whose marker must be replayed.
        let needs_replay = !had_no_producers || !self.producers.is_empty();
        let start = self.producers.end_offset();
        if needs_replay && start < end {
            self.producers.replay_segments(&self.dir, &self.segments, end)?;
        }
        self.producers.set_end_offset(end);
        // Restore the recent batches that the snapshot omits, because a producer may retry up to five unacknowledged
        // batches after a leader change.
        self.producers.restore_older_batches(&previous);
        // Markers below the high watermark are replicated, even if they were just replayed.
        self.producers.remove_completed_txns_before(self.high_watermark);
        self.report_producer_count();
        Ok(())
    }
}

impl ProducerStates {
    /// All known producers, by id.
    pub fn describe(&self) -> Vec<ActiveProducer> {
        let producers = self.iter().map(|(producer_id, state)| ActiveProducer {
            producer_id,
            producer_epoch: state.producer_epoch,
            last_sequence: state.last_sequence(),
            last_timestamp: state.last_timestamp,
            coordinator_epoch: state.coordinator_epoch,
            current_txn_start_offset: state.current_txn_first_offset(),
        });
        producers.collect()
    }

    /// Replays the batches from the end offset of the producer state up to `end`.
    fn replay_segments(&mut self, dir: &PartitionDir, segments: &LogSegments, end: Offset) -> Result<()> {
        let start = self.end_offset();
        let first = segments.first_index_from(start);
        for segment in segments.iter_from(first) {
            if segment.base_offset() >= end {
                break;
            }
            let Some(found) = segment.find(dir, start)? else {
                continue;
            };
            segment.for_each_batch(dir, found.position..segment.size(), |_, batch| {
                let is_before = batch.base_offset() < end;
                if is_before {
                    replay(self, batch)?;
                }
                Ok(is_before)
            })?;
        }
        Ok(())
    }
}
