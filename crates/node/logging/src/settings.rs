//! Reads the logging settings from environment variables, JVM options and Log4j files.
//!
//! An invalid setting produces a warning and keeps its default, so that a typo does not prevent the node from starting.

use std::path::{Path, PathBuf};

use klamm_config::{ProviderSource, location_path};
use klamm_config_loader::LocalSource;
use klamm_server::ROOT_LOGGER;
use tracing::level_filters::LevelFilter;

use super::file::Rotation;
use super::format::Format;
use super::levels::{Levels, parse_level};
use super::{StdoutUse, log4j};

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) levels: Levels,
    /// The Log4j files whose levels apply.
    pub(super) log4j_files: Vec<PathBuf>,
    pub(super) format: Format,
    /// The directory of `server.log`, or `None` to write no file.
    pub(super) directory: Option<PathBuf>,
    pub(super) rotation: Rotation,
    pub(super) stdout: StdoutUse,
    /// The problems to log once logging has started.
    pub(super) warnings: Vec<String>,
}

impl Settings {
    /// Reads the settings. `properties_file` is the node's configuration, whose directory may contain a Log4j file.
    pub(super) fn read(source: LocalSource<'_>, properties_file: Option<&Path>) -> Self {
        let environment = source.environment;
        let directory = environment
            .system_property("kafka.logs.dir")
            .or(environment.variable("LOG_DIR"));
        let mut warnings = Vec::new();
        let mut variable = |name: &str, expected: &str, is_valid: fn(&str) -> bool| {
            let value = environment.variable(name)?.trim().to_lowercase();
            if !value.is_empty() && !is_valid(&value) {
                warnings.push(format!("ignoring {name}={value}: the value must be {expected}"));
            }
            is_valid(&value).then_some(value)
        };
        let format = variable("KLAMM_LOG_FORMAT", "text or json", |value| {
            matches!(value, "text" | "json")
        });
        let stdout = variable("KLAMM_LOG_STDOUT", "all or startup", |value| {
            matches!(value, "all" | "startup")
        });
        let bytes_max = variable("KLAMM_LOG_FILE_BYTES", "a number of at least 4096", |value| {
            value.parse().is_ok_and(|bytes: u64| bytes >= 4096)
        });
        let backups = variable("KLAMM_LOG_FILE_BACKUPS", "a number from 0 to 1000", |value| {
            value.parse().is_ok_and(|backups: u16| backups <= 1000)
        });
        let mut settings = Self {
            levels: Levels::new(),
            log4j_files: Vec::new(),
            format: if format.as_deref() == Some("json") {
                Format::Json
            } else {
                Format::Text
            },
            directory: directory.filter(|path| !path.is_empty()).map(PathBuf::from),
            rotation: Rotation {
                bytes_max: bytes_max.and_then(|value| value.parse().ok()).unwrap_or(100 << 20),
                backups: backups.and_then(|value| value.parse().ok()).unwrap_or(9),
            },
            stdout: if stdout.as_deref() == Some("startup") {
                StdoutUse::Startup
            } else {
                StdoutUse::All
            },
            warnings,
        };
        settings.read_levels(source, properties_file);
        for path in log4j_paths(source, properties_file) {
            settings.warn_about_appenders(source, &path);
        }
        settings
    }

    /// Names the destinations in a Log4j file that receive no lines.
    fn warn_about_appenders(&mut self, source: LocalSource<'_>, path: &Path) {
        // `kafka-server-start.sh` always sets the directory, but `klamm check` may run without it.
        let directory = self.directory.as_deref().unwrap_or(Path::new("$LOG_DIR"));
        let own_file = directory.join("server.log");
        let appenders = log4j::read_appenders(path, &source, directory).unwrap_or_default();
        let destinations = appenders
            .into_iter()
            .map(|appender| appender.file.unwrap_or(appender.name));
        let unused: Vec<String> = destinations
            .filter(|destination| Path::new(destination) != own_file)
            .collect();
        if !unused.is_empty() {
            self.warnings.push(format!(
                "these appenders of {} receive no lines: {}; collect the log from standard output or {}",
                path.display(),
                unused.join(", "),
                own_file.display()
            ));
        }
    }

