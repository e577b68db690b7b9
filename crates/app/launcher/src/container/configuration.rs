//! Combines a container's mounted properties file, its `KAFKA_*` variables and the image's default file.
//!
//! As in Apache Kafka's image, the variables take precedence over the mounted file. The default file describes a single
//! node. It supplies the missing keys unless the user sets one of [`CLUSTER_KEYS`], because its replication factors of 1 must
//! not reach a larger cluster. The exception is a single node that relies on the defaults of `confluent-local`.
//! As in Confluent's image, the data is stored in the image's volume by default.

use std::collections::BTreeMap;
use std::mem;
use std::path::{Path, PathBuf};

use anyhow::Context;
use klamm_config::{
    ConfigError, ConfigErrors, Environment, NodeConfig, Properties, ProviderSource, Scope, property_key,
};
use klamm_io::ProcessEnvironment;
use klamm_types::Uuid;

use super::variables::{
    add_confluent_local_defaults, correct_spelling, is_incomplete_local_node, is_service_link, variable_name,
};

#[derive(clap::Args, Debug, Default)]
pub struct ConfigFiles {
    /// A properties file that the variables override; it need not exist
    #[arg(long, value_name = "FILE")]
    pub(super) mounted: Option<PathBuf>,
    /// The properties file that supplies missing keys, unless the node's ID, roles or quorum are set
    #[arg(long, value_name = "FILE")]
    pub(super) defaults: Option<PathBuf>,
}

#[derive(Debug)]
pub(super) struct ContainerConfig {
    /// The node's properties. Config provider variables are not resolved, so that their secrets are never saved.
    pub(super) properties: Properties,
    /// The ID in `CLUSTER_ID` or, if that is not set, in the equivalent variable of another image.
    cluster_id: Option<String>,
    has_cluster_id_variable: bool,
    /// The image's default file, if a variable or a mounted file has replaced it.
    replaced_defaults: Option<PathBuf>,
    /// Whether the image's default file supplies the node's ID, roles and quorum.
    pub(super) has_default_quorum: bool,
    pub(super) warnings: Vec<String>,
    /// The variable or file that sets each key.
    origins: BTreeMap<String, String>,
}

impl ContainerConfig {
    pub(super) fn read(
        environment: &ProcessEnvironment,
        source: &dyn ProviderSource,
        files: &ConfigFiles,
    ) -> anyhow::Result<Self> {
        let variables = environment.variables();
        // Podman leaves the byte order mark of an environment file in the name of the first variable.
        let variables: Vec<(&str, &str)> = variables
            .map(|(name, value)| (name.trim_start_matches('\u{feff}'), value))
            .filter(|(name, value)| !is_service_link(name, value))
            .collect();
        let owned = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let parsed = Environment::parse(owned, source)?;
        let cluster_id = parsed.cluster_id.map(|id| id.trim().to_owned());
        let mut config = Self {
            properties: Properties::new(),
            cluster_id: cluster_id.filter(|id| !id.is_empty()),
            has_cluster_id_variable: variables
                .iter()
                .any(|(name, id)| *name == "CLUSTER_ID" && !id.trim().is_empty()),
            replaced_defaults: None,
            has_default_quorum: false,
            warnings: parsed.warnings,
            origins: BTreeMap::new(),
        };
        config.add_file(source, files.mounted.as_deref())?;
        config.properties.extend(&parsed.properties);
        if config.find_cluster_key().is_some() && !is_incomplete_local_node(&config.properties) {
            config.replaced_defaults.clone_from(&files.defaults);
        } else {
            config.has_default_quorum = true;
            config.add_defaults(source, files.defaults.as_deref())?;
        }
        if parsed.properties.contains("listeners") {
            // `record_variable` replaces this origin if a variable sets the key directly.
            config
                .origins
                .insert("listeners".to_owned(), DERIVED_LISTENERS.to_owned());
        }
        for (name, _) in variables {
            config.record_variable(name);
        }
        config.remove_trailing_commas();
        config.choose_data_directory(source);
        Ok(config)
    }

