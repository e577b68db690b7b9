//! Tests that incremental fetch sessions do not read idle partitions, and that every change still reaches the client.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::requests;
use klamm_client::Connection;
use klamm_io::time;
use klamm_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic, ReplicaState};
use klamm_protocol::messages::{FetchRequest, FetchResponse};
use klamm_records::Batches;
use klamm_types::{ErrorCode, PartitionId, Uuid};

use super::fetch::{fetch, id, partitions, produce, records, topic};
use super::follower_fetching::{OTHER, create_topic, register_other_broker};
use super::node::{CLIENT_PORT, Node, with_node};
use super::share_waiting::metric_value;

/// A client's side of a fetch session.
struct SessionClient {
    connection: Connection,
    request: FetchRequest,
}

impl SessionClient {
    /// Opens a session and fetches until the partitions without records are idle.
    async fn open(node: &Node, template: FetchRequest) -> Self {
        let request = FetchRequest {
            session_epoch: 0,
            max_wait_ms: 100,
            ..template
        };
        let connection = node.connect(CLIENT_PORT).await;
        let mut client = Self { connection, request };
        for _ in 0..3 {
            client.fetch().await;
        }
        client
    }

    /// Fetches once. For each partition that returned records, the next request uses an advanced fetch offset.
    async fn fetch(&mut self) -> FetchResponse {
        let response = self.connection.send(&self.request).await.unwrap();
        assert_eq!(response.error_code, 0);
        let advance = |fetched: &klamm_protocol::messages::fetch_response::FetchableTopicResponse| {
            let positions = fetched.partitions.iter().filter_map(|data| {
                let last = Batches::new(records(data)).map_while(Result::ok).last()?;
                Some((data.partition_index, last.last_offset().0 + 1))
            });
            topic(fetched.topic_id, positions)
        };
        self.request.topics = response.responses.iter().map(advance).collect();
        self.request.forgotten_topics_data.clear();
        self.request.session_id = response.session_id;
        self.request.session_epoch += 1;
        response
    }
}

fn from_start(topic_id: Uuid, count: i32) -> Vec<FetchTopic> {
    vec![topic(topic_id, (0..count).map(|partition| (partition, 0)))]
}

fn visits(node: &Node) -> i64 {
    metric_value(node, "klamm_fetch_partition_visits_total")
}

fn isr_size(node: &Node, name: &str) -> usize {
    let published = node.metadata.load();
    let registration = published.image.topics.partition(id(node, name), PartitionId(0));
    registration.unwrap().isr.len()
}

/// Opens a follower's session for the single partition of each topic.
async fn open_follower(node: &Node, broker_epoch: i64, names: &[&str]) -> SessionClient {
    let mut topics = Vec::new();
    for name in names {
        create_topic(node, name, [1, OTHER]).await;
        topics.extend(from_start(id(node, name), 1));
    }
    SessionClient::open(node, follower_request(broker_epoch, topics)).await
}

fn follower_request(broker_epoch: i64, topics: Vec<FetchTopic>) -> FetchRequest {
    FetchRequest {
        replica_state: ReplicaState {
            replica_id: OTHER,
            replica_epoch: broker_epoch,
            ..Default::default()
        },
        ..fetch(topics)
    }
}

async fn delete_records(node: &Node, partition_index: i32) {
    let request = requests::delete_records("t", partition_index, -1, 1000);
    assert_eq!(node.send(&request).await.topics[0].partitions[0].error_code, 0);
}

/// The fake broker sends no heartbeats, so its session must outlast the test.
const SHORT_LAG: &str = "replica.lag.time.max.ms=2000\nbroker.session.timeout.ms=600000\n";

