//! The state that uploads, deletions and reads share.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use klamm_config::keys;
use klamm_io::{Backoff, Io, LogRateLimiter, NetworkThreads, TaskKind};
use klamm_log::EpochEntry;
use klamm_quorum::MetadataCache;
use klamm_remote_metadata::{EpochStart, Lineage};
use klamm_replica::{ReplicaManager, TieredReplica};
use klamm_types::{Offset, TopicIdPartition, TopicName};

use crate::error::{Result, TieringError};
use crate::lost_metadata::LostMetadata;
use crate::metadata_log::MetadataLog;
use crate::metrics::RemoteMetrics;
use crate::storage::{MountCheck, SegmentStorage};

pub(crate) struct Context {
    pub(crate) io: Io,
    pub(crate) replicas: Arc<ReplicaManager>,
    pub(crate) metadata: MetadataCache,
    pub(crate) storage: Arc<SegmentStorage>,
    pub(crate) log: Arc<MetadataLog>,
    pub(crate) lost_metadata: LostMetadata,
    pub(crate) metrics: Arc<RemoteMetrics>,
    /// The threads for requests to the store. The reference is weak, because dropping the last strong reference waits for the
    /// threads, which one of their own tasks must not do.
    pub(crate) threads: Weak<NetworkThreads>,
    pub(crate) next_thread: AtomicUsize,
    pub(crate) warnings: LogRateLimiter,
}

impl Context {
    /// Runs `task` on one of the threads for remote storage, unless the broker is stopping.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(threads) = self.threads.upgrade() {
            let index = self.next_thread.fetch_add(1, Ordering::Relaxed);
            threads.spawn(index, TaskKind::RemoteStorage, |_| task);
        }
    }

    pub(crate) fn replica(&self, partition: TopicIdPartition) -> Option<TieredReplica> {
        let replica = self.replicas.partition_by_id(partition.topic_id, partition.partition);
        replica.map(TieredReplica)
    }

    pub(crate) fn backoff(&self) -> Backoff {
        let config = self.replicas.config();
        let initial = config.duration(keys::REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS);
        Backoff::new(
            &self.io,
            initial,
            config.duration(keys::REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS),
        )
    }

    /// Implements [`klamm_replica::RemoteTier::problems`].
    pub(crate) fn problems(&self) -> Vec<String> {
        self.storage
            .outage()
            .into_iter()
            .chain(self.lost_metadata.describe())
            .collect()
    }

    /// Fails if offsets of `partition` that have no segment may have lost their metadata. A consumer must not skip them.
    pub(crate) fn check_metadata_is_complete(&self, partition: TopicIdPartition) -> Result<()> {
        if self.log.has_lost_records() || self.lost_metadata.contains(partition) {
            return Err(TieringError::MetadataLost);
        }
        Ok(())
    }

    pub(crate) fn mount_check(&self) -> MountCheck<'_> {
        MountCheck {
            storage: &self.storage,
            log: &self.log,
        }
    }

    /// Logs a failure that will be retried. A failure usually affects many partitions, so the messages are rate-limited.
    pub(crate) fn warn(&self, action: &str, topic: &TopicName, partition: TopicIdPartition, error: &TieringError) {
        let partition = format!("{topic}-{}", partition.partition);
        if !error.is_reported() && self.warnings.is_due(self.io.clock.monotonic()) {
            tracing::warn!(partition, %error, "cannot {action}; retrying");
        } else {
            tracing::debug!(partition, %error, "cannot {action}; retrying");
        }
    }
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context")
            .field("storage", &self.storage)
            .finish_non_exhaustive()
    }
}

pub(crate) fn lineage(epochs: &[EpochEntry], end_offset: Offset) -> Lineage {
    let epochs = epoch_starts(epochs);
    Lineage { epochs, end_offset }
}

pub(crate) fn epoch_starts(epochs: &[EpochEntry]) -> Vec<EpochStart> {
    let convert = |&EpochEntry { epoch, start_offset }| EpochStart { epoch, start_offset };
    epochs.iter().map(convert).collect()
}

pub(crate) fn epoch_entries(epochs: &[EpochStart]) -> Vec<EpochEntry> {
    let convert = |&EpochStart { epoch, start_offset }| EpochEntry { epoch, start_offset };
    epochs.iter().map(convert).collect()
}
