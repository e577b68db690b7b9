//! Tests a partition's guarantees to producers, readers and waiting requests, and how the broker applies metadata changes.

use std::time::Duration;

use crate::fixture::{
    self, NODE, NOW, OTHER_NODE, TestBroker, build_batch, directory, leader_and_isr_record, partition_record,
    read_request, remove_topic_record, topic_config_record, topic_id, topic_records, transactional_spec,
};
use klamm_builders::batches;
use klamm_io::sim::{self, Simulation};
use klamm_io::{Disk, time};
use klamm_log::{DirKind, DirName};
use klamm_replica::{Commit, Events, Isolation, OffsetQuery, PartitionError, ReadRequest, Wake};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, Timestamp};

use Isolation::{ReadCommitted, ReadUncommitted, Replica};

#[test]
fn a_leader_that_is_alone_in_the_isr_commits_immediately() {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 2).await;
        let appended = broker.append("orders", 0, &["a", "b"]).unwrap();
        assert!(appended.is_committed);
        assert_eq!(appended.leader_epoch, LeaderEpoch(0));
        assert_eq!(
            (appended.info.first_offset, appended.info.last_offset),
            (Offset(0), Offset(1))
        );
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b"]);
        assert_eq!(broker.read("orders", 1, 0, ReadUncommitted), [""; 0]);
        assert_eq!(broker.read("orders", 0, 2, ReadUncommitted), [""; 0]);
        let beyond = broker.try_read("orders", 0, 3, ReadUncommitted);
        assert!(matches!(beyond, Err(PartitionError::OffsetOutOfRange { .. })));
        assert!(broker.manager.partition_by_id(topic_id(1), PartitionId(1)).is_some());
        assert!(broker.manager.partition_by_id(topic_id(2), PartitionId(1)).is_none());
    });
}

#[test]
fn a_leader_does_not_commit_without_its_in_sync_follower() {
    sim::run(2, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
        let appended = broker.append("orders", 0, &["a"]).unwrap();
        let partition = broker.partition("orders", 0);
        assert!(!appended.is_committed);
        assert_eq!(partition.commit_of(Offset(0), LeaderEpoch(0)), Commit::Waiting);
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), [""; 0]);
        assert_eq!(broker.read("orders", 0, 0, Replica), ["a"]);
        // The other replica leaves the ISR, which wakes the request that waits for the commit.
        let (wake, parked) = park_until_commit(&broker, "orders", 0);
        broker.set_leader(0, -2, &[NODE.0]).await;
        wake.woken().await;
        drop(parked);
        assert_eq!(partition.waiting_count(), 0);
        assert_eq!(partition.commit_of(Offset(0), LeaderEpoch(0)), Commit::Done);
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a"]);
    });
}

#[test]
fn roles_follow_the_metadata() {
    sim::run(3, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, OTHER_NODE).await;
        let partition = broker.partition("orders", 0);
        assert!(!partition.is_leader());
        let rejected = broker.append("orders", 0, &["a"]);
        assert!(matches!(rejected, Err(PartitionError::NotLeader)));

        broker.set_leader(0, NODE.0, &[NODE.0]).await;
        assert!(partition.is_leader());
        assert_eq!(partition.leader_epoch(), LeaderEpoch(1));
        assert_eq!(broker.append("orders", 0, &["a"]).unwrap().leader_epoch, LeaderEpoch(1));
        for (epoch, expected) in [(-1, None), (0, Some("older")), (1, None), (2, Some("newer"))] {
            let listed = partition.list_offset(OffsetQuery::Latest, ReadUncommitted, LeaderEpoch(epoch));
            let error = listed.err().map(|e| e.to_string());
            let is_expected = match (expected, &error) {
                (Some(word), Some(text)) => text.contains(word),
                (expected, error) => expected.is_none() && error.is_none(),
            };
            assert!(is_expected, "epoch {epoch}: {error:?}");
        }
        let end = partition
            .end_offset_for_epoch(LeaderEpoch(1), LeaderEpoch::NONE)
            .unwrap();
        assert_eq!(end.map(|end| end.end_offset), Some(Offset(1)));

        broker.set_leader(0, OTHER_NODE, &[OTHER_NODE]).await;
        assert!(!partition.is_leader());
    });
}

