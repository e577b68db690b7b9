//! Tests appending records when the disk fails, the disk is slow, or the process has no file descriptors left.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::fixture::{
    self, NODE, TestBroker, leader_and_isr_record, partition_record, remove_topic_record, topic_config_record,
    topic_id, topic_records,
};
use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::{Clock, Io, Monotonic, time};
use klamm_log::AppendOrigin;
use klamm_metadata::MetadataDelta;
use klamm_records::BatchSpec;
use klamm_replica::{Append, Commit, Isolation, PartitionError};
use klamm_types::{ErrorCode, LeaderEpoch, Offset, PartitionId, Timestamp};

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
            let appended = broker.append_all("orders", 0, &["a", "b"]);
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
            assert_eq!(partition.flush_of(Offset(1), LeaderEpoch(0)), lost, "{fault:?}");
            broker.set_leader(0, NODE.0, &[NODE.0]).await;
            let read = broker.try_read("orders", 0, 0, ReadUncommitted);
            assert!(matches!(read, Err(PartitionError::Offline)), "{fault:?}: {read:?}");
        });
    }
}

/// A clock that makes every measured operation take one second while `is_slow` is set.
#[derive(Debug)]
struct SlowClock {
    inner: Arc<dyn Clock>,
    is_slow: AtomicBool,
    ahead: AtomicU64,
}

impl Clock for SlowClock {
    fn wall(&self) -> Timestamp {
        self.inner.wall()
    }

    fn monotonic(&self) -> Monotonic {
        let step = if self.is_slow.load(Ordering::Relaxed) {
            1_000_000_000
        } else {
            0
        };
        let ahead = self.ahead.fetch_add(step, Ordering::Relaxed) + step;
        Monotonic(self.inner.monotonic().0 + ahead)
    }
}

#[test]
fn appends_to_a_slow_disk_are_suspended_until_it_recovers() {
    sim::run(1, |simulation| async move {
        let host = simulation.host("broker");
        let clock = Arc::new(SlowClock {
            inner: host.io().clock,
            is_slow: AtomicBool::new(false),
            ahead: AtomicU64::new(0),
        });
        let io = Io {
            clock: clock.clone(),
            ..host.io()
        };
        let (manager, config) = fixture::create_manager_with_io(io, fixture::NODE, &[0], None, "");
        manager.start_housekeeping(&host.io().tasks, &config);
        let mut image = MetadataDelta::new(fixture::initial_image());
        let records = fixture::topic_records("orders", topic_id(1), 1);
        records.iter().for_each(|record| image.replay(record).unwrap());
        manager.apply_metadata(&image, &image.image().clone());
        manager.wait_for_disk_work().await;
        let partition = manager.partition_by_name("orders", PartitionId(0)).unwrap();
        let append = || {
            let options = Append {
                needs_in_sync_min: false,
                origin: AppendOrigin::Client,
                transaction_version: 0,
            };
            partition.append(&mut fixture::build_batch(BatchSpec::default(), &["a"]), options)
        };

        clock.is_slow.store(true, Ordering::Relaxed);
        assert_eq!(
            append().unwrap().info.first_offset,
            Offset(0),
            "the slow append succeeds"
        );
        assert!(matches!(append(), Err(PartitionError::Stalled)));
        time::sleep(Duration::from_secs(5)).await;
        assert!(
            matches!(append(), Err(PartitionError::Stalled)),
            "the disk is still slow"
        );
        clock.is_slow.store(false, Ordering::Relaxed);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(append().unwrap().info.first_offset, Offset(1));
    });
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
