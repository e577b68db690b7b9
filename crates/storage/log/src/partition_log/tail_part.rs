//! Copies the batches that a truncation is about to remove, without borrowing the log (decision 41).

use std::ops::Range;
use std::path::Path;

use klamm_io::{Disk, FileHandle, OpenMode};
use klamm_records::{Batch, CompactionOptions, CompactionResult, DecompressionLimits};
use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{DiskContext, LogError, Result};

/// The records of one segment from some offset on. It has no earlier record, because that may have been deleted.
#[derive(Debug)]
pub struct TailPart {
    pub offsets: Range<Offset>,
    /// The rest of a batch that starts before `offsets`. It precedes the batches at `positions`.
    partial_batch: Vec<u8>,
    file: FileHandle,
    positions: Range<u32>,
}

impl TailPart {
    /// Returns the first part with records at or after `offset`, or `None` if there are none. Blocks on disk I/O.
    pub fn first_from(log: &PartitionLog, offset: Offset) -> Result<Option<Self>> {
        let first = log.segments.first_index_from(offset);
        for (index, segment) in (first..).zip(log.segments.iter_from(first)) {
            let end = log.segments.base_offset(index + 1).unwrap_or(log.log_end_offset);
            // A whole segment is not parsed, because it may be corrupt.
            let start = if offset <= segment.base_offset() {
                Some((segment.base_offset(), 0))
            } else {
                segment
                    .find(&log.dir, offset)?
                    .map(|found| (found.header.base_offset(), found.position))
            };
            let Some((start, mut position)) = start.filter(|_| offset < end && segment.size() > 0) else {
                continue;
            };
            let mut partial_batch = Vec::new();
            if start < offset {
                segment.for_each_batch(&log.dir, position..segment.size(), |_, batch| {
                    position += batch.size_bytes() as u32;
                    partial_batch = records_from(batch, offset).unwrap_or_default();
                    Ok(false)
                })?;
            }
            return Ok(Some(Self {
                offsets: start.max(offset)..end,
                partial_batch,
                file: segment.file(&log.dir)?,
                positions: position..segment.size(),
            }));
        }
        Ok(None)
    }

    pub fn size_bytes(&self) -> u64 {
        self.partial_batch.len() as u64 + u64::from(self.positions.end - self.positions.start)
    }

    /// Writes the batches durably to `path`, where an earlier attempt may have left some of them. Blocks on disk I/O.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> Result<()> {
        let copy = || {
            let target = disk.open(path, OpenMode::Create)?;
            let start = self.partial_batch.len() as u64;
            if start > 0 {
                target.write_all_at(&self.partial_batch, 0)?;
            }
            for position in self.positions.clone().step_by(CHUNK_BYTES) {
                let length = CHUNK_BYTES.min((self.positions.end - position) as usize);
                let chunk = self.file.read_to_vec(position.into(), length)?;
                target.write_all_at(&chunk, start + u64::from(position - self.positions.start))?;
            }
            target.sync_all()?;
            path.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
        };
        copy().disk("copy records to", path).map_err(LogError::into_retriable)
    }
}

/// Returns the batch without its records before `offset`, or `None` if it is corrupt or has no other records.
fn records_from(batch: &Batch<'_>, offset: Offset) -> Option<Vec<u8>> {
    // A rewritten batch gets a new checksum, which would hide corruption.
    batch.verify_crc().ok()?;
    let options = CompactionOptions {
        retains_empty_batch: false,
        is_obsolete_marker: false,
        delete_horizon: batch.max_timestamp(),
        leader_epoch: batch.leader_epoch(),
    };
    let limits = DecompressionLimits::default();
    match batch
        .compact(&limits, &options, |record| record.offset >= offset)
        .ok()?
    {
        CompactionResult::Unchanged => Some(batch.bytes().to_vec()),
        CompactionResult::Rewritten(bytes) => Some(bytes),
        CompactionResult::Removed => None,
    }
}

const CHUNK_BYTES: usize = 1 << 20;
