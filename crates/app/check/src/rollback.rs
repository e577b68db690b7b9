//! Checks whether a given Kafka release can take over the node's configuration, directories and metadata.

use std::collections::BTreeSet;
use std::path::Path;

use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_metadata::{
    ELIGIBLE_LEADER_REPLICAS_VERSION, FEATURES, KRAFT_VERSION, MetadataVersion, ResourceType, SHARE_VERSION,
};
use klamm_quorum::StoredSettings;

use super::metadata::{SNAPSHOT_REMEDY, metadata_version};
use super::report::{Area, Report};

/// Parses a Kafka release, and returns the newest `metadata.version` that it supports.
pub(super) fn parse_release(text: &str) -> Result<MetadataVersion, String> {
    MetadataVersion::from_version_string(text)
        .ok_or_else(|| "expected a Kafka release from 3.3 to 4.4, such as 3.9.1".to_owned())
}

pub(super) fn check(
    io: &Io,
    config: &NodeConfig,
    settings: &StoredSettings,
    release: MetadataVersion,
    report: &mut Report,
) {
    check_features(settings, release, report);
    if release < MetadataVersion::V3_9_IV0 {
        check_static_quorum(config, report);
    }
    check_configs(config, settings, release, report);
    let log_dirs = config.log_dirs().into_iter().filter(|_| config.is_broker());
    for directory in BTreeSet::from_iter(log_dirs.chain([config.metadata_log_dir()])) {
        if let Err(error) = check_directory(io, config, Path::new(&directory), release, report) {
            let remedy = "Repair the directory or its permissions.";
            report.obstacle(Area::Rollback, format!("Cannot examine {directory}: {error}"), remedy);
        }
    }
    if config.is_broker() && release < MetadataVersion::V3_5_IV0 {
        let problem = "That release may be unable to load offsets in record version 4, which Kafka 4.x stores.";
        let remedy = "If a broker has warned about such offsets, see 'Rolling back to Kafka' in the manual.";
        report.warning(Area::Rollback, problem, Some(remedy));
    }
    report.finish(Area::Rollback);
}

fn check_features(settings: &StoredSettings, release: MetadataVersion, report: &mut Report) {
    let Some(version) = metadata_version(settings) else {
        let remedy = "Run the check on a node that has a metadata log, or pass --bootstrap-server.";
        return report.obstacle(Area::Rollback, "The cluster's metadata.version is unknown.", remedy);
    };
    if version > release {
        let remedy = if version.metadata_changes_between(release) {
            IRREVERSIBLE.to_owned()
        } else {
            format!(
                "Run kafka-features.sh downgrade --feature metadata.version={}",
                release.level()
            )
        };
        let problem = format!("metadata.version is {version}, but that release supports at most {release}.");
        report.obstacle(Area::Rollback, problem, &remedy);
    } else if settings
        .replayed_versions
        .last()
        .is_some_and(|level| *level > release.level())
    {
        let problem = format!("The metadata log still contains a metadata.version above {release}.");
        report.obstacle(Area::Rollback, problem, SNAPSHOT_REMEDY);
    }
    for feature in FEATURES {
        let name = feature.name;
        let supported = feature.levels.iter().filter(|level| match (name, level.level) {
            // These levels were optional for one release before they became the default.
            (ELIGIBLE_LEADER_REPLICAS_VERSION, 1) => release >= MetadataVersion::V4_0_IV1,
            (SHARE_VERSION, 1) => release >= MetadataVersion::V4_1_IV0,
            _ => release >= level.bootstrap,
        });
        let level_max = supported.map(|level| level.level).max().unwrap_or(0);
        if let Some(level) = settings.features.get(name).filter(|level| **level > level_max) {
            let remedy = if name == KRAFT_VERSION {
                IRREVERSIBLE.to_owned()
            } else {
                format!("Stop using the feature, and run kafka-features.sh downgrade --feature {name}={level_max}")
            };
            let problem = format!("{name} is {level}, but that release supports at most {level_max}.");
            report.obstacle(Area::Rollback, problem, &remedy);
        }
    }
}

