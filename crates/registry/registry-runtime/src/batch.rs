//! The batches that the nodes append to `_schemas`, all with [`ProducerId::SCHEMA_REGISTRY`] and producer epoch 0.
//!
//! A *claim* is a single NOOP record. A *change* is one or more records and a NOOP, so the batch header distinguishes the two.
//! Every record has a [`Stamp`], because compaction may keep any one of them.

use klamm_records::registry::Stamp;
use klamm_records::{BatchBuilder, BatchSpec, RecordHeader};
use klamm_registry::Record;
use klamm_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};

/// Returns the records of a change, with its final NOOP.
pub(crate) fn build_change(records: &[Record]) -> Vec<Record> {
    records.iter().cloned().chain([Record::noop()]).collect()
}

pub(crate) fn encode(records: &[Record], stamp: Stamp, sequence: Sequence, now: Timestamp) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        producer_id: ProducerId::SCHEMA_REGISTRY,
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchSpec::default()
    });
    let value = stamp.encode();
    let headers = [RecordHeader {
        key: Stamp::HEADER,
        value: Some(value.as_slice()),
    }];
    for record in records {
        builder.push_with_headers(now, Some(&record.key), record.value.as_deref(), &headers);
    }
    builder.build()
}

/// Splits off the records that fit into a batch of `bytes_max`. An oversized record gets a batch of its own.
pub(crate) fn split_first(records: &[Record], bytes_max: usize) -> (&[Record], &[Record]) {
    let mut bytes = CLAIM_BYTES_MAX;
    let excess = records.iter().position(|record| {
        bytes += RECORD_OVERHEAD_BYTES_MAX + record.key.len() + record.value.as_ref().map_or(0, Vec::len);
        bytes > bytes_max
    });
    records.split_at(excess.map_or(records.len(), |index| index.max(1)))
}

const CLAIM_BYTES_MAX: usize = 160;
const RECORD_OVERHEAD_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_several_records_stays_within_the_limit() {
        let record = Record {
            key: vec![0; 200],
            value: Some(vec![0; 300]),
        };
        let records = vec![record; 200];
        let stamp = Stamp {
            writer: 1,
            number: 2,
            offset: 3,
        };
        for (bytes_max, expected) in [(1, 1), (1300, 2), (100_000, 177), (1 << 20, 200)] {
            let (first, _) = split_first(&records, bytes_max);
            assert_eq!(first.len(), expected);
            assert!(expected == 1 || encode(&build_change(first), stamp, Sequence(0), Timestamp(0)).len() <= bytes_max);
        }
    }
}
