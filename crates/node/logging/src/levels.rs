//! Log levels that can be changed at runtime (`kafka-configs --entity-type broker-loggers`).
//!
//! A logger is the target of a log line. A logger without its own level inherits from its nearest ancestor that has one, or
//! else from the root. The ancestors of a Klamm module are its parent modules, and then the corresponding Kafka logger.
//!
//! `tracing` caches the filter's decision for each call site until a level changes, so a disabled line costs no lookup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use klamm_server::{LogLevels, ROOT_LOGGER};
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::loggers;

/// The explicitly configured levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Levels {
    root: LevelFilter,
    loggers: BTreeMap<String, LevelFilter>,
}

/// The layer that disables the lines below their logger's level.
pub(super) struct LevelsLayer(Arc<ProcessLevels>);

/// The log levels of this process.
struct ProcessLevels {
    levels: Mutex<Levels>,
    /// The targets of the call sites that have been reached. Like a logger in Kafka, such a target can be configured even if
    /// no table lists it.
    targets: Mutex<BTreeSet<&'static str>>,
}

/// An empty, read-only set of log levels for a process that does not install the filter, such as a test.
#[derive(Debug)]
struct NoLevels;

/// Creates the filter that [`process_levels`] controls.
pub(super) fn create_filter(levels: Levels) -> LevelsLayer {
    let process = PROCESS.get_or_init(|| {
        Arc::new(ProcessLevels {
            levels: Mutex::new(levels),
            targets: Mutex::default(),
        })
    });
    LevelsLayer(process.clone())
}

/// Returns the log levels of this process.
pub fn process_levels() -> Arc<dyn LogLevels> {
    match PROCESS.get() {
        Some(process) => process.clone(),
        None => Arc::new(NoLevels),
    }
}

impl Levels {
    /// Returns INFO for all loggers.
    pub(super) fn new() -> Self {
        Self {
            root: LevelFilter::INFO,
            loggers: BTreeMap::new(),
        }
    }

    /// Sets the level of a logger, or with `None` lets the logger inherit its level.
    pub(super) fn set(&mut self, logger: &str, level: Option<LevelFilter>) {
        match (logger, level) {
            (ROOT_LOGGER, level) => self.root = level.unwrap_or(LevelFilter::INFO),
            (_, Some(level)) => drop(self.loggers.insert(logger.to_owned(), level)),
            (_, None) => drop(self.loggers.remove(logger)),
        }
    }

    /// Sets a logger to INFO if it would otherwise inherit a less verbose level from the root logger.
    pub(super) fn keep_at_info(&mut self, logger: &str) {
        if self.root < LevelFilter::INFO && self.nearest_level(logger).is_none() {
            self.set(logger, Some(LevelFilter::INFO));
        }
    }

    pub(super) fn effective_level(&self, logger: &str) -> LevelFilter {
        let inherited = || self.nearest_level(loggers::kafka_logger(logger)?);
        self.nearest_level(logger).or_else(inherited).unwrap_or(self.root)
    }

    fn nearest_level(&self, logger: &str) -> Option<LevelFilter> {
        let ancestors = self.loggers.iter().filter(|(name, _)| loggers::includes(name, logger));
        ancestors.max_by_key(|(name, _)| name.len()).map(|(_, level)| *level)
    }

    /// Returns the effective level of the root, the known and the configured loggers, and `targets`.
    fn all(&self, targets: &BTreeSet<&'static str>) -> BTreeMap<String, String> {
        let known = loggers::known_loggers(targets.iter().copied());
        let names = known.iter().copied().chain(self.loggers.keys().map(String::as_str));
        let levels = names.map(|logger| (logger, self.effective_level(logger)));
        levels
            .chain([(ROOT_LOGGER, self.root)])
            .map(|(logger, level)| (logger.to_owned(), level.to_string().to_uppercase()))
            .collect()
    }
}

impl ProcessLevels {
    fn update(&self, logger: &str, level: Option<LevelFilter>) {
        self.levels.lock().set(logger, level);
        // The lock must be free by now, because the rebuild queries the filter for every call site.
        tracing::callsite::rebuild_interest_cache();
    }

    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.levels.lock().effective_level(metadata.target())
    }
}

