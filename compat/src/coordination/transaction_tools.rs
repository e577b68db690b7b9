//! Tests `kafka-transactions`, transactional `kafka-producer-perf-test` runs, and the transaction coordinator's log,
//! with Apache Kafka's tools and with Klamm's.
//!
//! One transaction is hanging: its records were written without the coordinator, which was possible before Kafka 3.6.

use anyhow::Result;
use klamm_builders::batches;
use klamm_records::BatchBuilder;
use klamm_types::Timestamp;

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::scenario;
use crate::topic;

const SCENARIO: &str = "transaction-tools";
const TOPIC: &str = "payments";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    scenario::run_with_both_toolsets(SCENARIO, context, |name| start(context, name))
}

/// Starts a node with a hanging transaction.
fn start(context: &CaseContext<'_>, name: &str) -> Result<Node> {
    let properties = Properties::default()
        .with("transaction.partition.verification.enable", "false")
        .with("transaction.state.log.num.partitions", "1");
    let node = Node::create_with(context.implementation, &context.directory.join(name), &properties)?;
    topic::create(&node, TOPIC, 1, &[])?;
    let mut batch = BatchBuilder::new(batches::transactional(900, 3, 0));
    batch.push(Timestamp(1_700_000_000_000), None, Some(b"never ended"));
    topic::produce_in_transaction(&mut node.connect()?, TOPIC, batch.build())?;
    Ok(node)
}
