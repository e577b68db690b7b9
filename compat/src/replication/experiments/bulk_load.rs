//! Writes large `acks=all` batches as fast as the cluster accepts them, and checks every response.
//!
//! Each partition has one writer, which never retries and stays with the preferred leader. A leader change is therefore an error.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use klamm_builders::{batches, requests};
use klamm_protocol::messages::produce_request::ProduceRequest;
use klamm_testkit::{Connection, ConnectionOptions, decode_response};
use klamm_types::Timestamp;

use super::fault::Fault;
use super::injector::{BROKER_PORT, Injector, preferred_replicas};
use super::workers::Workers;
use crate::node::Implementation::Klamm;
use crate::node::Member;
use crate::partition_log;
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::namespaces::address;
use crate::topic::{self, PRODUCE_VERSION};

/// The node properties that make retention keep pace with the load.
pub(super) const PROPERTIES: [(&str, &str); 2] = [
    ("log.initial.task.delay.ms", "1000"),
    ("log.retention.check.interval.ms", "1000"),
];
const TOPIC: &str = "bulk";
/// The configs that keep the topic within a simulated disk.
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("segment.bytes", "67108864"),
    ("retention.bytes", "134217728"),
    ("file.delete.delay.ms", "1000"),
];
const VALUE_BYTES: usize = 1_000_000;
/// The timeouts only detect a hang, because a slow disk may delay a write for any time.
const PRODUCE_TIMEOUT_MS: i32 = 120_000;
const CONNECTION: ConnectionOptions = ConnectionOptions {
    client_id: "bulk",
    connect_timeout: None,
    request_timeout: Duration::from_secs(150),
};
const APPEND_TIMEOUT: Duration = Duration::from_millis(500);
const APPEND_POLL_INTERVAL: Duration = Duration::from_micros(50);
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct BulkLoad {
    workers: Workers,
    results: Receiver<Result<()>>,
    /// The size of every batch in the log.
    batch_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct BulkResults {
    pub(super) acknowledged: usize,
    /// The number of failed batches by error message.
    pub(super) errors: BTreeMap<String, usize>,
}

struct Writer {
    leader: i32,
    /// The encoded request, which is reused so that the test needs little CPU time.
    request: Vec<u8>,
    /// The connection and the expected offset. Both are `None` at the start and after an error.
    connection: Option<Connection>,
    next_offset: Option<i64>,
}

/// Checks that no write fails while other writers saturate the disks of one of three nodes.
pub(super) fn check(directory: &Path, duration: Duration) -> Result<()> {
    let mut injector = Injector::start(directory, [Klamm; 3], &PROPERTIES)?;
    BulkLoad::create_topic(&mut injector.cluster)?;
    let target = injector.default_target(Fault::SaturatedDisk)?;
    let load = BulkLoad::start(&injector.cluster)?;
    injector.run_fault(Fault::SaturatedDisk, target, |_, started| {
        Ok(started.elapsed() >= duration)
    })?;
    let mut results = BulkResults::default();
    load.stop(&mut results)?;
    let BulkResults { acknowledged, errors } = results;
    println!("  {acknowledged} batches of 1 MB were acknowledged in {duration:?}");
    ensure!(
        errors.is_empty(),
        "these errors occurred, each with its count: {errors:#?}"
    );
    ensure!(acknowledged > 0, "no batch was written");
    Ok(())
}

impl BulkLoad {
    /// Creates the topic, and waits until the preferred leaders serve it.
    pub(super) fn create_topic(cluster: &mut ReplicatedCluster) -> Result<()> {
        let replicas = preferred_replicas(cluster);
        cluster.create_configured_topic(TOPIC, &replicas, &TOPIC_CONFIGS)?;
        for (partition, replicas) in (0..).zip(replicas) {
            cluster.wait_for("a leader of the bulk load's topic", |_| {
                let mut leader = CONNECTION.connect_to(address(replicas[0]), BROKER_PORT)?;
                topic::list_offset(&mut leader, 6, TOPIC, partition, -1).map(|_| true)
            })?;
        }
        Ok(())
    }

    pub(super) fn start(cluster: &ReplicatedCluster) -> Result<Self> {
        let now = Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
        let batch = batches::keyless(now, &vec![b'x'; VALUE_BYTES]);
        let (sender, results) = mpsc::channel();
        let mut workers = Workers::default();
        for (partition, replicas) in (0..).zip(preferred_replicas(cluster)) {
            let request = requests::produce(TOPIC, partition, batch.clone(), -1, PRODUCE_TIMEOUT_MS);
            let mut writer = Writer {
                leader: replicas[0],
                request: CONNECTION.encode_request(PRODUCE_VERSION, &request)?,
                connection: None,
                next_offset: None,
            };
            let sender = sender.clone();
            workers.repeat(move || {
                let result = writer.write();
                if result.is_err() {
                    thread::sleep(ERROR_BACKOFF);
                }
                Ok(sender.send(result)?)
            });
        }
        Ok(Self {
            workers,
            results,
            batch_bytes: batch.len() as u64,
        })
    }

    /// Returns while the node is writing a batch as a leader, or after a timeout if the test sees no such moment.
    pub(super) fn wait_for_append(&self, leader: &Member) {
        let directory = leader.log_directory().join(format!("{TOPIC}-{}", leader.id - 1));
        let mut segment = None;
        let start = Instant::now();
        while start.elapsed() < APPEND_TIMEOUT {
            match segment.as_ref().and_then(|path| fs::metadata(path).ok()) {
                // The file grows page by page during a write.
                Some(file) if !file.len().is_multiple_of(self.batch_bytes) => break,
                Some(_) => {}
                // An empty partition may have no files yet.
                None => {
                    segment = partition_log::list_files(&directory, &["log"])
                        .unwrap_or_default()
                        .pop()
                }
            }
            thread::sleep(APPEND_POLL_INTERVAL);
        }
    }

    /// Waits for the outstanding responses, and adds the results of all batches to `total`.
    pub(super) fn stop(mut self, total: &mut BulkResults) -> Result<()> {
        self.workers.stop()?;
        for result in self.results.try_iter() {
            match result {
                Ok(()) => total.acknowledged += 1,
                Err(e) => *total.errors.entry(format!("{e:#}")).or_default() += 1,
            }
        }
        Ok(())
    }
}

impl Writer {
    fn write(&mut self) -> Result<()> {
        let expected = self.next_offset.take();
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => CONNECTION.connect_to(address(self.leader), BROKER_PORT)?,
        };
        let response = decode_response::<ProduceRequest>(PRODUCE_VERSION, &connection.exchange(&self.request)?)?;
        let mut results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        let result = results.next().context("no partition in the response")?;
        ensure!(result.error_code == 0, "error code {}", result.error_code);
        ensure!(
            expected.is_none_or(|offset| offset == result.base_offset),
            "an offset does not follow the previous one"
        );
        self.connection = Some(connection);
        self.next_offset = Some(result.base_offset + 1);
        Ok(())
    }
}