    /// Returns the ID for formatting, or `None` if no ID is set or stored. Only `CLUSTER_ID` must match the stored ID: Apache
    /// Kafka's image ignores `KAFKA_CLUSTER_ID` and `KAFKA_KRAFT_CLUSTER_ID`, so its volumes can have another ID than those.
    pub(super) fn choose_cluster_id(&self, stored: Option<String>) -> Option<String> {
        // Other images store the line ending that the variable may have.
        let configured = self.cluster_id.as_deref().unwrap_or_default();
        let is_accepted =
            |stored: &String| !self.has_cluster_id_variable || is_same_cluster_id(configured, stored.trim());
        stored.filter(is_accepted).or_else(|| self.cluster_id.clone())
    }

    /// Validates the resolved properties. Each error names the variables or the file to correct.
    pub(super) fn validate(&self, resolved: &Properties) -> Result<NodeConfig, ConfigErrors> {
        NodeConfig::from_properties(resolved, &[]).map_err(|ConfigErrors(mut errors)| {
            // `node.id` and `broker.id` default to each other, so one invalid value causes an error for both.
            for key in ["broker.id", "node.id"]
                .into_iter()
                .filter(|key| !resolved.contains(key))
            {
                let subject = format!(" for configuration {key}:");
                errors.retain(|error| !error.message().contains(&subject));
            }
            let mut errors: Vec<ConfigError> = errors.iter().map(|error| self.add_origins(error)).collect();
            let cause = self
                .explain_quotes(&errors)
                .or_else(|| self.explain_replaced_defaults());
            errors.extend(cause);
            ConfigErrors(errors)
        })
    }

    /// Explains the errors if one of them names a variable whose value is enclosed in quotation marks.
    fn explain_quotes(&self, errors: &[ConfigError]) -> Option<ConfigError> {
        let (_, name) = self.origins.iter().find(|(key, origin)| {
            let value = self.properties.get(key.as_str()).unwrap_or_default().trim();
            let is_quoted = ['"', '\'']
                .into_iter()
                .any(|quote| value.starts_with(quote) && value.ends_with(quote));
            let is_named = errors.iter().any(|error| error.message().contains(origin.as_str()));
            is_quoted && is_named && origin.starts_with("KAFKA_")
        })?;
        Some(ConfigError::new(format!(
            "The value of {name} includes quotation marks. Remove them: --env-file, and NAME=\"value\" in a Compose list, \
             pass them to the container."
        )))
    }

    /// Explains the errors of a configuration that was meant to change only a few of the image's defaults.
    fn explain_replaced_defaults(&self) -> Option<ConfigError> {
        let defaults = self.replaced_defaults.as_deref()?.display();
        let key = self.find_cluster_key()?;
        (!self.properties.contains("controller.listener.names")).then(|| {
            ConfigError::new(format!(
                "The image's defaults do not apply, because {key} is set. For a single node, remove it, or also set the keys \
                 that are in the image's {defaults}."
            ))
})
    }

