//! Tests switching the broker's implementation while two transactions are open. One producer keeps running and commits. The
//! other producer exits, and the producer that replaces it aborts the open transaction. The results must be the same with
//! either implementation.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::properties;
use crate::case::CaseContext;
use crate::external_tools::{self, JavaClient};
use crate::node::{Implementation, Node};
use crate::program::Program;
use crate::scenario::Scenario;
use crate::swap::dump_log;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The line that the producers print once their transactions are open.
const READY_LINE: &str = "begun";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut node = Node::create_with(Implementation::Kafka, context.directory, &properties())?;
    let stop_modes: &[StopMode] = if context.options.short {
        &[StopMode::Killed]
    } else {
        &[StopMode::Stopped, StopMode::Killed]
    };
    let turns = stop_modes
        .iter()
        .flat_map(|stop_mode| [context.implementation, Implementation::Kafka].map(|next| (stop_mode, next)));
    for (turn, (stop_mode, next)) in turns.enumerate() {
        let name = format!("{stop_mode:?}-{}-{next}-{turn}", node.implementation).to_lowercase();
        switch_with_open_transactions(&mut node, &name, *stop_mode, next, context.options.record).context(name)?;
    }
    node.stop()?;
    // Skip the index check, because the index files of a killed node end in zeros.
    dump_log::check(&node.log_directory(), dump_log::Indexes::None)
}

#[derive(Clone, Copy, Debug)]
enum StopMode {
    Stopped,
    Killed,
}

/// Replaces the running node with the implementation `next` while transactions are open. The new node is left running.
fn switch_with_open_transactions(
    node: &mut Node,
    name: &str,
    stop_mode: StopMode,
    next: Implementation,
    is_recording: bool,
) -> Result<()> {
    let mut producers = JavaClient::start(&["Transactions", "begin", &node.bootstrap(), name])?;
    let line = producers.next_line()?;
    ensure!(line == READY_LINE, "the producers printed `{line}`");
    match stop_mode {
        StopMode::Stopped => node.stop()?,
        StopMode::Killed => node.kill()?,
    }
    node.switch_implementation(next);
    node.start()?;
    // One producer continues, and the other exits without ending its transaction.
    let producer_output = producers.finish(TIMEOUT)?;
    let run = |step: &str| match step {
        "held" => Ok(format!("{producer_output}exit 0\n")),
        "left" => {
            let program = external_tools::commands().join("java-client");
            let arguments = ["Transactions", "finish", &node.bootstrap(), name];
            let output = Program::new(program, &arguments).timeout(TIMEOUT).run_checked()?;
            Ok(format!("{}exit 0\n", output.stdout.replace(name, "NAME")))
        }
        step => bail!("no step {step}"),
    };
    let scenario = Scenario::read("transaction-left-open")?;
    scenario.run_with(next, is_recording, run)
}
