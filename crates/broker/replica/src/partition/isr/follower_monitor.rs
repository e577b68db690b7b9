//! Samples the followers of this broker's partitions for self-healing, and removes the followers that it has chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_healing::{FollowerSample, LagSample, PartitionKey};
use klamm_types::NodeId;

use crate::context::BrokerContext;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Work;
use crate::partition::isr::IsrTracker;

/// Most methods lock many partitions, so call them on a disk thread.
#[derive(Clone, Debug)]
pub struct FollowerMonitor {
    pub(crate) context: Arc<BrokerContext>,
    pub(crate) table: Arc<TopicTable>,
    pub(crate) isr: Arc<IsrTracker>,
}

impl FollowerMonitor {
    /// Returns the number of partitions that a sampling visits. Takes no partition lock.
    pub fn unsettled_count(&self) -> usize {
        self.context.work.len(Work::IsrReview)
    }

    pub fn sample_lags(&self) -> Vec<LagSample> {
        let now = self.context.io.clock.monotonic();
        let partitions = self.context.work.partitions(Work::IsrReview).into_iter();
        partitions
            .filter_map(|partition| partition.sample_lag(now))
            .flatten()
            .collect()
    }

    /// Samples the partitions with uncommitted records. A working follower has fetched within `fetch_period`.
    pub fn sample_progress(&self, fetch_period: Duration) -> Vec<FollowerSample> {
        let now = self.context.io.clock.monotonic();
        let partitions = self.context.work.partitions(Work::IsrReview).into_iter();
        partitions
            .filter_map(|partition| partition.sample_followers(now, fetch_period))
            .flatten()
            .collect()
    }

    /// Returns the in-sync followers, each with whether it has fetched any partition. Visits all partitions.
    pub fn list_in_sync(&self) -> BTreeMap<NodeId, bool> {
        let mut followers = BTreeMap::new();
        for partition in self.table.all() {
            for (replica, has_fetched) in partition.list_in_sync_followers().unwrap_or_default() {
                *followers.entry(replica).or_default() |= has_fetched;
            }
        }
        followers
    }

    pub fn remove_stalled(&self, followers: &BTreeSet<NodeId>, partitions: &[PartitionKey]) {
        let hosted = partitions
            .iter()
            .filter_map(|(topic_id, index)| self.table.identified(*topic_id, *index));
        let mut shrunk = 0_usize;
        for partition in hosted {
            shrunk += usize::from(
                self.isr
                    .propose(|rules| partition.remove_stalled(followers, rules.active)),
            );
        }
        if shrunk > 0 {
            tracing::warn!(
                ?followers,
                partitions = shrunk,
                "removing followers from the ISR because they make no progress while others do; check their disks and \
                 their network path to this broker"
            );
        }
    }

    pub fn remove_excluded(&self, removals: &[(PartitionKey, NodeId)]) {
        for ((topic_id, index), follower) in removals {
            if let Some(partition) = self.table.identified(*topic_id, *index) {
                self.isr.propose(|rules| partition.remove_excluded(*follower, rules));
                // The review releases the high watermark if the follower was only about to join.
                self.isr.propose(|rules| partition.review_isr(rules));
            }
        }
    }
}
