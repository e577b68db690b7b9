//! Tests that a connection stores at most one Produce request that has no response, so that a retry meets what it would on Kafka.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::{Part, Stream, time};
use klamm_protocol::frame;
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

/// Returns a request with the batch number `id` of an idempotent producer.
fn idempotent(id: i32) -> Vec<u8> {
    let mut batch = BatchBuilder::new(batches::idempotent(7, 0, id));
    batch.push(Timestamp(1_700_000_000_000), None, Some(b"v"));
    let partitions = vec![requests::produce_partition(0, batch.build())];
    let request = requests::produce_to_partitions("t", partitions, -1, 1000);
    frame::request(&request, VERSION, id, None).unwrap()
}

fn plain(id: i32) -> Vec<u8> {
    produce(id, -1, &[(0, "v")])
}

/// Checks that each of five requests is appended only after the previous one has its response.
fn check_one_at_a_time(sent: Vec<Vec<u8>>) {
    after_sending(sent, async |mut leader| {
        for id in 0..5_i32 {
            assert_eq!(leader.fetch_at(id.into()).await, 1);
            assert_eq!(leader.responses().await, [0; 0]);
            leader.fetch_at(i64::from(id) + 1).await;
            assert_eq!(leader.responses().await, [id]);
        }
    });
}

/// A new leader that had all five batches would accept five more, and Kafka would then reject the retry of the first.
#[test]
fn an_idempotent_request_is_committed_before_the_next_is_appended() {
    check_one_at_a_time((0..5).map(idempotent).collect());
}

/// A leader change makes the producer send every unacknowledged request again.
#[test]
fn requests_that_arrive_together_are_appended_one_at_a_time() {
    for request in [plain, idempotent] {
        check_one_at_a_time(vec![(0..5).flat_map(request).collect()]);
    }
}

#[test]
fn an_invalid_request_closes_the_connection_only_after_the_earlier_responses() {
    for invalid in [vec![0xff; 4], vec![0, 0, 0, 4, 0, 0, 0, 9], produce(1, 0, &[(7, "v")])] {
        after_sending(vec![idempotent(0), invalid], async |mut leader| {
            leader.fetch_at(1).await;
            assert_eq!(leader.responses().await, [0]);
            assert_eq!(reply(&mut leader.stream).await, None);
        });
    }
}

#[test]
fn each_request_times_out_with_its_own_offset() {
    after_sending((0..3).map(idempotent).collect(), async |mut leader| {
        for id in 0..3 {
            let response = parse_response(&reply(&mut leader.stream).await.unwrap());
            assert_eq!(response, (id, vec![(ErrorCode::REQUEST_TIMED_OUT, id.into())]));
        }
    });
}
