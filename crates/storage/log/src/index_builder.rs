//! Rebuilds a segment's offset index and time index from its batches, after a crash or when an index file is missing.

use klamm_records::BatchHeader;
use klamm_types::{Offset, Timestamp};

use crate::batch_reader::HeaderReader;
use crate::error::Result;
use crate::file_name::FileState;
use crate::index_file;
use crate::offset_index::OffsetPosition;
use crate::partition_dir::PartitionDir;
use crate::segment::Segment;
use crate::time_index::TimestampOffset;

/// Builds the entries of both indexes from the batches of a segment.
#[derive(Debug)]
pub(crate) struct IndexBuilder {
    base_offset: Offset,
    interval: u32,
    last_entry_position: u32,
    /// The largest timestamp so far.
    pub(crate) max: TimestampOffset,
    pub(crate) offsets: Vec<OffsetPosition>,
    times: Vec<TimestampOffset>,
}

impl IndexBuilder {
    pub(crate) fn new(base_offset: Offset, interval: u32) -> Self {
        Self {
            base_offset,
            interval,
            last_entry_position: 0,
            max: TimestampOffset {
                timestamp: Timestamp::NONE,
                offset: base_offset,
            },
            offsets: Vec::new(),
            times: Vec::new(),
        }
    }

    /// Builds the entries from all batch headers of a segment.
    pub(crate) fn scan(segment: &Segment, dir: &PartitionDir) -> Result<Self> {
        let mut builder = segment.index_builder();
        let file = segment.file(dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), 0, segment.size());
        while let Some((position, header)) = headers.next().map_err(|e| segment.read_error(dir, e))? {
            builder.add(position, &header);
        }
        Ok(builder)
    }

    pub(crate) fn add(&mut self, position: u32, batch: &BatchHeader) {
        if batch.max_timestamp() > self.max.timestamp {
            self.max = TimestampOffset {
                timestamp: batch.max_timestamp(),
                offset: batch.last_offset(),
            };
        }
        if position - self.last_entry_position > self.interval {
            self.offsets.push(OffsetPosition {
                offset: batch.last_offset(),
                position,
            });
            self.add_time();
            self.last_entry_position = position;
        }
    }

    fn add_time(&mut self) {
        let last = self.times.last().map_or(Timestamp::NONE, |entry| entry.timestamp);
        if self.max.timestamp > last {
            self.times.push(self.max);
        }
    }

    /// Returns the time index entries, including the final entry for the largest timestamp.
    pub(crate) fn time_entries(&self) -> Vec<TimestampOffset> {
        let mut times = self.times.clone();
        if self.max.timestamp > times.last().map_or(Timestamp::NONE, |entry| entry.timestamp) {
            times.push(self.max);
        }
        times
    }

    /// Returns the contents of the offset index and of the time index.
    pub(crate) fn to_bytes(&self) -> (Vec<u8>, Vec<u8>) {
        let offsets = index_file::encode(self.base_offset, &self.offsets);
        (offsets, index_file::encode(self.base_offset, &self.time_entries()))
    }

    pub(crate) fn write(&self, dir: &PartitionDir) -> Result<(u64, u64)> {
        self.write_as(dir, FileState::Live)
    }

    /// Writes both index files with the suffix of `state` and returns their lengths.
    pub(crate) fn write_as(&self, dir: &PartitionDir, state: FileState) -> Result<(u64, u64)> {
        let times = self.time_entries();
        index_file::write_complete(dir, self.base_offset, state, &self.offsets)?;
        index_file::write_complete(dir, self.base_offset, state, &times)?;
        Ok((self.offsets.len() as u64 * 8, times.len() as u64 * 12))
    }
}
