//! Tests that quotas limit the throughput of a client that sends at full speed, without affecting other clients.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::{Io, TaskKind, time};
use klamm_protocol::Records;
use klamm_protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use klamm_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest};
use klamm_types::{ErrorCode, Timestamp, Uuid};

use super::node::{CLIENT_PORT, Node, with_node};

const PROMPTLY: Duration = Duration::from_millis(50);
const HALF_A_MINUTE: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND: f64 = 100_000.0;

pub(crate) async fn connect(node: &Node, client_id: &str) -> Connection {
    let config = ConnectionConfig {
        client_id: client_id.to_owned(),
        ..Default::default()
    };
    Connection::open(&node.io(), "node", CLIENT_PORT, config).await.unwrap()
}

pub(crate) async fn set_quota(node: &Node, entity: (&str, Option<&str>), key: &str, value: f64) {
    let entry = EntryData {
        entity: vec![EntityData {
            entity_type: entity.0.to_owned(),
            entity_name: entity.1.map(str::to_owned),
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
    let response = node.send(&request).await;
    assert_eq!(response.entries[0].error_code, 0, "{response:?}");
    let is_set = |quotas: &klamm_metadata::ClientQuotas| quotas.values().any(|quotas| quotas.contains_key(key));
    node.wait_until(|image| is_set(&image.client_quotas)).await;
}

fn topic_id(node: &Node) -> Uuid {
    node.metadata.load().image.topics.id("t").unwrap()
}

/// Builds a Produce request with one record of `size` bytes.
fn produce(topic_id: Uuid, size: usize) -> ProduceRequest {
    // The timestamp is the start of the simulation, so that retention keeps the record.
    let batch = batches::keyless(Timestamp(1_735_689_600_000), &vec![b'x'; size]);
    requests::produce(("t", topic_id), 0, batch, 1, 1000)
}

fn fetch(topic_id: Uuid, offset: i64) -> FetchRequest {
    FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: i32::MAX,
        ..requests::fetch(("t", topic_id), 0, offset, i32::MAX)
    }
}

async fn time_of(io: &Io, action: impl Future) -> Duration {
    let started_at = io.clock.monotonic();
    action.await;
    io.clock.monotonic().since(started_at)
}

fn check_share(bytes: usize, case: &str) {
    let share = bytes as f64 / BYTES_PER_SECOND / HALF_A_MINUTE.as_secs_f64();
    assert!((0.95..1.05).contains(&share), "{case}: {share}");
}

#[test]
fn a_producer_is_throttled_to_its_quota_without_delaying_others() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        set_quota(
            &node,
            ("client-id", Some("limited")),
            "producer_byte_rate",
            BYTES_PER_SECOND,
        )
        .await;
        let io = node.io();
        let request = produce(topic_id(&node), 8000);
        let limited = connect(&node, "limited").await;
        let free = connect(&node, "free").await;
        let started_at = io.clock.monotonic();
        let mut bytes = 0;
        let mut throttle_ms = 0;
        while io.clock.monotonic().since(started_at) < HALF_A_MINUTE {
            let response = limited.send(&request).await.unwrap();
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
            bytes += 8000;
            throttle_ms += response.throttle_time_ms;
            assert!(time_of(&io, free.send(&request)).await < PROMPTLY);
        }
        check_share(bytes, "produced");
        // The client is throttled for the whole test, except during its initial burst.
        assert!((19_000..31_000).contains(&throttle_ms), "{throttle_ms}");
    });
}

#[test]
fn the_request_header_counts_against_the_producer_quota() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        set_quota(&node, ("client-id", None), "producer_byte_rate", 1.0).await;
        let request = produce(topic_id(&node), 1);
        let short = connect(&node, "a").await.send(&request).await.unwrap();
        let long = connect(&node, "abcd").await.send(&request).await.unwrap();
        assert_eq!(long.throttle_time_ms - short.throttle_time_ms, 3000);
    });
}

#[test]
fn a_disconnect_is_detected_while_the_connection_is_muted() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        set_quota(&node, ("client-id", Some("limited")), "producer_byte_rate", 10.0).await;
        let io = node.io();
        let limited = connect(&node, "limited").await;
        let response = limited.send(&produce(topic_id(&node), 8000)).await.unwrap();
        assert!(response.throttle_time_ms > 100_000, "{response:?}");
        // Wait until the test's earlier connections have closed.
        time::sleep(PROMPTLY).await;
        let connections = || io.tasks.running().get(&TaskKind::Connection).copied().unwrap_or(0);
        let before = connections();
        drop(limited);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(connections() + 1, before);
    });
}

#[test]
fn a_consumer_is_throttled_to_its_quota() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        let io = node.io();
        let id = topic_id(&node);
        let writer = connect(&node, "writer").await;
        for _ in 0..800 {
            writer.send(&produce(id, 8000)).await.unwrap();
        }
        set_quota(
            &node,
            ("user", Some("ANONYMOUS")),
            "consumer_byte_rate",
            BYTES_PER_SECOND,
        )
        .await;
        let reader = connect(&node, "reader").await;
        let started_at = io.clock.monotonic();
        let mut bytes = 0;
        let mut offset = 0;
        let mut throttle_count = 0;
        while io.clock.monotonic().since(started_at) < HALF_A_MINUTE {
            let response = reader.send(&fetch(id, offset)).await.unwrap();
            if response.throttle_time_ms > 0 {
                assert!(response.responses.is_empty());
                throttle_count += 1;
                continue;
            }
            let records = response.responses[0].partitions[0].records.as_ref().unwrap();
            let Records::Bytes(records) = records else {
                panic!("{records:?}");
            };
            bytes += records.len();
            // Each batch holds one record of about 8,000 bytes.
            offset += i64::try_from(records.len() / 8000).unwrap();
        }
        check_share(bytes, "fetched");
        assert!(throttle_count > 10, "{throttle_count}");
    });
}

