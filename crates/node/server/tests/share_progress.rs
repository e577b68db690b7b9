//! Tests that a share group makes progress and skips no record, whatever the condition of its log, its stored state or its
//! dead-letter queue.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use klamm_protocol::messages::*;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Offset, PartitionId, Uuid};

use super::fetch::id;
use super::node::{Node, with_node};
use super::share_groups::{
    ACCEPT, Member, PROPERTIES, REJECT, configure, dead_letters, offsets, produce, produce_to, with_coordinator,
    with_topic,
};
use super::share_waiting::metric_value;

async fn create_topic(node: &Node, name: &str, configs: &[(&str, &str)]) {
    let configs = configs.iter().map(|(name, value)| requests::topic_config(name, value));
    let topic = create_topics_request::CreatableTopic {
        configs: configs.collect(),
        ..requests::new_topic(name, 1, 1)
    };
    let request = requests::create_topic(topic, 1000);
    assert_eq!(node.send(&request).await.topics[0].error_code, 0);
    node.wait_until(|image| image.topics.id(name).is_some()).await;
}

async fn produce_one(node: &Node, partition: i32, key: &str, value: &[u8]) {
    let mut batch = BatchBuilder::new(BatchSpec::default());
    let now = node.io().clock.wall();
    batch.push(now, Some(key.as_bytes()), Some(value));
    produce_to(node, partition, batch).await;
}

