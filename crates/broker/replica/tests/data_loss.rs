//! Tests data loss or corruption that occurs between shutdown and restart: whether the broker reports a clean shutdown at
//! registration, and how it treats the affected logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_client::ClientSecurity;
use klamm_io::metrics::Reading;
use klamm_io::sim::{self, DiskOp, Fault, FaultKind, SimDisk};
use klamm_io::{Disk, OpenMode, time};
use klamm_metadata::{MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_protocol::messages::register_broker_record::RegisterBrokerRecord;
use klamm_replica::{Isolation, PartitionError};
use klamm_types::{BrokerEpoch, Offset, Uuid};

use crate::cluster::Cluster;
use crate::fixture::{
    NODE, OTHER_NODE, TestBroker, copy_dir, create_manager, directory, directory_id, directory_record,
    leader_and_isr_record, reassignment_record, remove_topic_record, topic_config_record, topic_id, topic_records,
};

const SEGMENT: &str = "00000000000000000000.log";

fn orders_dir() -> PathBuf {
    directory(0).join("orders-0")
}

fn write_file(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    disk.open(path, OpenMode::Create)
        .unwrap()
        .write_all_at(bytes, 0)
        .unwrap();
}

fn truncate_file(disk: &SimDisk, path: &Path, removed_bytes: impl Fn(u64) -> u64) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    let len = file.len().unwrap();
    file.set_len(len - removed_bytes(len)).unwrap();
}

/// Creates two batches in `orders-0`, and a copy of that directory with only the first batch in `/backup`.
async fn broker_with_records(simulation: &sim::Simulation) -> TestBroker {
    let broker = TestBroker::with_topic(simulation, 1, 2).await;
    broker.append("orders", 0, &["a"]).unwrap();
    copy_dir(broker.disk(), &orders_dir(), Path::new("/backup"));
    broker.append("orders", 0, &["b"]).unwrap();
    broker
}

/// Starts a broker process up to its registration, and kills it.
fn previous_broker_epoch_at_startup(broker: &mut TestBroker) -> Option<BrokerEpoch> {
    broker.host.kill();
    let (manager, _) = create_manager(&broker.host, NODE, &[0], None, "");
    manager.previous_broker_epoch()
}

type InjectFault = fn(&SimDisk);

fn remove_with_checkpoints(disk: &SimDisk, checkpoints: &[&str]) {
    disk.remove_dir_all(&orders_dir()).unwrap();
    for name in checkpoints {
        let path = directory(0).join(format!("{name}-offset-checkpoint"));
        disk.remove_file(&path).unwrap();
    }
}

/// Each fault injected after a clean shutdown, and the partitions that must be reported as lost. Partition 1 is empty.
const FAULTS: [(&str, InjectFault, &[i32]); 12] = [
    ("none", |_| {}, &[]),
    (
        "an empty partition is removed",
        |disk| disk.remove_dir_all(&directory(0).join("orders-1")).unwrap(),
        &[],
    ),
    (
        "the index is removed",
        |disk| {
            disk.remove_file(&orders_dir().join(SEGMENT).with_extension("index"))
                .unwrap()
        },
        &[],
    ),
    (
        "the partition is removed",
        |disk| remove_with_checkpoints(disk, &[]),
        &[0],
    ),
    (
        "the partition and the recovery points are removed",
        |disk| remove_with_checkpoints(disk, &["recovery-point"]),
        &[0, 1],
    ),
    (
        "the partition and all checkpoints are removed",
        |disk| remove_with_checkpoints(disk, &["recovery-point", "replication"]),
        &[0, 1],
    ),
    (
        "the segment is removed",
        |disk| disk.remove_file(&orders_dir().join(SEGMENT)).unwrap(),
        &[0],
    ),
    (
        "the last byte is truncated",
        |disk| truncate_file(disk, &orders_dir().join(SEGMENT), |_| 1),
        &[0],
    ),
    (
        "the last batch is truncated",
        |disk| truncate_file(disk, &orders_dir().join(SEGMENT), |len| len / 2),
        &[0],
    ),
    (
        "the segment is zeroed",
        |disk| write_file(disk, &orders_dir().join(SEGMENT), &[0; 138]),
        &[0],
    ),
    (
        "an older copy is restored",
        |disk| {
            disk.remove_dir_all(&orders_dir()).unwrap();
            copy_dir(disk, Path::new("/backup"), &orders_dir());
        },
        &[0],
    ),
    (
        "a corrupt leader epoch checkpoint reveals a corrupt batch",
        |disk| {
            disk.flip_bits(&orders_dir().join("leader-epoch-checkpoint"), 0, 1)
                .unwrap();
            disk.flip_bits(&orders_dir().join(SEGMENT), 135, 1).unwrap();
        },
        &[0],
    ),
];

