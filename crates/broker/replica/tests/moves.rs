//! Tests moving replicas between log directories. The test acts as the controller.

use std::time::Duration;

use crate::fixture::{self, TestBroker, directory, directory_id, directory_record, remove_topic_record, topic_id};
use klamm_builders::metadata_records;
use klamm_io::{Blocking, Disk, sim, time};
use klamm_log::{DirKind, DirName, LogError};
use klamm_protocol::MetadataRecord;
use klamm_replica::{DirectoryAssignment, Isolation, MoveError};
use klamm_types::{Offset, PartitionId, TopicPartition};

pub(crate) fn start_move(broker: &TestBroker, number: usize) -> Result<(), MoveError> {
    let path = directory(number).display().to_string();
    broker
        .manager
        .moves()
        .move_replica(Blocking::IN_TEST, &TopicPartition::new("orders", 0), &path)
}

/// Returns the kinds of the partition directories in a log directory.
fn dir_kinds(broker: &TestBroker, number: usize) -> Vec<DirKind> {
    let entries = broker.disk().list(&directory(number)).unwrap().into_iter();
    entries
        .filter_map(|entry| DirName::parse(&entry.name).map(|name| name.kind))
        .collect()
}

/// Applies the directory assignments that the broker reports within `timeout`.
pub(crate) async fn apply_assignments(broker: &mut TestBroker, timeout: Duration) -> Vec<DirectoryAssignment> {
    let Ok(new) = time::timeout(timeout, broker.manager.new_partitions()).await else {
        return Vec::new();
    };
    for assignment in &new.misplaced {
        let number = (0..3)
            .find(|number| directory_id(*number) == assignment.directory)
            .unwrap();
        let reported =
            broker.apply_without_waiting(&[directory_record(assignment.topic_id, assignment.partition.0, number)]);
        assert_eq!(reported, [], "the broker reports a different directory than before");
    }
    new.misplaced
}

pub(crate) async fn wait_for_move(broker: &mut TestBroker, number: usize) {
    let is_moved = |broker: &TestBroker| {
        broker.partition("orders", 0).directory_id() == directory_id(number)
            && broker.manager.moves().moving_replicas().is_empty()
    };
    for _ in 0..1000 {
        if is_moved(broker) {
            // Wait for the old log to be renamed, which happens after the swap.
            time::sleep(Duration::from_secs(1)).await;
            return;
        }
        apply_assignments(broker, Duration::from_millis(5)).await;
    }
    panic!(
        "the move did not complete: {:?}",
        broker.manager.moves().moving_replicas()
    );
}

/// Creates a single-partition topic with small segments in the first of three log directories.
pub(crate) async fn start_broker(simulation: &klamm_io::sim::Simulation) -> TestBroker {
    let mut broker = TestBroker::new(simulation, 3);
    let mut records = fixture::topic_records("orders", topic_id(1), 1);
    records.extend([
        directory_record(topic_id(1), 0, 0),
        fixture::topic_config_record("orders", "internal.segment.bytes", "1024"),
    ]);
    broker.apply(&records).await;
    broker
}

fn append(broker: &TestBroker, numbers: std::ops::Range<i32>) {
    for number in numbers {
        broker.append("orders", 0, &[&number.to_string()]).unwrap();
    }
}

/// Returns all records from offset `from` on. Each record is in its own batch.
pub(crate) fn records_from(broker: &TestBroker, from: i64) -> Vec<String> {
    let mut records = Vec::new();
    let end = broker.partition("orders", 0).log_end_offset().unwrap().0;
    while from + (records.len() as i64) < end {
        let read = broker.read("orders", 0, from + records.len() as i64, Isolation::ReadUncommitted);
        assert!(!read.is_empty());
        records.extend(read);
    }
    records
}

