//! Resolves a group's configuration from its overrides and the broker's defaults, and enforces the broker's minimum and
//! maximum values.

use std::collections::{BTreeMap, BTreeSet};

use crate::classes::assignor_name;
use crate::definition::Key;
use crate::error::{ConfigError, ConfigErrors};
use crate::keys::{self, Scope, group};
use crate::node::NodeConfig;
use crate::topic::Overrides;
use crate::value::{ConfigValue, Value, java_trim, split_list};
use crate::values::ConfigValues;

/// The effective configuration of one group.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupConfig {
    values: ConfigValues,
}

/// A group key and the broker keys for its minimum and maximum.
struct Limits {
    key: Key<i32>,
    min: Option<Key<i32>>,
    max: Option<Key<i32>>,
}

impl Limits {
    fn check(&self, value: i32, node: &NodeConfig) -> Result<(), ConfigError> {
        let rule = match (self.min.map(|min| node.get(min)), self.max.map(|max| node.get(max))) {
            (Some(min), Some(max)) if value < min || value > max => format!("in the range {min} to {max} inclusive."),
            (Some(min), None) if value < min => format!("greater than or equal to {min}"),
            (None, Some(max)) if value > max => format!("less than or equal to {max}"),
            _ => return Ok(()),
        };
        Err(ConfigError::new(format!("{} must be {rule}", self.key.name())))
    }
}

const fn limits(key: Key<i32>, min: Key<i32>, max: Key<i32>) -> Limits {
    Limits {
        key,
        min: Some(min),
        max: Some(max),
    }
}

