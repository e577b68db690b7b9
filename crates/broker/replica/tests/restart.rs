//! Tests shutdowns, crashes and disk failures: acknowledged data survives, and a failure affects only the data on the
//! failed disk.

use std::time::Duration;

use crate::fixture::{
    NODE, TestBroker, create_manager, directory, directory_id, leader_and_isr_record, partition_record,
    remove_topic_record, topic_id, topic_records,
};
use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::{Disk, OpenMode, time};
use klamm_log::{OffsetCheckpoint, partition_metadata};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_replica::{DirectoryAssignment, Isolation, OffsetQuery, PartitionError};
use klamm_types::{BrokerEpoch, LeaderEpoch, Offset, PartitionId, Uuid};

use Isolation::ReadUncommitted;

#[test]
fn a_clean_shutdown_writes_the_marker_and_the_checkpoints() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 200).await;
        broker.append_to_each(0..50, &["a", "b"]);
        broker.restart().await;
        let directory = &broker.manager.directories()[0];
        assert_eq!(
            directory
                .clean_shutdown()
                .and_then(|clean| clean.broker_epoch)
                .map(|e| e.0),
            Some(5)
        );
        for (checkpoint, lines) in [
            (OffsetCheckpoint::RecoveryPoint, 200),
            (OffsetCheckpoint::Replication, 200),
        ] {
            let offsets = directory.log_dir().read_checkpoint(checkpoint).unwrap();
            assert_eq!(offsets.len(), lines);
            assert_eq!(offsets.values().map(|offset| offset.0).sum::<i64>(), 100);
        }
        for partition in 0..50 {
            assert_eq!(broker.read("orders", partition, 0, ReadUncommitted), ["a", "b"]);
        }
        assert!(broker.append("orders", 199, &["c"]).is_ok());
    });
}

#[test]
fn a_directory_with_a_log_that_could_not_be_closed_is_not_clean() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.inject(Fault {
            path_contains: ".timeindex".to_owned(),
            // Make the operation fail twice, because the log closes idle files and retries once.
            times: 2,
            ..Fault::once(DiskOp::Read, FaultKind::OutOfDescriptors)
        });
        broker.restart().await;
        assert!(broker.manager.directories()[0].clean_shutdown().is_none());
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a"]);
    });
}

/// Tests that the other logs are closed even if one log cannot be. Otherwise the next startup would have to recover all
/// logs in full.
#[test]
fn a_log_that_cannot_be_closed_does_not_prevent_closing_the_others() {
    let out_of_descriptors = Fault::once(DiskOp::Read, FaultKind::OutOfDescriptors).times(2);
    for fault in [out_of_descriptors, Fault::once(DiskOp::Write, FaultKind::NoSpace)] {
        check_close_with_fault(fault);
    }
}

fn check_close_with_fault(fault: Fault) {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 2).await;
        broker.append_to_each(0..2, &["a"]);
        broker.inject(fault.on_path("orders-0/00000000000000000000.timeindex"));
        broker.manager.close(BrokerEpoch(5)).await;
        let directory = &broker.manager.directories()[0];
        let recovery_points = directory.log_dir().read_checkpoint(OffsetCheckpoint::RecoveryPoint);
        let recovery_points: Vec<i64> = recovery_points.unwrap().values().map(|offset| offset.0).collect();
        assert_eq!(recovery_points, [0, 1]);
    });
}

#[test]
fn a_shutdown_before_log_recovery_is_not_clean() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 3).await;
        let was_clean = |broker: &TestBroker| broker.manager.directories()[0].clean_shutdown().is_some();
        broker.kill_and_stop_during_startup().await;
        assert!(!was_clean(&broker));
        broker.restart().await;
        assert!(was_clean(&broker));
    });
}

#[test]
fn all_records_survive_a_kill_and_synced_records_survive_a_power_loss() {
    sim::run(2, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 2, 8).await;
        broker.append_to_each(0..4, &["a"]);
        broker.kill_and_restart().await;
        assert!(broker.manager.directories()[0].clean_shutdown().is_none());
        for partition in 0..4 {
            assert_eq!(broker.read("orders", partition, 0, ReadUncommitted), ["a"]);
        }
        // A clean shutdown syncs all records. Records appended after the restart may be lost, but the partition recovers.
        broker.restart().await;
        broker.append_to_each(0..8, &["b"]);
        broker.power_cycle().await;
        for partition in 0..4 {
            let values = broker.read("orders", partition, 0, ReadUncommitted);
            assert_eq!(values.first().map(String::as_str), Some("a"), "{partition}");
        }
        broker.append_to_each(0..8, &["c"]);
    });
}

