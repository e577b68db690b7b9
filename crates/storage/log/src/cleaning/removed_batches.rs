//! Keeps the batches from which a reconciliation or repair removes records, until the log proves those records obsolete (decision 29).
//!
//! A segment that the leader has lost looks like a compaction gap, so the follower may have the last copy of its records. Only a
//! later record with the same key, or an abort marker, tells the two apart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::{Disk, FileHandle, OpenMode};
use klamm_records::{Batch, DecompressionLimits};
use klamm_types::{Offset, ProducerId};

use super::cleaned_segment::{self, CleanedSegment};
use super::offset_map::OffsetMap;
use super::transactions::corrupt;
use crate::batch_reader::{BatchReader, HeaderReader, ReadError};
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::FileKind;
use crate::partition_dir::PartitionDir;
use crate::segment::Segment;
use crate::transaction_index::AbortedTxn;

/// Writes a file of batches. It has a temporary name until it is complete.
#[derive(Debug)]
pub(crate) struct RemovedBatchWriter {
    path: PathBuf,
    file: FileHandle,
    written: u64,
}

/// Deletes the removed batches of a log whose records are all obsolete. It runs without borrowing the log.
#[derive(Debug)]
pub struct RemovedBatchReview {
    dir: PartitionDir,
    segments: Vec<Arc<Segment>>,
    /// The first offset of each aborted transaction, by its producer and last offset.
    aborted: BTreeMap<(ProducerId, Offset), Offset>,
    pending: Vec<PathBuf>,
    /// The files whose keys are in `latest`. One scan of the segments serves all of them.
    mapped: Vec<PathBuf>,
    latest: OffsetMap,
    scanned_segments: usize,
    kept: Vec<PathBuf>,
    is_compacted: bool,
}

impl RemovedBatchWriter {
    pub(crate) fn create(dir: &PartitionDir) -> Result<Self> {
        let path = dir.path().join(TEMPORARY_NAME);
        let file = dir.env.disk.open(&path, OpenMode::Create).disk("open", &path)?;
        file.set_len(0).disk("resize", &path)?;
        Ok(Self { path, file, written: 0 })
    }

    pub(crate) fn append(&mut self, batch: &Batch<'_>) -> Result<()> {
        self.file
            .write_all_at(batch.bytes(), self.written)
            .disk("write", &self.path)?;
        self.written += batch.size_bytes() as u64;
        Ok(())
    }

    /// Completes the file for one version of a segment. It replaces the file of an attempt that left the segment unchanged.
    /// The caller must sync the directory.
    pub(crate) fn finish(self, dir: &PartitionDir, source: &Segment) -> Result<()> {
        self.rename_to(dir, &path_for(dir, source))
    }

    fn rename_to(self, dir: &PartitionDir, target: &Path) -> Result<()> {
        self.file.sync_all().disk("sync", &self.path)?;
        dir.env.disk.rename(&self.path, target).disk("rename", &self.path)
    }

    /// Removes an unfinished file.
    pub(crate) fn abandon(dir: &PartitionDir) -> Result<()> {
        remove(dir, &dir.path().join(TEMPORARY_NAME))
    }
}

impl RemovedBatchReview {
    /// Returns whether the partition directory `dir` has a file with removed batches.
    pub fn has_files(disk: &dyn Disk, dir: &Path) -> std::io::Result<bool> {
        Ok(disk.list(dir)?.iter().any(|entry| entry.name.ends_with(SUFFIX)))
    }

    /// Lists the files with removed batches.
    pub(crate) fn find_files(dir: &PartitionDir) -> Result<Vec<PathBuf>> {
        let entries = dir.env.disk.list(dir.path()).disk("list", dir.path())?.into_iter();
        let files = entries.filter(|entry| entry.name.ends_with(SUFFIX));
        Ok(files.map(|entry| dir.path().join(entry.name)).collect())
    }

