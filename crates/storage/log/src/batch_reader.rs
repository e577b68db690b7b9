//! Iterates over the batches of a segment file, reading either only headers or complete batches. Memory use is limited
//! by the largest batch that is actually present, never by an unchecked length field.

use std::path::Path;

use klamm_io::File;
use klamm_records::{BATCH_OVERHEAD_BYTES, Batch, BatchHeader};

use crate::error::LogError;

/// The reason why a scan stopped early.
#[derive(Debug)]
pub(crate) enum ReadError {
    Disk(std::io::Error),
    /// The bytes at `position` are not a complete batch.
    Corrupt {
        position: u32,
        reason: String,
    },
}

impl ReadError {
    pub(crate) fn into_log_error(self, path: &Path) -> LogError {
        let path = path.to_owned();
        match self {
            Self::Disk(source) => LogError::Disk {
                action: "read",
                path,
                source,
            },
            Self::Corrupt { position, reason } => LogError::Corrupt {
                path,
                reason: format!("at position {position}: {reason}"),
            },
        }
    }
}

/// Reads the headers of the batches in `position..end`.
#[derive(Debug)]
pub(crate) struct HeaderReader<'a> {
    file: &'a dyn File,
    position: u32,
    end: u32,
    window: [u8; HEADER_WINDOW_BYTES],
    window_start: u32,
    window_len: usize,
}

/// Reads the complete batches in `position..end`.
#[derive(Debug)]
pub(crate) struct BatchReader<'a> {
    file: &'a dyn File,
    position: u32,
    end: u32,
    window: Vec<u8>,
    window_start: u32,
    /// Beyond this position, the reader reads only the bytes of the batch that it returns.
    read_ahead_end: u32,
}

impl<'a> HeaderReader<'a> {
    pub(crate) fn new(file: &'a dyn File, position: u32, end: u32) -> Self {
        Self {
            file,
            position,
            end,
            window: [0; HEADER_WINDOW_BYTES],
            window_start: position,
            window_len: 0,
        }
    }

    /// Returns the position and header of the next batch.
    pub(crate) fn next(&mut self) -> Result<Option<(u32, BatchHeader)>, ReadError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        let header = BatchHeader::parse(self.header_bytes()?).map_err(|e| ReadError::Corrupt {
            position,
            reason: e.to_string(),
        })?;
        let header = header.filter(|h| h.size_bytes() as u64 <= u64::from(self.end - position));
        let Some(header) = header else {
            return Err(incomplete(position));
        };
        self.position += header.size_bytes() as u32;
        Ok(Some((position, header)))
    }

    /// Returns up to one header's length of bytes at the current position.
    fn header_bytes(&mut self) -> Result<&[u8], ReadError> {
        let needed = BATCH_OVERHEAD_BYTES.min((self.end - self.position) as usize);
        let start = (self.position - self.window_start) as usize;
        if start + needed > self.window_len {
            let len = HEADER_WINDOW_BYTES.min((self.end - self.position) as usize);
            let window = self.window.get_mut(..len).unwrap_or_default();
            read_fully(self.file, window, self.position)?;
            self.window_start = self.position;
            self.window_len = len;
        }
        let start = (self.position - self.window_start) as usize;
        Ok(self.window.get(start..start + needed).unwrap_or_default())
    }
}

impl<'a> BatchReader<'a> {
    pub(crate) fn new(file: &'a dyn File, position: u32, end: u32) -> Self {
        Self {
            file,
            position,
            end,
            window: Vec::new(),
            window_start: position,
            read_ahead_end: end,
        }
    }

    /// Prevents buffering beyond `position`, for a caller that will stop near it.
    pub(crate) fn stopping_near(self, position: u32) -> Self {
        Self {
            read_ahead_end: position,
            ..self
        }
    }

    /// Returns the next batch and its position, without verifying its checksum.
    pub(crate) fn next(&mut self) -> Result<Option<(u32, Batch<'_>)>, ReadError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        let corrupt = |e: klamm_records::BatchError| ReadError::Corrupt {
            position,
            reason: e.to_string(),
        };
        self.fill(BATCH_OVERHEAD_BYTES)?;
        let header = BatchHeader::parse(self.buffered_bytes()).map_err(corrupt)?;
        let size = header.map(|h| h.size_bytes());
        let Some(size) = size.filter(|size| *size as u64 <= u64::from(self.end - position)) else {
            return Err(incomplete(position));
        };
        self.fill(size)?;
        self.position += size as u32;
        let start = (position - self.window_start) as usize;
        let batch = Batch::parse(self.window.get(start..).unwrap_or_default()).map_err(corrupt)?;
        match batch {
            Some(batch) => Ok(Some((position, batch))),
            None => Err(incomplete(position)),
        }
    }

    fn buffered_bytes(&self) -> &[u8] {
        let start = (self.position - self.window_start) as usize;
        self.window.get(start..).unwrap_or_default()
    }

    /// Fills the window with `needed` bytes from the current position, or with all remaining bytes if there are fewer.
    fn fill(&mut self, needed: usize) -> Result<(), ReadError> {
        let remaining = (self.end - self.position) as usize;
        if self.buffered_bytes().len() >= needed.min(remaining) {
            return Ok(());
        }
        let wanted = (self.read_ahead_end.saturating_sub(self.position) as usize).min(BATCH_WINDOW_BYTES);
        let len = needed.max(wanted).min(remaining);
        let kept = self.buffered_bytes().len();
        let kept_start = self.window.len() - kept;
        self.window.copy_within(kept_start.., 0);
        self.window.resize(len, 0);
        self.window_start = self.position;
        let space = self.window.get_mut(kept..).unwrap_or_default();
        match read_fully(self.file, space, self.position + kept as u32) {
            Err(ReadError::Corrupt { .. }) => Err(incomplete(self.position)),
            read => read,
        }
    }
}

fn read_fully(file: &dyn File, buf: &mut [u8], position: u32) -> Result<(), ReadError> {
    match file.read_exact_at(buf, u64::from(position)) {
        // The file has shrunk since its length was read. Report an incomplete batch rather than a disk failure.
        Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => Err(incomplete(position)),
        result => result.map_err(ReadError::Disk),
    }
}

fn incomplete(position: u32) -> ReadError {
    ReadError::Corrupt {
        position,
        reason: "incomplete batch".to_owned(),
    }
}

/// The size of the buffer for reading headers. One read of this size returns the headers of several small batches.
pub(crate) const HEADER_WINDOW_BYTES: usize = 2048;
const BATCH_WINDOW_BYTES: usize = 256 * 1024;
