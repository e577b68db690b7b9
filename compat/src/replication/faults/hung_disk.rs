//! Hangs the second log directory of a node, and then both, including the metadata log. Every partition with a replica on a
//! healthy disk must accept `acks=all` writes again in time, and all partitions must recover without a restart.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use klamm_builders::batches;
use klamm_testkit::ConnectionOptions;
use klamm_types::Timestamp;

use super::disk::{FaultInjector, VICTIM};
use crate::case::CaseContext;
use crate::node::free_ports;
use crate::replication::cluster::{Partition, ReplicatedCluster};
use crate::topic;
use crate::wire::WIRE;

const OUTAGE_MAX: Duration = Duration::from_secs(10);
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// Writes do not count for this long after a disk hangs, because the hang may not have reached their threads yet.
const ONSET: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let injector = FaultInjector::build(context.directory)?;
    let mut cluster = ReplicatedCluster::start(injector.nodes(context.directory, 2)?, &[("log.retention.ms", "-1")])?;
    let victim = cluster.node_mut(VICTIM)?;
    let directories: Vec<PathBuf> = victim.log_directories().collect();
    let [metrics_port] = free_ports::<1>()?;
    victim.stop()?;
    let mut properties = fs::File::options().append(true).open(victim.properties_path())?;
    writeln!(properties, "\nklamm.metrics.listeners=127.0.0.1:{metrics_port}")?;
    victim.start()?;
    cluster.create_topic("led", &[[VICTIM, 1, 2]; 2])?;
    cluster.create_topic("followed", &[[1, 2, VICTIM]; 2])?;
    cluster.create_topic("single", &[[VICTIM]; 2])?;
    cluster.wait_for("six partitions", |cluster| Ok(cluster.partitions()?.len() == 6))?;
    let partitions = cluster.partitions()?;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    write_to_all(&ports, &partitions, Duration::ZERO, RECOVERY_MAX)?;

    let parent = directories[0].parent().context("the log directory has no parent")?;
    let steps = [(directories[1].as_path(), 5), (parent, 4)];
    for (hung, available_count) in steps.into_iter().take(if context.options.short { 1 } else { 2 }) {
        cluster.elect_preferred()?;
        let mut available = partitions.clone();
        available.retain(|partition| {
            let path = directories[0].join(format!("{}-{}", partition.topic, partition.number));
            partition.replicas.len() > 1 || (path.is_dir() && !path.starts_with(hung))
        });
        ensure!(
            available.len() == available_count,
            "the replicas are not spread over the disks"
        );
        injector.set_fault("hung", hung)?;
        let result = write_to_all(&ports, &available, ONSET, OUTAGE_MAX).and_then(|()| check_metrics(metrics_port));
        injector.set_fault("", Path::new(""))?;
        result.with_context(|| format!("while {} hangs", hung.display()))?;
        cluster.wait_for_full_isr()?;
        write_to_all(&ports, &partitions, Duration::ZERO, RECOVERY_MAX)?;
    }
    cluster.kill_and_compare()
}

/// Writes to all partitions in parallel, until each has acknowledged a write after `earliest`.
pub(super) fn write_to_all(ports: &[u16], partitions: &[Partition], earliest: Duration, limit: Duration) -> Result<()> {
    let started = Instant::now();
    let write_until_accepted = &|partition: &Partition| -> Result<()> {
        while started.elapsed() < limit {
            thread::sleep(Duration::from_millis(100));
            if ports.iter().any(|port| produce(*port, partition).is_ok()) && started.elapsed() >= earliest {
                println!(
                    "{}-{}: accepted after {:?}",
                    partition.topic,
                    partition.number,
                    started.elapsed()
                );
                return Ok(());
            }
        }
        bail!("no write was accepted within {limit:?}: {partition:?}")
    };
    thread::scope(|scope| {
        let writers: Vec<_> = partitions
            .iter()
            .map(|partition| scope.spawn(move || write_until_accepted(partition)))
            .collect();
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().unwrap_or_else(|_| bail!("a thread panicked")))
    })
}

pub(super) fn produce(port: u16, partition: &Partition) -> Result<()> {
    let batch = batches::keyless(Timestamp(1_700_000_000_000), partition.topic.as_bytes());
    let request = topic::request(&partition.topic, partition.number.try_into()?, batch, -1);
    let options = ConnectionOptions {
        request_timeout: REQUEST_TIMEOUT,
        ..WIRE
    };
    let response = options.connect(port)?.call(12, &request)?;
    let mut results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    ensure!(results.any(|result| result.error_code == 0), "{response:?}");
    Ok(())
}

fn check_metrics(port: u16) -> Result<()> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(OUTAGE_MAX))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context("/metrics")?;
    let reports_hang = |line: &str| line.starts_with("klamm_log_directory_hang_seconds") && !line.ends_with(" 0");
    ensure!(response.lines().any(reports_hang), "/metrics reports no hang");
    Ok(())
}