/// Applies `records` and returns the partitions that are reported to be in `directory`.
async fn reported_in(broker: &mut TestBroker, records: &[MetadataRecord], directory: Uuid) -> Vec<i32> {
    let reported = broker.apply(records).await;
    let in_directory = reported.iter().filter(|assignment| assignment.directory == directory);
    let mut partitions: Vec<i32> = in_directory.map(|assignment| assignment.partition.0).collect();
    partitions.sort_unstable();
    partitions
}

async fn may_unfence(broker: &TestBroker) -> bool {
    let reported = broker.manager.wait_until_lost_replicas_reported();
    time::timeout(Duration::from_secs(1), reported).await.is_ok()
}

/// Returns the record that marks a partition of `orders_dir` as lost, without a leader.
fn lost_record(partition_id: i32, elr: &[i32]) -> MetadataRecord {
    MetadataRecord::PartitionChange(PartitionChangeRecord {
        partition_id,
        topic_id: topic_id(1),
        leader: -1,
        isr: Some(Vec::new()),
        eligible_leader_replicas: Some(elr.to_vec()),
        directories: Some(vec![Uuid::LOST_DIRECTORY]),
        ..PartitionChangeRecord::default()
    })
}

#[test]
fn a_log_that_lost_records_after_a_clean_shutdown_is_reported_before_the_broker_is_unfenced() {
    for (name, inject_fault, expected) in FAULTS {
        sim::run(1, |simulation| async move {
            let mut broker = broker_with_records(&simulation).await;
            broker.manager.close(BrokerEpoch(5)).await;
            inject_fault(broker.disk());
            // A startup that never reaches a controller must not overwrite the files that reveal the data loss.
            assert_eq!(
                previous_broker_epoch_at_startup(&mut broker),
                Some(BrokerEpoch(5)),
                "{name}"
            );
            broker.kill_and_restart().await;
            assert_eq!(
                reported_in(&mut broker, &[], Uuid::LOST_DIRECTORY).await,
                expected,
                "{name}"
            );
            assert_eq!(may_unfence(&broker).await, expected.is_empty(), "{name}");

            let records: Vec<_> = expected.iter().map(|partition| lost_record(*partition, &[])).collect();
            assert_eq!(
                reported_in(&mut broker, &records, directory_id(0)).await,
                expected,
                "{name}"
            );
            assert_eq!(may_unfence(&broker).await, expected.is_empty(), "{name}");
            broker
                .apply(&[directory_record(topic_id(1), 0, 0), directory_record(topic_id(1), 1, 0)])
                .await;
            assert!(may_unfence(&broker).await, "{name}");

            broker.restart().await;
            assert!(
                reported_in(&mut broker, &[], Uuid::LOST_DIRECTORY).await.is_empty(),
                "{name}"
            );
        });
    }
}

