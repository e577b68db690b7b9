//! The record header with which the schema registry makes an append conditional on its offset (decision 34).
//!
//! ```text
//! writer: uint64 | number: uint64 | offset: int64     (big-endian)
//! ```

use crate::RecordHeaders;

/// The identity of a batch, and the condition under which it takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The random ID of the process that wrote the batch.
    pub writer: u64,
    /// The position of the batch among those of its writer.
    pub number: u64,
    /// The log end offset at which the change was decided. A change at any other offset is discarded.
    pub offset: i64,
}

impl Stamp {
    pub const HEADER: &'static [u8] = b"klamm.write";

    pub fn find(headers: &RecordHeaders<'_>) -> Option<Self> {
        let value = headers.iter().find(|header| header.key == Self::HEADER)?.value?;
        let ([writer, number, offset, ..], _) = value.as_chunks::<8>() else {
            return None;
        };
        Some(Self {
            writer: u64::from_be_bytes(*writer),
            number: u64::from_be_bytes(*number),
            offset: i64::from_be_bytes(*offset),
        })
    }

    pub fn encode(self) -> Vec<u8> {
        [
            self.writer.to_be_bytes(),
            self.number.to_be_bytes(),
            self.offset.to_be_bytes(),
        ]
        .concat()
    }
}