#[test]
fn a_committed_append_stays_committed_after_the_isr_shrinks_or_the_leader_changes() {
    for (leader, isr) in [(-2, NODE.0), (OTHER_NODE, OTHER_NODE)] {
        sim::run(3, |simulation| async move {
            let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
            let partition = broker.partition("orders", 0);
            broker.append("orders", 0, &["a"]).unwrap();
            broker.set_leader(0, -2, &[NODE.0]).await;
            broker.set_leader(0, -2, &[NODE.0, OTHER_NODE]).await;
            broker.append("orders", 0, &["b"]).unwrap();
            let raised = topic_config_record("orders", "min.insync.replicas", "2");
            broker.apply(&[raised]).await;
            broker.set_leader(0, leader, &[isr]).await;
            assert_eq!(partition.commit_of(Offset(0), LeaderEpoch(0)), Commit::Done);
            assert_ne!(partition.commit_of(Offset(1), LeaderEpoch(0)), Commit::Done);
            assert_ne!(partition.commit_of(Offset(0), LeaderEpoch(1)), Commit::Done);
        });
    }
}

#[test]
fn an_isr_below_the_minimum_rejects_a_write_before_the_append() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        let mut records = topic_records("orders", topic_id(1), 0);
        records.push(partition_record(topic_id(1), 0, &[NODE.0, OTHER_NODE], NODE.0));
        records.push(topic_config_record("orders", "min.insync.replicas", "2"));
        broker.apply(&records).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.set_leader(0, -2, &[NODE.0]).await;
        let rejected = broker.append("orders", 0, &["b"]);
        let expected = matches!(
            rejected,
            Err(PartitionError::NotEnoughReplicas {
                in_sync: 1,
                required: 2
            })
        );
        assert!(expected, "{rejected:?}");
        assert_eq!(broker.read("orders", 0, 0, Replica), ["a"]);
    });
}

#[test]
fn a_raised_min_isr_applies_to_an_isr_change_in_the_same_delta() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
        broker.append("orders", 0, &["a"]).unwrap();
        let raised = topic_config_record("orders", "min.insync.replicas", "2");
        broker
            .apply(&[raised, leader_and_isr_record(topic_id(1), 0, -2, &[NODE.0])])
            .await;
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), [""; 0]);
    });
}

#[test]
fn min_isr_is_capped_at_the_replica_count() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        let mut records = topic_records("orders", topic_id(1), 1);
        records.push(partition_record(topic_id(1), 1, &[NODE.0, OTHER_NODE], NODE.0));
        records.push(topic_config_record("orders", "min.insync.replicas", "3"));
        broker.apply(&records).await;
        // `min.insync.replicas` is capped at the number of replicas, so a single replica is enough.
        assert!(broker.append("orders", 0, &["a"]).unwrap().is_committed);
        assert_eq!(
            broker.partition("orders", 0).commit_of(Offset(0), LeaderEpoch(0)),
            Commit::Done
        );
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a"]);
        // With two replicas, both must be in sync.
        broker.append("orders", 1, &["a"]).unwrap();
        broker.set_leader(1, -2, &[NODE.0]).await;
        let rejected = broker.append("orders", 1, &["b"]);
        assert!(matches!(
            rejected,
            Err(PartitionError::NotEnoughReplicas {
                in_sync: 1,
                required: 2
            })
        ));
    });
}

#[test]
fn an_epoch_bump_of_the_same_leader_does_not_fail_waiting_writes() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, NODE.0).await;
        broker.append("orders", 0, &["a"]).unwrap();
        let partition = broker.partition("orders", 0);
        broker.set_leader(0, NODE.0, &[NODE.0, OTHER_NODE]).await;
        assert_eq!(partition.leader_epoch(), LeaderEpoch(1));
        assert_eq!(partition.commit_of(Offset(0), LeaderEpoch(0)), Commit::Waiting);
        assert_eq!(partition.high_watermark_under(LeaderEpoch(0)).unwrap(), Offset(0));
        broker.set_leader(0, NODE.0, &[NODE.0]).await;
        assert_eq!(partition.commit_of(Offset(0), LeaderEpoch(0)), Commit::Done);
        broker.set_leader(0, -2, &[NODE.0, OTHER_NODE]).await;
        broker.append("orders", 0, &["b"]).unwrap();
        // This broker becomes the leader again, but the log may have been truncated while another broker was the leader.
        broker.set_leader(0, OTHER_NODE, &[NODE.0, OTHER_NODE]).await;
        broker.set_leader(0, NODE.0, &[NODE.0]).await;
        let lost = Commit::Lost(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        assert_eq!(partition.commit_of(Offset(1), LeaderEpoch(2)), lost);
        assert!(partition.high_watermark_under(LeaderEpoch(2)).is_err());
    });
}

