//! Rolls the segments of 2,000 partitions together while every sync of all three nodes takes 20 ms longer. No replica may leave an
//! ISR, and writes to another topic must stay quick.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use klamm_builders::{batches, requests};
use klamm_types::Timestamp;

use super::disk::FaultInjector;
use crate::case::CaseContext;
use crate::node::{Implementation::Klamm, Member, free_ports};
use crate::replication::cluster::{self, ReplicatedCluster};
use crate::topic;

const PARTITIONS: usize = 2000;
const SYNC_DELAY: Duration = Duration::from_millis(20);
const LATENCY_MAX: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The writes to the other topic continue for this long after the rolls, while the old segments are synced.
const AFTERMATH: Duration = Duration::from_secs(5);
/// Node N leads the partitions whose index modulo 3 is N - 1.
const REPLICAS: [[i32; 3]; 3] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
const SEGMENT_MS: i64 = 3_600_000;
const ROLLING: &str = "rolling";
const OTHER: &str = "other";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let injector = FaultInjector::build(context.directory)?;
    let mut nodes = cluster::combined(context.directory, [Klamm; 3])?;
    // The nodes have not bound their six ports yet, so the search finds those first.
    let [.., first, second, third] = free_ports::<9>()?;
    let metrics_ports = [first, second, third];
    for (node, port) in nodes.iter_mut().zip(metrics_ports) {
        node.own_properties = vec![("klamm.metrics.listeners".to_owned(), format!("127.0.0.1:{port}"))];
    }
    let nodes = nodes.into_iter().map(|node| injector.attach(node));
    let mut cluster = ReplicatedCluster::start(nodes.collect(), &[])?;
    let replicas = Vec::from_iter(REPLICAS.into_iter().cycle().take(PARTITIONS));
    cluster.create_configured_topic(ROLLING, &replicas, &[("segment.ms", &SEGMENT_MS.to_string())])?;
    cluster.create_topic(OTHER, &REPLICAS)?;
    cluster.wait_for_full_isr()?;
    cluster.wait_for("the first records", |cluster| {
        on_each_node(cluster, |node| write_all(node, now()?.plus_ms(-2 * SEGMENT_MS))).map(|_| true)
    })?;
    cluster.wait_for_full_isr()?;
    let shrinks_before = count_isr_shrinks(&metrics_ports)?;
    let partitions_before = cluster.partitions()?;

    injector.delay_syncs(context.directory, SYNC_DELAY)?;
    let is_finished = AtomicBool::new(false);
    let (roll_time, latencies) = thread::scope(|scope| {
        let probes = scope.spawn(|| on_each_node(&cluster, |node| probe(node, &is_finished)));
        let start = Instant::now();
        let roll_time = on_each_node(&cluster, |node| write_all(node, now()?)).map(|_| start.elapsed());
        thread::sleep(AFTERMATH);
        is_finished.store(true, Ordering::Relaxed);
        (roll_time, probes.join().expect("a probe has panicked"))
    });
    let roll_time = roll_time?;
    let latency = latencies?.into_iter().max().context("no nodes")?;
    let shrinks = count_isr_shrinks(&metrics_ports)? - shrinks_before;
    println!(
        "    rolls committed after {roll_time:.1?}; slowest write to another topic: {latency:.1?}; ISR shrinks: {shrinks}"
    );
    ensure!(shrinks == 0, "the ISRs have shrunk {shrinks} times");
    ensure!(
        cluster.partitions()? == partitions_before,
        "a leader or an ISR has changed"
    );
    ensure!(latency < LATENCY_MAX, "a write to another topic took {latency:?}");
    cluster.nodes.iter().try_for_each(check_rolled)
}

fn on_each_node<T: Send>(cluster: &ReplicatedCluster, work: impl Fn(&Member) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(cluster.nodes.iter().map(|node| scope.spawn(|| work(node))));
        let results = threads
            .into_iter()
            .map(|thread| thread.join().expect("a writer has panicked"));
        results.collect()
    })
}

/// Writes one record with `acks=all` to every partition of [`ROLLING`] that `node` leads.
fn write_all(node: &Member, timestamp: Timestamp) -> Result<()> {
    let indexes = (node.id - 1..PARTITIONS as i32).step_by(REPLICAS.len());
    let data = indexes.map(|index| requests::produce_partition(index, batches::keyless(timestamp, b"value")));
    let request = requests::produce_to_partitions(ROLLING, data.collect(), -1, 30_000);
    let response = node.connect()?.call(9, &request)?;
    let mut results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let failed = results.find(|result| result.error_code != 0);
    ensure!(failed.is_none(), "a write has failed: {failed:?}");
    Ok(())
}

/// Writes with `acks=all` to the partition of [`OTHER`] that `node` leads, and returns the longest latency.
fn probe(node: &Member, is_finished: &AtomicBool) -> Result<Duration> {
    let mut connection = node.connect()?;
    let mut latency = Duration::ZERO;
    while !is_finished.load(Ordering::Relaxed) {
        let start = Instant::now();
        topic::produce(&mut connection, OTHER, node.id - 1, batches::keyless(now()?, b"value"))?;
        latency = latency.max(start.elapsed());
        thread::sleep(PROBE_INTERVAL);
    }
    Ok(latency)
}

fn count_isr_shrinks(metrics_ports: &[u16]) -> Result<u64> {
    let count = |port: &u16| -> Result<u64> {
        let mut stream = TcpStream::connect(("127.0.0.1", *port))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let value = response
            .lines()
            .find_map(|line| line.strip_prefix("kafka_server_replicamanager_isrshrinks_total "));
        Ok(value.context("/metrics has no count of ISR shrinks")?.parse()?)
    };
    metrics_ports.iter().map(count).sum()
}

fn check_rolled(node: &Member) -> Result<()> {
    for index in 0..PARTITIONS {
        let directory = node.log_directory().join(format!("{ROLLING}-{index}"));
        let files = std::fs::read_dir(&directory)?.flatten();
        let segments = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
        ensure!(segments.count() > 1, "{} has not rolled", directory.display());
    }
    Ok(())
}

fn now() -> Result<Timestamp> {
    Ok(Timestamp(
        SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?,
    ))
}
