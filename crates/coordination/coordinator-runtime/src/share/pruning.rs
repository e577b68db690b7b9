//! Deletes records that newer snapshots have made obsolete from `__share_group_state`, which is not compacted.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_io::{TaskKind, Tasks};
use klamm_replica::ReplicaManager;
use klamm_share::Prune;
use klamm_types::{Offset, PartitionId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::SHARE_GROUP_STATE_TOPIC;
use crate::shard::{CoordinatorEpoch, Outbox};

/// Collects the offsets up to which this broker's share coordinators want their logs to be pruned.
#[derive(Debug, Default)]
pub(crate) struct PruneOutbox {
    /// The offset to prune up to, for each partition of `__share_group_state` that has a pending pruning request.
    prune_offsets: Mutex<BTreeMap<PartitionId, Offset>>,
    wakeup: Notify,
}

impl Outbox<Prune> for PruneOutbox {
    fn send(&self, from: CoordinatorEpoch, prunings: Vec<Prune>) {
        if let Some(last) = prunings.last() {
            self.prune_offsets.lock().insert(from.partition, last.before);
            self.wakeup.notify_one();
        }
    }
}

impl PruneOutbox {
    /// Starts the pruning task, which runs until `tasks` is cancelled.
    pub(crate) fn start(self: Arc<Self>, replicas: Arc<ReplicaManager>, tasks: &Tasks) {
        let scope = tasks.clone();
        tasks.spawn(TaskKind::CoordinatorShard, async move {
            loop {
                tokio::select! {
                    biased;
                    () = scope.cancelled() => return,
                    () = self.wakeup.notified() => {}
                }
                let offsets = std::mem::take(&mut *self.prune_offsets.lock());
                for (partition, before) in offsets {
                    let Some(replica) = replicas.partition_by_name(SHARE_GROUP_STATE_TOPIC, partition) else {
                        continue;
                    };
                    // Failure is harmless: if leadership has moved, the new leader's coordinator prunes the log.
                    if let Err(error) = replica.delete_records(Some(before)).result().await {
                        tracing::debug!(%partition, %before, %error, "cannot prune the share coordinator's log");
                    }
                }
            }
        });
    }
}
