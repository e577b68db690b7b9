//! Checks whether brokers can write to a group's dead-letter queue. Brokers archive failed records even if they cannot
//! write to the queue, so an empty queue would wrongly suggest that no record failed.
//!
//! A check that the client is not authorized to perform is treated as passed.

use klamm_client::{Admin, ClientError, Target, resource_type};
use klamm_config::keys;
use klamm_metadata::SHARE_VERSION;
use klamm_types::{ErrorCode, validate_topic_name};

use crate::failure::Failure;
use crate::group_listing;

/// Returns the name of the group's dead-letter queue topic.
pub(super) async fn queue_name(admin: &Admin, group: &str) -> Result<String, Failure> {
    let key = keys::group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name();
    let configs = admin.describe_configs(resource_type::GROUP, group, false).await?;
    let name = configs.into_iter().find(|config| config.name == key);
    if let Some(name) = name.and_then(|config| config.value).filter(|name| !name.is_empty()) {
        return Ok(name);
    }
    Err(Failure::message(match group_listing::group_type(admin, group).await {
        Ok(None) => format!("group '{group}' does not exist, and {key} is not set for it."),
        _ => format!(
            "share group '{group}' has no dead-letter queue: {key} is not set. Set it with kafka-configs.sh --alter \
             --entity-type groups."
        ),
    }))
}

/// Returns the problem that prevents brokers from writing to the queue, if any, with advice on how to fix it.
pub(super) async fn find_problem(admin: &Admin, queue: &str) -> Result<Option<String>, Failure> {
    let level = share_version(admin).await?;
    if level < SHARE_VERSION_MIN {
        return Ok(Some(format!(
            "{SHARE_VERSION} is {level}. To upgrade it, run: kafka-features.sh upgrade --feature {SHARE_VERSION}={SHARE_VERSION_MIN}"
        )));
    }
    if queue.starts_with("__") || validate_topic_name(queue).is_err() {
        return Ok(Some(format!(
            "'{queue}' is not a valid name for a dead-letter queue. Configure another topic for the group."
        )));
    }
    let broker = admin.client.nodes().await?.first().map(|node| node.id.to_string());
    let broker_configs = admin
        .describe_configs(resource_type::BROKER, &broker.unwrap_or_default(), false)
        .await;
    let broker_configs = broker_configs.unwrap_or_default();
    let topic_configs = admin.describe_configs(resource_type::TOPIC, queue, false).await;
    let is_missing =
        topic_configs.as_ref().err().and_then(ClientError::code) == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let topic_configs = topic_configs.unwrap_or_default();
    let value = |key: &str| {
        let found = topic_configs
            .iter()
            .chain(&broker_configs)
            .find(|config| config.name == key);
        found.and_then(|config| config.value.as_deref())
    };
    let prefix_key = keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX.name();
    let enable_key = keys::topic::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE.name();
    let creation_key = keys::ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE.name();
    Ok(
        if let Some(prefix) = value(prefix_key).filter(|prefix| !queue.starts_with(prefix)) {
            Some(format!(
                "the name '{queue}' does not start with '{prefix}', as required by the broker config {prefix_key}."
            ))
        } else if is_missing && value(creation_key) == Some("false") {
            Some(format!(
                "topic '{queue}' does not exist. To create it, run: kafka-topics.sh --create --topic {queue} --config \
                 {enable_key}=true"
            ))
        } else if value(enable_key) == Some("false") {
            Some(format!(
                "the topic is not enabled as a dead-letter queue. To enable it, run: kafka-configs.sh --alter --topic \
                 {queue} --add-config {enable_key}=true"
            ))
        } else if value("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
            Some(format!(
                "a compacted topic rejects dead-letter records without a key. To disable compaction, run: \
                 kafka-configs.sh --alter --topic {queue} --add-config cleanup.policy=delete"
            ))
        } else {
            None
        },
    )
}

async fn share_version(admin: &Admin) -> Result<i16, ClientError> {
    let response = admin.api_versions("describeFeatures", Target::Any).await?;
    let finalized = response
        .finalized_features
        .iter()
        .find(|feature| feature.name == SHARE_VERSION);
    Ok(finalized.map_or(0, |feature| feature.max_version_level))
}

/// The first `share.version` level that supports dead-letter queues.
const SHARE_VERSION_MIN: i16 = 2;
