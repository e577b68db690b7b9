//! Tests that each Produce request gets its own response in request order, and how requests wait for a disk.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::sim::{Fault, FaultKind};
use klamm_io::{Part, Stream, time};
use klamm_metadata::{MetadataDelta, MetadataImage};
use klamm_protocol::header::decode_response_header;
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_protocol::messages::{ListGroupsRequest, MetadataRequest, ProduceResponse};
use klamm_protocol::{ApiKey, Decoder, Message, MetadataRecord, frame};
use klamm_types::{ErrorCode, Offset, Timestamp, Uuid};
use tokio::io::AsyncReadExt;

use super::node::{CLIENT_PORT, Node, with_node};

pub(crate) const VERSION: i16 = 9;
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn produce(id: i32, acks: i16, partitions: &[(i32, &str)]) -> Vec<u8> {
    produce_within(TIMEOUT.as_millis() as i32, id, acks, partitions)
}

fn produce_within(timeout_ms: i32, id: i32, acks: i16, partitions: &[(i32, &str)]) -> Vec<u8> {
    let partition_data = partitions.iter().map(|(index, value)| {
        let mut batch = batches::keyless(Timestamp(1_700_000_000_000), value.as_bytes());
        if *value == "corrupt" {
            let last = batch.len() - 1;
            batch[last] ^= 1;
        }
        requests::produce_partition(*index, batch)
    });
    let request = requests::produce_to_partitions("t", partition_data.collect(), acks, timeout_ms);
    frame::request(&request, VERSION, id, None).unwrap()
}

pub(crate) async fn connect(node: &Node) -> Stream {
    let io = node.io();
    let address = io.net.resolve("node", CLIENT_PORT).await.unwrap()[0];
    io.net.connect(address, &Default::default()).await.unwrap()
}

/// Reads the next response without its size prefix. Returns `None` once the connection is closed.
pub(crate) async fn reply(stream: &mut Stream) -> Option<Vec<u8>> {
    let length = stream.read_u32().await.ok()?;
    let mut reply = vec![0; length as usize];
    stream.read_exact(&mut reply).await.ok()?;
    Some(reply)
}

/// Returns the correlation ID of a response, and the error and base offset of each partition.
pub(crate) fn parse_response(reply: &[u8]) -> (i32, Vec<(ErrorCode, i64)>) {
    let mut d = Decoder::new(reply);
    let header = decode_response_header(&mut d, ApiKey::Produce, VERSION).unwrap();
    let response = ProduceResponse::decode(&mut d, VERSION).unwrap();
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let results = partitions.map(|partition| (ErrorCode(partition.error_code), partition.base_offset));
    (header.correlation_id, results.collect())
}

#[test]
fn requests_wait_for_a_hung_disk_beyond_their_timeout() {
    with_node("", |node| async move {
        node.create_topic("t", 2).await;
        let mut stream = connect(&node).await;
        node.disk().inject(Fault::on_every_change(FaultKind::Hang));
        for (id, acks) in [(1, 0), (2, 1), (3, -1)] {
            let request = produce(id, acks, &[(0, "a"), (1, "b")]);
            stream.send(&[Part::Bytes(&request)]).await.unwrap();
            assert!(time::timeout(5 * TIMEOUT, reply(&mut stream)).await.is_err());
        }
        let metadata = node.send(&MetadataRequest::default()).await;
        assert_eq!(metadata.brokers.len(), 1);
        node.disk().clear_faults();
        for (id, offset) in [(2, 1), (3, 2)] {
            let response = parse_response(&reply(&mut stream).await.unwrap());
            assert_eq!(response, (id, vec![(ErrorCode::NONE, offset); 2]));
        }
    });
}

#[test]
fn a_write_that_waits_for_a_hung_disk_is_dropped_once_its_client_has_left() {
    // The client closes its connection after sending these requests.
    for case @ (acks, in_flight, hang_ms, stored) in
        [(-1, 1, 5000, 0), (1, 5, 5000, 0), (0, 5, 5000, 5), (1, 1, 300, 1)]
    {
        with_node("", |node| async move {
            node.create_topic("t", 1).await;
            node.disk().inject(Fault::on_every_change(FaultKind::Hang));
            let mut stream = connect(&node).await;
            for id in 0..in_flight {
                let request = produce(id, acks, &[(0, "a")]);
                stream.send(&[Part::Bytes(&request)]).await.unwrap();
                time::sleep(Duration::from_millis(10)).await;
            }
            drop(stream);
            time::sleep(Duration::from_millis(hang_ms)).await;
            node.disk().clear_faults();
            time::sleep(5 * TIMEOUT).await;
            let end = node.replicas.partitions()[0].log_end_offset();
            assert_eq!(end, Some(Offset(stored)), "{case:?}");
        });
    }
}

