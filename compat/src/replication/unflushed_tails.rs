//! Repeatedly cuts the power of three machines under load, without `flush.messages`. Klamm must keep every acknowledged record
//! that any disk still has. For Apache Kafka, the case only counts the losses.
//!
//! Each disk is synced once per round, at a different time, as the kernels of separate machines would write back their pages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use klamm_builders::{batches, requests};
use klamm_records::{Batches, DecompressionLimits};
use klamm_testkit::{Connection, WAIT_TIMEOUT, latency_limit};
use klamm_types::Timestamp;

use super::cluster::ReplicatedCluster;
use crate::case::CaseContext;
use crate::node::{DEFAULT_VALUE, Implementation, Member};
use crate::{partition_log, topic};

/// The partition, the offset and the unique key of each record.
type Records = BTreeSet<(i32, i64, Vec<u8>)>;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let heartbeat = ("broker.heartbeat.interval.ms", DEFAULT_VALUE);
    let mut cluster = ReplicatedCluster::on_machines(context.directory, context.implementation, heartbeat)?;
    let assignments =
        Vec::from_iter((0..PARTITIONS).map(|partition| [0, 1, 2].map(|index| (partition + index) % 3 + 1)));
    cluster.create_topic(TOPIC, &assignments)?;
    wait_for_high_watermarks(&mut cluster)?;
    let mut at_risk_count = 0;
    for round in 1..=context.short_or_full(2, 10) {
        let acknowledged = produce_until_power_loss(&mut cluster, round)?;
        let disks = cluster.nodes.iter().map(read_disk).collect::<Result<Vec<_>>>()?;
        let copies = |record| disks.iter().filter(|disk| disk.contains(record)).count();
        let surviving = Vec::from_iter(acknowledged.iter().filter(|record| copies(*record) > 0));
        let at_risk = surviving.iter().filter(|record| copies(**record) < disks.len()).count();
        cluster.nodes.iter_mut().try_for_each(Member::launch)?;
        let launched_at = Instant::now();
        cluster.nodes.iter_mut().try_for_each(Member::wait_until_ready)?;
        let startup = launched_at.elapsed();
        cluster.wait_for("leaders", |cluster| {
            Ok(cluster.partitions()?.iter().all(|partition| partition.leader >= 0))
        })?;
        let outage = launched_at.elapsed();
        let served = read_from_leaders(&mut cluster)?;
        let lost = surviving.iter().filter(|record| !served.contains(**record)).count();
        println!(
            "  {round}: {} acknowledged, {} on a disk, {at_risk} not on all disks, {lost} of them lost; brokers ready after \
             {startup:.1?}, leaders after {outage:.1?}",
            acknowledged.len(),
            surviving.len()
        );
        if context.implementation == Implementation::Klamm {
            ensure!(lost == 0, "{lost} records that a disk still had are lost");
            ensure!(outage <= latency_limit(OUTAGE_MAX), "the elections took {outage:?}");
        }
        at_risk_count += at_risk;
    }
    ensure!(
        at_risk_count > 0,
        "all disks kept the same records, so the case has tested nothing"
    );
    Ok(())
}

/// Returns the acknowledged records once the machines have booted again.
fn produce_until_power_loss(cluster: &mut ReplicatedCluster, round: usize) -> Result<Records> {
    cluster.elect_preferred()?;
    let mut producers = Vec::new();
    let (progress, responses) = mpsc::channel();
    for node in &cluster.nodes {
        let connection = node.connect()?;
        let led = Vec::from_iter((node.id - 1..PARTITIONS).step_by(3));
        let progress = progress.clone();
        producers.push(thread::spawn(move || produce(connection, &led, round, &progress)));
    }
    for node in cluster.nodes.iter().cycle().skip(round).take(3) {
        // Count responses instead of time, because a JVM that has just started acknowledges little.
        responses.try_iter().for_each(drop);
        for _ in 0..RESPONSES_PER_SYNC {
            responses
                .recv_timeout(WAIT_TIMEOUT)
                .context("the producers make no progress")?;
        }
        node.sync_disk()?;
    }
    // Freeze all nodes first, so that no node observes the failure of another node or of its own disk.
    cluster.nodes.iter().try_for_each(Member::freeze)?;
    cluster.nodes.iter_mut().try_for_each(Member::lose_power)?;
    cluster
        .nodes
        .iter_mut()
        .try_for_each(|node| node.restore_power().map(drop))?;
    let mut acknowledged = Records::new();
    for producer in producers {
        acknowledged.extend(producer.join().map_err(|_| anyhow!("a producer panicked"))?);
    }
    Ok(acknowledged)
}

