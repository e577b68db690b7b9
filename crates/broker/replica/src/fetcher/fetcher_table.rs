//! The running replica fetcher tasks and their inboxes. The `fetcher` module starts and runs the tasks. Failure handling
//! uses the table to withdraw partitions from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::paused_partitions::{PausedPartition, PausedPartitions};
use crate::partition::{FetcherKind, Partition};

/// Identifies a fetcher by its leader, its index among that leader's fetchers, and its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetcherId {
    pub(crate) leader: NodeId,
    pub(crate) number: usize,
    pub(crate) kind: FetcherKind,
}

#[derive(Debug, Default)]
pub(crate) struct FetcherTable {
    running: Mutex<BTreeMap<FetcherId, Arc<Inbox>>>,
}

/// Partitions whose state a fetcher task must check.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The partitions that were assigned a role since the task last checked its inbox.
    pub(crate) partitions: Mutex<Vec<Arc<Partition>>>,
    /// The partitions that the task must stop fetching. Adding a partition here does not interrupt the fetch in flight,
    /// because the task sends its next fetch soon anyway.
    pub(crate) left: Mutex<Vec<Arc<Partition>>>,
    pub(crate) has_partitions: Notify,
    /// Only the task changes this list.
    pub(crate) paused: PausedPartitions,
}

impl FetcherTable {
    /// Puts the partition into a fetcher's inbox. Returns the inbox if it is new, in which case the caller must start the task.
    pub(crate) fn assign(&self, id: FetcherId, partition: &Arc<Partition>) -> Option<Arc<Inbox>> {
        let mut running = self.running.lock();
        let known = running.get(&id).cloned();
        let inbox = known.clone().unwrap_or_default();
        inbox.partitions.lock().push(partition.clone());
        inbox.has_partitions.notify_one();
        if known.is_some() {
            return None;
        }
        running.insert(id, inbox.clone());
        Some(inbox)
    }

    /// Stops fetching the partition from `leader`, because the partition has another leader or its log is offline. The
    /// partition must leave the fetch session, because a leader counts each request in a session as a fetch of all the
    /// session's partitions, including idle partitions.
    pub(crate) fn remove_partition(&self, partition: &Arc<Partition>, leader: NodeId) {
        let fetcher_id = |number| FetcherId {
            leader,
            number,
            kind: FetcherKind::Regular,
        };
        let running = self.running.lock();
        // Notify all of the leader's fetchers: `num.replica.fetchers` can change, so any of them may have the partition.
        for inbox in running
            .range(fetcher_id(0)..=fetcher_id(usize::MAX))
            .map(|(_, inbox)| inbox)
        {
            inbox.left.lock().push(partition.clone());
        }
    }

    /// Unregisters an idle task. Returns `false` if new partitions have arrived for it.
    pub(crate) fn end(&self, id: FetcherId) -> bool {
        let mut running = self.running.lock();
        let is_idle = running.get(&id).is_none_or(|inbox| inbox.partitions.lock().is_empty());
        if is_idle {
            running.remove(&id);
        }
        is_idle
    }

    pub(crate) fn paused_partitions(&self) -> Vec<PausedPartition> {
        let running = self.running.lock();
        running.values().flat_map(|inbox| inbox.paused.list()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.running.lock().len()
    }
}
