//! The log's producer state API: DescribeProducers, transaction verification (KIP-890) and expiration.

use klamm_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::PartitionLog;
use crate::producer_state::VerificationGuard;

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
    /// All known producers, by id.
    pub fn active_producers(&self) -> Vec<ActiveProducer> {
        let producers = self.producers.iter().map(|(producer_id, state)| ActiveProducer {
            producer_id,
            producer_epoch: state.producer_epoch,
            last_sequence: state.last_sequence(),
            last_timestamp: state.last_timestamp,
            coordinator_epoch: state.coordinator_epoch,
            current_txn_start_offset: state.current_txn_first_offset,
        });
        producers.collect()
    }

    pub fn producers_count(&self) -> usize {
        self.producers.count()
    }

    /// Returns whether the log has producer state that can expire.
    pub fn has_producer_state(&self) -> bool {
        self.producers.can_expire()
    }

    /// Removes producers that have been inactive for `producer.id.expiration.ms`.
    pub fn remove_expired_producers(&mut self) {
        let now = self.dir.env.clock.wall();
        self.producers
            .remove_expired(now, self.config.producer_id_expiration_ms);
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
}