#[test]
fn each_request_gets_its_own_response_in_order() {
    with_node("", |node| async move {
        node.create_topic("t", 2).await;
        let mut stream = connect(&node).await;
        let metadata = frame::request(&MetadataRequest::default(), 1, 4, None).unwrap();
        let sent = [
            produce(1, -1, &[(0, "a"), (1, "b")]),
            produce(2, 1, &[(0, "corrupt"), (1, "c")]),
            produce(3, -1, &[(1, "d"), (7, "nowhere"), (0, "e")]),
            metadata,
            produce(5, 0, &[(0, "f")]),
            produce(6, -1, &[(0, "g")]),
        ];
        stream.send(&[Part::Bytes(&sent.concat())]).await.unwrap();
        let none = ErrorCode::NONE;
        let mut check = async |expected: (i32, Vec<(ErrorCode, i64)>)| {
            assert_eq!(parse_response(&reply(&mut stream).await.unwrap()), expected);
        };
        check((1, vec![(none, 0), (none, 0)])).await;
        check((2, vec![(ErrorCode::CORRUPT_MESSAGE, -1), (none, 1)])).await;
        let unknown = (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1);
        check((3, vec![(none, 2), unknown, (none, 1)])).await;
        assert_eq!(reply(&mut stream).await.unwrap()[..4], 4_i32.to_be_bytes());
        assert_eq!(parse_response(&reply(&mut stream).await.unwrap()), (6, vec![(none, 3)]));
    });
}

#[test]
fn a_bad_request_closes_the_connection_after_the_earlier_responses() {
    let truncated = || {
        let mut bad = produce(9, 1, &[(0, "x")]);
        let length = bad.len() as i32 - 24;
        bad.truncate(bad.len() - 20);
        bad[..4].copy_from_slice(&length.to_be_bytes());
        bad
    };
    let not_offered = || {
        frame::request(&ListGroupsRequest::default(), 0, 9, None).map(|mut bad| {
            bad[4..8].copy_from_slice(&[0, 0, 0, 99]);
            bad
        })
    };
    for bad in [truncated(), not_offered().unwrap(), produce(9, 0, &[(0, "corrupt")])] {
        with_node("", |node| async move {
            node.create_topic("t", 1).await;
            let mut stream = connect(&node).await;
            let sent = [
                produce(1, 1, &[(0, "a")]),
                produce(2, -1, &[(0, "b")]),
                bad,
                produce(3, 1, &[(0, "c")]),
            ];
            stream.send(&[Part::Bytes(&sent.concat())]).await.unwrap();
            for (id, offset) in [(1, 0), (2, 1)] {
                let response = parse_response(&reply(&mut stream).await.unwrap());
                assert_eq!(response, (id, vec![(ErrorCode::NONE, offset)]));
            }
            assert_eq!(reply(&mut stream).await, None);
        });
    }
}

#[test]
fn the_timeout_does_not_apply_to_the_leaders_flush() {
    with_node("log.flush.interval.messages=1\n", |node| async move {
        node.create_topic("t", 1).await;
        let mut stream = connect(&node).await;
        for id in 0..3 {
            let sent = produce_within(0, id, 1, &[(0, "a")]);
            stream.send(&[Part::Bytes(&sent)]).await.unwrap();
            let expected = (id, vec![(ErrorCode::NONE, i64::from(id))]);
            assert_eq!(parse_response(&reply(&mut stream).await.unwrap()), expected);
        }
    });
}

