//! Finds the config changes of `klamm topic alter` and `klamm import` that make the broker delete records.

use klamm_client::{Admin, resource_type};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use super::units;
use crate::failure::Failure;

/// Returns a sentence for each change that can delete records. A change without a value returns a config to its default.
pub(crate) async fn describe_deletions(
    admin: &Admin,
    topic: &str,
    changes: &[(String, Option<String>)],
) -> Result<Vec<String>, Failure> {
    let mut sentences = Vec::new();
    for (key, value) in changes.iter().filter(|(key, _)| KEYS.contains(&key.as_str())) {
        let entries = admin.describe_configs(resource_type::TOPIC, topic, false).await?;
        let Some(entry) = entries.iter().find(|entry| entry.name == *key) else {
            continue;
        };
        let new = match value {
            Some(value) => Some(value.clone()),
            None if entry.config_source != TOPIC_CONFIG_SOURCE => continue,
            None => Box::pin(read_default(admin, key)).await,
        };
        sentences.extend(match new {
            Some(new) => describe_change(key, entry.value.as_deref().unwrap_or_default(), &new),
            None => Some(format!(
                "This can delete records, because the default of {key} is unknown without DescribeConfigs on the cluster."
            )),
        });
    }
    Ok(sentences)
}

/// Like [`describe_deletions`], for the broker configs from which topics inherit these values.
pub(crate) async fn describe_default_deletions(admin: &Admin, changes: &[(String, Option<String>)]) -> Vec<String> {
    let mut sentences = Vec::new();
    for (name, value) in changes {
        let key = name.strip_prefix("log.").filter(|key| KEYS.contains(key));
        let Some((key, new)) = key.zip(value.as_ref()) else {
            continue;
        };
        sentences.extend(match Box::pin(read_default(admin, key)).await {
            Some(old) => describe_change(key, &old, new),
            None => Some(format!(
                "This can delete records, because the current value of {name} is unknown."
            )),
        });
    }
    sentences
}

fn describe_change(key: &str, old: &str, new: &str) -> Option<String> {
    if key == "cleanup.policy" {
        let adds_policy = new.split(',').any(|policy| !old.contains(policy.trim()));
        return adds_policy.then(|| format!("This changes {key} from {old} to {new}, which can delete records."));
    }
    let (old, new) = old.parse::<i64>().ok().zip(new.parse::<i64>().ok())?;
    (new >= 0 && (old < 0 || new < old)).then(|| {
        let [old, new] = [old, new].map(|number| units::format_value(key, number));
        format!("This reduces {key} from {old} to {new}.")
    })
}

/// Reads a default from a broker's configs, because a topic's synonyms can omit it.
async fn read_default(admin: &Admin, key: &str) -> Option<String> {
    let broker = admin.client.nodes().await.ok()?.first()?.id.to_string();
    let entries = admin
        .describe_configs(resource_type::BROKER, &broker, false)
        .await
        .ok()?;
    let value = |name: &str| find_value(&entries, &format!("log.{name}"));
    let scaled = |name: &str, ms: i64| Some(value(name)?.parse::<i64>().ok()?.saturating_mul(ms).to_string());
    match value(key) {
        None if key == "retention.ms" => scaled("retention.minutes", 60_000).or(scaled("retention.hours", 3_600_000)),
        value => value,
    }
}

fn find_value(entries: &[DescribeConfigsResourceResult], name: &str) -> Option<String> {
    entries.iter().find(|entry| entry.name == name)?.value.clone()
}

const KEYS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
/// Kafka's `ConfigSource.DYNAMIC_TOPIC_CONFIG`.
const TOPIC_CONFIG_SOURCE: i8 = 1;