pub(crate) fn numbers(range: std::ops::Range<i32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[test]
fn a_replica_moves_while_it_is_written_to() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..100);
        start_move(&broker, 1).unwrap();
        let moving = broker.manager.moves().moving_replicas();
        assert_eq!((moving[0].directory, moving[0].lag), (directory_id(1), 100));
        for round in 0..20 {
            append(&broker, 100 + round * 10..110 + round * 10);
            apply_assignments(&mut broker, Duration::from_micros(200)).await;
        }
        wait_for_move(&mut broker, 1).await;
        assert_eq!(records_from(&broker, 0), numbers(0..300));
        assert_eq!(
            (dir_kinds(&broker, 0), dir_kinds(&broker, 1)),
            (vec![DirKind::Delete], vec![DirKind::Current])
        );
        append(&broker, 300..310);
        for _ in 0..2 {
            broker.restart().await;
            assert_eq!(records_from(&broker, 0), numbers(0..310));
            broker.kill_and_restart().await;
        }
        assert_eq!(broker.partition("orders", 0).directory_id(), directory_id(1));
    });
}

#[test]
fn a_move_resumes_after_a_kill_at_any_moment() {
    let mut resumed = 0;
    for micros in (0..4000).step_by(50) {
        resumed += sim::run(micros + 1, |simulation| async move {
            let mut broker = start_broker(&simulation).await;
            append(&broker, 0..400);
            broker
                .partition("orders", 0)
                .delete_records(Some(Offset(123)))
                .result()
                .await
                .unwrap();
            broker.manager.checkpoint_log_starts();
            start_move(&broker, 1).unwrap();
            let crash_time = time::sleep(Duration::from_micros(micros));
            tokio::select! {
                biased;
                () = crash_time => {}
                () = async { loop { apply_assignments(&mut broker, Duration::from_secs(1)).await; } } => {}
            }
            let had_moved = broker.partition("orders", 0).directory_id() == directory_id(1);
            if micros % 100 == 0 {
                broker.kill_and_restart().await;
            } else {
                broker.power_cycle().await;
            }
            let start = broker.partition("orders", 0).log_start_offset();
            // A power loss may discard unsynced records, and also a log start offset that points into those records.
            if micros % 100 == 0 {
                assert_eq!(start, Some(Offset(123)), "after {micros} µs");
                wait_for_move(&mut broker, 1).await;
                assert_eq!(records_from(&broker, 123), numbers(123..400), "after {micros} µs");
                assert!(!dir_kinds(&broker, 0).contains(&DirKind::Current));
                assert_eq!(dir_kinds(&broker, 1), [DirKind::Current]);
                check_recreated_topic(&mut broker).await;
            }
            u32::from(!had_moved)
        });
    }
    assert!((10..80).contains(&resumed), "{resumed} were interrupted");
}

/// Checks that a recreated topic does not inherit the moved log's start offset.
async fn check_recreated_topic(broker: &mut TestBroker) {
    broker.apply(&[remove_topic_record(topic_id(1))]).await;
    let mut records = fixture::topic_records("orders", topic_id(2), 1);
    records.push(directory_record(topic_id(2), 0, 1));
    broker.apply(&records).await;
    append(broker, 0..10);
    assert_eq!(broker.partition("orders", 0).log_start_offset(), Some(Offset(0)));
    broker.restart().await;
    assert_eq!(records_from(broker, 0), numbers(0..10));
}

#[test]
fn a_new_destination_or_a_topic_deletion_cancels_a_move() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..50);
        start_move(&broker, 1).unwrap();
        start_move(&broker, 2).unwrap();
        assert_eq!(dir_kinds(&broker, 1), [DirKind::Delete]);
        wait_for_move(&mut broker, 2).await;
        assert_eq!(records_from(&broker, 0), numbers(0..50));
        start_move(&broker, 0).unwrap();
        // A move to the current directory cancels the move.
        start_move(&broker, 2).unwrap();
        assert_eq!(broker.manager.moves().moving_replicas(), []);
        start_move(&broker, 1).unwrap();
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        assert_eq!(broker.manager.moves().moving_replicas(), []);
        for number in 0..3 {
            assert!(dir_kinds(&broker, number).iter().all(|kind| *kind == DirKind::Delete));
        }
    });
}