    fn find_cluster_key(&self) -> Option<&'static str> {
        CLUSTER_KEYS.into_iter().find(|key| self.properties.contains(key))
    }

    /// Adds the keys of the default file that are not set, and adapts them to the user's listeners.
    fn add_defaults(&mut self, source: &dyn ProviderSource, path: Option<&Path>) -> anyhow::Result<()> {
        self.remove_trailing_commas();
        add_confluent_local_defaults(&mut self.properties);
        let mut configured = mem::take(&mut self.properties);
        let origins = mem::take(&mut self.origins);
        self.add_file(source, path)?;
        if let Some(listeners) = configured.get("listeners").map(str::to_owned) {
            self.remove_default("advertised.listeners");
            let default = find_controller_listener(self.properties.get("listeners").unwrap_or_default());
            match (find_controller_listener(&listeners), default) {
                (None, Some(default)) => configured.set("listeners", format!("{listeners},{default}")),
                // The default voter would be unreachable on another port.
                (Some(own), Some(default)) if own.rsplit(':').next() != default.rsplit(':').next() => {
                    self.remove_default("controller.quorum.voters");
                }
                _ => {}
            }
        }
        self.properties.extend(&configured);
        self.origins.extend(origins);
        Ok(())
    }

    fn remove_default(&mut self, key: &str) {
        self.properties.remove(key);
        self.origins.remove(key);
    }

    fn add_file(&mut self, source: &dyn ProviderSource, path: Option<&Path>) -> anyhow::Result<()> {
        let Some(path) = path else { return Ok(()) };
        let name = path.display().to_string();
        let content = source.file(path).with_context(|| format!("cannot read {name}"))?;
        // A container engine creates a directory if the source of a bind mount does not exist.
        anyhow::ensure!(
            content.is_some() || !source.exists(path),
            "{name} is a directory. Check that the file that is mounted there exists on the host."
        );
        let properties = Properties::parse(&content.unwrap_or_default());
        let properties = properties.with_context(|| format!("cannot parse {name}"))?;
        for property in properties.iter() {
            self.origins.insert(property.key.clone(), name.clone());
        }
        self.properties.extend(&properties);
        Ok(())
    }

    /// Records the variable as the origin of its key. A misspelled key is removed, so that the node does not warn about it
    /// a second time.
    fn record_variable(&mut self, name: &str) {
        let Some(key) = property_key(name).filter(|key| self.properties.contains(key)) else {
            return;
        };
        if let Some(intended) = correct_spelling(&key) {
            self.properties.remove(&key);
            self.warnings.push(format!(
                "{name} is ignored, because it sets no known configuration. Did you mean {}?",
                variable_name(intended)
            ));
        } else {
            self.origins.insert(key, name.to_owned());
        }
    }

    /// Testcontainers for .NET ends the list of advertised listeners with a comma, which Kafka's validation rejects.
    fn remove_trailing_commas(&mut self) {
        for key in ["advertised.listeners", "listeners"] {
            let list = self
                .properties
                .get(key)
                .map(|list| list.trim_end_matches([',', ' ']).to_owned());
            if let Some(list) = list {
                self.properties.set(key, list);
            }
        }
    }

    /// Sets `log.dirs` if no directory is configured. The default directories of other images do not exist in this image,
    /// so one that exists is a volume that the user has mounted for the data.
    fn choose_data_directory(&mut self, source: &dyn ProviderSource) {
        let is_set = |key: &str| self.properties.get(key).is_some_and(|value| !value.trim().is_empty());
        let exists = |directory: &str, name: &str| source.exists(&Path::new(directory).join(name));
        if is_set("log.dirs") {
            return;
        }
        if is_set("log.dir") {
            // Confluent's image always sets `log.dirs`, so KAFKA_LOG_DIR has no effect there.
            let is_variable = self
                .origins
                .get("log.dir")
                .is_some_and(|origin| origin == "KAFKA_LOG_DIR");
            let mut directories = self.properties.get("log.dir").unwrap_or_default().split(',');
            let is_formatted = directories.any(|directory| exists(directory.trim(), "meta.properties"));
            if is_variable && !is_formatted && exists(DATA_VOLUME, "meta.properties") {
                self.properties.set("log.dirs", DATA_VOLUME);
                self.warnings.push(format!(
                    "KAFKA_LOG_DIR is ignored, because the node's data is in {DATA_VOLUME}. To use another directory, set \
                     KAFKA_LOG_DIRS."
                ));
            }
            return;
        }
        let mut candidates = OTHER_DATA_DIRECTORIES.into_iter().chain([DATA_VOLUME]);
        let formatted = candidates.find(|directory| exists(directory, "meta.properties"));
        let mounted = || {
            OTHER_DATA_DIRECTORIES
                .into_iter()
                .find(|directory| exists(directory, ""))
        };
        let directory = formatted.or_else(mounted).unwrap_or(DATA_VOLUME);
        if directory == DATA_VOLUME && exists("/bitnami", "") {
            self.warnings.push(format!(
                "The data is stored in {DATA_VOLUME}, not below /bitnami. Mount the data volume at {DATA_VOLUME}, or set \
                 KAFKA_LOG_DIRS."
            ));
        }
        self.properties.set("log.dirs", directory);
    }

    fn add_origins(&self, error: &ConfigError) -> ConfigError {
        let message = error.message();
        let mut origins: Vec<String> = Vec::new();
        for key in self.find_possible_keys(message) {
            let unset = || Scope::Broker.find(key).map(|_| variable_name(key));
            let origin = self.origins.get(key).cloned().or_else(unset);
            origins.extend(origin.filter(|origin| !origins.contains(origin)));
        }
        if origins.is_empty() {
            return error.clone();
        }
        let message = message.trim_end_matches(['.', ' ']);
        let origins = origins.join(", ");
        ConfigError::new(format!("{message}. Check {origins}."))
    }

    /// Returns the words of an error message, and the keys that the message refers to without naming them.
    fn find_possible_keys<'a>(&self, message: &'a str) -> Vec<&'a str> {
        let words = message.split(|c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c));
        let mut keys: Vec<&str> = words.map(|word| word.trim_end_matches('.')).collect();
        // Kafka's message for an invalid list of listeners is the same for both keys, but quotes the list.
        let is_quoted = |key: &str| {
            let list = self.properties.get(key).unwrap_or_default();
            let entries: Vec<&str> = list.split(',').map(str::trim).collect();
            message.contains(&format!("listeners from '[{}]'", entries.join(", ")))
        };
        if is_quoted("advertised.listeners") {
            keys.retain(|key| *key != "listeners" || is_quoted("listeners"));
            keys.push("advertised.listeners");
        }
        if message.contains("No security protocol defined") {
            keys.push("listener.security.protocol.map");
        }
        keys
    }
}

