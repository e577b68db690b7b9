//! Tests client telemetry (KIP-714): subscriptions, the validation of pushes, the exported values and the limits.

use std::time::Duration;

use klamm_channels::{GroupTelemetry, TelemetryQuery};
use klamm_client::Connection;
use klamm_io::time;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::*;
use klamm_types::{ErrorCode, Uuid};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::configs::set;
use super::metrics::value;
use super::node::{CLIENT_PORT, Node, with_node};
use super::quotas::connect;

const ENABLED: &str = "klamm.client.telemetry.enable=true\n";
const CLIENT_METRICS: i8 = 16;
const INTERVAL: Duration = Duration::from_secs(1);

/// A client instance that has requested its subscription.
struct Instance {
    connection: Connection,
    subscription: GetTelemetrySubscriptionsResponse,
}

impl Instance {
    async fn start(node: &Node, client_id: &str) -> Self {
        let connection = connect(node, client_id).await;
        let subscription = connection
            .send(&GetTelemetrySubscriptionsRequest::default())
            .await
            .unwrap();
        assert_eq!(subscription.error_code, 0);
        Self {
            connection,
            subscription,
        }
    }

    async fn resubscribe(&mut self) -> ErrorCode {
        let request = GetTelemetrySubscriptionsRequest {
            client_instance_id: self.subscription.client_instance_id,
            ..Default::default()
        };
        let response = self.connection.send(&request).await.unwrap();
        let error = ErrorCode(response.error_code);
        if error == ErrorCode::NONE {
            self.subscription = response;
        }
        error
    }

    async fn send(&self, edit: impl FnOnce(&mut PushTelemetryRequest)) -> ErrorCode {
        let mut request = PushTelemetryRequest {
            client_instance_id: self.subscription.client_instance_id,
            subscription_id: self.subscription.subscription_id,
            ..Default::default()
        };
        edit(&mut request);
        ErrorCode(self.connection.send(&request).await.unwrap().error_code)
    }

    /// Waits for the push interval and pushes `payload`.
    async fn push(&self, payload: Vec<u8>) -> ErrorCode {
        time::sleep(INTERVAL).await;
        self.send(|request| request.metrics = payload.into()).await
    }
}

async fn subscribe(node: &Node, name: &str, settings: &[(&str, &str)]) {
    for (key, value) in settings {
        let response = node.send(&set(CLIENT_METRICS, name, 0, key, Some(value))).await;
        assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    }
    time::sleep(Duration::from_millis(100)).await;
}

async fn subscribe_to(node: &Node, prefix: &str) {
    subscribe(node, "all", &[("metrics", prefix), ("interval.ms", "1000")]).await;
}

fn nested(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(content.len() as u64, &mut field);
    [&field, content].concat()
}

fn attribute(name: &str, any_value: &[u8]) -> Vec<u8> {
    [nested(1, name.as_bytes()), nested(2, any_value)].concat()
}

/// Encodes a data point with a double value.
fn point(number: f64, attributes: &[Vec<u8>]) -> Vec<u8> {
    let mut point = [&[0x21][..], &number.to_le_bytes()].concat();
    point.extend(attributes.iter().flat_map(|attribute| nested(7, attribute)));
    nested(1, &point)
}

fn gauge(name: &str, points: &[u8]) -> Vec<u8> {
    [nested(1, name.as_bytes()), nested(5, points)].concat()
}

/// Encodes a monotonic sum with delta temporality.
fn counter(name: &str, points: &[u8]) -> Vec<u8> {
    [
        nested(1, name.as_bytes()),
        nested(7, &[points, &[0x10, 1, 0x18, 1]].concat()),
    ]
    .concat()
}

/// Encodes the metrics of a member of group `g`.
fn payload(metrics: &[Vec<u8>]) -> Vec<u8> {
    let resource = nested(1, &nested(1, &attribute("group_id", &nested(1, b"g"))));
    let metrics: Vec<u8> = metrics.iter().flat_map(|metric| nested(2, metric)).collect();
    nested(1, &[resource, nested(2, &metrics)].concat())
}

fn query(node: &Node, group_id: &str, search: &str) -> GroupTelemetry {
    let query = TelemetryQuery {
        group_id: group_id.to_owned(),
        search: search.to_owned(),
    };
    node.broker.group_telemetry(&query).unwrap()
}