/// Tests that a future log is recreated if a power loss erased its topic ID but left its records.
#[test]
fn a_future_log_that_lost_its_topic_id_is_recreated() {
    sim::run(5, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..50);
        start_move(&broker, 1).unwrap();
        assert_eq!(broker.manager.new_partitions().await.misplaced.len(), 1);
        let copy = broker.disk().list(&directory(1)).unwrap();
        let copy = copy.iter().find(|entry| entry.name.ends_with("-future")).unwrap();
        let metadata_file = directory(1).join(&copy.name).join("partition.metadata");
        broker.disk().flip_bits(&metadata_file, 0, 0xff).unwrap();
        broker.kill_and_restart().await;
        wait_for_move(&mut broker, 1).await;
        assert_eq!(records_from(&broker, 0), numbers(0..50));
    });
}

#[test]
fn a_move_resumes_after_all_records_are_deleted() {
    sim::run(5, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..50);
        start_move(&broker, 1).unwrap();
        assert_eq!(broker.manager.new_partitions().await.misplaced.len(), 1);
        broker
            .partition("orders", 0)
            .delete_records(None)
            .result()
            .await
            .unwrap();
        broker.manager.checkpoint_log_starts();
        broker.kill_and_restart().await;
        wait_for_move(&mut broker, 1).await;
        assert_eq!(broker.partition("orders", 0).log_start_offset(), Some(Offset(50)));
    });
}

#[test]
fn a_failed_destination_leaves_the_replica_in_its_source_directory() {
    sim::run(1, |simulation| async move {
        let broker = start_broker(&simulation).await;
        append(&broker, 0..50);
        start_move(&broker, 1).unwrap();
        // The controller has not responded yet.
        let assignments = broker.manager.new_partitions().await.misplaced;
        assert_eq!(assignments[0].directory, directory_id(1));
        broker.manager.fail_directory(directory_id(1), "injected by a test");
        append(&broker, 50..60);
        let assignments = broker.manager.new_partitions().await.misplaced;
        assert_eq!(assignments[0].directory, directory_id(0));
        assert_eq!(broker.manager.moves().moving_replicas(), []);
        assert_eq!(records_from(&broker, 0), numbers(0..60));
        assert!(matches!(start_move(&broker, 1), Err(MoveError::Offline)));
        assert!(
            matches!(start_move(&broker, 2), Err(MoveError::Offline)),
            "the offline directory may hold a stale copy"
        );
    });
}

#[test]
fn a_future_log_is_recreated_if_a_kill_lowers_the_log_start_offset() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..30);
        broker
            .partition("orders", 0)
            .delete_records(Some(Offset(20)))
            .result()
            .await
            .unwrap();
        start_move(&broker, 1).unwrap();
        time::sleep(Duration::from_secs(1)).await;
        // Simulate a crash before the checkpoint was written.
        let checkpoint = directory(0).join("log-start-offset-checkpoint");
        broker.disk().remove_file(&checkpoint).unwrap();
        broker.kill_and_restart().await;
        assert_eq!(broker.partition("orders", 0).log_start_offset(), Some(Offset(0)));
        wait_for_move(&mut broker, 1).await;
        assert_eq!(records_from(&broker, 0), numbers(0..30));
    });
}

#[test]
fn a_read_error_on_the_source_after_a_move_takes_only_the_source_offline() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..10);
        start_move(&broker, 1).unwrap();
        wait_for_move(&mut broker, 1).await;
        let error = LogError::Disk {
            action: "read",
            path: directory(0).join("orders-0/00000000000000000000.log"),
            source: std::io::Error::other("input/output error"),
        };
        broker.manager.log_failed(&broker.partition("orders", 0), &error);
        assert_eq!(*broker.manager.watch_offline().borrow(), [directory_id(0)]);
        assert_eq!(records_from(&broker, 0), numbers(0..10));
    });
}

