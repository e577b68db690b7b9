//! The result of a read: a range of a segment file, which is sent to the client without being copied.

use std::fmt::Display;
use std::io::ErrorKind;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use klamm_io::{FileHandle, MemoryFile};
use klamm_records::BatchHeader;
use klamm_types::Offset;

use crate::batch_reader::HeaderReader;
use crate::cold_pages::ColdRead;
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{FileKind, FileName};
use crate::read_ahead::ReadAhead;
use crate::tail_cache::SegmentTail;

/// A range of a file. It stays readable after the file has been deleted; a truncation may cut it short.
#[derive(Clone, Debug)]
pub struct FileRegion {
    pub file: FileHandle,
    pub segment: SegmentExtent,
    pub position: u64,
    pub len: u32,
    /// Present if the records were loaded from disk. Keep it until they have been sent.
    pub cold_read: Option<Arc<ColdRead>>,
    /// The log's layout version when the region was located.
    pub(crate) layout_version: LayoutVersion,
    /// The segment's entry in the tail cache, if the region is small and recent enough to be found there.
    pub(crate) tail: Option<Arc<SegmentTail>>,
    /// The segment's read-ahead state, or `None` if the records were appended so recently that they must be in the page
    /// cache.
    pub(crate) read_ahead: Option<Arc<ReadAhead>>,
}

/// A log's counts of truncations and segment swaps, both of which invalidate file positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LayoutVersion {
    pub(crate) truncations: u64,
    pub(crate) segment_swaps: u64,
}

/// The offset range and size of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentExtent {
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub size_bytes: u32,
}

impl FileRegion {
    /// Creates a region for the complete batches in `file`, which is in memory and has no offset outside `offsets`.
    pub fn in_memory(file: MemoryFile, offsets: Range<Offset>) -> Self {
        let len = file.0.len() as u32;
        Self {
            file: Arc::new(file),
            segment: SegmentExtent {
                base_offset: offsets.start,
                end_offset: offsets.end,
                size_bytes: len,
            },
            position: 0,
            tail: None,
            len,
            cold_read: None,
            layout_version: LayoutVersion {
                truncations: u64::MAX,
                segment_swaps: u64::MAX,
            },
            read_ahead: None,
        }
    }

    /// Returns whether the records can be sent immediately. Otherwise a disk thread must first call [`Self::prefetch`] and
    /// [`Self::find_corruption`].
    pub fn is_ready(&self) -> bool {
        let read_ahead = self.read_ahead.as_ref();
        read_ahead.is_none_or(|ahead| !ahead.overlaps(&self.range()) && self.file.is_cached(self.range()))
    }

    /// Starts loading the region into the page cache, and marks the records that the kernel may read ahead as unverified.
    ///
    /// Only a consumer's first region is requested explicitly. Such a request fills the cache with single pages, whereas the
    /// kernel's sequential read-ahead uses large folios, which are cheaper to allocate, copy and send.
    pub fn prefetch(&self) {
        let Some(ahead) = &self.read_ahead else { return };
        let range = self.range();
        if self.len >= SEQUENTIAL_READ_BYTES_MIN {
            self.file.advise_sequential();
        }
        if !ahead.overlaps(&range) {
            self.file.will_need(range.clone());
        }
        let missing = ahead.missing(range.end..(range.end + READ_AHEAD_BYTES_MAX).min(self.segment.size_bytes.into()));
        if !missing.is_empty() && !self.file.is_cached(missing.clone()) {
            ahead.add(&missing);
        }
    }

    pub(crate) fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.len)
    }

    /// Returns whether [`Self::copy_from_tail_cache`] can succeed.
    pub fn may_be_in_tail_cache(&self) -> bool {
        self.tail.is_some()
    }

    /// Appends the region's bytes to `out`. Returns `false` if they must be read from the file instead.
    pub fn copy_from_tail_cache(&self, out: &mut Vec<u8>) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.copy_to(self.range(), out))
    }

    /// Reads the bytes of the region. `dir` is the log's directory, used in errors.
    pub fn read(&self, dir: &Path) -> Result<Vec<u8>> {
        let mut bytes = vec![0; self.len as usize];
        match self.file.read_exact_at(&mut bytes, self.position) {
            // The read raced with a truncation. This is not a disk failure.
            Err(e) if e.kind() == ErrorKind::UnexpectedEof => Err(LogError::Corrupt {
                path: dir.to_owned(),
                reason: "the log was truncated during the read".to_owned(),
            }),
            read => read.disk("read a segment in", dir).map(|()| bytes),
        }
    }

    /// Calls `visit` with the file position and header of each complete batch, until `visit` returns `Break`. Skips a final
    /// batch that is incomplete because of the size limit.
    pub fn visit_headers(&self, mut visit: impl FnMut(u64, &BatchHeader) -> ControlFlow<()>) -> Result<()> {
        let end = self.position + u64::from(self.len);
        let mut headers = HeaderReader::new(self.file.as_ref(), self.position as u32, self.segment.size_bytes);
        loop {
            let next = headers
                .next()
                .map_err(|error| error.into_log_error(Path::new("a segment")))?;
            let Some((position, header)) = next else {
                return Ok(());
            };
            let is_complete = u64::from(position) + header.size_bytes() as u64 <= end;
            if !is_complete || visit(u64::from(position), &header).is_break() {
                return Ok(());
            }
        }
    }

    /// Returns the error for a reader that finds corrupt data in the region.
    pub fn corrupt(&self, reason: &dyn Display) -> LogError {
        LogError::Corrupt {
            path: FileName::live(self.segment.base_offset, FileKind::Log)
                .to_string()
                .into(),
            reason: reason.to_string(),
        }
    }
}

/// Reads of fewer bytes do not enlarge the read-ahead, because their consumer is not reading at full speed.
const SEQUENTIAL_READ_BYTES_MIN: u32 = 64 << 10;
/// An upper estimate of the kernel's read-ahead, which reaches up to four times the device's `read_ahead_kb`.
const READ_AHEAD_BYTES_MAX: u64 = 64 << 20;
