//! Warns about the topics that use schema validation, which Apache Kafka does not have.
//!
//! A Kafka broker ignores unknown topic configs. A Kafka 3.9 controller keeps them, but validates all of a topic's configs
//! on every change. Kafka 4.3 drops them when it replays the metadata (`DefaultSupportedConfigChecker`).

use klamm_config::{NodeConfig, Overrides, SchemaValidation, TopicConfig};
use klamm_metadata::{MetadataVersion, ResourceType};
use klamm_quorum::StoredSettings;

use super::metadata::name_topics;
use super::report::{Area, Report};

pub(super) fn check(
    config: &NodeConfig,
    settings: &StoredSettings,
    rollback_to: Option<MetadataVersion>,
    report: &mut Report,
) {
    let mut configured = Vec::new();
    let mut validated = Vec::new();
    for (resource, values) in &settings.image.configs.resources {
        if resource.kind == ResourceType::Topic && SchemaValidation::KEYS.iter().any(|key| values.contains_key(*key)) {
            configured.push(resource.name.as_str());
            let overrides: Overrides = values.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
            let (topic, _) = TopicConfig::resolve_lenient(&overrides, config);
            if SchemaValidation::resolve(&resource.name, &topic, config).is_some() {
                validated.push(resource.name.as_str());
            }
        }
    }
    if !validated.is_empty() {
        let problem = format!(
            "Schema validation is enabled for {}, but an Apache Kafka leader does not validate records, and a Kafka \
             controller drops the setting or rejects the topic's config changes.",
            name_topics(validated)
        );
        report.warning(
            Area::DynamicConfigs,
            problem,
            Some("Rely on validation only while all nodes run Klamm."),
        );
    }
    if let Some(release) = rollback_to.filter(|_| !configured.is_empty()) {
        let consequence = if release < MetadataVersion::V4_3_IV0 {
            "may reject every config change that does not delete them"
        } else {
            "drops them from the metadata"
        };
        let problem = format!(
            "That release does not have the schema validation configs of {}, so it {consequence}.",
            name_topics(configured)
        );
        let remedy = "Save the configs with klamm export, and delete them with kafka-configs.sh.";
        report.warning(Area::Rollback, problem, Some(remedy));
    }
}

#[cfg(test)]
mod tests {
    use klamm_metadata::ConfigResource;

    use super::super::host::tests::config;
    use super::*;

    #[test]
    fn the_warnings_depend_on_the_setting_and_the_release() {
        for (value, release, expected) in [
            (
                "true",
                None,
                "the topic t, but an Apache Kafka leader does not validate",
            ),
            ("false", None, "0 obstacles, 0 warnings"),
            ("false", Some("3.9"), "may reject every config change"),
            ("true", Some("4.3"), "drops them from the metadata"),
            ("true", Some("4.3"), "0 obstacles, 2 warnings"),
        ] {
            let mut settings = StoredSettings::default();
            let values = [("confluent.value.schema.validation".to_owned(), value.to_owned())];
            let resources = &mut settings.image.configs.resources;
            resources.insert(ConfigResource::topic("t"), values.into_iter().collect());
            let mut report = Report::default();
            check(
                &config(""),
                &settings,
                release.and_then(MetadataVersion::from_version_string),
                &mut report,
            );
            report.finish(Area::DynamicConfigs);
            report.finish(Area::Rollback);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        }
    }
}
