//! Measures the cost of log compaction, and the time that a coordinator takes to load its partition.
//!
//! A minimum dirty ratio of 1 prevents compaction until the measurement starts.

use std::fs;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail, ensure};
use klamm_builders::{batches, requests};
use klamm_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use klamm_records::{BatchBuilder, Compression};
use klamm_types::{ErrorCode, Timestamp};

use crate::implementation::Implementation;
use crate::journal::Journal;
use crate::node::Node;
use crate::wire;
use crate::workloads::Bench;

const TOPIC: &str = "kload";
/// A non-compacted topic that accepts the keyless records used as a readiness probe.
const PLAIN_TOPIC: &str = "plain";
const OFFSETS: &str = "__consumer_offsets";
const RECORD_BYTES: usize = 1024;
const BATCH_RECORDS: usize = 64;
/// The average number of writes per key.
const RECORDS_PER_KEY: u64 = 10;
const SEGMENT_BYTES: &str = "268435456";
const GROUPS: usize = 100;
const OFFSET_COMMIT_VERSION: i16 = 9;
const OFFSET_FETCH_VERSION: i16 = 8;
const CLEANING_TIME_MAX: Duration = Duration::from_secs(900);
const PROPERTIES: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "1"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.cleaner.min.cleanable.ratio", "1"),
];

/// Measures the compaction of records with random keys, uncompressed and compressed.
pub(super) fn measure_cleaner(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    for (workload, compression) in [
        ("compaction", Compression::None),
        ("compaction-zstd", Compression::Zstd { level: 3 }),
    ] {
        journal.progress.step(&format!("{implementation} {workload}"));
        let mut node = Node::format(implementation, workload, PROPERTIES)?;
        node.start_with_topic(PLAIN_TOPIC, 1)?;
        node.create_topic(TOPIC, 1)?;
        let compact = [("cleanup.policy", "compact"), ("segment.bytes", SEGMENT_BYTES)];
        node.connect()?.set_topic_configs(TOPIC, &compact)?;
        fill(&node, bench.plan.compacted_bytes, compression)?;
        // Restart the node, so that the measured peak memory excludes the produce phase.
        node.stop()?;
        node.measure_startup(PLAIN_TOPIC, 0)?;
        let bytes_before = segment_bytes(&node, TOPIC)?;
        let cpu_before = node.process()?.cpu_seconds()?;
        clean(&node, TOPIC)?;
        let cpu_seconds = node.process()?.cpu_seconds()? - cpu_before;
        let method = "records of 1 KiB with random keys, 10 for each, then min.cleanable.dirty.ratio=0.01";
        let measured = [
            ("cpu_s_per_GB", cpu_seconds / bytes_before as f64 * 1e9),
            ("peak_rss_mib", node.process()?.peak_resident_mib()?),
            ("bytes_before", bytes_before as f64),
            ("bytes_after", segment_bytes(&node, TOPIC)? as f64),
        ];
        journal.add_measured(implementation, workload, method, measured);
        node.stop()?;
    }
    Ok(())
}

/// Measures the coordinator's load time after a restart, before and after compaction.
pub(super) fn measure_coordinator(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let partitions = bench.plan.topic_partitions;
    let mut node = Node::format(implementation, "coordinator", PROPERTIES)?;
    node.start_with_topic(TOPIC, partitions as i32)?;
    let rounds = bench.plan.offset_commits / (GROUPS * partitions);
    for round in 0..rounds.max(1) {
        journal
            .progress
            .step(&format!("{implementation} coordinator: commits, round {round}"));
        commit(&node, partitions as i32, round as i64)?;
    }
    for workload in ["coordinator-dirty", "coordinator-load"] {
        if workload == "coordinator-load" {
            journal.progress.step(&format!("{implementation} coordinator: compact"));
            clean(&node, OFFSETS)?;
        }
        for _ in 0..bench.plan.starts {
            node.stop()?;
            let load_ms = time_to_loaded_offsets(&mut node, rounds.max(1) as i64 - 1)?.as_secs_f64() * 1000.0;
            let method =
                format!("{rounds} commits of each of {GROUPS} groups and {partitions} partitions, then a start");
            let measured = [("load_ms", load_ms), ("bytes", segment_bytes(&node, OFFSETS)? as f64)];
            journal.add_measured(implementation, workload, &method, measured);
        }
    }
    node.stop()
}