#[test]
fn a_broker_that_is_killed_before_it_has_reported_a_loss_claims_no_epoch() {
    for (name, inject_fault, _) in FAULTS {
        sim::run(1, |simulation| async move {
            let mut broker = broker_with_records(&simulation).await;
            broker.manager.close(BrokerEpoch(5)).await;
            inject_fault(broker.disk());
            broker.kill_and_restart().await;
            assert_eq!(previous_broker_epoch_at_startup(&mut broker), None, "{name}");
        });
    }
}

/// Tests the behavior under Kafka's controller, which does not remove a lost replica from the ELR.
#[test]
fn a_lost_replica_stays_lost_while_the_elr_has_it_and_another_replica() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        let both = [lost_record(0, &[NODE.0, OTHER_NODE])];
        assert!(reported_in(&mut broker, &both, directory_id(0)).await.is_empty());
        assert!(may_unfence(&broker).await);
        assert_eq!(
            reported_in(&mut broker, &[lost_record(0, &[NODE.0])], directory_id(0)).await,
            [0]
        );
    });
}

#[test]
fn a_log_that_was_moved_by_hand_is_not_reported_as_lost() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        broker.manager.close(BrokerEpoch(5)).await;
        copy_dir(broker.disk(), &orders_dir(), &directory(1).join("orders-0"));
        broker.disk().remove_dir_all(&orders_dir()).unwrap();
        broker.kill_and_restart_with_dirs(&[0, 1]).await;
        assert!(reported_in(&mut broker, &[], Uuid::LOST_DIRECTORY).await.is_empty());
        assert_eq!(broker.read("orders", 0, 0, Isolation::ReadUncommitted), ["a", "b"]);
    });
}

#[test]
fn a_killed_broker_ignores_the_epoch_file_of_an_earlier_release() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        let obsolete = directory(0).join(".klamm_broker_epoch");
        write_file(broker.disk(), &obsolete, b"5 boot-0");
        assert_eq!(previous_broker_epoch_at_startup(&mut broker), None);
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 0, 0, Isolation::ReadUncommitted), ["a", "b"]);
    });
}

#[test]
fn a_failed_sync_among_many_logs_leaves_no_clean_shutdown_marker() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 40).await;
        broker.append_to_each(0..40, &["a"]);
        broker.inject(Fault::once(DiskOp::Sync, FaultKind::Io).on_path(format!("orders-17/{SEGMENT}")));
        broker.manager.close(BrokerEpoch(5)).await;
        assert_eq!(previous_broker_epoch_at_startup(&mut broker), None);
    });
}

#[test]
fn metadata_from_before_the_registration_changes_no_log() {
    let moved_away_and_back = vec![
        reassignment_record(topic_id(1), 0, OTHER_NODE, &[OTHER_NODE]),
        reassignment_record(topic_id(1), 0, 1, &[1]),
    ];
    let short_retention = vec![
        topic_config_record("orders", "retention.bytes", "1"),
        topic_config_record("orders", "retention.bytes", "-1"),
    ];
    for history in [moved_away_and_back, short_retention] {
        sim::run(1, |simulation| async move {
            let mut broker = broker_with_records(&simulation).await;
            broker.manager.close(BrokerEpoch(5)).await;
            let io = broker.host.kill();
            let (manager, config) = create_manager(&broker.host, NODE, &[0], None, "");
            let threads = Arc::new(io.network_threads("test", 1, io.tasks.child("fetchers")).unwrap());
            manager.start_fetching(&threads, "cluster", topic_id(9), ClientSecurity::default());
            manager.start_housekeeping(&io.tasks, &config);
            let first = MetadataDelta::from_snapshot(MetadataImage::default(), broker.image.clone());
            manager.apply_metadata(&first, &broker.image);
            broker.manager = manager;
            for record in history {
                time::sleep(Duration::from_secs(400)).await;
                broker.apply(&[record]).await;
            }
            let registration = RegisterBrokerRecord {
                broker_id: NODE.0,
                incarnation_id: topic_id(9),
                broker_epoch: 70,
                ..RegisterBrokerRecord::default()
            };
            broker.apply(&[MetadataRecord::RegisterBroker(registration)]).await;
            broker.manager.remove_strays().await;
            assert_eq!(broker.read("orders", 0, 0, Isolation::ReadUncommitted), ["a", "b"]);
        });
    }
}

