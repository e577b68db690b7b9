//! The settings of Kafka 3.x that Kafka 4.0 removed or changed (KIP-724, KIP-937, KIP-1030).
//!
//! The old timestamp limits stay in effect below `metadata.version` 4.0, so that all brokers of a mixed cluster accept the
//! same records.

use crate::node::NodeConfig;
use crate::topic::Overrides;

/// The topic key that sets both timestamp limits in Kafka 3.x.
pub const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
/// The broker synonym of [`TIMESTAMP_DIFFERENCE`].
pub const LOG_TIMESTAMP_DIFFERENCE: &str = "log.message.timestamp.difference.max.ms";

/// Rewrites configs of Kafka 3.x so that Kafka 4.x accepts them. `prefix` is `log.` for a broker and empty for a topic.
/// Returns each setting that was dropped or replaced, with the reason.
pub fn upgrade_configs(configs: &mut Overrides, prefix: &str) -> Vec<(String, &'static str)> {
    let mut changes = Vec::new();
    for (name, value) in configs.clone() {
        let reason = match name.strip_prefix(prefix) {
            Some("message.format.version" | "message.downconversion.enable") => {
                configs.remove(&name);
                "Kafka 4.0 removed the config"
            }
            Some(TIMESTAMP_DIFFERENCE) => {
                configs.remove(&name);
                for limit in TIMESTAMP_LIMITS {
                    configs
                        .entry(format!("{prefix}{limit}"))
                        .or_insert_with(|| value.clone());
                }
                "Kafka 4.0 removed the config, so its value is used for the unset before.max.ms and after.max.ms limits"
            }
            Some("segment.bytes")
                if value
                    .trim()
                    .parse::<i32>()
                    .is_ok_and(|bytes| (14..SEGMENT_BYTES_MIN).contains(&bytes)) =>
            {
                configs.insert(name.clone(), SEGMENT_BYTES_MIN.to_string());
                "the minimum of Kafka 4.0, 1048576, is used instead"
            }
            _ => continue,
        };
        changes.push((format!("{name}={value}"), reason));
    }
    changes
}

/// Returns the default of a broker key in Kafka 3.x, or `None` if the usual default applies.
pub(crate) fn broker_default<'a>(node: &'a NodeConfig, name: &str) -> Option<&'a str> {
    if !node.has_kafka_3_behavior() || !TIMESTAMP_LIMITS.contains(&name.strip_prefix("log.")?) {
        return None;
    }
    let difference = node.properties().get(LOG_TIMESTAMP_DIFFERENCE).map(str::trim);
    let valid = difference.filter(|text| text.parse::<i64>().is_ok_and(|limit_ms| limit_ms >= 0));
    Some(valid.unwrap_or(UNLIMITED))
}

/// Returns the topic's [`TIMESTAMP_DIFFERENCE`] if it is the default of the topic key `name`. As in Kafka 3.9, a newer key
/// of the broker takes precedence.
pub(crate) fn topic_default<'a>(overrides: &'a Overrides, node: &NodeConfig, name: &str) -> Option<&'a str> {
    if !node.has_kafka_3_behavior()
        || !TIMESTAMP_LIMITS.contains(&name)
        || node.properties().contains(&format!("log.{name}"))
    {
        return None;
    }
    overrides.get(TIMESTAMP_DIFFERENCE).map(String::as_str)
}

const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];
const UNLIMITED: &str = "9223372036854775807";
const SEGMENT_BYTES_MIN: i32 = 1 << 20;