#[test]
fn a_consumer_fetch_visits_no_idle_partition() {
    with_node("", |node| async move {
        node.create_topic("t", 200).await;
        produce(&node, "t", 199, 10).await;
        let mut consumer = SessionClient::open(&node, fetch(from_start(id(&node, "t"), 200))).await;
        let before = visits(&node);
        assert_eq!(partitions(&consumer.fetch().await).count(), 0);
        assert_eq!(visits(&node), before);

        consumer.request.max_wait_ms = 60_000;
        let append = async {
            time::sleep(Duration::from_secs(1)).await;
            produce(&node, "t", 70, 10).await;
        };
        let start = node.io().clock.monotonic();
        let (response, ()) = tokio::join!(consumer.fetch(), append);
        assert!(node.io().clock.monotonic().since(start) < Duration::from_secs(2));
        let served: Vec<i32> = partitions(&response).map(|data| data.partition_index).collect();
        assert_eq!((served, visits(&node) - before), (vec![70], 1));
    });
}

#[test]
fn a_waiting_fetch_without_a_session_visits_only_the_partition_that_changes() {
    with_node("", |node| async move {
        node.create_topic("t", 200).await;
        let request = FetchRequest {
            session_epoch: -1,
            max_wait_ms: 60_000,
            ..fetch(from_start(id(&node, "t"), 200))
        };
        let append = async {
            time::sleep(Duration::from_secs(1)).await;
            let before = visits(&node);
            produce(&node, "t", 70, 10).await;
            before
        };
        let start = node.io().clock.monotonic();
        let (response, before) = tokio::join!(node.send(&request), append);
        assert!(node.io().clock.monotonic().since(start) < Duration::from_secs(2));
        let served = partitions(&response).filter(|data| !records(data).is_empty());
        let served: Vec<i32> = served.map(|data| data.partition_index).collect();
        assert_eq!((served, visits(&node) - before), (vec![70], 1));
    });
}

/// The Java 3.x consumer drops a partition while it buffers that partition's records.
#[test]
fn a_fetch_returns_early_after_its_session_dropped_a_partition_with_records() {
    for (had_records, is_added_again, min_bytes, expected) in [
        (false, false, 1, 0..=0),
        (true, true, 1, 1..=1),
        (true, false, 1, 2..=25),
        (true, false, 1000, 0..=0),
    ] {
        with_node("", |node| async move {
            node.create_topic("t", 2).await;
            let topic_id = id(&node, "t");
            let mut consumer = SessionClient::open(&node, fetch(from_start(topic_id, 2))).await;
            if had_records {
                produce(&node, "t", 0, 10).await;
                consumer.fetch().await;
            }
            let position = std::mem::take(&mut consumer.request.topics);
            consumer.request.max_wait_ms = 500;
            consumer.request.min_bytes = min_bytes;
            consumer.request.forgotten_topics_data = vec![ForgottenTopic {
                topic_id,
                partitions: vec![0],
                ..Default::default()
            }];
            let mut early_count = 0;
            for number in 0..30 {
                if number == 1 && is_added_again {
                    consumer.request.topics.clone_from(&position);
                }
                let start = node.io().clock.monotonic();
                consumer.fetch().await;
                early_count += usize::from(node.io().clock.monotonic().since(start) < Duration::from_millis(500));
            }
            assert!(expected.contains(&early_count), "{expected:?}: {early_count}");
        });
    }
}

#[test]
fn an_idle_follower_is_not_visited_and_stays_in_the_isr() {
    with_node(SHORT_LAG, |node| async move {
        let broker = register_other_broker(&node).await;
        let mut follower = open_follower(&node, broker.epoch, &["a", "b"]).await;
        let before = visits(&node);
        for _ in 0..100 {
            follower.fetch().await;
        }
        assert_eq!(visits(&node), before);
        // The partition was last read ten seconds ago, but the follower's lag is measured from the session's last request.
        produce(&node, "a", 0, 10).await;
        time::sleep(Duration::from_millis(1500)).await;
        assert_eq!(isr_size(&node, "a"), 2);
        time::sleep(Duration::from_secs(3)).await;
        assert_eq!((isr_size(&node, "a"), isr_size(&node, "b")), (1, 2));
    });
}

#[test]
fn a_follower_leaves_the_isr_of_a_partition_that_its_live_session_dropped() {
    with_node(SHORT_LAG, |node| async move {
        let broker = register_other_broker(&node).await;
        let mut follower = open_follower(&node, broker.epoch, &["a", "b"]).await;
        follower.request.forgotten_topics_data = vec![ForgottenTopic {
            topic_id: id(&node, "a"),
            partitions: vec![0],
            ..Default::default()
        }];
        follower.fetch().await;
        for name in ["a", "b"] {
            produce(&node, name, 0, 10).await;
        }
        for _ in 0..50 {
            follower.fetch().await;
        }
        assert_eq!((isr_size(&node, "a"), isr_size(&node, "b")), (1, 2));
    });
}

