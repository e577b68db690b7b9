//! Checks the JVM options and the static configuration.
//!
//! The later checks need a valid configuration. Each rejected setting is therefore reported and then removed from the copy
//! in memory, and the validation is repeated until it passes. The settings that define the node's identity, listeners and
//! directories are never removed, because their defaults would describe another node.

use std::path::Path;
use std::sync::Arc;

use klamm_config::{ConfigError, Environment, NodeConfig, Properties, keys};
use klamm_config_loader::{LocalSource, NodePropertiesError, read_node_properties, resolve_node_properties};
use klamm_io::Io;
use klamm_node::unsupported_settings;

use super::CheckOptions;
use super::report::{Area, Report};

/// The configuration of the node, without its rejected settings.
pub(super) struct CheckedNode {
    pub(super) config: Arc<NodeConfig>,
    /// Whether the node formats new directories at startup. Only a node without a file does that.
    pub(super) formats_at_startup: bool,
    /// The value of `CLUSTER_ID`, if the node formats new directories.
    pub(super) format_cluster_id: Option<String>,
}

pub(super) fn check_jvm_options(io: &Io, report: &mut Report) {
    let options = LocalSource::new(io).unsupported_jvm_options();
    for error in &options.errors {
        report_with_advice(report, Area::JvmOptions, error.message(), "Remove the option.");
    }
    // The warning lists all unsupported options. Leave out those that are obstacles.
    if let Some((prefix, names)) = options.warning.as_ref().and_then(|warning| warning.split_once(": ")) {
        let is_obstacle = |name: &str| {
            let subject = format!("option {name} in ");
            options.errors.iter().any(|error| error.message().contains(&subject))
        };
        let ignored = Vec::from_iter(names.split(", ").filter(|name| !is_obstacle(name)));
        if !ignored.is_empty() {
            report.warning(Area::JvmOptions, format!("{prefix}: {}", ignored.join(", ")), None);
        }
    }
    report.finish(Area::JvmOptions);
}

/// Reports the problems with the Log4j file and the logging variables. None of them stops the node.
pub(super) fn check_logging(io: &Io, options: &CheckOptions, report: &mut Report) {
    for warning in klamm_logging::check_settings(LocalSource::new(io), options.file.as_deref()) {
        report.warning(Area::Configuration, warning, None);
    }
}

/// Reads and validates the configuration. Returns `None` if no valid configuration can be derived from it.
pub(super) fn load(io: &Io, options: &CheckOptions, report: &mut Report) -> Option<CheckedNode> {
    let source = LocalSource::new(io);
    let read = match &options.file {
        Some(file) => read_file(source, file).map(|properties| (properties, None)),
        None => read_environment(source, report),
    };
    let remedy = "Pass the properties file that the node uses, or set the node's KAFKA_* variables.";
    let read = read.inspect_err(|problem| report.obstacle(Area::Configuration, problem, remedy));
    let (mut properties, format_cluster_id) = read.ok()?;
    for (key, value) in &options.overrides {
        properties.set(key, value);
    }
    let config = remove_rejected(source, properties, report)?;
    for warning in config.warnings() {
        report.warning(Area::Configuration, warning, None);
    }
    for error in unsupported_settings(&config) {
        let remedy = "Correct the setting in the node's configuration.";
        report.obstacle(Area::Configuration, error, remedy);
    }
    report.finish(Area::Configuration);
    Some(CheckedNode {
        config: Arc::new(config),
        formats_at_startup: options.file.is_none(),
        format_cluster_id,
    })
}

/// Reads a properties file without resolving its variables.
fn read_file(source: LocalSource<'_>, file: &Path) -> Result<Properties, String> {
    let path = || file.display().to_string();
    let bytes = source.disk.read_small(file, FILE_BYTES_MAX).map_err(|error| {
        // The node's own reader has the better message for a file that has moved.
        let is_missing = error.kind() == std::io::ErrorKind::NotFound;
        let node_error = is_missing
            .then(|| read_node_properties(source, file, &[]).err())
            .flatten();
        node_error
            .unwrap_or_else(|| NodePropertiesError::Read(path(), error))
            .to_string()
    })?;
    Properties::parse(&bytes).map_err(|error| NodePropertiesError::Parse(path(), error).to_string())
}