    pub(crate) fn new(
        dir: &PartitionDir,
        files: Vec<PathBuf>,
        segments: Vec<Arc<Segment>>,
        aborted: &[AbortedTxn],
    ) -> Self {
        let aborted = aborted
            .iter()
            .map(|txn| ((txn.producer_id, txn.last_offset), txn.first_offset));
        Self {
            dir: dir.clone(),
            segments,
            aborted: aborted.collect(),
            pending: files,
            mapped: Vec::new(),
            latest: empty_map(dir),
            scanned_segments: 0,
            kept: Vec::new(),
            is_compacted: true,
        }
    }

    /// Returns a review that is already finished, and has found no batch obsolete.
    pub(crate) fn keeping_all(dir: &PartitionDir, files: Vec<PathBuf>) -> Self {
        Self {
            kept: files,
            is_compacted: false,
            ..Self::new(dir, Vec::new(), Vec::new(), &[])
        }
    }

    /// Returns `false` if the replica knows of no compaction that could explain the removed batches.
    pub fn is_compacted(&self) -> bool {
        self.is_compacted
    }

    /// Returns the files that still have records.
    pub fn kept_files(&self) -> &[PathBuf] {
        &self.kept
    }

    /// Reads one more file or segment. Returns `false` if the review is finished. Blocks on disk I/O.
    pub fn advance(&mut self) -> Result<bool> {
        let has_room = self.scanned_segments == 0 && self.latest.used_percent() < 50;
        if let Some(path) = self.pending.pop_if(|_| has_room) {
            // A key that does not fit into the map is never proven obsolete.
            let mut add = |key: &[u8], _| _ = self.latest.put(key, Offset(-1));
            for_each_batch(&self.dir, &path, |batch| for_each_key(batch, &self.aborted, &mut add))?;
            self.mapped.push(path);
        } else if self.mapped.is_empty() {
            (self.latest, self.scanned_segments) = (empty_map(&self.dir), 0);
            return Ok(!self.pending.is_empty());
        } else if let Some(segment) = self.segments.get(self.scanned_segments) {
            let mut update = |key: &[u8], offset| {
                if self.latest.latest(key).is_some() {
                    self.latest.put(key, offset);
                }
            };
            segment.for_each_batch(&self.dir, 0..segment.size(), |_, batch| {
                for_each_key(batch, &self.aborted, &mut update).map(|()| true)
            })?;
            self.scanned_segments += 1;
        } else if let Some(path) = self.mapped.pop() {
            let filtered = self.filter(path);
            filtered.and(RemovedBatchWriter::abandon(&self.dir))?;
        }
        Ok(true)
    }

    /// Rewrites a file without its obsolete batches.
    fn filter(&mut self, path: PathBuf) -> Result<()> {
        let mut writer = RemovedBatchWriter::create(&self.dir)?;
        for_each_batch(&self.dir, &path, |batch| {
            let mut is_obsolete = true;
            for_each_key(batch, &self.aborted, |key, offset| {
                is_obsolete &= self.latest.latest(key) >= Some(offset)
            })?;
            if is_obsolete { Ok(()) } else { writer.append(batch) }
        })?;
        if writer.written == 0 {
            return remove(&self.dir, &path);
        }
        writer.rename_to(&self.dir, &path)?;
        self.kept.push(path);
        Ok(())
    }
}

/// Writes the readable batches from `from` on that the repaired segment `copy` lacks to a file, and returns its path. Returns
/// `None` if there are none. With `is_corrupt`, read errors of the original are expected. Blocks on disk I/O.
pub fn keep_missing_batches(copy: &CleanedSegment, from: Offset, is_corrupt: bool) -> Result<Option<PathBuf>> {
    let written = write_missing_batches(copy, from, is_corrupt);
    RemovedBatchWriter::abandon(&copy.dir).and(written)
}