#[test]
fn a_session_corrects_the_position_that_a_delayed_fetch_recorded() {
    with_node(SHORT_LAG, |node| async move {
        let broker = register_other_broker(&node).await;
        let mut follower = open_follower(&node, broker.epoch, &["a"]).await;
        produce(&node, "a", 0, 10).await;
        for _ in 0..4 {
            follower.fetch().await;
        }
        node.send(&follower_request(broker.epoch, from_start(id(&node, "a"), 1)))
            .await;
        for _ in 0..50 {
            follower.fetch().await;
        }
        assert_eq!(isr_size(&node, "a"), 2);
    });
}

#[test]
fn retention_reports_the_new_log_start_offset_of_an_idle_partition() {
    let properties =
        "log.retention.ms=5000\nlog.retention.check.interval.ms=1000\nlog.message.timestamp.type=LogAppendTime\n";
    with_node(properties, |node| async move {
        node.create_topic("t", 1).await;
        produce(&node, "t", 0, 10).await;
        let mut consumer = SessionClient::open(&node, fetch(from_start(id(&node, "t"), 1))).await;
        time::sleep(Duration::from_secs(10)).await;
        let response = consumer.fetch().await;
        let starts: Vec<i64> = partitions(&response).map(|data| data.log_start_offset).collect();
        assert_eq!(starts, [1]);
    });
}

#[test]
fn a_new_acl_denies_an_idle_partition() {
    let properties = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      allow.everyone.if.no.acl.found=true\n";
    with_node(properties, |node| async move {
        node.create_topic("t", 1).await;
        let mut consumer = SessionClient::open(&node, fetch(from_start(id(&node, "t"), 1))).await;
        let allow_only_alice = requests::allow(2, "t", "User:alice", "*", 2);
        let request = requests::create_acls(vec![allow_only_alice]);
        node.send(&request).await;
        node.wait_until(|image| image.acls.len() == 1).await;
        let response = consumer.fetch().await;
        let errors: Vec<_> = partitions(&response).map(|data| ErrorCode(data.error_code)).collect();
        assert_eq!(errors, [ErrorCode::TOPIC_AUTHORIZATION_FAILED]);
    });
}

/// Each response has space for only one batch, so each response omits most of the partitions that have records.
#[test]
fn a_session_learns_every_change_under_random_appends() {
    with_node("", |node| async move {
        const PARTITIONS: i32 = 12;
        node.create_topic("t", PARTITIONS).await;
        let template = FetchRequest {
            max_bytes: 1,
            ..fetch(from_start(id(&node, "t"), PARTITIONS))
        };
        let mut consumer = SessionClient::open(&node, template).await;
        let random = node.io().random;
        let mut appended = BTreeMap::new();
        let mut received = BTreeMap::new();
        for _ in 0..100 {
            let append = async {
                for _ in 0..random.below(5) {
                    time::sleep(Duration::from_millis(random.below(3) * random.below(60))).await;
                    let partition = random.below(PARTITIONS as u64) as i32;
                    produce(&node, "t", partition, 10).await;
                    *appended.entry(partition).or_insert(0) += 1;
                }
            };
            let consume = async {
                for _ in 0..10 {
                    for data in partitions(&consumer.fetch().await).filter(|data| !records(data).is_empty()) {
                        *received.entry(data.partition_index).or_insert(0) += 1;
                    }
                }
            };
            tokio::join!(append, consume);
        }
        consumer.fetch().await;
        assert_eq!(received, appended);

        let (&partition, &end) = appended.first_key_value().unwrap();
        delete_records(&node, partition).await;
        let response = consumer.fetch().await;
        let starts = partitions(&response).map(|data| (data.partition_index, data.log_start_offset));
        assert_eq!(starts.collect::<Vec<_>>(), [(partition, end)]);
    });
}
