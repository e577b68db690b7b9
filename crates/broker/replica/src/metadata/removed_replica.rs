//! A replica that the metadata has removed from this broker, until its logs are deleted.

use std::sync::Arc;

use klamm_io::Io;
use klamm_log::PartitionLog;
use klamm_types::TopicPartition;

use crate::directories::directory_removal::DeletionReason;
use crate::directories::move_table::Move;
use crate::maintenance::LogDeleter;
use crate::partition::{Partition, PendingWrite};

#[derive(Debug)]
pub(crate) struct RemovedReplica {
    name: TopicPartition,
    /// The log, once its running write has finished, unless it is offline.
    log: PendingWrite<Option<Box<PartitionLog>>>,
    /// The replica's move to another log directory, which has ended.
    moving: Option<Arc<Move>>,
    /// `None` if the logs must stay on disk, because the replica is assigned to this broker again.
    reason: Option<DeletionReason>,
}

impl RemovedReplica {
    /// Ends the role of `partition`, without waiting for its disk.
    pub(crate) fn new(partition: &Arc<Partition>, moving: Option<Arc<Move>>, reason: Option<DeletionReason>) -> Self {
        Self {
            name: partition.name().clone(),
            log: partition.resign(),
            moving,
            reason,
        }
    }

    pub(crate) fn name(&self) -> &TopicPartition {
        &self.name
    }

    /// Deletes the logs of `replicas`. Logs that wait for a disk come last, so that they do not delay those on other disks.
    pub(crate) async fn delete_logs(replicas: Vec<Self>, deleter: &Arc<LogDeleter>, io: &Io) {
        let (idle, busy): (Vec<_>, Vec<_>) = replicas
            .into_iter()
            .partition(|replica| !replica.log.is_queued() && replica.moving.is_none());
        for replicas in [idle, busy] {
            let mut logs = Vec::new();
            for replica in replicas {
                logs.extend(replica.take_logs(io).await);
            }
            deleter.delete_logs_async(logs).await;
        }
    }

    async fn take_logs(self, io: &Io) -> Vec<(PartitionLog, DeletionReason)> {
        let mut logs: Vec<_> = self.log.result().await.into_iter().flatten().map(|log| *log).collect();
        if let Some(moving) = self.moving {
            logs.extend(
                io.disk_threads
                    .run_blocking(move |blocking| moving.take_logs(blocking))
                    .await,
            );
        }
        logs.into_iter()
            .filter_map(|log| Some((log, self.reason.clone()?)))
            .collect()
    }
}
