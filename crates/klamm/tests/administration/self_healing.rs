//! Tests how three nodes with default timeouts react while a fault lasts.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_client::{
    Admin, Client, ClientConfig, ClientError, Connection, ConnectionConfig, Endpoint, EndpointKind,
    create_topics_request, new_topic,
};
use klamm_io::time;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_types::{ErrorCode, TopicPartition, Uuid};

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

fn client_of_third_node(cluster: &SimulatedCluster) -> Client {
    let config = ClientConfig::new(vec![Endpoint::new("n3", 9092)], EndpointKind::Brokers);
    Client::new(cluster.io(), config)
}

/// Returns the leader and the ISR size in the metadata of node 3.
async fn leader_and_isr_size(cluster: &SimulatedCluster) -> (i32, usize) {
    let names = ["t".to_owned()];
    let metadata = client_of_third_node(cluster)
        .metadata(Some(names.as_slice()))
        .await
        .unwrap();
    let partition = &metadata.topics[0].partitions[0];
    (partition.leader_id, partition.isr_nodes.len())
}

async fn is_write_acknowledged(cluster: &SimulatedCluster, connection: &Connection) -> bool {
    let batch = batches::keyless(cluster.io().clock.wall(), b"v");
    let request = requests::produce(("t", Uuid::ZERO), 0, batch, 1, 20_000);
    let response = connection.send_version(&request, 12).await;
    response.is_ok_and(|response| response.responses[0].partition_responses[0].error_code == 0)
}

/// Writes a record, and waits until the leader has withdrawn its consent to early failover.
async fn write_with_acks_1(cluster: &SimulatedCluster, leader: usize) -> Connection {
    let connection = connect(cluster, &format!("n{leader}"), 9092).await;
    assert!(is_write_acknowledged(cluster, &connection).await);
    time::sleep(Duration::from_millis(100)).await;
    connection
}

/// Waits until `successor` leads, and returns how long that took.
async fn wait_for_leader(cluster: &SimulatedCluster, successor: usize) -> Duration {
    let started_at = cluster.now();
    let is_leader = || {
        let metadata = cluster.node(successor).metadata().load();
        let topic = metadata.image.topics.get_by_name("t").unwrap();
        topic
            .partitions
            .values()
            .all(|partition| partition.leader.0 == successor as i32)
    };
    while !is_leader() {
        assert!(cluster.now() - started_at < Duration::from_secs(20));
        time::sleep(Duration::from_millis(10)).await;
    }
    cluster.now() - started_at
}

#[test]
fn a_crashed_node_is_replaced_immediately_whatever_its_producers_acks() {
    for (position, has_acks_1) in [(0, false), (1, false), (0, true), (1, true)] {
        with_cluster(|mut cluster| async move {
            let mut replicas = nodes(&cluster).await;
            replicas.rotate_left(position);
            create_topic(&cluster, replicas).await;
            if has_acks_1 {
                write_with_acks_1(&cluster, replicas[0]).await;
            }
            cluster.kill(replicas[0]);
            assert!(wait_for_leader(&cluster, replicas[1]).await < Duration::from_secs(1));
        });
    }
}

#[test]
fn a_leader_that_does_not_see_the_resets_of_a_firewall_acknowledges_nothing_after_its_replacement() {
    for position in 0..2 {
        with_cluster(|cluster| async move {
            let mut replicas = nodes(&cluster).await;
            replicas.rotate_left(position);
            create_topic(&cluster, replicas).await;
            let connection = connect(&cluster, &format!("n{}", replicas[0]), 9092).await;
            for peer in &replicas[1..] {
                cluster
                    .net
                    .reject_packets(cluster.host(*peer).ip, cluster.host(replicas[0]).ip);
            }
            assert!(wait_for_leader(&cluster, replicas[1]).await < Duration::from_secs(4));
            let write = time::timeout(Duration::from_secs(3), is_write_acknowledged(&cluster, &connection));
            assert_ne!(write.await, Ok(true), "{position}");
        });
    }
}

#[test]
fn a_leader_with_acks_1_writes_is_kept_until_its_session_expires() {
    for (position, is_paused) in [(0, true), (1, true), (0, false), (1, false)] {
        with_cluster(|cluster| async move {
            let mut replicas = nodes(&cluster).await;
            replicas.rotate_left(position);
            create_topic(&cluster, replicas).await;
            write_with_acks_1(&cluster, replicas[0]).await;
            if is_paused {
                cluster.pause(replicas[0]);
            } else {
                for peer in &replicas[1..] {
                    cluster.net.block(cluster.host(*peer).ip, cluster.host(replicas[0]).ip);
                }
            }
            let failover_time = wait_for_leader(&cluster, replicas[1]).await;
            assert!(
                failover_time > Duration::from_millis(6800),
                "{position} {is_paused} {failover_time:?}"
            );
        });
    }
}