/// Returns whether two cluster IDs are equal as text or as UUIDs. The last character of a UUID has four unused bits, which
/// Kafka 3.6 clears when it formats a directory.
fn is_same_cluster_id(left: &str, right: &str) -> bool {
    left == right || left.parse::<Uuid>().is_ok_and(|id| right.parse::<Uuid>() == Ok(id))
}

fn find_controller_listener(listeners: &str) -> Option<&str> {
    listeners
        .split(',')
        .map(str::trim)
        .find(|listener| listener.starts_with("CONTROLLER://"))
}

/// The keys that give a node its place in a cluster.
const CLUSTER_KEYS: [&str; 6] = [
    "process.roles",
    "node.id",
    "broker.id",
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
    "zookeeper.connect",
];

/// The origin of `listeners` if only `KAFKA_ADVERTISED_LISTENERS` is set. As in the other images, it overrides a mounted file.
const DERIVED_LISTENERS: &str = "KAFKA_LISTENERS (not set, so it is derived from KAFKA_ADVERTISED_LISTENERS)";

/// The image's volume for data, which is also the default directory of Confluent's image.
const DATA_VOLUME: &str = "/var/lib/kafka/data";
/// The default data directories of Apache Kafka's image, with and without variables, and of Bitnami's image.
const OTHER_DATA_DIRECTORIES: [&str; 3] = ["/tmp/kafka-logs", "/tmp/kraft-combined-logs", "/bitnami/kafka/data"];

#[cfg(test)]
mod tests {
    use klamm_config::config_providers::MemorySource;

    use super::*;

    const NODE: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
                        listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n";

    fn read(files: &[(&str, &str)], variables: &[(&str, &str)]) -> anyhow::Result<ContainerConfig> {
        let mut source = MemorySource::default().with_file("/defaults", "node.id=7");
        for (path, content) in files {
            source = source.with_file(path, *content);
        }
        let files = ConfigFiles {
            mounted: Some("/mounted".into()),
            defaults: Some("/defaults".into()),
        };
        ContainerConfig::read(&ProcessEnvironment::new(variables.iter().copied()), &source, &files)
    }

