//! Tests reading many partitions in one request: how the byte budget is divided, and which partitions a waiting reader
//! rechecks.

use std::time::Duration;

use crate::fixture::{NODE, TestBroker, leader_and_isr_record, read_request, remove_topic_record, topic_id};
use klamm_io::{TaskKind, sim, time};
use klamm_replica::{Events, Isolation, MultiRead, PartitionError, ReadFrom, ReadLimits, ReadRequest, Wake};
use klamm_types::{LeaderEpoch, Offset};

use Isolation::{ReadUncommitted, Replica};

const LIMITS: ReadLimits = ReadLimits {
    min_bytes: 1,
    max_bytes: 1 << 20,
};

/// Reads the partitions of `orders` from their first offset.
fn start_read(broker: &TestBroker, partitions: i32, limits: ReadLimits, isolation: Isolation) -> MultiRead {
    let request = ReadRequest {
        min_one_message: false,
        ..read_request(Offset(0), isolation)
    };
    let wanted = (0..partitions).map(|partition| (broker.partition("orders", partition), request));
    MultiRead::new(limits, wanted.collect())
}

/// Returns the partitions that had data, with their byte counts.
fn bytes_by_partition(reading: MultiRead) -> Vec<(i32, usize)> {
    let found = reading.finish().filter_map(|(partition, read)| {
        let bytes = read.unwrap().size_bytes();
        (bytes > 0).then_some((partition.name().partition.0, bytes))
    });
    found.collect()
}

#[test]
fn the_first_partition_with_data_returns_a_batch_and_the_rest_share_the_remaining_bytes() {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 4).await;
        for partition in 1..4 {
            broker.append("orders", partition, &["a"]).unwrap();
        }
        let all = bytes_by_partition(start_read(&broker, 4, LIMITS, ReadUncommitted));
        assert_eq!(
            all.iter().map(|(partition, _)| *partition).collect::<Vec<_>>(),
            [1, 2, 3]
        );
        let batch = all[0].1;
        for (max_bytes, expected) in [(0, 1), (batch, 1), (2 * batch, 2), (4 * batch, 3)] {
            let limits = ReadLimits { max_bytes, ..LIMITS };
            assert_eq!(
                bytes_by_partition(start_read(&broker, 4, limits, ReadUncommitted)),
                all[..expected],
                "{max_bytes}"
            );
        }
    });
}

#[test]
fn a_waiting_read_rechecks_only_partitions_with_an_event() {
    sim::run(2, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 100).await;
        let mut waiting = start_read(&broker, 100, LIMITS, ReadUncommitted);
        assert!(!waiting.is_enough());
        let early = time::timeout(Duration::from_secs(5), waiting.wait()).await;
        assert!(early.is_err());
        assert_eq!(
            waiting.read_count(),
            200,
            "each partition is read once initially and once after parking"
        );
        let task = broker.host.io().tasks.spawn(TaskKind::LogFlush, async move {
            waiting.wait().await;
            assert_eq!(waiting.read_count(), 201);
            assert_eq!(bytes_by_partition(waiting).len(), 1);
        });
        time::sleep(Duration::from_secs(1)).await;
        broker.append("orders", 70, &["a"]).unwrap();
        task.join().await;
        assert_eq!(broker.partition("orders", 3).waiting_count(), 0);
    });
}

#[test]
fn consumers_wait_for_commits_and_followers_for_records() {
    sim::run(3, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
        let mut consumer = start_read(&broker, 1, LIMITS, ReadUncommitted);
        let mut follower = start_read(&broker, 1, LIMITS, Replica);
        let short_wait = Duration::from_millis(1);
        for reading in [&mut consumer, &mut follower] {
            assert!(time::timeout(short_wait, reading.wait()).await.is_err());
        }
        broker.append("orders", 0, &["a"]).unwrap();
        assert!(time::timeout(short_wait, follower.wait()).await.is_ok());
        assert!(time::timeout(short_wait, consumer.wait()).await.is_err());
        assert_eq!(consumer.read_count(), 2);
        broker.set_leader(0, -2, &[NODE.0]).await;
        assert!(time::timeout(short_wait, consumer.wait()).await.is_ok());
        assert_eq!(
            (bytes_by_partition(consumer).len(), bytes_by_partition(follower).len()),
            (1, 1)
        );
    });
}

#[test]
fn an_error_completes_a_waiting_read_immediately() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 2).await;
        let mut waiting = start_read(&broker, 2, LIMITS, ReadUncommitted);
        assert!(time::timeout(Duration::from_secs(1), waiting.wait()).await.is_err());
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        assert!(time::timeout(Duration::from_secs(1), waiting.wait()).await.is_ok());
        let errors: Vec<_> = waiting.finish().map(|(_, read)| read.unwrap_err()).collect();
        assert!(
            matches!(errors[..], [PartitionError::NotLeader, PartitionError::NotLeader]),
            "{errors:?}"
        );
    });
}

#[test]
fn a_read_from_an_older_segment_does_not_wait_for_min_bytes() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::with_properties(&simulation, 1, "log.segment.bytes=1048576\n");
        broker.create_topic("orders", topic_id(1), 1).await;
        let limits = ReadLimits {
            min_bytes: 100 << 20,
            max_bytes: 100 << 20,
        };
        let value = "x".repeat(400_000);
        for (appended, is_enough) in [(1, false), (2, false), (3, true)] {
            broker.append("orders", 0, &[&value]).unwrap();
            let reading = start_read(&broker, 1, limits, ReadUncommitted);
            assert_eq!(reading.is_enough(), is_enough, "{appended}");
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
