//! Loads and unloads shards as this broker gains and loses leadership of the coordinator topic's partitions.

use std::sync::Arc;

use klamm_metadata::MetadataDelta;
use klamm_replica::{Partition, ReplicaManager};

use super::contract::ShardMachine;
use super::shards::Shards;

impl<M: ShardMachine> Shards<M> {
    /// Loads and unloads shards for the leadership changes in `delta`, which `replicas` must already have applied. Call
    /// this method for one delta at a time, in metadata order.
    pub async fn apply_elections(&self, delta: &MetadataDelta, replicas: &ReplicaManager) {
        for change in delta.changed_partitions() {
            if change.topic.name.as_str() != M::TOPIC {
                continue;
            }
            let replica = replicas.partition_by_id(change.topic.id, change.partition);
            match (change.after, replica) {
                // The local replica becomes the leader only once the broker is registered. `load_opened_partitions` loads
                // the partitions whose replica is not the leader yet.
                (Some(after), Some(partition)) if after.leader == replicas.node_id() && partition.is_leader() => {
                    self.lead(partition, after.leader_epoch).await;
                }
                _ => self.resign(change.partition).await,
            }
        }
    }

    /// Loads the coordinator partitions whose logs were not yet open when the metadata made this broker their leader.
    pub async fn load_opened_partitions(&self, opened: &[Arc<Partition>]) {
        let is_leader_of_topic =
            |partition: &&Arc<Partition>| partition.name().topic.as_str() == M::TOPIC && partition.is_leader();
        for partition in opened.iter().filter(is_leader_of_topic) {
            self.lead(partition.clone(), partition.leader_epoch()).await;
        }
    }
}