/// Writes a start offset and an acknowledged range to the share coordinator.
async fn write_state(node: &Node, start_offset: i64, (first_offset, last_offset): (i64, i64)) {
    let request = WriteShareGroupStateRequest {
        group_id: "g".to_owned(),
        topics: vec![write_share_group_state_request::WriteStateData {
            topic_id: id(node, "t"),
            partitions: vec![write_share_group_state_request::PartitionData {
                // Use the highest epochs, so that the write is not fenced. A write does not change the stored epochs.
                state_epoch: i32::MAX,
                leader_epoch: i32::MAX,
                start_offset,
                state_batches: vec![write_share_group_state_request::StateBatch {
                    first_offset,
                    last_offset,
                    delivery_state: 2,
                    delivery_count: 1,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    assert_eq!(node.send(&request).await.results[0].partitions[0].error_code, 0);
}

/// Disconnects the only member, lets the leader drop the share partition, and joins a new member.
async fn replace(node: &Node, member: Member) -> Member {
    drop(member);
    time::sleep(Duration::from_millis(200)).await;
    Member::join(node, "next").await
}

#[test]
fn a_group_reads_past_a_compaction_gap() {
    with_node(PROPERTIES, |node| async move {
        with_coordinator(&node, "earliest").await;
        let compacted = [
            ("cleanup.policy", "compact"),
            ("segment.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        create_topic(&node, "t", &compacted).await;
        for key in ["first"].into_iter().chain(["same"; 300]) {
            produce_one(&node, 0, key, b"value").await;
        }
        time::sleep(Duration::from_secs(2)).await;
        produce_one(&node, 0, "last", b"value").await;
        time::sleep(Duration::from_secs(90)).await;
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, [(0, 0, 1)]);
        assert_eq!(a.fetch(&[(0, 0, ACCEPT)]).await, [(300, 300, 1)]);
    });
}

#[test]
fn partitions_are_served_round_robin() {
    for requests_between in 0..4 {
        with_node(PROPERTIES, move |node| async move {
            with_coordinator(&node, "earliest").await;
            node.create_topic("t", 4).await;
            let mut a = Member::join(&node, "a").await;
            let mut request = a.fetch_request(&[]);
            request.max_records = 1;
            let partitions = (0..4).map(|partition_index| FetchPartition {
                partition_index,
                ..Default::default()
            });
            request.topics[0].partitions = partitions.collect();
            assert_eq!(a.send_request(&request).await.error_code, 0);
            a.session_epoch += 1;
            for partition in (0..4).cycle().take(32) {
                produce_one(&node, partition, "key", b"value").await;
            }
            let mut served = Vec::new();
            for _ in 0..8 {
                request.share_session_epoch = a.session_epoch;
                served.push(a.send_request(&request).await.responses[0].partitions[0].partition_index);
                a.session_epoch += 1;
                for _ in 0..requests_between {
                    a.acknowledge(&[]).await;
                }
            }
            assert_eq!(served, [0, 1, 2, 3, 0, 1, 2, 3], "{requests_between}");
        });
    }
}

#[test]
fn a_group_resets_to_the_latest_offset_only_once() {
    with_node(PROPERTIES, |node| async move {
        with_coordinator(&node, "latest").await;
        node.create_topic("t", 1).await;
        produce(&node, 5).await;
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, []);
        assert_eq!(offsets(&node).await, (5, 0));
        let mut next = replace(&node, a).await;
        produce(&node, 5).await;
        assert_eq!(next.fetch(&[]).await, [(5, 9, 1)]);
    });
}

#[test]
fn a_negative_start_offset_is_replaced_by_the_log_start_offset() {
    for start in [-2, i64::MIN] {
        with_node(PROPERTIES, move |node| async move {
            with_topic(&node).await;
            produce(&node, 5).await;
            let mut a = Member::join(&node, "a").await;
            write_state(&node, start, (-2, 1)).await;
            assert_eq!(offsets(&node).await.0, start);
            assert_eq!(a.fetch(&[]).await, [(2, 4, 1)]);
        });
    }
}

#[test]
fn new_records_at_offsets_that_the_log_had_lost_are_not_acknowledged() {
    for last in [19, i64::MAX] {
        with_node(PROPERTIES, move |node| async move {
            with_topic(&node).await;
            produce(&node, 10).await;
            let mut a = Member::join(&node, "a").await;
            write_state(&node, 0, (1, last)).await;
            assert_eq!(a.fetch(&[]).await, [(0, 0, 1)]);
            produce(&node, 10).await;
            assert_eq!(a.fetch(&[]).await, [(10, 19, 1)]);
            let mut next = replace(&node, a).await;
            assert_eq!(next.fetch(&[]).await, [(0, 0, 2), (10, 19, 2)]);
        });
    }
}

#[test]
fn a_stale_session_keeps_no_state_of_a_reset_or_deleted_group() {
    for is_deleted in [false, true] {
        with_node(PROPERTIES, move |node| async move {
            with_topic(&node).await;
            produce(&node, 10).await;
            let mut a = Member::join(&node, "a").await;
            assert_eq!(a.fetch(&[]).await, [(0, 9, 1)]);
            assert_eq!(a.fetch(&[(0, 9, ACCEPT)]).await, []);
            a.leave().await;
            if is_deleted {
                let delete = requests::delete_group("g");
                assert_eq!(node.send(&delete).await.results[0].error_code, 0);
            } else {
                let alter = requests::alter_share_offset("g", "t", 0, 0);
                assert_eq!(node.send(&alter).await.error_code, 0);
            }
            let mut b = Member::join(&node, "b").await;
            assert_eq!(b.fetch(&[]).await, [(0, 9, 1)], "{is_deleted}");
        });
    }
}

#[test]
fn deleted_records_do_not_count_as_lag() {
    with_node(PROPERTIES, |node| async move {
        with_topic(&node).await;
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, []);
        produce(&node, 10).await;
        let log = node.replicas.partition_by_name("t", PartitionId(0)).unwrap();
        log.delete_records(Some(Offset(4))).result().await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(offsets(&node).await, (4, 6));
        drop(a);
        time::sleep(Duration::from_secs(1)).await;
        log.delete_records(Some(Offset(10))).result().await.unwrap();
        assert_eq!(offsets(&node).await, (4, 0));
    });
}

#[test]
fn a_transaction_marker_is_neither_delivered_nor_counted_as_lag() {
    with_node(PROPERTIES, |node| async move {
        with_topic(&node).await;
        let mut a = Member::join(&node, "a").await;
        let markers = WriteTxnMarkersRequest {
            markers: vec![write_txn_markers_request::WritableTxnMarker {
                producer_id: 7,
                transaction_result: true,
                topics: vec![write_txn_markers_request::WritableTxnMarkerTopic {
                    name: "t".to_owned(),
                    partition_indexes: vec![0],
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        assert_eq!(
            node.send(&markers).await.markers[0].topics[0].partitions[0].error_code,
            0
        );
        assert_eq!(a.fetch(&[]).await, []);
        assert_eq!(offsets(&node).await, (1, 0));
        produce(&node, 1).await;
        assert_eq!(a.fetch(&[]).await, [(1, 1, 1)]);
    });
}

#[test]
fn a_record_too_large_for_the_dead_letter_queue_is_referenced_without_a_copy() {
    with_node(PROPERTIES, |node| async move {
        with_topic(&node).await;
        let small = [
            ("errors.deadletterqueue.group.enable", "true"),
            ("max.message.bytes", "1000"),
        ];
        create_topic(&node, "dlq.g", &small).await;
        let sizes = [10, 2000, 500, 500, 990, 10];
        for size in sizes {
            produce_one(&node, 0, "key", &vec![0; size]).await;
        }
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, [(0, 5, 1)]);
        // The dead-letter queue is configured while the member holds the records, and no fetch follows.
        let queue = [
            ("errors.deadletterqueue.topic.name", "dlq.g"),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        configure(&node, &queue).await;
        time::sleep(Duration::from_millis(100)).await;
        assert_eq!(a.acknowledge(&[(0, 5, REJECT)]).await, ErrorCode::NONE);
        time::sleep(Duration::from_secs(1)).await;
        let dead_letter_records = dead_letters(&node).await.into_iter();
        let copied: Vec<_> = dead_letter_records
            .map(|(_, value, _)| value.map(|value| value.len()))
            .collect();
        assert_eq!(copied, [Some(10), None, Some(500), Some(500), None, Some(10)]);
    });
}

#[test]
fn records_that_miss_the_dead_letter_queue_are_counted() {
    with_node(PROPERTIES, |node| async move {
        with_topic(&node).await;
        configure(&node, &[("errors.deadletterqueue.topic.name", "dlq.missing")]).await;
        produce(&node, 3).await;
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, [(0, 2, 1)]);
        assert_eq!(a.fetch(&[(0, 2, REJECT)]).await, []);
        assert_eq!(metric_value(&node, "klamm_share_dead_letters_lost_total"), 3);
    });
}

#[test]
fn a_pending_dead_letter_record_does_not_block_a_new_member() {
    let properties = format!("{PROPERTIES}errors.deadletterqueue.auto.create.topics.enable=true\n");
    with_node(properties.leak(), |node| async move {
        with_topic(&node).await;
        // The first dead-letter record triggers the creation of the queue's topic, and its write is delayed by a second.
        configure(&node, &[("errors.deadletterqueue.topic.name", "dlq.g")]).await;
        produce(&node, 2).await;
        let mut a = Member::join(&node, "a").await;
        assert_eq!(a.fetch(&[]).await, [(0, 1, 1)]);
        assert_eq!(a.acknowledge(&[(0, 0, REJECT)]).await, ErrorCode::NONE);
        let mut next = replace(&node, a).await;
        assert_eq!(next.fetch(&[]).await, [(1, 1, 2)]);
        assert_eq!(dead_letters(&node).await, []);
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(dead_letters(&node).await.len(), 1);
        assert_eq!(next.acknowledge(&[(1, 1, ACCEPT)]).await, ErrorCode::NONE);
    });
}

#[test]
fn offsets_are_described_immediately_before_any_group_has_consumed() {
    with_node(PROPERTIES, |node| async move {
        let names = ["a", "b"];
        for name in names {
            node.create_topic(name, 1).await;
        }
        let topics = names.map(|name| DescribeShareGroupOffsetsRequestTopic {
            topic_name: name.to_owned(),
            partitions: vec![0, 0],
            ..Default::default()
        });
        let request = DescribeShareGroupOffsetsRequest {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: "g".to_owned(),
                topics: Some(topics.into()),
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = time::timeout(Duration::from_secs(1), node.send(&request))
            .await
            .unwrap();
        let topics = response.groups[0].topics.iter();
        let described: Vec<_> = topics
            .map(|topic| (&*topic.topic_name, topic.partitions.len()))
            .collect();
        assert_eq!(described, [("a", 2), ("b", 2)]);
    });
}

/// If the broker did a linear search for each topic, this fetch would take minutes.
#[test]
fn a_fetch_may_name_very_many_topics() {
    with_node(PROPERTIES, |node| async move {
        with_topic(&node).await;
        let a = Member::join(&node, "a").await;
        let topics = (0..50_000).map(|number| FetchTopic {
            topic_id: Uuid::from_u64_pair(7, number),
            partitions: vec![FetchPartition::default()],
            ..Default::default()
        });
        let mut request = a.fetch_request(&[]);
        assert_eq!(a.send_request(&request).await.error_code, 0);
        (request.share_session_epoch, request.topics) = (1, topics.collect());
        assert_eq!(a.send_request(&request).await.responses.len(), 50_000);
    });
}
