//! Tests how the broker chooses a partition's directory when topics are recreated, log directories are removed and added,
//! or stale copies exist.

use std::time::Duration;

use crate::fixture::{
    NODE, OTHER_NODE, TestBroker, copy_dir, directory, directory_id, directory_record, leader_and_isr_record,
    reassignment_record, remove_topic_record, topic_id, topic_records,
};
use klamm_io::sim::{self, Fault, FaultKind};
use klamm_io::{Disk, OpenMode, time};
use klamm_log::{DirKind, DirName, OffsetCheckpoint};
use klamm_replica::Isolation;
use klamm_types::{BrokerEpoch, LeaderEpoch, Offset, PartitionId};

use Isolation::ReadUncommitted;

/// Counts the current and the stray partition directories.
fn count_partition_dirs(broker: &TestBroker, number: usize) -> (usize, usize) {
    let entries = broker.disk().list(&directory(number)).unwrap().into_iter();
    let kinds = entries.filter_map(|entry| DirName::parse(&entry.name).map(|name| name.kind));
    kinds.fold((0, 0), |(current, strays), kind| match kind {
        DirKind::Current => (current + 1, strays),
        DirKind::Stray => (current, strays + 1),
        DirKind::Future | DirKind::Delete => (current, strays),
    })
}

fn log_end_offset(broker: &TestBroker, partition: i32) -> Option<i64> {
    let replica = broker.manager.partition_by_name("orders", PartitionId(partition))?;
    replica.log_end_offset().map(|offset| offset.0)
}

fn append(broker: &TestBroker, count: usize) {
    for _ in 0..count {
        broker.append("orders", 0, &["a"]).unwrap();
    }
}

#[test]
fn a_topic_recreated_just_before_a_kill_has_all_its_partitions() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 2, 20).await;
        broker.append_to_each(0..20, &["old"]);
        // The metadata change is durable, but the broker has not applied it.
        broker.replay(&[remove_topic_record(topic_id(1))]);
        broker.replay(&topic_records("orders", topic_id(2), 20));
        broker.kill_and_restart().await;
        for partition in 0..20 {
            assert_eq!(broker.partition("orders", partition).topic_id(), topic_id(2));
            assert_eq!(broker.read("orders", partition, 0, ReadUncommitted), [""; 0]);
            broker.append("orders", partition, &["new"]).unwrap();
        }
        let first = count_partition_dirs(&broker, 0);
        let second = count_partition_dirs(&broker, 1);
        assert_eq!((first.0 + second.0, first.1 + second.1), (20, 20));
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 19, 0, ReadUncommitted), ["new"]);
    });
}

#[test]
fn a_log_whose_topic_id_was_lost_in_a_power_loss_is_not_used_for_a_recreated_topic() {
    sim::run(9, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        append(&broker, 10);
        broker.replay(&[remove_topic_record(topic_id(1))]);
        broker.replay(&topic_records("orders", topic_id(2), 1));
        let path = directory(0).join("orders-0/partition.metadata");
        broker.disk().remove_file(&path).unwrap();
        broker.kill_and_restart().await;
        assert_eq!(
            (log_end_offset(&broker, 0), count_partition_dirs(&broker, 0)),
            (Some(0), (1, 1))
        );
    });
}

#[test]
fn a_recreated_topic_does_not_inherit_the_log_start_offset() {
    sim::run(8, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        append(&broker, 100);
        broker
            .partition("orders", 0)
            .delete_records(Some(Offset(80)))
            .result()
            .await
            .unwrap();
        broker.manager.checkpoint_log_starts();
        broker.replay(&[remove_topic_record(topic_id(1))]);
        broker.replay(&topic_records("orders", topic_id(2), 1));
        broker.kill_and_restart().await;
        append(&broker, 5);
        // Crash before the next periodic checkpoint, which is a minute away.
        broker.kill_and_restart().await;
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted).len(), 5);
    });
}

#[test]
fn a_topic_deleted_while_it_is_opening_does_not_pass_on_its_log_start_offset() {
    sim::run(8, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        append(&broker, 100);
        broker
            .partition("orders", 0)
            .delete_records(Some(Offset(80)))
            .result()
            .await
            .unwrap();
        broker.manager.checkpoint_log_starts();
        broker
            .kill_and_apply_during_startup(&[remove_topic_record(topic_id(1))])
            .await;
        assert_eq!(count_partition_dirs(&broker, 0), (0, 0));
        broker.create_topic("orders", topic_id(2), 1).await;
        append(&broker, 5);
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted).len(), 5);
    });
}

