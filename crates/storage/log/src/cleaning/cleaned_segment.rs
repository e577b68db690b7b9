//! Writes a segment that replaces other segments. Its files have the suffix `.cleaned` and are complete and synced
//! before the swap.

use std::ops::Range;
use std::sync::Arc;

use klamm_io::{FileHandle, OpenMode};
use klamm_records::BatchHeader;
use klamm_types::{Offset, Timestamp};

use crate::error::{DiskContext, Result};
use crate::file_name::{FileKind, FileName, FileState};
use crate::index_builder::IndexBuilder;
use crate::partition_dir::PartitionDir;
use crate::segment::{ListedFiles, Segment};
use crate::transaction_index::{self, AbortedTxn};

/// The single segment that results from compacting a group of segments. [`crate::PartitionLog::replace_segments`] swaps it
/// into the log.
#[derive(Debug)]
pub struct CleanedSegment {
    pub(crate) dir: PartitionDir,
    /// The segments to replace, in offset order. Never empty.
    pub(crate) replaced: Vec<Arc<Segment>>,
    pub(crate) files: ListedFiles,
    /// The log's truncation count when the cleaning round started, used to detect a later truncation.
    pub(crate) truncations: u64,
}

#[derive(Debug)]
pub(crate) struct SegmentWriter {
    base_offset: Offset,
    file: FileHandle,
    /// The number of bytes written to the file.
    written: u32,
    /// The range whose writeback was started last.
    writeback: Range<u64>,
    /// Bytes that are not written yet.
    buffer: Vec<u8>,
    index: IndexBuilder,
    aborted: Vec<AbortedTxn>,
}

impl CleanedSegment {
    pub fn base_offset(&self) -> Offset {
        self.replaced.first().map_or(Offset::ZERO, |first| first.base_offset())
    }

    /// Opens the files of the segments to replace. While the handles exist, readers of those segments open no file by its name,
    /// so a swap does not disturb them. Returns `None` if there are too few file descriptors for that.
    pub fn open_replaced_files(&self) -> Option<Vec<FileHandle>> {
        if self.replaced.len() * FILES.len() > self.dir.env.files.files_max() {
            return None;
        }
        let mut handles = Vec::new();
        for segment in &self.replaced {
            let file = segment.file(&self.dir).map(|file| handles.push(file));
            let loaded = file
                .and(segment.transactions.entries(&self.dir))
                .and(segment.indexes(&self.dir));
            match loaded.and_then(|_| segment.handles(&self.dir)) {
                Ok(opened) => handles.extend(opened),
                Err(error) if error.is_shortage() => return None,
                // The segment is corrupt or already deleted, so its readers fail with or without a swap.
                Err(_) => {}
            }
        }
        Some(handles)
    }

    /// Removes the segment's files after its log was deleted. A new log with the same name may already use the directory,
    /// and leftover `.cleaned` files would make that log lose a segment if the process crashed during a swap.
    pub fn discard(&self) -> Result<()> {
        remove(&self.dir, self.base_offset())
    }
}

impl SegmentWriter {
    pub(crate) fn create(dir: &PartitionDir, base_offset: Offset, index_interval_bytes: u32) -> Result<Self> {
        let name = name(base_offset, FileKind::Log);
        let file = dir.open(name, OpenMode::Create)?;
        file.set_len(0).disk("resize", &dir.file(name))?;
        Ok(Self {
            base_offset,
            file,
            written: 0,
            writeback: 0..0,
            buffer: Vec::new(),
            index: IndexBuilder::new(base_offset, index_interval_bytes),
            aborted: Vec::new(),
        })
    }

    pub(crate) fn append(&mut self, dir: &PartitionDir, batch: &BatchHeader, bytes: &[u8]) -> Result<()> {
        self.index.add(self.written + self.buffer.len() as u32, batch);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < WRITE_BYTES {
            Ok(())
        } else {
            self.write(dir)
        }
    }

    pub(crate) fn append_aborted_txn(&mut self, txn: AbortedTxn) {
        self.aborted.push(txn);
    }

    /// Completes and syncs the segment. On failure its files are removed: at startup, a leftover `.cleaned` file would
    /// invalidate all later swap files, including those whose original segments are already deleted.
    pub(crate) fn finish(self, dir: &PartitionDir, modified: Timestamp) -> Result<ListedFiles> {
        let base_offset = self.base_offset;
        let result = self.write_and_sync(dir, modified);
        if result.is_err() {
            remove(dir, base_offset)?;
        }
        result
    }

    fn write_and_sync(mut self, dir: &PartitionDir, modified: Timestamp) -> Result<ListedFiles> {
        self.write(dir)?;
        let (offset_index, time_index) = self.index.write_as(dir, FileState::Cleaned)?;
        let mut kinds = vec![FileKind::OffsetIndex, FileKind::TimeIndex];
        let transaction_index = transaction_index::encode(&self.aborted);
        if !transaction_index.is_empty() {
            let path = dir.file(name(self.base_offset, FileKind::TransactionIndex));
            dir.overwrite(&path, &transaction_index)?;
            kinds.push(FileKind::TransactionIndex);
        }
        for kind in kinds {
            let name = name(self.base_offset, kind);
            let synced = dir.open(name, OpenMode::ReadWrite)?.sync_data();
            synced.disk("sync", &dir.file(name))?;
        }
        // Retention uses the modification time as the age of records without timestamps.
        let path = dir.file(name(self.base_offset, FileKind::Log));
        self.file
            .set_modified(modified)
            .disk("set the modification time of", &path)?;
        self.file.sync_all().disk("sync", &path)?;
        dir.sync()?;
        Ok(ListedFiles {
            log: Some(u64::from(self.written)),
            offset_index: Some(offset_index),
            time_index: Some(time_index),
            transaction_index: Some(transaction_index.len() as u64),
            modified,
        })
    }

    fn write(&mut self, dir: &PartitionDir) -> Result<()> {
        let name = name(self.base_offset, FileKind::Log);
        let path = || dir.file(name);
        let written = self.file.write_all_at(&self.buffer, u64::from(self.written));
        written.disk("write", &path())?;
        self.written += self.buffer.len() as u32;
        self.buffer.clear();
        self.write_back().disk("write", &path())
    }

    /// Writes the segment to the disk in steps. Otherwise its final sync would queue all of it in front of other syncs.
    fn write_back(&mut self) -> std::io::Result<()> {
        let end = u64::from(self.written) / WRITEBACK_BYTES * WRITEBACK_BYTES;
        if end > self.writeback.end {
            let next = self.writeback.end..end;
            self.file.start_writeback(next.clone());
            let previous = std::mem::replace(&mut self.writeback, next);
            if !previous.is_empty() {
                self.file.wait_for_writeback(previous)?;
            }
        }
        Ok(())
    }
}

/// Removes the `.cleaned` files of a segment that will not be swapped in.
pub(crate) fn remove(dir: &PartitionDir, base_offset: Offset) -> Result<()> {
    FILES
        .into_iter()
        .try_for_each(|kind| dir.remove(name(base_offset, kind)))
}

pub(super) fn name(base_offset: Offset, kind: FileKind) -> FileName {
    FileName::live(base_offset, kind).in_state(FileState::Cleaned)
}

/// The files that the cleaner writes for a segment, starting with the log file.
pub(crate) const FILES: [FileKind; 4] = [
    FileKind::Log,
    FileKind::OffsetIndex,
    FileKind::TimeIndex,
    FileKind::TransactionIndex,
];
const WRITE_BYTES: usize = 1 << 20;
const WRITEBACK_BYTES: u64 = 4 << 20;
