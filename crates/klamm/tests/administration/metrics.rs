//! Tests that the brokers together report each partition once, as one kafka_exporter does, and that their metrics
//! follow a reassignment as Kafka's do.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::metrics::Reading;
use klamm_io::time;
use klamm_types::Timestamp;

use super::cluster::{SimulatedCluster, with_one_controller};

const WITH_METRICS: &str = "klamm.metrics.listeners=:9404";

/// Returns a metric's series on all running nodes, each as its label values and its value, in sorted order.
fn series(cluster: &SimulatedCluster, name: &str) -> Vec<String> {
    let samples = cluster
        .nodes
        .keys()
        .flat_map(|id| cluster.host(*id).io().metrics.list());
    let lines = samples.filter(|sample| sample.metric.name == name).map(|sample| {
        let value = match sample.reading {
            Reading::Gauge(value) => value.to_string(),
            Reading::Counter(value) => value.to_string(),
            reading => panic!("{name}: {reading:?}"),
        };
        let labels: Vec<_> = sample.labels.into_iter().map(|(_, value)| value).collect();
        format!("{}={value}", labels.join("/"))
    });
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    lines
}

#[track_caller]
fn check(cluster: &SimulatedCluster, expected: &[(&str, &str)]) {
    for (name, expected) in expected {
        assert_eq!(series(cluster, name).join(" "), *expected, "{name}");
    }
}

#[test]
fn each_partition_is_reported_once_with_or_without_a_leader() {
    with_one_controller(WITH_METRICS, |mut cluster| async move {
        cluster.create_topic("t", "3:2,2:1").await;
        cluster.create_topic("u", "3").await;
        time::sleep(Duration::from_secs(3)).await;
        let healthy = [
            ("kafka_brokers", "=3"),
            ("kafka_broker_info", "1/n1:9092=1 2/n2:9092=1 3/n3:9092=1"),
            ("kafka_topic_partition_leader", "t/0=3 t/1=2 u/0=3"),
            ("kafka_topic_partition_leader_is_preferred", "t/0=1 t/1=1 u/0=1"),
            ("kafka_topic_partition_in_sync_replica", "t/0=2 t/1=2 u/0=1"),
            ("kafka_topic_partition_under_replicated_partition", "t/0=0 t/1=0 u/0=0"),
            ("kafka_topic_partition_oldest_offset", "t/0=0 t/1=0 u/0=0"),
            ("kafka_cluster_partition_underreplicated", "t=0 t=0 u=0"),
        ];
        check(&cluster, &healthy);
        cluster.kill(3);
        time::sleep(Duration::from_secs(15)).await;
        let degraded = [
            ("kafka_brokers", "=2"),
            ("kafka_topic_partitions", "t=2 u=1"),
            ("kafka_broker_info", "1/n1:9092=1 2/n2:9092=1"),
            ("kafka_topic_partition_leader", "t/0=2 t/1=2"),
            ("kafka_topic_partition_leader_is_preferred", "t/0=0 t/1=1 u/0=0"),
            ("kafka_topic_partition_replicas", "t/0=2 t/1=2 u/0=1"),
            ("kafka_topic_partition_under_replicated_partition", "t/0=1 t/1=0 u/0=1"),
            ("kafka_topic_partition_oldest_offset", "t/0=0 t/1=0"),
            ("kafka_cluster_partition_underreplicated", "t=1"),
            ("kafka_cluster_partition_insyncreplicascount", "t=3"),
        ];
        check(&cluster, &degraded);
    });
}

/// KIP-352 excludes the replicas that a reassignment adds. kafka_exporter counts them.
#[test]
fn a_reassignment_does_not_make_a_partition_under_replicated() {
    with_one_controller(WITH_METRICS, |mut cluster| async move {
        cluster.create_topic("t", "1:2").await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(15)).await;
        let connection = Connection::open(&cluster.io(), "n1", 9092, ConnectionConfig::default()).await;
        let request = requests::reassign("t", 0, Some(vec![1, 3]), 1000);
        let response = connection.unwrap().send(&request).await.unwrap();
        assert_eq!(response.responses[0].partitions[0].error_code, 0);
        time::sleep(Duration::from_secs(3)).await;
        let expected = [
            ("kafka_server_replicamanager_underreplicatedpartitions", "=0 =0"),
            ("kafka_server_replicamanager_reassigningpartitions", "=0 =1"),
            ("kafka_cluster_partition_underreplicated", "t=0"),
            ("kafka_cluster_partition_replicascount", "t=2"),
            ("kafka_topic_partition_under_replicated_partition", "t/0=1"),
        ];
        check(&cluster, &expected);
    });
}

#[test]
fn the_traffic_counter_of_a_topic_does_not_fall_when_a_partition_moves_away() {
    with_one_controller("", |cluster| async move {
        let name = "kafka_server_brokertopicmetrics_messagesin_total";
        cluster.create_topic("t", "1,1").await;
        time::sleep(Duration::from_secs(1)).await;
        let connection = Connection::open(&cluster.io(), "n1", 9092, ConnectionConfig::default()).await;
        let connection = connection.unwrap();
        for partition in [0, 0, 1] {
            let request = requests::produce("t", partition, batches::keyless(Timestamp(1), b"v"), -1, 1000);
            connection.send_version(&request, 12).await.unwrap();
        }
        let reassign = requests::reassign("t", 0, Some(vec![2]), 1000);
        connection.send(&reassign).await.unwrap();
        time::sleep(Duration::from_secs(10)).await;
        let moved = ("kafka_server_replicamanager_partitioncount", "=0 =1 =1");
        check(&cluster, &[moved, (name, "=0 =0 =3 t=0 t=3")]);
        cluster.output("topics --delete --topic t").await;
        cluster.create_topic("t", "1").await;
        time::sleep(Duration::from_secs(3)).await;
        check(&cluster, &[(name, "=0 =0 =3 t=0")]);
    });
}