/// Tests that a fetch response without records, as a throttled out-of-sync replica receives, still reports the diverging
/// epoch.
#[test]
fn a_fetch_without_records_returns_the_diverging_epoch() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.set_leader(0, NODE.0, &[NODE.0]).await;
        broker.append("orders", 0, &["b"]).unwrap();
        let partition = broker.partition("orders", 0);
        let read_offsets = |offset: i64, last_epoch: i32| {
            partition.read_offsets(&ReadRequest {
                leader_epoch: LeaderEpoch(1),
                last_fetched_epoch: LeaderEpoch(last_epoch),
                ..read_request(Offset(offset), Replica)
            })
        };
        for (offset, last_epoch, expected) in [(1, 0, None), (2, 1, None), (2, 0, Some(Offset(1)))] {
            let read = read_offsets(offset, last_epoch).unwrap();
            let diverging = read.diverging.map(|diverging| diverging.end_offset);
            assert_eq!(
                (diverging, read.region.is_some()),
                (expected, false),
                "offset {offset}, last epoch {last_epoch}"
            );
        }
        let beyond = read_offsets(3, -1);
        assert!(
            matches!(beyond, Err(PartitionError::OffsetOutOfRange { .. })),
            "{beyond:?}"
        );
    });
}

#[test]
fn a_recreated_topic_shares_nothing_with_the_deleted_one() {
    sim::run(5, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 2).await;
        broker.append("orders", 0, &["old"]).unwrap();
        let old = broker.partition("orders", 0);
        let (wake, _parked) = park_until_commit(&broker, "orders", 0);
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        wake.woken().await;
        assert!(!old.is_online());
        assert!(broker.manager.partition_by_name("orders", PartitionId(0)).is_none());
        assert_eq!(dir_kinds(&broker, 0), [DirKind::Delete, DirKind::Delete]);

        broker.create_topic("orders", topic_id(2), 2).await;
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), [""; 0]);
        assert!(broker.manager.partition_by_id(topic_id(1), PartitionId(0)).is_none());
        // file.delete.delay.ms is a minute by default.
        time::sleep(Duration::from_secs(75)).await;
        assert_eq!(dir_kinds(&broker, 0), [DirKind::Current, DirKind::Current]);
    });
}

#[test]
fn a_reassignment_removes_only_the_reassigned_partition() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 3).await;
        broker
            .apply(&[fixture::reassignment_record(topic_id(1), 1, OTHER_NODE, &[OTHER_NODE])])
            .await;
        let hosted: Vec<String> = broker
            .manager
            .partitions()
            .iter()
            .map(|p| p.name().to_string())
            .collect();
        assert_eq!(hosted, ["orders-0", "orders-2"]);
    });
}

#[test]
fn directories_of_unknown_partitions_become_strays() {
    sim::run(7, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        for name in ["gone-3", "__cluster_metadata-0"] {
            broker.disk().create_dir_all(&directory(0).join(name)).unwrap();
        }
        broker.restart().await;
        let mut kinds: Vec<_> = partition_dirs(&broker, 0)
            .into_iter()
            .map(|name| (name.topic_partition.to_string(), name.kind))
            .collect();
        kinds.sort_by(|a, b| a.0.cmp(&b.0));
        let expected = [
            ("__cluster_metadata-0".to_owned(), DirKind::Current),
            ("gone-3".to_owned(), DirKind::Stray),
            ("orders-0".to_owned(), DirKind::Current),
        ];
        assert_eq!(kinds, expected);
    });
}

#[test]
fn topic_configs_apply_to_the_logs() {
    sim::run(8, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 2).await;
        let long = "x".repeat(600);
        broker.append("orders", 1, &[&long]).unwrap();
        broker.set_config("max.message.bytes", "500").await;
        for partition in 0..2 {
            assert!(broker.append("orders", partition, &["short"]).is_ok());
            let rejected = broker.append("orders", partition, &[&long]);
            assert!(matches!(rejected, Err(PartitionError::Log(_))), "{partition}");
        }
        // The configuration overrides of a new topic apply as soon as the topic is created.
        let mut records = topic_records("limited", topic_id(2), 1);
        records.push(topic_config_record("limited", "max.message.bytes", "300"));
        broker.apply(&records).await;
        assert!(broker.append("limited", 0, &["short"]).is_ok());
        assert!(broker.append("limited", 0, &[&long]).is_err());
    });
}

