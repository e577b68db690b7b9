//! Reads a sealed segment for an upload to remote storage.
//!
//! The bytes that are verified are the bytes that are uploaded. The offset and time indexes are rebuilt from them, so a
//! corrupt index file is never uploaded. A missing or corrupt producer snapshot is rebuilt too.

use klamm_io::FileHandle;
use klamm_records::{BATCH_OVERHEAD_BYTES, Batch, BatchHeader};
use klamm_types::{Offset, Timestamp};

use super::sealed_producers::replay_producers;
use super::tiering::LogView;
use crate::error::{DiskContext, LogError, Result};
use crate::index_builder::IndexBuilder;
use crate::leader_epochs::{self, EpochEntry};
use crate::scrubbing::SequenceChecker;
use crate::segment::Segment;
use crate::segment_indexes::SegmentIndexes;
use crate::{producer_snapshot, transaction_index};

#[derive(Debug)]
pub struct SegmentExport {
    pub base_offset: Offset,
    /// The base offset of the next segment.
    pub next_offset: Offset,
    pub size_bytes: u32,
    /// The largest record timestamp, or the file's modification time if no record has a timestamp.
    pub largest_timestamp: Timestamp,
    /// The epochs within the segment. The first one starts no earlier than the segment.
    pub epochs: Vec<EpochEntry>,
    pub has_aborted_transactions: bool,
    /// The producer snapshot at `next_offset`.
    producers: Vec<u8>,
    log: LogView,
    segment: std::sync::Arc<Segment>,
    file: FileHandle,
    /// The number of bytes that were read, and the number that were verified.
    read_bytes: u32,
    verified_bytes: u32,
    /// The bytes that were read but not verified, which are the start of a batch.
    partial_batch: Vec<u8>,
    checker: SequenceChecker,
    builder: IndexBuilder,
}

impl SegmentExport {
    /// Opens the sealed segment that contains `from`. Returns `None` if there is none. Blocks on disk I/O.
    pub fn open(log: &LogView, from: Offset) -> Result<Option<Self>> {
        let index = log.index_of(from);
        let Some(segment) = log.sealed.get(index) else {
            return Ok(None);
        };
        let base_offset = segment.base_offset();
        let next_offset = log.end_of(index);
        let first = log.epochs.partition_point(|entry| entry.start_offset <= base_offset);
        let epochs = log.epochs.iter().skip(first.saturating_sub(1));
        let epochs = epochs
            .take_while(|entry| entry.start_offset < next_offset)
            .map(|entry| EpochEntry {
                start_offset: entry.start_offset.max(base_offset),
                ..*entry
            });
        let mut export = Self {
            base_offset,
            next_offset,
            size_bytes: segment.size(),
            largest_timestamp: segment.largest_timestamp(&log.dir)?,
            epochs: epochs.collect(),
            has_aborted_transactions: !segment.transactions.entries(&log.dir)?.is_empty(),
            producers: Vec::new(),
            log: log.clone(),
            segment: segment.clone(),
            file: segment.file(&log.dir)?,
            read_bytes: 0,
            verified_bytes: 0,
            partial_batch: Vec::new(),
            checker: SequenceChecker::new(base_offset, next_offset),
            builder: segment.index_builder(),
        };
        if segment.intact_end() < segment.size() {
            return Err(export.corrupt("the segment waits for its repair"));
        }
        let stored = producer_snapshot::read_if_valid(&log.dir, next_offset)?;
        let producers = stored.map_or_else(|| replay_producers(log, next_offset), Ok)?;
        export.producers = producer_snapshot::encode(&producers);
        Ok(Some(export))
    }

    /// Reads the next `bytes_max` bytes and verifies the batches that end within them. Returns no bytes at the end of the
    /// segment. Blocks on disk I/O.
    pub fn read(&mut self, bytes_max: usize) -> Result<Vec<u8>> {
        let len = bytes_max.min((self.size_bytes - self.read_bytes) as usize);
        let bytes = match self.file.read_to_vec(u64::from(self.read_bytes), len) {
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                return Err(self.corrupt("the file is shorter than the segment"));
            }
            read => read.disk("read", &self.segment.path(&self.log.dir))?,
        };
        self.read_bytes += bytes.len() as u32;
        let mut rest = self.complete_partial_batch(&bytes)?;
        while let Some(batch) = Batch::parse(rest).map_err(|error| self.corrupt(error))? {
            self.verify(&batch)?;
            rest = &rest[batch.size_bytes()..];
        }
        self.partial_batch.extend_from_slice(rest);
        Ok(bytes)
    }

    /// Verifies the batch that the previous read started if `bytes` has its end. Returns the bytes after that batch.
    fn complete_partial_batch<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8]> {
        let mut partial = std::mem::take(&mut self.partial_batch);
        while !partial.is_empty() {
            let header = BatchHeader::parse(&partial).map_err(|error| self.corrupt(error))?;
            // Without a header, add single bytes, because a batch of an old format can be shorter than the current header.
            let size = header.map_or(partial.len() + 1, |header| header.size_bytes());
            let is_possible = size <= (self.size_bytes - self.verified_bytes) as usize;
            if !is_possible || (header.is_none() && partial.len() > BATCH_OVERHEAD_BYTES) {
                return Err(self.corrupt("incomplete batch"));
            }
            if let Some(batch) = Batch::parse(&partial).map_err(|error| self.corrupt(error))? {
                self.verify(&batch)?;
                return Ok(bytes);
            }
            if bytes.is_empty() {
                break;
            }
            let (head, tail) = bytes.split_at(size.saturating_sub(partial.len()).clamp(1, bytes.len()));
            partial.extend_from_slice(head);
            bytes = tail;
        }
        self.partial_batch = partial;
        Ok(bytes)
    }

    fn verify(&mut self, batch: &Batch<'_>) -> Result<()> {
        let checked = self.checker.check(self.verified_bytes, batch);
        checked.map_err(|invalid| self.corrupt(invalid.reason))?;
        self.builder.add(self.verified_bytes, batch.header());
        self.verified_bytes += batch.size_bytes() as u32;
        Ok(())
    }

    /// Returns the segment's indexes once all its bytes were read. Blocks on disk I/O.
    pub fn finish(&self) -> Result<SegmentIndexes> {
        if self.verified_bytes != self.size_bytes {
            return Err(self.corrupt("incomplete batch"));
        }
        // Remote retention would delete the segment too early.
        if self.builder.max.timestamp > self.largest_timestamp {
            return Err(self.corrupt("the time index lacks the largest timestamp"));
        }
        let epochs = self.log.epochs.iter();
        let epochs: Vec<_> = epochs
            .filter(|entry| entry.start_offset < self.next_offset)
            .copied()
            .collect();
        let (offsets, times) = self.builder.to_bytes();
        Ok(SegmentIndexes {
            offsets,
            times,
            producers: self.producers.clone(),
            epochs: leader_epochs::format(&epochs),
            transactions: transaction_index::encode(self.segment.transactions.entries(&self.log.dir)?),
        })
    }

    fn corrupt(&self, reason: impl std::fmt::Display) -> LogError {
        LogError::Corrupt {
            path: self.segment.path(&self.log.dir),
            reason: format!("at position {}: {reason}", self.verified_bytes),
        }
    }
}
