//! Tests that the limit on producer IDs holds only the clients responsible that the broker has seen create them.

use std::net::Ipv4Addr;

use klamm_builders::{batches, requests};
use klamm_channels::{BrokerQuery, BrokerQueryResponse};
use klamm_protocol::messages::InitProducerIdRequest;
use klamm_records::BatchBuilder;
use klamm_testkit::wait_until;
use klamm_types::{ErrorCode, Timestamp};

use super::node::{Node, WIRE};

const LEAKING: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const INNOCENT: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

/// Creates up to `count` producers that write one record each, and returns how many the broker has admitted.
fn create_producers(node: &Node, source: Ipv4Addr, count: usize) -> usize {
    let mut connection = WIRE.connect_from(source, node.port).unwrap();
    let request = InitProducerIdRequest {
        transactional_id: None,
        ..Default::default()
    };
    for admitted in 0..count {
        let mut response = Default::default();
        wait_until(|| {
            response = connection.call(4, &request).unwrap();
            ErrorCode(response.error_code) != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        });
        if ErrorCode(response.error_code) == ErrorCode::POLICY_VIOLATION {
            return admitted;
        }
        assert_eq!(response.error_code, 0);
        let mut builder = BatchBuilder::new(batches::idempotent(response.producer_id, 0, 0));
        builder.push(Timestamp(now_ms()), None, Some(b"value"));
        let produce = requests::produce("t", 0, builder.build(), -1, 60_000);
        wait_until(|| connection.call(9, &produce).unwrap().responses[0].partition_responses[0].error_code == 0);
    }
    count
}

/// A producer expires by the timestamp of its last record.
fn now_ms() -> i64 {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().unwrap();
    since_epoch.as_millis().try_into().unwrap()
}

fn notes(node: &Node) -> String {
    let response = node.client().call(&BrokerQuery::Storage.to_request(), 4);
    let report = BrokerQueryResponse::from_response(response).unwrap().storage;
    report.unwrap().notes.concat()
}

#[test]
fn a_restarted_broker_rejects_and_names_only_a_client_that_keeps_adding_producers() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "klamm.producer.id.max.count=200\n");
    node.client().create_topic("t");
    assert_eq!(create_producers(&node, LEAKING, 300), 200);
    node.stop();

    let node = Node::start(directory.path(), "unlimited");
    assert_eq!(create_producers(&node, INNOCENT, 15), 15);
    let note = notes(&node);
    assert!(note.contains("too many producer IDs (215)"), "{note}");
    assert!(!note.contains(&INNOCENT.to_string()), "{note}");
    assert!(create_producers(&node, LEAKING, 300) <= 20);
    node.stop();
}