const LIMITS: &[Limits] = &[
    limits(
        group::CONSUMER_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    limits(
        group::CONSUMER_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
    ),
    limits(
        group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
    limits(
        group::SHARE_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    limits(
        group::SHARE_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
    ),
    limits(
        group::SHARE_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
    ),
    limits(
        group::SHARE_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
    ),
    limits(
        group::SHARE_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
    ),
    limits(
        group::SHARE_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
    limits(
        group::STREAMS_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    limits(
        group::STREAMS_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
    ),
    Limits {
        key: group::STREAMS_NUM_STANDBY_REPLICAS,
        min: None,
        max: Some(keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS),
    },
    Limits {
        key: group::STREAMS_NUM_WARMUP_REPLICAS,
        min: None,
        max: Some(keys::GROUP_STREAMS_MAX_WARMUP_REPLICAS),
    },
    Limits {
        key: group::STREAMS_TASK_OFFSET_INTERVAL_MS,
        min: Some(keys::GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS),
        max: None,
    },
    limits(
        group::STREAMS_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
];

/// Pairs of a session timeout and the heartbeat interval that it must exceed.
const SESSION_HEARTBEAT_PAIRS: [(Key<i32>, Key<i32>); 3] = [
    (
        group::CONSUMER_SESSION_TIMEOUT_MS,
        group::CONSUMER_HEARTBEAT_INTERVAL_MS,
    ),
    (group::SHARE_SESSION_TIMEOUT_MS, group::SHARE_HEARTBEAT_INTERVAL_MS),
    (group::STREAMS_SESSION_TIMEOUT_MS, group::STREAMS_HEARTBEAT_INTERVAL_MS),
];

/// Returns the broker key that supplies the default of a group key, or `None` if there is no such broker key. The broker
/// key is usually the group key with the prefix `group.`.
pub fn group_broker_synonym(group_key: &str) -> Option<&'static str> {
    if group_key == group::STREAMS_ASSIGNOR_NAME.name() {
        return Some(keys::GROUP_STREAMS_ASSIGNORS.name());
    }
    Scope::Broker
        .find(&format!("group.{group_key}"))
        .map(|definition| definition.name)
}

impl GroupConfig {
    /// Returns the effective configuration of a group with `overrides`. Values are clamped to the broker's current
    /// limits, which may have been narrowed since the values were set.
    pub fn resolve(overrides: &Overrides, node: &NodeConfig) -> Result<Self, ConfigErrors> {
        let mut overrides = overrides.clone();
        for limits in LIMITS {
            let Some(configured) = overrides
                .get(limits.key.name())
                .and_then(|text| text.trim().parse::<i32>().ok())
            else {
                continue;
            };
            let min = limits.min.map_or(i32::MIN, |min| node.get(min));
            let max = limits.max.map_or(i32::MAX, |max| node.get(max));
            let clamped = configured.max(min).min(max);
            overrides.insert(limits.key.name().to_owned(), clamped.to_string());
        }
        Self::parse(&overrides, node)
    }

    /// Parses the configuration without applying the limits.
    pub(crate) fn parse(overrides: &Overrides, node: &NodeConfig) -> Result<Self, ConfigErrors> {
        let defaults = broker_defaults(node);
        let values = ConfigValues::parse(Scope::Group, |definition| {
            overrides
                .get(definition.name)
                .or_else(|| defaults.get(definition.name))
                .map(String::as_str)
        })?;
        Ok(Self { values })
    }

    /// The value of a group key (`keys::group::…`).
    pub fn get<T: ConfigValue>(&self, key: Key<T>) -> T {
        self.values.get(key)
    }

    pub fn values(&self) -> &ConfigValues {
        &self.values
    }
}

fn broker_defaults(node: &NodeConfig) -> BTreeMap<&'static str, String> {
    let default_for = |name: &&'static str| {
        let value = node.values().by_name(group_broker_synonym(name)?)??;
        Some((*name, Value::to_text(value)))
    };
    let mut defaults: BTreeMap<_, _> = Scope::Group.definitions().keys().filter_map(default_for).collect();
    // The default assignor of a streams group is the first assignor in the broker's list.
    if let Some(first) = streams_assignors(node).into_iter().next() {
        defaults.insert(group::STREAMS_ASSIGNOR_NAME.name(), first);
    }
    defaults
}

/// Validates a group's overrides (GroupConfig.validate).
pub fn validate_group(overrides: &Overrides, node: &NodeConfig) -> Result<(), ConfigError> {
    if let Some(name) = overrides.keys().find(|name| Scope::Group.find(name).is_none()) {
        return Err(ConfigError::new(format!("Unknown group config name: {name}")));
    }
    let tags = group::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS.name();
    check_tags(tags, overrides.get(tags).map(String::as_str))?;
    let config = GroupConfig::parse(overrides, node).map_err(ConfigErrors::into_first)?;
    for limits in LIMITS.iter().filter(|limits| overrides.contains_key(limits.key.name())) {
        limits.check(config.get(limits.key), node)?;
    }
    let assignors = streams_assignors(node);
    if let Some(assignor) = overrides.get(group::STREAMS_ASSIGNOR_NAME.name())
        && !assignors.contains(assignor)
    {
        return Err(ConfigError::new(format!(
            "{} '{assignor}' is not a registered task assignor. Registered assignors are: [{}].",
            group::STREAMS_ASSIGNOR_NAME.name(),
            assignors.join(", ")
        )));
    }
    for (session, heartbeat) in SESSION_HEARTBEAT_PAIRS {
        if config.get(session) <= config.get(heartbeat) {
            let message = format!("{} must be greater than {}", session.name(), heartbeat.name());
            return Err(ConfigError::new(message));
        }
    }
    let dlq_topic = group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME;
    if config.get(dlq_topic).starts_with("__") {
        let message = format!("{}: DLQ topic name must not start with '__'", dlq_topic.name());
        return Err(ConfigError::new(message));
    }
    Ok(())
}

fn streams_assignors(node: &NodeConfig) -> Vec<String> {
    let configured = node.get(keys::GROUP_STREAMS_ASSIGNORS);
    configured
        .iter()
        .map(|assignor| assignor_name(assignor).to_owned())
        .collect()
}

/// Checks the unparsed value of a key that lists rack-aware tags, because parsing removes duplicates.
pub(crate) fn check_tags(name: &str, text: Option<&str>) -> Result<(), ConfigError> {
    let tags = split_list(text.map_or("", java_trim));
    if tags.iter().collect::<BTreeSet<_>>().len() < tags.len() {
        return Err(ConfigError::new(format!("{name} must not contain duplicate tag keys.")));
    }
    Ok(())
}