#[test]
fn the_controller_mutation_quota_throttles_only_its_client() {
    with_node("", |node| async move {
        set_quota(&node, ("client-id", Some("maker")), "controller_mutation_rate", 1.0).await;
        let create = |name: &str, num_partitions: i32| {
            requests::create_topic(requests::new_topic(name, num_partitions, 1), 1000)
        };
        let io = node.io();
        let creator = connect(&node, "maker").await;
        let other = connect(&node, "other").await;
        let first = creator.send(&create("a", 15)).await.unwrap();
        assert_eq!((first.topics[0].error_code, first.throttle_time_ms), (0, 0));

        let throttled = creator.send(&create("b", 1)).await.unwrap();
        assert_eq!(
            ErrorCode(throttled.topics[0].error_code),
            ErrorCode::THROTTLING_QUOTA_EXCEEDED
        );
        let wait = Duration::from_millis(throttled.throttle_time_ms.try_into().unwrap());
        assert!(
            wait > Duration::from_secs(3) && wait <= Duration::from_secs(4),
            "{wait:?}"
        );
        assert!(time_of(&io, other.send(&create("c", 1))).await < Duration::from_secs(1));
        // The connection is muted until the throttle time has passed.
        let muted = time_of(&io, creator.send(&MetadataRequest::default())).await;
        assert!(
            muted > wait - Duration::from_secs(1) && muted <= wait + PROMPTLY,
            "{muted:?}"
        );
        assert_eq!(creator.send(&create("b", 1)).await.unwrap().topics[0].error_code, 0);

        // A request of an old version succeeds despite the quota, and the client is throttled afterward.
        let served = creator.send_version(&create("d", 5), 5).await.unwrap();
        assert_eq!(served.topics[0].error_code, 0);
        assert!(served.throttle_time_ms > 4000, "{served:?}");
    });
}

#[test]
fn auto_created_topics_count_against_the_clients_quota() {
    with_node("num.partitions=15", |node| async move {
        set_quota(&node, ("client-id", Some("maker")), "controller_mutation_rate", 1.0).await;
        let creator = connect(&node, "maker").await;
        let other = connect(&node, "other").await;
        let metadata_request = |name: &str| MetadataRequest {
            topics: Some(vec![requests::metadata_topic(name)]),
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        creator.send(&metadata_request("a")).await.unwrap();
        node.wait_until(|image| image.topics.id("a").is_some()).await;
        creator.send(&metadata_request("b")).await.unwrap();
        other.send(&metadata_request("c")).await.unwrap();
        node.wait_until(|image| image.topics.id("c").is_some()).await;
        time::sleep(Duration::from_secs(1)).await;
        assert!(node.metadata.load().image.topics.id("b").is_none());
    });
}

#[test]
fn an_address_over_its_connection_rate_is_rejected() {
    with_node("", |node| async move {
        let local = node.io();
        let remote = node.other_host.io();
        set_quota(&node, ("ip", None), "connection_creation_rate", 2.0).await;
        time::sleep(PROMPTLY).await;
        let opens =
            |io: Io| async move { Connection::open(&io, "node", CLIENT_PORT, ConnectionConfig::default()).await };
        let mut accepted = 0;
        while opens(remote.clone()).await.is_ok() {
            accepted += 1;
            assert!(accepted < 100);
        }
        assert_eq!(accepted, 20);
        assert!(opens(local).await.is_ok());
        time::sleep(Duration::from_secs(12)).await;
        assert!(opens(remote).await.is_ok());
    });
}

#[test]
fn strimzis_static_quota_is_shared_by_all_clients_and_replaces_their_own_quotas() {
    let properties = "client.quota.callback.class=io.strimzi.kafka.quotas.StaticQuotaCallback\n\
        client.quota.callback.static.produce=100000";
    with_node(properties, |node| async move {
        node.create_topic("t", 1).await;
        set_quota(&node, ("client-id", Some("a")), "producer_byte_rate", 10.0).await;
        let io = node.io();
        let request = produce(topic_id(&node), 8000);
        let started_at = io.clock.monotonic();
        let produced_bytes = async |client_id| {
            let connection = connect(&node, client_id).await;
            let mut bytes = 0;
            while io.clock.monotonic().since(started_at) < HALF_A_MINUTE {
                connection.send(&request).await.unwrap();
                bytes += 8000;
            }
            bytes
        };
        let (a, b) = tokio::join!(produced_bytes("a"), produced_bytes("b"));
        check_share(a + b, "both clients");
        assert!(a > b / 2 && b > a / 2, "{a} {b}");
    });
}

#[test]
fn strimzis_storage_quota_stops_producers_while_a_volume_is_short_of_space() {
    let properties = "client.quota.callback.class=io.strimzi.kafka.quotas.StaticQuotaCallback\n\
        client.quota.callback.static.storage.per.volume.limit.min.available.bytes=50000000000\n\
        client.quota.callback.static.storage.check-interval=5";
    with_node(properties, |node| async move {
        node.create_topic("t", 1).await;
        let request = produce(topic_id(&node), 8000);
        for (capacity_gb, is_throttled) in [(100, false), (50, true), (100, false)] {
            node.disk().set_capacity(Some(capacity_gb * 1_000_000_000));
            time::sleep(Duration::from_secs(6)).await;
            let response = connect(&node, "producer").await.send(&request).await.unwrap();
            assert_eq!(response.throttle_time_ms > 1_000_000, is_throttled, "{response:?}");
        }
    });
}
