//! A topic's settings for validating produced records against the schema registry.
//!
//! Apache Kafka does not have these keys, so they are internal: only a topic that sets one describes it.

use crate::definition::Key;
use crate::error::ConfigError;
use crate::keys::topic as keys;
use crate::node::NodeConfig;
use crate::topic::{Overrides, TopicConfig};

/// The parts of a record that a topic validates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaValidation {
    /// The strategy for keys, or `None` if keys are not validated.
    pub key: Option<SubjectStrategy>,
    /// The strategy for values, or `None` if values are not validated.
    pub value: Option<SubjectStrategy>,
    /// Whether the payload must also conform to its schema.
    pub checks_payload: bool,
}

/// The rule that names the subject in which a record's schema must be registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The full name of the record's type.
    Record,
    /// `TOPIC-` and the full name of the record's type.
    TopicRecord,
}

impl SchemaValidation {
    /// The names of all topic keys for schema validation.
    pub const KEYS: [&str; 5] = [
        keys::CONFLUENT_KEY_SCHEMA_VALIDATION.name(),
        keys::CONFLUENT_KEY_SUBJECT_NAME_STRATEGY.name(),
        keys::CONFLUENT_VALUE_SCHEMA_VALIDATION.name(),
        keys::CONFLUENT_VALUE_SUBJECT_NAME_STRATEGY.name(),
        keys::KLAMM_SCHEMA_PAYLOAD_VALIDATION.name(),
    ];

    /// Returns the settings of a topic, or `None` if it validates neither keys nor values.
    pub fn resolve(topic: &str, config: &TopicConfig, node: &NodeConfig) -> Option<Self> {
        let key = config
            .get(keys::CONFLUENT_KEY_SCHEMA_VALIDATION)
            .then(|| SubjectStrategy::from_class(&config.get(keys::CONFLUENT_KEY_SUBJECT_NAME_STRATEGY)));
        let value = config
            .get(keys::CONFLUENT_VALUE_SCHEMA_VALIDATION)
            .then(|| SubjectStrategy::from_class(&config.get(keys::CONFLUENT_VALUE_SUBJECT_NAME_STRATEGY)));
        (key.or(value).is_some() && !is_exempt(topic, node)).then(|| Self {
            key,
            value,
            checks_payload: config.get(keys::KLAMM_SCHEMA_PAYLOAD_VALIDATION),
        })
    }

    /// Rejects a change of a topic's overrides that enables a validation which would have no effect.
    pub fn validate(
        topic: &str,
        requested: &Overrides,
        existing: &Overrides,
        node: &NodeConfig,
    ) -> Result<(), ConfigError> {
        let is_newly_enabled = |key: &Key<bool>| is_enabled(requested, *key) && !is_enabled(existing, *key);
        let switches = [
            keys::CONFLUENT_KEY_SCHEMA_VALIDATION,
            keys::CONFLUENT_VALUE_SCHEMA_VALIDATION,
        ];
        if is_exempt(topic, node)
            && let Some(key) = switches.into_iter().find(is_newly_enabled)
        {
            let reason = format!("The records of the internal topic {topic} have no registered schema.");
            return Err(ConfigError::invalid(key.name(), "true", &reason));
        }
        let payload = keys::KLAMM_SCHEMA_PAYLOAD_VALIDATION;
        if is_newly_enabled(&payload) && !switches.iter().any(|key| is_enabled(requested, *key)) {
            let reason = format!("Also set {} to true.", switches.map(Key::name).join(" or "));
            return Err(ConfigError::invalid(payload.name(), "true", &reason));
        }
        Ok(())
    }
}

impl SubjectStrategy {
    fn from_class(class: &str) -> Self {
        match class {
            RECORD_NAME_STRATEGY => Self::Record,
            TOPIC_RECORD_NAME_STRATEGY => Self::TopicRecord,
            _ => Self::Topic,
        }
    }
}

/// Returns whether the topic is never validated, even if it has stored the keys, because the cluster must write to it.
fn is_exempt(topic: &str, node: &NodeConfig) -> bool {
    INTERNAL_TOPICS.contains(&topic) || topic == node.get(crate::keys::KLAMM_SCHEMA_REGISTRY_TOPIC)
}

fn is_enabled(overrides: &Overrides, key: Key<bool>) -> bool {
    overrides
        .get(key.name())
        .is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

pub(crate) const STRATEGIES: &[&str] = &[TOPIC_NAME_STRATEGY, RECORD_NAME_STRATEGY, TOPIC_RECORD_NAME_STRATEGY];
pub(crate) const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const RECORD_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
const TOPIC_RECORD_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";

const INTERNAL_TOPICS: [&str; 6] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__remote_log_metadata",
    "__klamm_audit",
    "__CruiseControlMetrics",
];
