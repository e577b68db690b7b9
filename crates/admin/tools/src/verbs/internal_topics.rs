//! Recognizes the topics that hold the cluster's own state, so that no command changes one by mistake.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::{Client, ClientError, Target, requests, resource_type};
use klamm_config::{StateTopic, keys};
use klamm_io::time;
use klamm_types::ErrorCode;

use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::terminal::printable;

/// Fails if one of `topics` is internal. Brokers do not flag the topics of schemas, audit events, tiered storage and mirrors,
/// so the names decide.
pub(crate) async fn reject_internal(client: &Client, topics: &[&str], action: &str) -> Outcome {
    let is_known = |name: &&&str| KNOWN_TOPICS.contains(*name) || StateTopic::find(name).is_some();
    let mut found = topics.iter().find(is_known);
    if found.is_none() && !topics.is_empty() {
        let renamed = Box::pin(find_schema_topics(client)).await?;
        found = topics.iter().find(|name| renamed.iter().any(|other| other == *name));
    }
    match found {
        Some(name) => bail!(
            "The topic '{name}' holds the cluster's own state. Add --internal to {action} it. Nothing was changed."
        ),
        None => Ok(()),
    }
}

/// Returns the brokers' values of `klamm.schema.registry.topic`. One response suffices, so a stopped broker blocks no command.
async fn find_schema_topics(client: &Client) -> Result<Vec<String>, Failure> {
    let mut retry = client.retry();
    loop {
        let nodes = client.nodes().await?;
        let results = join_all(nodes.iter().map(|node| read_schema_topic(client, node.id))).await;
        if results.iter().any(Result::is_ok) {
            return Ok(results.into_iter().flatten().flatten().collect());
        }
        let error = results.into_iter().find_map(Result::err);
        if let Err(error) = retry.backoff_after(error.unwrap_or(ClientError::UnknownNode(-1))).await {
            bail!(
                "Cannot check whether the topic holds the cluster's schemas: {}. Run klamm status, or add --internal to skip the check.",
                printable(java::error_message(&error).trim_end_matches('.'))
            );
        }
    }
}

/// Returns `None` if the broker does not set the key, or hides it from this user, whose writes then depend on the ACLs alone.
async fn read_schema_topic(client: &Client, broker: i32) -> Result<Option<String>, ClientError> {
    let key = keys::KLAMM_SCHEMA_REGISTRY_TOPIC.name();
    let request = requests::describe_configs(resource_type::BROKER, &[&broker.to_string()], Some(&[key]));
    let response = time::timeout(BROKER_TIMEOUT, client.send_once(Target::Node(broker), &request)).await;
    let response = response.map_err(|_| ClientError::from_code(ErrorCode::REQUEST_TIMED_OUT))??;
    let mut entries = response.results.into_iter().flat_map(|result| result.configs);
    let value = entries.find(|entry| entry.name == key).and_then(|entry| entry.value);
    Ok(value.map(|name| name.trim().to_owned()))
}

const KNOWN_TOPICS: [&str; 5] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__klamm_audit",
    klamm_registry::TOPIC,
];
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);
