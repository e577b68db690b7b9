//! Measures whether a consumer of uncached data stalls a producer on the same network thread.
//!
//! A producer sends one small record every two milliseconds, first alone and then alongside a consumer whose data is
//! evicted from the page cache before each pass. The consumer also competes for CPU, so a control run reads from a
//! second node on the same machine to isolate that effect.

use std::fs::File;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};

use crate::implementation::Implementation;
use crate::journal::{Journal, Run, figures};
use crate::layout::log_files;
use crate::node::Node;
use crate::wire;
use crate::workloads::Bench;

const COLD_TOPIC: &str = "old";
pub(super) const LIVE_TOPIC: &str = "new";
const INTERVAL: Duration = Duration::from_millis(2);

/// A node with a topic whose segments can be evicted from the page cache.
struct ColdNode {
    node: Node,
    segments: Vec<PathBuf>,
}

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let label = format!("{implementation} cold-reader");
    journal
        .progress
        .step(&format!("{label}: write the data for the cold reads"));
    let mut primary = ColdNode::new(bench, implementation, "cold-reader")?;
    let mut control = ColdNode::new(bench, implementation, "cold-reader-other")?;
    let phase = Duration::from_secs(bench.plan.cold_seconds);
    // Warm up the produce path before measuring.
    produce(&primary.node, phase)?;
    bench.repeat_until_undisturbed(journal, &label, bench.plan.cold_rounds, || {
        Ok(vec![run_round(bench, &primary, &control, phase)?])
    })?;
    control.node.stop()?;
    primary.node.stop()
}

/// Measures consumers that read several partitions from disk as fast as they can.
pub(super) fn measure_catch_up(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let mut node = Node::format(implementation, "catch-up", &[])?;
    node.start_with_topic(LIVE_TOPIC, 1)?;
    let bytes = bench.plan.produce_bytes.to_string();
    let write = ["-m", "produce", "-t", COLD_TOPIC, "-p", "4", "-bytes", &bytes];
    bench.kload.run(&node, "catch-up", &write)?;
    let read = |workload, consumers| {
        bench
            .kload
            .run(&node, workload, &["-m", "fetch", "-t", COLD_TOPIC, "-c", consumers])
    };
    // Warm up the fetch path before measuring.
    read("catch-up", "4")?;
    for number in 1..=bench.plan.cold_rounds {
        journal
            .progress
            .step(&format!("{implementation} catch-up: run {number}"));
        for (workload, consumers) in [("catch-up-alone", "1"), ("catch-up", "4")] {
            segments(&node)?.iter().try_for_each(drop_pages)?;
            journal.add(read(workload, consumers)?);
        }
    }
    node.stop()
}

impl ColdNode {
    fn new(bench: &Bench, implementation: Implementation, directory: &str) -> Result<Self> {
        let mut node = Node::format(implementation, directory, &[("num.network.threads", "1")])?;
        // Klamm has a single network thread only on one core.
        node.set_variable("KLAMM_CPU_COUNT", "1");
        node.start_with_topic(LIVE_TOPIC, 1)?;
        let bytes = bench.plan.cold_bytes.to_string();
        let write = ["-m", "produce", "-t", COLD_TOPIC, "-p", "1", "-bytes", &bytes];
        bench.kload.run(&node, "cold-reader", &write)?;
        let segments = segments(&node)?;
        Ok(Self { node, segments })
    }
}

fn run_round(bench: &Bench, primary: &ColdNode, control: &ColdNode, phase: Duration) -> Result<Run> {
    let alone = produce(&primary.node, phase)?;
    let (with_control_reader, _) = produce_with_reader(bench, &primary.node, control, phase)?;
    let (with_reader, read_mib) = produce_with_reader(bench, &primary.node, primary, phase)?;
    let p99 = |latencies: &[f64]| percentile(latencies, 0.99);
    Ok(Run {
        implementation: primary.node.implementation,
        workload: "cold-reader",
        command: "num.network.threads=1: one record every 2 ms, alone and while kload -m fetch reads uncached data \
                  from another node and from this one"
            .to_owned(),
        figures: figures([
            ("alone_p99_ms", p99(&alone)),
            ("beside_other_p99_ms", p99(&with_control_reader)),
            ("beside_p99_ms", p99(&with_reader)),
            ("beside_max_ms", percentile(&with_reader, 1.0)),
            ("p99_times", p99(&with_reader) / p99(&alone)),
            ("p99_times_other", p99(&with_reader) / p99(&with_control_reader)),
            ("disk_read_mib", read_mib),
        ]),
    })
}

/// Produces to `node` while a consumer reads the uncached topic of `cold`. Returns the produce latencies and the number of
/// MiB read from disk.
fn produce_with_reader(bench: &Bench, node: &Node, cold: &ColdNode, phase: Duration) -> Result<(Vec<f64>, f64)> {
    let before = cold.node.process()?.disk_read_mib()?;
    let latencies = thread::scope(|scope| {
        let producer = scope.spawn(|| produce(node, phase));
        let read = read_cold(bench, cold, phase);
        let latencies = producer.join().ok().context("the producer panicked")?;
        read.and(latencies)
    })?;
    let read_mib = cold.node.process()?.disk_read_mib()? - before;
    ensure!(read_mib > 0.0, "nothing was read from the disk");
    Ok((latencies, read_mib))
}

/// Produces one record every [`INTERVAL`]. Returns the latencies in milliseconds, in ascending order.
pub(super) fn produce(node: &Node, duration: Duration) -> Result<Vec<f64>> {
    let mut connection = node.connect()?;
    let frame = wire::produce_frame(LIVE_TOPIC, 0, &[b'x'; 100])?;
    let start = Instant::now();
    let mut next = start;
    let mut latencies = Vec::new();
    while start.elapsed() < duration {
        thread::sleep(next.saturating_duration_since(Instant::now()));
        // Measure from the scheduled send time to avoid coordinated omission: a stalled producer also sends late.
        let code = connection.produce(&frame)?;
        ensure!(code.is_none(), "Produce failed with {code:?}");
        latencies.push(next.elapsed().as_secs_f64() * 1000.0);
        next += INTERVAL;
    }
    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

/// Repeatedly reads the cold topic from the start.
fn read_cold(bench: &Bench, cold: &ColdNode, duration: Duration) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < duration {
        for segment in &cold.segments {
            drop_pages(segment)?;
        }
        bench
            .kload
            .run(&cold.node, "cold-reader", &["-m", "fetch", "-t", COLD_TOPIC, "-c", "1"])?;
    }
    Ok(())
}

fn segments(node: &Node) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for dir in node.partition_dirs(COLD_TOPIC)? {
        found.extend(log_files(&dir)?);
    }
    Ok(found)
}

/// Evicts a file from the page cache. Syncs it first, because dirty pages cannot be evicted.
fn drop_pages(path: &PathBuf) -> Result<()> {
    let file = File::open(path)?;
    file.sync_data()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

pub(super) fn percentile(sorted: &[f64], fraction: f64) -> f64 {
    let index = (sorted.len() as f64 * fraction) as usize;
    sorted
        .get(index.min(sorted.len().saturating_sub(1)))
        .copied()
        .unwrap_or(0.0)
}
