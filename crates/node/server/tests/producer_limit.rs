//! Tests that a broker with too many producer states assigns no new producer IDs, and forgets no producer.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::time;
use klamm_protocol::messages::InitProducerIdRequest;
use klamm_records::BatchBuilder;
use klamm_types::ErrorCode;

use super::fetch::id;
use super::metrics::value;
use super::node::{Node, with_node};

const LIMIT: &str = "klamm.producer.id.max.count=3\nproducer.id.expiration.ms=60000\n\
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

/// Creates three producers that write to partition 0, and returns the ID of the first.
async fn reach_limit(node: &Node) -> i64 {
    node.create_topic("t", 2).await;
    let mut ids = Vec::new();
    for offset in 0..3 {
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
fn new_producers_wait_at_the_limit_and_existing_ones_keep_their_state() {
    with_node(LIMIT, |node| async move {
        let first = reach_limit(&node).await;
        let rejected = init_producer_id(&node).await;
        assert_eq!(rejected, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        assert_eq!(produce(&node, first, 1).await, 0, "a new partition");
        assert_eq!(produce(&node, first, 0).await, 0, "a duplicate");
        assert_eq!(producer_count(&node), Some(4.0));
        assert_eq!(value(&node, "klamm_producer_id_rejections_total", &[]), Some(1.0));
        time::sleep(Duration::from_secs(65)).await;
        assert_eq!(producer_count(&node), Some(0.0));
        assert!(init_producer_id(&node).await.is_ok());
    });
}

#[test]
fn the_producers_of_a_deleted_topic_no_longer_count() {
    with_node("klamm.producer.id.max.count=3\n", |node| async move {
        reach_limit(&node).await;
        assert_eq!(producer_count(&node), Some(3.0));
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
