//! Tests the metrics of requests and errors, of each topic's appends and reads, of in-sync replicas, of transactions, of
//! groups and of the metadata.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::metrics::Reading;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_io::{ConnectOptions, Part, time};
use klamm_protocol::messages::*;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Timestamp};

use super::fetch::{fetch, id, produce, topic};
use super::groups::{await_coordinator, set};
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

#[test]
fn requests_are_counted_by_version() {
    with_node("", |node| async move {
        let connection = node.connect(CLIENT_PORT).await;
        for version in [3, 4, 4] {
            let request = ListGroupsRequest::default();
            connection.send_version(&request, version).await.unwrap();
        }
        let counts = ["2", "3", "4"].map(|version| {
            let labels = [("request", "ListGroups"), ("version", version)];
            value(&node, "kafka_network_requestmetrics_requests_total", &labels)
        });
        assert_eq!(counts, [None, Some(1.0), Some(2.0)]);
    });
}

/// Sends a batch with one record for each value to partition 0 of topic `t`. Returns the batch's size and the error.
async fn produce_batch(node: &Node, spec: BatchSpec, values: &[&[u8]]) -> (f64, ErrorCode) {
    let mut builder = BatchBuilder::new(spec);
    for value in values {
        builder.push(Timestamp(1), None, Some(value));
    }
    let batch = builder.build();
    let size = batch.len() as f64;
    let request = ProduceRequest {
        transactional_id: spec.is_transactional.then(|| "id".to_owned()),
        ..requests::produce("t", 0, batch, -1, 1000)
    };
    let response = node.connect(CLIENT_PORT).await.send_version(&request, 11).await;
    let error = response.unwrap().responses[0].partition_responses[0].error_code;
    (size, ErrorCode(error))
}

#[test]
fn oversized_batches_and_recompressed_records_are_counted() {
    with_node(&format!("{WITH_METRICS}message.max.bytes=200"), |node| async move {
        let check = |expected: [f64; 3]| {
            for labels in [&[("topic", "t")][..], &[]] {
                let counts = ["bytesrejected", "producemessageconversions", "fetchmessageconversions"]
                    .map(|name| value(&node, &format!("kafka_server_brokertopicmetrics_{name}_total"), labels));
                assert_eq!(counts, expected.map(Some), "{labels:?}");
            }
        };
        node.create_topic("t", 1).await;
        produce_batch(&node, BatchSpec::default(), &[b"a"]).await;
        node.send(&invalid_produce(&node, 1, &[0])).await;
        check([0.0; 3]);
        let (size, error) = produce_batch(&node, BatchSpec::default(), &[&[0; 300]]).await;
        assert_eq!(error, ErrorCode::MESSAGE_TOO_LARGE);
        check([size, 0.0, 0.0]);
        assert_eq!(set(&node, 2, "t", "compression.type", "gzip").await, ErrorCode::NONE);
        produce_batch(&node, BatchSpec::default(), &[b"a", b"b", b"c"]).await;
        check([size, 3.0, 0.0]);
    });
}

#[test]
fn a_transaction_is_late_five_minutes_after_the_maximum_timeout() {
    let properties = "transaction.partition.verification.enable=false\ntransaction.max.timeout.ms=60000";
    with_node(properties, |node| async move {
        let check = |late: f64, lag: f64| {
            let labels = [("topic", "t"), ("partition", "0")];
            let name = "kafka_server_replicamanager_partitionswithlatetransactionscount";
            assert_eq!(value(&node, name, &[]), Some(late));
            let name = "kafka_cluster_partition_laststableoffsetlag";
            assert_eq!(value(&node, name, &labels), Some(lag));
        };
        node.create_topic("t", 1).await;
        produce_batch(&node, BatchSpec::default(), &[b"a"]).await;
        check(0.0, 0.0);
        // The records have an old timestamp, which must not make the transaction late.
        let (_, error) = produce_batch(&node, batches::transactional(7, 0, 0), &[b"b", b"c"]).await;
        assert_eq!(error, ErrorCode::NONE);
        node.step_clock(355_000);
        produce_batch(&node, batches::idempotent(6, 0, 0), &[b"d"]).await;
        check(0.0, 3.0);
        node.step_clock(10_000);
        check(1.0, 3.0);
        produce_batch(&node, batches::transactional(7, 0, 2), &[b"e"]).await;
        check(0.0, 4.0);
    });
}

#[test]
fn rebalances_and_members_are_counted_for_each_type_of_group() {
    let properties = "offsets.topic.replication.factor=1\ngroup.initial.rebalance.delay.ms=0\n\
                      share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1";
    with_node(properties, |node| async move {
        let rebalances = || {
            ["group_completed", "consumer_group", "share_group"].map(|kind| {
                let name = format!("kafka_server_group_coordinator_metrics_{kind}_rebalance_count");
                value(&node, &name, &[]).unwrap()
            })
        };
        let classic_groups = || {
            ["", "completingrebalance", "stable"].map(|state| {
                let name = format!("kafka_coordinator_group_groupmetadatamanager_numgroups{state}");
                value(&node, &name, &[]).unwrap()
            })
        };
        node.create_topic("t", 1).await;
        await_coordinator(&node, "classic").await;
        let join = JoinGroupRequest {
            group_id: "classic".to_owned(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "connect".to_owned(),
            protocols: vec![requests::group_protocol("p", Vec::new())],
            ..Default::default()
        };
        let connection = node.connect(CLIENT_PORT).await;
        let joined = connection.send_version(&join, 3).await.unwrap();
        assert_eq!((rebalances(), classic_groups()), ([0.0; 3], [1.0, 1.0, 0.0]));
        let sync = requests::sync_group("classic", &joined.member_id, joined.generation_id);
        assert_eq!(connection.send_version(&sync, 3).await.unwrap().error_code, 0);
        for member in ["a", "b"] {
            let joined = node.send(&requests::join_consumer_group("consumer", member, "t")).await;
            let heartbeat = requests::consumer_heartbeat("consumer", member, joined.member_epoch);
            assert_eq!(node.send(&heartbeat).await.error_code, 0);
        }
        let share = ShareGroupHeartbeatRequest {
            group_id: "share".to_owned(),
            member_id: "a".to_owned(),
            subscribed_topic_names: Some(vec!["t".to_owned()]),
            ..Default::default()
        };
        assert_eq!(node.send(&share).await.error_code, 0);
        assert_eq!((rebalances(), classic_groups()), ([1.0, 2.0, 1.0], [1.0, 0.0, 1.0]));
        let members = ["classic", "consumer", "share"]
            .map(|group| value(&node, "kafka_consumergroup_members", &[("consumergroup", group)]));
        assert_eq!(members, [1.0, 2.0, 1.0].map(Some));
    });
}

#[test]
fn a_failed_snapshot_counts_as_a_metadata_error() {
    with_node("metadata.log.max.snapshot.interval.ms=1000", |node| async move {
        let errors = || {
            [
                "kafka_server_brokermetadatametrics_metadata_apply_error_count",
                "kafka_controller_kafkacontroller_metadataerrorcount",
            ]
            .map(|name| value(&node, name, &[]))
        };
        assert_eq!(errors(), [Some(0.0); 2]);
        time::sleep(Duration::from_secs(2)).await;
        let fault = Fault::once(DiskOp::Write, FaultKind::Io).on_path(".checkpoint.part");
        node.disk().inject(fault);
        node.create_topic("t", 1).await;
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(errors(), [Some(1.0); 2]);
    });
}
