//! Log errors, grouped by what they affect. `Disk` and `Failed` affect the log directory, and `Corrupt` affects the
//! partition. Most other errors affect only the request, and their text becomes the error message of the response.

use std::io;
use std::path::{Path, PathBuf};

use klamm_records::validate::ValidationError;
use klamm_types::{Offset, Uuid};

use crate::file_name::FileName;

pub type Result<T> = std::result::Result<T, LogError>;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// An I/O operation failed. The page cache may no longer match the disk, so the log directory must go offline.
    /// Never retry.
    #[error("cannot {action} {path}: {source}")]
    Disk {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The process has reached its open file limit. The operation changed nothing and can be retried later.
    #[error("no file descriptor left to {action} {path}; raise the open file limit (ulimit -n)")]
    OutOfDescriptors { action: &'static str, path: PathBuf },
    /// The disk is full. The operation changed nothing and can be retried once space is available.
    #[error("no space left to {action} {path}")]
    OutOfSpace { action: &'static str, path: PathBuf },
    /// An earlier `Disk` error stopped this log.
    #[error("the log is unavailable after an earlier failure: {0}")]
    Failed(String),
    /// The log or its partition reached a state that must be impossible. The partition goes offline, and its files are left
    /// as they are.
    #[error("invariant violated: {0}")]
    InvariantViolated(String),
    /// The evidence for a destructive step does not match the log, which is unchanged.
    #[error("refusing to {0}")]
    Unjustified(String),
    /// A file is corrupt and cannot be rebuilt from other files.
    #[error("{path} is corrupt: {reason}")]
    Corrupt { path: PathBuf, reason: String },
    #[error("offset {offset} is out of range: the log has offsets {start} to {end}")]
    OffsetOutOfRange { offset: Offset, start: Offset, end: Offset },
    /// The records failed validation.
    #[error(transparent)]
    Invalid(#[from] ValidationError),
    /// A batch received through replication fails its checksum or cannot be parsed.
    #[error("corrupt record: {0}")]
    CorruptRecord(String),
    /// The batch would not fit into a segment.
    #[error("message batch size is {size} bytes, which exceeds the maximum configured segment size of {segment_bytes}")]
    RecordBatchTooLarge { size: usize, segment_bytes: u32 },
    /// A leader sent offsets that this replica already has.
    #[error("first offset {first_offset} of the append is less than the next offset {next_offset}")]
    UnexpectedAppendOffset { first_offset: Offset, next_offset: Offset },
    /// The offsets within one append are not increasing.
    #[error("out of order offsets found in append")]
    OffsetsOutOfOrder,
    #[error("{0}")]
    OutOfOrderSequence(String),
    #[error("{0}")]
    InvalidProducerEpoch(String),
    #[error("{0}")]
    InvalidTxnState(String),
    #[error("{0}")]
    TransactionCoordinatorFenced(String),
    /// The source of the append (see `AppendOrigin`) is not allowed to write this record, or a stored record exceeds the
    /// decompression limit.
    #[error("{0}")]
    InvalidRecord(String),
    /// The directory has a different topic ID, so it belongs to another topic with the same name.
    #[error("tried to assign topic id {expected}, but the log already contains topic id {found}")]
    InconsistentTopicId { expected: Uuid, found: Uuid },
}

impl LogError {
    /// Whether the log directory must be taken offline.
    pub fn is_disk_failure(&self) -> bool {
        matches!(self, Self::Disk { .. } | Self::Failed(_))
    }

    /// Returns the file or directory on which an I/O operation failed.
    pub fn failed_path(&self) -> Option<&Path> {
        match self {
            Self::Disk { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns the base offset of the corrupt segment, or `None` for any other error.
    pub fn corrupt_segment(&self) -> Option<Offset> {
        let Self::Corrupt { path, .. } = self else { return None };
        let name = path.file_name()?.to_str()?;
        FileName::parse(name).map(|name| name.offset)
    }

    /// Whether the disk was full.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::Disk { source, .. } => klamm_io::is_out_of_space(source),
            Self::OutOfSpace { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the error is a temporary shortage of disk space or file descriptors.
    pub fn is_shortage(&self) -> bool {
        self.is_out_of_space() || matches!(self, Self::OutOfDescriptors { .. })
    }

    /// Converts a disk-full error into the retriable `OutOfSpace`, for an operation that changes nothing when it fails.
    /// Never use this for a sync, because a failed sync may drop dirty pages from the page cache.
    pub(crate) fn into_retriable(self) -> Self {
        match self {
            Self::Disk { action, path, source } if klamm_io::is_out_of_space(&source) => {
                Self::OutOfSpace { action, path }
            }
            other => other,
        }
    }

    /// Returns whether a file was not found. A search that runs without borrowing the log can race with segment deletion.
    pub fn is_missing_file(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// Adds the attempted operation and the path to an I/O error.
pub(crate) trait DiskContext<T> {
    fn disk(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T> DiskContext<T> for io::Result<T> {
    fn disk(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|source| {
            if klamm_io::is_out_of_descriptors(&source) {
                LogError::OutOfDescriptors {
                    action,
                    path: path.to_owned(),
                }
            } else {
                LogError::Disk {
                    action,
                    path: path.to_owned(),
                    source,
                }
            }
        })
    }
}
