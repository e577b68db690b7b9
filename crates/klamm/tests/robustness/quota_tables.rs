//! Tests that a client's quota holds while more short-lived clients come and go than a node tracks.

use std::net::Ipv4Addr;

use klamm_builders::{batches, requests};
use klamm_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use klamm_protocol::messages::{AlterClientQuotasRequest, ApiVersionsRequest};
use klamm_protocol::{Request, frame};
use klamm_testkit::{Connection, decode_response, wait_until};
use klamm_types::{ErrorCode, Timestamp};

use super::node::{Node, WIRE};

const SHORT_LIVED_CLIENTS: u32 = 10_500;
/// The name sorts before those of the short-lived clients.
const BUSY_CLIENT: &str = "a-busy-client";

fn set_default_quota(node: &Node, entity_type: &str, key: &str, value: f64) {
    let entry = EntryData {
        entity: vec![EntityData {
            entity_type: entity_type.to_owned(),
            entity_name: None,
            ..Default::default()
        }],
        ops: vec![OpData {
            key: key.to_owned(),
            value,
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = AlterClientQuotasRequest {
        entries: vec![entry],
        ..Default::default()
    };
    assert_eq!(node.client().call(&request, 1).entries[0].error_code, 0);
}

fn call_as<R: Request>(connection: &mut Connection, client_id: &str, request: &R, version: i16) -> R::Response {
    let frame = frame::request(request, version, klamm_testkit::CORRELATION_ID, Some(client_id)).unwrap();
    decode_response::<R>(version, &connection.exchange(&frame).unwrap()).unwrap()
}

#[test]
fn a_producer_stays_throttled() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "");
    let small = batches::keyless(Timestamp::NONE, b"value");
    node.client().create_topic("t");
    node.client().produce("t", &small);
    set_default_quota(&node, "client-id", "producer_byte_rate", 1000.0);
    // Throttling mutes a connection, so each request of the busy client takes a new one.
    let is_throttled = |batch: Vec<u8>| {
        let mut connection = WIRE.connect(node.port).unwrap();
        let request = requests::produce("t", 0, batch, 1, 60_000);
        call_as(&mut connection, BUSY_CLIENT, &request, 9).throttle_time_ms > 0
    };
    wait_until(|| is_throttled(batches::keyless(Timestamp::NONE, &vec![0; 900_000])));
    let mut connection = WIRE.connect(node.port).unwrap();
    let request = requests::produce("t", 0, small.clone(), 1, 60_000);
    for number in 0..SHORT_LIVED_CLIENTS {
        let response = call_as(&mut connection, &format!("job-{number}"), &request, 9);
        assert_eq!(response.throttle_time_ms, 0);
    }
    assert!(is_throttled(small));
    node.stop();
}

#[test]
fn an_administrator_stays_over_the_mutation_quota() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "controller.quota.window.num=1000\n");
    set_default_quota(&node, "client-id", "controller_mutation_rate", 0.001);
    let create = |connection: &mut Connection, client_id: &str, topic: &str| {
        let request = requests::create_topic(requests::new_topic(topic, 3, 1), 60_000);
        ErrorCode(call_as(connection, client_id, &request, 7).topics[0].error_code)
    };
    let controller = || WIRE.connect(node.port + 1).unwrap();
    let mut connection = controller();
    assert_eq!(create(&mut controller(), BUSY_CLIENT, "first"), ErrorCode::NONE);
    for number in 0..SHORT_LIVED_CLIENTS {
        let error = create(&mut connection, &format!("job-{number}"), "first");
        assert_eq!(error, ErrorCode::TOPIC_ALREADY_EXISTS);
    }
    let error = create(&mut controller(), BUSY_CLIENT, "second");
    assert_eq!(error, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
    node.stop();
}

#[test]
fn an_address_stays_over_its_connection_rate() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "quota.window.num=300\n");
    set_default_quota(&node, "ip", "connection_creation_rate", 1.0);
    let is_served = |source: Ipv4Addr| {
        let mut connection = WIRE.connect_from(source, node.port).unwrap();
        connection.call(0, &ApiVersionsRequest::default()).is_ok()
    };
    let busy = Ipv4Addr::new(127, 0, 0, 2);
    assert!((0..10_000).any(|_| !is_served(busy)));
    let first = Ipv4Addr::new(127, 1, 0, 1).to_bits();
    assert!((0..SHORT_LIVED_CLIENTS).all(|number| is_served(Ipv4Addr::from(first + number))));
    assert!((0..10).any(|_| !is_served(busy)));
    node.stop();
}