#[test]
fn records_are_deleted_up_to_the_high_watermark() {
    sim::run(9, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.append("orders", 0, &["b"]).unwrap();
        let partition = broker.partition("orders", 0);
        for beyond in [-1, 3] {
            let rejected = partition.delete_records(Some(Offset(beyond))).result().await;
            assert!(
                matches!(rejected, Err(PartitionError::OffsetOutOfRange { .. })),
                "{beyond}"
            );
        }
        assert_eq!(
            partition.delete_records(Some(Offset(1))).result().await.unwrap(),
            Offset(1)
        );
        assert_eq!(broker.read("orders", 0, 1, ReadUncommitted), ["b"]);
        assert!(broker.try_read("orders", 0, 0, ReadUncommitted).is_err());
        assert_eq!(partition.delete_records(None).result().await.unwrap(), Offset(2));
        broker.restart().await;
        let earliest = list_offset(&broker, OffsetQuery::Earliest, ReadUncommitted);
        assert_eq!(earliest, Some(Offset(2)));

        broker.set_config("cleanup.policy", "compact").await;
        let rejected = broker.partition("orders", 0).delete_records(None).result().await;
        assert!(matches!(rejected, Err(PartitionError::DeletionNotAllowed)));
    });
}

#[test]
fn an_open_transaction_limits_read_committed_consumers() {
    sim::run(10, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["before"]).unwrap();
        broker
            .append_batch("orders", 0, build_batch(transactional_spec(7, 0), &["inside"]))
            .unwrap();
        broker.append("orders", 0, &["after"]).unwrap();
        assert_eq!(broker.read("orders", 0, 0, ReadCommitted), ["before"]);
        assert_eq!(
            broker.read("orders", 0, 0, ReadUncommitted),
            ["before", "inside", "after"]
        );
        assert_eq!(
            list_offset(&broker, OffsetQuery::Latest, ReadCommitted),
            Some(Offset(1))
        );
        assert_eq!(
            list_offset(&broker, OffsetQuery::Latest, ReadUncommitted),
            Some(Offset(3))
        );
        assert_eq!(
            list_offset(&broker, OffsetQuery::At(NOW), ReadCommitted),
            Some(Offset(0))
        );
        assert_eq!(
            list_offset(&broker, OffsetQuery::At(Timestamp(NOW.0 + 1)), ReadCommitted),
            None
        );
        let marker = batches::marker(7, 0, false, NOW);
        broker.append_batch("orders", 0, marker).unwrap();
        assert_eq!(
            list_offset(&broker, OffsetQuery::Latest, ReadCommitted),
            Some(Offset(4))
        );
        let read = broker.try_read("orders", 0, 0, ReadCommitted).unwrap();
        let aborted: Vec<_> = read.aborted.unwrap().iter().map(|txn| txn.first_offset).collect();
        assert_eq!(aborted, [Offset(1)]);
        assert!(
            broker
                .try_read("orders", 0, 0, ReadUncommitted)
                .unwrap()
                .aborted
                .is_none()
        );
    });
}

fn park_until_commit(broker: &TestBroker, topic: &str, partition: i32) -> (Wake, klamm_replica::ParkGuard) {
    let wake = Wake::new();
    let parked = broker.partition(topic, partition).park(&wake, Events::OF_COMMIT);
    (wake, parked)
}

fn list_offset(broker: &TestBroker, query: OffsetQuery, isolation: Isolation) -> Option<Offset> {
    let listed = broker
        .partition("orders", 0)
        .list_offset(query, isolation, LeaderEpoch::NONE);
    listed.unwrap().map(|listed| listed.offset)
}

fn partition_dirs(broker: &TestBroker, number: usize) -> Vec<DirName> {
    let entries = broker.disk().list(&directory(number)).unwrap().into_iter();
    entries
        .filter(|entry| entry.is_dir)
        .filter_map(|entry| DirName::parse(&entry.name))
        .collect()
}

fn dir_kinds(broker: &TestBroker, number: usize) -> Vec<DirKind> {
    partition_dirs(broker, number)
        .into_iter()
        .map(|name| name.kind)
        .collect()
}

#[test]
fn a_broker_hosts_only_its_assigned_partitions() {
    sim::run(11, |simulation: Simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        let mut records = topic_records("orders", topic_id(1), 1);
        records.push(partition_record(topic_id(1), 1, &[OTHER_NODE], OTHER_NODE));
        broker.apply(&records).await;
        assert_eq!(broker.manager.partitions().len(), 1);
        assert_eq!(NODE, NodeId(1));
    });
}