#[test]
fn records_for_a_leader_that_is_not_ready_yet_are_not_lost() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        let published = node.metadata.load();
        let follow = |before: &MetadataImage, after: &MetadataImage, last_offset| {
            let change = MetadataDelta::from_snapshot(before.clone(), after.clone());
            node.replicas.apply_metadata(&change, after);
            node.replicas.readiness().set_applied_offset(last_offset);
        };
        let empty = MetadataImage::default();
        follow(&published.image, &empty, Offset(0));
        let mut stream = connect(&node).await;
        let sent = [produce(1, 0, &[(0, "a")]), produce(2, 1, &[(0, "b")])];
        stream.send(&[Part::Bytes(&sent.concat())]).await.unwrap();
        // Apply the metadata here before the node applies it. The node does so when the next metadata record arrives, which
        // is half a second after the previous record.
        time::sleep(Duration::from_millis(100)).await;
        follow(&empty, &published.image, published.last_offset);
        assert_eq!(
            parse_response(&reply(&mut stream).await.unwrap()),
            (2, vec![(ErrorCode::NONE, 1)])
        );
    });
}

/// Changes the ISRs of the topic on the broker without involving the controller. While the ISR includes another replica, the broker
/// cannot commit records by itself. `changes` is the number of calls so far, including this call.
pub(crate) fn set_in_sync(node: &Node, changes: usize, in_sync: &[i32]) {
    let image = node.metadata.load().image.clone();
    let mut delta = MetadataDelta::new(image.clone());
    let topic = image.topics.get_by_name("t").unwrap();
    for index in topic.partitions.keys() {
        let change = PartitionChangeRecord {
            topic_id: topic.id,
            partition_id: index.0,
            isr: Some(in_sync.to_vec()),
            replicas: Some(vec![1, 2]),
            directories: Some(vec![Uuid::UNASSIGNED_DIRECTORY; 2]),
            ..Default::default()
        };
        for _ in 0..changes {
            delta.replay(&MetadataRecord::PartitionChange(change.clone())).unwrap();
        }
    }
    node.replicas.apply_metadata(&delta, delta.image());
}

#[test]
fn a_bad_request_closes_the_connection_after_deferred_responses() {
    let mut not_offered = produce(9, 1, &[(0, "x")]);
    not_offered[6..8].copy_from_slice(&99_i16.to_be_bytes());
    let mut malformed = produce(9, 1, &[(0, "x")]);
    // Make the topic name's length prefix exceed the size of the request.
    malformed[23] = 0x7f;
    for bad in [not_offered, malformed] {
        with_node("", |node| async move {
            node.create_topic("t", 1).await;
            set_in_sync(&node, 1, &[1, 2]);
            let mut stream = connect(&node).await;
            let sent = [produce(1, -1, &[(0, "a")]), produce(2, 1, &[(0, "b")]), bad];
            stream.send(&[Part::Bytes(&sent.concat())]).await.unwrap();
            let commit = async {
                time::sleep(Duration::from_millis(500)).await;
                set_in_sync(&node, 2, &[1]);
            };
            let (first, ()) = tokio::join!(reply(&mut stream), commit);
            assert_eq!(parse_response(&first.unwrap()), (1, vec![(ErrorCode::NONE, 0)]));
            let second = reply(&mut stream).await.unwrap();
            assert_eq!(parse_response(&second), (2, vec![(ErrorCode::NONE, 1)]));
            assert_eq!(time::timeout(TIMEOUT / 2, reply(&mut stream)).await, Ok(None));
        });
    }
}

#[test]
fn pipelined_requests_keep_their_order_when_a_roll_needs_a_sync() {
    // The indexes are so small that every few batches start a new segment.
    let properties = "log.flush.interval.messages=1\nlog.index.size.max.bytes=36\nlog.index.interval.bytes=1\n";
    with_node(properties, |node| async move {
        node.create_topic("t", 2).await;
        let mut stream = connect(&node).await;
        for ids in [0..1, 1..2, 2..12, 12..13, 13..30] {
            let request = |id: i32| produce(id, if id % 3 == 0 { 1 } else { -1 }, &[(0, "a"), (1, "b")]);
            let sent: Vec<u8> = ids.clone().flat_map(request).collect();
            stream.send(&[Part::Bytes(&sent)]).await.unwrap();
            for id in ids {
                let response = parse_response(&reply(&mut stream).await.unwrap());
                assert_eq!(response, (id, vec![(ErrorCode::NONE, i64::from(id)); 2]));
            }
        }
        let dir = node.replicas.directories()[0].log_dir().path().join("t-0");
        let files = node.io().disk.list(&dir).unwrap();
        assert!(files.iter().filter(|file| file.name.ends_with(".log")).count() > 3);
    });
}
