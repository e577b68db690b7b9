//! Tests appending records when the disk fails or the process has no file descriptors left.

use std::time::Duration;

use crate::fixture::{
    NODE, TestBroker, leader_and_isr_record, partition_record, remove_topic_record, topic_config_record, topic_id,
    topic_records,
};
use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::time;
use klamm_replica::{Commit, Isolation, LeaderStatus, PartitionError};
use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use Isolation::ReadUncommitted;

#[test]
fn consumers_do_not_see_records_whose_write_or_sync_failed() {
    let on_log = |op| Fault::once(op, FaultKind::Io).on_path(".log");
    let out_of_descriptors = Fault::once(DiskOp::SyncDir, FaultKind::OutOfDescriptors);
    for fault in [on_log(DiskOp::Sync), on_log(DiskOp::Write), out_of_descriptors] {
        sim::run(5, |simulation| async move {
            let mut broker = TestBroker::new(&simulation, 1);
            let mut records = topic_records("orders", topic_id(1), 0);
            records.push(partition_record(topic_id(1), 0, &[NODE.0], NODE.0));
            records.push(topic_config_record("orders", "flush.messages", "1"));
            broker.apply(&records).await;
            broker.inject(fault.clone());
            if fault.kind == FaultKind::OutOfDescriptors {
                // Inject the fault again, because the log closes idle files and retries once.
                broker.inject(fault.clone());
            }
            let appended = ["a", "b"].map(|value| broker.append("orders", 0, &[value]));
            assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), [""; 0], "{fault:?}");
            if fault.op == Some(DiskOp::Write) {
                assert!(appended.iter().all(Result::is_err), "{appended:?}");
                // The records stay invisible when the role is applied again.
                broker.apply_without_waiting(&[leader_and_isr_record(topic_id(1), 0, NODE.0, &[NODE.0])]);
                assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), [""; 0]);
                return;
            }
            for appended in appended {
                let appended = appended.unwrap();
                assert!(!appended.is_committed && !appended.is_flushed, "{fault:?}");
            }
            time::sleep(Duration::from_secs(1)).await;
            let partition = broker.partition("orders", 0);
            if fault.kind == FaultKind::OutOfDescriptors {
                // The log has not failed, and the next sync covers all records.
                assert_eq!(partition.commit_of(Offset(1), LeaderEpoch(0)), Commit::Done);
                assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b"]);
                broker.power_cycle().await;
                assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b"]);
                return;
            }
            let lost = Commit::Lost(ErrorCode::KAFKA_STORAGE_ERROR);
            assert_eq!(partition.commit_of(Offset(1), LeaderEpoch(0)), lost, "{fault:?}");
            assert_eq!(
                partition.flush_of(Offset(1), LeaderEpoch(0), LeaderStatus::Confirmed),
                lost,
                "{fault:?}"
            );
            broker.set_leader(0, NODE.0, &[NODE.0]).await;
            let read = broker.try_read("orders", 0, 0, ReadUncommitted);
            assert!(matches!(read, Err(PartitionError::Offline)), "{fault:?}: {read:?}");
        });
    }
}

#[test]
fn running_out_of_file_descriptors_takes_no_directory_or_partition_offline() {
    let out_of_descriptors =
        |op, path: &str, times| Fault::once(op, FaultKind::OutOfDescriptors).on_path(path).times(times);
    let checkpoint = "offset-checkpoint";
    for (op, path) in [
        (DiskOp::Open, checkpoint),
        (DiskOp::SyncDir, "/logs/0"),
        (DiskOp::Open, "partition.metadata"),
    ] {
        sim::run(5, |simulation| async move {
            let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
            broker.append("orders", 0, &["a"]).unwrap();
            broker.inject(out_of_descriptors(op, path, 3));
            // Make sure that all periodic tasks run, as well as the checkpoint writes that a topic deletion triggers.
            broker.create_topic("payments", topic_id(2), 1).await;
            broker.apply(&[remove_topic_record(topic_id(2))]).await;
            time::sleep(Duration::from_secs(200)).await;
            assert!(broker.append("orders", 0, &["b"]).is_ok(), "{op:?} {path}");
            assert!(
                broker
                    .manager
                    .directories()
                    .iter()
                    .all(|directory| directory.is_online())
            );
            broker.kill_and_restart().await;
            assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a", "b"]);
        });
    }
    sim::run(5, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        broker.inject(out_of_descriptors(DiskOp::List, "orders-0", 2));
        broker.create_topic("orders", topic_id(1), 1).await;
        assert!(broker.append("orders", 0, &["a"]).is_ok());
    });
}
