//! Maps environment variables to properties, as Kafka's container images do: `KAFKA_NUM_PARTITIONS` is
//! `num.partitions`, `__` stands for `_` and `___` for `-`. The prefix `KAFKA_CFG_` is accepted as `KAFKA_` in a
//! configuration for Bitnami's image. Key stores, and the files that hold their passwords, are named relative to
//! `/etc/kafka/secrets`.
//!
//! The images write `key=value` lines to a file in UTF-8, which Kafka reads as a properties file in ISO 8859-1. Values
//! are converted in the same way here, so that a password or a path has the same meaning in both.

use std::path::{Path, PathBuf};

use crate::bitnami_variables;
use crate::config_providers::ProviderSource;
use crate::error::ConfigError;
use crate::ignored_keys::is_node_key;
use crate::properties::Properties;

/// Variables that control the image's scripts and are not configuration keys.
const SCRIPT_VARIABLES: [&str; 13] = [
    "KAFKA_CLUSTER_ID",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_OPTS",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];

/// The configuration read from environment variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    pub properties: Properties,
    /// `CLUSTER_ID`, or its equivalent in other images: `KAFKA_CLUSTER_ID` or `KAFKA_KRAFT_CLUSTER_ID`.
    pub cluster_id: Option<String>,
    /// Warnings to log, one line each.
    pub warnings: Vec<String>,
}

impl Environment {
    /// Like [`Self::parse`], but also adopts the formatted data directory of another vendor's image.
    pub fn from_variables(
        variables: impl IntoIterator<Item = (String, String)>,
        files: &dyn ProviderSource,
    ) -> Result<Self, ConfigError> {
        let mut environment = Self::parse(variables, files)?;
        environment.adopt_data_directory(files);
        Ok(environment)
    }

    /// Builds the configuration from name-value pairs, ignoring variables that are unrelated to Kafka. A
    /// controller-only node must not advertise listeners. On other nodes, `listeners` defaults to the advertised
    /// listeners bound to all interfaces. TLS passwords are read from `files`.
    pub fn parse(
        variables: impl IntoIterator<Item = (String, String)>,
        files: &dyn ProviderSource,
    ) -> Result<Self, ConfigError> {
        let mut variables: Vec<(String, String)> = variables.into_iter().collect();
        // Sort so that errors are reproducible. "KAFKA_CFG_…" comes first, so that the official image's spelling of the
        // same key takes precedence.
        variables.sort_by_key(|(name, _)| (!name.starts_with(bitnami_variables::PREFIX), name.clone()));
        let mut environment = Self::default();
        environment
            .warnings
            .extend(bitnami_variables::remove_leftovers(&mut variables)?);
        for (name, value) in variables {
            match name.as_str() {
                // The images treat an empty value as unset.
                "CLUSTER_ID" if value.is_empty() => {}
                "CLUSTER_ID" => environment.cluster_id = Some(value),
                "KAFKA_CLUSTER_ID" | "KAFKA_KRAFT_CLUSTER_ID" => {
                    environment.cluster_id.get_or_insert(value);
                }
                _ => {
                    if let Some(key) = property_key(&name) {
                        environment.set_unescaped(&name, &key, &value)?;
                    }
                }
            }
        }
        environment.reject_zookeeper()?;
        environment.derive_listeners()?;
        environment.derive_stores(files)?;
        Ok(environment)
    }

