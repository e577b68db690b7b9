//! Lists and alters partition reassignments and the log directories of replicas.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use klamm_protocol::messages::alter_partition_reassignments_response::AlterPartitionReassignmentsResponse;
use klamm_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use klamm_protocol::messages::describe_log_dirs_response::{DescribeLogDirsResponse, DescribeLogDirsResult};
use klamm_protocol::messages::list_partition_reassignments_response::ListPartitionReassignmentsResponse;
use klamm_types::{ErrorCode, TopicPartition};

use super::{Admin, AdminTransport};
use crate::{ClientError, EndpointKind, Target, requests};

/// A replica of a partition. Replicas sort by broker, as Kafka's tools print them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    pub broker: i32,
    pub partition: TopicPartition,
}

/// An ongoing partition reassignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reassignment {
    /// All replicas, including those being added and removed.
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// A replica's log directories on its broker. Both fields are `None` if no online directory holds the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaDirectories {
    pub current: Option<String>,
    /// The directory that the replica is moving to.
    pub future: Option<String>,
}

impl std::fmt::Display for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.partition, self.broker)
    }
}

impl<T: AdminTransport> Admin<T> {
    /// Describes a broker's log directories. The response covers the given partitions, or all partitions if the list is
    /// `None`.
    pub async fn describe_log_dirs(
        &self,
        broker: i32,
        partitions: Option<&[&TopicPartition]>,
    ) -> Result<Vec<DescribeLogDirsResult>, ClientError> {
        let request = DescribeLogDirsRequest {
            topics: partitions.map(|partitions| requests::log_dir_topics(partitions.iter().copied())),
            ..Default::default()
        };
        let code = |r: &DescribeLogDirsResponse| ErrorCode(r.error_code);
        let response = self
            .call("describeLogDirs", Target::Node(broker), &request, code)
            .await?;
        ClientError::check(response.error_code, None)?;
        Ok(response.results)
    }
}

impl Admin {
    /// Returns the replicas of all partitions of `topics`, preferred leader first. Nonexistent topics are omitted.
    pub async fn replicas(&self, topics: &BTreeSet<&str>) -> Result<BTreeMap<TopicPartition, Vec<i32>>, ClientError> {
        let names: Vec<String> = topics.iter().map(|&name| name.to_owned()).collect();
        let mut replicas = BTreeMap::new();
        for topic in self.client.metadata(Some(&names)).await?.topics {
            if topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0 {
                continue;
            }
            ClientError::check(topic.error_code, None)?;
            let name = topic.name.unwrap_or_default();
            for partition in topic.partitions {
                replicas.insert(
                    TopicPartition::new(&name, partition.partition_index),
                    partition.replica_nodes,
                );
            }
        }
        Ok(replicas)
    }

    /// Lists the ongoing reassignments of the given partitions, or of all partitions if the list is `None`.
    pub async fn reassignments(
        &self,
        partitions: Option<&BTreeSet<TopicPartition>>,
    ) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
        let request = requests::list_reassignments(partitions, self.timeout_ms);
        let code = |r: &ListPartitionReassignmentsResponse| ErrorCode(r.error_code);
        let response = self
            .call("listPartitionReassignments", Target::Controller, &request, code)
            .await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        Ok(requests::read_reassignments(response))
    }

    /// Starts a reassignment for each partition that has target replicas, and cancels the reassignment of each partition
    /// whose target is `None`. Returns the errors of the rejected partitions.
    pub async fn alter_reassignments(
        &self,
        targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
        allow_replication_factor_change: bool,
    ) -> Result<BTreeMap<TopicPartition, ClientError>, ClientError> {
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms,
            allow_replication_factor_change,
            topics: requests::reassignable_topics(targets),
            ..Default::default()
        };
        let code = |r: &AlterPartitionReassignmentsResponse| ErrorCode(r.error_code);
        let response = self
            .call("alterPartitionReassignments", Target::Controller, &request, code)
            .await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        Ok(requests::read_rejections(response))
    }

    /// Returns the log directories of replicas. The result has an entry for each given replica.
    pub async fn replica_directories(
        &self,
        replicas: impl Iterator<Item = &Replica>,
    ) -> Result<BTreeMap<Replica, ReplicaDirectories>, ClientError> {
        let mut by_broker: BTreeMap<i32, Vec<&TopicPartition>> = BTreeMap::new();
        for replica in replicas {
            by_broker.entry(replica.broker).or_default().push(&replica.partition);
        }
        if !by_broker.is_empty() && self.client.config().kind == EndpointKind::Controllers {
            return Err(ClientError::Code {
                code: ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
                message: Some(BROKERS_ONLY.to_owned()),
            });
        }
        let mut directories = BTreeMap::new();
        for (broker, partitions) in by_broker {
            let replica = |partition: TopicPartition| Replica { broker, partition };
            for partition in &partitions {
                directories.insert(replica((*partition).clone()), ReplicaDirectories::default());
            }
            for directory in self.describe_log_dirs(broker, Some(&partitions)).await? {
                for topic in directory.topics {
                    for partition in topic.partitions {
                        let tp = TopicPartition::new(&topic.name, partition.partition_index);
                        let entry = directories.entry(replica(tp)).or_default();
                        let path = if partition.is_future_key {
                            &mut entry.future
                        } else {
                            &mut entry.current
                        };
                        *path = Some(directory.log_dir.clone());
                    }
                }
            }
        }
        Ok(directories)
    }

    /// Moves replicas of one broker to other log directories, and returns the outcome for each.
    pub async fn alter_replica_log_dirs(
        &self,
        broker: i32,
        targets: &BTreeMap<&str, Vec<&TopicPartition>>,
    ) -> Result<BTreeMap<Replica, Result<(), ClientError>>, ClientError> {
        let request = requests::alter_log_dirs(targets);
        let response = self
            .call("alterReplicaLogDirs", Target::Node(broker), &request, |_| {
                ErrorCode::NONE
            })
            .await?;
        let mut outcomes = BTreeMap::new();
        for topic in response.results {
            for partition in topic.partitions {
                let replica = Replica {
                    broker,
                    partition: TopicPartition::new(&topic.topic_name, partition.partition_index),
                };
                outcomes.insert(replica, ClientError::check(partition.error_code, None));
            }
        }
        Ok(outcomes)
    }
}

const BROKERS_ONLY: &str =
    "This Admin API is not yet supported when communicating directly with the controller quorum.";
