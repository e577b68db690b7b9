//! The file format shared by the offset index and the time index: sparse, sorted, fixed-size entries.
//!
//! ```text
//! entry 0 | entry 1 | … | entry n-1 | zeros up to segment.index.bytes while the segment is active
//! ```
//! Kafka memory-maps the file. Klamm caches the last entry, buffers new entries and writes them a page at a time, and
//! reads only the entries that a search compares. Buffering is safe because an index is trusted only below the recovery
//! point or after a clean shutdown, and in both cases all entries are written first.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use klamm_io::{FileHandle, OpenMode};
use klamm_types::Offset;

use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{FileKind, FileName, FileState};
use crate::open_files::FileSlot;
use crate::partition_dir::PartitionDir;

/// An index entry and its binary encoding.
pub(crate) trait IndexEntry: Copy {
    const KIND: FileKind;
    const SIZE: usize;
    /// Whether the entry may come right after `last`.
    fn follows(&self, last: &Self) -> bool;
    fn encode(self, base_offset: Offset, bytes: &mut Vec<u8>);
    /// Decodes an entry from exactly `SIZE` bytes.
    fn decode(base_offset: Offset, bytes: &[u8]) -> Option<Self>;
}

#[derive(Debug)]
pub(crate) struct IndexFile<E> {
    base_offset: Offset,
    /// Opened lazily, so that an idle partition holds no file descriptor.
    file: FileSlot,
    /// The number of entries in the file.
    written: u32,
    /// Buffered entries that follow those in the file. A change replaces the list, because readers share it.
    pending: Option<Arc<[E]>>,
    last: Option<E>,
    entries_max: u32,
    /// The file length, or `None` if the file does not exist.
    file_len: Option<u64>,
}

impl<E: IndexEntry> IndexFile<E> {
    /// Creates and preallocates the index file of a new segment under `name`, which may be temporary.
    pub(crate) fn create(dir: &PartitionDir, name: FileName, base_offset: Offset, bytes_max: u32) -> Result<Self> {
        let index = Self::empty(base_offset, bytes_max);
        let file = dir.open(name, OpenMode::Create)?;
        file.set_len(0)
            .and_then(|()| file.set_len(index.bytes_max()))
            .disk("resize", &dir.file(name))?;
        Ok(Self {
            file_len: Some(index.bytes_max()),
            ..index
        })
    }

    /// Returns the index of an empty segment, ignoring the contents of any existing file.
    pub(crate) fn for_empty_segment(base_offset: Offset, bytes_max: u32, file_len: Option<u64>) -> Self {
        Self {
            file_len,
            ..Self::empty(base_offset, bytes_max)
        }
    }

    /// Returns the index of a recovered active segment. `entries` replace the contents of any existing file.
    pub(crate) fn recovered(
        dir: &PartitionDir,
        base_offset: Offset,
        bytes_max: u32,
        file_len: Option<u64>,
        entries: &[E],
    ) -> Result<Self> {
        let mut index = Self::for_empty_segment(base_offset, bytes_max, file_len);
        index.pending = Some(entries.into());
        index.last = entries.last().copied();
        if entries.len() * E::SIZE >= WRITE_BYTES {
            index.write_pending(dir)?;
        }
        Ok(index)
    }

    /// Opens an existing file whose length is a multiple of the entry size.
    pub(crate) fn open(dir: &PartitionDir, base_offset: Offset, bytes_max: u32, len: u64) -> Result<Self> {
        let mut index = Self::empty(base_offset, bytes_max);
        index.written = u32::try_from(len / E::SIZE as u64).unwrap_or(u32::MAX);
        index.file_len = Some(len);
        index.last = index.last_written(dir)?;
        index.close_file();
        Ok(index)
    }

    fn empty(base_offset: Offset, bytes_max: u32) -> Self {
        Self {
            base_offset,
            file: FileSlot::default(),
            written: 0,
            pending: None,
            last: None,
            entries_max: bytes_max / E::SIZE as u32,
            file_len: None,
        }
    }

    /// Closes the file until it is needed again, because a clean startup opens tens of thousands of indexes.
    pub(crate) fn close_file(&mut self) {
        self.file.close();
    }

    /// Returns a read-only copy, which is valid until the index is truncated.
    pub(crate) fn snapshot(&self, dir: &PartitionDir) -> Result<Self> {
        Ok(Self {
            file: match self.written {
                0 => FileSlot::default(),
                _ => FileSlot::pinned(self.file(dir)?),
            },
            pending: self.pending.clone(),
            ..*self
        })
    }