#[test]
fn rolled_segments_are_synced_in_the_background() {
    sim::run(12, |simulation| async move {
        let mut broker = TestBroker::with_properties(&simulation, 1, "log.segment.bytes=1048576\n");
        broker.create_topic("orders", topic_id(1), 2).await;
        let value = "x".repeat(100_000);
        for round in 0..60 {
            broker.append("orders", 1, &[&value]).unwrap();
            if round % 5 == 0 {
                time::sleep(Duration::from_millis(20)).await;
            }
        }
        time::sleep(Duration::from_secs(1)).await;
        let checkpoint = |broker: &TestBroker| {
            let log_dir = broker.manager.directories()[0].log_dir().clone();
            let offsets = log_dir.read_checkpoint(OffsetCheckpoint::RecoveryPoint).unwrap();
            offsets.values().map(|offset| offset.0).collect::<Vec<_>>()
        };
        // Each segment holds ten batches, and the last segment is the active segment.
        assert_eq!(checkpoint(&broker), [0, 50]);
        broker.power_cycle().await;
        let end = broker.partition("orders", 1).log_end_offset().unwrap();
        assert!(end >= Offset(50), "{end}");
    });
}

#[test]
fn directories_of_a_deleted_topic_are_removed_after_a_restart() {
    sim::run(13, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 3).await;
        broker.create_topic("payments", topic_id(2), 1).await;
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        broker.restart().await;
        let directories = |broker: &TestBroker| {
            let entries = broker.disk().list(&directory(0)).unwrap().into_iter();
            entries.filter(|entry| entry.is_dir).count()
        };
        assert_eq!(directories(&broker), 4);
        // file.delete.delay.ms is a minute by default.
        time::sleep(Duration::from_secs(75)).await;
        assert_eq!(directories(&broker), 1);
    });
}

#[test]
fn topic_ids_are_written_in_the_background() {
    for partitions in [3, 100] {
        sim::run(3, |simulation| async move {
            let broker = TestBroker::with_topic(&simulation, 1, partitions).await;
            let path = |partition| directory(0).join(format!("orders-{partition}"));
            assert!(partition_metadata::read(broker.disk(), &path(0)).is_err());
            time::sleep(Duration::from_secs(2)).await;
            broker.disk().sync_dir(&directory(0)).unwrap();
            for partition in 0..partitions {
                let file = path(partition).join(partition_metadata::FILE_NAME);
                assert!(broker.disk().is_synced(&file).unwrap());
                assert_eq!(
                    partition_metadata::read(broker.disk(), &path(partition)).unwrap(),
                    topic_id(1)
                );
            }
        });
    }
}

#[test]
fn high_watermarks_are_checkpointed_and_restored() {
    sim::run(4, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 2).await;
        broker.append("orders", 1, &["a", "b", "c"]).unwrap();
        time::sleep(Duration::from_secs(6)).await;
        let read = |broker: &TestBroker| {
            let directory = &broker.manager.directories()[0];
            let offsets = directory
                .log_dir()
                .read_checkpoint(OffsetCheckpoint::Replication)
                .unwrap();
            offsets.values().map(|offset| offset.0).collect::<Vec<_>>()
        };
        assert_eq!(read(&broker), [0, 3]);
        // No offset changes, so no checkpoint is written.
        let path = directory(0).join(OffsetCheckpoint::Replication.file_name());
        broker.disk().remove_file(&path).unwrap();
        time::sleep(Duration::from_secs(20)).await;
        assert!(!broker.disk().exists(&path).unwrap());
        broker.append("orders", 0, &["d"]).unwrap();
        time::sleep(Duration::from_secs(6)).await;
        assert_eq!(read(&broker), [1, 3]);
        broker.kill_and_restart().await;
        let latest = broker
            .partition("orders", 1)
            .list_offset(OffsetQuery::Latest, ReadUncommitted, LeaderEpoch::NONE);
        assert_eq!(latest.unwrap().map(|listed| listed.offset), Some(Offset(3)));
    });
}