impl<S: Subscriber> Layer<S> for LevelsLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.0.targets.lock().insert(metadata.target());
        if self.0.is_enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.0.is_enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let levels = self.0.levels.lock();
        levels.loggers.values().copied().chain([levels.root]).max()
    }
}

impl fmt::Debug for ProcessLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.levels.lock().fmt(f)
    }
}

impl LogLevels for ProcessLevels {
    fn all(&self) -> BTreeMap<String, String> {
        let targets = self.targets.lock().clone();
        let levels = self.levels.lock().clone();
        levels.all(&targets)
    }

    fn set(&self, logger: &str, level: &str) -> bool {
        let level = parse_level(level);
        if level.is_some() {
            self.update(logger, level);
        }
        level.is_some()
    }

    fn unset(&self, logger: &str) -> bool {
        self.update(logger, None);
        true
    }
}

impl LogLevels for NoLevels {
    fn all(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn set(&self, _: &str, _: &str) -> bool {
        false
    }

    fn unset(&self, _: &str) -> bool {
        false
    }
}

/// Parses one of Log4j's level names in any case. FATAL maps to ERROR, and ALL to TRACE.
pub(super) fn parse_level(level: &str) -> Option<LevelFilter> {
    match level.trim().to_ascii_uppercase().as_str() {
        "FATAL" => Some(LevelFilter::ERROR),
        "ALL" => Some(LevelFilter::TRACE),
        // Reject an empty string, which the `tracing` library would parse as ERROR.
        "" => None,
        level => level.parse().ok(),
    }
}

static PROCESS: OnceLock<Arc<ProcessLevels>> = OnceLock::new();

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(entries: &str) -> Levels {
        let mut levels = Levels::new();
        for (logger, level) in entries.split(' ').filter_map(|entry| entry.split_once('=')) {
            levels.set(logger, parse_level(level));
        }
        levels
    }

    #[test]
    fn a_logger_inherits_from_its_nearest_configured_ancestor() {
        for (entries, logger, expected) in [
            ("", "kafka.log.LogManager", "info"),
            ("root=WARN klamm_log=DEBUG", "klamm_raft", "warn"),
            ("root=WARN root=", "klamm_raft", "info"),
            ("kafka=TRACE kafka.server=FATAL", "kafka.log.LogManager", "trace"),
            ("kafka=TRACE kafka.server=FATAL", "kafka.server.KafkaConfig", "error"),
            (
                "kafka=TRACE kafka.server=FATAL kafka.server=",
                "kafka.server.KafkaConfig",
                "trace",
            ),
            ("kafka.log.Log=OFF", "kafka.log.LogManager", "info"),
            ("klamm=DEBUG", "klamm_log::segment", "debug"),
            // A Klamm module follows its Kafka logger unless a Klamm name is configured.
            ("org.apache.kafka.raft=DEBUG", "klamm_quorum::peers", "debug"),
            ("org.apache.kafka.raft=DEBUG", "klamm_quorum::controller", "info"),
            ("org.apache.kafka.controller=DEBUG", "klamm_quorum::controller", "debug"),
            (
                "kafka.server.KafkaApis=DEBUG",
                "klamm_server::handlers::metadata",
                "debug",
            ),
            (
                "kafka=DEBUG klamm_server=WARN",
                "klamm_server::handlers::metadata",
                "warn",
            ),
        ] {
            assert_eq!(
                levels(entries).effective_level(logger).to_string(),
                expected,
                "{entries}: {logger}"
            );
        }
    }

    #[test]
    fn kafka_names_their_packages_and_reached_targets_are_listed() {
        let all = levels("kafka=DEBUG com.example=OFF").all(&BTreeSet::from(["a.b.Reached"]));
        for (logger, expected) in [
            ("root", "INFO"),
            ("kafka.authorizer.logger", "DEBUG"),
            ("kafka.request.logger", "DEBUG"),
            ("kafka.server", "DEBUG"),
            ("state.change.logger", "INFO"),
            ("org.apache.kafka.controller", "INFO"),
            ("klamm_server", "DEBUG"),
            ("com.example", "OFF"),
            ("a.b.Reached", "INFO"),
        ] {
            assert_eq!(all.get(logger).map(String::as_str), Some(expected), "{logger}");
        }
    }
}