#[test]
fn a_future_log_replaces_a_replica_whose_directory_is_gone() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation).await;
        append(&broker, 0..50);
        start_move(&broker, 1).unwrap();
        let assignments = broker.manager.new_partitions().await.misplaced;
        assert_eq!(assignments[0].directory, directory_id(1));
        broker.replay(&[directory_record(topic_id(1), 0, 1)]);
        broker.kill_and_restart_with_dirs(&[1, 2]).await;
        assert_eq!(records_from(&broker, 0), numbers(0..50));
        assert_eq!(dir_kinds(&broker, 1), [DirKind::Current]);
    });
}

/// Sets up an almost complete move from the first log directory to the second. The metadata assigns the replica to the
/// second directory, whose future log has 50 of the 55 records. The third directory holds a stale copy with ten records.
async fn broker_with_almost_complete_move(simulation: &sim::Simulation) -> TestBroker {
    let mut broker = start_broker(simulation).await;
    append(&broker, 0..10);
    fixture::copy_dir(
        broker.disk(),
        &directory(0).join("orders-0"),
        &directory(2).join("orders-0"),
    );
    broker.kill_and_restart().await;
    append(&broker, 10..50);
    start_move(&broker, 1).unwrap();
    while broker.manager.new_partitions().await.misplaced.is_empty() {}
    broker.replay(&[directory_record(topic_id(1), 0, 1)]);
    append(&broker, 50..55);
    broker
}

/// Renames the future log to a name that Kafka would generate.
fn rename_future(broker: &TestBroker) {
    let entries = broker.disk().list(&directory(1)).unwrap();
    let future = entries.iter().find(|entry| entry.name.ends_with("-future")).unwrap();
    let foreign = directory(1).join("orders-0.0f2b6d5e55a54c0f8a0c6b0f6f0b9a3e-future");
    broker
        .disk()
        .rename(&directory(1).join(&future.name), &foreign)
        .unwrap();
}

#[test]
fn a_stale_copy_is_not_mistaken_for_the_source_of_a_move() {
    // The source log was moved by hand to the fourth log directory.
    for (directories, end) in [(&[2, 1, 0][..], 55), (&[2, 1], 50), (&[2, 1, 3], 55)] {
        for is_foreign in [false, true] {
            sim::run(1, |simulation| async move {
                let mut broker = broker_with_almost_complete_move(&simulation).await;
                fixture::copy_dir(
                    broker.disk(),
                    &directory(0).join("orders-0"),
                    &directory(3).join("orders-0"),
                );
                if is_foreign {
                    rename_future(&broker);
                }
                broker.kill_and_restart_with_dirs(directories).await;
                wait_for_move(&mut broker, 1).await;
                assert_eq!(
                    records_from(&broker, 0),
                    numbers(0..end),
                    "{directories:?} {is_foreign}"
                );
                assert_eq!(dir_kinds(&broker, 2), [DirKind::Current], "the stale copy is untouched");
            });
        }
    }
}

#[test]
fn a_future_log_does_not_replace_an_offline_source() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_almost_complete_move(&simulation).await;
        broker.kill_and_restart_without_dir(0).await;
        // Each metadata change to the partition triggers another attempt to open its log.
        for leader in [-1, fixture::NODE.0] {
            broker
                .apply(&[fixture::leader_and_isr_record(
                    topic_id(1),
                    0,
                    leader,
                    &[fixture::NODE.0],
                )])
                .await;
            assert!(broker.manager.partition_by_name("orders", PartitionId(0)).is_none());
        }
        broker.kill_and_restart().await;
        wait_for_move(&mut broker, 1).await;
        assert_eq!(records_from(&broker, 0), numbers(0..55));
    });
}

/// Returns a broker that was restarted without the log directory of a replica with 50 records. The replica's incomplete
/// future log is in another directory.
async fn broker_with_incomplete_future_log(simulation: &sim::Simulation) -> TestBroker {
    let mut broker = start_broker(simulation).await;
    append(&broker, 0..50);
    start_move(&broker, 1).unwrap();
    // The future log has records, but the metadata never learns that it has caught up.
    assert_eq!(broker.manager.new_partitions().await.misplaced.len(), 1);
    broker.kill_and_restart_with_dirs(&[1, 2]).await;
    assert_eq!(records_from(&broker, 0), numbers(0..0));
    broker
}