/// Returns the values that the broker holds for a client ID, as `NAME=VALUE`.
fn reported(node: &Node, client_id: &str) -> Vec<String> {
    let clients = query(node, "g", client_id).clients.into_iter();
    let values = clients
        .filter(|report| report.labels["client_id"] == client_id)
        .flat_map(|report| report.values);
    values
        .map(|value| format!("{}={}", value.metric, value.value))
        .collect()
}

fn usage(node: &Node, name: &str) -> f64 {
    value(node, &format!("klamm_client_telemetry_{name}"), &[]).unwrap()
}

#[test]
fn the_apis_are_offered_only_if_telemetry_is_enabled() {
    for (properties, is_offered) in [("", false), (ENABLED, true)] {
        with_node(properties, move |node| async move {
            for api in [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry] {
                let connection = node.connect(CLIENT_PORT).await;
                assert_eq!(connection.versions().contains_key(&(api as i16)), is_offered);
                let is_served = match api {
                    ApiKey::PushTelemetry => connection
                        .send_version(&PushTelemetryRequest::default(), 0)
                        .await
                        .is_ok(),
                    _ => connection
                        .send_version(&GetTelemetrySubscriptionsRequest::default(), 0)
                        .await
                        .is_ok(),
                };
                assert_eq!(is_served, is_offered, "{api}");
            }
        });
    }
}

#[test]
fn a_client_gets_the_union_of_the_matching_subscriptions() {
    with_node(ENABLED, |node| async move {
        let check = async |client_id: &str, metrics: &[&str], interval_ms: i32| {
            let subscription = Instance::start(&node, client_id).await.subscription;
            assert_eq!(subscription.requested_metrics, metrics, "{client_id}");
            assert_eq!(subscription.push_interval_ms, interval_ms, "{client_id}");
            assert!(subscription.delta_temporality && !subscription.client_instance_id.is_reserved());
            assert_eq!(subscription.accepted_compression_types, [4, 3, 1, 2]);
            assert_eq!(subscription.telemetry_max_bytes, 1 << 20);
        };
        check("app-1", &[], 300_000).await;
        let software = "client_software_name=klamm,client_source_address=[0-9.]+,client_source_port=\\d+";
        subscribe(
            &node,
            "a",
            &[("metrics", "x.,y."), ("interval.ms", "9000"), ("match", software)],
        )
        .await;
        subscribe(
            &node,
            "b",
            &[
                ("metrics", "y.,z."),
                ("interval.ms", "500"),
                ("match", "client_id=app-\\d"),
            ],
        )
        .await;
        subscribe(
            &node,
            "c",
            &[
                ("metrics", "*"),
                ("match", "client_id=admin,client_software_version=.+"),
            ],
        )
        .await;
        subscribe(
            &node,
            "d",
            &[
                ("metrics", "java."),
                ("match", "client_software_name=apache-kafka-java"),
            ],
        )
        .await;
        check("app-1", &["x.", "y.", "z."], 500).await;
        check("app-12", &["x.", "y."], 9000).await;
        check("admin", &["*"], 9000).await;
    });
}