#[test]
fn the_metadata_selects_the_current_log_over_a_stale_copy() {
    for current_dir in [0, 1] {
        sim::run(2, |simulation| async move {
            let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
            append(&broker, 10);
            broker.restart().await;
            let path = |number: usize| directory(number).join("orders-0");
            copy_dir(broker.disk(), &path(0), &path(2));
            append(&broker, 90);
            broker.restart().await;
            // The real log is in the first or the second directory.
            copy_dir(broker.disk(), &path(0), &path(3));
            broker.disk().remove_dir_all(&path(0)).unwrap();
            copy_dir(broker.disk(), &path(3), &path(current_dir));
            copy_dir(broker.disk(), &path(2), &path(1 - current_dir));
            broker.replay(&[directory_record(topic_id(1), 0, current_dir)]);
            // Avoid a clean shutdown, which would write the files of a log that has been moved.
            broker.kill_and_restart_with_dirs(&[0, 1]).await;
            assert_eq!(log_end_offset(&broker, 0), Some(100));
            assert_eq!(broker.partition("orders", 0).directory_id(), directory_id(current_dir));
            assert_eq!(
                (count_partition_dirs(&broker, 0), count_partition_dirs(&broker, 1)),
                ((1, 0), (1, 0))
            );
        });
    }
}

#[test]
fn ambiguous_copies_stay_untouched_and_the_partition_stays_offline() {
    sim::run(3, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        append(&broker, 10);
        broker.restart().await;
        copy_dir(
            broker.disk(),
            &directory(0).join("orders-0"),
            &directory(1).join("orders-0"),
        );
        broker.replay(&[directory_record(topic_id(1), 0, 7)]);
        broker.restart_with_dirs(&[0, 1]).await;
        assert_eq!(log_end_offset(&broker, 0), None);
        assert_eq!(
            (count_partition_dirs(&broker, 0), count_partition_dirs(&broker, 1)),
            ((1, 0), (1, 0))
        );
        // The partition is back online as soon as one copy is removed.
        broker.disk().remove_dir_all(&directory(0).join("orders-0")).unwrap();
        broker.restart().await;
        assert_eq!(log_end_offset(&broker, 0), Some(10));
    });
}

#[test]
fn a_log_directory_can_be_removed_and_added_back() {
    for appended_count in [0, 5] {
        sim::run(4, |simulation| async move {
            let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
            broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
            append(&broker, 10);
            broker.restart_with_dirs(&[1]).await;
            // As in Kafka, the only replica restarts empty and its new directory is reported to the controller.
            assert_eq!(log_end_offset(&broker, 0), Some(0));
            broker.apply(&[directory_record(topic_id(1), 0, 1)]).await;
            append(&broker, appended_count);
            broker.restart_with_dirs(&[0, 1]).await;
            let (expected, strays) = match appended_count {
                // The broker chooses the copy that has records over the copy that was never written to.
                0 => (10, 1),
                // Each copy has records that the other copy lacks, so the broker uses the copy that the metadata assigns
                // and keeps both copies.
                appended => (i64::try_from(appended).unwrap(), 0),
            };
            assert_eq!(log_end_offset(&broker, 0), Some(expected));
            assert_eq!(count_partition_dirs(&broker, 0), (1, 0));
            assert_eq!(count_partition_dirs(&broker, 1), (1 - strays, strays));
        });
    }
}

#[test]
fn a_stale_copy_does_not_replace_a_log_whose_directory_is_missing() {
    sim::run(9, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
        append(&broker, 10);
        broker.restart_with_dirs(&[1]).await;
        broker.apply(&[directory_record(topic_id(1), 0, 1)]).await;
        // Remove and restore the leadership, as the controller does when a broker restarts.
        broker.set_leader(0, -1, &[NODE.0]).await;
        broker.set_leader(0, NODE.0, &[NODE.0]).await;
        append(&broker, 5);
        broker.replay(&[leader_and_isr_record(topic_id(1), 0, -1, &[NODE.0])]);
        broker.restart_with_dirs(&[0]).await;
        assert_eq!(log_end_offset(&broker, 0), None);
        assert_eq!(count_partition_dirs(&broker, 0), (1, 0));
        broker.restart_with_dirs(&[0, 1]).await;
        assert_eq!(log_end_offset(&broker, 0), Some(5));
        // The operator abandons the missing directory and accepts the stale copy.
        let metadata_file = directory(0).join("orders-0/partition.metadata");
        broker.manager.close(BrokerEpoch(5)).await;
        broker.disk().remove_file(&metadata_file).unwrap();
        broker.kill_and_restart_with_dirs(&[0]).await;
        assert_eq!(log_end_offset(&broker, 0), Some(10));
    });
}

