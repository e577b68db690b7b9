//! Tests that records are removed only for a proven reason.

use std::time::Duration;

use klamm_builders::batches;
use klamm_io::{Disk, sim, time};
use klamm_records::{Batch, BatchSpec};
use klamm_types::Offset;

use crate::cluster::Cluster;
use crate::fixture::{NOW, TestBroker, build_batch, directory, reassignment_record, topic_config_record, topic_id};

/// Replaces the replica of broker 1 while it is down, and returns its number of strays a minute after its return.
async fn strays_after_replacement(mut cluster: Cluster, replicas: &[i32], isr: &[i32]) -> usize {
    let host = cluster.kill(1);
    cluster.apply(&[reassignment_record(topic_id(1), 0, 2, replicas)]).await;
    cluster.elect(2, isr).await;
    cluster.append(2, &["x", "y", "z"]).unwrap();
    cluster.restart(1, host).await;
    let manager = &cluster.brokers[&1].manager;
    manager.remove_strays().await;
    assert!(manager.stray_usage()[0].bytes > 0);
    time::sleep(Duration::from_secs(60)).await;
    manager.stray_usage().iter().map(|usage| usage.directories).sum()
}

#[test]
fn a_stray_is_deleted_only_if_a_leader_with_a_full_isr_has_its_records() {
    for (is_replicated, replicas, expected) in [(true, &[2][..], 0), (false, &[2], 1), (true, &[2, 3], 1)] {
        sim::run(1, |simulation| async move {
            let cluster = Cluster::new(&simulation, 2, "").await;
            cluster.append_and_commit(1, &["a"]).await;
            if !is_replicated {
                cluster.append(1, &["b"]).unwrap();
            }
            assert_eq!(strays_after_replacement(cluster, replicas, &[2]).await, expected);
        });
    }
}

#[test]
fn a_stray_with_other_records_in_the_same_epoch_or_with_a_corrupt_header_is_kept() {
    for is_corrupt in [false, true] {
        sim::run(1, |simulation| async move {
            let cluster = Cluster::new(&simulation, 2, "").await;
            cluster.append_and_commit(1, &["a"]).await;
            let disk = &cluster.brokers[&1].host.disk;
            let path = directory(0).join("orders-0/00000000000000000000.log");
            let original = disk.read(&path).unwrap();
            let spec = BatchSpec {
                leader_epoch: Batch::parse(&original).unwrap().unwrap().leader_epoch(),
                ..BatchSpec::default()
            };
            let mut other = build_batch(spec, &["b"]);
            if is_corrupt {
                // The magic byte.
                other[16] = 0x42;
            }
            disk.replace(&path, &other).unwrap();
            assert_eq!(strays_after_replacement(cluster, &[2], &[2]).await, 1);
        });
    }
}

#[test]
fn a_stray_is_kept_if_an_earlier_batch_of_the_leader_is_corrupt() {
    for is_corrupt in [false, true] {
        sim::run(1, |simulation| async move {
            let cluster = Cluster::new(&simulation, 2, "").await;
            cluster.append_and_commit(1, &["first"]).await;
            cluster.append_and_commit(1, &["last"]).await;
            if is_corrupt {
                let path = directory(0).join("orders-0/00000000000000000000.log");
                cluster.brokers[&2].host.disk.flip_bits(&path, 68, 1).unwrap();
            }
            assert_eq!(
                strays_after_replacement(cluster, &[2], &[2]).await,
                usize::from(is_corrupt)
            );
        });
    }
}

fn has_stray(broker: &TestBroker) -> bool {
    let entries = broker.disk().list(&directory(0)).unwrap();
    entries.iter().any(|entry| entry.name.ends_with("-stray"))
}

#[test]
fn a_reassigned_log_is_deleted_after_any_election() {
    for leaders in [vec![2], vec![1, -1, 2], vec![2, -1, 2]] {
        sim::run(1, |simulation| async move {
            let mut broker = TestBroker::with_two_replicas(&simulation, 1).await;
            broker.manager.remove_strays().await;
            broker.append("orders", 0, &["a"]).unwrap();
            let mut isr = [1];
            for leader in leaders {
                if leader >= 0 {
                    isr = [leader];
                }
                broker.set_leader(0, leader, &isr).await;
            }
            broker.apply(&[reassignment_record(topic_id(1), 0, 2, &[2])]).await;
            assert!(!broker.disk().exists(&directory(0).join("orders-0")).unwrap());
            assert!(!has_stray(&broker));
        });
    }
}

async fn broker_after_retention(simulation: &sim::Simulation, topic: &str) -> TestBroker {
    let mut broker = TestBroker::with_properties(simulation, 1, "log.retention.bytes=1\n");
    broker.create_topic(topic, topic_id(1), 1).await;
    broker.apply(&[topic_config_record(topic, "retention.ms", "1")]).await;
    let batch = batches::keyed(NOW.plus_ms(-1000), b"key", b"value");
    broker.append_batch(topic, 0, batch).unwrap();
    time::sleep(Duration::from_secs(40)).await;
    broker
}

#[test]
fn retention_spares_the_topics_that_hold_cluster_state() {
    for topic in [
        "__consumer_offsets",
        "__transaction_state",
        "__share_group_state",
        "__remote_log_metadata",
        "__klamm_mirror",
    ] {
        sim::run(1, |simulation| async move {
            let broker = broker_after_retention(&simulation, topic).await;
            assert_eq!(
                broker.partition(topic, 0).log_start_offset(),
                Some(Offset(0)),
                "{topic}"
            );
            assert_eq!(broker.counter("klamm_log_removals_total"), 0);
        });
    }
}

#[test]
fn a_topic_that_becomes_tiered_while_the_broker_is_down_keeps_its_log_start_offset() {
    sim::run(1, |simulation| async move {
        let mut broker = broker_after_retention(&simulation, "orders").await;
        // One deletion of segments, and the change of the log start offset.
        assert_eq!(broker.counter("klamm_log_removals_total"), 2);
        broker.replay(&[topic_config_record("orders", "remote.storage.enable", "true")]);
        broker.kill_and_restart().await;
        assert_eq!(broker.partition("orders", 0).log_start_offset(), Some(Offset(1)));
    });
}

#[test]
fn a_segment_that_is_deleted_during_a_slow_scrub_frees_its_space() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 1, "log.segment.bytes=2097152\nlog.retention.ms=-1\n").await;
        for _ in 0..5 {
            cluster.append_and_commit(1, &[&"v".repeat(500_000)]).await;
        }
        let used = |cluster: &Cluster| {
            let space = cluster.brokers[&1].host.disk.space(&directory(0)).unwrap();
            space.total - space.usable
        };
        time::sleep(Duration::from_mins(2)).await;
        let before = used(&cluster);
        cluster.set_config("retention.bytes", "1").await;
        time::sleep(Duration::from_mins(10)).await;
        assert!(used(&cluster) + 2_000_000 <= before);
    });
}
