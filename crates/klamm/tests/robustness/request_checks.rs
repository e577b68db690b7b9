//! Tests the keys and the checks that Kafka has added after 4.4.0, and the requests of released clients that Klamm still accepts.

use std::net::Ipv4Addr;

use klamm_builders::{batches, requests};
use klamm_protocol::messages::FetchRequest;
use klamm_protocol::messages::create_acls_request::AclCreation;
use klamm_records::{BATCH_OVERHEAD_BYTES, BatchBuilder, BatchMut, BatchSpec, TimestampType};
use klamm_testkit::wait_until;
use klamm_types::{ErrorCode, Timestamp};

use super::node::{Node, WIRE};

#[test]
fn a_fetch_above_the_partition_limit_is_served_without_a_session() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "max.partitions.per.fetch.session=2\n");
    let mut client = node.client();
    let topics = ["a", "b", "c"].map(|topic| {
        client.create_topic(topic);
        client.produce(topic, &batches::keyless(Timestamp::NONE, b"value"));
        requests::fetch(topic, 0, 0, 1000).topics.remove(0)
    });
    let mut fetch = |session_id, session_epoch, topics: &[_]| {
        let request = FetchRequest {
            session_id,
            session_epoch,
            topics: topics.to_vec(),
            ..Default::default()
        };
        client.call(&request, 12)
    };
    let full = fetch(0, 0, &topics);
    assert_eq!((full.error_code, full.session_id, full.responses.len()), (0, 0, 3));
    let session_id = fetch(0, 0, &topics[..2]).session_id;
    assert_ne!(session_id, 0);
    let grown = fetch(session_id, 1, &topics[2..]);
    assert_eq!(ErrorCode(grown.error_code), ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
    node.stop();
}

#[test]
fn the_tls_write_buffer_key_is_validated_and_dynamic() {
    const BROKER: i8 = 4;
    const KEY: &str = "ssl.max.net.write.buffer.bytes";
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), &format!("{KEY}=65536\n"));
    let mut client = node.client();
    for name in [KEY.to_owned(), format!("listener.name.plaintext.{KEY}")] {
        for broker in ["", "1"] {
            for (value, is_valid) in [("1048576", true), ("65535", false), ("1048577", false)] {
                let response = client.call(&requests::set_config(BROKER, broker, &name, value), 1);
                assert_eq!(
                    response.responses[0].error_code == 0,
                    is_valid,
                    "{name}={value}: {response:?}"
                );
            }
        }
    }
    assert!(!node.log().contains("isn't a known config"));
    node.stop();
}

#[test]
fn wrong_offset_deltas_are_rejected_and_missing_ones_are_assigned() {
    let with_deltas = |deltas: [u8; 3]| {
        let mut builder = BatchBuilder::new(BatchSpec::default());
        for _ in deltas {
            builder.push(Timestamp(1), None, None);
        }
        let mut bytes = builder.build();
        for (record, delta) in bytes[BATCH_OVERHEAD_BYTES..].chunks_mut(7).zip(deltas) {
            record[3] = delta << 1;
        }
        // Changing the header updates the checksum.
        let mut batch = BatchMut::parse(&mut bytes).unwrap().unwrap();
        batch.set_max_timestamp(TimestampType::CreateTime, Timestamp(2));
        bytes
    };
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "");
    let mut client = node.client();
    client.create_topic("t");
    for (deltas, expected) in [
        ([0, 1, 2], (ErrorCode::NONE, 0)),
        ([0, 0, 0], (ErrorCode::NONE, 3)),
        ([0, 2, 1], (ErrorCode::INVALID_RECORD, -1)),
        ([0, 1, 5], (ErrorCode::INVALID_RECORD, -1)),
    ] {
        assert_eq!(client.produce("t", &with_deltas(deltas)), Some(expected), "{deltas:?}");
    }
    node.stop();
}

#[test]
fn acl_hosts_match_by_address_and_listing_offsets_needs_no_cluster_action() {
    const TOPIC: i8 = 2;
    const CLUSTER: i8 = 4;
    const ALL: i8 = 2;
    const DENY: i8 = 2;
    let directory = tempfile::tempdir().unwrap();
    let properties = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      allow.everyone.if.no.acl.found=true\n";
    let node = Node::create(directory.path(), properties);
    let mut client = node.client();
    client.create_topic("t");
    client.produce("t", &batches::keyless(Timestamp::NONE, b"value"));
    let deny = |host| AclCreation {
        permission_type: DENY,
        ..requests::allow(TOPIC, "t", "User:*", host, ALL)
    };
    let acls = vec![
        requests::allow(CLUSTER, "kafka-cluster", "User:*", "127.0.0.1", ALL),
        requests::allow(TOPIC, "t", "User:*", "*", ALL),
        deny("127.0.0.2"),
        deny("::ffff:127.0.0.3"),
        deny("127.0.0.010"),
    ];
    let created = client.call(&requests::create_acls(acls), 3);
    assert!(
        created.results.iter().all(|result| result.error_code == 0),
        "{created:?}"
    );
    let list_offsets = |host: u8, replica_id| {
        let mut connection = WIRE.connect_from(Ipv4Addr::new(127, 0, 0, host), node.port).unwrap();
        let mut request = requests::list_offsets("t", 0, -1);
        request.replica_id = replica_id;
        ErrorCode(connection.call(6, &request).unwrap().topics[0].partitions[0].error_code)
    };
    wait_until(|| list_offsets(2, -1) == ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    for host in [3, 10] {
        assert_eq!(list_offsets(host, -1), ErrorCode::TOPIC_AUTHORIZATION_FAILED, "{host}");
    }
    for replica_id in [-1, 0, -2] {
        assert_eq!(list_offsets(8, replica_id), ErrorCode::NONE, "{replica_id}");
    }
    node.stop();
}
