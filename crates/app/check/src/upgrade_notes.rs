//! Names the changes since the cluster's Kafka release that affect this node or its clients.
//!
//! The release is inferred from `metadata.version`, which is a lower limit for it. Changes that invalidate a setting, such
//! as a new minimum or a removed class, are not listed here, because the validation of the configuration reports them.

use klamm_config::kafka_3::{LOG_TIMESTAMP_DIFFERENCE, TIMESTAMP_DIFFERENCE};
use klamm_config::{NodeConfig, keys};
use klamm_metadata::{GROUP_VERSION, MetadataVersion, ResourceType};
use klamm_quorum::StoredSettings;

use super::metadata::{metadata_version, name_topics};
use super::report::{Area, Report};

/// One change in Kafka's behavior.
struct Note {
    /// The first level of the release with the change.
    since: MetadataVersion,
    applies: fn(&NodeConfig, &StoredSettings) -> bool,
    is_obstacle: bool,
    problem: &'static str,
    remedy: &'static str,
}

/// Reports the applicable changes. `config` includes a broker's dynamic configs.
pub(super) fn check(config: &NodeConfig, settings: &StoredSettings, report: &mut Report) {
    if config.properties().contains(LEGACY_SUBJECT_ACLS) {
        report.remove_warnings(&format!("The configuration '{LEGACY_SUBJECT_ACLS}'"));
        let remedy =
            "Grant Delete and AlterConfigs to the users that delete or configure subjects, and remove the setting.";
        report.warning(
            Area::UpgradeNotes,
            format!("{LEGACY_SUBJECT_ACLS} was removed."),
            Some(remedy),
        );
    }
    let Some(version) = metadata_version(settings) else {
        return;
    };
    for note in NOTES
        .iter()
        .filter(|note| version < note.since && (note.applies)(config, settings))
    {
        if note.is_obstacle {
            report.obstacle(Area::UpgradeNotes, note.problem, note.remedy);
        } else {
            report.warning(Area::UpgradeNotes, note.problem, Some(note.remedy));
        }
    }
    for (key, remedy) in REMOVED_KEYS {
        if config.properties().contains(key) {
            report.remove_warnings(&format!("The configuration '{key}'"));
            report.warning(Area::UpgradeNotes, format!("Kafka 4.0 removed {key}."), Some(remedy));
        }
    }
    let resources = settings.image.configs.resources.iter();
    let topics: Vec<&str> = resources
        .filter(|(resource, values)| resource.kind == ResourceType::Topic && values.contains_key(TIMESTAMP_DIFFERENCE))
        .map(|(resource, _)| resource.name.as_str())
        .collect();
    if version < MetadataVersion::V4_0_IV0 && !topics.is_empty() {
        report.remove_warnings(&format!("{TIMESTAMP_DIFFERENCE} does not exist"));
        let problem = format!(
            "{TIMESTAMP_DIFFERENCE} of {} applies only below metadata.version 4.0.",
            name_topics(topics)
        );
        let remedy =
            "Set message.timestamp.before.max.ms and message.timestamp.after.max.ms before you raise the level.";
        report.warning(Area::UpgradeNotes, problem, Some(remedy));
    }
    report.finish(Area::UpgradeNotes);
}

/// Returns whether `key` is set, with or without a listener prefix, to a value that contains the lowercase `text`.
fn has_setting(config: &NodeConfig, key: &str, text: &str) -> bool {
    config
        .properties()
        .iter()
        .any(|property| property.key.ends_with(key) && property.value.to_lowercase().contains(text))
}

fn uses_default(config: &NodeConfig, key: &str) -> bool {
    config.is_broker() && !config.properties().contains(key)
}

fn has_consumer_protocol(settings: &StoredSettings) -> bool {
    settings.features.get(GROUP_VERSION).is_some_and(|level| *level > 0)
}