fn write_missing_batches(copy: &CleanedSegment, from: Offset, is_corrupt: bool) -> Result<Option<PathBuf>> {
    let dir = &copy.dir;
    let Some(original) = copy.replaced.first() else {
        return Ok(None);
    };
    let original_file = match original.file(dir) {
        Err(error) if error.is_missing_file() => return Ok(None),
        opened => opened?,
    };
    let name = cleaned_segment::name(original.base_offset(), FileKind::Log);
    let copy_path = dir.file(name);
    let copy_file = dir.open(name, OpenMode::Read)?;
    let size = u32::try_from(copy_file.len().disk("read", &copy_path)?).map_err(corrupt)?;
    let mut headers = HeaderReader::new(copy_file.as_ref(), 0, size);
    let mut next_header = || headers.next().map_err(|error| error.into_log_error(&copy_path));
    let mut copied = next_header()?;
    let mut batches = BatchReader::new(original_file.as_ref(), 0, original.size());
    let mut writer = RemovedBatchWriter::create(dir)?;
    loop {
        let batch = match batches.next() {
            Ok(Some((_, batch))) => batch,
            Err(error @ ReadError::Disk(_)) if !is_corrupt => return Err(error.into_log_error(&original.path(dir))),
            Ok(None) | Err(_) => break,
        };
        if batch.verify_crc().is_err() || batch.last_offset() < from {
            continue;
        }
        while copied.is_some_and(|(_, header)| header.last_offset() < batch.last_offset()) {
            copied = next_header()?;
        }
        if copied.is_none_or(|(_, header)| header.last_offset() != batch.last_offset()) {
            writer.append(&batch)?;
        }
    }
    if writer.written == 0 {
        return Ok(None);
    }
    writer.finish(dir, original)?;
    dir.sync()?;
    Ok(Some(path_for(dir, original)))
}

fn path_for(dir: &PartitionDir, source: &Segment) -> PathBuf {
    dir.path()
        .join(format!("{:020}-{}{SUFFIX}", source.base_offset().0, source.size()))
}

fn empty_map(dir: &PartitionDir) -> OffsetMap {
    OffsetMap::new((dir.env.random.next_u64(), dir.env.random.next_u64()), MAP_BYTES_MAX)
}

fn for_each_batch(dir: &PartitionDir, path: &Path, mut visit: impl FnMut(&Batch<'_>) -> Result<()>) -> Result<()> {
    let file = dir.env.disk.open(path, OpenMode::Read).disk("open", path)?;
    let size = u32::try_from(file.len().disk("read", path)?).map_err(corrupt)?;
    let mut batches = BatchReader::new(file.as_ref(), 0, size);
    while let Some((_, batch)) = batches.next().map_err(|error| error.into_log_error(path))? {
        visit(&batch)?;
    }
    Ok(())
}

/// Visits the keys of a data batch with their offsets, unless the batch was aborted.
fn for_each_key(
    batch: &Batch<'_>,
    aborted: &BTreeMap<(ProducerId, Offset), Offset>,
    mut visit: impl FnMut(&[u8], Offset),
) -> Result<()> {
    batch.verify_crc().map_err(corrupt)?;
    let is_aborted = || {
        let producer = batch.producer_id();
        let offset = batch.base_offset();
        let next = aborted.range((producer, offset)..).next();
        next.is_some_and(|((owner, _), first)| *owner == producer && *first <= offset)
    };
    if batch.is_control() || batch.is_transactional() && is_aborted() {
        return Ok(());
    }
    let mut records = batch.records(&DecompressionLimits::default()).map_err(corrupt)?;
    while let Some(record) = records.next_record().map_err(corrupt)? {
        // Compaction removes every record without a key.
        if let Some(key) = record.key {
            visit(key, record.offset);
        }
    }
    Ok(())
}

fn remove(dir: &PartitionDir, path: &Path) -> Result<()> {
    let removed = dir.env.disk.remove_file(path).disk("remove", path);
    if removed.as_ref().is_err_and(LogError::is_missing_file) {
        Ok(())
    } else {
        removed
    }
}

const SUFFIX: &str = ".removed";
const TEMPORARY_NAME: &str = "reconciliation.tmp";
const MAP_BYTES_MAX: usize = 64 << 20;