    /// Applies `KLAMM_LOG`, or else the Log4j files followed by the variables of Kafka's container images.
    fn read_levels(&mut self, source: LocalSource<'_>, properties_file: Option<&Path>) {
        // As in Kafka's default configuration, a verbose root logger does not enable the request log.
        self.levels.set("kafka.request.logger", Some(LevelFilter::WARN));
        if let Some(text) = source.environment.variable("KLAMM_LOG") {
            return self.apply_list("KLAMM_LOG", text);
        }
        for path in log4j_paths(source, properties_file) {
            let origin = path.display().to_string();
            match log4j::read_levels(&path, &source) {
                Ok(levels) => {
                    levels
                        .iter()
                        .for_each(|(logger, level)| self.apply(&origin, logger, level));
                    self.log4j_files.push(path);
                }
                Err(error) => self
                    .warnings
                    .push(format!("cannot read the log levels in {origin}: {error}")),
            }
        }
        for name in ["KAFKA_LOG4J_ROOT_LOGLEVEL", "KAFKA_LOG4J_LOGGERS"] {
            self.apply_list(name, source.environment.variable(name).unwrap_or_default());
        }
        if source.environment.variable("KAFKA_LOG4J_ROOT_LOGLEVEL").is_some() {
            for logger in STARTUP_LOGGERS {
                self.levels.keep_at_info(logger);
            }
        }
    }

    /// Applies a list such as `info,klamm_raft=debug`.
    fn apply_list(&mut self, origin: &str, text: &str) {
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (logger, level) = entry.split_once('=').unwrap_or((ROOT_LOGGER, entry));
            self.apply(origin, logger.trim(), level);
        }
    }

    fn apply(&mut self, origin: &str, logger: &str, level: &str) {
        match parse_level(level) {
            Some(level) => self.levels.set(logger, Some(level)),
            None => self.warnings.push(format!(
                "ignoring the level '{level}' of the logger {logger} in {origin}: use OFF, ERROR, WARN, INFO, DEBUG or TRACE"
            )),
        }
    }
}

/// Returns the Log4j files that the JVM options name, or else the one next to the node's properties file, which is where
/// Kafka's distribution has it.
fn log4j_paths(source: LocalSource<'_>, properties_file: Option<&Path>) -> Vec<PathBuf> {
    let environment = source.environment;
    let named = LOG4J_PROPERTIES
        .iter()
        .find_map(|name| environment.system_property(name));
    if let Some(list) = named.or(environment.variable("LOG4J_CONFIGURATION_FILE")) {
        let locations = list
            .split(',')
            .map(|location| location.trim().trim_matches(['"', '\'']));
        // A remote URL is reported as a file that does not exist.
        return locations
            .map(|location| location_path(location).unwrap_or_else(|| location.into()))
            .collect();
    }
    let siblings = properties_file
        .into_iter()
        .flat_map(|file| LOG4J_FILES.map(|name| file.with_file_name(name)));
    siblings.filter(|path| source.exists(path)).take(1).collect()
}

/// The loggers of the lines that Testcontainers waits for. In Kafka's images, the root level does not hide those lines.
const STARTUP_LOGGERS: [&str; 2] = [
    "kafka.server.KafkaRaftServer",
    "org.apache.kafka.server.BrokerLifecycleManager",
];
const LOG4J_PROPERTIES: [&str; 3] = [
    "log4j2.configurationFile",
    "log4j.configurationFile",
    "log4j.configuration",
];
const LOG4J_FILES: [&str; 3] = ["log4j2.yaml", "log4j2.yml", "log4j2.properties"];

#[cfg(test)]
mod tests {
    use klamm_io::{ProcessEnvironment, RealDisk};

    use super::*;