#[test]
fn a_known_duplicate_does_not_replace_the_log_later() {
    sim::run(11, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
        append(&broker, 10);
        let path = |number: usize| directory(number).join("orders-0");
        copy_dir(broker.disk(), &path(0), &path(1));
        broker.kill_and_restart_with_dirs(&[0, 1]).await;
        for leader in [-1, NODE.0] {
            broker.set_leader(0, leader, &[NODE.0]).await;
        }
        append(&broker, 5);
        broker.replay(&[leader_and_isr_record(topic_id(1), 0, -1, &[NODE.0])]);
        broker.kill_and_restart_with_dirs(&[1]).await;
        assert_eq!(log_end_offset(&broker, 0), None);
        broker.kill_and_restart_with_dirs(&[0, 1]).await;
        assert_eq!(log_end_offset(&broker, 0), Some(15));
    });
}

#[test]
fn a_log_that_was_moved_by_hand_is_loaded() {
    sim::run(10, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
        for leader in [-1, NODE.0, -1, NODE.0] {
            broker.set_leader(0, leader, &[NODE.0]).await;
        }
        append(&broker, 10);
        broker.restart().await;
        broker.replay(&[leader_and_isr_record(topic_id(1), 0, -1, &[NODE.0])]);
        let path = |number: usize| directory(number).join("orders-0");
        copy_dir(broker.disk(), &path(0), &path(1));
        broker.kill_and_restart_with_dirs(&[1]).await;
        assert_eq!(log_end_offset(&broker, 0), Some(10));
    });
}

#[test]
fn a_copy_does_not_replace_an_offline_log() {
    sim::run(5, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 2, 1).await;
        append(&broker, 10);
        let current_dir = usize::from(broker.partition("orders", 0).directory_id() == directory_id(1));
        broker.replay(&[directory_record(topic_id(1), 0, current_dir)]);
        copy_dir(
            broker.disk(),
            &directory(current_dir).join("orders-0"),
            &directory(1 - current_dir).join("orders-0"),
        );
        broker.kill_and_restart_without_dir(current_dir).await;
        assert_eq!(log_end_offset(&broker, 0), None);
        assert_eq!(count_partition_dirs(&broker, 1 - current_dir), (1, 0));
        broker.kill_and_restart().await;
        assert_eq!(log_end_offset(&broker, 0), Some(10));
    });
}

#[test]
fn the_latest_metadata_applies_when_a_log_finishes_opening() {
    sim::run(6, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 2);
        // None of these metadata changes waits for the disk work of the previous changes.
        broker.apply_without_waiting(&topic_records("orders", topic_id(1), 100));
        broker.apply_without_waiting(&[leader_and_isr_record(topic_id(1), 0, NODE.0, &[NODE.0])]);
        broker.apply_without_waiting(&[reassignment_record(topic_id(1), 1, OTHER_NODE, &[OTHER_NODE])]);
        broker.manager.wait_for_disk_work().await;
        assert_eq!(broker.partition("orders", 0).leader_epoch(), LeaderEpoch(1));
        assert!(broker.manager.partition_by_name("orders", PartitionId(1)).is_none());
        assert_eq!(broker.manager.partitions().len(), 99);
        append(&broker, 1);

        broker.apply_without_waiting(&[remove_topic_record(topic_id(1))]);
        assert!(broker.manager.partitions().is_empty());
        broker.apply_without_waiting(&topic_records("orders", topic_id(2), 100));
        broker.apply_without_waiting(&[remove_topic_record(topic_id(2))]);
        broker.apply_without_waiting(&topic_records("orders", topic_id(3), 100));
        broker.manager.wait_for_disk_work().await;
        assert_eq!(broker.manager.partitions().len(), 100);
        assert_eq!(broker.partition("orders", 0).topic_id(), topic_id(3));
        assert_eq!(broker.partition("orders", 0).log_end_offset(), Some(Offset(0)));
        assert_eq!(
            count_partition_dirs(&broker, 0).0 + count_partition_dirs(&broker, 1).0,
            100
        );
    });
}

#[test]
fn role_changes_do_not_wait_for_disk_work() {
    sim::run(7, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.apply_without_waiting(&topic_records("payments", topic_id(2), 500));
        broker.apply_without_waiting(&[leader_and_isr_record(topic_id(1), 0, OTHER_NODE, &[NODE.0, OTHER_NODE])]);
        assert!(!broker.partition("orders", 0).is_leader());
        assert!(broker.manager.partition_by_name("payments", PartitionId(0)).is_none());
        assert_eq!(broker.gauge("klamm_replica_busy_partitions"), Some(500));
        broker.manager.wait_for_disk_work().await;
        assert_eq!(broker.manager.partitions().len(), 501);
        assert_eq!(broker.gauge("klamm_replica_busy_partitions"), Some(0));
    });
}

