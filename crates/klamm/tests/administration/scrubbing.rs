//! Tests that consumers never receive silently corrupted records, and that the broker repairs such records from other
//! replicas.

use std::path::Path;
use std::time::Duration;

use klamm_client::{Producer, ProducerConfig};
use klamm_io::sim::BucketBehavior;
use klamm_io::{Disk, time};

use super::cluster::{SimulatedCluster, with_cluster, with_properties};
use crate::clients::{broker_client, keyless_record};

const RECORDS: usize = 200;

#[test]
fn corrupt_segments_are_repaired_from_other_replicas() {
    with_cluster(|cluster| async move {
        cluster
            .output("topics --create --topic t --replica-assignment 1:2:3 --config segment.ms=1000")
            .await;
        for _ in 0..4 {
            produce(&cluster).await;
            time::sleep(Duration::from_secs(2)).await;
        }
        let first = Path::new("/log/t-0/00000000000000000000.log");
        let intact = cluster.read(1, first);
        assert!(intact.len() > 20_000);
        // Corrupt the leader's and a follower's segment at different positions.
        for (id, position) in [(1, 9_000), (2, 15_000)] {
            cluster.corrupt(id, first, position);
            assert!(cluster.read(id, first) != intact);
        }
        time::sleep(Duration::from_secs(90)).await;
        for id in 1..=3 {
            assert!(cluster.read(id, first) == intact, "node {id}");
        }
        let counts = cluster.output("get-offsets --topic t").await;
        assert_eq!(counts, format!("t:0:{}\n", 4 * RECORDS));
    });
}

#[test]
fn a_corrupt_active_segment_is_repaired_although_no_client_reads_it() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1:2:3").await;
        produce(&cluster).await;
        let active = Path::new("/log/t-0/00000000000000000000.log");
        let intact = cluster.read(1, active);
        for (id, position) in [(1, 9_000), (2, intact.len() as u64 - 1)] {
            cluster.corrupt(id, active, position);
        }
        time::sleep(Duration::from_secs(90)).await;
        for id in 1..=3 {
            assert!(cluster.read(id, active) == intact, "node {id}");
        }
        produce(&cluster).await;
        let counts = cluster.output("get-offsets --topic t").await;
        assert_eq!(counts, format!("t:0:{}\n", 2 * RECORDS));
        cluster.output("status --safe-to-stop 3").await;
    });
}

#[test]
fn a_stop_does_not_rely_on_replicas_with_corrupt_active_segments() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1:2").await;
        produce(&cluster).await;
        time::sleep(Duration::from_secs(30)).await;
        cluster.output("status --safe-to-stop 1").await;
        for (id, position) in [(1, 9_000), (2, 15_000)] {
            cluster.corrupt(id, Path::new("/log/t-0/00000000000000000000.log"), position);
        }
        time::sleep(Duration::from_secs(30)).await;
        let status = cluster.run("status --safe-to-stop 1").await;
        assert_eq!(status.code, 2, "{}", status.out);
        assert!(status.out.contains("Broker 2 has corrupt segments (1)"));
    });
}

#[test]
fn a_log_that_grows_during_a_round_does_not_delay_the_other_logs() {
    with_cluster(|cluster| async move {
        cluster.create_topic("quiet", "1").await;
        cluster
            .output("verifiable-producer --topic quiet --max-messages 1")
            .await;
        cluster
            .output("topics --create --topic t --replica-assignment 1 --config internal.segment.bytes=10000")
            .await;
        produce(&cluster).await;
        // The first round starts while the log is small.
        time::sleep(Duration::from_secs(12)).await;
        for second in 0..30 {
            if second == 10 {
                cluster.corrupt(1, Path::new("/log/quiet-0/00000000000000000000.log"), 62);
            }
            produce(&cluster).await;
            time::sleep(Duration::from_secs(1)).await;
        }
        let status = cluster.run("status").await;
        assert!(
            status.out.contains("Broker 1 has corrupt segments (1)"),
            "{}",
            status.out
        );
    });
}

#[test]
fn a_repair_waits_for_a_replica_that_reads_from_slow_remote_storage() {
    let tiered = "klamm.remote.storage.url=s3://bucket/prefix\nremote.log.manager.task.interval.ms=500\n\
                  rlmm.config.remote.log.metadata.topic.num.partitions=1\nlog.retention.check.interval.ms=1000";
    with_properties(tiered, |cluster| async move {
        cluster
            .output("configs --alter --entity-type brokers --entity-name 2 --add-config log.local.retention.bytes=1")
            .await;
        let create = "topics --create --topic t --replica-assignment 1:2 --config remote.storage.enable=true \
                      --config internal.segment.bytes=10000";
        cluster.output(create).await;
        produce(&cluster).await;
        time::sleep(Duration::from_secs(60)).await;
        let first = Path::new("/log/t-0/00000000000000000000.log");
        assert!(!cluster.host(2).disk.exists(first).unwrap());
        cluster.net.bucket("bucket").set_behavior(BucketBehavior {
            latency: Duration::from_secs(2),
            ..BucketBehavior::default()
        });
        let intact = cluster.read(1, first);
        cluster.corrupt(1, first, 100);
        time::sleep(Duration::from_secs(90)).await;
        assert!(cluster.read(1, first) == intact);
    });
}

#[test]
fn a_cluster_with_an_unrepaired_segment_is_not_healthy() {
    with_cluster(|cluster| async move {
        cluster
            .output("topics --create --topic t --replica-assignment 1 --config internal.segment.bytes=10000")
            .await;
        produce(&cluster).await;
        cluster.corrupt(1, Path::new("/log/t-0/00000000000000000000.log"), 100);
        time::sleep(Duration::from_secs(90)).await;
        let status = cluster.run("status").await;
        assert_eq!(status.code, 2, "{}", status.out);
        assert!(status.out.contains("Broker 1 has corrupt segments (1)"));

        let offsets = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"offset":150}]}"#;
        cluster.write("/delete.json", offsets);
        cluster.output("delete-records --offset-json-file /delete.json").await;
        cluster.output("status").await;
    });
}

async fn produce(cluster: &SimulatedCluster) {
    let client = broker_client(cluster.io(), "n1", 9092);
    let config = ProducerConfig {
        batch_bytes: 1000,
        ..ProducerConfig::default()
    };
    let producer = Producer::new(client, config);
    let now = cluster.io().clock.wall().0;
    for _ in 0..RECORDS {
        let record = keyless_record("t", None, Some(vec![b'v'; 100]));
        producer.send(record, now).await.unwrap();
    }
    producer.flush().await.unwrap();
}
