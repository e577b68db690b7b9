//! The planned leader changes of routine operations: rolling restarts, and preferred elections during a follower's pause.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use klamm_testkit::Connection;
use serde_json::json;

use super::wait_for_replication;
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::experiments::injector::{NODES, next_node};

const FOLLOWER_PAUSE: Duration = Duration::from_millis(300);
/// The time from the start of a pause to its election, in which the clients' requests accumulate.
const ELECTION_DELAY: Duration = Duration::from_millis(100);
/// The time in which the clients complete their retries after a leader change.
const RETRY_TIME: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT_MS: i32 = 10_000;

/// Restarts the nodes in turn with a controlled shutdown, and restores the preferred leaders after each restart.
pub(super) fn restart_nodes(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    restart_count: usize,
) -> Result<()> {
    for id in (1..=NODES).cycle().take(restart_count) {
        let node = cluster.node_mut(id)?;
        node.stop()?;
        node.start()?;
        wait_for_recovery(cluster, partitions)?;
    }
    Ok(())
}

/// Sets the preferred leaders from which [`elect_during_pauses`] starts.
pub(super) fn assign_partitions(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    follower: i32,
) -> Result<()> {
    let mut broker = cluster.node_mut(next_node(follower))?.connect()?;
    reorder_replicas(&mut broker, partitions, follower, 0)
}

/// Swaps the leaders of two partitions in each election, while `follower` is paused. One of the leaders has all other partitions.
///
/// That leader's responses wait for the follower, because its other partitions do not move. The second leader responds immediately, so
/// a client learns of the election, and sends further batches to the new leader before it can retry the earlier ones.
pub(super) fn elect_during_pauses(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    follower: i32,
    election_count: usize,
) -> Result<()> {
    let mut broker = cluster.node_mut(next_node(follower))?.connect()?;
    for round in 1..=election_count {
        reorder_replicas(&mut broker, partitions, follower, round)?;
        let node = cluster.node_mut(follower)?;
        node.freeze()?;
        // The election has its own thread, so that a slow controller does not extend the pause.
        thread::scope(|scope| {
            let election = scope.spawn(|| {
                thread::sleep(ELECTION_DELAY);
                elect_preferred_leaders(&mut broker)
            });
            thread::sleep(FOLLOWER_PAUSE);
            node.resume()?;
            election.join().map_err(|_| anyhow!("a thread panicked"))?
        })?;
        wait_for_recovery(cluster, partitions)?;
    }
    Ok(())
}

/// Restores the preferred leaders, and waits until all followers replicate from them.
///
/// A follower in Apache Kafka backs off for a second after a fetch error. An election in that time would lose far more `acks=1` records.
fn wait_for_recovery(cluster: &mut ReplicatedCluster, partitions: &[(String, i32)]) -> Result<()> {
    cluster.wait_for_full_isr()?;
    cluster.elect_preferred()?;
    for (topic, partition) in partitions {
        wait_for_replication(cluster, topic, *partition)?;
    }
    thread::sleep(RETRY_TIME);
    Ok(())
}

/// Makes the node after `follower` the preferred leader of all partitions except the first or the last, which alternate by round.
fn reorder_replicas(broker: &mut Connection, partitions: &[(String, i32)], follower: i32, round: usize) -> Result<()> {
    let second_leader_index = round % 2 * (partitions.len() - 1);
    for (index, (topic, partition)) in partitions.iter().enumerate() {
        let mut replicas = [next_node(follower), next_node(next_node(follower)), follower];
        if index == second_leader_index {
            replicas.swap(0, 1);
        }
        let topic = json!({"name": topic, "partitions": [{"partitionIndex": partition, "replicas": replicas}]});
        let request = json!({"timeoutMs": REQUEST_TIMEOUT_MS, "topics": [topic]});
        let response = broker.call_json("AlterPartitionReassignments", 0, &request)?;
        let error_code = &response["responses"][0]["partitions"][0]["errorCode"];
        ensure!(error_code == 0, "AlterPartitionReassignments: {response}");
    }
    Ok(())
}

fn elect_preferred_leaders(broker: &mut Connection) -> Result<()> {
    let request = json!({"electionType": 0, "topicPartitions": null, "timeoutMs": REQUEST_TIMEOUT_MS});
    let response = broker.call_json("ElectLeaders", 2, &request)?;
    // The partitions' results are ignored, because the controller's periodic election can come first.
    ensure!(response["errorCode"] == 0, "ElectLeaders: {response}");
    Ok(())
}