    /// Like [`Self::snapshot`], but opens no file. Reuses the unchanged parts of a `previous` result.
    pub(crate) fn share(&self, previous: Option<Self>) -> Self {
        let (file, pending) = previous
            .map(|previous| (previous.file, previous.pending))
            .unwrap_or_default();
        let pending = pending.filter(|pending| std::ptr::eq(&**pending, self.pending()));
        Self {
            file: match self.written {
                0 => FileSlot::default(),
                _ => self.file.share(file),
            },
            pending: pending.or_else(|| self.pending.clone()),
            ..*self
        }
    }

    fn pending(&self) -> &[E] {
        self.pending.as_deref().unwrap_or_default()
    }

    /// Returns whether [`Self::search`] can run without waiting for the disk.
    pub(crate) fn is_search_cached(&self, is_before: impl Fn(&E) -> bool) -> bool {
        self.written == 0
            || self.pending().first().or(self.last.as_ref()).is_some_and(is_before)
            || self.file.is_cached(0..u64::from(self.written) * E::SIZE as u64)
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file_len.is_some()
    }

    pub(crate) fn entries(&self) -> u32 {
        self.written + self.pending().len() as u32
    }

    pub(crate) fn entries_max(&self) -> u32 {
        self.entries_max
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.last
    }

    pub(crate) fn get(&self, dir: &PartitionDir, n: u32) -> Result<Option<E>> {
        match n.checked_sub(self.written) {
            Some(pending) => Ok(self.pending().get(pending as usize).copied()),
            None => Ok(self.read(dir, n, 1)?.first().copied()),
        }
    }

    /// Returns the number of entries that satisfy `is_before`, and the last of them. These entries must form a prefix
    /// of the index.
    pub(crate) fn search(&self, dir: &PartitionDir, is_before: impl Fn(&E) -> bool) -> Result<(u32, Option<E>)> {
        match self.last {
            None => return Ok((0, None)),
            // Check the last entry first, because most readers are at the end of the log.
            Some(last) if is_before(&last) => return Ok((self.entries(), Some(last))),
            Some(_) => {}
        }
        let in_pending = self.pending().partition_point(&is_before);
        if let Some(found) = in_pending.checked_sub(1) {
            return Ok((self.written + in_pending as u32, self.pending().get(found).copied()));
        }
        if self.written == 0 {
            return Ok((0, None));
        }
        let mut low = 0;
        let mut high = self.written;
        while high - low > SEARCH_BLOCK_ENTRIES {
            let middle = low + (high - low) / 2;
            match self.get(dir, middle)? {
                Some(entry) if is_before(&entry) => low = middle,
                _ => high = middle,
            }
        }
        let block = self.read(dir, low, high - low)?;
        let count = block.partition_point(&is_before);
        let found = count.checked_sub(1).and_then(|i| block.get(i)).copied();
        Ok((low + count as u32, found))
    }

    pub(crate) fn append(&mut self, dir: &PartitionDir, entry: E) -> Result<()> {
        let is_sorted = self.last.is_none_or(|last| entry.follows(&last));
        assert!(is_sorted, "index entries must be appended in increasing order");
        self.pending = Some(self.pending().iter().copied().chain([entry]).collect());
        self.last = Some(entry);
        if self.pending().len() * E::SIZE < WRITE_BYTES {
            return Ok(());
        }
        match self.write_pending(dir) {
            // Ignore a temporary shortage of disk space or file descriptors: the entries stay pending, and the write can be
            // retried until the segment is rolled.
            Err(error) if error.is_shortage() => Ok(()),
            result => result,
        }
    }

    pub(crate) fn truncate(&mut self, dir: &PartitionDir, entries: u32) -> Result<()> {
        if entries < self.entries() {
            let retained = self.pending().get(..entries.saturating_sub(self.written) as usize);
            self.pending = retained.map(Arc::from);
            self.written = self.written.min(entries);
            self.last = match self.pending().last() {
                Some(entry) => Some(*entry),
                None => self.last_written(dir)?,
            };
        }
        Ok(())
    }

    /// Trims the file to its entries when the segment is sealed. Returns `true` if the file changed.
    pub(crate) fn trim(&mut self, dir: &PartitionDir) -> Result<bool> {
        let mut is_changed = !self.pending().is_empty();
        self.write_pending(dir)?;
        let len = u64::from(self.written) * E::SIZE as u64;
        if self.file_len != Some(len) {
            let path = dir.file(self.name());
            self.file(dir)?.set_len(len).disk("trim", &path)?;
            self.file_len = Some(len);
            is_changed = true;
        }
        // Close the file, because most sealed segments are never read again.
        self.file.close();
        Ok(is_changed)
    }