#[test]
fn a_new_partition_avoids_a_full_disk_and_blocks_no_request_if_all_are_full() {
    sim::run(8, |simulation| async move {
        for directory_count in [1, 2] {
            let mut broker = TestBroker::new(&simulation, directory_count);
            let orders = directory(0).join("orders").display().to_string();
            broker.inject(Fault::on_every_change(FaultKind::NoSpace).on_path(orders));
            broker.apply_without_waiting(&topic_records("orders", topic_id(1), 4));
            time::sleep(Duration::from_secs(2)).await;
            let expected = if directory_count == 1 { 0 } else { 4 };
            assert_eq!(broker.manager.partitions().len(), expected);
            broker.manager.readiness().set_applied_offset(Offset(7));
            let leaderships = [(topic_id(1), PartitionId(0), LeaderEpoch(0))];
            let waited = time::timeout(
                Duration::from_secs(1),
                broker.manager.readiness().wait_for_leaderships(&leaderships, Offset(7)),
            );
            waited.await.unwrap();
            broker.disk().clear_faults();
            time::sleep(Duration::from_secs(2)).await;
            assert_eq!(broker.manager.partitions().len(), 4);
            broker.apply(&[remove_topic_record(topic_id(1))]).await;
        }
    });
}

#[test]
fn a_shutdown_does_not_wait_for_disk_space() {
    sim::run(13, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        broker.inject(
            Fault::on_every_change(FaultKind::NoSpace).on_path(directory(0).join("orders").display().to_string()),
        );
        broker.apply_without_waiting(&topic_records("orders", topic_id(1), 1));
        time::sleep(Duration::from_secs(1)).await;
        let tasks = broker.host.io().tasks;
        let aborted = tasks.shutdown(Duration::from_secs(60)).await;
        assert_eq!(aborted, 0);
    });
}

#[test]
fn new_partitions_use_another_directory_if_their_disk_fails_during_creation() {
    for after in [0, 1] {
        sim::run(8, |simulation| async move {
            let mut broker = TestBroker::new(&simulation, 2);
            broker.inject(
                Fault::on_every_change(FaultKind::Io)
                    .on_path(directory(0).join("orders").display().to_string())
                    .after(after),
            );
            broker.apply_without_waiting(&topic_records("orders", topic_id(1), 4));
            time::sleep(Duration::from_secs(2)).await;
            for partition in 0..4 {
                broker.append("orders", partition, &["a"]).unwrap();
                assert_eq!(broker.partition("orders", partition).directory_id(), directory_id(1));
            }
        });
    }
}

#[test]
fn a_cordoned_directory_gets_no_new_partitions() {
    sim::run(8, |simulation| async move {
        let cordoned = |number: usize| format!("cordoned.log.dirs={}\n", directory(number).display());
        let mut broker = TestBroker::with_properties(&simulation, 2, &cordoned(0));
        broker.apply(&topic_records("orders", topic_id(1), 4)).await;
        assert_eq!([0, 1].map(|number| count_partition_dirs(&broker, number).0), [0, 4]);
        assert_eq!(broker.gauge("kafka_log_logmanager_cordonedlogdirectorycount"), Some(1));
        let gauges = |name| [0, 1].map(|number| broker.labeled_gauge(name, &directory(number).display().to_string()));
        assert_eq!(gauges("kafka_log_logmanager_logdirectorycordoned"), [Some(1), Some(0)]);
        assert_eq!(gauges("kafka_log_logmanager_logdirectoryoffline"), [Some(0), Some(0)]);
    });
}

#[test]
fn an_idle_log_is_loaded_from_a_directory_with_a_new_id() {
    sim::run(12, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.apply(&[directory_record(topic_id(1), 0, 0)]).await;
        append(&broker, 10);
        // The restart persists the leader epoch of these records.
        broker.restart().await;
        for leader in [-1, NODE.0] {
            broker.set_leader(0, leader, &[NODE.0]).await;
        }
        broker.restart().await;
        broker.replay(&[leader_and_isr_record(topic_id(1), 0, -1, &[NODE.0])]);
        // Copy the same files into a log directory with another directory ID.
        let path = |number: usize| directory(number).join("orders-0");
        copy_dir(broker.disk(), &path(0), &path(1));
        let name = OffsetCheckpoint::RecoveryPoint.file_name();
        let bytes = broker.disk().read(&directory(0).join(name)).unwrap();
        let file = broker.disk().open(&directory(1).join(name), OpenMode::Create).unwrap();
        file.write_all_at(&bytes, 0).unwrap();
        broker.kill_and_restart_with_dirs(&[1]).await;
        assert_eq!(log_end_offset(&broker, 0), Some(10));
    });
}
