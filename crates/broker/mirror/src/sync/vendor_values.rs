//! Translates the topic configs of other vendors' brokers into values that Apache Kafka accepts.

use klamm_config::Scope;

pub(super) fn translate(key: &str, value: String) -> String {
    let is_negative = value.trim().parse::<i64>().is_ok_and(|number| number < 0);
    match key {
        "retention.ms" | "retention.bytes" if is_negative => "-1".to_owned(),
        "delete.retention.ms" | "segment.ms" if is_negative => CENTURY_MS.to_string(),
        "max.compaction.lag.ms" if is_negative => i64::MAX.to_string(),
        "compression.type" if value == "none" => "uncompressed".to_owned(),
        "cleanup.policy" => value.to_ascii_lowercase(),
        _ => value,
    }
}

pub(super) fn is_valid(key: &str, value: &str) -> bool {
    Scope::Topic
        .find(key)
        .is_some_and(|definition| definition.parse(Some(value)).is_ok())
}

/// The value for "never". Kafka's cleaner adds `delete.retention.ms` to the current time, so `i64::MAX` would overflow.
const CENTURY_MS: i64 = 100 * 365 * 86_400_000;