#[test]
fn a_leader_fails_over_early_again_ten_minutes_after_its_last_acks_1_write() {
    with_cluster(|cluster| async move {
        let replicas = nodes(&cluster).await;
        create_topic(&cluster, replicas).await;
        write_with_acks_1(&cluster, replicas[0]).await;
        time::sleep(Duration::from_secs(620)).await;
        cluster.pause(replicas[0]);
        assert!(wait_for_leader(&cluster, replicas[1]).await < Duration::from_secs(6));
    });
}

#[test]
fn a_leader_with_acks_1_writes_that_is_killed_during_a_pause_is_replaced_immediately() {
    with_one_controller("", |mut cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        write_with_acks_1(&cluster, 2).await;
        cluster.pause(2);
        time::sleep(Duration::from_millis(1500)).await;
        cluster.kill(2);
        assert!(wait_for_leader(&cluster, 3).await < Duration::from_secs(1));
    });
}

#[test]
fn acks_1_writes_continue_on_the_last_running_node() {
    with_cluster(|mut cluster| async move {
        let [controller, leader, third] = nodes(&cluster).await;
        create_topic(&cluster, [leader, third, controller]).await;
        let connection = write_with_acks_1(&cluster, leader).await;
        cluster.kill(controller);
        cluster.pause(third);
        for _ in 0..40 {
            time::sleep(Duration::from_millis(500)).await;
            let write = time::timeout(Duration::from_millis(100), is_write_acknowledged(&cluster, &connection));
            assert_eq!(write.await, Ok(true));
        }
    });
}

#[test]
fn acks_1_writes_do_not_wait_for_a_paused_follower() {
    with_one_controller("", |cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        cluster.pause(3);
        let started_at = cluster.now();
        write_with_acks_1(&cluster, 2).await;
        assert!(cluster.now() - started_at < Duration::from_millis(500));
    });
}

#[test]
fn a_former_controller_with_acks_1_writes_that_still_listens_does_not_count_as_crashed() {
    with_cluster(|mut cluster| async move {
        let [controller, second, third] = nodes(&cluster).await;
        create_topic(&cluster, [controller, second, third]).await;
        write_with_acks_1(&cluster, controller).await;
        cluster.kill(controller);
        let host = cluster.host(controller);
        let _listener = host.io().net.bind((host.ip, 9092).into(), &Default::default()).unwrap();
        assert!(wait_for_leader(&cluster, second).await > Duration::from_secs(8));
    });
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
fn a_leader_that_loses_the_controller_acknowledges_writes_only_while_it_still_leads() {
    for (properties, is_only_demoted, leader) in [
        ("", false, 3),
        ("", true, 3),
        ("klamm.self.healing.enable=false", false, 2),
    ] {
        with_one_controller(properties, |cluster| async move {
            if is_only_demoted {
                cluster
                    .output("topics --create --topic pair --replica-assignment 3:2 --config min.insync.replicas=2")
                    .await;
            }
            create_topic(&cluster, [2, 3, 1]).await;
            let connection = connect(&cluster, "n2", 9092).await;
            cluster.net.refuse(cluster.host(2).ip, cluster.host(1).ip);
            time::sleep(Duration::from_secs(3)).await;
            assert_eq!(leader_and_isr_size(&cluster).await.0, leader, "{properties}");
            let is_acknowledged = is_write_acknowledged(&cluster, &connection).await;
            assert_eq!(is_acknowledged, leader == 2, "{properties} {is_only_demoted}");
        });
    }
}

#[test]
fn a_broker_behind_a_rejecting_firewall_is_not_ready() {
    with_one_controller(METRICS, |cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        for peer in [1, 3] {
            cluster.net.refuse(cluster.host(2).ip, cluster.host(peer).ip);
            cluster.net.refuse(cluster.host(peer).ip, cluster.host(2).ip);
        }
        time::sleep(Duration::from_secs(20)).await;
        check_readiness(&cluster, 2, "not ready: this broker reaches neither").await;
        check_readiness(&cluster, 3, "ready").await;
        cluster.net.heal();
        time::sleep(Duration::from_secs(30)).await;
        check_readiness(&cluster, 2, "ready").await;
    });
}

#[test]
fn an_isolated_broker_is_not_ready_but_keeps_its_clients_if_healing_is_off() {
    let properties = "klamm.metrics.listeners=0.0.0.0:9404\nklamm.self.healing.enable=false";
    with_one_controller(properties, |cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        let connection = connect(&cluster, "n2", 9092).await;
        let peers = [cluster.host(1).ip, cluster.host(3).ip];
        cluster.net.partition(&[cluster.host(2).ip], &peers);
        time::sleep(Duration::from_secs(25)).await;
        check_readiness(&cluster, 2, "not ready: this broker reaches neither").await;
        let request = klamm_client::software_version_request();
        connection.send(&request).await.unwrap();
    });
}

#[test]
fn brokers_stay_ready_while_the_only_controller_is_down() {
    with_one_controller(METRICS, |mut cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        cluster.kill(1);
        time::sleep(Duration::from_secs(20)).await;
        for broker in [2, 3] {
            check_readiness(&cluster, broker, "ready").await;
        }
    });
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

