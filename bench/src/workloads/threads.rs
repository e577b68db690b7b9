//! Measures how evenly three Klamm nodes that assume 16 cores spread their work over threads.
//!
//! The busiest thread's share of a node's CPU time limits the number of cores that the node can use. Unlike throughput, that
//! share can be measured on a small machine.

use anyhow::Result;
use serde_json::Value;

use super::load::TOPIC;
use super::{Bench, replicas, steady, transactions};
use crate::implementation::Implementation;
use crate::journal::{Journal, Run};
use crate::node::Node;
use crate::{kload, memory};

/// The thread settings of Kafka's sample configuration.
const STOCK_THREADS: [(&str, &str); 2] = [("num.network.threads", "3"), ("num.io.threads", "8")];

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let keys = [&STOCK_THREADS[..], &transactions::REPLICATED[..]].concat();
    let mut nodes = replicas::format(implementation, "threads", &keys, 0)?;
    for node in &mut nodes {
        node.set_variable("KLAMM_CPU_COUNT", "16");
        node.spawn()?;
    }
    let plan = &bench.plan;
    let rate = 2 * plan.light_rate;
    let loads = [
        (
            "threads-steady",
            format!("-m steady -t steady -c 16 -p 96 -rate {rate}"),
        ),
        ("threads-transactions", "-m txn -t transactions -c 32".to_owned()),
    ];
    for (workload, load) in loads {
        // The first run creates the topics and their files.
        journal.progress.step(&format!("{workload}: warm up"));
        run_load(bench, &nodes, workload, &format!("{load} -d 1s"))?;
        let load = format!("{load} -keep -d {}s", plan.steady_seconds);
        for _ in 0..plan.steady_runs {
            record(journal, run_load(bench, &nodes, workload, &load)?);
        }
    }
    let bytes = plan.produce_bytes / 2;
    let bulk = format!("-m produce -c 24 -p 24 -bytes {bytes}");
    for _ in 0..plan.steady_runs {
        memory::prefault(bytes * 4);
        record(journal, run_load(bench, &nodes, "threads-bulk", &bulk)?);
        nodes[0].delete_topic(TOPIC)?;
        nodes.iter().try_for_each(|node| node.wait_until_removed(TOPIC))?;
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

fn run_load(bench: &Bench, nodes: &[Node], workload: &'static str, load: &str) -> Result<Run> {
    let arguments: Vec<&str> = load.split(' ').chain(["-rf", "3", "-threads"]).collect();
    let run = bench.kload.run_on(nodes, workload, &arguments)?;
    if workload == "threads-steady" {
        steady::check_delivery(run)
    } else {
        kload::check_errors(run)
    }
}

fn record(journal: &mut Journal, run: Run) {
    if let Some(name) = run.figures.get("busiest_thread").and_then(Value::as_str) {
        journal
            .progress
            .result(&format!("{}: the busiest thread is {name}", run.workload));
    }
    journal.add(run);
}
