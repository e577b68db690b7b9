//! Tests the Produce requests that a connection appends while earlier ones wait for replication.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::{Part, Stream, time};
use klamm_protocol::frame;
use klamm_protocol::messages::MetadataRequest;
use klamm_protocol::messages::fetch_request::{FetchRequest, ReplicaState};
use klamm_records::{BatchBuilder, Batches};
use klamm_types::{ErrorCode, Timestamp};

use super::fetch::{fetch, id, partitions, records, topic};
use super::follower_fetching::{OTHER, OtherBroker, create_topic, register_other_broker};
use super::node::{Node, with_node};
use super::produce::{VERSION, connect, parse_response, produce, reply};

const STEP: Duration = Duration::from_millis(10);

/// A leader whose follower fetches only on request, and a producer's connection.
struct Leader {
    node: Node,
    follower: OtherBroker,
    stream: Stream,
}

/// Sends the requests one by one, and then runs `test`.
fn after_sending(requests: Vec<Vec<u8>>, test: impl AsyncFnOnce(Leader)) {
    with_node("", |node| async move {
        let follower = register_other_broker(&node).await;
        create_topic(&node, "t", [1, OTHER]).await;
        let mut stream = connect(&node).await;
        for request in requests {
            stream.send(&[Part::Bytes(&request)]).await.unwrap();
            time::sleep(STEP).await;
        }
        test(Leader { node, follower, stream }).await;
    });
}

impl Leader {
    /// Fetches as the follower, and returns the number of batches from `offset` on.
    async fn fetch_at(&self, offset: i64) -> usize {
        let replica_state = ReplicaState {
            replica_id: OTHER,
            replica_epoch: self.follower.epoch,
            ..Default::default()
        };
        let request = FetchRequest {
            max_wait_ms: 0,
            replica_state,
            ..fetch(vec![topic(id(&self.node, "t"), [(0, offset)])])
        };
        let response = self.node.send(&request).await;
        partitions(&response)
            .map(|data| Batches::new(records(data)).count())
            .sum()
    }

    /// Returns the correlation IDs of the responses that arrive promptly.
    async fn responses(&mut self) -> Vec<i32> {
        let mut ids = Vec::new();
        while let Ok(Some(response)) = time::timeout(2 * STEP, reply(&mut self.stream)).await {
            ids.push(i32::from_be_bytes(*response.first_chunk().unwrap()));
        }
        ids
    }
}

fn write(id: i32) -> Vec<u8> {
    write_value(id, -1, "v")
}

/// Returns a request with the first batch of the idempotent producer `id`.
fn write_value(id: i32, acks: i16, value: &str) -> Vec<u8> {
    let mut batch = BatchBuilder::new(batches::idempotent(id.into(), 0, 0));
    batch.push(Timestamp(1_700_000_000_000), None, Some(value.as_bytes()));
    let partitions = vec![requests::produce_partition(0, batch.build())];
    let request = requests::produce_to_partitions("t", partitions, acks, 1000);
    frame::request(&request, VERSION, id, None).unwrap()
}

#[test]
fn a_request_without_idempotence_is_committed_before_the_next_is_appended() {
    let requests = (0..2).map(|id| produce(id, -1, &[(0, "v")]));
    after_sending(requests.collect(), async |mut leader| {
        for id in 0..2_i32 {
            assert_eq!(leader.fetch_at(id.into()).await, 1);
            leader.fetch_at(i64::from(id) + 1).await;
            assert_eq!(leader.responses().await, [id]);
        }
    });
}

#[test]
fn later_requests_are_appended_but_each_is_acknowledged_only_after_its_commit() {
    after_sending((0..3).map(write).collect(), async |mut leader| {
        assert_eq!(leader.fetch_at(0).await, 3);
        for (offset, expected) in [(0, &[][..]), (2, &[0, 1]), (3, &[2])] {
            leader.fetch_at(offset).await;
            assert_eq!(leader.responses().await, expected);
        }
    });
}

#[test]
fn a_connection_stops_reading_at_the_limits() {
    let large = "v".repeat(100_000);
    for (value, sent, appended) in [("v", 20, 16), (large.as_str(), 4, 3)] {
        let requests = (0..sent).map(|id| write_value(id, -1, value));
        after_sending(requests.collect(), async |mut leader| {
            assert_eq!(leader.fetch_at(0).await, appended);
            leader.fetch_at(appended as i64).await;
            leader.fetch_at(sent.into()).await;
            assert_eq!(leader.responses().await, Vec::from_iter(0..sent));
        });
    }
}

#[test]
fn any_other_response_waits_for_the_earlier_ones_and_stops_the_reading() {
    let metadata = frame::request(&MetadataRequest::default(), 12, 1, None).unwrap();
    for (second, appended) in [
        (metadata, 1),
        (write_value(1, 1, "v"), 2),
        (produce(1, -1, &[(0, "corrupt")]), 1),
    ] {
        after_sending(vec![write(0), second, write(2)], async |mut leader| {
            assert_eq!(leader.fetch_at(0).await, appended);
            assert_eq!(leader.responses().await, [0; 0]);
            leader.fetch_at(1).await;
            assert_eq!(leader.responses().await, [0, 1]);
            leader.fetch_at(appended as i64 + 1).await;
            assert_eq!(leader.responses().await, [2]);
        });
    }
}

#[test]
fn an_invalid_request_closes_the_connection_only_after_the_earlier_responses() {
    for invalid in [vec![0xff; 4], vec![0, 0, 0, 4, 0, 0, 0, 9], produce(2, 0, &[(7, "v")])] {
        after_sending(vec![write(0), write(1), invalid], async |mut leader| {
            leader.fetch_at(2).await;
            assert_eq!(leader.responses().await, [0, 1]);
            assert_eq!(reply(&mut leader.stream).await, None);
        });
    }
}

#[test]
fn each_request_times_out_with_its_own_offset() {
    after_sending((0..3).map(write).collect(), async |mut leader| {
        for id in 0..3 {
            let response = parse_response(&reply(&mut leader.stream).await.unwrap());
            assert_eq!(response, (id, vec![(ErrorCode::REQUEST_TIMED_OUT, id.into())]));
        }
    });
}