fn allows_unclean_elections(config: &NodeConfig, settings: &StoredSettings) -> bool {
    let resources = settings.image.configs.resources.values();
    let mut stored = resources.filter_map(|values| values.get(keys::UNCLEAN_LEADER_ELECTION_ENABLE.name()));
    config.get(keys::UNCLEAN_LEADER_ELECTION_ENABLE) || stored.any(|value| value.trim().eq_ignore_ascii_case("true"))
}

const NOTES: &[Note] = &[
    Note {
        since: MetadataVersion::V3_4_IV0,
        applies: |config, _| uses_default(config, "producer.id.expiration.ms"),
        is_obstacle: false,
        problem: "Since Kafka 3.4, the state of an idle producer expires after one day (KIP-854).",
        remedy: "To keep the old limit, set producer.id.expiration.ms to the value of transactional.id.expiration.ms.",
    },
    Note {
        since: MetadataVersion::V3_6_IV0,
        applies: |config, _| uses_default(config, "transaction.partition.verification.enable"),
        is_obstacle: false,
        problem: "Since Kafka 3.6, a leader verifies transactional writes with their coordinator (KIP-890).",
        remedy: "If transactions fail while older brokers remain, set transaction.partition.verification.enable=false.",
    },
    Note {
        since: MetadataVersion::V3_9_IV0,
        applies: allows_unclean_elections,
        is_obstacle: false,
        problem: "Since Kafka 3.9, a KRaft controller acts on unclean.leader.election.enable=true, which can lose records.",
        remedy: "Remove the setting from the nodes and topics that must not lose records, before you replace a controller.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, _| config.is_broker(),
        is_obstacle: false,
        problem: "Like Kafka 4.0, Klamm rejects the API versions of clients from before Kafka 2.1 (KIP-896).",
        remedy: "Upgrade such clients first. Kafka 3.7 to 3.9 count their requests in the metric DeprecatedRequestsPerSec.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, _| uses_default(config, "log.message.timestamp.after.max.ms"),
        is_obstacle: false,
        problem: "From metadata.version 4.0, timestamps more than one hour ahead are rejected by default (KIP-1030).",
        remedy: "If producers need them, set log.message.timestamp.after.max.ms before you raise the level.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, _| has_setting(config, "sasl.enabled.mechanisms", "scram"),
        is_obstacle: false,
        problem: "From metadata.version 4.0, clients with librdkafka before 2.6.1 cannot authenticate with SCRAM.",
        remedy: "Upgrade such clients before you raise the level.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, _| super::kerberos::accepts_clients(config),
        is_obstacle: false,
        problem: "From metadata.version 4.0, Kerberos clients that omit SaslHandshake, such as Sarama before 1.46.1, cannot \
                  authenticate.",
        remedy: "Upgrade such clients before you raise the level.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, settings| {
            config.is_broker()
                && !has_consumer_protocol(settings)
                && has_setting(config, "group.coordinator.rebalance.protocols", "consumer")
        },
        is_obstacle: true,
        problem: "The preview of the consumer protocol (KIP-848) is enabled. Its consumers would fail, because group.version is 0.",
        remedy: "Move them to group.protocol=classic, and remove group.coordinator.rebalance.protocols. Raise group.version \
                 once no Kafka 3.x node remains.",
    },
    Note {
        since: MetadataVersion::V4_0_IV0,
        applies: |config, _| {
            config.properties().contains("delegation.token.master.key")
                && !config.properties().contains("delegation.token.secret.key")
        },
        is_obstacle: true,
        problem: "Kafka 4.0 removed delegation.token.master.key, so delegation tokens would stop working.",
        remedy: "Rename the key to delegation.token.secret.key.",
    },
    Note {
        since: MetadataVersion::V4_1_IV0,
        applies: |config, _| config.is_broker() && config.properties().contains("min.insync.replicas"),
        is_obstacle: false,
        problem: "Once eligible.leader.replicas.version is 1, a single broker's min.insync.replicas no longer applies (KIP-966).",
        remedy: "Set it as a cluster-wide default with kafka-configs.sh before you raise the feature levels.",
    },
    Note {
        since: MetadataVersion::V4_3_IV0,
        applies: |config, settings| {
            has_consumer_protocol(settings) && uses_default(config, "group.consumer.assignment.interval.ms")
        },
        is_obstacle: false,
        problem: "Since Kafka 4.3, the coordinator can delay a group's assignment by up to a second (KIP-1263).",
        remedy: "To assign immediately, set group.consumer.assignment.interval.ms=0.",
    },
    Note {
        since: MetadataVersion::V4_4_IV0,
        applies: |config, _| config.is_broker() && config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE),
        is_obstacle: false,
        problem: "In Klamm, a future timestamp does not keep an uploaded segment on the local disk (KAFKA-20609).",
        remedy: "Raise local.retention.ms if consumers must read such records locally.",
    },
];