#[test]
fn a_failing_directory_takes_only_its_partitions_offline() {
    for kind in [FaultKind::Io, FaultKind::TornWrite] {
        sim::run(5, |simulation| async move {
            let mut broker = TestBroker::with_topic(&simulation, 2, 10).await;
            broker.append_to_each(0..10, &["a"]);
            let mut offline = broker.manager.watch_offline();
            let partitions_in = |broker: &TestBroker, number| {
                let all = broker.manager.partitions();
                let in_directory = all
                    .iter()
                    .filter(|partition| partition.directory_id() == directory_id(number));
                in_directory
                    .map(|partition| partition.name().partition.0)
                    .collect::<Vec<_>>()
            };
            let failing = partitions_in(&broker, 0);
            let healthy = partitions_in(&broker, 1);
            assert_eq!((failing.len(), healthy.len()), (5, 5));
            broker.inject(Fault::always(DiskOp::Write, kind).on_path(directory(0).display().to_string()));
            let failed = broker.append("orders", failing[0], &["b"]);
            let Err(PartitionError::Log(error)) = failed else {
                panic!("{failed:?}");
            };
            broker
                .manager
                .log_failed(&broker.partition("orders", failing[0]), &error);
            assert_eq!(*offline.borrow_and_update(), [directory_id(0)]);
            assert_eq!(broker.gauge("kafka_log_logmanager_offlinelogdirectorycount"), Some(1));
            for partition in failing {
                let rejected = broker.append("orders", partition, &["c"]);
                assert!(matches!(rejected, Err(PartitionError::Offline)), "{rejected:?}");
            }
            for partition in healthy {
                broker.append("orders", partition, &["c"]).unwrap();
            }
            // New partitions go to the remaining directory, which shuts down cleanly.
            broker.create_topic("payments", topic_id(2), 2).await;
            broker.append("payments", 1, &["a"]).unwrap();
            broker.restart().await;
            let clean: Vec<bool> = broker
                .manager
                .directories()
                .iter()
                .map(|directory| directory.clean_shutdown().is_some())
                .collect();
            assert_eq!(clean, [false, true]);
        });
    }
}

#[test]
fn checkpoints_are_postponed_while_the_disk_is_full() {
    sim::run(14, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a", "b"]).unwrap();
        let full = Fault::always(DiskOp::Write, FaultKind::NoSpace).on_path("offset-checkpoint");
        let path = directory(0).join(OffsetCheckpoint::Replication.file_name());
        let is_written = |broker: &TestBroker| broker.disk().exists(&path).unwrap();
        broker.inject(full.clone());
        time::sleep(Duration::from_secs(6)).await;
        assert!(!is_written(&broker) && broker.manager.directories()[0].is_online());
        broker.disk().clear_faults();
        time::sleep(Duration::from_secs(6)).await;
        assert!(is_written(&broker));
        // A shutdown is not clean if the next start would trust outdated checkpoints.
        broker.append("orders", 0, &["c"]).unwrap();
        broker.inject(full);
        broker.restart().await;
        assert!(broker.manager.directories()[0].clean_shutdown().is_none());
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b", "c"]);
        // A recreated partition must not inherit the checkpoint entry of a deleted one.
        assert!(is_written(&broker));
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        assert!(!is_written(&broker) && broker.manager.directories()[0].is_online());
    });
}

#[test]
fn deleted_records_stay_deleted_when_another_topic_is_deleted_on_a_full_disk() {
    sim::run(14, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.create_topic("payments", topic_id(2), 1).await;
        for topic in ["orders", "payments"] {
            broker.append(topic, 0, &["a"]).unwrap();
            broker.append(topic, 0, &["b"]).unwrap();
            broker
                .partition(topic, 0)
                .delete_records(Some(Offset(1)))
                .result()
                .await
                .unwrap();
        }
        assert!(broker.manager.checkpoint_log_starts().is_empty());
        let disk = broker.disk();
        let space = disk.space(&directory(0)).unwrap();
        disk.set_capacity(Some(space.total - space.usable));
        broker.apply(&[remove_topic_record(topic_id(2))]).await;
        broker.disk().set_capacity(None);
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 0, 1, ReadUncommitted), ["b"]);
        assert_eq!(broker.partition("orders", 0).log_start_offset(), Some(Offset(1)));
        broker.create_topic("payments", topic_id(3), 1).await;
        assert_eq!(broker.partition("payments", 0).log_start_offset(), Some(Offset(0)));
    });
}

#[test]
fn any_failed_append_takes_the_directory_offline() {
    sim::run(14, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.inject(Fault::once(DiskOp::Write, FaultKind::Io).on_path(".log"));
        // Append like a coordinator, which does not report the error to the replica manager.
        assert!(broker.append("orders", 0, &["a"]).is_err());
        time::sleep(Duration::from_secs(1)).await;
        assert!(!broker.partition("orders", 0).is_online());
        assert_eq!(*broker.manager.watch_offline().borrow(), [directory_id(0)]);
    });
}