    /// Sets `key` to `value`, which is parsed with the syntax of a properties file. `origin` is the environment variable or
    /// file that the value came from, and appears in messages.
    fn set_unescaped(&mut self, origin: &str, key: &str, value: &str) -> Result<(), ConfigError> {
        let parse = |value: &str| {
            let parsed = Properties::parse(format!("{VALUE_KEY}={value}").as_bytes());
            parsed.map_err(|error| ConfigError::new(format!("{origin}: {}", error.reason)))
        };
        let mut lines = parse(value)?;
        let first = lines.get(VALUE_KEY).unwrap_or_default();
        // Keep all lines of a multi-line PEM text or JAAS entry, although Kafka's images keep only the first line. No
        // working setup depends on that truncation, because Kafka cannot start with the truncated value.
        let is_incomplete =
            first.starts_with("-----BEGIN") || (key.ends_with("sasl.jaas.config") && !first.contains(';'));
        if is_incomplete && lines.iter().count() > 1 {
            lines = parse(&value.replace("\r\n", "\n").replace("\\\n", "").replace('\n', "\\n"))?;
        }
        if !value.is_ascii() {
            self.warnings.push(format!(
                "{origin} contains non-ASCII characters. As in Kafka's images, each of their bytes becomes one character; \
                 use \\uXXXX escapes to avoid that."
            ));
        }
        let mut has_dropped_lines = false;
        for line in lines.iter() {
            if line.key == VALUE_KEY {
                self.properties.set(key, line.value.as_str());
            } else if is_node_key(&line.key) {
                self.properties.set(line.key.as_str(), line.value.as_str());
            } else {
                // The line may be part of a secret, so it must not be logged as an unknown key.
                has_dropped_lines = true;
            }
        }
        if has_dropped_lines {
            self.warnings.push(format!(
                "{origin} has several lines. As in Kafka's images, the value ends at the first line that does not end with a \
                 backslash."
            ));
        }
        Ok(())
    }

    /// Rejects a ZooKeeper configuration. The message names environment variables, because a container has no file to edit.
    fn reject_zookeeper(&self) -> Result<(), ConfigError> {
        if self.properties.contains("process.roles") || !self.properties.contains("zookeeper.connect") {
            return Ok(());
        }
        Err(ConfigError::new(
            "KAFKA_ZOOKEEPER_CONNECT is for versions before Kafka 4.0, which has no ZooKeeper; set KAFKA_PROCESS_ROLES, \
             KAFKA_NODE_ID, KAFKA_CONTROLLER_LISTENER_NAMES and KAFKA_CONTROLLER_QUORUM_VOTERS instead. \
             If the cluster has data, migrate it to KRaft with Kafka 3.9 first.",
        ))
    }

    fn derive_listeners(&mut self) -> Result<(), ConfigError> {
        let is_set = |key: &str| self.properties.get(key).is_some_and(|value| !value.is_empty());
        let is_controller_only = self.properties.get("process.roles") == Some("controller");
        if is_controller_only {
            if is_set("advertised.listeners") {
                return Err(ConfigError::new(
                    "KAFKA_ADVERTISED_LISTENERS is not supported on a KRaft controller.",
                ));
            }
            self.properties.remove("advertised.listeners");
        } else if is_set("advertised.listeners") && !is_set("listeners") {
            let advertised = self.properties.get("advertised.listeners").unwrap_or_default();
            let listeners = with_wildcard_hosts(advertised);
            self.properties.set("listeners", listeners);
        }
        Ok(())
    }

    /// Uses the default data directory of another vendor's container image, if that directory is formatted and Kafka's
    /// default directory is not.
    fn adopt_data_directory(&mut self, files: &dyn ProviderSource) {
        let is_formatted = |directory: &str| files.exists(&Path::new(directory).join("meta.properties"));
        let is_configured = self.properties.contains("log.dirs") || self.properties.contains("log.dir");
        if self.properties.is_empty() || is_configured || is_formatted("/tmp/kafka-logs") {
            return;
        }
        if let Some(directory) = IMAGE_DATA_DIRECTORIES.into_iter().find(|path| is_formatted(path)) {
            // Set `log.dir`, which has lower precedence than `log.dirs`, so that an override of either key still applies.
            self.properties.set("log.dir", directory);
            self.warnings.push(format!(
                "KAFKA_LOG_DIRS is not set, so it defaults to {directory}, which is already formatted."
            ));
        }
    }

