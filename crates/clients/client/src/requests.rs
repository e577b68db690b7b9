//! Builds requests and reads responses, for [`Admin`](crate::Admin) and for callers that route requests by themselves.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use klamm_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use klamm_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use klamm_protocol::messages::elect_leaders_request::TopicPartitions;
use klamm_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use klamm_protocol::messages::metadata_request::MetadataRequestTopic;
use klamm_protocol::messages::{
    AlterPartitionReassignmentsResponse, AlterReplicaLogDirsRequest, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, MetadataRequest,
};
use klamm_types::TopicPartition;

use crate::{ClientError, Reassignment};

/// Requests the metadata of the named topics, or of all topics if `names` is `None`.
pub fn metadata(names: Option<impl IntoIterator<Item = impl AsRef<str>>>, creates_topics: bool) -> MetadataRequest {
    let topic = |name: &str| MetadataRequestTopic {
        name: Some(name.to_owned()),
        ..Default::default()
    };
    MetadataRequest {
        topics: names.map(|names| names.into_iter().map(|name| topic(name.as_ref())).collect()),
        allow_auto_topic_creation: creates_topics,
        ..Default::default()
    }
}

/// Requests offsets in one topic, including those of uncommitted transactions.
pub fn list_offsets(replica_id: i32, topic: &str, partitions: Vec<ListOffsetsPartition>) -> ListOffsetsRequest {
    ListOffsetsRequest {
        replica_id,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Returns a partition of a ListOffsets request, without a leader epoch to check.
pub fn offset_query(partition_index: i32, timestamp: i64) -> ListOffsetsPartition {
    ListOffsetsPartition {
        partition_index,
        timestamp,
        ..Default::default()
    }
}

/// Requests `keys` of the named resources, or all their keys if it is `None`.
pub fn describe_configs(resource_type: i8, names: &[&str], keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let resources = names.iter().map(|name| DescribeConfigsResource {
        resource_type,
        resource_name: (*name).to_owned(),
        configuration_keys: keys.map(|keys| keys.iter().map(|key| (*key).to_owned()).collect()),
        ..Default::default()
    });
    DescribeConfigsRequest {
        resources: resources.collect(),
        ..Default::default()
    }
}

/// Sets a key, or deletes it if `value` is `None`.
pub fn config_change(key: &str, value: Option<&str>) -> AlterableConfig {
    AlterableConfig {
        name: key.to_owned(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(str::to_owned),
        ..Default::default()
    }
}

pub fn alter_configs(
    resource_type: i8,
    resources: Vec<(String, Vec<AlterableConfig>)>,
) -> IncrementalAlterConfigsRequest {
    let resources = resources
        .into_iter()
        .map(|(resource_name, configs)| AlterConfigsResource {
            resource_type,
            resource_name,
            configs,
            ..Default::default()
        });
    IncrementalAlterConfigsRequest {
        resources: resources.collect(),
        ..Default::default()
    }
}

/// Requests the reassignments of `partitions`, or of all partitions if it is `None`.
pub fn list_reassignments(
    partitions: Option<&BTreeSet<TopicPartition>>,
    timeout_ms: i32,
) -> ListPartitionReassignmentsRequest {
    let topic = |name, partition_indexes| ListPartitionReassignmentsTopics {
        name,
        partition_indexes,
        ..Default::default()
    };
    ListPartitionReassignmentsRequest {
        timeout_ms,
        topics: partitions.map(|partitions| by_topic(partitions, topic)),
        ..Default::default()
    }
}

pub fn read_reassignments(response: ListPartitionReassignmentsResponse) -> BTreeMap<TopicPartition, Reassignment> {
    let reassignments = response.topics.into_iter().flat_map(|topic| {
        let name = topic.name;
        topic.partitions.into_iter().map(move |partition| {
            let reassignment = Reassignment {
                replicas: partition.replicas,
                adding: partition.adding_replicas,
                removing: partition.removing_replicas,
            };
            (TopicPartition::new(&name, partition.partition_index), reassignment)
        })
    });
    reassignments.collect()
}

/// Groups target replicas by topic. A target of `None` cancels the partition's reassignment.
pub fn reassignable_topics(targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>) -> Vec<ReassignableTopic> {
    let mut topics: Vec<ReassignableTopic> = Vec::new();
    for (partition, replicas) in targets {
        if topics.last().is_none_or(|topic| topic.name != partition.topic.as_str()) {
            topics.push(ReassignableTopic {
                name: partition.topic.to_string(),
                ..Default::default()
            });
        }
        let Some(topic) = topics.last_mut() else { continue };
        topic.partitions.push(ReassignablePartition {
            partition_index: partition.partition.0,
            replicas: replicas.clone(),
            ..Default::default()
        });
    }
    topics
}

pub fn read_rejections(response: AlterPartitionReassignmentsResponse) -> BTreeMap<TopicPartition, ClientError> {
    let mut errors = BTreeMap::new();
    for topic in response.responses {
        for partition in topic.partitions {
            let message = partition.error_message.as_deref();
            if let Err(error) = ClientError::check(partition.error_code, message) {
                errors.insert(TopicPartition::new(&topic.name, partition.partition_index), error);
            }
        }
    }
    errors
}

/// Requests that one broker stores the partitions in the log directories by which they are grouped.
pub fn alter_log_dirs(targets: &BTreeMap<&str, Vec<&TopicPartition>>) -> AlterReplicaLogDirsRequest {
    let topic = |name, partitions| AlterReplicaLogDirTopic {
        name,
        partitions,
        ..Default::default()
    };
    let directory = |(path, partitions): (&&str, &Vec<&TopicPartition>)| AlterReplicaLogDir {
        path: (*path).to_owned(),
        topics: by_topic(partitions.iter().copied(), topic),
        ..Default::default()
    };
    AlterReplicaLogDirsRequest {
        dirs: targets.iter().map(directory).collect(),
        ..Default::default()
    }
}

pub fn log_dir_topics<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Vec<DescribableLogDirTopic> {
    by_topic(partitions, |topic, partitions| DescribableLogDirTopic {
        topic,
        partitions,
        ..Default::default()
    })
}

pub fn election_topics<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Vec<TopicPartitions> {
    by_topic(partitions, |topic, partitions| TopicPartitions {
        topic,
        partitions,
        ..Default::default()
    })
}

/// Splits changes into requests that stay below the controller's limit on the metadata records of one request.
pub fn controller_batches<T>(mut changes: &[T], count_records: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut records = 0;
        let fitting = changes.iter().take_while(|change| {
            records += count_records(change);
            records <= RECORDS_PER_REQUEST_MAX
        });
        let (batch, rest) = changes.split_at(fitting.count().max(1));
        batches.push(batch);
        changes = rest;
    }
    batches
}

/// Groups partition IDs by topic, and builds one request entry for each topic.
fn by_topic<'a, E>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    entry: impl Fn(String, Vec<i32>) -> E,
) -> Vec<E> {
    let topics = TopicPartition::by_topic(partitions).into_iter();
    topics
        .map(|(topic, partitions)| entry(topic.to_string(), partitions))
        .collect()
}

/// The controller writes at most 10,000 records for one request. Smaller requests also delay other clients less.
const RECORDS_PER_REQUEST_MAX: usize = 2_500;
/// The number of partitions to create in one topic per request. A larger topic grows in steps.
pub const PARTITIONS_PER_REQUEST_MAX: i32 = 2_000;

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
