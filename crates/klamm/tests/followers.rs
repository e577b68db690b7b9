//! Tests followers on real processes: a partition that waits for its disk pauses no other one, and a follower that has missed a
//! change of `cleanup.policy` brings back no deleted key.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use klamm_builders::{batches, requests};
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_testkit::{
    Connection, ConnectionOptions, PipedNode, ProcessCluster, Signal, eventually, skip_fault, wait_until,
};
use klamm_types::{ErrorCode, Offset, Timestamp};
use tempfile::TempDir;

use crate::process::{klamm, remove_kafka_variables};

/// Node 1 is the controller and leads all partitions, and node 2 follows them.
struct Pair {
    cluster: ProcessCluster,
    dir: TempDir,
}

impl Pair {
    fn start_leader(properties: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let mut cluster = ProcessCluster::new(dir.path(), klamm, &["broker,controller", "broker"]);
        cluster.format_static(properties);
        cluster.nodes[0].start();
        Self { cluster, dir }
    }

    /// Starts both nodes, with the follower under the fault injector. Returns `None` if this host cannot run the injector.
    fn with_injector() -> Option<Self> {
        let mut pair = Self::start_leader(PATIENT);
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../compat/disk/faults.c");
        let mut compiler = Command::new("cc");
        let compiled = compiler
            .arg("-o")
            .arg(pair.path("injector"))
            .arg(source)
            .output()
            .unwrap();
        let probe = pair.injected().arg("true").output();
        if !probe.as_ref().is_ok_and(|probe| probe.status.success()) {
            let test = std::thread::current().name().unwrap_or("followers").to_owned();
            skip_fault(&format!(
                "{test}, because this host cannot inject its fault: {compiled:?} {probe:?}"
            ))
            .unwrap();
            return None;
        }
        pair.start_injected_follower();
        Some(pair)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().canonicalize().unwrap().join(name)
    }

    fn injected(&self) -> Command {
        let mut command = Command::new(self.path("injector"));
        remove_kafka_variables(&mut command);
        command.arg(self.path("fault"));
        command
    }

    fn start_injected_follower(&mut self) {
        let server = self.cluster.nodes[1].server();
        let process = PipedNode::start(self.injected().arg(server.get_program()).args(server.get_args()));
        self.cluster.nodes[1].process = Some(process);
    }

    /// Blocks every operation of the follower on the files whose path in its log directory starts with `prefix`.
    fn hang(&self, prefix: &str) {
        self.set_fault(&format!("hung {}/{prefix}", self.path("data-2").display()));
    }

    fn set_fault(&self, line: &str) {
        fs::write(self.path("fault"), line).unwrap();
        // The injector may use the previous content for 20 ms.
        let written_at = now();
        wait_until(|| now().ms_since(written_at) > 20);
    }

    fn end_hang(&self) {
        fs::write(self.path("fault"), "").unwrap();
    }

    fn signal_follower(&self, signal: Signal) {
        self.cluster.nodes[1].process.as_ref().unwrap().signal(signal);
    }

    fn connect(&self, id: usize) -> Connection {
        let port = self.cluster.nodes[id - 1].port;
        ConnectionOptions::new("followers").connect(port).unwrap()
    }

    fn create(&self, topic: &str, partitions: i32, replicas: &[i32], configs: &[(&str, &str)]) {
        let assignments = Vec::from_iter((0..partitions).map(|index| (index, replicas)));
        let configs = configs.iter().map(|(name, value)| requests::topic_config(name, value));
        let creatable = CreatableTopic {
            configs: configs.collect(),
            ..requests::assigned_topic(topic, &assignments)
        };
        let response = self.connect(1).call(7, &requests::create_topic(creatable, 60_000));
        assert_eq!(response.unwrap().topics[0].error_code, 0);
        self.await_isr(topic, replicas.len());
    }

    fn configure(&self, topic: &str, configs: &str) {
        self.cluster.nodes[0].run_tool(&format!("configs --alter --topic {topic} --add-config {configs}"));
    }

    fn reassign(&self, topic: &str, replicas: &[i32]) {
        let request = requests::reassign(topic, 0, Some(replicas.to_vec()), 60_000);
        let response = self.connect(1).call(0, &request).unwrap();
        assert_eq!(response.responses[0].partitions[0].error_code, 0);
        self.await_isr(topic, replicas.len());
    }

    fn await_isr(&self, topic: &str, size: usize) {
        let mut connection = self.connect(1);
        eventually(&format!("every ISR of {topic} has {size} members"), || {
            let metadata = connection.call(12, &requests::metadata_of_all_topics()).unwrap();
            let found = metadata
                .topics
                .iter()
                .find(|found| found.name.as_deref() == Some(topic))?;
            let mut partitions = found.partitions.iter();
            partitions
                .all(|partition| partition.isr_nodes.len() == size)
                .then_some(())
        });
    }

