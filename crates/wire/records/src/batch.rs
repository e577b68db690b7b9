//! A zero-copy view of a batch, and an iterator over the batches in a buffer. A view is created only for a complete
//! batch, so reads cannot run past its end. The contents are not validated until [`Batch::verify_crc`] is called or the
//! records are iterated.

use std::ops::Deref;

use klamm_types::{Offset, Timestamp};

use crate::DecompressionLimits;
use crate::checksum::{crc32, crc32c};
use crate::header::{
    ATTRIBUTES_AT, BASE_TIMESTAMP_AT, BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, MAGIC_AT, MAX_TIMESTAMP_AT, put,
};
use crate::records::{RecordError, Records, find_record};

/// A view of one record batch in any format version (magic). It dereferences to the batch's header.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    header: BatchHeader,
    bytes: &'a [u8],
}

/// An iterator over the complete batches at the start of a buffer. It stops before the first incomplete batch or after
/// the first error; [`Batches::rest`] returns the remaining bytes.
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    rest: &'a [u8],
    failed: bool,
}

impl<'a> Batch<'a> {
    /// Parses the batch at the start of `bytes`. Returns `None` if it is incomplete.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, BatchError> {
        let Some(header) = BatchHeader::parse(bytes)? else {
            return Ok(None);
        };
        let batch = bytes.get(..header.size_bytes()).map(|bytes| Self { header, bytes });
        Ok(batch)
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns all bytes of the batch.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the records as stored, possibly compressed. For a v0 or v1 message, returns its key and value.
    pub fn body(&self) -> &'a [u8] {
        let at = match self.header.magic() {
            0 => crate::header::LEGACY_KEY_AT_V0,
            1 => crate::header::LEGACY_KEY_AT_V1,
            _ => BATCH_OVERHEAD_BYTES,
        };
        self.bytes.get(at..).unwrap_or_default()
    }

    /// Returns the first offset that the batch covers. This is the base offset, except for a compressed v0 or v1 message,
    /// whose header has only its last offset. Such a message is decompressed, and covers only that offset if it is unreadable.
    pub fn first_offset(&self) -> Offset {
        if self.header.magic() >= 2 {
            return self.header.base_offset();
        }
        let first = self.find(&DecompressionLimits::default(), |_, _| true).ok().flatten();
        let last = self.header.last_offset();
        first.map_or(last, |(_, offset)| offset.max(Offset::ZERO).min(last))
    }

    /// Verifies the stored checksum.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let stored = self.header.crc();
        let computed = self.compute_crc();
        if stored == computed {
            Ok(())
        } else {
            Err(BatchError::Crc { stored, computed })
        }
    }

    /// Returns whether the checksum of `other` shows that both batches differ at most in the times that a leader assigns with
    /// `LogAppendTime`. That is the timestamp type and the max timestamp, and in a rewritten batch also the base timestamp.
    pub fn equals_except_append_time(&self, other: &BatchHeader) -> bool {
        let mut bytes = self.bytes.to_vec();
        let time = other.max_timestamp().0.to_be_bytes();
        put(&mut bytes, ATTRIBUTES_AT, other.attributes().to_be_bytes());
        put(&mut bytes, MAX_TIMESTAMP_AT, time);
        let matches = |bytes: &[u8]| crc32c(&bytes[ATTRIBUTES_AT..]) == other.crc();
        matches(&bytes)
            || self.base_timestamp() == self.max_timestamp() && {
                put(&mut bytes, BASE_TIMESTAMP_AT, time);
                matches(&bytes)
            }
    }

    fn compute_crc(&self) -> u32 {
        match self.header.magic() {
            0 | 1 => crc32(self.bytes.get(MAGIC_AT..).unwrap_or_default()),
            _ => crc32c(self.bytes.get(ATTRIBUTES_AT..).unwrap_or_default()),
        }
    }

    /// Returns a reader that decompresses the records incrementally. Fails immediately if the codec is unknown or its
    /// stream cannot be opened.
    pub fn records(&self, limits: &DecompressionLimits) -> Result<Records<'a>, RecordError> {
        Records::new(self, limits)
    }

    /// Returns the timestamp and offset of the first record that matches `is_match`, or `None`. Keys and values are
    /// skipped. Fails at a compressed record above `limits.record_bytes_max`, unless an earlier record matches.
    pub fn find(
        &self,
        limits: &DecompressionLimits,
        is_match: impl Fn(Timestamp, Offset) -> bool,
    ) -> Result<Option<(Timestamp, Offset)>, RecordError> {
        find_record(self, limits, is_match)
    }
}

impl Deref for Batch<'_> {
    type Target = BatchHeader;

    fn deref(&self) -> &BatchHeader {
        &self.header
    }
}

impl<'a> Batches<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            failed: false,
        }
    }

    /// Returns the bytes after the batches yielded so far.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<Batch<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        match Batch::parse(self.rest).transpose()? {
            Ok(batch) => {
                self.rest = self.rest.get(batch.size_bytes()..).unwrap_or_default();
                Some(Ok(batch))
            }
            Err(error) => {
                self.failed = true;
                Some(Err(error))
            }
        }
    }
}