    /// Reads the settings of a node that has a `log4j2.yaml` next to its properties file. `DIR` in a value stands for
    /// their directory.
    fn read(variables: &[(&str, &str)]) -> Settings {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("log4j2.yaml"),
            "Configuration: {Loggers: {Root: {level: DEBUG}}}",
        )
        .unwrap();
        std::fs::write(dir.path().join("other.properties"), "rootLogger.level=ERROR").unwrap();
        let expand = |value: &str| value.replace("DIR", &dir.path().display().to_string());
        let source = LocalSource {
            disk: &RealDisk,
            environment: &ProcessEnvironment::new(
                variables
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), expand(value))),
            ),
        };
        Settings::read(source, Some(&dir.path().join("server.properties")))
    }

    #[test]
    fn the_sources_of_levels_apply_in_order_of_precedence() {
        let other = (
            "KAFKA_LOG4J_OPTS",
            "-Dlog4j2.configurationFile=file:DIR/other.properties",
        );
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[], "debug"),
            (&[other], "error"),
            (
                &[(
                    "KAFKA_OPTS",
                    "-Dlog4j.configurationFile=DIR/other.properties,file://DIR/log4j2.yaml",
                )],
                "debug",
            ),
            (&[other, ("KAFKA_LOG4J_ROOT_LOGLEVEL", "WARN")], "warn"),
            (&[other, ("KAFKA_LOG4J_LOGGERS", "a=OFF, kafka=TRACE")], "trace"),
            (
                &[other, ("KAFKA_LOG4J_ROOT_LOGLEVEL", "WARN"), ("KLAMM_LOG", "a=off")],
                "info",
            ),
            (&[("KLAMM_LOG", "trace")], "trace"),
        ];
        for (variables, expected) in cases {
            let settings = read(variables);
            assert_eq!(
                settings.levels.effective_level("kafka.log.LogManager").to_string(),
                expected,
                "{variables:?}"
            );
            assert_eq!(
                settings.levels.effective_level("kafka.request.logger"),
                LevelFilter::WARN
            );
            assert_eq!(settings.warnings, [""; 0]);
        }
    }

    #[test]
    fn the_file_and_the_format_are_configurable() {
        let settings = read(&[
            ("LOG_DIR", "/a"),
            ("KAFKA_OPTS", "-Dkafka.logs.dir=/b"),
            ("KLAMM_LOG_FORMAT", "JSON"),
            ("KLAMM_LOG_FILE_BYTES", "5000"),
            ("KLAMM_LOG_FILE_BACKUPS", "0"),
        ]);
        let rotation = Rotation {
            bytes_max: 5000,
            backups: 0,
        };
        assert_eq!(
            (settings.directory, settings.format, settings.rotation),
            (Some("/b".into()), Format::Json, rotation)
        );
        assert_eq!(read(&[("LOG_DIR", "")]).directory, None);
    }

    #[test]
    fn an_invalid_setting_causes_a_warning_and_keeps_the_default() {
        for (name, value, expected) in [
            (
                "KLAMM_LOG_FORMAT",
                "xml",
                "ignoring KLAMM_LOG_FORMAT=xml: the value must be text or json",
            ),
            (
                "KLAMM_LOG_FILE_BYTES",
                "1",
                "the value must be a number of at least 4096",
            ),
            (
                "KLAMM_LOG_FILE_BACKUPS",
                "-1",
                "the value must be a number from 0 to 1000",
            ),
            (
                "KLAMM_LOG",
                "kafka=loud",
                "ignoring the level 'loud' of the logger kafka in KLAMM_LOG",
            ),
            (
                "LOG4J_CONFIGURATION_FILE",
                "DIR/missing.yaml",
                "missing.yaml: the file does not exist",
            ),
        ] {
            let settings = read(&[(name, value)]);
            assert!(
                matches!(&settings.warnings[..], [only] if only.contains(expected)),
                "{settings:?}"
            );
            let rotation = Rotation {
                bytes_max: 100 << 20,
                backups: 9,
            };
            assert_eq!((settings.format, settings.rotation), (Format::Text, rotation));
        }
    }

    #[test]
    fn the_root_level_variable_does_not_hide_the_startup_lines() {
        for (root, loggers, expected) in [
            ("WARN", "", LevelFilter::INFO),
            ("DEBUG", "", LevelFilter::DEBUG),
            ("WARN", "kafka=ERROR,org.apache.kafka=ERROR", LevelFilter::ERROR),
        ] {
            let levels = read(&[("KAFKA_LOG4J_ROOT_LOGLEVEL", root), ("KAFKA_LOG4J_LOGGERS", loggers)]).levels;
            assert_eq!(
                STARTUP_LOGGERS.map(|logger| levels.effective_level(logger)),
                [expected; 2]
            );
        }
    }
}
