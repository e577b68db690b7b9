//! Tests running Apache Kafka and Klamm alternately on one log directory. Each implementation must serve the data that the
//! other wrote, and append to it.
//!
//! After a turn, `kafka-dump-log` must read each file of the directory without errors. Running the case against Apache
//! Kafka alone validates the test itself.
//!
//! Before each swap, `klamm check` must find no obstacle, and `klamm status`, `export` and `import` must work.

pub(crate) mod dump_log;
mod history;
pub(crate) mod migration_tools;
pub(crate) mod offsets;
pub(crate) mod settings;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use klamm_testkit::retry;

use self::settings::Settings;
use crate::case::CaseContext;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::node::{Implementation, Node, Properties};

pub(crate) use history::History;

const TURNS: usize = 10;
const TURNS_SHORT: usize = 2;
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(20);

/// Ends every turn with SIGTERM.
pub(crate) fn clean(context: &CaseContext<'_>) -> Result<()> {
    swap(context, StopMode::Stopped)
}

/// Ends every turn with SIGKILL. Acknowledged records must survive.
pub(crate) fn killed(context: &CaseContext<'_>) -> Result<()> {
    swap(context, StopMode::Killed)
}

/// Runs one turn with SIGTERM and one with SIGKILL, so that an older release needs only three JVM starts. `kafka-dump-log` reads
/// only Klamm's files, and in a short run only after the first turn.
pub(crate) fn older_release(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default()
        // Each implementation finds metadata snapshots of the other.
        .with("metadata.log.max.record.bytes.between.snapshots", "1024")
        .with("offsets.topic.num.partitions", "3")
        // A restarted broker cannot register until the session of the killed process has expired.
        .with("broker.session.timeout.ms", "4000")
        .with("broker.heartbeat.interval.ms", "500");
    let mut swap = DirectorySwap::format(context, properties, false)?;
    for (turn, stop_mode) in [StopMode::Stopped, StopMode::Killed].into_iter().enumerate() {
        for implementation in [Implementation::Kafka, Implementation::Klamm] {
            swap.run_turn(implementation, turn, stop_mode)
                .with_context(|| format!("turn {} of {implementation}", turn + 1))?;
        }
        if turn == 0 || !context.options.short {
            swap.check_files(stop_mode)?;
        }
    }
    swap.return_to_kafka()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopMode {
    Stopped,
    Killed,
}

impl StopMode {
    /// Returns the indexes to check: a killed node's indexes end in zeros, and its last segments are not flushed.
    fn valid_indexes(self) -> dump_log::Indexes {
        match self {
            Self::Stopped => dump_log::Indexes::All,
            Self::Killed => dump_log::Indexes::None,
        }
    }
}

fn swap(context: &CaseContext<'_>, stop_mode: StopMode) -> Result<()> {
    let mut swap = DirectorySwap::format(context, Properties::default(), stop_mode == StopMode::Stopped)?;
    let turns = if context.options.short { TURNS_SHORT } else { TURNS };
    for turn in 0..turns {
        for implementation in [Implementation::Kafka, context.implementation] {
            swap.run_turn(implementation, turn, stop_mode)
                .and_then(|()| swap.check_files(stop_mode))
                .with_context(|| format!("turn {} of {implementation}", turn + 1))?;
        }
    }
    swap.return_to_kafka()?;
    swap.check_files(StopMode::Stopped)
}

/// A node, and everything that the test has stored on it.
struct DirectorySwap {
    node: Node,
    history: History,
    /// `None` before the first turn.
    settings: Option<Settings>,
    /// A run against Apache Kafka alone has no Klamm binary.
    has_klamm: bool,
}

impl DirectorySwap {
    fn format(context: &CaseContext<'_>, mut properties: Properties, deletes_records: bool) -> Result<Self> {
        properties = properties.with("log.initial.task.delay.ms", "1000");
        for (key, value) in ANONYMOUS_AUTHORIZATION {
            properties = properties.with(key, value);
        }
        Ok(Self {
            node: Node::format(Implementation::Kafka, context.directory, &properties)?,
            history: History::new(now_ms()?, deletes_records),
            settings: None,
            has_klamm: context.implementation == Implementation::Klamm,
        })
    }

    fn run_turn(&mut self, implementation: Implementation, turn: usize, stop_mode: StopMode) -> Result<()> {
        self.start(implementation)?;
        self.history.extend(self.node.broker_port, turn).context("append")?;
        let is_first_turn = self.settings.is_none();
        if is_first_turn {
            Settings::create_topic(&mut self.node.connect()?, 1)?;
        }
        self.settings
            .get_or_insert_default()
            .extend(&mut self.node.connect()?)?;
        self.verify().context("verify after the append")?;
        if self.has_klamm {
            migration_tools::import_and_export(&self.node, is_first_turn)?;
            migration_tools::check_before_stop(&self.node)?;
        }
        match stop_mode {
            StopMode::Stopped => self.node.stop(),
            StopMode::Killed => self.node.kill(),
        }
    }

    /// Checks that Apache Kafka recovers the directory, regardless of which implementation ran last.
    fn return_to_kafka(&mut self) -> Result<()> {
        self.start(Implementation::Kafka).context("the last start of kafka")?;
        self.node.stop()
    }

    fn start(&mut self, implementation: Implementation) -> Result<()> {
        if self.node.implementation == Implementation::Klamm {
            migration_tools::prepare_rollback(&self.node.properties_path(), &self.node.log_directory())?;
        }
        self.node.switch_implementation(implementation);
        self.node.start()?;
        self.verify().context("verify after the start")
    }

    fn verify(&self) -> Result<()> {
        if let Some(settings) = &self.settings {
            retry(SETTINGS_TIMEOUT, || {
                settings.verify(&mut self.node.connect()?, self.node.implementation)
            })?;
        }
        self.history.verify(self.node.broker_port)
    }

    fn check_files(&self, stop_mode: StopMode) -> Result<()> {
        dump_log::check(&self.node.log_directory(), stop_mode.valid_indexes())
    }
}

pub(crate) fn now_ms() -> Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(i64::try_from(since.as_millis())?)
}