    /// Writes `batch` to the first `partitions` partitions with one request. Waits only for a partition that is still being opened.
    #[track_caller]
    fn produce(&self, topic: &str, partitions: i32, batch: &[u8], acks: i16) {
        let data = (0..partitions).map(|index| requests::produce_partition(index, batch.to_vec()));
        let request = requests::produce_to_partitions(topic, data.collect(), acks, 30_000);
        let opening = [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
        let codes = eventually("the partitions have a leader", || {
            let response = self.connect(1).call(9, &request).unwrap();
            let results = response.responses[0].partition_responses.iter();
            let codes = Vec::from_iter(results.map(|result| ErrorCode(result.error_code)));
            (!codes.iter().any(|code| opening.contains(code))).then_some(codes)
        });
        assert!(codes.iter().all(|code| *code == ErrorCode::NONE), "{topic}: {codes:?}");
    }

    /// Returns the keys of all committed records, or `None` unless the node leads the partition.
    fn keys(&self, id: usize, topic: &str) -> Option<Vec<String>> {
        let mut connection = self.connect(id);
        let mut keys = Vec::new();
        let mut offset = 0;
        loop {
            let response = connection
                .call(10, &requests::fetch(topic, 0, offset, 1 << 20))
                .unwrap();
            let data = response.responses.first()?.partitions.first();
            let data = data.filter(|data| data.error_code == 0)?;
            if offset >= data.high_watermark {
                return Some(keys);
            }
            for batch in Batches::new(data.records.as_ref()?.bytes()).flatten() {
                offset = batch.next_offset().0;
                let mut records = batch.records(&DecompressionLimits::default()).unwrap();
                while let Some(record) = records.next_record().unwrap() {
                    keys.push(String::from_utf8_lossy(record.key.unwrap_or_default()).into_owned());
                }
            }
        }
    }

    fn status(&self) -> String {
        let output = self.cluster.nodes[0].tool("status").output().unwrap().stdout;
        Vec::from_iter(String::from_utf8_lossy(&output).split_whitespace()).join(" ")
    }

    /// Lets the leader of `t` compact until it has no record with the key `deleted`.
    fn compact_away_deleted_key(&self) {
        let mut tombstone = BatchBuilder::new(BatchSpec::default());
        tombstone.push(now(), Some(b"deleted"), None);
        self.produce("t", 1, &tombstone.build(), 1);
        self.configure(
            "t",
            "cleanup.policy=compact,delete.retention.ms=1,min.cleanable.dirty.ratio=0",
        );
        wait_until(|| {
            self.produce("t", 1, &batches::keyed(now(), b"filler", b"1"), 1);
            self.keys(1, "t")
                .is_some_and(|keys| !keys.contains(&"deleted".to_owned()))
        });
    }
}

#[allow(clippy::disallowed_methods)]
fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64)
}

/// Keeps a follower that does not fetch in the ISR, so that it blocks the writes.
const PATIENT: &str = "klamm.self.healing.enable=false\nreplica.lag.time.max.ms=600000\n";
const COMPACTING: &str = "log.cleaner.backoff.ms=100\nlog.cleaner.dedupe.buffer.size=2097152\nreplica.lag.time.max.ms=2000\n\
    klamm.scrub.interval.ms=1000\n";
const HOUR_MS: i64 = 3_600_000;

#[test]
fn blocked_segment_rolls_of_a_follower_do_not_block_other_topics() {
    // The partitions outnumber the threads for syncs, and their records exceed the fetcher's memory limit.
    const PARTITIONS: i32 = 40;
    let Some(pair) = Pair::with_injector() else { return };
    pair.create("rolling", PARTITIONS, &[1, 2], &[("segment.ms", &HOUR_MS.to_string())]);
    pair.create("other", 1, &[1, 2], &[]);
    let old = batches::keyless(now().plus_ms(-2 * HOUR_MS), b"old");
    pair.produce("rolling", PARTITIONS, &old, -1);
    pair.hang("rolling-");
    pair.produce("rolling", PARTITIONS, &batches::keyless(now(), &vec![0; 300_000]), 1);
    // The first append creates files, so it is queued like the rolls.
    for _ in 0..3 {
        pair.produce("other", 1, &batches::keyless(now(), b"new"), -1);
    }
    eventually("the status shows the pauses", || {
        let status = pair.status();
        let parts = [
            "Broker 2 has paused the replication of 34 partitions, such as rolling-",
            "because a segment roll waits for the disk",
            "Broker 2 has paused the replication of 6 partitions, such as rolling-",
        ];
        parts.iter().all(|part| status.contains(part)).then_some(())
    });
    pair.end_hang();
    pair.produce("rolling", PARTITIONS, &batches::keyless(now(), b"last"), -1);
    assert!(!pair.status().contains("has paused"));
}