/// Rejects the quorum settings that Kafka 3.9 introduced (KIP-853).
fn check_static_quorum(config: &NodeConfig, report: &mut Report) {
    if config.voters().is_empty() {
        let remedy = "Set the key if the quorum is static. A dynamic quorum needs Kafka 3.9 or later.";
        report.obstacle(
            Area::Rollback,
            "That release requires controller.quorum.voters.",
            remedy,
        );
    }
    let advertised = config.properties().get("advertised.listeners").unwrap_or_default();
    let controller_names = config.listeners().controller_names();
    for (name, _) in advertised.split(',').filter_map(|entry| entry.trim().split_once("://")) {
        if controller_names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            let problem = format!("That release rejects the controller listener {name} in advertised.listeners.");
            report.obstacle(
                Area::Rollback,
                problem,
                "Remove that entry, or the key if it has no other.",
            );
        }
    }
}

fn check_configs(config: &NodeConfig, settings: &StoredSettings, release: MetadataVersion, report: &mut Report) {
    let properties = config.properties();
    if config.is_broker()
        && properties.contains(keys::KLAMM_REMOTE_STORAGE_URL.name())
        && !properties.contains("remote.log.storage.manager.class.name")
    {
        let problem = "Kafka ignores klamm.remote.storage.url, so it could not read tiered records.";
        report.obstacle(
            Area::Rollback,
            problem,
            "Configure Aiven's plugin instead. See 'Tiered storage' in the manual.",
        );
    }
    let names = properties.iter().map(|property| property.key.as_str());
    let ignored = Vec::from_iter(
        names.filter(|name| name.starts_with("klamm.") && klamm_config::Scope::Broker.find(name).is_some()),
    );
    if !ignored.is_empty() {
        let problem = format!("Kafka ignores these settings: {}", ignored.join(", "));
        report.warning(
            Area::Rollback,
            problem,
            Some("Replace the features that you depend on."),
        );
    }
    for (kind, since, subject) in [
        (
            ResourceType::ClientMetrics,
            MetadataVersion::V3_7_IV0,
            "client metrics subscriptions",
        ),
        (ResourceType::Group, MetadataVersion::V4_0_IV0, "group configs"),
    ] {
        if release < since
            && settings
                .image
                .configs
                .resources
                .keys()
                .any(|resource| resource.kind == kind)
        {
            let problem = format!("That release loses the {subject} when it writes a snapshot.");
            report.warning(Area::Rollback, problem, Some("Save them with klamm export."));
        }
    }
}

fn check_directory(
    io: &Io,
    config: &NodeConfig,
    path: &Path,
    release: MetadataVersion,
    report: &mut Report,
) -> std::io::Result<()> {
    let entries = io.disk.list(path)?;
    let has_suffix = |suffix: &str| entries.iter().any(|entry| entry.is_dir && entry.name.ends_with(suffix));
    if has_suffix("-future") {
        let problem = format!(
            "A move to {} is in progress, and Kafka could use the incomplete copy.",
            path.display()
        );
        report.obstacle(Area::Rollback, problem, "Wait until the move has finished.");
    }
    if release < MetadataVersion::V3_7_IV0 && has_suffix("-stray") {
        let problem = format!(
            "That release does not start with the -stray directories in {}.",
            path.display()
        );
        report.obstacle(Area::Rollback, problem, "Move them out of log.dirs.");
    }
    if release < MetadataVersion::V3_4_IV0 && config.log_dirs() != [config.metadata_log_dir()] {
        let file = path.join("meta.properties");
        if String::from_utf8_lossy(&io.disk.read_small(&file, META_BYTES_MAX)?).contains("directory.id=") {
            let problem = format!("Kafka 3.3 does not start with the directory.id in {}.", file.display());
            report.obstacle(
                Area::Rollback,
                problem,
                "Remove that line after you have stopped Klamm.",
            );
        }
    }
    Ok(())
}

const IRREVERSIBLE: &str = "The level cannot be lowered that far. Choose a newer Kafka release.";
const META_BYTES_MAX: usize = 1 << 20;
