//! Tests transactions with real clients: each step of a Java producer under both transaction protocol versions,
//! services that copy a topic transactionally, Kafka Streams, and transactions that stay open while the broker's
//! implementation is switched.

mod open_transactions;

use anyhow::Result;

use crate::case::CaseContext;
use crate::coordination::fixture_groups;
use crate::node::{Node, Properties};
use crate::{scenario, slot};

pub(crate) use open_transactions::check as check_open_transactions;

/// Checks what the Java producer and its consumers observe under every `transaction.version`.
pub(crate) fn steps(context: &CaseContext<'_>) -> Result<()> {
    on_own_node(context, "transaction-steps")
}

/// Runs consume-transform-produce services written in Java, Python and Go.
pub(crate) fn copies(context: &CaseContext<'_>) -> Result<()> {
    on_own_node(context, "transaction-copies")
}

/// Checks the transaction that was open in the fixture when Apache Kafka was killed.
pub(crate) fn foreign(context: &CaseContext<'_>) -> Result<()> {
    let _ports = slot::lock(slot::DEFAULT_PORTS)?;
    let mut node = fixture_groups::start_on_fixture(context, "killed")?;
    scenario::run("transaction-foreign", &node, context.options.record)?;
    node.stop()
}

/// Runs a scenario on a new node, because it may change the cluster's `transaction.version`.
fn on_own_node(context: &CaseContext<'_>, name: &str) -> Result<()> {
    let mut node = Node::create_with(context.implementation, context.directory, &properties())?;
    scenario::run(name, &node, context.options.record)?;
    node.stop()
}

fn properties() -> Properties {
    Properties::default()
        .with("transaction.state.log.num.partitions", "3")
        .with("offsets.topic.num.partitions", "1")
        .with("group.initial.rebalance.delay.ms", "0")
        // The interval at which Apache Kafka checks for timed-out transactions.
        .with("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500")
}
