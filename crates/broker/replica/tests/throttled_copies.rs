//! Tests the pacing of throttled replicas that catch up with their leader.

use std::time::Duration;

use klamm_builders::metadata_records;
use klamm_io::sim::{self, Simulation};
use klamm_io::time;
use klamm_protocol::MetadataRecord;

use crate::cluster::Cluster;

const RECORD_BYTES: usize = 10_000;
const RECORDS: i64 = 500;

fn config(resource_type: i8, resource: &str, key: &str, value: Option<&str>) -> MetadataRecord {
    let key = format!("follower.replication.throttled.{key}");
    metadata_records::config(resource_type, resource, &key, value)
}

fn rate(value: Option<&str>) -> MetadataRecord {
    config(4, "2", "rate", value)
}

fn replicas(value: Option<&str>) -> MetadataRecord {
    config(2, "orders", "replicas", value)
}

/// Returns a cluster in which broker 2 has just started to copy 5 MB from broker 1.
async fn start_copy(simulation: &Simulation, bytes_per_second: &str) -> Cluster {
    let mut cluster = Cluster::new(simulation, 2, "").await;
    let host = cluster.kill(2);
    cluster.elect(1, &[1]).await;
    for _ in 0..RECORDS {
        cluster.append_and_commit(1, &[&"x".repeat(RECORD_BYTES)]).await;
    }
    cluster
        .apply(&[rate(Some(bytes_per_second)), replicas(Some("*"))])
        .await;
    cluster.restart(2, host).await;
    cluster
}

fn copied(cluster: &Cluster) -> i64 {
    cluster.partition(2).log_end_offset().unwrap().0
}

#[test]
fn a_throttled_copy_advances_evenly() {
    for (bytes_per_second, step) in [
        ("2000000", Duration::from_millis(100)),
        ("20000", Duration::from_secs(10)),
    ] {
        sim::run(1, |simulation| async move {
            let cluster = start_copy(&simulation, bytes_per_second).await;
            for _ in 0..20 {
                let before = copied(&cluster);
                time::sleep(step).await;
                let records = copied(&cluster) - before;
                assert!((10..=30).contains(&records), "{records} records in {step:?}");
            }
            assert!((350..=410).contains(&copied(&cluster)), "{}", copied(&cluster));
        });
    }
}

#[test]
fn a_waiting_copy_continues_as_soon_as_its_throttle_is_raised_or_removed() {
    for change in [rate(Some("100000000")), rate(None), replicas(None)] {
        sim::run(2, |simulation| async move {
            let mut cluster = start_copy(&simulation, "1").await;
            time::sleep(Duration::from_secs(2)).await;
            assert!(copied(&cluster) < 10);
            cluster.apply(&[change]).await;
            time::sleep(Duration::from_secs(1)).await;
            assert_eq!(copied(&cluster), RECORDS);
        });
    }
}

#[test]
fn a_replica_that_has_caught_up_is_no_longer_paced() {
    sim::run(3, |simulation| async move {
        let mut cluster = start_copy(&simulation, "5000000").await;
        assert_eq!(cluster.commit_isr_change(1).await, [1, 2]);
        cluster.apply(&[rate(Some("1"))]).await;
        for _ in 0..20 {
            let latency = cluster.append_and_commit(1, &[&"y".repeat(RECORD_BYTES)]).await;
            assert!(latency < Duration::from_millis(20), "{latency:?}");
        }
        assert!(cluster.log_values(1) == cluster.log_values(2));
    });
}