/// The broker keys that Kafka 4.0 removed, each with its remedy.
const REMOVED_KEYS: [(&str, &str); 8] = [
    (
        LOG_TIMESTAMP_DIFFERENCE,
        "It applies only below metadata.version 4.0. Set log.message.timestamp.before.max.ms and \
         log.message.timestamp.after.max.ms instead.",
    ),
    (
        "log.message.format.version",
        "Remove it. New records always have format v2.",
    ),
    (
        "log.message.downconversion.enable",
        "Remove it. Records are never converted to an older format.",
    ),
    (
        "inter.broker.protocol.version",
        "Remove it. metadata.version replaces it.",
    ),
    (
        "offsets.commit.required.acks",
        "Remove it. A commit always waits for all in-sync replicas.",
    ),
    ("auto.include.jmx.reporter", JMX_REMEDY),
    ("metrics.jmx.blacklist", JMX_REMEDY),
    ("metrics.jmx.whitelist", JMX_REMEDY),
];
const LEGACY_SUBJECT_ACLS: &str = "klamm.schema.registry.legacy.acls";
const JMX_REMEDY: &str = "Remove it, and read the metrics from klamm.metrics.listeners.";

#[cfg(test)]
mod tests {
    use klamm_metadata::{ConfigResource, METADATA_VERSION};

    use super::super::host::tests::config;
    use super::*;

    fn report_for(level: i16, extra: &str) -> String {
        let mut settings = StoredSettings::default();
        let mut report = Report::default();
        settings.features.insert(METADATA_VERSION.to_owned(), level);
        settings
            .features
            .insert(GROUP_VERSION.to_owned(), i16::from(level >= 22));
        let values = [(TIMESTAMP_DIFFERENCE.to_owned(), "5".to_owned())]
            .into_iter()
            .collect();
        settings
            .image
            .configs
            .resources
            .insert(ConfigResource::topic("t"), values);
        check(&config(extra), &settings, &mut report);
        report.to_text()
    }

    #[test]
    fn a_change_is_named_only_before_its_release_and_with_its_setting() {
        for (last_level, extra, expected) in [
            (7, "", "KIP-854"),
            (11, "", "KIP-890"),
            (20, "unclean.leader.election.enable=true", "can lose records"),
            (21, "", "KIP-896"),
            (21, "", "KIP-1030"),
            (21, "", "difference.max.ms of the topic t"),
            (21, "sasl.enabled.mechanisms=SCRAM-SHA-256", "librdkafka"),
            (
                21,
                "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                 inter.broker.listener.name=PLAINTEXT",
                "Sarama",
            ),
            (
                21,
                "group.coordinator.rebalance.protocols=classic,consumer",
                "1 obstacle",
            ),
            (21, "delegation.token.master.key=k", "1 obstacle"),
            (25, "min.insync.replicas=2", "KIP-966"),
            (29, "", "KIP-1263"),
        ] {
            assert!(report_for(last_level, extra).contains(expected), "{expected}");
            assert!(!report_for(last_level + 1, extra).contains(expected), "{expected}");
            assert_eq!(
                report_for(last_level, "").contains(expected),
                extra.is_empty(),
                "{expected}"
            );
        }
        assert!(report_for(33, "offsets.commit.required.acks=1").contains("removed offsets.commit.required.acks"));
        assert!(report_for(33, "").contains("ok        upgrade notes"));
    }
}
