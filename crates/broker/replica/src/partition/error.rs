//! Errors of partition operations. Each maps to one error code in a response.

use klamm_log::LogError;
use klamm_types::{LeaderEpoch, Offset};

use crate::partition::remote_tier::RemoteError;

#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    /// This broker is a follower or no longer hosts the partition.
    #[error("this broker is not the leader of the partition")]
    NotLeader,
    /// The request's leader epoch is older than this broker's (KIP-320).
    #[error("leader epoch {requested} is older than the current one, {current}")]
    FencedLeaderEpoch {
        requested: LeaderEpoch,
        current: LeaderEpoch,
    },
    /// The request's leader epoch is newer than this broker's (KIP-320).
    #[error("leader epoch {requested} is newer than the current one, {current}")]
    UnknownLeaderEpoch {
        requested: LeaderEpoch,
        current: LeaderEpoch,
    },
    /// The log directory has failed, or the partition is still being recovered.
    #[error("the partition's log is offline")]
    Offline,
    /// Nothing was appended. Disk space must be freed first.
    #[error(
        "the disk is full except for its reserve (klamm.disk.reserve); delete records or reduce retention to free space"
    )]
    DiskFull,
    /// A background task, which retries by itself, must wait for the disk. A client never receives this error.
    #[error("the disk is too slow")]
    SlowDisk,
    /// Nothing was appended, because an earlier batch of the same writer is missing or another writer has appended.
    #[error("the log does not end at the expected offset {0}")]
    UnexpectedLogEnd(Offset),
    /// The append was rejected because the ISR is smaller than `min.insync.replicas`.
    #[error("the number of in-sync replicas, {in_sync}, is below min.insync.replicas {required}")]
    NotEnoughReplicas { in_sync: usize, required: usize },
    #[error("offset {requested} is outside of the range {start} to {end}")]
    OffsetOutOfRange {
        requested: Offset,
        start: Offset,
        end: Offset,
    },
    /// A new leader's high watermark has not caught up yet (KIP-207).
    #[error("the high watermark has not reached the start of the leader's epoch")]
    OffsetNotAvailable,
    /// Clients cannot delete records from a topic whose cleanup policy is compaction only.
    #[error("the topic's cleanup policy does not allow deleting records")]
    DeletionNotAllowed,
    #[error(
        "the topic is a read-only mirror of another cluster; write to the source, or make the topic writable with \
         `klamm mirror promote` or `klamm mirror failover`"
    )]
    ReadOnlyMirror,
    /// A mirror's write is based on an outdated topic state or log end offset.
    #[error("the mirror state or the log end offset of the partition has changed")]
    MirrorFenced,
    /// A follower requested an offset that is only in remote storage (KIP-405).
    #[error("the offset is only in remote storage")]
    OffsetMovedToTieredStorage { log_start_offset: Offset },
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Log(#[from] LogError),
}
