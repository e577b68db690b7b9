//! Series of leader changes: restarts, kills, preferred elections and reassignments.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use klamm_testkit::Connection;
use serde_json::json;

use super::wait_for_replication;
use crate::node::Member;
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::experiments::injector::{NODES, next_node};

/// The pause of a follower, in which a new replica has time to copy its partition.
const REASSIGNMENT_PAUSE: Duration = Duration::from_millis(1500);
/// The time from the start of a pause to its election, in which the clients' requests accumulate.
const ELECTION_DELAY: Duration = Duration::from_millis(100);
/// The time in which the clients complete their retries after a leader change.
const RETRY_TIME: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT_MS: i32 = 10_000;

/// Restarts the nodes in turn, and restores the preferred leaders after each restart.
pub(super) fn restart_nodes(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    restart_count: usize,
    stop: fn(&mut Member) -> Result<()>,
) -> Result<()> {
    for id in (1..=NODES).cycle().take(restart_count) {
        let node = cluster.node_mut(id)?;
        stop(node)?;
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

/// Swaps the leaders of two partitions in each election, while `follower` is stopped for `pause`. One of the leaders has all other partitions.
///
/// That leader's responses wait for the follower, because its other partitions do not move. The second leader responds immediately, so
/// a client learns of the election, and sends further batches to the new leader before it can retry the earlier ones.
pub(super) fn elect_during_pauses(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    (follower, pause): (i32, Duration),
    election_count: usize,
) -> Result<()> {
    let mut broker = cluster.node_mut(next_node(follower))?.connect()?;
    for round in 1..=election_count {
        reorder_replicas(&mut broker, partitions, follower, round)?;
        if pause.is_zero() {
            elect_preferred_leaders(&mut broker)?;
        } else {
            during_pause(cluster.node_mut(follower)?, pause, || {
                elect_preferred_leaders(&mut broker)
            })?;
        }
        wait_for_recovery(cluster, partitions)?;
    }
    Ok(())
}

/// Moves all partitions to `follower` and the other one of the first two nodes, which leads them.
pub(super) fn assign_to_first_nodes(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    follower: i32,
) -> Result<()> {
    let leader = NODES - follower;
    let mut broker = cluster.node_mut(leader)?.connect()?;
    for partition in partitions {
        reassign(&mut broker, partition, &[leader, follower])?;
    }
    wait_for_reassignments(cluster, &mut broker)
}

/// Replaces the leader of the first partition with the last node while `follower` is paused, and moves the partition back.
pub(super) fn reassign_during_pauses(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    follower: i32,
    count: usize,
) -> Result<()> {
    let mut broker = cluster.node_mut(NODES - follower)?.connect()?;
    for _ in 0..count {
        during_pause(cluster.node_mut(follower)?, REASSIGNMENT_PAUSE, || {
            reassign(&mut broker, &partitions[0], &[NODES, follower])
        })?;
        wait_for_reassignments(cluster, &mut broker)?;
        wait_for_recovery(cluster, partitions)?;
        assign_to_first_nodes(cluster, partitions, follower)?;
        wait_for_recovery(cluster, partitions)?;
    }
    Ok(())
}

/// Runs `change` on its own thread, so that a slow controller does not extend the pause.
fn during_pause(node: &Member, pause: Duration, change: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    node.freeze()?;
    thread::scope(|scope| {
        let change = scope.spawn(|| {
            thread::sleep(ELECTION_DELAY);
            change()
        });
        thread::sleep(pause);
        node.resume()?;
        change.join().map_err(|_| anyhow!("a thread panicked"))?
    })
}

fn wait_for_reassignments(cluster: &mut ReplicatedCluster, broker: &mut Connection) -> Result<()> {
    let request = json!({"timeoutMs": REQUEST_TIMEOUT_MS, "topics": null});
    cluster.wait_for("the reassignments", |_| {
        let response = broker.call_json("ListPartitionReassignments", 0, &request)?;
        Ok(response["errorCode"] == 0 && response["topics"] == json!([]))
    })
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
    for (index, partition) in partitions.iter().enumerate() {
        let mut replicas = [next_node(follower), next_node(next_node(follower)), follower];
        if index == second_leader_index {
            replicas.swap(0, 1);
        }
        reassign(broker, partition, &replicas)?;
    }
    Ok(())
}

fn reassign(broker: &mut Connection, (topic, partition): &(String, i32), replicas: &[i32]) -> Result<()> {
    let topic = json!({"name": topic, "partitions": [{"partitionIndex": partition, "replicas": replicas}]});
    let request = json!({"timeoutMs": REQUEST_TIMEOUT_MS, "topics": [topic]});
    let response = broker.call_json("AlterPartitionReassignments", 0, &request)?;
    let error_code = &response["responses"][0]["partitions"][0]["errorCode"];
    ensure!(error_code == 0, "AlterPartitionReassignments: {response}");
    Ok(())
}

fn elect_preferred_leaders(broker: &mut Connection) -> Result<()> {
    let request = json!({"electionType": 0, "topicPartitions": null, "timeoutMs": REQUEST_TIMEOUT_MS});
    let response = broker.call_json("ElectLeaders", 2, &request)?;
    // The partitions' results are ignored, because the controller's periodic election can come first.
    ensure!(response["errorCode"] == 0, "ElectLeaders: {response}");
    Ok(())
}
