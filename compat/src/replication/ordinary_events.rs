//! Tests that kills and stops under load leave nothing for an operator, with and without eligible leader replicas.
//!
//! The load has plain, transactional and compacted topics, and a Kafka Streams application. Reassignments and a deletion follow
//! the events. A real Prometheus evaluates the alerts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use klamm_testkit::run_with_input;
use serde_json::json;

use super::cluster::{ReplicatedCluster, combined};
use super::load::{Load, Workload};
use crate::case::CaseContext;
use crate::external_tools::{self, JavaClient, klamm};
use crate::layout;
use crate::node::Implementation::Klamm;
use crate::node::Member;
use crate::operations::prometheus::Prometheus;
use crate::program::Program;

#[derive(Clone, Copy, Debug)]
enum Event {
    KillOne,
    StopOne,
    KillAll,
    /// Sends SIGTERM to all nodes together, as `docker compose stop` does.
    StopAll,
}

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let events = context.short_or_full(EVENTS.len(), 20);
    for &has_elr in context.short_or_full(&[true][..], &[true, false]) {
        let directory = context.directory.join(format!("elr-{has_elr}"));
        fs::create_dir_all(&directory)?;
        run(&directory, has_elr, events).with_context(|| format!("eligible leader replicas: {has_elr}"))?;
    }
    Ok(())
}

fn run(directory: &Path, has_elr: bool, events: usize) -> Result<()> {
    let mut cluster = ReplicatedCluster::start(combined(directory, [Klamm; 3])?, &PROPERTIES)?;
    let bootstrap = cluster.bootstrap().join(",");
    if !has_elr {
        let arguments = ["--bootstrap-server", &bootstrap, "disable", "--feature", ELR];
        Program::new(layout::klamm(), &["features"])
            .arguments(&arguments)
            .run_checked()?;
    }
    let rules = layout::project().join("config/monitoring/alerts.yml");
    let prometheus = Prometheus::start_for(directory, &mut cluster.nodes, &rules)?;
    for topic in ["count-lines", "count-words"] {
        cluster.create_topic(topic, &[[1, 2, 3], [2, 3, 1], [3, 1, 2]])?;
    }
    let state = directory.join("streams").display().to_string();
    let mut streams = JavaClient::start(&["WordCount", "run", &bootstrap, "count", "exactly_once_v2", &state])?;
    while streams.next_line()? != "RUNNING" {
        streams.check_alive()?;
    }
    let mut loads = [
        Load::start(&cluster, "plain", Workload::RecordsOnly, directory)?,
        Load::start(&cluster, "copies", Workload::Copies, directory)?,
    ];
    for (number, event) in EVENTS.into_iter().cycle().take(events).enumerate() {
        let step = format!("{number}: {event:?}");
        loads.iter_mut().try_for_each(|load| load.begin_step(&step))?;
        send_lines(&bootstrap)?;
        apply(&mut cluster, event, number).context(step)?;
    }
    for load in loads {
        load.finish()?;
    }
    let lines = (events * LINES).to_string();
    let arguments = ["WordCount", "check", &bootstrap, "count", &lines];
    let check = Program::new(external_tools::commands().join("java-client"), &arguments);
    let counted = check.timeout(Duration::from_secs(180)).run_checked()?.stdout;
    ensure!(counted.trim_end().ends_with(", once"), "{counted}");
    drop(streams);
    remove_one_replica_of_each_partition(&mut cluster)?;
    klamm::tool(&bootstrap, "topics --delete --topic plain").run_checked()?;
    cluster.wait_for("the cleanup", |cluster| expect_nothing_left(cluster, &prometheus))?;
    klamm::tool(&bootstrap, "status --wait-healthy").run_checked().map(drop)
}

