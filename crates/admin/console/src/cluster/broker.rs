//! Queries about one broker: its replicas with their sizes and log directories.

use std::collections::BTreeMap;

use klamm_types::{NodeId, TopicPartition};

use super::Cluster;
use crate::failure::Failure;

/// The storage of one replica.
pub(crate) struct ReplicaStorage {
    pub(crate) directory: String,
    pub(crate) bytes: i64,
}

/// Returns the storage of the broker's replicas of `partitions`. A replica in a failed log directory is missing.
pub(crate) async fn replica_storage(
    cluster: &Cluster,
    broker: NodeId,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, ReplicaStorage>, Failure> {
    let partitions: Vec<&TopicPartition> = partitions.iter().collect();
    let admin = cluster.admin_for(broker);
    let mut replicas = BTreeMap::new();
    for directory in admin.describe_log_dirs(broker.0, Some(&partitions)).await? {
        for topic in &directory.topics {
            for partition in topic.partitions.iter().filter(|partition| !partition.is_future_key) {
                let storage = ReplicaStorage {
                    directory: directory.log_dir.clone(),
                    bytes: partition.partition_size,
                };
                replicas.insert(TopicPartition::new(&topic.name, partition.partition_index), storage);
            }
        }
    }
    Ok(replicas)
}
