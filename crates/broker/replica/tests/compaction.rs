//! Tests log compaction with concurrent writes, restarts, retention and failures.

use crate::fixture;
use std::time::Duration;

use crate::fixture::{TestBroker, directory, remove_topic_record, topic_id};
use klamm_builders::batches;
use klamm_io::metrics::{Collect, Reading};
use klamm_io::{Disk, OpenMode, sim, time};
use klamm_replica::Isolation;
use klamm_types::Timestamp;

const PROPERTIES: &str = "log.cleaner.backoff.ms=100\nlog.cleaner.min.cleanable.ratio=0.2\n";
const NOW: Timestamp = Timestamp(1_700_000_000_000);

async fn start_broker(simulation: &sim::Simulation, policy: &str) -> TestBroker {
    start_broker_with(simulation, PROPERTIES, policy).await
}

async fn start_broker_with(simulation: &sim::Simulation, properties: &str, policy: &str) -> TestBroker {
    let mut broker = TestBroker::with_properties(simulation, 1, properties);
    let mut records = fixture::topic_records("orders", topic_id(1), 1);
    records.extend([
        fixture::topic_config_record("orders", "internal.segment.bytes", "1000"),
        fixture::topic_config_record("orders", "cleanup.policy", policy),
    ]);
    broker.apply(&records).await;
    broker
}

/// Appends records that cycle through ten keys.
fn append(broker: &TestBroker, numbers: std::ops::Range<i32>) {
    for number in numbers {
        let key = format!("{}", number % 10);
        let value = number.to_string();
        let batch = batches::keyed(NOW, key.as_bytes(), value.as_bytes());
        broker.append_batch("orders", 0, batch).unwrap();
    }
}

/// Returns the values in the log. Each value equals its offset.
fn values(broker: &TestBroker) -> Vec<i32> {
    let mut values: Vec<i32> = Vec::new();
    loop {
        let next = values.last().map_or(0, |last| last + 1);
        let read = broker.read("orders", 0, i64::from(next), Isolation::ReadUncommitted);
        if read.is_empty() {
            return values;
        }
        values.extend(read.iter().map(|value| value.parse::<i32>().unwrap()));
    }
}

/// Asserts that the values are in order and include the latest value of each key.
fn assert_latest(values: &[i32], written: i32) {
    assert!(values.is_sorted(), "{values:?}");
    for latest in written - 10..written {
        assert!(values.contains(&latest), "{latest} of {values:?}");
    }
}

#[test]
fn a_log_is_compacted_while_it_is_written_to() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "compact").await;
        for round in 0..50 {
            append(&broker, round * 10..round * 10 + 10);
            time::sleep(Duration::from_millis(20)).await;
        }
        for restart_kind in 0..3 {
            time::sleep(Duration::from_secs(1)).await;
            let remaining = values(&broker);
            assert_latest(&remaining, 500 + restart_kind * 10);
            // The active segment may still be uncompacted, and so may less than a fifth of the sealed segments' data.
            assert!(remaining.len() < 40, "{remaining:?}");
            match restart_kind {
                0 => broker.restart().await,
                1 => broker.kill_and_restart().await,
                _ => broker.power_cycle().await,
            }
            assert_latest(&values(&broker), 500 + restart_kind * 10);
            append(&broker, 500 + restart_kind * 10..510 + restart_kind * 10);
        }
    });
}

/// Tests that, after a restart, compaction resumes from the checkpointed end offset of the previous cleaning round.
#[test]
fn compaction_resumes_from_its_checkpoint_after_a_restart() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "compact").await;
        append(&broker, 0..200);
        time::sleep(Duration::from_secs(1)).await;
        let checkpoint = |broker: &TestBroker| {
            let bytes = broker
                .disk()
                .read(&directory(0).join("cleaner-offset-checkpoint"))
                .unwrap();
            String::from_utf8(bytes).unwrap()
        };
        let before = checkpoint(&broker);
        assert!(before.contains("orders 0 "), "{before}");
        broker.restart().await;
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(checkpoint(&broker), before);
    });
}

#[test]
fn a_full_disk_postpones_compaction() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "delete").await;
        append(&broker, 0..200);
        // Wait until the flush and its checkpoints are written.
        time::sleep(Duration::from_secs(1)).await;
        broker.disk().set_capacity(Some(0));
        broker.set_config("cleanup.policy", "compact").await;
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(values(&broker).len(), 200, "all records are still served");
        broker.disk().set_capacity(None);
        time::sleep(Duration::from_secs(1)).await;
        let remaining = values(&broker);
        assert_latest(&remaining, 200);
        assert!(remaining.len() < 40, "{remaining:?}");
    });
}

