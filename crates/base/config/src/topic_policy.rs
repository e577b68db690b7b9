//! The built-in topic policy (`klamm.topic.policy.*`), which replaces the usual implementations of Kafka's
//! `CreateTopicPolicy` and `AlterConfigPolicy`.
//!
//! The policy checks only the properties that a request sets or changes, so a topic that is older than the policy stays
//! usable. Configuration limits apply to effective values, so a topic cannot avoid a limit by inheriting a default.

use klamm_pattern::Pattern;

use crate::definition::Key;
use crate::error::ConfigError;
use crate::keys::{self, topic};
use crate::node::NodeConfig;
use crate::topic::Overrides;
use crate::value::split_list;

/// The rules for new and changed topics. The default policy allows everything.
#[derive(Clone, Debug, Default)]
pub struct TopicPolicy {
    /// The pattern for the names of new topics, with its source text.
    name_pattern: Option<(Pattern, String)>,
    exempt_pattern: Option<Pattern>,
    /// The schema registry's topic, which is exempt because it needs one partition and compaction.
    schemas_topic: String,
    partitions: Limits,
    replication_factor: Limits,
    min_insync_replicas: Limits,
    retention_ms: Limits,
    retention_bytes: Limits,
    /// The only allowed cleanup policy, or `None` if both are allowed.
    cleanup_policy: Option<String>,
}

/// The reasons why the policy rejects a request for one topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Topic '{topic}' violates the topic policy: {}.", reasons.join("; "))]
pub struct PolicyViolation {
    topic: String,
    reasons: Vec<String>,
}

/// An inclusive range in which either end may be open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Limits {
    min: Option<i64>,
    max: Option<i64>,
}

impl TopicPolicy {
    /// Reads the policy from a node's configuration. Fails on an invalid pattern or a minimum above its maximum.
    pub fn new(config: &NodeConfig) -> Result<Self, ConfigError> {
        let limits = |min, max| Limits::new(config, min, max);
        let cleanup_policies = config.get(keys::KLAMM_TOPIC_POLICY_CLEANUP_POLICIES);
        Ok(Self {
            name_pattern: compile(config, keys::KLAMM_TOPIC_POLICY_NAME_PATTERN)?,
            exempt_pattern: compile(config, keys::KLAMM_TOPIC_POLICY_EXEMPT_PATTERN)?.map(|(pattern, _)| pattern),
            schemas_topic: config.get(keys::KLAMM_SCHEMA_REGISTRY_TOPIC),
            partitions: limits(
                keys::KLAMM_TOPIC_POLICY_PARTITIONS_MIN,
                keys::KLAMM_TOPIC_POLICY_PARTITIONS_MAX,
            )?,
            replication_factor: limits(
                keys::KLAMM_TOPIC_POLICY_REPLICATION_FACTOR_MIN,
                keys::KLAMM_TOPIC_POLICY_REPLICATION_FACTOR_MAX,
            )?,
            min_insync_replicas: limits(
                keys::KLAMM_TOPIC_POLICY_MIN_INSYNC_REPLICAS_MIN,
                keys::KLAMM_TOPIC_POLICY_MIN_INSYNC_REPLICAS_MAX,
            )?,
            retention_ms: limits(
                keys::KLAMM_TOPIC_POLICY_RETENTION_MS_MIN,
                keys::KLAMM_TOPIC_POLICY_RETENTION_MS_MAX,
            )?,
            retention_bytes: limits(
                keys::KLAMM_TOPIC_POLICY_RETENTION_BYTES_MIN,
                keys::KLAMM_TOPIC_POLICY_RETENTION_BYTES_MAX,
            )?,
            cleanup_policy: <[String; 1]>::try_from(cleanup_policies).ok().map(|[only]| only),
        })
    }

