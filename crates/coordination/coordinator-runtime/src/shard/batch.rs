//! Collects the records that consecutive queued calls produce for one partition into a single record batch.

use klamm_records::{BatchBuilder, BatchSpec, Compression};
use klamm_types::{Offset, Timestamp};

use super::contract::TransactionWriter;
use super::encoded_records::EncodedRecord;

/// Records that have been replayed into the state machine but not appended yet.
pub(super) struct OpenBatch {
    builder: BatchBuilder,
    base_offset: Offset,
    compression: Compression,
    bytes_max: usize,
    /// The transaction that the batch's records belong to, if any.
    transaction: Option<TransactionWriter>,
}

impl OpenBatch {
    /// Creates a batch whose first record gets `base_offset`.
    pub(super) fn new(base_offset: Offset, compression: Compression, bytes_max: usize) -> Self {
        let builder = BatchBuilder::new(BatchSpec {
            base_offset,
            compression,
            ..BatchSpec::default()
        });
        Self {
            builder,
            base_offset,
            compression,
            bytes_max,
            transaction: None,
        }
    }

    /// Makes this batch, which must be empty, part of a transaction.
    pub(super) fn begin_transaction(&mut self, transaction: TransactionWriter) {
        assert!(self.is_empty(), "a transaction must start with an empty batch");
        self.builder = BatchBuilder::new(BatchSpec {
            base_offset: self.base_offset,
            compression: self.compression,
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            is_transactional: true,
            ..BatchSpec::default()
        });
        self.transaction = Some(transaction);
    }

    pub(super) fn transaction(&self) -> Option<TransactionWriter> {
        self.transaction
    }

    pub(super) fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    pub(super) fn next_offset(&self) -> Offset {
        self.builder.next_offset()
    }

    pub(super) fn records_count(&self) -> u64 {
        u64::try_from(self.builder.records_count()).unwrap_or(0)
    }

    /// Returns whether records with an uncompressed size of `size_bytes_max` fit in the batch. An empty batch accepts any
    /// size, and relies on the log to reject oversized records.
    pub(super) fn has_space_for(&self, size_bytes_max: usize) -> bool {
        self.is_empty() || self.builder.uncompressed_size_bytes() + size_bytes_max <= self.bytes_max
    }

    /// Returns whether the batch may be too large for the log.
    pub(super) fn is_overfull(&self) -> bool {
        self.builder.uncompressed_size_bytes() > self.bytes_max
    }

    /// Reserves memory for `size_bytes_max` bytes of records.
    pub(super) fn reserve(&mut self, size_bytes_max: usize) {
        self.builder.reserve(size_bytes_max);
    }

    pub(super) fn push(&mut self, now: Timestamp, record: EncodedRecord<'_>) {
        self.builder.push(now, Some(record.key), record.value);
    }

    /// Sets the size limit to the current `max.message.bytes`.
    pub(super) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Returns the offset of the batch's first record, which equals the log end offset.
    pub(super) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    /// Returns the batch's base offset and encoded bytes, and resets `self` to an empty batch that starts at the next
    /// offset.
    pub(super) fn take(&mut self) -> (Offset, Vec<u8>) {
        let next = Self::new(self.next_offset(), self.compression, self.bytes_max);
        let full = std::mem::replace(self, next);
        (full.base_offset, full.builder.build())
    }

    /// Resets the batch to an earlier base offset, after the batch returned by `take` could not be appended.
    pub(super) fn restart_at(&mut self, base_offset: Offset) {
        *self = Self::new(base_offset, self.compression, self.bytes_max);
    }
}
