//! Tests reading many partitions in one request: how the byte budget is divided, and which events wake a reader.

use std::time::Duration;

use crate::fixture::{NODE, TestBroker, leader_and_isr_record, read_request, topic_id};
use klamm_io::{sim, time};
use klamm_replica::{Events, Isolation, PartitionError, ReadBudget, ReadFrom, ReadRequest, Wake};
use klamm_types::{LeaderEpoch, Offset};

use Isolation::ReadUncommitted;

/// Reads the partitions of `orders` from their first offset. Returns the partitions that had data, with their byte counts.
fn read_all(broker: &TestBroker, partitions: i32, budget: &mut ReadBudget) -> Vec<(i32, usize)> {
    let found = (0..partitions).map(|index| {
        let read = budget.read(
            &broker.partition("orders", index),
            read_request(Offset(0), ReadUncommitted),
        );
        (index, read.unwrap().size_bytes())
    });
    found.filter(|(_, bytes)| *bytes > 0).collect()
}

#[test]
fn the_first_partition_with_data_returns_a_batch_and_the_rest_share_the_remaining_bytes() {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 4).await;
        for partition in 1..4 {
            broker.append("orders", partition, &["a"]).unwrap();
        }
        let all = read_all(&broker, 4, &mut ReadBudget::new(1, 1 << 20));
        assert_eq!(Vec::from_iter(all.iter().map(|(partition, _)| *partition)), [1, 2, 3]);
        let batch = all[0].1;
        for (max_bytes, expected) in [(0, 1), (batch, 1), (2 * batch, 2), (4 * batch, 3)] {
            let found = read_all(&broker, 4, &mut ReadBudget::new(1, max_bytes));
            assert_eq!(found, all[..expected], "{max_bytes}");
        }
    });
}

#[test]
fn a_repeated_read_counts_once_and_an_error_is_enough() {
    sim::run(2, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        let partition = broker.partition("orders", 0);
        let mut budget = ReadBudget::new(100, 100);
        for offset in [0, 0, 7, 0] {
            let read = budget.read(&partition, read_request(Offset(offset), ReadUncommitted));
            assert_eq!((read.is_err(), budget.is_enough()), (offset == 7, offset == 7));
            budget.release(read.as_ref().ok());
        }
    });
}

#[test]
fn consumers_wait_for_commits_and_followers_for_records() {
    sim::run(3, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
        let [consumer, follower] = [Wake::new(), Wake::new()];
        let partition = broker.partition("orders", 0);
        let _parked = [
            partition.park(&consumer, Events::OF_CONSUMER),
            partition.park(&follower, Events::OF_FOLLOWER),
        ];
        let is_woken = async |wake: &Wake| time::timeout(Duration::from_millis(1), wake.woken()).await.is_ok();
        broker.append("orders", 0, &["a"]).unwrap();
        assert_eq!([is_woken(&follower).await, is_woken(&consumer).await], [true, false]);
        broker.set_leader(0, -2, &[NODE.0]).await;
        assert!(is_woken(&consumer).await);
        assert_eq!(read_all(&broker, 1, &mut ReadBudget::new(1, 1)).len(), 1);
    });
}

#[test]
fn a_read_from_an_older_segment_does_not_wait_for_min_bytes() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::with_properties(&simulation, 1, "log.segment.bytes=1048576\n");
        broker.create_topic("orders", topic_id(1), 1).await;
        let value = "x".repeat(400_000);
        for (appended, is_enough) in [(1, false), (2, false), (3, true)] {
            broker.append("orders", 0, &[&value]).unwrap();
            let mut budget = ReadBudget::new(100 << 20, 100 << 20);
            read_all(&broker, 1, &mut budget);
            assert_eq!(budget.is_enough(), is_enough, "{appended}");
        }
    });
}

#[test]
fn resigning_leadership_wakes_waiting_requests_and_rejects_new_ones() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        let wake = Wake::new();
        let _parked = broker.partition("orders", 0).park(&wake, Events::OF_CONSUMER);
        broker.manager.resign_leaderships();
        wake.woken().await;
        let rejected = broker.append("orders", 0, &["b"]);
        assert!(matches!(rejected, Err(PartitionError::NotLeader)));
        // Fetch like a consumer that may be redirected to a closer replica.
        let read = broker.partition("orders", 0).read(ReadRequest {
            from: ReadFrom::AnyReplica,
            leader_epoch: LeaderEpoch(0),
            ..read_request(Offset(1), ReadUncommitted)
        });
        assert!(matches!(read, Err(PartitionError::NotLeader)), "{read:?}");
        // Newer metadata changes the leader, then elects this broker again.
        let changes = [-1, NODE.0].map(|leader| leader_and_isr_record(topic_id(1), 0, leader, &[NODE.0]));
        broker.apply(&changes).await;
        assert_eq!(broker.append("orders", 0, &["b"]).unwrap().leader_epoch, LeaderEpoch(2));
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b"]);
    });
}
