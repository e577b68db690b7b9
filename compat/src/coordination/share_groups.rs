//! Tests share groups with the tools of both implementations, with Java's share consumer, and across a replacement of
//! the node by the other implementation.

use anyhow::{Context, Result};

use crate::case::CaseContext;
use crate::external_tools;
use crate::node::{Implementation, Node, Properties};
use crate::program::Program;
use crate::scenario::{self, Scenario};
use crate::swap::dump_log;

/// Consumes, describes, resets and deletes share groups with Apache Kafka's tools and with Klamm's.
pub(crate) fn tools(context: &CaseContext<'_>) -> Result<()> {
    let start = |name: &str| Node::create(context.implementation, &context.directory.join(name));
    scenario::run_with_both_toolsets("share-groups", context, start)
}

/// Consumes a topic in both acknowledgement modes.
pub(crate) fn consumers(context: &CaseContext<'_>) -> Result<()> {
    let mut node = Node::create_with(context.implementation, context.directory, &properties())?;
    scenario::run("share-consumers", &node, context.options.record)?;
    node.stop()
}

/// Runs Apache Kafka and the implementation under test alternately on one log directory. Each switch must preserve the
/// released records, the accepted records that lie between released records, and the delivery counts.
pub(crate) fn swapped(context: &CaseContext<'_>) -> Result<()> {
    let mut node = Node::format(Implementation::Kafka, context.directory, &properties())?;
    let turns = [
        ("first", Implementation::Kafka),
        ("second", context.implementation),
        ("third", Implementation::Kafka),
        ("fourth", context.implementation),
    ];
    let mut outputs = Vec::new();
    for (number, (step, implementation)) in turns.into_iter().enumerate() {
        node.switch_implementation(implementation);
        node.start()?;
        let program = external_tools::commands().join("java-client");
        let arguments = ["Shares", "turn", &node.bootstrap(), "share-turns", &number.to_string()];
        let output = Program::new(program, &arguments).run_checked().context(step)?;
        outputs.push((step, format!("{}exit 0\n", output.stdout)));
        node.stop()?;
    }
    let run_step = |step: &str| {
        let outputs = outputs.iter().find(|(name, _)| *name == step);
        outputs.map(|(_, text)| text.clone()).context("no such turn")
    };
    let scenario = Scenario::read("share-turns")?;
    scenario.run_with(context.implementation, context.options.record, run_step)?;
    dump_log::check(&node.log_directory(), dump_log::Indexes::All)
}

fn properties() -> Properties {
    Properties::default()
        .with("offsets.topic.num.partitions", "1")
        .with("share.coordinator.state.topic.num.partitions", "1")
        .with("share.coordinator.state.topic.replication.factor", "1")
        .with("share.coordinator.state.topic.min.isr", "1")
}
