//! Tests replication between two Klamm replicas and one Apache Kafka replica. Each replica becomes the leader in turn, both
//! through an election and after a kill. A replica that was killed as the leader must truncate its unreplicated records
//! when it returns.

use anyhow::{Context, Result, ensure};
use klamm_builders::batches;
use klamm_types::Timestamp;

use super::cluster::ReplicatedCluster;
use crate::case::CaseContext;
use crate::node::Implementation::{Kafka, Klamm};
use crate::swap::now_ms;
use crate::topic::{produce, produce_to_leader};

const TOPIC: &str = "mixed";
/// The replicas of each partition, as indexes into the cluster's nodes. The first replica is the leader and the second
/// replica is the next leader, so leadership moves from Klamm to Apache Kafka, from Apache Kafka to Klamm, and from Klamm
/// to Klamm.
const REPLICAS: [[usize; 3]; 3] = [[0, 2, 1], [2, 1, 0], [1, 0, 2]];

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = ReplicatedCluster::combined(context.directory, [Klamm, Klamm, Kafka])?;
    let rounds = context.short_or_full(1, 2);
    let ids = REPLICAS.map(|replicas| replicas.map(|index| cluster.nodes[index].id));
    cluster.create_topic(TOPIC, &ids)?;
    cluster.wait_for_full_isr()?;
    for (partition, [leader, ..]) in (0..).zip(REPLICAS) {
        for _ in 0..rounds {
            append_to_all_partitions(&cluster)?;
            kill_leader_with_unreplicated_records(&mut cluster, partition, leader)
                .with_context(|| format!("{TOPIC}-{partition}, led by {}", cluster.nodes[leader].implementation))?;
            append_to_all_partitions(&cluster)?;
            cluster.elect_preferred()?;
        }
    }
    append_to_all_partitions(&cluster)?;
    cluster.kill_and_compare()
}

/// Appends to a leader while its followers are frozen, then kills it. The followers continue without those records, and
/// the old leader must truncate them.
fn kill_leader_with_unreplicated_records(cluster: &mut ReplicatedCluster, partition: i32, leader: usize) -> Result<()> {
    let others = [0, 1, 2].into_iter().filter(|index| *index != leader);
    others.clone().try_for_each(|index| cluster.nodes[index].freeze())?;
    let mut connection = cluster.nodes[leader].connect()?;
    let mut end = 0;
    // Write more than `replica.fetch.max.bytes`, because a frozen follower still receives the response to its pending fetch.
    for _ in 0..5 {
        let batch = batches::keyless(Timestamp(now_ms()?), &vec![0; 400_000]);
        end = produce_to_leader(&mut connection, TOPIC, partition, batch)?.0 + 1;
    }
    cluster.nodes[leader].kill()?;
    others.clone().try_for_each(|index| cluster.nodes[index].resume())?;

    let id = cluster.nodes[leader].id;
    cluster.wait_for("another leader", |cluster| {
        Ok(cluster.leader(TOPIC, partition.into())?.id != id)
    })?;
    let high_watermark = cluster.high_watermark(TOPIC, partition.into())?;
    ensure!(
        high_watermark < end,
        "the leader had no unreplicated records: {high_watermark} of {end} offsets survived"
    );
    append(cluster, partition)?;
    cluster.nodes[leader].start()?;
    cluster.wait_for_full_isr()
}

fn append_to_all_partitions(cluster: &ReplicatedCluster) -> Result<()> {
    (0..)
        .zip(REPLICAS)
        .try_for_each(|(partition, _)| append(cluster, partition))
}

/// Appends a batch and waits until all in-sync replicas have it.
fn append(cluster: &ReplicatedCluster, partition: i32) -> Result<()> {
    let leader = cluster.leader(TOPIC, partition.into())?;
    let batch = batches::keyless(Timestamp(now_ms()?), b"value");
    produce(&mut leader.connect()?, TOPIC, partition, batch)?;
    Ok(())
}