/// Enables compaction of a topic and waits until all inactive segments are compacted.
fn clean(node: &Node, topic: &str) -> Result<()> {
    node.connect()?
        .set_topic_configs(topic, &[("min.cleanable.dirty.ratio", "0.01")])?;
    let deadline = Instant::now() + CLEANING_TIME_MAX;
    while cleaner_checkpoint(node, topic)?.unwrap_or(0) < active_segment(node, topic)? {
        ensure!(
            Instant::now() < deadline,
            "timed out waiting for the compaction of {topic}"
        );
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Returns the topic's offset in `cleaner-offset-checkpoint`, which both implementations write.
fn cleaner_checkpoint(node: &Node, topic: &str) -> Result<Option<i64>> {
    let text = fs::read_to_string(node.log_dir().join("cleaner-offset-checkpoint")).unwrap_or_default();
    let prefix = format!("{topic} 0 ");
    let offset = text.lines().find_map(|line| line.strip_prefix(&prefix));
    Ok(offset.map(str::parse).transpose()?)
}

fn active_segment(node: &Node, topic: &str) -> Result<i64> {
    let mut newest = 0;
    for entry in fs::read_dir(node.log_dir().join(format!("{topic}-0")))? {
        let name = entry?.file_name();
        let base = name.to_str().and_then(|name| name.strip_suffix(".log"));
        newest = base.and_then(|base| base.parse().ok()).unwrap_or(0).max(newest);
    }
    Ok(newest)
}

/// Returns the total size of the topic's segments.
fn segment_bytes(node: &Node, topic: &str) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(node.log_dir().join(format!("{topic}-0")))? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            bytes += entry.metadata()?.len();
        }
    }
    Ok(bytes)
}

/// Starts the process and returns the time until the coordinator serves the last committed offset.
fn time_to_loaded_offsets(node: &mut Node, expected: i64) -> Result<Duration> {
    let start = Instant::now();
    node.measure_startup(TOPIC, 0)?;
    let mut connection = node.connect()?;
    let request = requests::fetch_offset("group-0", TOPIC, 0);
    while start.elapsed() < CLEANING_TIME_MAX {
        let response = connection.call(&request, OFFSET_FETCH_VERSION)?;
        let partitions = response.groups.iter().flat_map(|group| &group.topics);
        let mut offsets = partitions
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.committed_offset);
        if offsets.next() == Some(expected) {
            return Ok(start.elapsed());
        }
        thread::sleep(Duration::from_millis(2));
    }
    bail!("timed out waiting for the coordinator to load its partition")
}

fn fill(node: &Node, bytes: u64, compression: Compression) -> Result<()> {
    let mut connection = node.connect()?;
    let records = bytes / RECORD_BYTES as u64;
    let keys = (records / RECORDS_PER_KEY).max(1);
    let mut random = Xorshift(0x9E37_79B9_7F4A_7C15);
    let now = Timestamp(i64::try_from(
        SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis(),
    )?);
    for _ in 0..records / BATCH_RECORDS as u64 {
        let mut batch = BatchBuilder::new(batches::compressed(compression));
        for _ in 0..BATCH_RECORDS {
            let key = (random.next() % keys).to_be_bytes();
            // Half of each value is random, so that it is only partly compressible.
            let mut value = [b'.'; RECORD_BYTES];
            for chunk in value[..RECORD_BYTES / 2].as_chunks_mut().0 {
                *chunk = random.next().to_be_bytes();
            }
            batch.push(now, Some(&key), Some(&value));
        }
        let frame = wire::produce_batch_frame(TOPIC, 0, batch.build())?;
        let code = connection.produce(&frame)?;
        ensure!(code.is_none(), "produce: {code}");
    }
    Ok(())
}

/// Commits `offset` for every group and partition.
fn commit(node: &Node, partitions: i32, offset: i64) -> Result<()> {
    let mut connection = node.connect()?;
    connection.find_coordinator("group-0")?;
    for group in 0..GROUPS {
        let partition = |index| OffsetCommitRequestPartition {
            partition_index: index,
            committed_offset: offset,
            ..OffsetCommitRequestPartition::default()
        };
        let offsets = (0..partitions).map(partition).collect();
        let request = requests::commit_offsets(&format!("group-{group}"), TOPIC, offsets);
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let response = connection.call(&request, OFFSET_COMMIT_VERSION)?;
            let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions);
            match codes.find(|partition| partition.error_code != 0) {
                None => break,
                // Retry the first commit, because the coordinator may still be creating or loading `__consumer_offsets`.
                Some(_) if offset == 0 && Instant::now() < deadline => thread::sleep(Duration::from_millis(50)),
                Some(partition) => bail!("commit: {}", ErrorCode(partition.error_code)),
            }
        }
    }
    Ok(())
}

/// A deterministic random number generator.
struct Xorshift(u64);

impl Xorshift {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}