/// Writes to all partitions with `acks=all` until the connection closes.
fn produce(mut leader: Connection, partitions: &[i32], round: usize, progress: &mpsc::Sender<()>) -> Records {
    let mut acknowledged = Records::new();
    let now = Timestamp(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64);
    for number in 0..REQUESTS_MAX {
        let key = format!("{round}-{number}").into_bytes();
        let data = partitions
            .iter()
            .map(|partition| requests::produce_partition(*partition, batches::keyed(now, &key, b"value")));
        let request = requests::produce_to_partitions(TOPIC, data.collect(), -1, 15_000);
        let Ok(response) = leader.call(topic::PRODUCE_VERSION, &request) else {
            break;
        };
        let results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        let written = results.filter(|result| result.error_code == 0);
        acknowledged.extend(written.map(|result| (result.index, result.base_offset, key.clone())));
        if progress.send(()).is_err() {
            break;
        }
        thread::sleep(BETWEEN_REQUESTS);
    }
    acknowledged
}

/// Reads each log up to its first invalid batch.
fn read_disk(node: &Member) -> Result<Records> {
    let mut found = Records::new();
    for partition in 0..PARTITIONS {
        let directory = node.log_directory().join(format!("{TOPIC}-{partition}"));
        for segment in partition_log::list_files(&directory, &["log"])? {
            let bytes = fs::read(segment)?;
            for batch in Batches::new(&bytes)
                .map_while(Result::ok)
                .take_while(|batch| batch.verify_crc().is_ok())
            {
                let mut records = batch.records(&DecompressionLimits::default())?;
                while let Some(record) = records.next_record()? {
                    found.insert((partition, record.offset.0, record.key.unwrap_or_default().to_vec()));
                }
            }
        }
    }
    Ok(found)
}

fn read_from_leaders(cluster: &mut ReplicatedCluster) -> Result<Records> {
    let ends = wait_for_high_watermarks(cluster)?;
    let mut connections = connect_all(cluster)?;
    let mut served = Records::new();
    for (partition, (leader, end)) in ends {
        let keys = topic::read_keys(
            connections.get_mut(&leader).context("no leader")?,
            TOPIC,
            partition,
            end,
        )?;
        served.extend(keys.into_iter().map(|(offset, key)| (partition, offset, key)));
    }
    Ok(served)
}

/// Returns the leader and the high watermark of each partition.
fn wait_for_high_watermarks(cluster: &mut ReplicatedCluster) -> Result<BTreeMap<i32, (i64, i64)>> {
    cluster.wait_for_full_isr()?;
    let mut ends = BTreeMap::new();
    cluster.wait_for("all high watermarks", |cluster| {
        let mut connections = connect_all(cluster)?;
        for partition in cluster.partitions()? {
            let leader = connections.get_mut(&partition.leader).context("no leader")?;
            let end = topic::list_offset(leader, 6, TOPIC, partition.number, -1)?;
            ends.insert(partition.number.try_into()?, (partition.leader, end));
        }
        Ok(true)
    })?;
    Ok(ends)
}

fn connect_all(cluster: &ReplicatedCluster) -> Result<BTreeMap<i64, Connection>> {
    cluster
        .nodes
        .iter()
        .map(|node| Ok((node.id.into(), node.connect()?)))
        .collect()
}

const TOPIC: &str = "load";
const PARTITIONS: i32 = 1_000;
const OUTAGE_MAX: Duration = Duration::from_secs(5);
const RESPONSES_PER_SYNC: usize = 9;
const BETWEEN_REQUESTS: Duration = Duration::from_millis(100);
const REQUESTS_MAX: usize = 1_000;
