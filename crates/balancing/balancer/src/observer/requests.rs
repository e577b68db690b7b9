//! The requests that make up an observation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_channels::{BrokerQuery, BrokerQueryResponse, Cluster, check_action, no_error};
use klamm_client::{ClientError, Reassignment, read_software_version, requests, software_version_request};
use klamm_config::keys::topic;
use klamm_io::time;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::DescribeLogDirsRequest;
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_types::{ErrorCode, TopicName, TopicPartition};

use super::Selection;
use crate::CONTROLLER_TIMEOUT_MS;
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
    let request = requests::list_reassignments(selection, CONTROLLER_TIMEOUT_MS);
    let response = cluster
        .send_any(&request, |response| {
            (response.error_code, response.error_message.as_deref())
        })
        .await?;
    Ok(requests::read_reassignments(response))
}

/// Returns the metadata of the selected topics that exist.
pub(super) async fn describe_topics(
    cluster: &Cluster,
    selection: Selection<'_>,
) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let names: Option<BTreeSet<&str>> =
        selection.map(|partitions| partitions.iter().map(|partition| partition.topic.as_str()).collect());
    let request = requests::metadata(names, false);
    let mut topics = cluster.send_any(&request, no_error).await?.topics;
    topics.retain(|topic| topic.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0);
    for topic in topics.iter().filter(|topic| topic.error_code != 0) {
        check_action(
            topic.error_code,
            &None,
            &format!("describe topic {}", topic.name.as_deref().unwrap_or_default()),
        )?;
    }
    Ok(topics)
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

/// Describes a broker's log directories and its load, and returns the response with its round-trip time.
pub(super) async fn describe_log_dirs(
    cluster: &Cluster,
    broker: i32,
    selection: Selection<'_>,
    includes_traffic: bool,
) -> Result<(BrokerQueryResponse, Duration), ClientError> {
    let request = DescribeLogDirsRequest {
        topics: selection.map(requests::log_dir_topics),
        ..BrokerQuery::Load { includes_traffic }.to_request()
    };
    let sent_at = cluster.now();
    let timeout = if selection.is_some() {
        PARTIAL_TIMEOUT
    } else {
        FULL_TIMEOUT
    };
    let response = time::timeout(timeout, cluster.send(broker, &request)).await;
    let response = response.map_err(|_| ClientError::RequestTimeout {
        api: ApiKey::DescribeLogDirs,
    })??;
    check_action(
        response.error_code,
        &None,
        &format!("describe the log directories of broker {broker}"),
    )?;
    let round_trip = cluster.now().since(sent_at);
    Ok((BrokerQueryResponse::from_response(response)?, round_trip))
}

/// Returns whether a broker responds and runs any release of Klamm.
pub(crate) async fn is_klamm_broker(cluster: &Cluster, broker: i32) -> bool {
    let response = time::timeout(PARTIAL_TIMEOUT, cluster.send(broker, &software_version_request())).await;
    matches!(response, Ok(Ok(response)) if read_software_version(&response).is_some())
}

/// The times after which a broker counts as unreachable.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(10);
const FULL_TIMEOUT: Duration = Duration::from_secs(60);