#[test]
fn flushed_records_without_a_topic_id_are_kept_by_a_replica_that_may_be_elected() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        broker.restart().await;
        write_file(broker.disk(), &orders_dir().join("partition.metadata"), &[0; 40]);
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 0, 0, Isolation::ReadUncommitted), ["a", "b"]);
    });
}

#[test]
fn a_recreated_topic_does_not_inherit_records_without_a_topic_id() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        broker.manager.close(BrokerEpoch(5)).await;
        broker
            .disk()
            .remove_file(&orders_dir().join("partition.metadata"))
            .unwrap();
        broker.replay(&[remove_topic_record(topic_id(1))]);
        broker.replay(&topic_records("orders", topic_id(2), 1));
        broker.replay(&[
            reassignment_record(topic_id(2), 0, OTHER_NODE, &[OTHER_NODE, NODE.0]),
            leader_and_isr_record(topic_id(2), 0, OTHER_NODE, &[OTHER_NODE]),
        ]);
        broker.kill_and_restart().await;
        assert_eq!(broker.partition("orders", 0).log_end_offset(), Some(Offset::ZERO));
    });
}

#[test]
fn a_log_that_cannot_be_opened_is_reported_as_lost() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 2, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        copy_dir(broker.disk(), &orders_dir(), &directory(1).join("orders-0"));
        broker.kill_and_restart().await;
        let reported = broker.manager.new_partitions().await.misplaced;
        assert!(
            !reported.is_empty()
                && reported
                    .iter()
                    .all(|assignment| assignment.directory == Uuid::LOST_DIRECTORY)
        );
    });
}

#[test]
fn a_log_on_a_new_disk_is_reported_as_lost_only_if_it_is_empty() {
    for (was_moved, expected) in [(true, directory_id(1)), (false, Uuid::LOST_DIRECTORY)] {
        sim::run(1, |simulation| async move {
            let mut broker = broker_with_records(&simulation).await;
            broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
            if was_moved {
                copy_dir(broker.disk(), &orders_dir(), &directory(1).join("orders-0"));
            }
            broker.restart_with_dirs(&[1]).await;
            let reported = broker.apply(&[]).await;
            let first = reported.iter().find(|assignment| assignment.partition.0 == 0);
            assert_eq!(first.map(|assignment| assignment.directory), Some(expected));
        });
    }
}

#[test]
fn a_violated_invariant_takes_only_its_partition_offline() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        // This broker is the leader but is not in the ISR.
        broker.set_leader(0, NODE.0, &[OTHER_NODE]).await;
        time::sleep(Duration::from_millis(1)).await;
        assert!(matches!(
            broker.append("orders", 0, &["c"]),
            Err(PartitionError::NotLeader)
        ));
        assert!(!broker.partition("orders", 0).is_online());
        broker.append("orders", 1, &["c"]).unwrap();
        let samples = broker.host.io().metrics.list();
        let violations = samples
            .iter()
            .find(|sample| sample.metric.name == "klamm_partition_invariant_violations_total");
        assert!(matches!(violations.unwrap().reading, Reading::Counter(1)));
        let reported = broker.apply(&[]).await;
        assert_eq!(
            reported
                .iter()
                .map(|assignment| assignment.directory)
                .collect::<Vec<_>>(),
            [Uuid::LOST_DIRECTORY]
        );

        broker.replay(&[leader_and_isr_record(topic_id(1), 0, NODE.0, &[NODE.0])]);
        broker.manager.close(BrokerEpoch(5)).await;
        assert_eq!(previous_broker_epoch_at_startup(&mut broker), None);
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 0, 0, Isolation::ReadUncommitted), ["a", "b"]);
    });
}

