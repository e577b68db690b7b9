//! The queues through which partitions request disk work from the flusher.

use std::sync::Arc;

use klamm_types::{PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Partition;

/// Identifies a partition by its topic ID and index.
type PartitionKey = (Uuid, PartitionId);

/// The partitions that need a flush or a checkpoint of their log start offset.
#[derive(Debug, Default)]
pub(crate) struct FlushQueue {
    /// Partitions that need a flush, each listed once.
    pub(crate) flushes: PartitionQueue,
    /// Partitions whose flush waits for a free file descriptor.
    postponed: Mutex<Vec<PartitionKey>>,
    /// Followers that must report their log start offset to their leader.
    log_start_reports: Mutex<Vec<Arc<Partition>>>,
    /// Signaled when a new log start offset must be checkpointed or reported.
    has_log_start_work: Notify,
}

/// A list of partitions. Adding a partition wakes the task that processes the list.
#[derive(Debug, Default)]
pub(crate) struct PartitionQueue {
    partitions: Mutex<Vec<PartitionKey>>,
    has_partitions: Notify,
}

impl PartitionQueue {
    pub(crate) fn push(&self, topic_id: Uuid, partition: PartitionId) {
        self.partitions.lock().push((topic_id, partition));
        self.has_partitions.notify_one();
    }

    /// Waits until a partition has been added since the last call.
    pub(crate) async fn wait(&self) {
        self.has_partitions.notified().await;
    }

    pub(crate) fn take(&self) -> Vec<PartitionKey> {
        std::mem::take(&mut *self.partitions.lock())
    }
}

impl FlushQueue {
    /// Requests an immediate checkpoint of the log start offsets. A leader waits for that checkpoint before it confirms a
    /// deletion of records.
    ///
    /// Release the partition's lock first. The partition joins the work queue only then, and a flusher that runs earlier
    /// would miss it.
    pub(crate) fn request_log_start_checkpoint(&self) {
        self.has_log_start_work.notify_one();
    }

    /// Queues followers to report their checkpointed log start offsets to their leaders.
    pub(crate) fn queue_log_start_reports(&self, mut followers: Vec<Arc<Partition>>) {
        if !followers.is_empty() {
            self.log_start_reports.lock().append(&mut followers);
            self.has_log_start_work.notify_one();
        }
    }

    /// Waits until a log start offset must be checkpointed or reported.
    pub(crate) async fn wait_for_log_start_work(&self) {
        self.has_log_start_work.notified().await;
    }

    pub(crate) fn take_log_start_reports(&self) -> Vec<Arc<Partition>> {
        std::mem::take(&mut *self.log_start_reports.lock())
    }

    /// Defers a partition's flush until [`Self::resume_postponed`].
    pub(crate) fn postpone(&self, topic_id: Uuid, partition: PartitionId) {
        self.postponed.lock().push((topic_id, partition));
    }

    pub(crate) fn resume_postponed(&self) {
        let postponed = std::mem::take(&mut *self.postponed.lock());
        if !postponed.is_empty() {
            self.flushes.partitions.lock().extend(postponed);
            self.flushes.has_partitions.notify_one();
        }
    }
}