    #[test]
    fn variables_override_the_mounted_file_and_the_defaults() {
        let check = |files: &[(&str, &str)], variables: &[(&str, &str)], expected: &str| {
            let text = read(files, variables).unwrap().properties.to_text();
            assert_eq!(text, format!("{expected}log.dirs={DATA_VOLUME}\n"));
        };
        let mounted = ("/mounted", "node.id=2\r\n\r\nnum.partitions=3");
        let partitions = ("KAFKA_NUM_PARTITIONS", "5");
        check(&[], &[], "node.id=7\n");
        check(&[("/mounted", "\n")], &[("KAFKA_HEAP_OPTS", "-Xmx1G")], "node.id=7\n");
        check(&[], &[("KAFKA_PORT", "tcp://10.0.0.1:9092")], "node.id=7\n");
        check(&[], &[partitions], "node.id=7\nnum.partitions=5\n");
        check(&[mounted], &[], "node.id=2\nnum.partitions=3\n");
        check(&[mounted], &[partitions], "node.id=2\nnum.partitions=5\n");
    }

    #[test]
    fn the_data_directory_is_the_one_that_is_configured_formatted_or_mounted() {
        let check = |files: &[(&str, &str)], variables: &[(&str, &str)], expected: Option<&str>| {
            let config = read(files, variables).unwrap();
            assert_eq!(config.properties.get("log.dirs"), expected, "{files:?} {variables:?}");
            assert_eq!(config.warnings, [""; 0]);
        };
        let formatted_volume = ("/var/lib/kafka/data/meta.properties", "");
        let mounted_directory = ("/tmp/kafka-logs/lost+found", "");
        check(&[], &[("KAFKA_LOG_DIRS", "")], Some(DATA_VOLUME));
        check(&[formatted_volume], &[("KAFKA_LOG_DIRS", "/a")], Some("/a"));
        check(&[formatted_volume, ("/mounted", "log.dir=/a")], &[], None);
        check(&[formatted_volume, mounted_directory], &[], Some(DATA_VOLUME));
        check(&[mounted_directory], &[], Some("/tmp/kafka-logs"));
        let both = [formatted_volume, ("/tmp/kraft-combined-logs/meta.properties", "")];
        check(&both, &[], Some("/tmp/kraft-combined-logs"));
    }

    #[test]
    fn an_empty_log_dir_does_not_hide_the_data_of_confluents_image() {
        let check = |files: &[(&str, &str)], expected: Option<&str>| {
            let config = read(files, &[("KAFKA_LOG_DIR", "/a")]).unwrap();
            assert_eq!(config.properties.get("log.dirs"), expected, "{files:?}");
            assert_eq!(config.warnings.len(), usize::from(expected.is_some()));
        };
        let formatted_volume = ("/var/lib/kafka/data/meta.properties", "");
        check(&[], None);
        check(&[formatted_volume], Some(DATA_VOLUME));
        check(&[formatted_volume, ("/a/meta.properties", "")], None);
    }

    #[test]
    fn only_the_variable_cluster_id_takes_precedence_over_the_stored_id() {
        let check = |variables: &[(&str, &str)], stored: Option<&str>, expected: Option<&str>| {
            let config = read(&[], variables).unwrap();
            let chosen = config.choose_cluster_id(stored.map(str::to_owned));
            assert_eq!(chosen.as_deref(), expected, "{variables:?} {stored:?}");
        };
        let other = ("KAFKA_CLUSTER_ID", "other");
        check(&[("CLUSTER_ID", "set"), other], Some("stored"), Some("set"));
        check(&[("CLUSTER_ID", ""), other], Some("stored"), Some("stored"));
        check(&[other], None, Some("other"));
        check(&[], Some("stored"), Some("stored"));
        check(&[("KAFKA_KRAFT_CLUSTER_ID", "")], None, None);
    }

