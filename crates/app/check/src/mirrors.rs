//! Warns about mirrors, which an Apache Kafka broker preserves but does not run.

use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_metadata::{ConfigResource, MetadataImage, MetadataVersion};
use klamm_mirror::StoredState;

use super::metadata::name_topics;
use super::report::{Area, Report};

pub(super) fn check(image: &MetadataImage, rollback_to: Option<MetadataVersion>, report: &mut Report) {
    let defaults = ConfigResource::default_broker();
    let state = StoredState::from_keys(image.configs.for_resource(&defaults).map(|(key, _)| key));
    if let Some(key) = state.unreadable_keys().next() {
        let problem =
            format!("This release cannot read the mirror state {key}, so it does not copy the affected topics.");
        let remedy =
            "Run the release that wrote it, or remove it with klamm configs --alter --broker-defaults --delete-config.";
        report.warning(Area::DynamicConfigs, problem, Some(remedy));
    }
    let topics = image
        .topics
        .by_name
        .iter()
        .filter(|(_, id)| state.topic(**id).rejects_writes());
    let topics: Vec<&str> = topics.map(|(name, _)| name.as_str()).collect();
    if !topics.is_empty() {
        let problem = format!(
            "A mirror copies {}. An Apache Kafka leader copies no records, cannot complete a cutover, and rejects writes \
             with MESSAGE_TOO_LARGE.",
            name_topics(topics)
        );
        let remedy = "Run klamm mirror promote or klamm mirror failover before you switch a broker to Kafka.";
        let area = rollback_to.map_or(Area::DynamicConfigs, |_| Area::Rollback);
        report.warning(area, problem, Some(remedy));
    }
    if let Some(release) = rollback_to.filter(|_| !state.is_empty()) {
        let consequence = if release < MetadataVersion::V4_0_IV0 {
            "That release's kafka-configs.sh treats them as sensitive, and rejects changes to the broker defaults while they exist"
        } else {
            "Kafka does not use them, but logs all of them whenever a broker default changes"
        };
        let problem =
            format!("Mirrors store their state in the cluster-wide configs {MIRROR_STATE_PREFIX}*. {consequence}.");
        let remedy = "Run klamm mirror delete for each mirror after its cutover. Remove any remaining names with klamm configs \
            --alter --broker-defaults --delete-config, which also works with Kafka brokers.";
        report.warning(Area::Rollback, problem, Some(remedy));
    }
}

#[cfg(test)]
mod tests {
    use klamm_mirror::{Definition, Mirror, MirrorId, SourceLocation};

    use super::*;

    #[test]
    fn the_warnings_depend_on_the_state_and_the_release() {
        let id = "AAAAAAAAAAAAAAAAAAAABw";
        let mirror = Mirror::new(
            MirrorId(1),
            "m",
            Definition::new(SourceLocation::File("m".to_owned()), "c"),
        );
        for (state, release, expected) in [
            ("paused", None, "A mirror copies the topic t."),
            ("promoted", None, "0 obstacles, 0 warnings"),
            ("promoted", Some("3.9"), "sensitive"),
            ("mirroring", Some("4.3"), "0 obstacles, 2 warnings"),
            ("future", None, "cannot read the mirror state"),
        ] {
            let mut keys = mirror.creation_entries().map(|entry| entry.key()).to_vec();
            keys.push(format!("{MIRROR_STATE_PREFIX}topic.1.{id}.0.{state}.0.0.none.none.t"));
            let configs = keys.into_iter().map(|key| (key, "true".to_owned())).collect();
            let mut image = MetadataImage::default();
            image
                .configs
                .resources
                .insert(ConfigResource::default_broker(), configs);
            image.topics.by_name.insert("t".into(), id.parse().unwrap());
            let mut report = Report::default();
            check(
                &image,
                release.and_then(MetadataVersion::from_version_string),
                &mut report,
            );
            report.finish(Area::DynamicConfigs);
            report.finish(Area::Rollback);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        }
    }
}
