//! A producer that sends `acks=all` writes for every partition to every broker, each on its own connection. It uses no
//! metadata, so the gaps between its acknowledgements show the availability of the cluster and not a client's timeouts.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use klamm_builders::{batches, requests};
use klamm_testkit::{Connection, ConnectionOptions, wait_while};
use klamm_types::Timestamp;

use super::injector::{BROKER_PORT, NODES, REPLICAS, TOPIC};
use super::workers::Workers;
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::namespaces::address;
use crate::topic;

const CONNECTION: ConnectionOptions = ConnectionOptions {
    client_id: "probe",
    connect_timeout: Some(Duration::from_secs(1)),
    request_timeout: Duration::from_secs(3),
};
const PRODUCE_TIMEOUT_MS: i32 = 2000;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The record value, which needs a full-size packet.
const VALUE: &[u8] = &[b'x'; 1500];
/// A longer gap between two acknowledgements of a partition is an outage.
const GAP_MAX: Duration = Duration::from_secs(1);
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Probe {
    workers: Workers,
    receiver: Receiver<Acknowledgement>,
    received: Vec<Acknowledgement>,
}

struct Acknowledgement {
    time: Instant,
    partition: i32,
    offset: i64,
    key: String,
}

impl Probe {
    /// Starts writing, and waits until all partitions have accepted writes for `warm_up` without an outage.
    pub(super) fn start(warm_up: Duration) -> Result<Self> {
        let (sender, receiver) = mpsc::channel();
        let mut workers = Workers::default();
        for partition in partitions() {
            for broker in 1..=NODES {
                let sender = sender.clone();
                let mut connection = None;
                let mut sequence = 0_u64;
                workers.repeat(move || {
                    sequence += 1;
                    let key = format!("{broker}-{sequence}");
                    if let Ok(Some(offset)) = write(&mut connection, broker, partition, &key) {
                        sender.send(Acknowledgement {
                            time: Instant::now(),
                            partition,
                            offset,
                            key,
                        })?;
                    }
                    thread::sleep(WRITE_INTERVAL);
                    Ok(())
                });
            }
        }
        let mut probe = Self {
            workers,
            receiver,
            received: Vec::new(),
        };
        let started = Instant::now();
        wait_while(WARM_UP_TIMEOUT, WRITE_INTERVAL, || {
            Ok((!probe.is_steady(started, warm_up)).then(|| "writes are not steady before the fault".to_owned()))
        })?;
        Ok(probe)
    }

    /// Returns whether at least `period` has passed since `start`, and no partition had an outage in the last `period`.
    pub(super) fn is_steady(&mut self, start: Instant, period: Duration) -> bool {
        start.elapsed() >= period && self.outage_since(Instant::now() - period) <= GAP_MAX
    }

    /// Returns the time without writes of the worst partition.
    pub(super) fn outage_since(&mut self, start: Instant) -> Duration {
        self.received.extend(self.receiver.try_iter());
        let outages = partitions().map(|partition| {
            let writes = self.received.iter().filter(|write| write.partition == partition);
            let times = writes.filter_map(|write| write.time.checked_duration_since(start));
            total_outage(times.collect(), start.elapsed())
        });
        outages.max().unwrap_or_default()
    }

    /// Stops writing, checks that every acknowledged record is at its offset, and returns the number of those records.
    pub(super) fn verify(mut self, cluster: &mut ReplicatedCluster) -> Result<usize> {
        self.workers.stop()?;
        self.received.extend(self.receiver.try_iter());
        for partition in partitions() {
            let mut keys = BTreeMap::new();
            let end = cluster.high_watermark(TOPIC, partition.into())?;
            cluster.wait_for("the records of the probe", |cluster| {
                let mut leader = cluster.leader(TOPIC, partition.into())?.connect()?;
                keys = topic::read_keys(&mut leader, TOPIC, partition, end)?;
                Ok(true)
            })?;
            for write in self.received.iter().filter(|write| write.partition == partition) {
                let is_stored = keys.get(&write.offset).is_some_and(|key| key == write.key.as_bytes());
                ensure!(
                    is_stored,
                    "{TOPIC}-{partition} lost the acknowledged record at offset {}",
                    write.offset
                );
            }
        }
        Ok(self.received.len())
    }
}

fn partitions() -> std::ops::Range<i32> {
    0..REPLICAS.len() as i32
}

/// Sends one record and returns its offset, or `None` if the broker rejects it. An error closes the connection.
fn write(idle: &mut Option<Connection>, broker: i32, partition: i32, key: &str) -> Result<Option<i64>> {
    let mut connection = match idle.take() {
        Some(connection) => connection,
        None => CONNECTION.connect_to(address(broker), BROKER_PORT)?,
    };
    let now = Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let batch = batches::keyed(now, key.as_bytes(), VALUE);
    let request = requests::produce(TOPIC, partition, batch, -1, PRODUCE_TIMEOUT_MS);
    let response = connection.call(topic::PRODUCE_VERSION, &request)?;
    *idle = Some(connection);
    let result = response
        .responses
        .first()
        .and_then(|topic| topic.partition_responses.first());
    let result = result.context("no partition in the response")?;
    Ok((result.error_code == 0).then_some(result.base_offset))
}

/// Returns the sum of the gaps above [`GAP_MAX`] between zero, `times` and `end`, or the longest gap if none is that long.
fn total_outage(mut times: Vec<Duration>, end: Duration) -> Duration {
    times.extend([Duration::ZERO, end]);
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    let longest = gaps.clone().max().unwrap_or_default();
    longest.max(gaps.filter(|gap| *gap > GAP_MAX).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_gaps_add_up_to_the_outage() {
        let check = |times_ms: &[u64], end_ms: u64, expected_ms: u128| {
            let times = times_ms.iter().copied().map(Duration::from_millis).collect();
            assert_eq!(
                total_outage(times, Duration::from_millis(end_ms)).as_millis(),
                expected_ms
            );
        };
        check(&[], 50_000, 50_000);
        check(&[100, 400, 500], 600, 300);
        check(&[3000, 3100, 5100, 5200], 9200, 9000);
    }
}
