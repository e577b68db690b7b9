//! Builds a share consumer configuration from Kafka's properties. As in Java, keys that apply only to other consumers
//! are rejected, because users would assume that they take effect. Other unsupported keys are ignored.

use std::time::Duration;

use klamm_client::{AcknowledgementMode, AcquireMode, ShareConfig};
use klamm_config::Properties;

use crate::failure::{Failure, bail, failure};

pub(crate) fn from_properties(properties: &Properties) -> Result<ShareConfig, Failure> {
    let group = properties.get("group.id").unwrap_or_default();
    check_keys(properties, group)?;
    let mut config = ShareConfig::new(group);
    config.rack = properties.get("client.rack").map(str::to_owned);
    if let Some(mode) = parse_choice(properties, "share.acknowledgement.mode", ["implicit", "explicit"])? {
        config.acknowledgement = match mode {
            "explicit" => AcknowledgementMode::Explicit,
            _ => AcknowledgementMode::Implicit,
        };
    }
    if let Some(mode) = parse_choice(properties, "share.acquire.mode", ["batch_optimized", "record_limit"])? {
        config.acquire = match mode {
            "record_limit" => AcquireMode::RecordLimit,
            _ => AcquireMode::BatchOptimized,
        };
    }
    let number = |key: &str, default: i32| match properties.get(key).map(|text| text.trim().parse::<i32>()) {
        None => Ok(default),
        Some(Ok(number @ 0..)) => Ok(number),
        Some(_) => Err(failure!(
            "Invalid value for configuration {key}: Not a number of type INT"
        )),
    };
    config.bytes_min = number("fetch.min.bytes", config.bytes_min)?;
    config.bytes_max = number("fetch.max.bytes", config.bytes_max)?;
    config.records_max = number("max.poll.records", config.records_max)?;
    let wait_ms = number("fetch.max.wait.ms", 500)?;
    config.wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0));
    Ok(config)
}

fn check_keys(properties: &Properties, group: &str) -> Result<(), Failure> {
    for (key, group_key) in REJECTED_KEYS {
        let Some(value) = properties.get(key) else {
            continue;
        };
        let hint = group_key.map(|group_key| format!(" {}", group_config_hint(group, group_key, value)));
        bail!(
            "{key} cannot be set when using a share group.{}",
            hint.unwrap_or_default()
        );
    }
    Ok(())
}

pub(crate) fn group_config_hint(group: &str, key: &str, value: &str) -> String {
    format!(
        "It is set for the whole group: kafka-configs.sh --alter --entity-type groups --entity-name {group} --add-config {key}={value}"
    )
}

fn parse_choice(properties: &Properties, key: &str, known: [&'static str; 2]) -> Result<Option<&'static str>, Failure> {
    let Some(text) = properties.get(key).map(str::trim) else {
        return Ok(None);
    };
    let found = known.into_iter().find(|known| known.eq_ignore_ascii_case(text));
    found.map(Some).ok_or_else(|| {
        failure!(
            "Invalid value {text} for configuration {key}: String must be one of (case insensitive): {}",
            known.join(", ")
        )
    })
}

/// The rejected keys, each with the group config that replaces it, if any.
const REJECTED_KEYS: [(&str, Option<&str>); 10] = [
    ("auto.offset.reset", Some("share.auto.offset.reset")),
    ("isolation.level", Some("share.isolation.level")),
    ("session.timeout.ms", Some("share.session.timeout.ms")),
    ("heartbeat.interval.ms", Some("share.heartbeat.interval.ms")),
    ("enable.auto.commit", None),
    ("group.instance.id", None),
    ("group.protocol", None),
    ("group.remote.assignor", None),
    ("interceptor.classes", None),
    ("partition.assignment.strategy", None),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties;

    #[test]
    fn modes_are_parsed_ignoring_case() {
        let parse = |pairs: &str| {
            let mut properties = Properties::new();
            properties::add_pairs(&mut properties, pairs.split_whitespace());
            from_properties(&properties)
        };
        let config = parse("group.id=g share.acknowledgement.mode=EXPLICIT share.acquire.mode=record_limit").unwrap();
        assert_eq!(
            (config.group.as_str(), config.acknowledgement, config.acquire),
            ("g", AcknowledgementMode::Explicit, AcquireMode::RecordLimit)
        );
        assert_eq!(parse("").unwrap().records_max, 500);
        let error = parse("share.acquire.mode=all").unwrap_err().to_string();
        assert!(error.ends_with("batch_optimized, record_limit"), "{error}");
        assert!(parse("max.poll.records=-1").is_err());
        let error = parse("group.id=g auto.offset.reset=earliest").unwrap_err().to_string();
        assert!(
            error.ends_with("--entity-name g --add-config share.auto.offset.reset=earliest"),
            "{error}"
        );
    }
}