    /// Checks a new topic. `effective` returns the topic's configuration including defaults, and is called only if the
    /// policy limits configurations.
    pub fn check_new_topic(
        &self,
        name: &str,
        partitions: usize,
        replication_factor: usize,
        effective: impl FnOnce() -> Overrides,
    ) -> Result<(), PolicyViolation> {
        let mut reasons = Vec::new();
        reasons.extend(self.name_violation(name));
        reasons.extend(self.partitions.count_violation(PARTITION_COUNT, partitions));
        reasons.extend(
            self.replication_factor
                .count_violation(REPLICATION_FACTOR, replication_factor),
        );
        if self.limits_configs() {
            reasons.extend(self.config_violations(&effective(), |_| true));
        }
        self.reject_unless_exempt(name, reasons)
    }

    /// Checks the change of a topic's overrides from `existing` to `requested`. `effective` returns the resulting
    /// configuration including defaults.
    pub fn check_config_change(
        &self,
        name: &str,
        existing: &Overrides,
        requested: &Overrides,
        effective: impl FnOnce() -> Overrides,
    ) -> Result<(), PolicyViolation> {
        let is_changed = |key: &str| existing.get(key) != requested.get(key);
        if !self.limits_configs() || !LIMITED_KEYS.into_iter().any(is_changed) {
            return Ok(());
        }
        self.reject_unless_exempt(name, self.config_violations(&effective(), is_changed))
    }

    /// Checks the expansion of a topic to `partitions`. The minimum does not apply, because every expansion approaches it.
    pub fn check_expansion(&self, name: &str, partitions: usize) -> Result<(), PolicyViolation> {
        let limits = Limits {
            min: None,
            ..self.partitions
        };
        self.reject_unless_exempt(
            name,
            Vec::from_iter(limits.count_violation(PARTITION_COUNT, partitions)),
        )
    }

    /// Checks a reassignment that changes a partition's replication factor to `factor`.
    pub fn check_replication_factor(&self, name: &str, factor: usize) -> Result<(), PolicyViolation> {
        let violation = self.replication_factor.count_violation(REPLICATION_FACTOR, factor);
        self.reject_unless_exempt(name, Vec::from_iter(violation))
    }

    fn reject_unless_exempt(&self, name: &str, reasons: Vec<String>) -> Result<(), PolicyViolation> {
        let is_exempt = |pattern: &Pattern| pattern.matches(name) == Ok(true);
        let is_internal = INTERNAL_TOPICS.contains(&name) || name == self.schemas_topic;
        if reasons.is_empty() || is_internal || self.exempt_pattern.as_ref().is_some_and(is_exempt) {
            return Ok(());
        }
        Err(PolicyViolation {
            topic: name.to_owned(),
            reasons,
        })
    }

    fn name_violation(&self, name: &str) -> Option<String> {
        let (pattern, text) = self.name_pattern.as_ref()?;
        match pattern.matches(name) {
            Ok(true) => None,
            Ok(false) => Some(format!("the name does not match the pattern {text}")),
            Err(error) => Some(format!(
                "the name cannot be compared with the pattern {text}, because {error}"
            )),
        }
    }

    fn limits_configs(&self) -> bool {
        let limits = [self.min_insync_replicas, self.retention_ms, self.retention_bytes];
        self.cleanup_policy.is_some() || limits != [Limits::default(); 3]
    }

