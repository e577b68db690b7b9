//! Measures a constant rate of records from real producers to real consumers, on three nodes with replication factor 3.

use std::fs::{self, File};
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Bench, replicas};
use crate::implementation::Implementation;
use crate::journal::{Journal, Run, figures};
use crate::node::Node;
use crate::plan::Plan;
use crate::{layout, machine};

const MIN_IN_SYNC: (&str, &str) = ("min.insync.replicas", "2");
const SUSTAINED_RECORD_BYTES: f64 = 65_536.0;
/// The part of the disk's sequential write rate that the three replicas use together.
const SUSTAINED_SHARE: f64 = 0.7;
/// The disk's rate is measured with up to 16 GiB of files, which is about as much as the workload retains.
const PROBE_FILES_MAX: usize = 128;
const PROBE_FILE_MIB: usize = 128;

/// Runs the workload of the OpenMessaging Benchmark with few and with many partitions.
pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut nodes = replicas::start(implementation, "steady", &[MIN_IN_SYNC])?;
    let rate = bench.plan.steady_rate.to_string();
    for (workload, partitions) in ["steady-few", "steady-many"]
        .into_iter()
        .zip(bench.plan.steady_partitions)
    {
        // Three JVMs on two cores fall so far behind with many partitions that their producers time out.
        if implementation == Implementation::Kafka && workload == "steady-many" && !has_cores_for_three_jvms() {
            continue;
        }
        let partitions = partitions.to_string();
        let arguments = ["-t", workload, "-p", &partitions, "-rate", &rate];
        // The first run creates the topic and its files, and warms up the JVM.
        journal.progress.step(&format!("{implementation} {workload}: warm up"));
        run(bench, &nodes, workload, bench.plan.steady_seconds, &arguments)?;
        let arguments = [&arguments[..], &["-keep"]].concat();
        for number in 1..=bench.plan.steady_runs {
            journal
                .progress
                .step(&format!("{implementation} {workload}: run {number}"));
            journal.add(run(bench, &nodes, workload, bench.plan.steady_seconds, &arguments)?);
        }
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

/// Runs the usual workload of that benchmark: one producer, one consumer, records without keys, 16 partitions and 50 MB/s.
pub(super) fn measure_keyless(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut nodes = replicas::start(implementation, "open-messaging", &[MIN_IN_SYNC])?;
    let rate = bench.plan.steady_rate * 5;
    let arguments = format!("-p 16 -c 1 -keyless -rate {rate}");
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let seconds = bench.plan.steady_seconds;
    if implementation == Implementation::Kafka {
        journal.progress.step("Kafka open-messaging: warm up");
        run(bench, &nodes, "open-messaging", bench.plan.jvm_warm_seconds, &arguments)?;
    }
    for number in 1..=bench.plan.steady_runs {
        journal
            .progress
            .step(&format!("{implementation} open-messaging: run {number}"));
        journal.add(run(bench, &nodes, "open-messaging", seconds, &arguments)?);
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

fn has_cores_for_three_jvms() -> bool {
    machine::cpu_count() >= 4
}

/// Writes at most of the disk's rate for longer than the page cache can absorb.
pub(super) fn measure_sustained(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let disk_rate = measure_disk(Duration::from_secs(bench.plan.sustained_seconds) / 4)?;
    let records_rate = (disk_rate * SUSTAINED_SHARE / 3.0 / SUSTAINED_RECORD_BYTES).round();
    // Retention limits the data to about 18 GB.
    let keys = [
        MIN_IN_SYNC,
        ("log.segment.bytes", "268435456"),
        ("log.retention.bytes", "805306368"),
        ("log.retention.check.interval.ms", "5000"),
    ];
    let mut nodes = replicas::start(implementation, "sustained", &keys)?;
    journal.progress.step(&format!("sustained: {records_rate} records/s"));
    let rate = records_rate.to_string();
    let size = SUSTAINED_RECORD_BYTES.to_string();
    let arguments = ["-c", "2", "-rate", &rate, "-rec", &size];
    let mut run = run(bench, &nodes, "sustained", bench.plan.sustained_seconds, &arguments)?;
    let written = run.figure("rec_s")? * SUSTAINED_RECORD_BYTES * 3.0;
    run.figures.extend(figures([
        ("disk_MB_s", disk_rate / 1e6),
        ("written_MB_s", written / 1e6),
    ]));
    journal.add(run);
    nodes.iter_mut().try_for_each(Node::kill)
}

/// Runs `kload -m steady`, and fails unless the consumers received every record that was due.
pub(super) fn run(bench: &Bench, nodes: &[Node], workload: &'static str, seconds: u64, more: &[&str]) -> Result<Run> {
    let duration = format!("{seconds}s");
    let arguments = [&["-m", "steady", "-rf", "3", "-d", &duration], more].concat();
    check_delivery(bench.kload.run_on(nodes, workload, &arguments)?)
}

/// Returns the load generator's arguments, separated by spaces, for `rate` records per second on few partitions.
pub(super) fn format_arguments(plan: &Plan, rate: usize) -> String {
    let partitions = plan.steady_partitions[0];
    let seconds = plan.steady_seconds;
    format!("-m steady -p {partitions} -rate {rate} -d {seconds}s")
}

/// Like [`format_arguments`], for ten consumer groups that each read all records.
pub(super) fn format_fan_out_arguments(plan: &Plan) -> String {
    format_arguments(plan, plan.light_rate) + " -fanout 10"
}

/// Fails unless every record of a `steady` or `e2e` load was acknowledged and received.
pub(super) fn check_delivery(run: Run) -> Result<Run> {
    let expected = run.figure("expected")?;
    let received = run.figure("got")?;
    ensure!(
        run.figure("errs")? == 0.0 && expected > 0.0 && received >= expected,
        "records failed or did not arrive: {run:?}"
    );
    Ok(run)
}

/// Writes and syncs files for `duration`, and returns the rate of its second half in bytes per second. Virtual disks accept
/// the first gigabytes much faster than they can sustain.
fn measure_disk(duration: Duration) -> Result<f64> {
    let block = vec![1; 1 << 20];
    let directory = layout::scratch("disk-rate");
    fs::create_dir_all(&directory)?;
    let mut number = 0;
    let mut write_half = || -> Result<f64> {
        let start = Instant::now();
        let first = number;
        while start.elapsed() < duration / 2 {
            let mut file = File::create(directory.join((number % PROBE_FILES_MAX).to_string()))?;
            (0..PROBE_FILE_MIB).try_for_each(|_| file.write_all(&block))?;
            file.sync_all()?;
            number += 1;
        }
        Ok(((number - first) * PROBE_FILE_MIB * block.len()) as f64 / start.elapsed().as_secs_f64())
    };
    write_half()?;
    let rate = write_half()?;
    fs::remove_dir_all(directory)?;
    Ok(rate)
}