/// Returns the properties and the cluster ID that the `KAFKA_*` variables define.
fn read_environment(source: LocalSource<'_>, report: &mut Report) -> Result<(Properties, Option<String>), String> {
    let variables = source.environment.variables();
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let environment = Environment::from_variables(variables, &source).map_err(|error| error.to_string())?;
    if environment.properties.is_empty() {
        return Err("There is no properties file, and no KAFKA_* variable configures a node.".to_owned());
    }
    for warning in &environment.warnings {
        report.warning(Area::Configuration, warning, None);
    }
    Ok((environment.properties, environment.cluster_id))
}

/// Reports and removes rejected settings until the configuration is valid. Returns `None` if an error remains.
fn remove_rejected(source: LocalSource<'_>, mut properties: Properties, report: &mut Report) -> Option<NodeConfig> {
    for _ in 0..REMOVED_SETTINGS_MAX {
        let errors = match validate(source, &properties) {
            Ok((config, warnings)) => {
                for warning in warnings {
                    report.warning(Area::Configuration, warning, None);
                }
                return Some(config);
            }
            Err(errors) => errors,
        };
        for error in &errors {
            report_with_advice(
                report,
                Area::Configuration,
                error.message(),
                "Correct the setting in the node's configuration.",
            );
        }
        properties = errors
            .iter()
            .find_map(|error| without_cause(source, &properties, error))?;
    }
    None
}

/// Validates properties as `klamm server` does. Also returns the warnings of the config providers.
fn validate(source: LocalSource<'_>, properties: &Properties) -> Result<(NodeConfig, Vec<String>), Vec<ConfigError>> {
    let resolved = resolve_node_properties(source, properties.clone(), &[]).map_err(|error| vec![error])?;
    let config = NodeConfig::from_properties(&resolved.properties, &[]).map_err(|errors| errors.0)?;
    Ok((config, resolved.warnings))
}

/// Returns the properties without the setting that causes `error`, or `None` if no removable setting causes it.
fn without_cause(source: LocalSource<'_>, properties: &Properties, error: &ConfigError) -> Option<Properties> {
    let names = properties.iter().map(|property| property.key.as_str());
    let user_lists = [keys::KLAMM_CONSOLE_OIDC_USERS, keys::KLAMM_CONSOLE_OIDC_READ_ONLY_USERS];
    if user_lists.iter().any(|key| error.message().contains(key.name())) {
        // The console's login settings need each other, so removing only one would cause errors that the node does not have.
        let mut reduced = properties.clone();
        for key in names.filter(|key| key.starts_with("klamm.console.")) {
            reduced.remove(key);
        }
        return Some(reduced);
    }
    let mut suspects =
        Vec::from_iter(names.filter(|key| error.message().contains(key) && !IDENTITY_KEYS.contains(key)));
    // Try the longest key first, because an error about `config.providers.vault.class` also contains `config.providers`.
    suspects.sort_by_key(|key| std::cmp::Reverse(key.len()));
    suspects.into_iter().find_map(|key| {
        let mut reduced = properties.clone();
        if key == keys::AUTHORIZER_CLASS_NAME.name() {
            // Keep an authorizer, so that its own settings are still validated.
            reduced.set(key, STANDARD_AUTHORIZER);
        } else {
            reduced.remove(key);
        }
        let remains = validate(source, &reduced).is_err_and(|errors| errors.contains(error));
        (!remains).then_some(reduced)
    })
}

/// Reports an obstacle. If the node's message ends with its own advice, that advice is the remedy.
fn report_with_advice(report: &mut Report, area: Area, message: &str, default_remedy: &str) {
    let split = ADVICE_PREFIXES
        .iter()
        .find_map(|prefix| message.split_at_checked(message.find(prefix)? + prefix.len()));
    let Some((problem, advice)) = split else {
        return report.obstacle(area, message, default_remedy);
    };
    let mut characters = advice.chars();
    let advice: String = characters
        .next()
        .map(|first| first.to_ascii_uppercase())
        .into_iter()
        .chain(characters)
        .collect();
    report.obstacle(area, format!("{}.", problem.trim_end_matches([' ', '.', ':'])), &advice);
}

/// The phrases after which the node's messages give advice.
const ADVICE_PREFIXES: [&str; 3] = [
    "which has no ZooKeeper. ",
    "could weaken security. ",
    "Klamm loads no Java classes: ",
];
const IDENTITY_KEYS: [&str; 13] = [
    "advertised.listeners",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
    "security.inter.broker.protocol",
];
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const REMOVED_SETTINGS_MAX: usize = 100;
const FILE_BYTES_MAX: usize = 16 << 20;
