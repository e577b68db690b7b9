//! Measures the console on a node with many topics, partitions and groups: page latency, memory growth, and the
//! overhead for producers while no page is open. Apache Kafka has no console.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use klamm_builders::requests;
use klamm_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;

use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::node::Node;
use crate::server::free_port;
use crate::wire::{Connection, produce_frame};
use crate::workloads::{Bench, load, wait_until};

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let topics = bench.plan.console_topics;
    let port = free_port()?;
    journal.progress.step(&format!("console: {topics} topics"));
    let mut node = Node::format(implementation, "console", &[(LISTENERS, &format!(":{port}"))])?;
    node.start_with_topic("started", 1)?;
    fill(&mut node.connect()?, topics)?;
    thread::sleep(Duration::from_secs(bench.plan.idle_seconds));
    let before_mib = node.process()?.resident_mib()?;
    let mut times = Vec::new();
    let mut peak_mib = before_mib;
    for _ in 0..bench.plan.console_rounds {
        for path in PAGES {
            let start = Instant::now();
            get(port, path)?;
            times.push((start.elapsed().as_secs_f64() * 1000.0, path));
            peak_mib = peak_mib.max(node.process()?.resident_mib()?);
        }
        thread::sleep(Duration::from_secs(1));
    }
    // Verify that the pages were not fast merely because they were empty.
    wait_until("the groups are shown with their lag", || {
        Ok(get(port, "/groups")?.contains("steady"))
    })?;
    node.kill()?;
    times.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (slowest_ms, slowest) = *times.last().context("no page was requested")?;
    let method = format!("GET of {} pages once a second; the slowest was {slowest}", PAGES.len());
    let measured = [
        ("median_ms", times[times.len() / 2].0),
        ("slowest_ms", slowest_ms),
        ("more_mib", peak_mib - before_mib),
    ];
    journal.add_measured(implementation, "console", &method, measured);
    Ok(())
}

/// Runs the same small-request load alternately on a node with the console enabled and on a node with the console disabled.
pub(super) fn measure_idle(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let mut nodes = [
        Node::format(implementation, "with-console", &[(LISTENERS, ":0")])?,
        Node::format(implementation, "without-console", &[])?,
    ];
    nodes
        .iter_mut()
        .try_for_each(|node| node.start_with_topic("started", 1))?;
    for _ in 0..bench.plan.console_rounds {
        let cost = |node: &Node| load::cpu_per_request(&load::run_small(bench, node, "unseen-console", &[])?);
        let method = "kload -m small on a node with klamm.console.listeners, then on one without";
        let measured = [("cpu_times", cost(&nodes[0])? / cost(&nodes[1])?)];
        journal.add_measured(implementation, "unseen-console", method, measured);
    }
    nodes.iter_mut().try_for_each(Node::stop)
}

/// Creates the topics. Every fifth topic gets records in all its partitions and a consumer group that lags behind.
fn fill(connection: &mut Connection, topics: usize) -> Result<()> {
    let names: Vec<String> = (0..topics).map(|number| format!("topic-{number}")).collect();
    for names in names.chunks(500) {
        let code = connection.create_topics(names, PARTITIONS, 1)?;
        ensure!(code.is_none(), "CreateTopics failed with {code:?}");
    }
    connection.find_coordinator("group-0")?;
    for (number, topic) in names.iter().enumerate().step_by(5) {
        for partition in (0..PARTITIONS).chain(0..PARTITIONS) {
            let frame = produce_frame(topic, partition, br#"{"order":4711,"state":"paid"}"#)?;
            wait_until("a record is accepted", || Ok(connection.produce(&frame)?.is_none()))?;
        }
        let partitions = (0..PARTITIONS).map(|partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: 1,
            ..Default::default()
        });
        let request = requests::commit_offsets(&format!("group-{number}"), topic.as_str(), partitions.collect());
        wait_until("offsets are committed", || {
            let response = connection.call(&request, COMMIT_VERSION)?;
            Ok(response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .all(|partition| partition.error_code == 0))
        })?;
    }
    Ok(())
}

pub(super) fn get(port: u16, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "GET {path} failed: {response}");
    Ok(response)
}

const LISTENERS: &str = "klamm.console.listeners";
const PARTITIONS: i32 = 10;
/// The last OffsetCommit version with topic names.
const COMMIT_VERSION: i16 = 9;
const PAGES: [&str; 16] = [
    "/",
    "/brokers/1",
    "/topics",
    "/topics?sort=size&page=70",
    "/topics?sort=lag&q=5",
    "/topics/topic-5",
    "/topics/topic-5/messages",
    "/topics/topic-5/messages?key=k",
    "/topics/topic-5/messages/3/1",
    "/topics/topic-5/configs",
    "/topics/topic-5/delete",
    "/groups",
    "/groups?sort=time&page=9",
    "/group?id=group-5",
    "/group/offsets?id=group-5",
    "/changes",
];
