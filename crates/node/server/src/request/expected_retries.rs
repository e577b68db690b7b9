//! Keeps a connection's pipelined batches from overtaking a batch whose schemas the broker could not validate.
//!
//! A log accepts any sequence number from a producer that it does not know. If it appended the second batch of a new
//! idempotent producer, the retry of the first would be out of order forever.

use std::collections::BTreeMap;

use klamm_records::BatchHeader;
use klamm_types::{ProducerEpoch, ProducerId, Sequence, TopicPartition};

/// For each partition, the batch that the connection's producer must send again.
#[derive(Debug, Default)]
pub(crate) struct ExpectedRetries(BTreeMap<TopicPartition, ExpectedRetry>);

#[derive(Debug)]
struct ExpectedRetry {
    producer: (ProducerId, ProducerEpoch),
    sequence: Sequence,
    /// The number of later batches that can still be in flight. Any further batch passes, because another leader may have
    /// received the retry.
    successors_left: u8,
}

impl ExpectedRetries {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, partition: &TopicPartition, batch: &BatchHeader) {
        if batch.has_producer_id() && self.0.len() < PARTITIONS_MAX {
            let retry = ExpectedRetry {
                producer: (batch.producer_id(), batch.producer_epoch()),
                sequence: batch.base_sequence(),
                successors_left: IN_FLIGHT_MAX - 1,
            };
            self.0.insert(partition.clone(), retry);
        }
    }

    /// Records the arrival of a batch. Returns `false` if it would overtake an expected retry.
    pub(crate) fn admit(&mut self, partition: &TopicPartition, batch: &BatchHeader) -> bool {
        if let Some(retry) = self.0.get_mut(partition)
            && retry.producer == (batch.producer_id(), batch.producer_epoch())
            && retry.sequence.0 < batch.base_sequence().0
            && retry.successors_left > 0
        {
            retry.successors_left -= 1;
            return false;
        }
        self.0.remove(partition);
        true
    }
}

/// The maximum number of batches that an idempotent producer has in flight for one partition.
const IN_FLIGHT_MAX: u8 = 5;
const PARTITIONS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use klamm_builders::batches;
    use klamm_records::BatchBuilder;
    use klamm_types::Timestamp;

    use super::*;

    fn header(epoch: i16, sequence: i32) -> BatchHeader {
        let mut builder = BatchBuilder::new(batches::idempotent(7, epoch, sequence));
        builder.push(Timestamp(0), None, None);
        BatchHeader::parse(&builder.build()).unwrap().unwrap()
    }

    #[test]
    fn only_the_batches_in_flight_wait_for_the_retry() {
        let check = |arrivals: &[(i16, i32, bool)]| {
            let partition = TopicPartition::new("t", 0);
            let mut retries = ExpectedRetries::default();
            retries.insert(&partition, &header(0, 0));
            for &(epoch, sequence, expected) in arrivals {
                assert_eq!(
                    retries.admit(&partition, &header(epoch, sequence)),
                    expected,
                    "{arrivals:?}"
                );
            }
            assert!(retries.is_empty());
        };
        check(&[(0, 1, false), (0, 0, true), (0, 1, true)]);
        check(&[(1, 1, true)]);
        check(&[(0, 1, false), (0, 2, false), (0, 3, false), (0, 4, false), (0, 5, true)]);
    }
}
