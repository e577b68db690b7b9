//! Tests running Apache Kafka and Klamm alternately on one log directory. Each implementation must serve the data that the
//! other wrote, and append to it.
//!
//! After every turn, `kafka-dump-log` must read each file of the directory without errors. Running the case against Apache
//! Kafka alone validates the test itself.
//!
//! Before each swap, `klamm check` must find no obstacle, and `klamm status`, `export` and `import` must work.

pub(crate) mod dump_log;
mod history;
pub(crate) mod migration_tools;
mod offsets;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

use crate::case::CaseContext;
use crate::node::{Implementation, Node, Properties};

pub(crate) use history::History;

const TURNS: usize = 10;
const TURNS_SHORT: usize = 2;

/// Ends every turn with SIGTERM.
pub(crate) fn clean(context: &CaseContext<'_>) -> Result<()> {
    swap(context, StopMode::Stopped)
}

/// Ends every turn with SIGKILL. Acknowledged records must survive.
pub(crate) fn killed(context: &CaseContext<'_>) -> Result<()> {
    swap(context, StopMode::Killed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopMode {
    Stopped,
    Killed,
}

fn swap(context: &CaseContext<'_>, stop_mode: StopMode) -> Result<()> {
    let properties = Properties::default().with("log.initial.task.delay.ms", "1000");
    let mut node = Node::format(Implementation::Kafka, context.directory, &properties)?;
    let mut history = History::new(now_ms()?, stop_mode == StopMode::Stopped);
    let turns = if context.options.short { TURNS_SHORT } else { TURNS };
    for turn in 0..turns {
        for implementation in [Implementation::Kafka, context.implementation] {
            run_turn(&mut node, &mut history, implementation, turn, stop_mode, context)
                .with_context(|| format!("turn {} of {implementation}", turn + 1))?;
        }
    }
    // Apache Kafka must be able to recover the directory, regardless of which implementation was killed last.
    node.switch_implementation(Implementation::Kafka);
    node.start()?;
    history.verify(node.broker_port)?;
    node.stop()?;
    dump_log::check(&node.log_directory(), dump_log::Indexes::All)
}

fn run_turn(
    node: &mut Node,
    history: &mut History,
    implementation: Implementation,
    turn: usize,
    stop_mode: StopMode,
    context: &CaseContext<'_>,
) -> Result<()> {
    node.switch_implementation(implementation);
    node.start()?;
    history.verify(node.broker_port).context("verify before the append")?;
    history.extend(node.broker_port, turn).context("append")?;
    history.verify(node.broker_port).context("verify after the append")?;
    // A run against Apache Kafka alone has no Klamm binary.
    if context.implementation == Implementation::Klamm {
        migration_tools::import_and_export(node, turn == 0 && implementation == Implementation::Kafka)?;
        migration_tools::check_before_stop(node)?;
    }
    match stop_mode {
        StopMode::Stopped => node.stop()?,
        StopMode::Killed => node.kill()?,
    }
    // Check the indexes only after a clean stop: a killed node's indexes end in zeros, and its last segments are not
    // flushed.
    let indexes = match stop_mode {
        StopMode::Stopped => dump_log::Indexes::All,
        StopMode::Killed => dump_log::Indexes::None,
    };
    dump_log::check(&node.log_directory(), indexes)
}

pub(crate) fn now_ms() -> Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(i64::try_from(since.as_millis())?)
}
