//! The requests that make up an observation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::{ClientError, LoadQuery, Reassignment};
use klamm_config::keys::topic;
use klamm_io::time;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use klamm_protocol::messages::list_partition_reassignments_request::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsTopics,
};
use klamm_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_types::{ErrorCode, TopicName, TopicPartition};

use super::Selection;
use crate::cluster::{CONTROLLER_TIMEOUT_MS, Cluster, no_error};
use crate::configs;
use crate::throttle::ThrottledReplicas;

/// The configs of a topic that the balancer needs.
pub(super) struct TopicConfigs {
    pub(super) min_isr: usize,
    pub(super) throttled: ThrottledReplicas,
}

pub(crate) async fn list_reassignments(
    cluster: &Cluster,
    selection: Selection<'_>,
) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
    let topic = |(name, partition_indexes): (&TopicName, Vec<i32>)| ListPartitionReassignmentsTopics {
        name: name.to_string(),
        partition_indexes,
        ..Default::default()
    };
    let request = ListPartitionReassignmentsRequest {
        timeout_ms: CONTROLLER_TIMEOUT_MS,
        topics: selection.map(|partitions| TopicPartition::by_topic(partitions).into_iter().map(topic).collect()),
        ..Default::default()
    };
    let response = cluster
        .send_any(&request, |response| {
            (response.error_code, response.error_message.as_deref())
        })
        .await?;
    let mut reassignments = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let reassignment = Reassignment {
                replicas: partition.replicas,
                adding: partition.adding_replicas,
                removing: partition.removing_replicas,
            };
            reassignments.insert(
                TopicPartition::new(&topic.name, partition.partition_index),
                reassignment,
            );
        }
    }
    Ok(reassignments)
}

/// Returns the metadata of the selected topics that exist.
pub(super) async fn describe_topics(
    cluster: &Cluster,
    selection: Selection<'_>,
) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let names = selection.map(|partitions| partitions.iter().map(|partition| partition.topic.as_str()).collect());
    let mut topics = fetch_metadata(cluster, names).await?;
    topics.retain(|topic| topic.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0);
    for topic in topics.iter().filter(|topic| topic.error_code != 0) {
        configs::check(
            topic.error_code,
            &None,
            &format!("describe topic {}", topic.name.as_deref().unwrap_or_default()),
        )?;
    }
    Ok(topics)
}

async fn fetch_metadata(
    cluster: &Cluster,
    names: Option<BTreeSet<&str>>,
) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let topic = |name: &str| MetadataRequestTopic {
        name: Some(name.to_owned()),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: names.map(|names| names.into_iter().map(topic).collect()),
        allow_auto_topic_creation: false,
        ..Default::default()
    };
    Ok(cluster.send_any(&request, no_error).await?.topics)
}

pub(super) async fn describe_topic_configs(
    cluster: &Cluster,
    names: &[&str],
) -> Result<BTreeMap<TopicName, TopicConfigs>, ClientError> {
    let [leaders, followers] = ThrottledReplicas::KEYS;
    let keys = [topic::MIN_INSYNC_REPLICAS.name(), leaders, followers];
    let results = configs::read_topics(cluster, names, &keys).await?;
    let topics = results.iter().map(|result| {
        let [min_isr, leaders, followers] = keys.map(|key| {
            let entry = result.configs.iter().find(|entry| entry.name == key);
            entry.and_then(|entry| entry.value.as_deref()).unwrap_or_default()
        });
        let configs = TopicConfigs {
            min_isr: min_isr.trim().parse().unwrap_or(1),
            throttled: ThrottledReplicas::parse([leaders, followers]),
        };
        (TopicName::new(&result.resource_name), configs)
    });
    Ok(topics.collect())
}

/// Describes a broker's log directories, and returns the response with its round-trip time.
pub(super) async fn describe_log_dirs(
    cluster: &Cluster,
    broker: i32,
    selection: Selection<'_>,
    query: LoadQuery,
) -> Result<(DescribeLogDirsResponse, Duration), ClientError> {
    let topic = |(name, partitions): (&TopicName, Vec<i32>)| DescribableLogDirTopic {
        topic: name.to_string(),
        partitions,
        ..Default::default()
    };
    let request = DescribeLogDirsRequest {
        topics: selection.map(|partitions| TopicPartition::by_topic(partitions).into_iter().map(topic).collect()),
        unknown_tagged_fields: vec![query.to_tagged_field()],
    };
    let (sent_at, timeout) = (
        cluster.now(),
        if selection.is_some() {
            PARTIAL_TIMEOUT
        } else {
            FULL_TIMEOUT
        },
    );
    let response = time::timeout(timeout, cluster.send(broker, &request)).await;
    let response = response.map_err(|_| ClientError::RequestTimeout {
        api: ApiKey::DescribeLogDirs,
    })??;
    configs::check(
        response.error_code,
        &None,
        &format!("describe the log directories of broker {broker}"),
    )?;
    Ok((response, cluster.now().since(sent_at)))
}

/// The times after which a broker counts as unreachable.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(10);
const FULL_TIMEOUT: Duration = Duration::from_secs(60);