fn send_lines(bootstrap: &str) -> Result<()> {
    let mut produce = Command::new(layout::klamm());
    produce.args(["produce", "count-lines", "--bootstrap-server", bootstrap]);
    let output = run_with_input(&mut produce, &"eagle fir gorge river stone trout water\n".repeat(LINES));
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn apply(cluster: &mut ReplicatedCluster, event: Event, number: usize) -> Result<()> {
    let nodes = match event {
        Event::KillOne | Event::StopOne => &mut cluster.nodes[number % 3..=number % 3],
        Event::KillAll | Event::StopAll => &mut cluster.nodes[..],
    };
    match event {
        Event::KillOne | Event::KillAll => nodes.iter_mut().try_for_each(Member::kill)?,
        Event::StopOne | Event::StopAll => stop_together(nodes)?,
    }
    thread::sleep(Duration::from_secs(number as u64 % 3));
    nodes.iter_mut().try_for_each(Member::launch)?;
    nodes.iter_mut().try_for_each(Member::wait_until_ready)?;
    cluster.wait_for_full_isr()?;
    thread::sleep(BETWEEN_EVENTS);
    Ok(())
}

fn stop_together(nodes: &mut [Member]) -> Result<()> {
    let started_at = Instant::now();
    thread::scope(|scope| {
        let stops = Vec::from_iter(nodes.iter_mut().map(|node| scope.spawn(|| node.stop())));
        let mut results = stops.into_iter().map(|stop| stop.join());
        results.try_for_each(|result| result.unwrap_or_else(|_| bail!("a thread panicked")))
    })?;
    let elapsed = started_at.elapsed();
    ensure!(
        elapsed < GRACE_PERIOD,
        "Compose would have killed a node: the stop took {elapsed:?}"
    );
    Ok(())
}

fn remove_one_replica_of_each_partition(cluster: &mut ReplicatedCluster) -> Result<()> {
    let mut connection = cluster.nodes[0].connect()?;
    for partition in cluster.partitions()? {
        let target = json!({"partitionIndex": partition.number, "replicas": partition.replicas[1..]});
        let request = json!({"timeoutMs": 20000, "topics": [{"name": partition.topic, "partitions": [target]}]});
        let response = connection.call_json("AlterPartitionReassignments", 0, &request)?;
        ensure!(
            response["responses"][0]["partitions"][0]["errorCode"] == 0,
            "{response}"
        );
    }
    cluster.wait_for("the reassignments", |cluster| {
        Ok(cluster
            .partitions()?
            .iter()
            .all(|partition| partition.replicas.len() < 3))
    })
}

/// Only the uncommitted tail of a topic that still has its records may remain, until it expires.
fn expect_nothing_left(cluster: &ReplicatedCluster, prometheus: &Prometheus) -> Result<bool> {
    for node in &cluster.nodes {
        for entry in fs::read_dir(node.log_directory())? {
            let name = entry?.file_name().display().to_string();
            let is_left = ["-stray", "-delete", ".committed."]
                .iter()
                .any(|part| name.contains(part));
            let is_of_deleted_topic = name.split('.').any(|part| {
                part.strip_prefix("plain-")
                    .is_some_and(|partition| partition.parse::<u32>().is_ok())
            });
            ensure!(!is_left && !is_of_deleted_topic, "node {} has {name}", node.id);
        }
    }
    let alerts = prometheus.query("ALERTS")?;
    for alert in alerts.iter().map(|sample| &sample["metric"]) {
        let name = alert["alertname"].as_str().context("alertname")?;
        let is_allowed = name == UNCLEAN_ELECTION || (alert["alertstate"] == "pending" && SLOW_ALERTS.contains(&name));
        ensure!(is_allowed, "an alert is active: {alert}");
    }
    Ok(true)
}

const EVENTS: [Event; 4] = [Event::KillOne, Event::StopOne, Event::KillAll, Event::StopAll];
/// Small segments, so that the changelog and the internal topics are compacted between the events.
const PROPERTIES: [(&str, &str); 5] = [
    ("log.roll.ms", "3000"),
    ("log.cleaner.backoff.ms", "1000"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.segment.delete.delay.ms", "1000"),
    ("group.streams.initial.rebalance.delay.ms", "500"),
];
const ELR: &str = "eligible.leader.replicas.version";
const LINES: usize = 200;
const BETWEEN_EVENTS: Duration = Duration::from_secs(2);
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// As in Kafka, an election after a crash of all replicas counts as unclean. The alert ends after ten minutes.
const UNCLEAN_ELECTION: &str = "UncleanLeaderElection";
/// These alerts depend on the host, or on a window of minutes that is shorter than their delay.
const SLOW_ALERTS: [&str; 5] = [
    "DiskSpaceLow",
    "DiskFillsUp",
    "ProducesAreSlow",
    "ProducesFail",
    "FetchesFail",
];
