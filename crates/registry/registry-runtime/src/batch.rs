//! The batches that the nodes append to `_schemas`, all with [`ProducerId::SCHEMA_REGISTRY`] and producer epoch 0.
//!
//! A *claim* is a single NOOP record. A *change* is one or more records and a NOOP, so the batch header distinguishes the two.
//! Every record has the header `klamm.write`, because compaction may keep any one of them:
//!
//! ```text
//! writer: uint64 | number: uint64 | offset: int64     (big-endian)
//! ```

use klamm_records::{BatchBuilder, BatchSpec, RecordHeader, RecordHeaders};
use klamm_registry::Record;
use klamm_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};

/// The identity of a batch, and the condition under which it takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The random ID of the process that wrote the batch.
    pub(crate) writer: u64,
    /// The position of the batch among those of its writer.
    pub(crate) number: u64,
    /// The log end offset at which the change was decided. A change at any other offset is discarded.
    pub(crate) offset: i64,
}

impl Stamp {
    pub(crate) fn find(headers: &RecordHeaders<'_>) -> Option<Self> {
        let value = headers.iter().find(|header| header.key == HEADER)?.value?;
        let ([writer, number, offset, ..], _) = value.as_chunks::<8>() else {
            return None;
        };
        Some(Self {
            writer: u64::from_be_bytes(*writer),
            number: u64::from_be_bytes(*number),
            offset: i64::from_be_bytes(*offset),
        })
    }
}

/// Encodes a change, or a claim if `records` is empty.
pub(crate) fn encode(records: &[Record], stamp: Stamp, sequence: Sequence, now: Timestamp) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        producer_id: ProducerId::SCHEMA_REGISTRY,
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchSpec::default()
    });
    let fields = [
        stamp.writer.to_be_bytes(),
        stamp.number.to_be_bytes(),
        stamp.offset.to_be_bytes(),
    ];
    let headers = [RecordHeader {
        key: HEADER,
        value: Some(fields.as_flattened()),
    }];
    for record in records.iter().chain([&Record::noop()]) {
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

const HEADER: &[u8] = b"klamm.write";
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
            assert!(expected == 1 || encode(first, stamp, Sequence(0), Timestamp(0)).len() <= bytes_max);
        }
    }
}