    /// Returns the index file of a sealed segment for syncing.
    pub(crate) fn handle(&self, dir: &PartitionDir) -> Result<FileHandle> {
        assert!(
            self.pending().is_empty(),
            "a sealed segment has index entries that were not written to its index file"
        );
        self.file(dir)
    }

    /// Returns the file length, or `None` if the file does not exist.
    pub(crate) fn file_len(&self) -> Option<u64> {
        self.file_len
    }

    fn write_pending(&mut self, dir: &PartitionDir) -> Result<()> {
        if self.pending().is_empty() {
            return Ok(());
        }
        let mut bytes = Vec::with_capacity(self.pending().len() * E::SIZE);
        for entry in self.pending() {
            entry.encode(self.base_offset, &mut bytes);
        }
        let path = dir.file(self.name());
        let position = u64::from(self.written) * E::SIZE as u64;
        if self.file_len < Some(self.bytes_max()) {
            self.file(dir)?.set_len(self.bytes_max()).disk("resize", &path)?;
            self.file_len = Some(self.bytes_max());
        }
        self.file(dir)?.write_all_at(&bytes, position).disk("write", &path)?;
        self.written += self.pending().len() as u32;
        self.pending = None;
        Ok(())
    }

    fn last_written(&self, dir: &PartitionDir) -> Result<Option<E>> {
        match self.written.checked_sub(1) {
            Some(n) => Ok(self.read(dir, n, 1)?.first().copied()),
            None => Ok(None),
        }
    }

    fn read(&self, dir: &PartitionDir, from: u32, count: u32) -> Result<Vec<E>> {
        let mut bytes = vec![0; count as usize * E::SIZE];
        let position = u64::from(from) * E::SIZE as u64;
        let path = dir.file(self.name());
        match self.file(dir)?.read_exact_at(&mut bytes, position) {
            // The file was truncated. This is corruption, not a disk failure.
            Err(e) if e.kind() == ErrorKind::UnexpectedEof => {
                let reason = format!("the index file ends before entry {}", from + count);
                return Err(LogError::Corrupt { path, reason });
            }
            read => read.disk("read", &path)?,
        }
        let entry = |bytes: &[u8]| E::decode(self.base_offset, bytes);
        Ok(bytes.chunks_exact(E::SIZE).filter_map(entry).collect())
    }

    fn file(&self, dir: &PartitionDir) -> Result<FileHandle> {
        // A reader that races with segment deletion must not recreate the file.
        let mode = match self.file_len {
            Some(_) => OpenMode::ReadWrite,
            None => OpenMode::Create,
        };
        self.file.get(&dir.env.files, || dir.open(self.name(), mode))
    }

    fn name(&self) -> FileName {
        FileName::live(self.base_offset, E::KIND)
    }

    fn bytes_max(&self) -> u64 {
        u64::from(self.entries_max) * E::SIZE as u64
    }
}

/// Returns `offset` relative to the base offset, which is how index files store offsets. Segments roll before the relative
/// offset can overflow.
pub(crate) fn relative(offset: Offset, base_offset: Offset) -> i32 {
    let relative = i32::try_from(offset - base_offset)
        .ok()
        .filter(|relative| *relative >= 0);
    relative.expect("an offset must be within 2^31 of its segment's base offset")
}

/// Writes all entries of a sealed segment's index file in one step, for example when the index is rebuilt.
pub(crate) fn write_complete<E: IndexEntry>(
    dir: &PartitionDir,
    base_offset: Offset,
    state: FileState,
    entries: &[E],
) -> Result<()> {
    let name = FileName::live(base_offset, E::KIND).in_state(state);
    let path: &Path = &dir.file(name);
    let bytes = encode(base_offset, entries);
    let file = dir.open(name, OpenMode::Create)?;
    file.set_len(0)
        .and_then(|()| file.write_all_at(&bytes, 0))
        .disk("write", path)
}

/// Returns the contents of an index file with these entries.
pub(crate) fn encode<E: IndexEntry>(base_offset: Offset, entries: &[E]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * E::SIZE);
    for entry in entries {
        entry.encode(base_offset, &mut bytes);
    }
    bytes
}

/// Pending entries are written when they fill a page.
const WRITE_BYTES: usize = 4096;
/// When the binary search has narrowed the range to this many entries, it reads the whole range in one call.
const SEARCH_BLOCK_ENTRIES: u32 = 64;
