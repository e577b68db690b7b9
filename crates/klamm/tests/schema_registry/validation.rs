//! Tests validation on produce, with schemas from the REST API and settings from the topic tools.

use klamm_builders::requests;
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::{Io, block_on};
use klamm_records::{BatchBuilder, BatchSpec, RecordHeader};
use klamm_testkit::{ClusterNode, ProcessCluster};
use klamm_types::{ErrorCode, Timestamp};
use serde_json::json;

use super::registry_node::{RegistryNode, api_at};
use crate::process::{klamm, reserve_port_pair};

const VALUES: &str = "--config confluent.value.schema.validation=true";
const STRATEGY: &str = "--config confluent.value.subject.name.strategy=io.confluent.kafka.serializers.subject";
const AVRO: &str = r#"{"type":"record","name":"shop.Order","fields":[{"name":"item","type":"string"}]}"#;
const PROTOBUF: &str =
    r#"syntax = "proto3"; package shop; message Cart { string item = 1; } message Line { int32 n = 1; }"#;
const JSON: &str = r#"{"title":"Refund","type":"object","properties":{"amount":{"type":"integer"}}}"#;

/// A record, with part of the reason if the broker must reject it.
#[derive(Default)]
struct Case {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    value_header: Option<Vec<u8>>,
    reason: Option<&'static str>,
}

impl Case {
    fn value(id: i32, payload: &[u8]) -> Self {
        Self {
            value: Some([&[0][..], &id.to_be_bytes(), payload].concat()),
            ..Self::default()
        }
    }

    fn key(id: i32) -> Self {
        Self {
            key: Self::value(id, b"").value,
            ..Self::default()
        }
    }

    fn with_guid(guid: u128, payload: &[u8]) -> Self {
        Self {
            value: Some(payload.to_vec()),
            value_header: Some([&[1][..], &guid.to_be_bytes()].concat()),
            ..Self::default()
        }
    }

    fn rejected(self, reason: &'static str) -> Self {
        Self {
            reason: Some(reason),
            ..self
        }
    }
}

/// Produces the records in one batch, and checks that exactly the expected records are rejected.
#[track_caller]
fn check(node: &ClusterNode, topic: &str, cases: &[Case]) {
    let mut builder = BatchBuilder::new(BatchSpec::default());
    for case in cases {
        let header = case.value_header.as_deref().map(|value| RecordHeader {
            key: b"__value_schema_id",
            value: Some(value),
        });
        builder.push_with_headers(
            Timestamp::NONE,
            case.key.as_deref(),
            case.value.as_deref(),
            header.as_slice(),
        );
    }
    let request = requests::produce(topic, 0, builder.build(), -1, 30_000);
    let io = Io::real(1).unwrap();
    let produce = async {
        let connection = Connection::open(&io, "127.0.0.1", node.port, ConnectionConfig::default())
            .await
            .unwrap();
        connection.send_version(&request, 9).await.unwrap()
    };
    let response = block_on(produce).unwrap();
    let response = &response.responses[0].partition_responses[0];
    let expected = Vec::from_iter((0..).zip(cases).filter_map(|(index, case)| Some((index, case.reason?))));
    let code = if expected.is_empty() {
        ErrorCode::NONE
    } else {
        ErrorCode::INVALID_RECORD
    };
    assert_eq!(ErrorCode(response.error_code), code, "{response:?}");
    assert_eq!(response.record_errors.len(), expected.len(), "{response:?}");
    for (error, (index, reason)) in response.record_errors.iter().zip(expected) {
        let message = error.batch_index_error_message.as_deref().unwrap();
        assert!(error.batch_index == index && message.contains(reason), "{error:?}");
    }
}