    /// Returns the violations among the `effective` values of the keys that `is_changed` selects.
    fn config_violations(&self, effective: &Overrides, is_changed: impl Fn(&str) -> bool) -> Vec<String> {
        let number = |key: &str| effective.get(key).and_then(|text| text.parse::<i64>().ok());
        let mut reasons = Vec::new();
        if let Some(value) = number(MIN_INSYNC_REPLICAS).filter(|_| is_changed(MIN_INSYNC_REPLICAS)) {
            reasons.extend(self.min_insync_replicas.violation(MIN_INSYNC_REPLICAS, Some(value)));
        }
        let policies = split_list(effective.get(CLEANUP_POLICY).map_or("", String::as_str));
        let has_policy = |name: &str| policies.iter().any(|policy| policy == name);
        if let Some(allowed) = self.cleanup_policy.as_ref().filter(|_| is_changed(CLEANUP_POLICY))
            && policies.iter().any(|policy| !policy.is_empty() && policy != allowed)
        {
            reasons.push(format!(
                "{CLEANUP_POLICY} is {}, but only {allowed} is allowed",
                policies.join(",")
            ));
        }
        // A broker ignores the retention settings of a topic that is only compacted.
        if has_policy("compact") && !has_policy("delete") {
            return reasons;
        }
        for (key, limits) in [
            (RETENTION_MS, self.retention_ms),
            (RETENTION_BYTES, self.retention_bytes),
        ] {
            if is_changed(key) || is_changed(CLEANUP_POLICY) {
                // A negative value, or an empty cleanup policy, retains records without a limit.
                let value = number(key).filter(|value| *value >= 0 && has_policy("delete"));
                reasons.extend(limits.violation(key, value));
            }
        }
        reasons
    }
}

impl Limits {
    fn new(config: &NodeConfig, min_key: Key<Option<i64>>, max_key: Key<Option<i64>>) -> Result<Self, ConfigError> {
        match (config.get(min_key), config.get(max_key)) {
            (Some(min), Some(max)) if min > max => {
                let reason = format!("Value must not exceed {}, which is {max}", max_key.name());
                Err(ConfigError::invalid(min_key.name(), &min.to_string(), &reason))
            }
            (min, max) => Ok(Self { min, max }),
        }
    }

    fn count_violation(self, subject: &str, count: usize) -> Option<String> {
        self.violation(subject, i64::try_from(count).ok())
    }

    /// Describes how `value` violates the limits, if it does. A `value` of `None` means unlimited.
    fn violation(self, subject: &str, value: Option<i64>) -> Option<String> {
        match (value, self.min, self.max) {
            (None, _, Some(max)) => Some(format!("{subject} is unlimited, but the maximum is {max}")),
            (Some(value), _, Some(max)) if value > max => {
                Some(format!("{subject} is {value}, but the maximum is {max}"))
            }
            (Some(value), Some(min), _) if value < min => {
                Some(format!("{subject} is {value}, but the minimum is {min}"))
            }
            _ => None,
        }
    }
}

/// Returns a warning if a node that is not a controller has policy keys, because only controllers enforce the policy.
pub(crate) fn warning(config: &NodeConfig) -> Option<String> {
    let mut properties = config.properties().iter();
    let has_policy = properties.any(|property| property.key.starts_with("klamm.topic.policy."));
    (has_policy && !config.is_controller())
        .then(|| "The klamm.topic.policy.* keys have no effect on a broker. Set them on every controller.".to_owned())
}

/// Compiles the pattern in `key`. An empty value counts as unset.
fn compile(config: &NodeConfig, key: Key<Option<String>>) -> Result<Option<(Pattern, String)>, ConfigError> {
    let Some(text) = config.get(key).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    match Pattern::new(&text) {
        Ok(pattern) => Ok(Some((pattern, text))),
        Err(error) => Err(ConfigError::invalid(key.name(), &text, &error.to_string())),
    }
}

/// The topics that nodes create for themselves. A policy that rejected them would disable the features that use them.
const INTERNAL_TOPICS: [&str; 7] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__remote_log_metadata",
    "__klamm_audit",
    "__klamm_mirror",
    "__CruiseControlMetrics",
];
const PARTITION_COUNT: &str = "the partition count";
const REPLICATION_FACTOR: &str = "the replication factor";
const CLEANUP_POLICY: &str = topic::CLEANUP_POLICY.name();
const MIN_INSYNC_REPLICAS: &str = topic::MIN_INSYNC_REPLICAS.name();
const RETENTION_BYTES: &str = topic::RETENTION_BYTES.name();
const RETENTION_MS: &str = topic::RETENTION_MS.name();
const LIMITED_KEYS: [&str; 4] = [CLEANUP_POLICY, MIN_INSYNC_REPLICAS, RETENTION_BYTES, RETENTION_MS];