    /// Derives the store locations and passwords if the name of an advertised listener ends in `SSL`. Otherwise the store
    /// variables are ignored, as in Kafka's images.
    fn derive_stores(&mut self, files: &dyn ProviderSource) -> Result<(), ConfigError> {
        let advertised = self.properties.get("advertised.listeners").unwrap_or_default();
        let has_tls = advertised.contains("SSL://");
        let configured: Vec<&str> = STORE_KEYS
            .into_iter()
            .filter(|key| self.properties.contains(key))
            .collect();
        if !has_tls && !configured.is_empty() {
            let names: Vec<String> = configured.iter().map(|key| variable_name(key)).collect();
            let names = names.join(", ");
            self.warnings.push(format!(
                "{names}: ignored, because no advertised listener has a name that ends in SSL. For other names, set \
                 KAFKA_SSL_KEYSTORE_LOCATION and the other ssl.* keys directly."
            ));
        }
        let file_names = configured
            .iter()
            .map(|key| (*key, self.properties.get(key).unwrap_or_default().to_owned()));
        let file_names: Vec<(&str, String)> = file_names.filter(|(_, name)| !name.is_empty()).collect();
        // Remove the image-specific store keys, because they are not Kafka configuration keys.
        STORE_KEYS.iter().for_each(|key| self.properties.remove(key));
        if !has_tls {
            return Ok(());
        }
        self.derive_store("keystore", &["key", "keystore"], &file_names, files)?;
        let client_auth = self.properties.get("ssl.client.auth").unwrap_or_default();
        if client_auth.contains("required") || client_auth.contains("requested") {
            self.derive_store("truststore", &["truststore"], &file_names, files)?;
        }
        Ok(())
    }

    /// Sets the location and the passwords of a key store or trust store from the file names in `configured`. All the file
    /// names are required, unless the store's location is set directly.
    fn derive_store(
        &mut self,
        store: &str,
        passwords: &[&str],
        configured: &[(&str, String)],
        files: &dyn ProviderSource,
    ) -> Result<(), ConfigError> {
        let file_name_for = |key: &str| {
            configured
                .iter()
                .find(|(known, _)| *known == key)
                .map(|(_, name)| name.clone())
        };
        let secret = |key: &str| {
            let name = file_name_for(key)
                .ok_or_else(|| ConfigError::new(format!("{} environment variable not set", variable_name(key))))?;
            let path = Path::new(SECRETS_DIRECTORY).join(name);
            if !files.exists(&path) {
                return Err(ConfigError::new(format!("{} file does not exist", path.display())));
            }
            Ok(path)
        };
        let location = format!("ssl.{store}.location");
        let filename = format!("ssl.{store}.filename");
        let has_location = self.properties.get(&location).is_some_and(|path| !path.is_empty());
        let is_direct = has_location && file_name_for(&filename).is_none();
        if !is_direct {
            self.set_path(&location, secret(&filename)?);
        }
        for password in passwords {
            let credentials = format!("ssl.{password}.credentials");
            if !is_direct || file_name_for(&credentials).is_some() {
                self.set_password(&format!("ssl.{password}.password"), &secret(&credentials)?, files)?;
            }
        }
        Ok(())
    }

    fn set_path(&mut self, key: &str, path: PathBuf) {
        self.properties.set(key, path.display().to_string());
    }

    /// Sets `key` to the content of a file. Trailing newlines are removed, as a shell does.
    fn set_password(&mut self, key: &str, path: &Path, files: &dyn ProviderSource) -> Result<(), ConfigError> {
        let content = files.file(path).ok().flatten();
        let text = content.and_then(|content| String::from_utf8(content).ok());
        let text = text.ok_or_else(|| ConfigError::new(format!("{} cannot be read", path.display())))?;
        self.set_unescaped(&path.display().to_string(), key, text.trim_end_matches('\n'))
    }
}

/// Returns the name of the environment variable that sets `key`. The key must contain neither `_` nor `-`.
fn variable_name(key: &str) -> String {
    format!("KAFKA_{}", key.replace('.', "_").to_uppercase())
}

/// Returns the key that a variable sets, or `None` if it sets no key.
pub fn property_key(variable: &str) -> Option<String> {
    if SCRIPT_VARIABLES.contains(&variable) {
        return None;
    }
    let name = variable
        .strip_prefix(bitnami_variables::PREFIX)
        .or(variable.strip_prefix("KAFKA_"))?;
    // Replace characters in the same order as Kafka's container images: first every underscore becomes a dot, and then runs
    // of dots are replaced.
    let key = name
        .to_lowercase()
        .replace('_', ".")
        .replace("...", "-")
        .replace("..", "_");
    (!key.is_empty()).then_some(key)
}

