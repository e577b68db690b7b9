//! Tests the metrics of errors, of each topic's appends and reads, and of in-sync replicas.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::metrics::Reading;
use klamm_io::{ConnectOptions, Part, time};
use klamm_protocol::messages::*;
use klamm_types::{ErrorCode, Timestamp};

use super::fetch::{fetch, id, produce, topic};
use super::node::{CLIENT_PORT, Node, with_node};

const WITH_METRICS: &str = "klamm.metrics.listeners=:9404\n";

/// Returns the value of the counter or gauge that has exactly these labels.
pub(crate) fn value(node: &Node, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
    let sample = node.io().metrics.list().into_iter().find(|sample| {
        let actual = sample.labels.iter().map(|(name, value)| (*name, value.as_str()));
        sample.metric.name == name && actual.eq(labels.iter().copied())
    })?;
    Some(match sample.reading {
        Reading::Counter(value) => value as f64,
        Reading::Gauge(value) => value as f64,
        Reading::FloatCounter(value) | Reading::FloatGauge(value) => value,
        Reading::Histogram(_) | Reading::Durations { .. } => panic!("{name} is a histogram"),
    })
}

pub(crate) fn error_count(node: &Node, request: &str, error: &str) -> Option<f64> {
    let labels = [("request", request), ("error", error)];
    value(node, "kafka_network_requestmetrics_errors_total", &labels)
}

/// Builds a request for topic `t` whose records are rejected, because their timestamp is far in the future.
fn invalid_produce(node: &Node, acks: i16, partitions: &[i32]) -> ProduceRequest {
    let partition_data = partitions.iter().map(|index| {
        let batch = batches::keyless(Timestamp(i64::MAX / 2), b"value");
        requests::produce_partition(*index, batch)
    });
    requests::produce_to_partitions(id(node, "t"), partition_data.collect(), acks, 0)
}

async fn delete_topic(node: &Node, name: &str) {
    let request = requests::delete_topic(name, 1000);
    assert_eq!(node.send(&request).await.responses[0].error_code, 0);
    node.wait_until(|image| image.topics.id(name).is_none()).await;
}

#[test]
fn errors_are_counted_once_per_resource_however_the_response_is_sent() {
    with_node("", |node| async move {
        node.create_topic("t", 2).await;
        assert_eq!(error_count(&node, "CreateTopics", "NONE"), None);

        // The controller's response is relayed. The broker counts it, and the controller in the same node does not.
        assert_eq!(node.create_topic("t", 2).await, ErrorCode::TOPIC_ALREADY_EXISTS);
        assert_eq!(error_count(&node, "CreateTopics", "TOPIC_ALREADY_EXISTS"), Some(1.0));

        node.send(&invalid_produce(&node, 1, &[0, 1, 7])).await;
        assert_eq!(error_count(&node, "Produce", "INVALID_TIMESTAMP"), Some(2.0));
        assert_eq!(error_count(&node, "Produce", "UNKNOWN_TOPIC_OR_PARTITION"), Some(1.0));

        // A request with acks=0 has no response.
        let connection = node.connect(CLIENT_PORT).await;
        connection
            .send_without_response(&invalid_produce(&node, 0, &[0]))
            .await
            .unwrap();
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(error_count(&node, "Produce", "INVALID_TIMESTAMP"), Some(3.0));

        // The response is deferred, because the fetch waits for records in partition 0.
        node.send(&fetch(vec![topic(id(&node, "t"), [(0, 0), (7, 0)])])).await;
        assert_eq!(error_count(&node, "Fetch", "UNKNOWN_TOPIC_OR_PARTITION"), Some(1.0));

        let for_brokers = DescribeClusterRequest {
            endpoint_type: 1,
            ..Default::default()
        };
        node.send_to_controller(&for_brokers).await;
        assert_eq!(
            error_count(&node, "DescribeCluster", "MISMATCHED_ENDPOINT_TYPE"),
            Some(1.0)
        );
    });
}

#[test]
fn appends_and_reads_are_counted_per_topic_and_stay_in_the_total_after_a_deletion() {
    with_node(WITH_METRICS, |node| async move {
        let check = |labels: &[(&str, &str)], expected: Option<[f64; 4]>| {
            let counts = ["totalproduce", "failedproduce", "totalfetch", "failedfetch"].map(|name| {
                value(
                    &node,
                    &format!("kafka_server_brokertopicmetrics_{name}requests_total"),
                    labels,
                )
            });
            assert_eq!(
                counts,
                expected.map_or([None; 4], |counts| counts.map(Some)),
                "{labels:?}"
            );
        };
        node.create_topic("t", 2).await;
        check(&[], Some([0.0; 4]));
        produce(&node, "t", 0, 10).await;
        node.send(&invalid_produce(&node, 1, &[0, 1])).await;
        // An offset out of range is not a failure of the broker.
        node.send(&fetch(vec![topic(id(&node, "t"), [(0, 0), (1, 99)])])).await;
        check(&[("topic", "t")], Some([3.0, 2.0, 2.0, 0.0]));

        delete_topic(&node, "t").await;
        check(&[("topic", "t")], None);
        // Use enough topics that the table of counts discards the deleted topic.
        for number in 0..8 {
            node.create_topic(&format!("u{number}"), 1).await;
            produce(&node, &format!("u{number}"), 0, 10).await;
        }
        check(&[("topic", "u0")], Some([1.0, 0.0, 0.0, 0.0]));
        check(&[], Some([11.0, 2.0, 2.0, 0.0]));
    });
}

#[test]
fn the_isr_counts_of_a_topic_follow_its_changes() {
    with_node("", |node| async move {
        let check = |partitions: Option<f64>| {
            let of_topic = |name: &str| value(&node, &format!("kafka_cluster_partition_{name}"), &[("topic", "t")]);
            let counts = ["replicascount", "atminisr", "underminisr"].map(of_topic);
            assert_eq!(counts, [partitions, partitions, partitions.and(Some(0.0))]);
            let total = value(&node, "kafka_server_replicamanager_atminisrpartitioncount", &[]);
            assert_eq!(total, partitions.or(Some(0.0)));
        };
        node.create_topic("t", 2).await;
        check(Some(2.0));
        let grow = requests::create_partitions("t", 5, 1000);
        node.send(&grow).await;
        node.wait_until(|image| image.topics.partitions_count() == 5).await;
        check(Some(5.0));
        delete_topic(&node, "t").await;
        check(None);
    });
}

#[test]
fn a_request_in_a_removed_version_is_counted() {
    with_node(WITH_METRICS, |node| async move {
        let io = node.io();
        let address = io.net.resolve("node", CLIENT_PORT).await.unwrap()[0];
        for (key, name) in [(0_u8, "Produce"), (1, "Fetch")] {
            let mut stream = io.net.connect(address, &ConnectOptions::default()).await.unwrap();
            // The frame has only a header: the API key, version 2, a correlation ID and a client ID.
            let frame = [0, 0, 0, 11, 0, key, 0, 2, 0, 0, 0, 7, 0, 1, b'a'];
            stream.send(&[Part::Bytes(&frame)]).await.unwrap();
            time::sleep(Duration::from_secs(1)).await;
            assert_eq!(error_count(&node, name, "UNSUPPORTED_VERSION"), Some(1.0));
        }
    });
}
