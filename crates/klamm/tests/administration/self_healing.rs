//! Tests how three nodes with default timeouts react while a fault lasts.

use std::time::Duration;

use klamm_client::{ClientError, Connection, ConnectionConfig, create_topics_request, new_topic};
use klamm_io::time;

use super::cluster::{SimulatedCluster, with_cluster, with_one_controller};
use super::status::check_readiness;

const METRICS: &str = "klamm.metrics.listeners=0.0.0.0:9404";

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

async fn connect(cluster: &SimulatedCluster, host: &str, port: u16) -> Connection {
    let opened = Connection::open(&cluster.io(), host, port, ConnectionConfig::default()).await;
    opened.unwrap()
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

#[test]
fn an_isolated_or_replaced_broker_fails_waiting_requests_and_is_not_ready() {
    for (peers, readiness) in [
        (vec![1, 3], "not ready: this broker reaches neither"),
        (vec![1], "not ready: another broker reports"),
    ] {
        with_one_controller(METRICS, |cluster| async move {
            create_topic(&cluster, [2, 3, 1]).await;
            let connection = connect(&cluster, "n2", 9092).await;
            for peer in peers {
                cluster.net.partition(&[cluster.host(2).ip], &[cluster.host(peer).ip]);
            }
            let started_at = cluster.now();
            let request = create_topics_request(vec![new_topic("waiting", &[])], 30_000);
            let result = connection.send(&request).await;
            assert!(matches!(result, Err(ClientError::Disconnected { .. })), "{result:?}");
            assert!(cluster.now() - started_at < Duration::from_secs(12));
            check_readiness(&cluster, 2, readiness).await;
            cluster.net.heal();
            time::sleep(Duration::from_secs(20)).await;
            check_readiness(&cluster, 2, "ready").await;
        });
    }
}

#[test]
fn brokers_that_have_only_lost_the_quorum_keep_their_clients() {
    with_one_controller(METRICS, |mut cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        let connection = connect(&cluster, "n2", 9092).await;
        cluster.power_off(1);
        time::sleep(Duration::from_secs(20)).await;
        connection
            .send(&klamm_client::software_version_request())
            .await
            .unwrap();
        check_readiness(&cluster, 2, "ready").await;
    });
}