    #[test]
    fn a_byte_order_mark_and_line_endings_of_an_environment_file_are_ignored() {
        let config = read(&[], &[("\u{feff}KAFKA_NODE_ID", "3")]).unwrap();
        assert_eq!(config.properties.get("node.id"), Some("3"));
        let config = read(&[], &[("\u{feff}CLUSTER_ID", "set\r")]).unwrap();
        for (stored, expected) in [(None, "set"), (Some("other"), "set"), (Some("set\r"), "set\r")] {
            let chosen = config.choose_cluster_id(stored.map(str::to_owned));
            assert_eq!(chosen.as_deref(), Some(expected));
        }
    }

    #[test]
    fn an_unused_volume_of_bitnamis_image_causes_a_warning() {
        let config = read(&[("/bitnami/lost+found", "")], &[]).unwrap();
        assert!(config.warnings.concat().contains("not below /bitnami"));
        let config = read(&[("/bitnami/kafka/data/meta.properties", "")], &[]).unwrap();
        assert_eq!(config.warnings, [""; 0]);
    }

    #[test]
    fn errors_explain_the_common_mistakes_with_variables() {
        let check = |mounted: &str, variables: &[(&str, &str)], expected: &str| {
            let config = read(&[("/mounted", mounted)], variables).unwrap();
            let message = config.validate(&config.properties).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        };
        let listeners = ("KAFKA_LISTENERS", "PLAINTEXT://:9092,CONTROLLER://:9093");
        let advertised = |list: &'static str| ("KAFKA_ADVERTISED_LISTENERS", list);
        check(
            "",
            &[("KAFKA_NODE_ID", "3")],
            "the keys that are in the image's /defaults.",
        );
        check(
            NODE,
            &[("KAFKA_NODE_ID", "\"1\"")],
            "KAFKA_NODE_ID includes quotation marks",
        );
        check(NODE, &[advertised("PLAINTEXT://a:1")], DERIVED_LISTENERS);
        check(
            NODE,
            &[listeners, advertised("a:1")],
            "endpoint. Check KAFKA_ADVERTISED_LISTENERS.",
        );
        let both = "Check KAFKA_ADVERTISED_LISTENERS, KAFKA_LISTENER_SECURITY_PROTOCOL_MAP.";
        check(NODE, &[listeners, advertised("PLAINTEXT://a:1,HOST://b:2")], both);
    }

    #[test]
    fn a_list_of_listeners_may_end_with_a_comma() {
        let config = read(&[], &[("KAFKA_ADVERTISED_LISTENERS", "A://a:1,B://b:2,")]).unwrap();
        assert_eq!(config.properties.get("advertised.listeners"), Some("A://a:1,B://b:2"));
        assert_eq!(config.properties.get("listeners"), Some("A://0.0.0.0:1,B://0.0.0.0:2"));
    }

    #[test]
    fn an_error_names_the_variable_or_file_to_correct() {
        let check = |mounted: &str, variable: (&str, &str), expected: &str| {
            let config = read(&[("/mounted", mounted)], &[variable]).unwrap();
            let message = config.validate(&config.properties).unwrap_err().to_string();
            assert!(message.ends_with(expected) && !message.contains('\n'), "{message}");
        };
        let valid = ("KAFKA_NUM_PARTITIONS", "1");
        check(NODE, ("KAFKA_NODE_ID", "one"), "INT. Check KAFKA_NODE_ID.");
        check(NODE, ("KAFKA_CFG_NODE_ID", "one"), "INT. Check KAFKA_CFG_NODE_ID.");
        check(&NODE.replace("id=1", "id=one"), valid, "INT. Check /mounted.");
        let without_roles = NODE.replace("process.roles=broker,controller", "");
        check(&without_roles, valid, "no default value. Check KAFKA_PROCESS_ROLES.");
    }

    #[test]
    fn a_misspelled_variable_causes_one_warning() {
        let config = read(&[("/mounted", NODE)], &[("KAFKA_NUM_PARTITON", "3")]).unwrap();
        let expected =
            "KAFKA_NUM_PARTITON is ignored, because it sets no known configuration. Did you mean KAFKA_NUM_PARTITIONS?";
        assert_eq!(config.warnings, [expected]);
        let node = config.validate(&config.properties).unwrap();
        assert!(!node.warnings().concat().contains("num.partiton"));
    }