#[test]
fn a_topic_that_replaces_an_offline_partition_starts_empty() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        broker.manager.remove_strays().await;
        broker.set_leader(0, NODE.0, &[OTHER_NODE]).await;
        time::sleep(Duration::from_millis(1)).await;
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        broker.apply(&topic_records("orders", topic_id(2), 1)).await;
        assert_eq!(broker.partition("orders", 0).log_end_offset(), Some(Offset::ZERO));
    });
}

/// Counts the batches in all segments of a replica.
fn count_batches(disk: &SimDisk) -> usize {
    let segments = disk
        .list(&orders_dir())
        .unwrap()
        .into_iter()
        .filter(|file| file.name.ends_with(".log"));
    let count = |name: &str| klamm_records::Batches::new(&disk.read(&orders_dir().join(name)).unwrap()).count();
    segments.map(|file| count(&file.name)).sum()
}

#[test]
fn a_follower_keeps_a_gap_that_its_leader_has_too() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.set_config("internal.segment.bytes", "150").await;
        for value in ["a", "b", "c", "d", "e", "f"] {
            cluster.append_and_commit(1, &[value]).await;
        }
        let leader = cluster.kill(1);
        let follower = cluster.kill(2);
        let disk = follower.disk.clone();
        for disk in [&leader.disk, &disk] {
            truncate_file(disk, &orders_dir().join(SEGMENT), |len| len / 2);
            let _ = disk.remove_file(&directory(0).join("recovery-point-offset-checkpoint"));
        }
        // A truncation would remove this segment.
        let last_segment = orders_dir().join("00000000000000000004.log");
        cluster.elect(1, &[1]).await;
        cluster.restart(2, follower).await;
        disk.inject(Fault::once(DiskOp::Rename, FaultKind::Io).on_path(last_segment.display().to_string()));
        cluster.restart(1, leader).await;
        time::sleep(Duration::from_secs(5)).await;
        cluster.append_and_commit(1, &["g"]).await;
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.partition(2).log_end_offset(), Some(Offset(7)));
        assert_eq!(count_batches(&disk), 6);
    });
}

/// Tests that a role change does not deadlock with a waiter that is evaluating its condition. The thread that signals the
/// role change holds locks that the condition also takes.
#[test]
#[allow(clippy::disallowed_methods)]
fn a_role_change_is_not_blocked_while_a_waiter_checks_its_condition() {
    sim::run(1, |simulation| async move {
        let manager = TestBroker::new(&simulation, 1).manager;
        let condition = || {
            let manager = manager.clone();
            let (done, signaled) = std::sync::mpsc::sync_channel(1);
            std::thread::spawn(move || {
                manager.readiness().set_applied_offset(Offset(1));
                drop(manager);
                done.send(())
            });
            signaled.recv_timeout(Duration::from_secs(20)).expect("deadlock");
            true
        };
        manager.readiness().wait_until(condition).await;
    });
}

/// Tests that a lost replica reports its real directory again if all eligible replicas are lost. Otherwise, under Kafka's
/// controller, two lost replicas would wait for each other and the partition would stay offline.
#[test]
fn a_lost_replica_returns_if_all_eligible_replicas_are_lost() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_records(&simulation).await;
        let all_lost = MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id: topic_id(1),
            partition_id: 0,
            leader: -1,
            replicas: Some(vec![NODE.0, OTHER_NODE]),
            isr: Some(Vec::new()),
            eligible_leader_replicas: Some(vec![NODE.0, OTHER_NODE]),
            directories: Some(vec![Uuid::LOST_DIRECTORY; 2]),
            ..PartitionChangeRecord::default()
        });
        assert_eq!(reported_in(&mut broker, &[all_lost], directory_id(0)).await, [0]);
        assert!(!may_unfence(&broker).await);
    });
}
