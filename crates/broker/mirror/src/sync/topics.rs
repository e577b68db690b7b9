//! Recognizes internal topics, and the topics that a mirror has created.
//!
//! A topic's entry needs the topic ID, so it is stored after the creation. To survive a crash in between, the topic is
//! created with a marker that identifies the mirror. Kafka drops unknown topic configs, so the marker is a value of a known
//! config: a timestamp limit of more than 100 million years. The first config sync replaces it.

use klamm_config::Overrides;

use super::configs::{BARRIER, MAX_MESSAGE_BYTES, TopicConfigs};
use crate::MirrorId;

/// Returns whether a topic holds the state of one cluster's brokers or of its vendor's services.
pub fn is_internal_topic(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name) || INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the configs with which a mirror creates the copy of a topic.
pub fn creation_configs(mirror: MirrorId, source: &TopicConfigs) -> Overrides {
    let mut configs = source.copied_values();
    configs.insert(MAX_MESSAGE_BYTES.to_owned(), BARRIER.to_owned());
    configs.insert(MARKER_KEY.to_owned(), creation_marker(mirror));
    configs
}

/// Returns whether `mirror` has created a local topic that has no entry yet.
pub fn is_created_by(mirror: MirrorId, local: &TopicConfigs) -> bool {
    local.has_barrier() && local.overrides.get(MARKER_KEY) == Some(&creation_marker(mirror))
}

/// Returns the source's replication factor, limited to this cluster's brokers. A source with one replica may rely on shared
/// storage instead, so its topics get this cluster's default, -1.
pub fn replication_factor(source_replicas: usize, brokers: usize) -> i16 {
    if source_replicas > 1 {
        i16::try_from(source_replicas.min(brokers)).unwrap_or(i16::MAX)
    } else {
        -1
    }
}

pub fn creation_marker(mirror: MirrorId) -> String {
    ((1 << 62) | (mirror.0 % (1 << 61))).to_string()
}

pub const MARKER_KEY: &str = "message.timestamp.before.max.ms";

const INTERNAL_TOPICS: [&str; 5] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "__remote_log_metadata",
];
/// Applications also use leading underscores, such as Debezium's heartbeats, `_schemas` and the state of ksqlDB.
const INTERNAL_PREFIXES: [&str; 14] = [
    "__klamm_",
    "__amazon_msk_canary",
    "__CruiseControl",
    "__KafkaCruiseControl",
    "strimzi.cruisecontrol.",
    "__strimzi",
    "__redpanda.",
    "_redpanda.",
    "_confluent_balancer",
    "_confluent-command",
    "_confluent-link-",
    "_confluent-metrics",
    "_confluent-telemetry-",
    "_confluent-tier-",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::configs::tests::configs;

    #[test]
    fn only_the_creating_mirror_recognizes_a_topic() {
        let mirror = MirrorId(u64::MAX);
        let mut local = configs("max.message.bytes=0");
        assert!(!is_created_by(mirror, &local), "a user's read-only topic");
        local.overrides = creation_configs(mirror, &configs(""));
        assert!(is_created_by(mirror, &local));
        assert!(!is_created_by(MirrorId(1), &local));
        assert!(creation_marker(mirror).parse::<i64>().unwrap() < i64::MAX);
    }

    #[test]
    fn a_copy_has_as_many_replicas_as_its_source_if_possible() {
        for (source, brokers, expected) in [(3, 5, 3), (3, 1, 1), (1, 3, -1)] {
            assert_eq!(replication_factor(source, brokers), expected);
        }
    }

    #[test]
    fn the_topics_of_applications_are_not_internal() {
        assert!(
            ["__consumer_offsets", crate::HISTORY_TOPIC]
                .into_iter()
                .all(is_internal_topic)
        );
        assert!(
            !["_schemas", "__debezium-heartbeat.db", "_confluent-ksql-a"]
                .into_iter()
                .any(is_internal_topic)
        );
    }
}