#[test]
fn keys_and_values_need_a_schema_of_their_subject() {
    let registry = RegistryNode::start("");
    registry.run(&format!(
        "topics --create --topic t {VALUES} --config confluent.key.schema.validation=true"
    ));
    let key_id = registry.api.register("keys", "AVRO", r#""string""#);
    assert_eq!(registry.api.put("/config/t-key", &json!({"alias": "keys"})).0, 200);
    let id = registry.api.register("t-value", "AVRO", r#""int""#);
    let guid = 0xef524ea1_b91e_7317_3d93_8ade36c1db32;
    let cases = [
        Case::default(),
        Case::key(key_id),
        Case::value(id, b"the payload is not checked"),
        Case::with_guid(guid, b""),
        Case::key(id).rejected("The key failed schema validation: schema ID 2 is not registered in the subject t-key"),
        Case::value(key_id, b"").rejected("schema ID 1 is not registered in the subject t-value"),
        Case::value(-1, b"").rejected("no valid schema ID"),
        Case::with_guid(1, &[0, 0, 0, 0, 2]).rejected("schema GUID 00000000-"),
    ];
    check(registry.node(), "t", &cases);
    check(registry.node(), "t", &cases[..4]);
    let metrics = registry.metrics();
    assert!(
        metrics.contains("klamm_schema_validation_rejected_records_total 4"),
        "{metrics}"
    );

    registry.run("configs --alter --topic t --delete-config confluent.value.schema.validation");
    // The broker applies metadata in order, so it has the new configuration once it leads a later topic.
    registry.run("topics --create --topic later");
    check(registry.node(), "later", &[Case::value(-1, b"")]);
    check(registry.node(), "t", &[Case::value(-1, b"")]);
}

#[test]
fn record_names_select_subjects_and_payloads_can_be_checked() {
    let registry = RegistryNode::start("");
    let avro = registry.api.register("shop.Order", "AVRO", AVRO);
    let protobuf = registry.api.register("shop.Cart", "PROTOBUF", PROTOBUF);
    let json = registry.api.register("Refund", "JSON", JSON);
    assert_eq!(registry.api.register("t-shop.Line", "PROTOBUF", PROTOBUF), protobuf);

    registry.run(&format!(
        "topics --create --topic t {VALUES} {STRATEGY}.TopicRecordNameStrategy"
    ));
    let cases = [
        Case::value(protobuf, &[2, 2]),
        Case::value(protobuf, &[0]).rejected("the subject t-shop.Cart"),
        Case::value(protobuf, &[2, 8]).rejected("does not match"),
        Case::value(avro, b"").rejected("the subject t-shop.Order"),
        Case::value(99, b"").rejected("schema ID 99 is not registered"),
    ];
    check(registry.node(), "t", &cases);
    check(registry.node(), "t", &cases[..1]);
    check(registry.node(), "t", &cases[..2]);

    let payloads = "--config klamm.schema.payload.validation=true";
    registry.run(&format!(
        "topics --create --topic p {VALUES} {STRATEGY}.RecordNameStrategy {payloads}"
    ));
    let cases = [
        Case::value(avro, b"\x02a"),
        Case::value(protobuf, b"\0\x0a\x01a"),
        Case::value(json, br#"{"amount":1}"#),
        Case::value(avro, b"\x08a").rejected("the payload does not match schema ID 1"),
        Case::value(protobuf, b"\0\x0a\x09a").rejected("the payload does not match schema ID 2"),
        Case::value(json, br#"{"amount":"1"}"#).rejected("the payload does not match schema ID 3"),
    ];
    check(registry.node(), "p", &cases);
    check(registry.node(), "p", &cases[..3]);
}

#[test]
fn a_broker_without_a_listener_accepts_a_schema_just_registered_on_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let cluster = ProcessCluster::start(dir.path(), 2, klamm, |id| {
        let listeners = if id == 1 { format!(":{port}") } else { String::new() };
        format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
             klamm.schema.registry.listeners={listeners}\n"
        )
    });
    let leader = &cluster.nodes[1];
    leader.run_tool(&format!("topics --create --topic t --replica-assignment 2 {VALUES}"));
    check(leader, "t", &[Case::value(1, b"").rejected("is not registered")]);
    for schema in [r#""int""#, r#""long""#, r#""double""#] {
        let id = api_at(port).register("t-value", "AVRO", schema);
        check(leader, "t", &[Case::value(id, b"")]);
    }
}