#[test]
fn an_uncleanable_log_does_not_stop_the_compaction_of_other_logs() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "delete").await;
        append(&broker, 0..200);
        let path = directory(0).join("orders-0/00000000000000000000.log");
        let file = broker.disk().open(&path, OpenMode::ReadWrite).unwrap();
        file.write_all_at(&[0xff], file.len().unwrap() - 1).unwrap();
        let mut records = fixture::topic_records("others", topic_id(2), 1);
        for topic in ["orders", "others"] {
            records.push(fixture::topic_config_record(topic, "cleanup.policy", "compact"));
        }
        records.push(fixture::topic_config_record("others", "internal.segment.bytes", "1000"));
        broker.apply(&records).await;
        let before = broker.partition("orders", 0).log_end_offset();
        for _ in 0..100 {
            let batch = batches::keyed(NOW, b"one", b"more");
            broker.append_batch("others", 0, batch).unwrap();
        }
        time::sleep(Duration::from_secs(2)).await;
        assert!(broker.read("others", 0, 0, Isolation::ReadUncommitted).len() < 20);
        append(&broker, 200..210);
        assert_eq!(
            broker.partition("orders", 0).log_end_offset(),
            before.map(|end| end + 10)
        );
        let mut samples = Vec::new();
        broker.manager.collect(&mut samples);
        let uncleanable = samples
            .iter()
            .find(|sample| sample.metric.name.ends_with("uncleanable_partitions_count"));
        assert!(matches!(uncleanable.unwrap().reading, Reading::Gauge(1)));
    });
}

#[test]
fn corruption_that_a_reader_reports_in_the_active_segment_is_checked() {
    sim::run(9, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        for _ in 0..10 {
            broker.append("orders", 0, &["a"]).unwrap();
        }
        let path = directory(0).join("orders-0/00000000000000000000.log");
        broker.disk().flip_bits(&path, 70, 1).unwrap();
        let read = broker.try_read("orders", 0, 0, Isolation::ReadUncommitted).unwrap();
        let error = read.region.unwrap().corrupt(&"a batch with a wrong checksum");
        // Report corruption that is located in the active segment.
        broker.partition("orders", 0).report(error);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(broker.gauge("klamm_log_damaged_segments"), Some(1));
        broker.append("orders", 0, &["a"]).unwrap();
    });
}

#[test]
fn compaction_leaves_no_files_in_a_recreated_topic() {
    sim::run(1, |simulation| async move {
        // With this throttle, the cleaner takes one second to read or write one segment.
        let slow = format!("{PROPERTIES}log.cleaner.io.max.bytes.per.second=1000\n");
        let mut broker = start_broker_with(&simulation, &slow, "compact").await;
        append(&broker, 0..200);
        time::sleep(Duration::from_secs(20)).await;
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        broker.create_topic("orders", topic_id(2), 1).await;
        append(&broker, 0..10);
        time::sleep(Duration::from_secs(60)).await;
        let entries = broker.disk().list(&directory(0).join("orders-0")).unwrap();
        let is_leftover = |name: &str| name.ends_with(".cleaned");
        assert!(entries.iter().all(|entry| !is_leftover(&entry.name)), "{entries:?}");
    });
}

/// Creates a log with ten records in segments of 200 bytes.
async fn broker_with_small_segments(simulation: &sim::Simulation) -> TestBroker {
    let mut broker = TestBroker::with_topic(simulation, 1, 1).await;
    broker.set_config("internal.segment.bytes", "200").await;
    for _ in 0..10 {
        broker.append("orders", 0, &["a"]).unwrap();
    }
    broker
}

#[test]
fn a_corrupt_segment_is_no_longer_counted_after_retention_deletes_it() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_small_segments(&simulation).await;
        let path = directory(0).join("orders-0/00000000000000000000.log");
        broker.disk().flip_bits(&path, 70, 1).unwrap();
        // The segment stays corrupt, because there is no other replica to repair it from.
        time::sleep(Duration::from_secs(100)).await;
        assert_eq!(broker.gauge("klamm_log_damaged_segments"), Some(1));
        broker.set_config("retention.bytes", "1").await;
        time::sleep(Duration::from_secs(500)).await;
        assert_eq!(broker.gauge("klamm_log_damaged_segments"), Some(0));
    });
}

/// Tests that compaction waits until the recovery point is checkpointed. Otherwise recovery after a power loss would
/// mistake the compacted offsets for lost records.
#[test]
fn compaction_waits_for_the_recovery_point_checkpoint() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "compact").await;
        broker
            .inject(sim::Fault::always(sim::DiskOp::Open, sim::FaultKind::OutOfDescriptors).on_path("recovery-point"));
        append(&broker, 0..100);
        time::sleep(Duration::from_secs(10)).await;
        broker.disk().clear_faults();
        broker.power_cycle().await;
        assert_latest(&values(&broker), 100);
    });
}

