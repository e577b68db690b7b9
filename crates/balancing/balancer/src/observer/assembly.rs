//! Combines the responses of an observation into a snapshot.

use std::collections::BTreeMap;

use klamm_client::Reassignment;
use klamm_planner::{
    Broker, BrokerState, Directory, DirectorySpace, FutureReplica, Partition, Replica, ReplicaChange, Snapshot,
};
use klamm_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use klamm_protocol::messages::describe_log_dirs_response::{DescribeLogDirsResult, DescribeLogDirsTopic};
use klamm_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use klamm_types::{PartitionId, TopicName, TopicPartition};

use super::Selection;
use super::requests::TopicConfigs;
use crate::journal::Journal;
use crate::saved_orders;

pub(super) struct SnapshotBuilder {
    brokers: BTreeMap<i32, Broker>,
    /// Whether a broker that is missing from the cluster's description is known to be unregistered.
    lists_fenced: bool,
    partitions: Vec<Partition>,
}

impl SnapshotBuilder {
    /// Starts a snapshot in which every unfenced broker is unreachable until its log directories are added.
    pub(super) fn new(registered: &[DescribeClusterBroker], lists_fenced: bool) -> Self {
        let brokers = registered.iter().map(|broker| Broker {
            id: broker.broker_id,
            rack: broker.rack.clone(),
            state: if broker.is_fenced {
                BrokerState::Fenced
            } else {
                BrokerState::Unreachable
            },
            ..Broker::default()
        });
        Self {
            brokers: brokers.map(|broker| (broker.id, broker)).collect(),
            lists_fenced,
            partitions: Vec::new(),
        }
    }

    /// Adds the selected partitions. A topic without configs was deleted during the observation, and is skipped.
    pub(super) fn add_topics(
        &mut self,
        topics: &[MetadataResponseTopic],
        selection: Selection<'_>,
        reassignments: &BTreeMap<TopicPartition, Reassignment>,
        configs: &BTreeMap<TopicName, TopicConfigs>,
    ) {
        for topic in topics {
            let Some((name, config)) = topic.name.as_deref().and_then(|name| configs.get_key_value(name)) else {
                continue;
            };
            for partition in &topic.partitions {
                let name = TopicPartition {
                    topic: name.clone(),
                    partition: PartitionId(partition.partition_index),
                };
                if selection.is_none_or(|selected| selected.contains(&name)) {
                    let replicas = self.assemble_replicas(partition, reassignments.get(&name));
                    self.partitions.push(Partition {
                        name,
                        leader: Some(partition.leader_id)
                            .filter(|leader| replicas.iter().any(|replica| replica.broker == *leader)),
                        replicas,
                        min_isr: config.min_isr,
                        traffic: 0,
                    });
                }
            }
        }
        self.partitions.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    }

    /// Returns a partition's replicas, and adds their unknown brokers. During a reassignment, the controller's list takes
    /// precedence over the broker's metadata, which may be older.
    fn assemble_replicas(
        &mut self,
        partition: &MetadataResponsePartition,
        reassignment: Option<&Reassignment>,
    ) -> Vec<Replica> {
        let brokers = reassignment.map_or(&partition.replica_nodes, |reassignment| &reassignment.replicas);
        let mut replicas: Vec<Replica> = Vec::with_capacity(brokers.len());
        for broker in brokers.iter().copied() {
            let is_in_sync = partition.isr_nodes.contains(&broker);
            let state = if self.lists_fenced {
                BrokerState::Unregistered
            } else {
                BrokerState::Fenced
            };
            let known = self.brokers.entry(broker).or_insert_with(|| Broker {
                id: broker,
                state,
                ..Broker::default()
            });
            // A running broker is also missing from the description if it lacks the listener that this client uses.
            if is_in_sync && partition.isr_nodes.len() > 1 && known.state == BrokerState::Unregistered {
                known.state = BrokerState::Unreachable;
            }
            if replicas.iter().any(|replica| replica.broker == broker) {
                continue;
            }
            replicas.push(Replica {
                broker,
                is_in_sync,
                is_offline: partition.offline_replicas.contains(&broker),
                change: match reassignment {
                    Some(reassignment) if reassignment.removing.contains(&broker) => ReplicaChange::Removing,
                    Some(reassignment) if reassignment.adding.contains(&broker) => ReplicaChange::Adding,
                    _ => ReplicaChange::None,
                },
                ..Replica::default()
            });
        }
        replicas
    }

