//! Tests that, for topics with `flush.messages`, acknowledged records are synced to disk on all replicas that hold them.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::fixture::{
    CLIENT_APPEND, TestBroker, WriteNow, build_batch, partition_record, topic_config_record, topic_id, topic_records,
};
use klamm_io::sim::{self, DiskOp, Fault, FaultKind, SimHost, Simulation};
use klamm_io::time;
use klamm_records::BatchSpec;
use klamm_replica::{Commit, LeaderStatus};
use klamm_types::{LeaderEpoch, Offset, PartitionId};

#[test]
fn acknowledged_records_survive_a_power_loss_on_all_brokers() {
    for seed in 0..30 {
        sim::run(seed, |simulation| async move {
            let mut cluster = Cluster::new(&simulation, 3, "log.flush.interval.messages=1\n").await;
            let mut written = Vec::new();
            for number in 0..seed % 7 + 1 {
                let value = format!("{number}");
                cluster.append_and_commit(1, &[&value]).await;
                written.push(value);
            }
            // The last append is not awaited.
            cluster.append(1, &["unknown"]).unwrap();
            time::sleep(Duration::from_micros(seed * 200)).await;
            let hosts: Vec<_> = (1..=3).map(|node| (node, power_cycle(&mut cluster, node))).collect();
            for (node, host) in hosts {
                cluster.restart(node, host).await;
                let recovered = cluster.log_values(node);
                assert!(
                    recovered.starts_with(&written),
                    "seed {seed}, node {node}: {recovered:?} does not start with {written:?}"
                );
            }
        });
    }
}

#[test]
fn a_follower_does_not_acknowledge_records_whose_sync_failed() {
    sim::run(31, |simulation| async move {
        let cluster = Cluster::new(&simulation, 2, "log.flush.interval.messages=1\n").await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.brokers[&2]
            .host
            .disk
            .inject(Fault::once(DiskOp::Sync, FaultKind::Io).on_path("orders-0"));
        cluster.append(1, &["b"]).unwrap();
        time::sleep(Duration::from_secs(5)).await;
        assert!(!cluster.partition(2).is_online());
        assert_eq!(cluster.high_watermark(1), Offset(1));
    });
}

/// Power-cycles a broker's machine.
fn power_cycle(cluster: &mut Cluster, node: i32) -> SimHost {
    let mut host = cluster.brokers.remove(&node).unwrap().host;
    host.power_off();
    host.power_on();
    host
}

/// Creates a broker that leads `orders-0`.
async fn broker_with_flush_messages(simulation: &Simulation, flush_messages: &str) -> TestBroker {
    let mut broker = TestBroker::new(simulation, 1);
    let mut records = topic_records("orders", topic_id(1), 1);
    records.push(topic_config_record("orders", "flush.messages", flush_messages));
    broker.apply(&records).await;
    broker
}

#[test]
fn appends_share_a_sync_and_do_not_block() {
    sim::run(1, |simulation| async move {
        let broker = broker_with_flush_messages(&simulation, "1").await;
        broker.append("orders", 0, &["first"]).unwrap();
        time::sleep(Duration::from_millis(100)).await;
        let before = broker.disk().changes();
        for _ in 0..50 {
            let appended = broker.append("orders", 0, &["a"]).unwrap();
            assert!(!appended.is_flushed && !appended.is_committed);
        }
        let partition = broker.partition("orders", 0);
        assert_eq!(
            partition.flush_of(Offset(50), LeaderEpoch(0), LeaderStatus::Confirmed),
            Commit::Waiting
        );
        time::sleep(Duration::from_millis(100)).await;
        assert_eq!(
            partition.flush_of(Offset(50), LeaderEpoch(0), LeaderStatus::Confirmed),
            Commit::Done
        );
        assert_eq!(partition.commit_of(Offset(50), LeaderEpoch(0)), Commit::Done);
        // Expect one write per append and one sync that all appends share.
        let changes = broker.disk().changes() - before;
        assert!(changes < 60, "{changes}");
    });
}

#[test]
fn only_the_append_that_reaches_flush_messages_waits_for_a_sync() {
    sim::run(1, |simulation| async move {
        let broker = broker_with_flush_messages(&simulation, "3").await;
        let flushed = ["a", "b", "c"].map(|value| broker.append("orders", 0, &[value]).unwrap().is_flushed);
        assert_eq!(flushed, [true, true, false]);
    });
}

#[test]
fn a_log_that_cannot_be_synced_does_not_block_other_partitions() {
    sim::run(32, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        let mut records = topic_records("others", topic_id(2), 0);
        records.push(partition_record(topic_id(2), 0, &[1, 2], 1));
        records.push(topic_config_record("orders", "flush.messages", "1"));
        cluster.apply(&records).await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.brokers[&2]
            .host
            .disk
            .inject(Fault::always(DiskOp::Sync, FaultKind::OutOfDescriptors).on_path("orders-0"));
        cluster.append(1, &["b"]).unwrap();
        time::sleep(Duration::from_secs(1)).await;
        let other = |node: i32| {
            cluster.brokers[&node]
                .manager
                .partition_by_name("others", PartitionId(0))
                .unwrap()
        };
        other(1)
            .write(&mut build_batch(BatchSpec::default(), &["c"])[..], CLIENT_APPEND)
            .unwrap();
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(other(2).log_end_offset(), Some(Offset(1)));
        assert_eq!(
            cluster.high_watermark(1),
            Offset(1),
            "the high watermark must not include records that the follower has not synced"
        );
    });
}