#[test]
fn retention_resumes_once_file_descriptors_are_available() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_with_small_segments(&simulation).await;
        // Wait until everything is flushed.
        time::sleep(Duration::from_secs(10)).await;
        broker.set_config("retention.bytes", "1").await;
        // Inject the fault again, because the log closes idle files and retries once.
        broker.inject(
            sim::Fault::once(sim::DiskOp::SyncDir, sim::FaultKind::OutOfDescriptors)
                .on_path("orders-0")
                .times(2),
        );
        time::sleep(Duration::from_secs(1000)).await;
        let entries = broker.disk().list(&directory(0).join("orders-0")).unwrap();
        let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
        assert_eq!(logs.count(), 1);
    });
}

#[test]
fn a_config_value_from_another_kafka_version_deletes_no_records() {
    sim::run(1, |simulation| async move {
        let mut broker = start_broker(&simulation, "delete").await;
        broker.set_config("retention.ms", "-1").await;
        append(&broker, 0..100);
        // Wait until everything is flushed.
        time::sleep(Duration::from_secs(10)).await;
        broker.set_config("segment.bytes", "1000000").await;
        time::sleep(Duration::from_secs(1000)).await;
        assert_eq!(values(&broker).len(), 100);
    });
}

#[test]
fn the_number_of_cleaners_changes_at_run_time() {
    sim::run(1, |simulation| async move {
        let broker = start_broker(&simulation, "compact").await;
        let mut written = 0;
        for threads in [2, 1, 2, 4, 2] {
            let config = fixture::node_config(&[0], &format!("{PROPERTIES}log.cleaner.threads={threads}\n"));
            broker.manager.set_node_config(config, &broker.image);
            time::sleep(Duration::from_secs(1)).await;
            assert_eq!(broker.gauge("klamm_log_cleaners"), Some(threads));
            append(&broker, written..written + 100);
            written += 100;
            time::sleep(Duration::from_secs(5)).await;
            assert!(values(&broker).len() < 100, "{threads} cleaners");
        }
    });
}

/// Returns whether `work` replaces more than `count` checkpoint files whose name contains `name`.
async fn exceeds_checkpoints(
    broker: &mut TestBroker,
    name: &str,
    count: u64,
    work: impl AsyncFnOnce(&mut TestBroker),
) -> bool {
    broker.inject(
        sim::Fault::once(sim::DiskOp::Rename, sim::FaultKind::NoSpace)
            .on_path(name)
            .after(count),
    );
    work(broker).await;
    broker.disk().faults() == 0
}

#[test]
fn the_rounds_of_many_logs_share_one_checkpoint_of_the_recovery_points() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_properties(&simulation, 1, PROPERTIES);
        broker.create_topic("orders", topic_id(1), 40).await;
        broker.set_config("internal.segment.bytes", "1000").await;
        for partition in (0..40).cycle().take(40 * 30) {
            let batch = batches::keyed(NOW, b"key", b"0");
            broker.append_batch("orders", partition, batch).unwrap();
        }
        let compact = async |broker: &mut TestBroker| {
            broker.set_config("cleanup.policy", "compact").await;
            time::sleep(Duration::from_secs(5)).await;
        };
        assert!(!exceeds_checkpoints(&mut broker, "recovery-point-offset-checkpoint", 4, compact).await);
        let cleaned = broker.disk().read(&directory(0).join("cleaner-offset-checkpoint"));
        assert_eq!(
            String::from_utf8(cleaned.unwrap()).unwrap().matches("orders").count(),
            40
        );
    });
}

#[test]
fn concurrent_deletions_share_their_checkpoints() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 1);
        for number in 1..=40 {
            let name = format!("orders-{number}");
            broker.create_topic(&name, topic_id(number), 1).await;
            broker.append(&name, 0, &["0"]).unwrap();
        }
        let delete = async |broker: &mut TestBroker| {
            for number in 1..=40 {
                broker.apply_without_waiting(&[remove_topic_record(topic_id(number))]);
            }
            time::sleep(Duration::from_secs(1)).await;
        };
        assert!(!exceeds_checkpoints(&mut broker, "replication-offset-checkpoint", 4, delete).await);
        let entries = broker.disk().read(&directory(0).join("replication-offset-checkpoint"));
        assert_eq!(entries.unwrap(), b"0\n0\n");
    });
}
