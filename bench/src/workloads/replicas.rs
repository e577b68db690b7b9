//! Measures three combined nodes with replication factor 3: produce with acks=all, and the unavailability when one node stops.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::implementation::Implementation;
use crate::journal::{Journal, Run, figures};
use crate::kload::check_errors;
use crate::memory;
use crate::node::{COMMON_PROPERTIES, Node};
use crate::relay::Relay;
use crate::server::free_port;
use crate::workloads::Bench;

const NODES: usize = 3;
/// How long the load runs before a node is stopped.
const BEFORE_SHUTDOWN: Duration = Duration::from_secs(2);
const REPLICATED: [&str; 4] = ["-rf", "3", "-acks", "-1"];
const KEYS: &[(&str, &str)] = &[("min.insync.replicas", "2"), ("auto.leader.rebalance.enable", "false")];

/// How a node is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    Kill,
    /// A controlled shutdown, which transfers leadership first.
    Stop,
}

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut nodes = start(implementation, "replicas", KEYS)?;
    let bytes = bench.plan.produce_bytes.to_string();
    for number in 1..=bench.plan.replicated_runs {
        journal
            .progress
            .step(&format!("{implementation} replicas: produce, run {number}"));
        memory::prefault(bench.plan.produce_bytes * 3);
        let produce = [&["-m", "produce", "-bytes", &bytes][..], &REPLICATED].concat();
        journal.add(check_errors(bench.kload.run_on(&nodes, "replicated", &produce)?)?);
    }
    // Flush the produced data, so that writeback does not affect the latency.
    rustix::fs::sync();
    let rate = bench.plan.e2e_rate.to_string();
    let duration = format!("{}s", bench.plan.e2e_seconds);
    journal.progress.step(&format!("{implementation} replicas: end to end"));
    let e2e = [&["-m", "e2e", "-rate", &rate, "-d", &duration][..], &REPLICATED].concat();
    let run = bench.kload.run_on(&nodes, "replicated-e2e", &e2e)?;
    journal.add(super::steady::check_delivery(run)?);
    let count = match implementation {
        Implementation::Kafka => bench.plan.kafka_kills,
        Implementation::Klamm => bench.plan.broker_kills,
    };
    for (shutdown, count) in [(Shutdown::Stop, count.div_ceil(2)), (Shutdown::Kill, count)] {
        for number in 0..count {
            journal.progress.step(&format!(
                "{implementation} replicas: {shutdown:?} {} of {count}",
                number + 1
            ));
            journal.add(restart_under_load(bench, &mut nodes, number % NODES, shutdown)?);
        }
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

/// Stops a node under load and restarts it.
fn restart_under_load(bench: &Bench, nodes: &mut [Node], index: usize, shutdown: Shutdown) -> Result<Run> {
    // The load runs longer for Kafka, because Kafka detects a killed broker only after the nine-second session timeout.
    let duration = match nodes[index].implementation {
        Implementation::Kafka => "20s",
        Implementation::Klamm => "5s",
    };
    let workload = match shutdown {
        Shutdown::Kill => "broker-killed",
        Shutdown::Stop => "broker-stopped",
    };
    let arguments = [&["-m", "gap", "-d", duration][..], &REPLICATED].concat();
    let load = bench.kload.command_on(nodes, &arguments)?;
    let implementation = nodes[index].implementation;
    let mut run = thread::scope(|scope| {
        let load = scope.spawn(|| bench.kload.run_command(load, implementation, workload));
        thread::sleep(BEFORE_SHUTDOWN);
        match shutdown {
            Shutdown::Kill => nodes[index].kill(),
            Shutdown::Stop => nodes[index].stop(),
        }?;
        load.join().ok().context("the load panicked")?
    })?;
    let figure = |name| run.figures.get(name).and_then(Value::as_f64).context(name);
    let longest_s = figure("gap_max_s")?;
    let lost = figure("lost")?;
    let duplicates = figure("dup")?;
    ensure!(
        lost + duplicates == 0.0,
        "{lost} records were lost, {duplicates} were duplicated: {run:?}"
    );
    run.figures = figures([("gap_ms", longest_s * 1000.0)]);
    nodes[index].spawn()?;
    // There is no need to wait for the restarted node: the next run creates its topic only once all nodes accept replicas.
    Ok(run)
}

/// Formats and starts three nodes, with the properties in `keys` added to their configuration. `name` names their directories.
pub(super) fn start(implementation: Implementation, name: &str, keys: &[(&str, &str)]) -> Result<Vec<Node>> {
    let mut nodes = format(implementation, name, keys, 0)?;
    nodes.iter_mut().try_for_each(Node::spawn)?;
    Ok(nodes)
}

/// Like [`start`], but the brokers reach each other through relays that add `round_trip_time`.
pub(super) fn start_distant(
    implementation: Implementation,
    name: &str,
    keys: &[(&str, &str)],
    round_trip_time: Duration,
) -> Result<Vec<Node>> {
    let relayed = [
        ("inter.broker.listener.name", "RELAYED"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAYED:PLAINTEXT",
        ),
    ];
    let mut nodes = format_nodes(
        implementation,
        name,
        &[keys, &relayed].concat(),
        0,
        Some(round_trip_time),
    )?;
    nodes.iter_mut().try_for_each(Node::spawn)?;
    Ok(nodes)
}

/// Formats three combined nodes like [`start`], followed by `brokers` nodes that are only brokers.
pub(super) fn format(
    implementation: Implementation,
    name: &str,
    keys: &[(&str, &str)],
    brokers: usize,
) -> Result<Vec<Node>> {
    format_nodes(implementation, name, keys, brokers, None)
}

fn format_nodes(
    implementation: Implementation,
    name: &str,
    keys: &[(&str, &str)],
    brokers: usize,
    round_trip_time: Option<Duration>,
) -> Result<Vec<Node>> {
    let ports = (0..2 * NODES + brokers)
        .map(|_| free_port())
        .collect::<Result<Vec<u16>>>()?;
    let (broker_ports, controller_ports) = ports.split_at(NODES + brokers);
    let voters: Vec<String> = controller_ports
        .iter()
        .zip(1..)
        .map(|(port, id)| format!("{id}@127.0.0.1:{port}"))
        .collect();
    let voters = voters.join(",");
    let nodes = broker_ports.iter().enumerate().map(|(index, broker_port)| {
        let (roles, controller_listener) = match controller_ports.get(index) {
            Some(port) => ("broker,controller", format!(",CONTROLLER://127.0.0.1:{port}")),
            None => ("broker", String::new()),
        };
        let mut listeners = format!("PLAINTEXT://127.0.0.1:{broker_port}{controller_listener}");
        let mut advertised = listeners.clone();
        if let Some(delay) = round_trip_time {
            let port = free_port()?;
            let relay = Relay::start(port)?;
            relay.block_during(delay, || ());
            listeners += &format!(",RELAYED://127.0.0.1:{port}");
            advertised += &format!(",RELAYED://{}", relay.address);
        }
        let id = (index + 1).to_string();
        let own = [
            ("process.roles", roles),
            ("node.id", &*id),
            ("listeners", &*listeners),
            ("advertised.listeners", &*advertised),
            ("controller.quorum.voters", &*voters),
        ];
        let properties = [&own, COMMON_PROPERTIES, keys].concat();
        Node::with_properties(implementation, &format!("{name}-{id}"), *broker_port, &properties)
    });
    nodes.collect()
}
