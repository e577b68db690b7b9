//! Tests that a partition without records costs no background work and, above `klamm.lazy.partition.threshold`, no files.

use std::time::Duration;

use klamm_io::sim::{self, Simulation};
use klamm_io::{Disk, time};
use klamm_log::{DirName, OffsetCheckpoint, partition_metadata};
use klamm_replica::Isolation::ReadUncommitted;

use crate::fixture::{self, TestBroker, directory, directory_id, remove_topic_record, topic_id};
use crate::moves::{start_move, wait_for_move};

fn lazy_broker(simulation: &Simulation, directories: usize) -> TestBroker {
    TestBroker::with_properties(simulation, directories, "klamm.lazy.partition.threshold=10\n")
}

fn partition_dirs(broker: &TestBroker, number: usize) -> Vec<String> {
    let entries = broker.disk().list(&directory(number)).unwrap().into_iter();
    let mut names: Vec<_> = entries
        .map(|entry| entry.name)
        .filter(|name| DirName::parse(name).is_some())
        .collect();
    names.sort();
    names
}

#[test]
fn above_the_threshold_the_first_record_creates_the_directory() {
    sim::run(1, |simulation| async move {
        let mut broker = lazy_broker(&simulation, 1);
        broker.create_topic("few", topic_id(1), 2).await;
        broker.create_topic("many", topic_id(2), 100).await;
        assert_eq!(partition_dirs(&broker, 0), ["few-0", "few-1"]);
        assert_eq!(broker.read("many", 7, 0, ReadUncommitted), [""; 0]);
        broker.append("many", 7, &["a"]).unwrap();
        broker.restart().await;
        assert_eq!(partition_dirs(&broker, 0), ["few-0", "few-1", "many-7"]);
        let stored_id = partition_metadata::read(broker.disk(), &directory(0).join("many-7"));
        assert_eq!(stored_id.unwrap(), topic_id(2));
        let checkpoint = broker.manager.directories()[0]
            .log_dir()
            .read_checkpoint(OffsetCheckpoint::Replication);
        assert_eq!(checkpoint.unwrap().len(), 3);
        assert_eq!(broker.read("many", 7, 0, ReadUncommitted), ["a"]);
        broker.append("many", 99, &["b"]).unwrap();
        broker.kill_and_restart().await;
        assert_eq!(broker.read("many", 99, 0, ReadUncommitted), ["b"]);
    });
}

#[test]
fn a_flushed_first_record_survives_a_power_failure() {
    for seed in 0..20 {
        sim::run(seed, |simulation| async move {
            let mut broker = lazy_broker(&simulation, 1);
            let mut records = fixture::topic_records("many", topic_id(1), 100);
            records.push(fixture::topic_config_record("many", "flush.ms", "1"));
            broker.apply(&records).await;
            broker.append("many", 7, &["a"]).unwrap();
            time::sleep(Duration::from_secs(60)).await;
            broker.power_cycle().await;
            assert_eq!(broker.read("many", 7, 0, ReadUncommitted), ["a"]);
        });
    }
}

#[test]
fn a_recreated_topic_does_not_inherit_records() {
    sim::run(1, |simulation| async move {
        let mut broker = lazy_broker(&simulation, 1);
        broker.create_topic("many", topic_id(1), 100).await;
        broker.append("many", 7, &["old"]).unwrap();
        let stale = broker.partition("many", 8);
        broker.apply(&[remove_topic_record(topic_id(1))]).await;
        broker.create_topic("many", topic_id(2), 100).await;
        assert_eq!(broker.read("many", 7, 0, ReadUncommitted), [""; 0]);
        assert!(!stale.is_leader());
        broker.append("many", 7, &["new"]).unwrap();
        time::sleep(Duration::from_secs(600)).await;
        assert_eq!(partition_dirs(&broker, 0), ["many-7"]);
        broker.restart().await;
        assert_eq!(broker.read("many", 7, 0, ReadUncommitted), ["new"]);
        assert_eq!(broker.gauge("kafka_server_replicamanager_partitioncount"), Some(100));
    });
}

#[test]
fn a_replica_without_a_directory_can_move() {
    sim::run(1, |simulation| async move {
        let mut broker = lazy_broker(&simulation, 2);
        let mut records = fixture::topic_records("orders", topic_id(1), 100);
        records.push(fixture::directory_record(topic_id(1), 0, 0));
        broker.apply(&records).await;
        assert_eq!(broker.partition("orders", 0).directory_id(), directory_id(0));
        start_move(&broker, 1).unwrap();
        wait_for_move(&mut broker, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        broker.restart().await;
        assert_eq!(partition_dirs(&broker, 1), ["orders-0"]);
        assert_eq!(broker.read("orders", 0, 0, ReadUncommitted), ["a"]);
    });
}

/// Returns the partition visits of all background tasks in an hour in which one of `partitions` gets records.
fn visits_in_an_hour(partitions: i32) -> i64 {
    sim::run(1, |simulation| async move {
        let mut broker = lazy_broker(&simulation, 1);
        broker.create_topic("many", topic_id(1), partitions).await;
        time::sleep(Duration::from_secs(60)).await;
        let before = broker.counter("klamm_replica_maintenance_visits_total");
        for _ in 0..60 {
            broker.append("many", 0, &["a"]).unwrap();
            time::sleep(Duration::from_secs(60)).await;
        }
        broker.counter("klamm_replica_maintenance_visits_total") - before
    })
}

#[test]
fn background_tasks_do_not_visit_idle_partitions() {
    let few = visits_in_an_hour(20);
    assert!(few > 0);
    // The hour can include one run of a periodic task more or less.
    assert!((visits_in_an_hour(2000) - few).abs() < 10);
}

/// With the 16 bytes of its reference counts, a partition must fit the allocator's 640-byte size class.
#[test]
fn a_partition_is_small() {
    let bytes = size_of::<klamm_replica::Partition>();
    assert!(bytes <= 624, "{bytes} bytes");
}

#[test]
fn a_first_record_does_not_recreate_a_log_directory_that_has_disappeared() {
    for leaves_mount_point in [false, true] {
        sim::run(1, |simulation| async move {
            let mut broker = lazy_broker(&simulation, 1);
            broker.create_topic("many", topic_id(1), 100).await;
            broker.disk().rename(&directory(0), &directory(9)).unwrap();
            if leaves_mount_point {
                broker.disk().create_dir_all(&directory(0)).unwrap();
            }
            assert!(broker.append("many", 7, &["a"]).is_err());
            assert!(!broker.disk().exists(&directory(0).join("many-7")).unwrap());
        });
    }
}

#[test]
fn an_idle_broker_takes_a_replaced_log_directory_offline() {
    for is_file in [false, true] {
        sim::run(1, |simulation| async move {
            let broker = TestBroker::with_topic(&simulation, 2, 2).await;
            time::sleep(Duration::from_secs(100)).await;
            broker.disk().rename(&directory(1), &directory(9)).unwrap();
            if is_file {
                broker.disk().replace(&directory(1), b"file").unwrap();
            } else {
                broker.disk().create_dir_all(&directory(1)).unwrap();
            }
            time::sleep(Duration::from_secs(6)).await;
            assert!(broker.manager.directories()[0].is_online());
            assert!(!broker.manager.directories()[1].is_online());
        });
    }
}