#[test]
fn an_incomplete_future_log_does_not_replace_a_replica_whose_directory_is_gone() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_incomplete_future_log(&simulation).await;
        let strays = |broker: &TestBroker| {
            let kinds = [1, 2].map(|number| dir_kinds(broker, number)).concat();
            assert!(!kinds.contains(&DirKind::Future), "{kinds:?}");
            kinds.iter().filter(|kind| **kind == DirKind::Stray).count()
        };
        assert_eq!(strays(&broker), 1);
        append(&broker, 0..10);
        broker.kill_and_restart_with_dirs(&[1, 2]).await;
        assert_eq!(records_from(&broker, 0), numbers(0..10));
        assert_eq!(strays(&broker), 1, "the stray directory is kept");
    });
}

#[test]
fn an_incomplete_future_log_becomes_the_replica_if_it_is_renamed() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_incomplete_future_log(&simulation).await;
        // Follow the documented recovery procedure.
        let directories = [1, 2].map(|number| {
            let entries = broker.disk().list(&directory(number)).unwrap().into_iter();
            let paths = entries.map(move |entry| directory(number).join(entry.name));
            paths.filter(|path| path.display().to_string().contains("orders-0"))
        });
        for path in directories.into_iter().flatten().collect::<Vec<_>>() {
            let to = if path.ends_with("orders-0") {
                directory(1).with_file_name("away")
            } else {
                path.with_file_name("orders-0")
            };
            broker.disk().rename(&path, &to).unwrap();
        }
        broker.kill_and_restart_with_dirs(&[1, 2]).await;
        assert_eq!(records_from(&broker, 0), numbers(0..50));
    });
}

#[test]
fn a_new_replica_is_created_in_the_previously_requested_directory() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 3);
        assert!(matches!(start_move(&broker, 1), Err(MoveError::UnknownPartition)));
        let mut elsewhere = fixture::topic_records("orders", topic_id(1), 0);
        elsewhere.push(fixture::partition_record(
            topic_id(1),
            0,
            &[fixture::OTHER_NODE],
            fixture::OTHER_NODE,
        ));
        broker.apply(&elsewhere).await;
        assert!(matches!(start_move(&broker, 2), Err(MoveError::NoReplica)));
        broker
            .apply(&[fixture::reassignment_record(
                topic_id(1),
                0,
                fixture::NODE.0,
                &[fixture::NODE.0],
            )])
            .await;
        assert_eq!(broker.partition("orders", 0).directory_id(), directory_id(2));
        assert!(matches!(
            broker
                .manager
                .moves()
                .move_replica(Blocking::IN_TEST, &TopicPartition::new("orders", 0), "/elsewhere"),
            Err(MoveError::UnknownDirectory(_))
        ));
    });
}

/// Returns the record that sets the move throttle in bytes per second.
pub(crate) fn move_throttle_record(bytes: i64) -> MetadataRecord {
    let key = "replica.alter.log.dirs.io.max.bytes.per.second";
    metadata_records::config(4, &fixture::NODE.0.to_string(), key, Some(&bytes.to_string()))
}

#[test]
fn a_move_respects_its_throttle() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 2);
        broker.apply(&fixture::topic_records("orders", topic_id(1), 1)).await;
        let source = broker.partition("orders", 0).directory_id();
        let destination = usize::from(source == directory_id(0));
        broker.apply(&[move_throttle_record(1_000_000)]).await;
        let value = "x".repeat(500_000);
        for _ in 0..40 {
            broker.append("orders", 0, &[&value]).unwrap();
        }
        start_move(&broker, destination).unwrap();
        time::sleep(Duration::from_secs(10)).await;
        let copied = 40 - broker.manager.moves().moving_replicas()[0].lag;
        assert!(
            (16..28).contains(&copied),
            "{copied} records of half a megabyte in ten seconds"
        );
    });
}
