//! The interface through which partitions and fetchers reach remote storage (KIP-405). `klamm-remote` implements it.
//!
//! Reads never wait. A read whose data is not cached starts a download and returns no records, and the download wakes the
//! requests that are parked on the partition. A slow store therefore delays neither other partitions nor a network thread.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use klamm_log::{AbortedTxn, EpochEntry, FileRegion, ListedOffset, RemoteState};
use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicIdPartition, TopicName};

pub trait RemoteTier: Debug + Send + Sync {
    /// Looks up records in the cache.
    fn read(self: Arc<Self>, request: &RemoteRead) -> Result<RemoteRecords, RemoteError>;

    /// Returns the state of the log at the end of the remote segment that has `offset` in `epoch`. Returns `None` until that
    /// state has been downloaded, so the caller must call again.
    fn state_after(self: Arc<Self>, query: &StateQuery) -> Option<RemoteState>;

    /// Searches remote storage by timestamp.
    fn search(self: Arc<Self>, query: TimeQuery) -> SearchFuture;

    /// Returns the recent usage of each topic that has remote segments or waits for an upload.
    fn usage(&self) -> BTreeMap<TopicName, RemoteUsage>;

    /// Describes the current problems of tiered storage on this broker, such as an outage of the store. Each is one line
    /// without secrets. Performs no I/O.
    fn problems(&self) -> Vec<String>;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteUsage {
    /// The size of all partitions in remote storage, whichever broker leads them.
    pub bytes: u64,
    /// The size of the sealed segments that this broker still has to upload.
    pub lag_bytes: u64,
    /// The longest time for which a partition has continuously had segments to upload.
    pub lag_seconds: u64,
}

pub type SearchFuture = Pin<Box<dyn Future<Output = Result<Option<ListedOffset>, RemoteError>> + Send>>;

/// A consumer's read of an offset that is only in remote storage.
#[derive(Clone, Debug)]
pub struct RemoteRead {
    pub partition: TopicIdPartition,
    pub offset: Offset,
    /// The offsets that the consumer may read.
    pub visible: Range<Offset>,
    /// The leader epochs of the log.
    pub epochs: Vec<EpochEntry>,
    /// The partition's current leader epoch.
    pub leader_epoch: LeaderEpoch,
    pub max_bytes: u32,
    pub min_one_message: bool,
    pub is_read_committed: bool,
}

#[derive(Debug)]
pub enum RemoteRecords {
    /// Complete batches, with the aborted transactions among them for a read_committed consumer.
    Found(FileRegion, Vec<AbortedTxn>),
    /// The first batch exceeds the size limit.
    TooLarge,
    /// Compaction removed all records before this offset, so the read continues there.
    ContinueAt(Offset),
    /// The records are not downloaded yet. A fetch that has no other records should wait at least this long.
    Pending { wait_ms: u32 },
    /// No remote segment has the offset.
    Missing,
}

/// A follower's request for the state at which its log can restart.
#[derive(Clone, Copy, Debug)]
pub struct StateQuery {
    pub partition: TopicIdPartition,
    /// The offset before the first one that the follower needs from its leader.
    pub offset: Offset,
    pub epoch: LeaderEpoch,
    /// The leader's log start offset.
    pub log_start_offset: Offset,
}

#[derive(Clone, Debug)]
pub struct TimeQuery {
    pub partition: TopicIdPartition,
    /// The search considers the records at or after this timestamp.
    pub timestamp: Timestamp,
    /// Whether it finds the record with the largest timestamp instead of the first record.
    pub wants_largest: bool,
    pub offsets: Range<Offset>,
    pub epochs: Vec<EpochEntry>,
}

/// The reason why remote records cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read from remote storage: {0}")]
pub struct RemoteError(pub String);

/// The broker's remote tier, which is absent if tiered storage is disabled. The reference is weak, because the remote tier
/// refers to the replica manager.
#[derive(Debug, Default)]
pub(crate) struct RemoteTierSlot(OnceLock<Weak<dyn RemoteTier>>);

impl RemoteTierSlot {
    pub(crate) fn set(&self, tier: Weak<dyn RemoteTier>) {
        assert!(self.0.set(tier).is_ok(), "the remote tier was already set");
    }

    pub(crate) fn get(&self) -> Result<Arc<dyn RemoteTier>, RemoteError> {
        let tier = self.0.get().and_then(Weak::upgrade);
        tier.ok_or_else(|| RemoteError("tiered storage is disabled on this broker".to_owned()))
    }
}
