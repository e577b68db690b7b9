//! The source's topics, with the histories that a mirror could get wrong: high leader epochs, a producer ID that the
//! destination also uses, and partitions without records.

use anyhow::{Result, ensure};
use klamm_builders::{batches, requests};
use klamm_records::BatchBuilder;
use klamm_types::Timestamp;
use serde_json::{Value, json};

use super::TOPIC;
use crate::replication::cluster::ReplicatedCluster;
use crate::topic;

pub(super) const ALL: [&str; 3] = [TOPIC, IDEMPOTENT, EMPTIED];
pub(super) const PARTITIONS: i32 = 6;
const IDEMPOTENT: &str = "idempotent";
const EMPTIED: &str = "emptied";
const RECORDS: i64 = 1000;
const TIMEOUT_MS: i32 = 20_000;

pub(super) fn create(source: &mut ReplicatedCluster) -> Result<()> {
    let topics = ALL.map(|name| {
        json!({"name": name, "numPartitions": PARTITIONS, "replicationFactor": 3, "assignments": [], "configs": []})
    });
    let request = json!({"topics": topics, "timeoutMs": TIMEOUT_MS, "validateOnly": false});
    source.wait_for("the topics", |source| {
        send_to_all(source, "CreateTopics", 7, &request)?;
        Ok(ALL.iter().all(|name| source.leader(name, 0).is_ok()))
    })?;
    produce_first_batches(source, 0)?;
    for partition in 0..PARTITIONS {
        let request = requests::delete_records(EMPTIED, partition, RECORDS, TIMEOUT_MS);
        let response = source.leader(EMPTIED, partition.into())?.connect()?.call(2, &request)?;
        ensure!(
            response.topics[0].partitions[0].error_code == 0,
            "DeleteRecords: {response:?}"
        );
    }
    Ok(())
}

/// Moves the leaders of [`TOPIC`] until each partition has reached `epoch`.
pub(super) fn raise_leader_epochs(source: &mut ReplicatedCluster, epoch: i64) -> Result<()> {
    source.wait_for("high leader epochs", |source| {
        let mut moves = Vec::new();
        for mut partition in source.partitions()? {
            if partition.topic == TOPIC && partition.leader_epoch < epoch {
                partition.replicas.sort_by_key(|id| *id == partition.leader);
                moves.push(json!({"partitionIndex": partition.number, "replicas": partition.replicas}));
            }
        }
        if moves.is_empty() {
            return Ok(true);
        }
        let reassignment = json!({"timeoutMs": TIMEOUT_MS, "topics": [{"name": TOPIC, "partitions": moves}]});
        send_to_all(source, "AlterPartitionReassignments", 0, &reassignment)?;
        let election = json!({"electionType": 0, "topicPartitions": null, "timeoutMs": 1000});
        send_to_all(source, "ElectLeaders", 2, &election)?;
        Ok(false)
    })
}

/// Checks that a producer with the ID and the sequences of the source's producer appends after the mirrored offsets.
pub(super) fn check_next_offsets(destination: &ReplicatedCluster) -> Result<()> {
    produce_first_batches(destination, RECORDS)
}

fn produce_first_batches(cluster: &ReplicatedCluster, expected_offset: i64) -> Result<()> {
    // The timestamp is current, because a broker expires the state of a producer by the time of its last record.
    let now = Timestamp(std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let mut builder = BatchBuilder::new(batches::idempotent(0, 0, 0));
    for _ in 0..RECORDS {
        builder.push(now, None, Some(b"value"));
    }
    let batch = builder.build();
    for name in [IDEMPOTENT, EMPTIED] {
        for partition in 0..PARTITIONS {
            let mut leader = cluster.leader(name, partition.into())?.connect()?;
            let (offset, _) = topic::produce(&mut leader, name, partition, batch.clone())?;
            ensure!(
                offset == expected_offset,
                "{name}-{partition} continues at {offset} instead of {expected_offset}"
            );
        }
    }
    Ok(())
}

/// Sends a controller request to every broker, because brokers in ZooKeeper mode do not forward it. The caller checks the
/// effect instead of the responses.
fn send_to_all(cluster: &ReplicatedCluster, api: &str, version: i16, request: &Value) -> Result<()> {
    for broker in cluster.brokers() {
        broker.connect()?.call_json(api, version, request)?;
    }
    Ok(())
}
