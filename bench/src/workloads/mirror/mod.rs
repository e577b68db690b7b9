//! Compares mirroring with MirrorMaker 2. Both copy between two Klamm nodes, so that only the copier differs.
//!
//! Kafka's CPU time and memory are those of MirrorMaker alone. Klamm's are those of the destination, which also stores the
//! records.

mod clusters;

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use klamm_builders::requests;
use klamm_testkit::{Process, Signal, send_signal};

use crate::implementation::Implementation::{self, Kafka, Klamm};
use crate::journal::Journal;
use crate::memory;
use crate::node::Node;
use crate::wire::{Connection, produce_frame};
use crate::workloads::{Bench, steady, wait_until};
use clusters::Clusters;

/// The result of copying one backlog.
struct CatchUp {
    megabytes_per_second: f64,
    cpu_seconds_per_gigabyte: f64,
}

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    measure_copier(bench, journal, implementation)?;
    if implementation == Klamm {
        measure_many_topics(bench, journal)?;
    }
    Ok(())
}

fn measure_copier(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut clusters = Clusters::start("mirror")?;
    let baseline_mib = match implementation {
        Kafka => 0.0,
        Klamm => clusters.destination.process()?.resident_mib()?,
    };
    clusters.source.create_topic(TOPIC, PARTITIONS)?;
    clusters.start_copier(implementation)?;
    wait_for_records(&clusters.destination, 1)?;
    journal.progress.step(&format!("{implementation} mirror: warm-up"));
    copy_backlog(bench, &clusters, Duration::ZERO)?;
    for number in 1..=bench.plan.load_runs {
        journal
            .progress
            .step(&format!("{implementation} mirror: backlog {number}"));
        let delayed = copy_backlog(bench, &clusters, DELAY)?;
        let undelayed = copy_backlog(bench, &clusters, Duration::ZERO)?;
        let measured = [
            ("MB_s", undelayed.megabytes_per_second),
            ("cpu_s_per_GB", undelayed.cpu_seconds_per_gigabyte),
            ("delayed_MB_s", delayed.megabytes_per_second),
            (
                "delayed_times",
                undelayed.megabytes_per_second / delayed.megabytes_per_second,
            ),
            ("more_mib", clusters.copier()?.peak_resident_mib()? - baseline_mib),
        ];
        let method = "kload -m produce while a relay blocks the copier; then the time until the end offsets are equal";
        journal.add_measured(implementation, "mirror-backlog", method, measured);
    }
    let line = format!(
        "-m steady -keep -t {TOPIC} -rate {} -d {}s -consume {}",
        bench.plan.steady_rate,
        bench.plan.steady_seconds,
        clusters.destination.bootstrap()
    );
    for number in 1..=bench.plan.steady_runs {
        journal.progress.step(&format!("{implementation} mirror: lag {number}"));
        rustix::fs::sync();
        let mut run = bench
            .kload
            .run(&clusters.source, "mirror-lag", &Vec::from_iter(line.split(' ')))?;
        run.implementation = implementation;
        journal.add(steady::check_delivery(run)?);
    }
    Ok(())
}

fn copy_backlog(bench: &Bench, clusters: &Clusters, delay: Duration) -> Result<CatchUp> {
    let bytes = bench.plan.mirror_bytes;
    let line = format!("-m produce -keep -t {TOPIC} -c {PARTITIONS} -rec {RECORD_BYTES} -bytes {bytes}");
    rustix::fs::sync();
    let (copied, total) = clusters.relay.block_during(delay, || {
        bench
            .kload
            .run(&clusters.source, "mirror-backlog", &Vec::from_iter(line.split(' ')))?;
        memory::prefault(bytes * 3 / 2);
        let copied = count_records(&mut clusters.destination.connect()?)?;
        anyhow::Ok((copied, count_records(&mut clusters.source.connect()?)?))
    })?;
    let start = Instant::now();
    let cpu_before = clusters.copier()?.cpu_seconds()?;
    wait_for_records(&clusters.destination, total)?;
    let gigabytes = ((total - copied) * RECORD_BYTES) as f64 / 1e9;
    Ok(CatchUp {
        megabytes_per_second: gigabytes * 1000.0 / start.elapsed().as_secs_f64(),
        cpu_seconds_per_gigabyte: (clusters.copier()?.cpu_seconds()? - cpu_before) / gigabytes,
    })
}