#[test]
fn a_log_that_may_be_in_a_failed_directory_is_not_recreated() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 2);
        broker.manager.fail_directory(directory_id(0), "injected by a test");
        let record_in_directory = |partition: i32, directory: Uuid| {
            let mut record = partition_record(topic_id(1), partition, &[NODE.0], NODE.0);
            if let MetadataRecord::Partition(record) = &mut record {
                record.directories = vec![directory];
            }
            record
        };
        let records = [
            vec![topic_records("orders", topic_id(1), 0).remove(0)],
            vec![
                record_in_directory(0, directory_id(0)),
                record_in_directory(1, directory_id(1)),
                record_in_directory(2, Uuid::UNASSIGNED_DIRECTORY),
            ],
        ];
        let assignments = broker.apply(&records.concat()).await;
        let hosted = broker.manager.partitions();
        let hosted: Vec<_> = hosted.iter().map(|partition| partition.name().partition.0).collect();
        assert_eq!(hosted, [1, 2]);
        // Only the unassigned partition must be reported to the controller.
        let expected = DirectoryAssignment {
            topic_id: topic_id(1),
            partition: PartitionId(2),
            directory: directory_id(1),
        };
        assert_eq!(assignments, [expected]);
    });
}

#[test]
fn directory_assignments_are_reported_to_the_controller() {
    sim::run(7, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 2);
        let assignments = broker.apply(&topic_records("orders", topic_id(1), 4)).await;
        let is_accurate = |assignment: &DirectoryAssignment| {
            let hosted = broker
                .manager
                .partition_by_id(assignment.topic_id, assignment.partition);
            hosted.is_some_and(|hosted| hosted.directory_id() == assignment.directory)
        };
        assert_eq!(assignments.len(), 4);
        assert!(assignments.iter().all(is_accurate), "{assignments:?}");
        // Nothing is reported for an assignment that is already correct, or for a change that keeps the directory.
        let directory = assignments[0].directory;
        let assignment = MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: 0,
            topic_id: topic_id(1),
            directories: Some(vec![directory]),
            ..PartitionChangeRecord::default()
        });
        assert_eq!(broker.apply(&[assignment]).await, []);
        assert_eq!(
            broker
                .apply(&[leader_and_isr_record(topic_id(1), 1, NODE.0, &[NODE.0])])
                .await,
            []
        );
    });
}

#[test]
fn many_partitions_stay_within_the_file_descriptor_limit() {
    sim::run(6, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 100).await;
        for value in ["a", "b"] {
            broker.append_to_each(0..100, &[value]);
        }
        for partition in 0..100 {
            assert_eq!(broker.read("orders", partition, 0, ReadUncommitted), ["a", "b"]);
        }
        time::sleep(Duration::from_secs(11)).await;
        let open = broker.gauge("klamm_log_open_files").unwrap();
        let limit = i64::try_from(broker.host.io().disk.open_files_max() / 2).unwrap();
        assert!(open > 0 && open <= limit);
    });
}

#[test]
fn requests_do_not_wait_for_a_partition_that_cannot_be_opened() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 2).await;
        broker.append_to_each(0..2, &["a"]);
        let path = directory(0).join("orders-1/00000000000000000000.log");
        let file = broker.disk().open(&path, OpenMode::ReadWrite).unwrap();
        file.set_len(3 << 30).unwrap();
        broker.kill_and_restart().await;
        assert!(broker.manager.partition_by_id(topic_id(1), PartitionId(1)).is_none());

        broker.manager.readiness().set_applied_offset(Offset(7));
        let leaderships = [0, 1].map(|partition| (topic_id(1), PartitionId(partition), LeaderEpoch(0)));
        let wait = || {
            time::timeout(
                Duration::from_secs(1),
                broker.manager.readiness().wait_for_leaderships(&leaderships, Offset(8)),
            )
        };
        assert!(wait().await.is_err(), "the log may still be opening");
        let (waited, ()) = tokio::join!(wait(), async {
            broker.manager.readiness().set_applied_offset(Offset(8))
        });
        waited.unwrap();
    });
}

#[test]
fn a_topic_is_deleted_even_if_the_disk_is_too_full_to_rename_it() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.inject(Fault::always(DiskOp::Rename, FaultKind::NoSpace).on_path("orders-0"));
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        assert!(!broker.disk().exists(&directory(0).join("orders-0")).unwrap());
    });
}

#[test]
fn a_startup_that_opens_no_log_keeps_the_clean_shutdown_marker() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 3).await;
        broker.manager.close(BrokerEpoch(5)).await;
        drop(broker.host.kill());
        // This process receives no metadata.
        let _manager = create_manager(&broker.host, NODE, &[0], None, "");
        broker.kill_and_restart().await;
        assert!(broker.manager.directories()[0].clean_shutdown().is_some());
        broker.kill_and_restart().await;
        assert!(broker.manager.directories()[0].clean_shutdown().is_none());
    });
}
