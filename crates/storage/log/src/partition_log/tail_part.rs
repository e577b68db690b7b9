//! Copies the batches that a truncation is about to remove, without the log lock (decision 41).

use std::ops::Range;
use std::path::Path;

use klamm_io::{Disk, FileHandle, OpenMode};
use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{DiskContext, LogError, Result};

/// The batches of one segment from some offset on.
#[derive(Debug)]
pub struct TailPart {
    pub offsets: Range<Offset>,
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
            if let Some((start, position)) = start.filter(|_| offset < end && segment.size() > 0) {
                return Ok(Some(Self {
                    offsets: start..end,
                    file: segment.file(&log.dir)?,
                    positions: position..segment.size(),
                }));
            }
        }
        Ok(None)
    }

    pub fn size_bytes(&self) -> u64 {
        u64::from(self.positions.end - self.positions.start)
    }

    /// Writes the batches durably to `path`, where an earlier attempt may have left some of them. Blocks on disk I/O.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> Result<()> {
        let copy = || {
            let target = disk.open(path, OpenMode::Create)?;
            for position in self.positions.clone().step_by(CHUNK_BYTES) {
                let length = CHUNK_BYTES.min((self.positions.end - position) as usize);
                let chunk = self.file.read_to_vec(position.into(), length)?;
                target.write_all_at(&chunk, (position - self.positions.start).into())?;
            }
            target.sync_all()?;
            path.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
        };
        copy().disk("copy records to", path).map_err(LogError::into_retriable)
    }
}

const CHUNK_BYTES: usize = 1 << 20;
