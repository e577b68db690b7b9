//! Renames segments whose first batch starts below the offset in their file name.
//!
//! The header of a compressed v0 or v1 message has the offset of its last record. Klamm 0.2.0 and earlier named a copied
//! segment after that offset. Retention then hides the message's other records, and its rewrite by compaction looks corrupt.

use klamm_io::{DirEntry, OpenMode};
use klamm_records::BatchHeader;
use klamm_types::Offset;

use crate::batch_reader::{BatchReader, HeaderReader, ReadError};
use crate::error::{DiskContext, Result};
use crate::file_name::{FileKind, FileName, FileState};
use crate::partition_dir::PartitionDir;

/// A segment's record file according to the directory listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RecordFile {
    base_offset: Offset,
    len: u32,
}

/// Renames the misnamed segments. If there were any, returns the offset in the first segment's previous name, below which
/// all records count as deleted.
///
/// Old messages precede all v2 batches unless compaction has rewritten some, so most logs need only one header read.
pub(super) fn rename_all(dir: &PartitionDir, listing: &[DirEntry], was_compacted: bool) -> Result<Option<Offset>> {
    let mut files: Vec<RecordFile> = listing.iter().filter_map(RecordFile::of).collect();
    files.sort_unstable();
    if files.last().is_none_or(|last| last.base_offset == Offset::ZERO) {
        return Ok(None);
    }
    let mut previous = None;
    let mut has_renamed = false;
    for mut file in files.iter().copied() {
        if let Some(header) = file.first_header(dir)? {
            if let Some(base_offset) = file.correct_base_offset(dir, &header, previous)? {
                file.rename(dir, base_offset)?;
                has_renamed = true;
            } else if header.magic() >= 2 && !was_compacted {
                break;
            }
        }
        previous = Some(file);
    }
    Ok(files.first().filter(|_| has_renamed).map(|first| first.base_offset))
}

impl RecordFile {
    fn of(entry: &DirEntry) -> Option<Self> {
        let name = FileName::parse(&entry.name)?;
        (name.kind == FileKind::Log && name.state == FileState::Live).then_some(Self {
            base_offset: name.offset,
            len: u32::try_from(entry.len).ok()?,
        })
    }

    fn name(&self) -> FileName {
        FileName::live(self.base_offset, FileKind::Log)
    }

    fn first_header(&self, dir: &PartitionDir) -> Result<Option<BatchHeader>> {
        if self.len == 0 {
            return Ok(None);
        }
        let file = dir.open(self.name(), OpenMode::Read)?;
        let first = self.unless_corrupt(dir, HeaderReader::new(&*file, 0, self.len).next())?;
        Ok(first.map(|(_, header)| header))
    }

    /// Returns the offset of the first record if the file must be named after it. No checksum covers a batch's offset, so
    /// the batch must look like an old message or its rewrite, and its offsets must be missing from the previous segment.
    fn correct_base_offset(
        &self,
        dir: &PartitionDir,
        header: &BatchHeader,
        previous: Option<Self>,
    ) -> Result<Option<Offset>> {
        let may_start_earlier = header.magic() < 2 || header.base_offset() < self.base_offset;
        if !may_start_earlier || !header.is_compressed() || header.has_producer_id() {
            return Ok(None);
        }
        let file = dir.open(self.name(), OpenMode::Read)?;
        let mut batches = BatchReader::new(&*file, 0, self.len).stopping_near(0);
        let batch = self.unless_corrupt(dir, batches.next())?;
        let first = batch.and_then(|(_, batch)| batch.verify_crc().ok().map(|()| batch.first_offset()));
        let possible = Offset::ZERO.max(self.base_offset - WRAPPER_OFFSETS_MAX)..self.base_offset;
        let Some(first) = first.filter(|first| possible.contains(first)) else {
            return Ok(None);
        };
        let is_free = previous.map_or(Ok(true), |previous| previous.ends_before(dir, first))?;
        Ok(is_free.then_some(first))
    }

    fn ends_before(&self, dir: &PartitionDir, offset: Offset) -> Result<bool> {
        let file = dir.open(self.name(), OpenMode::Read)?;
        let mut headers = HeaderReader::new(&*file, 0, self.len);
        let mut end = self.base_offset + i64::from(self.len > 0);
        while let Some((_, header)) = self.unless_corrupt(dir, headers.next())? {
            end = end.max(header.next_offset());
        }
        Ok(end <= offset)
    }

    /// Renames the record file last, so that a crash leaves only orphaned indexes, which startup removes. The offset index
    /// and the time index are relative to the base offset, and are rebuilt on first use.
    fn rename(&mut self, dir: &PartitionDir, base_offset: Offset) -> Result<()> {
        tracing::warn!(
            segment = %dir.file(self.name()).display(), %base_offset,
            "renaming a segment after its first record, which is below the offset in its name"
        );
        dir.remove(FileName::live(base_offset, FileKind::OffsetIndex))?;
        dir.remove(FileName::live(base_offset, FileKind::TimeIndex))?;
        let disk = &*dir.env.disk;
        let from = dir.file(FileName::live(self.base_offset, FileKind::TransactionIndex));
        if disk.exists(&from).disk("find", &from)? {
            let to = dir.file(FileName::live(base_offset, FileKind::TransactionIndex));
            let entries = disk.read(&from).disk("read", &from)?;
            disk.replace(&to, &entries).disk("write", &to)?;
        }
        dir.sync()?;
        dir.rename(self.name(), FileName::live(base_offset, FileKind::Log))?;
        self.base_offset = base_offset;
        dir.sync()
    }

    /// Leaves corruption to recovery and to the scrubber.
    fn unless_corrupt<T>(
        &self,
        dir: &PartitionDir,
        read: std::result::Result<Option<T>, ReadError>,
    ) -> Result<Option<T>> {
        match read {
            Err(ReadError::Corrupt { .. }) => Ok(None),
            read => read.map_err(|error| error.into_log_error(&dir.file(self.name()))),
        }
    }
}

/// The largest offset range that one compressed message is assumed to cover.
const WRAPPER_OFFSETS_MAX: i64 = 1 << 20;