/// Image-specific keys that name files in [`SECRETS_DIRECTORY`] and are translated to Kafka's keys.
const STORE_KEYS: [&str; 5] = [
    "ssl.keystore.filename",
    "ssl.keystore.credentials",
    "ssl.key.credentials",
    "ssl.truststore.filename",
    "ssl.truststore.credentials",
];
/// The default data directories of Confluent's and Bitnami's images.
const IMAGE_DATA_DIRECTORIES: [&str; 2] = ["/var/lib/kafka/data", "/bitnami/kafka/data"];
const SECRETS_DIRECTORY: &str = "/etc/kafka/secrets";
/// A placeholder key, used to parse the value of an environment variable as a properties file. A later line of the value
/// cannot have the same key by accident, because environment variables cannot contain NUL.
const VALUE_KEY: &str = "\0";

/// Replaces each host, the text between "://" and the next colon, with 0.0.0.0.
fn with_wildcard_hosts(advertised: &str) -> String {
    let mut listeners = String::new();
    let mut rest = advertised;
    while let Some((before, after)) = rest.split_once("://") {
        listeners.push_str(before);
        listeners.push_str("://");
        rest = match after.split_once(':') {
            Some((_, after)) => {
                listeners.push_str("0.0.0.0:");
                after
            }
            None => after,
        };
    }
    listeners.push_str(rest);
    listeners
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_providers::MemorySource;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, ConfigError> {
        let owned = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Environment::from_variables(owned, &FakeSecrets)
    }

    struct FakeSecrets;

    impl ProviderSource for FakeSecrets {
        fn file(&self, path: &Path) -> std::io::Result<Option<Vec<u8>>> {
            Ok(self.exists(path).then(|| b"pass word\n\n".to_vec()))
        }

        fn exists(&self, path: &Path) -> bool {
            path.starts_with("/etc/kafka/secrets") && !path.ends_with("missing")
        }

        fn variable(&self, _: &str) -> Option<String> {
            None
        }

        fn system_property(&self, _: &str) -> Option<&str> {
            None
        }
    }

    #[test]
    fn variable_names_map_to_keys_as_in_the_images() {
        let check = |variable: &str, expected: Option<&str>| {
            assert_eq!(property_key(variable).as_deref(), expected, "{variable}");
        };
        check("KAFKA_NUM_PARTITIONS", Some("num.partitions"));
        check("KAFKA_A__B", Some("a_b"));
        check("KAFKA_A___B", Some("a-b"));
        check(
            "KAFKA_LISTENER_NAME_SASL__SSL_PLAIN_SASL_JAAS_CONFIG",
            Some("listener.name.sasl_ssl.plain.sasl.jaas.config"),
        );
        check("KAFKA_CFG_NODE_ID", Some("node.id"));
        check("KAFKA_CFG_KAFKA_METRICS_REPORTERS", Some("kafka.metrics.reporters"));
        check("KAFKA_KAFKA_METRICS_REPORTERS", Some("kafka.metrics.reporters"));
        check("KAFKA_KLAMM_METRICS_LISTENERS", Some("klamm.metrics.listeners"));
        check("KAFKA_HEAP_OPTS", None);
        check("PATH", None);
    }

    #[test]
    fn listeners_default_to_the_advertised_listeners() {
        let check = |variables: &[(&str, &str)], expected: Option<&str>| {
            assert_eq!(read(variables).unwrap().properties.get("listeners"), expected);
        };
        let advertised = ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://a.b:9092,X://[::1]:19092");
        check(
            &[advertised, ("KAFKA_LISTENERS", "PLAINTEXT://:1")],
            Some("PLAINTEXT://:1"),
        );
        check(
            &[("KAFKA_ADVERTISED_LISTENERS", "A://h:1,B://i:2")],
            Some("A://0.0.0.0:1,B://0.0.0.0:2"),
        );
        check(&[("KAFKA_NODE_ID", "1")], None);
        check(
            &[
                ("KAFKA_PROCESS_ROLES", "controller"),
                ("KAFKA_ADVERTISED_LISTENERS", ""),
            ],
            None,
        );
        let invalid = [("KAFKA_PROCESS_ROLES", "controller"), advertised];
        let message = "KAFKA_ADVERTISED_LISTENERS is not supported on a KRaft controller.";
        assert_eq!(read(&invalid).unwrap_err().message(), message);
    }

    #[test]
    fn store_settings_are_derived_from_file_names() {
        let tls = [
            ("KAFKA_ADVERTISED_LISTENERS", "SSL://h:1"),
            ("KAFKA_SSL_KEYSTORE_FILENAME", "k.p12"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "key"),
            ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "store"),
        ];
        let trust = [
            ("KAFKA_SSL_CLIENT_AUTH", "required"),
            ("KAFKA_SSL_TRUSTSTORE_FILENAME", "t.p12"),
            ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "trust"),
        ];
        let both = read(&[tls.as_slice(), &trust].concat()).unwrap();
        for (key, expected) in [
            ("ssl.keystore.location", Some("/etc/kafka/secrets/k.p12")),
            ("ssl.key.password", Some("pass word")),
            ("ssl.keystore.password", Some("pass word")),
            ("ssl.truststore.location", Some("/etc/kafka/secrets/t.p12")),
            ("ssl.truststore.password", Some("pass word")),
            ("ssl.keystore.filename", None),
            ("ssl.truststore.credentials", None),
        ] {
            assert_eq!(both.properties.get(key), expected, "{key}");
        }
        assert!(both.warnings.is_empty());
        let error_for = |variables: &[(&str, &str)]| read(variables).unwrap_err().to_string();
        let message = "KAFKA_SSL_KEYSTORE_FILENAME environment variable not set";
        assert_eq!(error_for(&tls[..1]), message);
        let message = "/etc/kafka/secrets/missing file does not exist";
        assert_eq!(
            error_for(&[tls[0], ("KAFKA_SSL_KEYSTORE_FILENAME", "missing")]),
            message
        );
        let message = "KAFKA_SSL_TRUSTSTORE_FILENAME environment variable not set";
        assert_eq!(error_for(&[tls.as_slice(), &trust[..1]].concat()), message);
    }

    #[test]
    fn store_variables_without_tls_are_reported() {
        let environment = read(&[
            ("KAFKA_OPTS", "-Djava.security.auth.login.config=/jaas"),
            ("KAFKA_HEAP_OPTS", "-Xmx1G"),
            ("KAFKA_VERSION", "4.3.1"),
            ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://h:1"),
            ("KAFKA_SSL_KEYSTORE_FILENAME", "k.p12"),
        ])
        .unwrap();
        let expected = [
            "KAFKA_SSL_KEYSTORE_FILENAME: ignored, because no advertised listener has a name that ends in SSL. For \
             other names, set KAFKA_SSL_KEYSTORE_LOCATION and the other ssl.* keys directly.",
        ];
        assert_eq!(environment.warnings, expected);
        assert!(!environment.properties.contains("ssl.keystore.location"));
    }

    #[test]
    fn the_variables_of_the_official_image_take_precedence() {
        let environment = read(&[
            ("KAFKA_CLUSTER_ID", "b"),
            ("CLUSTER_ID", "a"),
            ("KAFKA_NODE_ID", "1"),
            ("KAFKA_CFG_NODE_ID", "2"),
        ]);
        let environment = environment.unwrap();
        assert_eq!(environment.cluster_id.as_deref(), Some("a"));
        assert_eq!(environment.properties.get("node.id"), Some("1"));
        assert!(!environment.properties.contains("cluster.id"));
    }

    #[test]
    fn values_are_parsed_as_properties_text() {
        let check = |variable: &str, value: &str, expected: &str, warnings: usize| {
            let environment = read(&[(variable, value)]).unwrap();
            let pairs: Vec<_> = (environment.properties.iter())
                .map(|entry| (entry.key.clone(), entry.value.as_str()))
                .collect();
            assert_eq!(pairs, [(property_key(variable).unwrap(), expected)]);
            assert_eq!(environment.warnings.len(), warnings, "{value}");
            assert!(!environment.warnings.concat().contains("canary"));
        };
        let password = "KAFKA_SSL_KEY_PASSWORD";
        let jaas = "KAFKA_SASL_JAAS_CONFIG";
        check(password, r"a\\b\c\u00e4", "a\\bc\u{e4}", 0);
        check(password, " =a:b#c \n", "=a:b#c ", 0);
        check(password, "\u{e4}", "\u{c3}\u{a4}", 1);
        check(password, "a\ncanary", "a", 1);
        check(jaas, "a.B required \\\n  c=\"d\";", "a.B required c=\"d\";", 0);
        check(
            jaas,
            "a.B required\n  c=\"d\\\\\\\\\";",
            "a.B required\n  c=\"d\\\\\";",
            0,
        );
        check("KAFKA_SSL_KEYSTORE_KEY", "-----BEGIN A\nb\n", "-----BEGIN A\nb\n", 0);
        let two = read(&[("KAFKA_NODE_ID", "1\nssl.client.auth=required")]).unwrap();
        assert_eq!(two.properties.get("ssl.client.auth"), Some("required"));
        let error = read(&[(password, r"\users")]).unwrap_err();
        assert_eq!(error.message(), r"KAFKA_SSL_KEY_PASSWORD: Malformed \uxxxx encoding.");
    }

    #[test]
    fn store_locations_can_be_set_directly() {
        let environment = read(&[
            ("KAFKA_ADVERTISED_LISTENERS", "SSL://h:1"),
            ("KAFKA_SSL_KEYSTORE_LOCATION", "/k.p12"),
            ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "store"),
            ("KAFKA_SSL_CLIENT_AUTH", "required"),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/t.p12"),
        ]);
        let properties = environment.unwrap().properties;
        assert_eq!(properties.get("ssl.keystore.location"), Some("/k.p12"));
        assert_eq!(properties.get("ssl.keystore.password"), Some("pass word"));
        assert_eq!(properties.get("ssl.key.password"), None);
        assert_eq!(properties.get("ssl.truststore.location"), Some("/t.p12"));
    }

    #[test]
    fn a_formatted_directory_of_another_image_is_the_default() {
        let check = |formatted: &[&str], variable: &str, expected: Option<&str>| {
            let mut files = MemorySource::default();
            for directory in formatted {
                files = files.with_file(&format!("{directory}/meta.properties"), "");
            }
            let environment = Environment::from_variables([(variable.to_owned(), "1".to_owned())], &files).unwrap();
            assert_eq!(environment.properties.get("log.dir"), expected);
            assert_eq!(environment.warnings.len(), usize::from(expected.is_some()));
        };
        let [confluent, bitnami] = IMAGE_DATA_DIRECTORIES;
        check(&[], "KAFKA_NODE_ID", None);
        check(&[confluent], "KAFKA_NODE_ID", Some(confluent));
        check(&[bitnami], "KAFKA_NODE_ID", Some(bitnami));
        check(&[confluent, "/tmp/kafka-logs"], "KAFKA_NODE_ID", None);
        check(&[confluent], "KAFKA_LOG_DIRS", None);
        check(&[confluent], "PATH", None);
    }

    #[test]
    fn bitnami_variables_apply_only_if_they_define_the_node() {
        let plain = ("KAFKA_PROCESS_ROLES", "broker");
        let bitnami = ("KAFKA_CFG_PROCESS_ROLES", "broker");
        for name in [
            "KAFKA_CFG_LOG_RETENTION_MS",
            "KAFKA_CFG_LOG_DIRS",
            "KAFKA_CFG_SSL_CLIENT_AUTH",
        ] {
            let variable = (name, "1000");
            let key = property_key(name).unwrap();
            for variables in [&[plain, variable][..], &[plain, bitnami, variable], &[variable]] {
                assert!(read(variables).unwrap_err().message().starts_with(name));
            }
            let applied = read(&[bitnami, ("KAFKA_BROKER_ID", "1"), variable]).unwrap();
            assert_eq!(applied.properties.get(&key), Some("1000"));
            let replaced = read(&[plain, variable, (&variable_name(&key), "5")]).unwrap();
            assert_eq!(replaced.properties.get(&key), Some("5"));
        }
        let ignored = read(&[plain, ("KAFKA_CFG_NUM_PARTITIONS", "3")]).unwrap();
        assert!(!ignored.properties.contains("num.partitions"));
        assert!(ignored.warnings[0].starts_with("KAFKA_CFG_NUM_PARTITIONS: ignored"));
    }
}
