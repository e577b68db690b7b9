//! Measures sequential transactions of ten records each, with one producer and with several, on one node and on three
//! nodes with replication factor 3.

use anyhow::Result;

use super::replicas;
use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::node::Node;
use crate::workloads::Bench;

pub(super) const REPLICATED: [(&str, &str); 3] = [
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
    ("min.insync.replicas", "2"),
];

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut node = Node::format(implementation, "transactions", &[])?;
    node.start_with_topic("started", 1)?;
    measure_on(
        bench,
        journal,
        std::slice::from_ref(&node),
        "1",
        ["transaction", "transactions"],
    )?;
    node.stop()?;
    let mut nodes = replicas::start(implementation, "transactions", &REPLICATED)?;
    let workloads = ["replicated-transaction", "replicated-transactions"];
    measure_on(bench, journal, &nodes, "3", workloads)?;
    nodes.iter_mut().try_for_each(Node::kill)
}

fn measure_on(
    bench: &Bench,
    journal: &mut Journal,
    nodes: &[Node],
    replicas: &str,
    workloads: [&'static str; 2],
) -> Result<()> {
    let duration = format!("{}s", bench.plan.transaction_seconds);
    let producers = bench.plan.transaction_producers.to_string();
    // The first run is not recorded: it creates the topics and warms up the JIT compiler.
    for number in 0..=bench.plan.transaction_runs {
        for (workload, producers) in workloads.into_iter().zip(["1", &producers]) {
            let step = format!("{} {workload}, run {number}", nodes[0].implementation);
            journal.progress.step(&step);
            let arguments = [
                "-m", "txn", "-c", producers, "-d", &duration, "-rf", replicas, "-acks", "-1",
            ];
            let run = bench.kload.run_on(nodes, workload, &arguments)?;
            if number > 0 {
                journal.add(run);
            }
        }
    }
    Ok(())
}