fn wait_for_records(node: &Node, count: i64) -> Result<()> {
    let mut connection = node.connect()?;
    wait_until(
        "the records are copied",
        || Ok(count_records(&mut connection)? >= count),
    )
}

/// Returns the sum of the end offsets of [`TOPIC`]. A partition without a leader counts as -1.
fn count_records(connection: &mut Connection) -> Result<i64> {
    let mut request = requests::list_offsets(TOPIC, 0, -1);
    for partition in 1..PARTITIONS {
        request.topics[0]
            .partitions
            .append(&mut requests::list_offsets(TOPIC, partition, -1).topics[0].partitions);
    }
    let response = connection.call(&request, 6)?;
    Ok(response
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.offset)
        .sum())
}

/// Measures the cost of idle mirrored topics, and then their failover.
fn measure_many_topics(bench: &Bench, journal: &mut Journal) -> Result<()> {
    journal.progress.step("mirror: idle topics");
    let mut clusters = Clusters::start("mirror-idle")?;
    let names: Vec<String> = (0..bench.plan.mirror_topics)
        .map(|number| format!("mirrored-{number}"))
        .collect();
    for chunk in names.chunks(1000) {
        let code = clusters.source.connect()?.create_topics(chunk, 2, 1)?;
        ensure!(code.is_none(), "CreateTopics failed with {code:?}");
    }
    // The broker applies metadata in order, so it knows all topics once this one accepts a record.
    clusters.source.create_topic("last", 1)?;
    clusters.start_copier(Klamm)?;
    clusters.run_mirror("status main --wait")?;
    let settle_time = Duration::from_secs(bench.plan.settle_seconds);
    thread::sleep(settle_time);
    let window = settle_time * 2;
    let source = clusters.source.process()?;
    let source_before = source.cpu_seconds()?;
    let before = clusters.copier()?.cpu_seconds()?;
    thread::sleep(window);
    let measured = [
        (
            "cores",
            (clusters.copier()?.cpu_seconds()? - before) / window.as_secs_f64(),
        ),
        (
            "source_cores",
            (source.cpu_seconds()? - source_before) / window.as_secs_f64(),
        ),
        ("failover_s", fail_over(&clusters, &names)?.as_secs_f64()),
    ];
    let method =
        "CPU time of both idle nodes; then SIGSTOP to the source, and klamm mirror failover, killed once and repeated";
    journal.add_measured(Klamm, "mirror-idle", method, measured);
    Ok(())
}

/// Returns the duration of a failover from a silent source, whose first command is killed after it has changed the metadata.
fn fail_over(clusters: &Clusters, topics: &[String]) -> Result<Duration> {
    send_signal(clusters.source.process()?, Signal::STOP)?;
    let mut connection = clusters.destination.connect()?;
    let mut metadata_end = || anyhow::Ok(connection.describe_quorum()?.map(|quorum| quorum.high_watermark));
    let changed_end = metadata_end()?.map(|end| end + topics.len() as i64 / 10);
    let start = Instant::now();
    let mut interrupted = Process::spawn(clusters.mirror_command("failover main").stdout(Stdio::null()))?;
    wait_until("the failover has started", || Ok(metadata_end()? > changed_end))?;
    interrupted.kill_and_wait()?;
    clusters.run_mirror("failover main")?;
    let duration = start.elapsed();
    for topic in topics {
        let code = connection.produce(&produce_frame(topic, 0, b"accepted")?)?;
        ensure!(code.is_none(), "{topic} rejects writes after the failover: {code:?}");
    }
    Ok(duration)
}

const TOPIC: &str = "mirrored-load";
const PARTITIONS: i32 = 16;
const RECORD_BYTES: i64 = 1024;
const DELAY: Duration = Duration::from_millis(50);
