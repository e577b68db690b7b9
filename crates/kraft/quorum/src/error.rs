//! Errors of the quorum task. All of them stop the node, except a full disk and running out of file descriptors.

use std::io;
use std::path::{Path, PathBuf};

use klamm_log::LogError;
use klamm_metadata::ReplayError;
use klamm_protocol::{DecodeError, EncodeError};
use klamm_raft::{ElectionStateError, Fault, StartError};
use klamm_records::{BatchError, RecordError};
use klamm_types::{LeaderEpoch, Offset};

#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot write {}: {source}", .path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("metadata log: {0}")]
    Log(#[from] LogError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error(
        "the quorum's leader does not have this node's committed metadata: {evidence}. Either controllers that lost their \
         storage have formed a second quorum with the same cluster ID, or the quorum was recovered from an older copy. \
         This node's metadata and partitions are unchanged. To keep them, stop all controllers and use `klamm quorum \
         recover` (\"Recovering a lost controller quorum\" in the manual). To accept the leader's metadata and \
         lose every topic that it lacks, move {} out of the log directory",
        .dir.display()
    )]
    ConflictingHistory { evidence: String, dir: PathBuf },
    #[error("the recovery of {} was interrupted. Repeat `klamm quorum recover` before you start the node", .0.display())]
    UnfinishedRecovery(PathBuf),
    /// Raft requested a write of records that no Fetch response delivered. This indicates a bug.
    #[error("cannot append records to the metadata log that were never fetched")]
    NotFetched,
    #[error(
        "{}: {reason}. The file records this node's vote, so a voter must not run without it: format an empty directory \
         with a new directory id for this node (kafka-storage format), then replace the voter (kafka-metadata-quorum \
         remove-controller, then add-controller). On a node that is only a broker, or if this node is the only voter, \
         delete the file instead",
        .path.display()
    )]
    ElectionState { path: PathBuf, reason: ElectionStateError },
    #[error("{file}: {reason}")]
    Snapshot { file: String, reason: RecordsError },
    #[error("metadata log at offset {offset}: {reason}")]
    Records { offset: Offset, reason: RecordsError },
    #[error("the log starts at {start}, but the latest snapshot is {latest}")]
    SnapshotMissing { start: Offset, latest: String },
    #[error(
        "{file}: {problem}, but the log was durable below offset {durable}. A voter must not vote with an incomplete \
         log: format an empty directory with a new directory id for this node (kafka-storage format), then replace \
         the voter so that it replicates the log (kafka-metadata-quorum remove-controller, then add-controller). If \
         no majority of the voters is intact, see \"Recovering a lost controller quorum\" in the manual"
    )]
    LogCorrupt {
        file: String,
        problem: String,
        durable: Offset,
    },
    #[error(
        "{dir}: the log ends at offset {end}, but was durable below offset {durable}. If Apache Kafka has run on this \
         directory since then, it may have truncated uncommitted records that diverged from the leader without \
         updating {checkpoint}, which stores that offset: remove that file and start again. Otherwise the disk has \
         lost records, and a voter must not vote with an incomplete log: format an empty directory with a new \
         directory id for this node (kafka-storage format), then replace the voter so that it replicates the log \
         (kafka-metadata-quorum remove-controller, then add-controller)"
    )]
    LogEndsEarly {
        dir: String,
        end: Offset,
        durable: Offset,
        /// The name of the checkpoint file that stores the `durable` offset.
        checkpoint: &'static str,
    },
    #[error("cannot encode a record: {0}")]
    Encode(#[from] EncodeError),
    #[error("a metadata record cannot be applied at offset {offset}: {reason}")]
    Replay { offset: Offset, reason: String },
}

impl QuorumError {
    /// Returns whether the disk was full or the process ran out of file descriptors. The operation then changed nothing
    /// and may be retried.
    pub(crate) fn is_shortage(&self) -> bool {
        match self {
            Self::Io(error) | Self::Write { source: error, .. } => {
                klamm_io::is_out_of_space(error) || klamm_io::is_out_of_descriptors(error)
            }
            Self::Log(error) => error.is_shortage(),
            _ => false,
        }
    }

    /// Returns a `map_err` closure for a failed write to `path`.
    pub(crate) fn writing(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Write {
            path: path.to_owned(),
            source,
        }
    }
}

/// Corrupt or invalid data in the metadata log or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordsError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Message(#[from] DecodeError),
    #[error("the file ends with an incomplete batch")]
    Truncated,
    #[error("a batch of {0} bytes is too large")]
    BatchTooLarge(usize),
    #[error("a record has no value")]
    NoValue,
    #[error("the batch at offset {0} is out of order")]
    OutOfOrder(Offset),
    #[error(
        "a batch has leader epoch {0}, which is lower than the previous batch's, higher than the latest known epoch, \
         or inconsistent with the leader epoch checkpoint"
    )]
    InconsistentEpoch(LeaderEpoch),
    #[error("unsupported kraft.version {0}")]
    KRaftVersion(i16),
    #[error("a metadata record cannot be applied: {0}")]
    Replay(ReplayError),
    #[error("the snapshot header is missing")]
    NoHeader,
    #[error("the snapshot footer is missing")]
    NoFooter,
    #[error("found records after the snapshot footer")]
    AfterFooter,
}
