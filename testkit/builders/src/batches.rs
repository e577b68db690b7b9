//! Builders of record batches and of their headers.

use klamm_records::control::EndTransactionMarker;
use klamm_records::{BatchBuilder, BatchSpec, Compression};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

pub fn compressed(compression: Compression) -> BatchSpec {
    BatchSpec {
        compression,
        ..BatchSpec::default()
    }
}

pub fn idempotent(producer_id: i64, epoch: i16, sequence: i32) -> BatchSpec {
    BatchSpec {
        producer_id: ProducerId(producer_id),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: Sequence(sequence),
        ..BatchSpec::default()
    }
}

pub fn transactional(producer_id: i64, epoch: i16, sequence: i32) -> BatchSpec {
    BatchSpec {
        is_transactional: true,
        ..idempotent(producer_id, epoch, sequence)
    }
}

/// Returns the header of a batch to which a leader has already assigned an offset and an epoch.
pub fn replicated(base_offset: Offset, leader_epoch: i32) -> BatchSpec {
    BatchSpec {
        base_offset,
        leader_epoch: LeaderEpoch(leader_epoch),
        ..BatchSpec::default()
    }
}

/// Builds a batch of one record without a key.
pub fn keyless(timestamp: Timestamp, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    builder.push(timestamp, None, Some(value));
    builder.build()
}

/// Builds a batch of one record with a key.
pub fn keyed(timestamp: Timestamp, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    builder.push(timestamp, Some(key), Some(value));
    builder.build()
}

/// Builds a transaction marker with coordinator epoch 0.
pub fn marker(producer_id: i64, epoch: i16, is_commit: bool, timestamp: Timestamp) -> Vec<u8> {
    let marker = EndTransactionMarker {
        is_commit,
        coordinator_epoch: 0,
    };
    let batch = marker.batch(ProducerId(producer_id), ProducerEpoch(epoch), timestamp);
    batch.expect("a marker can always be encoded")
}
