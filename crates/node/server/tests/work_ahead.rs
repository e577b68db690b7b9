//! Tests which Produce requests a connection stores while the commit of an earlier one waits for a follower.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::{Part, Stream, time};
use klamm_metadata::incarnation_id;
use klamm_protocol::frame;
use klamm_protocol::messages::MetadataRequest;
use klamm_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature};
use klamm_records::BatchBuilder;
use klamm_types::{ErrorCode, NodeId, Timestamp, Uuid};

use super::node::{CLUSTER_ID, Node, with_node};
use super::produce::{VERSION, connect, parse_response, reply, set_in_sync};
use super::quotas::set_quota;

/// Builds a request for each word: a partition's number follows `i` for an idempotent batch, `p` for a plain one, and `x` for a
/// corrupt one. `m` is a Metadata request, and `-` names the topic without a partition.
fn encode(words: &str) -> Vec<u8> {
    let mut sequences = [0; 3];
    let requests = words.split(' ').zip(0..).map(|(word, id)| {
        if word == "m" {
            return frame::request(&MetadataRequest::default(), 1, id, None).unwrap();
        }
        let partitions = word.as_bytes().as_chunks::<2>().0.iter().map(|name| {
            let index = usize::from(name[1] - b'0');
            let mut batch = batches::keyless(Timestamp(1_700_000_000_000), b"value");
            if name[0] == b'i' {
                let mut builder = BatchBuilder::new(batches::idempotent(7, 0, sequences[index]));
                builder.push(Timestamp(1_700_000_000_000), None, Some(b"value"));
                sequences[index] += 1;
                batch = builder.build();
            }
            *batch.last_mut().unwrap() ^= u8::from(name[0] == b'x');
            requests::produce_partition(index as i32, batch)
        });
        let request = requests::produce_to_partitions("t", partitions.collect(), -1, 30_000);
        frame::request(&request, VERSION, id, None).unwrap()
    });
    requests.flatten().collect()
}

fn stored_count(node: &Node) -> i64 {
    let partitions = node.replicas.partitions().into_iter();
    partitions.map(|partition| partition.log_end_offset().unwrap().0).sum()
}

/// Sends the requests while no record can be committed. Returns the number of batches that are stored before the first response.
async fn send(node: &Node, stream: &mut Stream, words: &str) -> i64 {
    set_in_sync(node, 1, &[1, 2]);
    stream.send(&[Part::Bytes(&encode(words))]).await.unwrap();
    assert!(time::timeout(Duration::from_millis(50), reply(stream)).await.is_err());
    let count = stored_count(node);
    set_in_sync(node, 2, &[1]);
    for (word, id) in words.split(' ').zip(0_i32..) {
        let response = reply(stream).await.unwrap();
        assert_eq!(response[..4], id.to_be_bytes());
        if word != "m" {
            let failures = parse_response(&response)
                .1
                .into_iter()
                .filter(|(code, _)| *code != ErrorCode::NONE);
            assert_eq!(failures.count(), word.matches('x').count(), "{word}");
        }
    }
    count
}

#[test]
fn a_connection_works_ahead_only_under_the_rule() {
    let many = vec!["i0"; 200].join(" ");
    for (words, stored_ahead) in [
        ("i0 i0 i0 i0 i0 i0", 6),
        ("p0 p1 p2", 3),
        ("i0 p1 i0 i2", 4),
        ("p0 p1 p0 p2", 2),
        ("p0 i0", 1),
        ("i0 p0", 1),
        ("i0p1 i0p1", 2),
        ("i0x1 i0", 1),
        ("i0 x1 i0", 1),
        ("i0 i0 m i0", 2),
        ("i0 - i0", 1),
        (&many, 128),
    ] {
        with_node("", |node| async move {
            node.create_topic("t", 3).await;
            let mut stream = connect(&node).await;
            assert_eq!(send(&node, &mut stream, words).await, stored_ahead, "{words}");
            assert_eq!(stored_count(&node), words.matches(['i', 'p']).count() as i64, "{words}");
        });
    }
}

#[test]
fn a_connection_does_not_work_ahead_after_a_throttled_response() {
    with_node("", |node| async move {
        node.create_topic("t", 3).await;
        set_quota(&node, ("client-id", None), "producer_byte_rate", 10.0).await;
        let mut stream = connect(&node).await;
        stream.send(&[Part::Bytes(&encode("p1p2"))]).await.unwrap();
        reply(&mut stream).await.unwrap();
        // Like the request quota, the new limit throttles no request before it is stored.
        set_quota(&node, ("client-id", None), "producer_byte_rate", 1e9).await;
        time::sleep(Duration::from_secs(60)).await;
        assert_eq!(send(&node, &mut stream, "i0 i0 i0").await, 2 + 1);
    });
}

/// The other replica is fenced and outside the ISR, but may return and become the leader.
#[test]
fn a_connection_does_not_work_ahead_if_a_replica_may_run_kafka() {
    let random = Uuid::from_random_bytes([7; 16]).unwrap();
    for (incarnation_id, stored_ahead) in [(random, 1), (incarnation_id(random, ""), 3)] {
        with_node("", |node| async move {
            let own = node.metadata.load().image.cluster.broker(NodeId(1)).unwrap().clone();
            let features = own.features.iter().map(|(name, range)| Feature {
                name: name.to_string(),
                min_supported_version: range.min,
                max_supported_version: range.max,
                ..Default::default()
            });
            let registration = BrokerRegistrationRequest {
                broker_id: 2,
                cluster_id: CLUSTER_ID.to_owned(),
                incarnation_id,
                features: features.collect(),
                log_dirs: vec![random],
                ..Default::default()
            };
            assert_eq!(node.send_to_controller(&registration).await.error_code, 0);
            let topic = requests::assigned_topic("t", &[(0, &[1, 2][..])]);
            node.send(&requests::create_topic(topic, 1000)).await;
            node.wait_until(|image| image.topics.id("t").is_some()).await;
            let mut stream = connect(&node).await;
            assert_eq!(send(&node, &mut stream, "i0 i0 i0").await, stored_ahead);
        });
    }
}