/// A follower that waited for these syncs would lack the newest `acks=1` records when it becomes the leader.
#[test]
fn a_follower_rolls_without_waiting_for_a_sync() {
    let Some(mut pair) = Pair::with_injector() else { return };
    pair.create("t", 1, &[1, 2], &[("segment.ms", &HOUR_MS.to_string())]);
    let write = |age_hours: i64| {
        let batch = batches::keyless(now().plus_ms(-age_hours * HOUR_MS), b"1");
        pair.produce("t", 1, &batch, -1);
    };
    write(6);
    let dir = pair.path("data-2/t-0");
    pair.set_fault(&format!("syncs {} {HOUR_MS}", dir.display()));
    [4, 2, 0].into_iter().for_each(write);
    let count = |suffix: &str| {
        let names = fs::read_dir(&dir).unwrap().map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_str().unwrap().ends_with(suffix)).count()
    };
    assert_eq!((count(".log"), count(".snapshot.cleaned")), (4, 3));
    pair.cluster.nodes[1].kill();
    pair.cluster.nodes[1].start();
    wait_until(|| count(".snapshot.cleaned") == 0);
    assert_eq!(count(".log"), 4);
}

#[test]
fn a_blocked_set_aside_copy_does_not_block_other_topics() {
    let Some(mut pair) = Pair::with_injector() else { return };
    for topic in ["diverged", "other"] {
        pair.create(topic, 1, &[1, 2], &[]);
        pair.produce(topic, 1, &batches::keyless(now(), b"shared"), -1);
    }
    pair.cluster.nodes[1].stop();
    let mut tail = BatchBuilder::new(batches::replicated(Offset(1), 0));
    tail.push(now(), None, Some(b"only on the follower"));
    let segment = pair.path("data-2/diverged-0/00000000000000000000.log");
    let mut file = OpenOptions::new().append(true).open(&segment).unwrap();
    file.write_all(&tail.build()).unwrap();
    // The name of a set-aside file starts with its first offset.
    pair.hang("000");
    pair.start_injected_follower();
    pair.await_isr("other", 2);
    pair.produce("other", 1, &batches::keyless(now(), b"new"), -1);
    wait_until(|| pair.status().contains("replication of diverged-0 for"));
    pair.end_hang();
    pair.await_isr("diverged", 2);
    assert!(pair.status().contains("Broker 2 has set aside"));
}

#[test]
fn a_frozen_follower_that_misses_compaction_brings_back_no_deleted_key() {
    // With the policy `delete`, the follower never sees the topic as compacted, however soon its metadata arrives.
    for last_policy in ["delete", "compact"] {
        let mut pair = Pair::start_leader(COMPACTING);
        pair.cluster.nodes[1].start();
        pair.create("t", 1, &[1, 2], &[("segment.ms", "1")]);
        for key in ["deleted", "kept"] {
            pair.produce("t", 1, &batches::keyed(now(), key.as_bytes(), b"1"), -1);
        }
        pair.signal_follower(Signal::STOP);
        // The fetch in flight receives this record instead of the tombstone.
        pair.produce("t", 1, &batches::keyed(now(), b"filler", b"1"), 1);
        pair.await_isr("t", 1);
        pair.compact_away_deleted_key();
        pair.configure("t", &format!("cleanup.policy={last_policy}"));
        pair.signal_follower(Signal::CONT);
        pair.await_isr("t", 2);
        pair.reassign("t", &[2]);
        let mut keys = eventually("the follower leads", || {
            pair.keys(2, "t").filter(|keys| keys.contains(&"kept".to_owned()))
        });
        keys.retain(|key| key != "filler");
        assert_eq!(keys, ["kept"], "{last_policy}");
    }
}

#[test]
fn a_new_replica_of_a_formerly_compacted_topic_reports_no_missing_segment() {
    let mut pair = Pair::start_leader(COMPACTING);
    pair.cluster.nodes[1].start();
    pair.create("t", 1, &[1], &[("segment.ms", "1")]);
    pair.produce("t", 1, &batches::keyed(now().plus_ms(-HOUR_MS), b"kept", b"1"), -1);
    pair.produce("t", 1, &batches::keyed(now(), b"deleted", b"1"), -1);
    pair.compact_away_deleted_key();
    // The new replica rolls after the first record only if it fetches that record alone.
    pair.configure("t", "cleanup.policy=delete");
    pair.cluster.nodes[1].stop();
    let mut properties = OpenOptions::new()
        .append(true)
        .open(&pair.cluster.nodes[1].config)
        .unwrap();
    properties.write_all(b"replica.fetch.max.bytes=1\n").unwrap();
    pair.cluster.nodes[1].start();
    pair.reassign("t", &[1, 2]);
    // The scrubber checks the logs in the order of their names, so the report of a really lost segment shows that `t` was checked.
    pair.create("witness", 1, &[1, 2], &[("segment.ms", "1")]);
    for age_ms in [HOUR_MS, 0] {
        pair.produce("witness", 1, &batches::keyless(now().plus_ms(-age_ms), b"1"), -1);
    }
    fs::remove_file(pair.path("data-2/witness-0/00000000000000000000.log")).unwrap();
    let status = eventually("the scrubber has checked the logs", || {
        Some(pair.status()).filter(|status| status.contains("of witness-0"))
    });
    assert!(!status.contains("of t-0"), "{status}");
}