#[test]
fn requests_are_paced_and_validated_as_in_kafka() {
    const THROTTLED: ErrorCode = ErrorCode::THROTTLING_QUOTA_EXCEEDED;
    with_node(ENABLED, |node| async move {
        subscribe_to(&node, "*").await;
        let mut client = Instance::start(&node, "app").await;
        assert_eq!(client.resubscribe().await, THROTTLED);
        for id in [Uuid::ZERO, Uuid::METADATA_TOPIC] {
            assert_eq!(
                client.send(|push| push.client_instance_id = id).await,
                ErrorCode::INVALID_REQUEST
            );
        }
        // Only the first push after a subscription may be early, and throttling precedes the other checks.
        assert_eq!(client.send(|_| {}).await, ErrorCode::NONE);
        assert_eq!(client.send(|push| push.subscription_id ^= 1).await, THROTTLED);
        assert_eq!(
            client.push(vec![0; (1 << 20) + 1]).await,
            ErrorCode::TELEMETRY_TOO_LARGE
        );
        assert_eq!(client.resubscribe().await, THROTTLED);

        time::sleep(INTERVAL).await;
        let error = client.send(|push| push.compression_type = 9).await;
        assert_eq!(error, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
        assert_eq!(client.resubscribe().await, ErrorCode::NONE);

        subscribe_to(&node, "other.").await;
        assert_eq!(client.send(|_| {}).await, ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
        assert_eq!(client.resubscribe().await, ErrorCode::NONE);
        assert_eq!(client.send(|_| {}).await, ErrorCode::NONE);
        assert_eq!(client.send(|push| push.terminating = true).await, ErrorCode::NONE);
        assert_eq!(client.push(Vec::new()).await, ErrorCode::INVALID_REQUEST);

        // The request history ends with the connection.
        client.connection = connect(&node, "app").await;
        time::sleep(Duration::from_millis(100)).await;
        assert_eq!(client.send(|_| {}).await, ErrorCode::NONE);
    });
}

#[test]
fn pushed_values_are_exported_and_reported_by_client_id() {
    with_node(ENABLED, |node| async move {
        subscribe_to(&node, "app.").await;
        let client = Instance::start(&node, "app").await;
        let attributes = [attribute("topic", &nested(1, b"t")), attribute("node.id", &[0x18, 3])];
        let integer_point = nested(1, &[&[0x31][..], &(-7_i64).to_le_bytes()].concat());
        let metrics = payload(&[
            gauge("app.latency", &point(1.5, &attributes)),
            gauge("app.integer", &integer_point),
            gauge("app.empty", &point(f64::NAN, &[])),
            counter("app.records", &point(4.0, &[])),
            gauge("not.subscribed", &point(1.0, &[])),
        ]);
        for _ in 0..2 {
            assert_eq!(client.push(metrics.clone()).await, ErrorCode::NONE);
        }
        assert_eq!(
            reported(&node, "app"),
            ["app.integer=-7", "app.latency=1.5", "app.records=8"]
        );
        assert!(reported(&node, "other").is_empty());

        let id = client.subscription.client_instance_id.to_string();
        let exported = |family: &str, metric: &str, own: &[(&str, &str)]| {
            let shared = [
                ("metric", metric),
                ("client_id", "app"),
                ("client_instance_id", &id),
                ("group_id", "g"),
            ];
            value(
                &node,
                &format!("klamm_client_telemetry_{family}"),
                &[&shared, own].concat(),
            )
        };
        assert_eq!(
            exported("value", "app.latency", &[("node_id", "3"), ("topic", "t")]),
            Some(1.5)
        );
        assert_eq!(exported("total", "app.records", &[]), Some(8.0));
        assert!(query(&node, "another group", "").clients.is_empty());
        assert_eq!(query(&node, "g", "records").clients[0].values.len(), 1);
        let report = query(&node, "g", "").clients.remove(0);
        let labels = ["client_software_name", "principal"].map(|name| report.labels[name].as_str());
        assert_eq!(
            (report.client_instance_id.as_str(), labels),
            (id.as_str(), ["klamm", "User:ANONYMOUS"])
        );
        assert_eq!([usage(&node, "series"), usage(&node, "dropped_total")], [3.0, 0.0]);
    });
}

#[test]
fn values_expire_after_three_intervals_or_a_minute_after_a_disconnect() {
    with_node(ENABLED, |node| async move {
        subscribe(&node, "all", &[("metrics", "*"), ("interval.ms", "100000")]).await;
        let [silent, closed] = [
            Instance::start(&node, "silent").await,
            Instance::start(&node, "closed").await,
        ];
        for client in [&silent, &closed] {
            assert_eq!(
                client.push(payload(&[gauge("m", &point(1.0, &[]))])).await,
                ErrorCode::NONE
            );
        }
        drop(closed);
        for (seconds, expected) in [(55, [1, 1]), (10, [1, 0]), (230, [1, 0]), (10, [0, 0])] {
            time::sleep(Duration::from_secs(seconds)).await;
            assert_eq!(["silent", "closed"].map(|id| reported(&node, id).len()), expected);
            let instances = value(&node, "kafka_server_client_metrics_instance_count", &[]).unwrap();
            assert_eq!(
                [usage(&node, "series"), instances],
                [(expected[0] + expected[1]) as f64; 2]
            );
        }
    });
}

#[test]
fn a_malformed_push_is_rejected_and_changes_no_value() {
    with_node(ENABLED, |node| async move {
        subscribe_to(&node, "*").await;
        let client = Instance::start(&node, "app").await;
        let valid = payload(&[counter("m", &point(1.0, &[]))]);
        assert_eq!(client.push(valid.clone()).await, ErrorCode::NONE);
        let truncated = (1..valid.len()).map(|length| [&valid, &valid[..length]].concat());
        let groups = vec![0x0b; 500_000];
        let not_utf8 = payload(&[nested(1, &[0xff])]);
        let huge_length = [&[0x0a][..], &[0xff; 9], &[1]].concat();
        for malformed in truncated.chain([groups, not_utf8, huge_length]) {
            assert_eq!(client.push(malformed).await, ErrorCode::INVALID_RECORD);
            assert_eq!(client.push(payload(&[])).await, ErrorCode::NONE);
        }
        // A zstd frame of run-length blocks with 128 KiB each. The bytes are valid fields that OTLP does not define.
        let zstd = |blocks: usize| {
            let header = [0x28, 0xb5, 0x2f, 0xfd, 0, 0x38];
            let block = [2, 0, 0x10, 0x10];
            let last = [3, 0, 0x10, 0x10];
            [&header[..], &block.repeat(blocks - 1), &last].concat()
        };
        for (compressed, expected) in [
            (zstd(8), ErrorCode::NONE),
            (zstd(9), ErrorCode::TELEMETRY_TOO_LARGE),
            (valid, ErrorCode::INVALID_RECORD),
        ] {
            time::sleep(INTERVAL).await;
            let error = client.send(|push| (push.compression_type, push.metrics) = (4, compressed.into()));
            assert_eq!(error.await, expected);
        }
        // The accepted zstd push named no group, so name it again.
        assert_eq!(client.push(payload(&[])).await, ErrorCode::NONE);
        assert_eq!(reported(&node, "app"), ["m=1"]);
    });
}

#[test]
fn values_beyond_the_limits_are_dropped_and_counted() {
    let properties = "klamm.client.telemetry.enable=true\nklamm.client.telemetry.max.series=5003\n";
    with_node(properties, |node| async move {
        subscribe_to(&node, "*").await;
        let numbered = |count: usize| (0..count).map(|number| attribute(&format!("a{number}"), &[0x18, 1]));
        let deeply_nested = (0..2000).fold(Vec::new(), |inner, _| nested(5, &nested(1, &inner)));
        let metrics = payload(&[
            gauge("attributes.16", &point(1.0, &numbered(16).collect::<Vec<_>>())),
            gauge("attributes.17", &point(1.0, &numbered(17).collect::<Vec<_>>())),
            gauge(&"long".repeat(300), &point(1.0, &[])),
            gauge("nested", &point(1.0, &[attribute("list", &deeply_nested)])),
            counter("negative", &point(-1.0, &[])),
            [nested(1, b"histogram"), nested(9, &nested(1, &[]))].concat(),
        ]);
        let first = Instance::start(&node, "first").await;
        assert_eq!(first.push(metrics).await, ErrorCode::NONE);
        assert_eq!(reported(&node, "first"), ["attributes.16=1", "nested=1"]);
        assert_eq!(usage(&node, "dropped_total"), 4.0);

        let points: Vec<u8> = numbered(5010).flat_map(|attribute| point(1.0, &[attribute])).collect();
        for (client_id, kept) in [("second", 5000), ("third", 1), ("fourth", 0)] {
            let client = Instance::start(&node, client_id).await;
            let before = usage(&node, "dropped_total");
            assert_eq!(client.push(payload(&[gauge("many", &points)])).await, ErrorCode::NONE);
            assert_eq!(reported(&node, client_id).len(), kept.min(GroupTelemetry::VALUES_MAX));
            assert_eq!(
                query(&node, "g", client_id).is_truncated,
                kept > GroupTelemetry::VALUES_MAX
            );
            assert_eq!(usage(&node, "dropped_total") - before, (5010 - kept) as f64);
        }
        assert_eq!([usage(&node, "series"), usage(&node, "series_max")], [5003.0; 2]);
    });
}
