//! In-place updates of a v2 batch. The checksum does not cover the base offset and leader epoch, so they are cheap to
//! set. Any other change requires recomputing the checksum.

use klamm_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use crate::header::{
    ATTRIBUTES_AT, BASE_OFFSET_AT, BatchError, BatchHeader, LEADER_EPOCH_AT, MAX_TIMESTAMP_AT, PRODUCER_ID_AT,
    TIMESTAMP_TYPE_MASK, TimestampType, put, put_crc,
};

/// A mutable view of one complete v2 batch.
#[derive(Debug)]
pub struct BatchMut<'a> {
    header: BatchHeader,
    bytes: &'a mut [u8],
}

impl<'a> BatchMut<'a> {
    /// Parses the v2 batch at the start of `bytes`, or returns `None` if it is incomplete. Older formats are never
    /// written, so they are rejected with an invalid magic error.
    pub fn parse(bytes: &'a mut [u8]) -> Result<Option<Self>, BatchError> {
        let Some(header) = BatchHeader::parse(bytes)? else {
            return Ok(None);
        };
        if header.magic() != 2 {
            return Err(BatchError::Magic(header.magic() as i8));
        }
        let batch = bytes.get_mut(..header.size_bytes()).map(|bytes| Self { header, bytes });
        Ok(batch)
    }

    /// Returns the header, including any updates.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn set_base_offset(&mut self, offset: Offset) {
        put(self.bytes, BASE_OFFSET_AT, offset.0.to_be_bytes());
        self.header = self.header.with_base_offset(offset);
    }

    pub fn set_leader_epoch(&mut self, epoch: LeaderEpoch) {
        put(self.bytes, LEADER_EPOCH_AT, epoch.0.to_be_bytes());
        self.header = self.header.with_leader_epoch(epoch);
    }

    /// Sets the timestamp type and max timestamp. Recomputes the checksum only if either changes.
    pub fn set_max_timestamp(&mut self, timestamp_type: TimestampType, max_timestamp: Timestamp) {
        if self.header.timestamp_type() == timestamp_type && self.header.max_timestamp() == max_timestamp {
            return;
        }
        // As in Kafka, rewriting the attributes clears their unused upper byte.
        let attributes = self.header.attributes() & 0x7f & !TIMESTAMP_TYPE_MASK;
        let attributes = match timestamp_type {
            TimestampType::CreateTime => attributes,
            TimestampType::LogAppendTime => attributes | TIMESTAMP_TYPE_MASK,
        };
        put(self.bytes, ATTRIBUTES_AT, attributes.to_be_bytes());
        put(self.bytes, MAX_TIMESTAMP_AT, max_timestamp.0.to_be_bytes());
        self.update_checksum();
    }

    /// Sets the producer ID. Recomputes the checksum only if it changes.
    pub fn set_producer_id(&mut self, id: ProducerId) {
        if self.header.producer_id() != id {
            put(self.bytes, PRODUCER_ID_AT, id.0.to_be_bytes());
            self.update_checksum();
        }
    }

    fn update_checksum(&mut self) {
        put_crc(self.bytes);
        let Ok(Some(header)) = BatchHeader::parse(self.bytes) else {
            panic!("the batch header is invalid after a field was changed");
        };
        self.header = header;
    }
}
