//! Distinguishes file read errors from socket write errors when sending a file region fails.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::{error, fmt};

use crate::FileHandle;

/// The payload of the `io::Error` that a send returns if it cannot read a file. A file that is shorter than the region to
/// send counts as truncated and does not cause this error.
#[derive(Debug)]
pub struct FileReadError {
    file: FileHandle,
    source: io::Error,
}

impl FileReadError {
    /// Extracts the file read error from `error`. Returns `None` if the send failed for another reason.
    pub fn from_io_error(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns whether `file` is the file that could not be read.
    pub fn is_for_file(&self, file: &FileHandle) -> bool {
        Arc::ptr_eq(&self.file, file)
    }

    pub(super) fn wrap(file: &FileHandle, source: io::Error) -> io::Error {
        let file = file.clone();
        io::Error::new(source.kind(), Self { file, source })
    }
}

impl fmt::Display for FileReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot read a file while sending it: {}", self.source)
    }
}

impl error::Error for FileReadError {}

/// Fills `buffer` with part of a file region that is being sent.
pub(super) fn read_region(file: &FileHandle, buffer: &mut [u8], position: u64) -> io::Result<()> {
    match file.read_exact_at(buffer, position) {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(FileReadError::wrap(file, error)),
        result => result,
    }
}