    #[test]
    fn an_unusable_mounted_file_is_an_error() {
        let error = |file: (&str, &str)| format!("{:#}", read(&[file], &[]).unwrap_err());
        assert!(error(("/mounted/file", "")).starts_with("/mounted is a directory."));
        assert!(error(("/mounted", r"a=\u12")).starts_with("cannot parse /mounted: line 1"));
    }

    #[test]
    fn the_stored_spelling_of_the_same_uuid_is_kept() {
        let set = "MkU3OEVBNTcwNTJENDM2Qk";
        let same = "MkU3OEVBNTcwNTJENDM2Qg";
        let other = "MkU3OEVBNTcwNTJENDM2Qw";
        let config = read(&[], &[("CLUSTER_ID", set)]).unwrap();
        for (stored, expected) in [(same, same), (other, set)] {
            assert_eq!(
                config.choose_cluster_id(Some(stored.to_owned())).as_deref(),
                Some(expected)
            );
        }
    }

    #[test]
    fn the_images_defaults_complete_only_a_single_node() {
        let defaults = include_str!("../../../../../packaging/image/root/etc/kafka/docker/server.properties");
        let check = |variable: (&str, &str), key: &str, expected: Option<&str>, is_valid: bool| {
            let config = read(&[("/defaults", defaults)], &[variable]).unwrap();
            assert_eq!(config.properties.get(key), expected, "{variable:?}");
            let error = config.validate(&config.properties).err();
            assert_eq!(error.is_none(), is_valid, "{variable:?}: {error:?}");
        };
        let factor = "offsets.topic.replication.factor";
        let voters = "controller.quorum.voters";
        check(
            ("KAFKA_KLAMM_SCHEMA_REGISTRY_LISTENERS", "0.0.0.0:8081"),
            factor,
            Some("1"),
            true,
        );
        check(("KAFKA_KLAMM_CONSOLE_LISTENERS", ":9080"), factor, Some("1"), true);
        check(("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "2"), factor, Some("2"), true);
        check(("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@a:1"), factor, None, false);
        let both = Some("PLAINTEXT://0.0.0.0:1,CONTROLLER://localhost:9093");
        check(
            ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://a:1,"),
            "listeners",
            both,
            true,
        );
        let listeners = |list: &'static str| ("KAFKA_LISTENERS", list);
        check(listeners("PLAINTEXT://a:1"), "advertised.listeners", None, true);
        check(listeners("PLAINTEXT://a:1,CONTROLLER://:2"), voters, None, false);
    }

    #[test]
    fn the_defaults_of_confluent_local_complete_only_a_single_node() {
        let defaults = "node.id=1\nprocess.roles=broker,controller\ncontroller.listener.names=CONTROLLER";
        let listeners = "PLAINTEXT://:29092,CONTROLLER://:29093,PLAINTEXT_HOST://0.0.0.0:9092";
        for (mounted, is_valid) in [
            ("", true),
            ("node.id=1\nprocess.roles=controller, broker", true),
            ("node.id=2\ncontroller.quorum.voters=2@kafka:29093", false),
            ("controller.quorum.voters=1@kafka:29093", true),
            ("controller.quorum.voters=1@a:29093,2@b:29093", false),
            ("controller.quorum.bootstrap.servers=a:29093", false),
            ("process.roles=broker", false),
            ("node.id=1\ncontroller.listener.names=CONTROLLER", false),
        ] {
            let files = [("/defaults", defaults), ("/mounted", mounted)];
            let config = read(&files, &[("KAFKA_LISTENERS", listeners)]).unwrap();
            assert_eq!(config.has_default_quorum, is_valid, "{mounted}");
            let error = config.validate(&config.properties).err();
            assert_eq!(error.is_none(), is_valid, "{mounted}: {error:?}");
        }
        let voter = ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@kafka:29093");
        let config = read(&[], &[voter, ("KAFKA_LISTENERS", "PLAINTEXT_HOST://:9092")]).unwrap();
        assert!(!config.has_default_quorum);
    }
}
