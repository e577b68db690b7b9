//! Recognizes the topics that hold the cluster's own state, so that no command changes one by mistake.

use klamm_client::Client;
use klamm_config::{StateTopic, keys};
use klamm_types::ErrorCode;

use crate::failure::{Failure, Outcome, bail};
use crate::terminal::printable;
use crate::{broker_configs, java};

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

/// Returns the brokers' values of `klamm.schema.registry.topic`. The writes of a user who may not read them depend on the ACLs alone.
async fn find_schema_topics(client: &Client) -> Result<Vec<String>, Failure> {
    // An unreachable cluster gets its usual message.
    client.nodes().await?;
    let key = keys::KLAMM_SCHEMA_REGISTRY_TOPIC.name();
    match broker_configs::read(client, &[key]).await {
        Ok(brokers) => Ok(Vec::from_iter(
            brokers.into_iter().filter_map(|mut broker| broker.values.remove(key)),
        )),
        Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Ok(Vec::new()),
        Err(error) => bail!(
            "Cannot check whether the topic holds the cluster's schemas: {}. Run klamm status, or add --internal to skip the check.",
            printable(java::error_message(&error).trim_end_matches('.'))
        ),
    }
}

const KNOWN_TOPICS: [&str; 5] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__klamm_audit",
    klamm_registry::TOPIC,
];