    pub(super) fn add_log_dirs(&mut self, id: i32, results: &[DescribeLogDirsResult]) {
        let mut results: Vec<&DescribeLogDirsResult> = results.iter().collect();
        results.sort_by_key(|result| &result.log_dir);
        let Some(broker) = self.brokers.get_mut(&id) else {
            return;
        };
        broker.state = BrokerState::Up;
        broker.directories = results.iter().map(|result| to_directory(result)).collect();
        for (directory, result) in results.into_iter().enumerate() {
            result
                .topics
                .iter()
                .for_each(|topic| self.add_sizes(id, directory, topic));
        }
    }

    fn add_sizes(&mut self, broker: i32, directory: usize, topic: &DescribeLogDirsTopic) {
        let start = self
            .partitions
            .partition_point(|partition| partition.name.topic.as_str() < topic.name.as_str());
        let count = self.partitions[start..].partition_point(|partition| partition.name.topic.as_str() == topic.name);
        let partitions = &mut self.partitions[start..start + count];
        for reported in &topic.partitions {
            let index =
                partitions.binary_search_by_key(&reported.partition_index, |partition| partition.name.partition.0);
            let replicas = index.ok().map(|index| &mut partitions[index].replicas);
            let Some(replica) =
                replicas.and_then(|replicas| replicas.iter_mut().find(|replica| replica.broker == broker))
            else {
                continue;
            };
            let bytes = to_bytes(reported.partition_size).min(REPLICA_BYTES_MAX);
            if reported.is_future_key {
                replica.future = Some(FutureReplica { directory, bytes });
            } else {
                (replica.directory, replica.bytes) = (Some(directory), bytes);
            }
        }
    }

    pub(super) fn finish(mut self, journal: &Journal) -> Snapshot {
        for broker in self.brokers.values_mut() {
            broker.is_leaving = journal.is_leaving(broker.id, None);
            broker.is_in_maintenance = journal.in_maintenance().any(|id| id == broker.id);
            // A run lifts an obsolete cordon before it moves anything, so a plan must not count on it.
            let has_obsolete_cordon = journal.obsolete_cordons().any(|cordon| cordon == (broker.id, None));
            for directory in &mut broker.directories {
                directory.is_leaving = journal.is_leaving(broker.id, Some(&directory.path));
                directory.is_cordoned &= !has_obsolete_cordon;
            }
        }
        Snapshot {
            brokers: self.brokers.into_values().collect(),
            partitions: self.partitions,
            saved_orders: saved_orders::by_partition(journal),
        }
    }
}

fn to_directory(result: &DescribeLogDirsResult) -> Directory {
    let total = to_bytes(result.total_bytes);
    let used = total.saturating_sub(to_bytes(result.usable_bytes));
    Directory {
        path: result.log_dir.clone(),
        space: (total > 0 && result.usable_bytes >= 0).then_some(DirectorySpace { total, used }),
        is_offline: result.error_code != 0,
        is_cordoned: result.is_cordoned,
        ..Directory::default()
    }
}

/// Converts a reported size. The protocol uses a negative number for an unknown size.
fn to_bytes(reported: i64) -> u64 {
    u64::try_from(reported).unwrap_or(0)
}

/// A limit far above any real replica, which keeps the planner's sums from overflowing on an invalid response.
const REPLICA_BYTES_MAX: u64 = 1 << 46;
