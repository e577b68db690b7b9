//! Tests that a broker rejects new producers only at a real limit, only for the client that caused it, and forgets no producer.

use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_channels::{BrokerQuery, BrokerQueryResponse};
use klamm_client::Connection;
use klamm_io::{MemoryUsage, time};
use klamm_protocol::messages::InitProducerIdRequest;
use klamm_records::BatchBuilder;
use klamm_types::ErrorCode;

use super::fetch::id;
use super::metrics::value;
use super::node::{CLIENT_PORT, Node, with_memory_limit, with_node};

const MEMORY_LIMIT: u64 = 1 << 20;
const LIMIT: &str = "klamm.producer.id.max.count=10\nproducer.id.expiration.ms=60000\n\
                     producer.id.expiration.check.interval.ms=1000\n";

async fn init_producer_id(node: &Node) -> Result<i64, ErrorCode> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        ..Default::default()
    };
    let response = node.send(&request).await;
    match ErrorCode(response.error_code) {
        ErrorCode::NONE => Ok(response.producer_id),
        error => Err(error),
    }
}

/// Sends the producer's first batch for the partition, and returns its offset.
async fn produce(node: &Node, producer_id: i64, partition: i32) -> i64 {
    let mut builder = BatchBuilder::new(batches::idempotent(producer_id, 0, 0));
    builder.push(node.io().clock.wall(), None, Some(b"value"));
    let request = requests::produce(id(node, "t"), partition, builder.build(), -1, 1000);
    let response = node.send(&request).await;
    let result = &response.responses[0].partition_responses[0];
    assert_eq!(ErrorCode(result.error_code), ErrorCode::NONE);
    result.base_offset
}

/// Creates ten producers that write to partition 0, and returns the ID of the first.
async fn reach_limit(node: &Node) -> i64 {
    node.create_topic("t", 2).await;
    let mut ids = Vec::new();
    for offset in 0..10 {
        let producer_id = init_producer_id(node).await.unwrap();
        assert_eq!(produce(node, producer_id, 0).await, offset);
        ids.push(producer_id);
    }
    ids[0]
}

fn producer_count(node: &Node) -> Option<f64> {
    value(node, "kafka_server_replicamanager_produceridcount", &[])
}

#[test]
fn new_producers_are_rejected_at_the_limit_and_existing_ones_keep_their_state() {
    with_node(LIMIT, |node| async move {
        let first = reach_limit(&node).await;
        let rejected = init_producer_id(&node).await;
        assert_eq!(rejected, Err(ErrorCode::POLICY_VIOLATION));
        assert_eq!(produce(&node, first, 1).await, 0, "a new partition");
        assert_eq!(produce(&node, first, 0).await, 0, "a duplicate");
        assert_eq!(producer_count(&node), Some(11.0));
        assert_eq!(value(&node, "klamm_producer_id_rejections_total", &[]), Some(1.0));
        time::sleep(Duration::from_secs(65)).await;
        assert_eq!(producer_count(&node), Some(0.0));
        assert!(init_producer_id(&node).await.is_ok());
    });
}

#[test]
fn the_producers_of_a_deleted_topic_no_longer_count() {
    with_node("klamm.producer.id.max.count=10\n", |node| async move {
        reach_limit(&node).await;
        assert_eq!(producer_count(&node), Some(10.0));
        node.send(&requests::delete_topic("t", 1000)).await;
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(producer_count(&node), Some(0.0));
    });
}

#[test]
fn producers_are_unlimited_by_default() {
    with_node("", |node| async move {
        reach_limit(&node).await;
        assert!(init_producer_id(&node).await.is_ok());
        assert_eq!(value(&node, "klamm_producer_id_count_max", &[]), None);
    });
}

/// Creates 30 producers that each write to 50 partitions, which is more than one producer ID per KiB of the memory limit.
async fn churn(node: &Node) {
    node.create_topic("t", 50).await;
    for _ in 0..30 {
        let producer_id = init_producer_id(node).await.unwrap();
        for partition in 0..50 {
            produce(node, producer_id, partition).await;
        }
    }
}

#[test]
fn no_producer_is_rejected_while_memory_is_free() {
    with_memory_limit(Some(MEMORY_LIMIT), "", |node| async move {
        churn(&node).await;
        assert!(init_producer_id(&node).await.is_ok());
    });
}

#[test]
fn while_memory_is_short_only_the_client_with_many_producers_is_rejected_and_named() {
    with_memory_limit(Some(MEMORY_LIMIT), "", |node| async move {
        churn(&node).await;
        let MemoryUsage::Simulated(used) = node.io().memory_usage else {
            unreachable!()
        };
        let notes = async || {
            let response = node.send(&BrokerQuery::Storage.to_request()).await;
            BrokerQueryResponse::from_response(response)
                .unwrap()
                .storage
                .unwrap()
                .notes
        };
        assert_eq!(notes().await, [""; 0]);
        used.store(MEMORY_LIMIT * 8 / 10, Ordering::Relaxed);
        assert_eq!(init_producer_id(&node).await, Err(ErrorCode::POLICY_VIOLATION));
        let note = notes().await.concat();
        assert!(note.contains("(1500)") && note.contains("User:ANONYMOUS at"), "{note}");

        let other = Connection::open(&node.other_host.io(), "node", CLIENT_PORT, Default::default()).await;
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        assert_eq!(other.unwrap().send(&request).await.unwrap().error_code, 0);
        used.store(MEMORY_LIMIT / 2, Ordering::Relaxed);
        assert!(init_producer_id(&node).await.is_ok());
        let note = notes().await.concat();
        assert!(
            note.contains("rejected") && note.contains("User:ANONYMOUS at"),
            "{note}"
        );
    });
}
