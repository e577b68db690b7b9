//! Tests that three combined nodes with default settings move leadership while a fault lasts.

use std::time::Duration;

use klamm_io::time;

use super::cluster::{SimulatedCluster, with_cluster};

/// Returns the node IDs, starting with the active controller.
async fn nodes(cluster: &SimulatedCluster) -> [usize; 3] {
    let quorum = cluster.output("metadata-quorum describe --status").await;
    let leader = quorum.lines().find_map(|line| line.strip_prefix("LeaderId:"));
    let leader: usize = leader.unwrap().trim().parse().unwrap();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

async fn create_topic(cluster: &SimulatedCluster, [first, second, third]: [usize; 3]) {
    let options = format!("--config min.insync.replicas=2 --replica-assignment {first}:{second}:{third}");
    cluster.output(&format!("topics --create --topic t {options}")).await;
    time::sleep(Duration::from_secs(3)).await;
}

/// Checks the ISR, and that its first member leads.
async fn check_isr(cluster: &SimulatedCluster, [leader, follower]: [usize; 2]) {
    let described = cluster.output_from(leader, "topics --describe --topic t").await;
    for expected in [format!("Leader: {leader}\t"), format!("Isr: {leader},{follower}\t")] {
        assert!(described.contains(&expected), "{described}");
    }
}

#[test]
fn a_frozen_broker_is_replaced_within_three_seconds() {
    with_cluster(|cluster| async move {
        let [controller, frozen, other] = nodes(&cluster).await;
        create_topic(&cluster, [frozen, other, controller]).await;
        cluster.pause(frozen);
        time::sleep(Duration::from_secs(3)).await;
        check_isr(&cluster, [other, controller]).await;
    });
}

#[test]
fn the_broker_of_a_vanished_controller_is_replaced_before_its_session_expires() {
    with_cluster(|mut cluster| async move {
        let [controller, second, third] = nodes(&cluster).await;
        create_topic(&cluster, [controller, second, third]).await;
        cluster.power_off(controller);
        time::sleep(Duration::from_secs(8)).await;
        check_isr(&cluster, [second, third]).await;
    });
}
