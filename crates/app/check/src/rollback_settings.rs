//! Finds the stored configs and tiered storage settings that the Kafka release of a rollback does not have.
//!
//! No feature level guards them, so Klamm accepts them at every `metadata.version`.

use klamm_config::{NodeConfig, keys};
use klamm_metadata::{ConfigResource, MetadataVersion, ResourceType};
use klamm_quorum::StoredSettings;

use super::metadata::name_topics;
use super::report::{Area, Report};

pub(super) fn check(config: &NodeConfig, settings: &StoredSettings, release: MetadataVersion, report: &mut Report) {
    if config.is_broker() && config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        if release < MetadataVersion::V3_6_IV0 {
            let problem = "That release has no tiered storage, so it could not read tiered records.";
            report.obstacle(Area::Rollback, problem, "Choose Kafka 3.6 or later.");
        } else if release < MetadataVersion::V3_8_IV0 && config.log_dirs().len() > 1 {
            let problem = "That release does not start with tiered storage and several log directories.";
            report.obstacle(Area::Rollback, problem, "Choose Kafka 3.8 or later.");
        }
    }
    for (resource, values) in &settings.image.configs.resources {
        // `mirrors` reports the state of mirrors, which only their own command removes safely.
        let is_reported = |key: &&str| key.starts_with("klamm.") && !key.starts_with(keys::MIRROR_STATE_PREFIX);
        let names: Vec<&str> = values.keys().map(String::as_str).filter(is_reported).collect();
        if !names.is_empty() {
            report_klamm_keys(resource, &names, release, report);
        }
    }
    for (key, since) in NEWER_TOPIC_KEYS {
        let resources = settings.image.configs.resources.iter();
        let topics: Vec<&str> = resources
            .filter(|(resource, values)| resource.kind == ResourceType::Topic && values.contains_key(key))
            .map(|(resource, _)| resource.name.as_str())
            .collect();
        if release < since && !topics.is_empty() {
            let problem = format!(
                "That release does not have {key}, so it may reject every config change of {}.",
                name_topics(topics)
            );
            report.warning(
                Area::Rollback,
                problem,
                Some("Delete the config with kafka-configs.sh."),
            );
        }
    }
}

fn report_klamm_keys(resource: &ConfigResource, names: &[&str], release: MetadataVersion, report: &mut Report) {
    let (kind, noun) = match resource.kind {
        ResourceType::Topic => ("topics", "topic"),
        ResourceType::Broker | ResourceType::BrokerLogger => ("brokers", "broker"),
        ResourceType::ClientMetrics => ("client-metrics", "client metrics subscription"),
        ResourceType::Group => ("groups", "group"),
    };
    let (owner, entity) = match resource.name.as_str() {
        "" => ("the broker defaults".to_owned(), "--entity-default".to_owned()),
        name => (format!("{noun} {name}"), format!("--entity-name {name}")),
    };
    let consequence = if resource.kind == ResourceType::Broker && release < MetadataVersion::V4_0_IV0 {
        " That release's kafka-configs.sh treats them as sensitive, and rejects every other change there."
    } else {
        ""
    };
    let problem = format!(
        "Kafka does not have these configs of {owner}: {}.{consequence}",
        names.join(", ")
    );
    let action = if names.iter().any(|name| name.starts_with(keys::BALANCER_STATE_PREFIX)) {
        "Finish all balancing and maintenance, which removes the balancer's state. For the configs that remain, run"
    } else {
        "Run"
    };
    let remedy = format!(
        "{action} klamm configs --bootstrap-server HOST:PORT --alter --entity-type {kind} {entity} --delete-config {}",
        names.join(",")
    );
    report.warning(Area::Rollback, problem, Some(&remedy));
}

/// The topic keys that Kafka has added since 3.3, each with the first level of its release.
const NEWER_TOPIC_KEYS: [(&str, MetadataVersion); 11] = [
    ("message.timestamp.after.max.ms", MetadataVersion::V3_6_IV0),
    ("message.timestamp.before.max.ms", MetadataVersion::V3_6_IV0),
    ("compression.gzip.level", MetadataVersion::V3_8_IV0),
    ("compression.lz4.level", MetadataVersion::V3_8_IV0),
    ("compression.zstd.level", MetadataVersion::V3_8_IV0),
    ("remote.log.copy.disable", MetadataVersion::V3_9_IV0),
    ("remote.log.delete.on.disable", MetadataVersion::V3_9_IV0),
    ("errors.deadletterqueue.group.enable", MetadataVersion::V4_4_IV0),
    ("max.decompressed.message.bytes", MetadataVersion::V4_4_IV0),
    ("remote.copy.lag.bytes", MetadataVersion::V4_4_IV0),
    ("remote.copy.lag.ms", MetadataVersion::V4_4_IV0),
];

#[cfg(test)]
mod tests {
    use super::super::host::tests::config;
    use super::*;

    #[test]
    fn a_setting_is_reported_only_before_its_release() {
        let mut settings = StoredSettings::default();
        let values = [("compression.zstd.level".to_owned(), "5".to_owned())]
            .into_iter()
            .collect();
        settings
            .image
            .configs
            .resources
            .insert(ConfigResource::topic("t"), values);
        let tiered = "klamm.remote.storage.url=file:///bucket";
        let several_directories = "klamm.remote.storage.url=file:///bucket\nlog.dirs=/a,/b";
        for (release, extra, expected) in [
            ("3.5", tiered, "has no tiered storage"),
            ("3.6", tiered, "0 obstacles"),
            ("3.7", several_directories, "several log directories"),
            ("3.7", "", "every config change of the topic t"),
            ("3.8", several_directories, "0 obstacles, 0 warnings"),
        ] {
            let mut report = Report::default();
            let release = MetadataVersion::from_version_string(release).unwrap();
            check(&config(extra), &settings, release, &mut report);
            report.finish(Area::Rollback);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        }
    }
}