#[test]
fn a_controller_that_briefly_loses_all_connections_fences_no_broker() {
    with_one_controller("", |cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        for broker in [2, 3] {
            cluster.net.refuse(cluster.host(broker).ip, cluster.host(1).ip);
        }
        for _ in 0..12 {
            time::sleep(Duration::from_millis(500)).await;
            cluster.net.heal();
            assert_eq!(leader_and_isr_size(&cluster).await, (2, 3));
        }
    });
}

#[test]
fn a_connection_of_an_earlier_process_does_not_delay_a_failover() {
    with_one_controller("broker.session.timeout.ms=40000", |mut cluster| async move {
        // A simulated reboot resets the host's connections, so this one stands in for those that a real reboot leaves open.
        let abandoned = connect(&cluster, "n1", 9093).await;
        let heartbeat = BrokerHeartbeatRequest {
            broker_id: 2,
            ..Default::default()
        };
        abandoned.send(&heartbeat).await.unwrap();
        create_topic(&cluster, [2, 3, 1]).await;
        time::sleep(Duration::from_secs(6)).await;
        cluster.kill(2);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(leader_and_isr_size(&cluster).await, (3, 2));
        assert!(!abandoned.is_closed());
    });
}

#[test]
fn a_broker_whose_heartbeats_pass_without_its_metadata_is_replaced() {
    with_one_controller("", |cluster| async move {
        create_topic(&cluster, [2, 3, 1]).await;
        cluster.net.lose_large_packets(cluster.host(1).ip, cluster.host(2).ip);
        let mut topic = new_topic("large", &[]);
        topic.num_partitions = 60;
        let connection = connect(&cluster, "n3", 9092).await;
        connection
            .send(&create_topics_request(vec![topic], 10_000))
            .await
            .unwrap();
        // A silent broker would be replaced by now.
        time::sleep(Duration::from_secs(6)).await;
        assert_eq!(leader_and_isr_size(&cluster).await, (2, 3));
        time::sleep(Duration::from_secs(12)).await;
        assert_eq!(leader_and_isr_size(&cluster).await, (3, 2));
    });
}

#[test]
fn an_idle_leader_is_replaced_only_if_it_loses_large_packets_with_two_peers() {
    for (peers, leader) in [(vec![3], 2), (vec![1, 3], 3)] {
        with_one_controller(METRICS, |cluster| async move {
            create_topic(&cluster, [2, 3, 1]).await;
            for peer in peers {
                cluster
                    .net
                    .lose_large_packets(cluster.host(peer).ip, cluster.host(2).ip);
            }
            time::sleep(Duration::from_secs(12)).await;
            assert_eq!(leader_and_isr_size(&cluster).await.0, leader);
            cluster.net.heal();
            time::sleep(Duration::from_secs(30)).await;
            check_readiness(&cluster, 2, "ready").await;
        });
    }
}

#[test]
fn a_broker_echoes_the_padding_of_a_probe() {
    with_one_controller("", |cluster| async move {
        let request = klamm_client::ReachabilityProbe::padded_request();
        let connection = connect(&cluster, "n2", 9092).await;
        let response = connection.send(&request).await.unwrap();
        assert!(
            response
                .unknown_tagged_fields
                .iter()
                .any(|(_, field)| field.len() > 9000)
        );
    });
}

#[test]
fn a_replaced_coordinator_stops_serving_offsets_before_its_session_expires() {
    with_one_controller("offsets.topic.num.partitions=1", |cluster| async move {
        let created = cluster
            .run("topics --create --topic __consumer_offsets --replica-assignment 2:3:1")
            .await;
        assert_eq!(created.code, 0, "{created:?}");
        create_topic(&cluster, [2, 3, 1]).await;
        let request = requests::fetch_all_offsets("g");
        let old_coordinator = connect(&cluster, "n2", 9092).await;
        commit_offset(&cluster, 100).await;
        let response = old_coordinator.send(&request).await.unwrap();
        assert_eq!(response.groups[0].topics[0].partitions[0].committed_offset, 100);

        for peer in [1, 3] {
            cluster.net.refuse(cluster.host(2).ip, cluster.host(peer).ip);
            cluster.net.refuse(cluster.host(peer).ip, cluster.host(2).ip);
        }
        time::sleep(Duration::from_millis(3500)).await;
        commit_offset(&cluster, 200).await;
        let response = old_coordinator.send(&request).await.unwrap();
        assert_eq!(response.groups[0].error_code, ErrorCode::NOT_COORDINATOR.0);
    });
}

async fn commit_offset(cluster: &SimulatedCluster, offset: i64) {
    let admin = Admin::new(client_of_third_node(cluster));
    let partition = TopicPartition::new("t", 0);
    let offsets = vec![(&partition, offset, String::new())];
    admin.commit_offsets("g", offsets, None).await.unwrap();
}
