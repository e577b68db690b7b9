//! Limits the requests, system calls and simulated time that a record needs on three replicas.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_client::{Connection, ConnectionConfig, fetched_bytes, fetched_partition};
use klamm_io::metrics::Reading;
use klamm_io::sim::NetBehavior;
use klamm_io::{TaskKind, time};
use klamm_protocol::messages::FetchRequest;
use klamm_types::{Timestamp, Uuid};

use super::cluster::{SimulatedCluster, with_node_properties, with_properties};

const MILLISECOND: Duration = Duration::from_millis(1);
const PARTITIONS: i32 = 32;
const RECORDS: i32 = 1000;

/// Creates a topic that node 1 leads, and removes the latency from the connections of its replicas and clients.
async fn create_topic(cluster: &SimulatedCluster) {
    cluster.net.set_behavior(NetBehavior {
        latency: Duration::ZERO..=Duration::ZERO,
        ..NetBehavior::default()
    });
    cluster
        .create_topic("t", &["1:2:3"; PARTITIONS as usize].join(","))
        .await;
    time::sleep(Duration::from_secs(3)).await;
}

async fn connect(cluster: &SimulatedCluster, host: &str) -> Connection {
    Connection::open(&cluster.io(), host, 9092, ConnectionConfig::default())
        .await
        .unwrap()
}

async fn produce(connection: Connection, partition: i32, acks: i16) {
    let request = requests::produce(
        ("t", Uuid::ZERO),
        partition,
        batches::keyless(Timestamp(1), b"v"),
        acks,
        5000,
    );
    let response = connection.send_version(&request, 12).await.unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

fn counter(cluster: &SimulatedCluster, node: usize, name: &str, label_values: &[&str]) -> u64 {
    let samples = cluster.host(node).io().metrics.list();
    let values = samples.iter().map(|sample| match sample.reading {
        Reading::Counter(value)
            if sample.metric.name == name
                && sample
                    .labels
                    .iter()
                    .filter(|(name, _)| *name != "version")
                    .map(|(_, value)| value)
                    .eq(label_values) =>
        {
            value
        }
        _ => 0,
    });
    values.sum()
}

fn fetches(cluster: &SimulatedCluster) -> u64 {
    counter(cluster, 1, "kafka_network_requestmetrics_requests_total", &["Fetch"])
}

/// Sends one record per millisecond, from 12 producers in turn. Checks that each is acknowledged within `latency_max`.
async fn send_load(cluster: &SimulatedCluster, latency_max: Duration) {
    let mut connections = Vec::new();
    for _ in 0..12 {
        connections.push(connect(cluster, "n1").await);
    }
    let tasks = cluster.io().tasks;
    for (number, connection) in (0..RECORDS).zip(connections.iter().cycle()) {
        let write = time::timeout(latency_max, produce(connection.clone(), number % PARTITIONS, -1));
        tasks.spawn(TaskKind::Workload, async move { write.await.unwrap() });
        time::sleep(MILLISECOND).await;
    }
    time::sleep(2 * latency_max).await;
    assert_eq!(tasks.panics(), 0);
}

#[test]
fn a_record_under_load_stays_within_its_requests_and_system_calls() {
    with_properties("", |cluster| async move {
        create_topic(&cluster).await;
        // The first records create the files.
        send_load(&cluster, 100 * MILLISECOND).await;
        let counts = || {
            let disk_operations = (1..=3).map(|node| cluster.host(node).disk.operations()).sum();
            [fetches(&cluster), cluster.net.writes(), disk_operations]
        };
        let before = counts();
        send_load(&cluster, MILLISECOND).await;
        let costs: Vec<u64> = counts()
            .iter()
            .zip(before)
            .map(|(after, before)| after - before)
            .collect();
        // 1,000 records need 2,000 fetches and 6,000 socket writes, including the producers' own. The quorum adds a few.
        let limits = [2050, 6300, 3100];
        assert!(
            costs.iter().zip(limits).all(|(cost, limit)| *cost <= limit),
            "[fetches, socket writes, disk operations] are {costs:?}; the limits are {limits:?}"
        );
    });
}

#[test]
fn a_consumer_of_a_follower_sees_a_lone_record_promptly_and_other_partitions_cost_nothing() {
    with_node_properties(
        ["broker.rack=a", "broker.rack=b", "broker.rack=c"],
        |cluster| async move {
            create_topic(&cluster).await;
            let producer = connect(&cluster, "n1").await;
            let consume = async |host: &str, offset: i64| {
                let request = FetchRequest {
                    max_wait_ms: 5000,
                    min_bytes: 1,
                    rack_id: "b".to_owned(),
                    ..requests::fetch(("t", Uuid::ZERO), 0, offset, 1 << 20)
                };
                let response = connect(&cluster, host).await.send_version(&request, 12).await.unwrap();
                fetched_bytes(&fetched_partition(response).unwrap()).len() as u64
            };
            let mut bytes = 0;
            for offset in 0..40 {
                let commit = async {
                    time::sleep(130 * MILLISECOND).await;
                    produce(producer.clone(), 0, -1).await;
                    cluster.now()
                };
                let (size, _, committed_at) = tokio::join!(consume("n2", offset), consume("n3", offset), commit);
                assert!(size > 0 && cluster.now() - committed_at <= 5 * MILLISECOND, "{offset}");
                bytes += size;
            }
            for (node, labels, expected) in [
                (1, ["follower", "other"], 2 * bytes),
                (1, ["follower", "same"], 0),
                (2, ["consumer", "same"], bytes),
                (3, ["consumer", "other"], bytes),
            ] {
                assert_eq!(
                    counter(&cluster, node, "klamm_fetch_rack_bytes_total", &labels),
                    expected,
                    "{labels:?}"
                );
            }
            let before = fetches(&cluster);
            for _ in 0..50 {
                produce(producer.clone(), 1, -1).await;
                time::sleep(10 * MILLISECOND).await;
            }
            // The count includes the fetches of the metadata log.
            assert!(fetches(&cluster) - before <= 2 * 50 + 12);
        },
    );
}
