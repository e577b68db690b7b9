//! Tests that a replica sets aside the records that it removes without a comparison with its leader's log.

use std::collections::BTreeSet;
use std::path::Path;

use klamm_builders::requests;
use klamm_client::Target;
use klamm_io::{Disk, OpenMode, sim};

use super::{
    PROPERTIES, elect_without_broker_3, expect_problem, files, lose_segment_data, lose_tail, output, read_files,
    reassign, restart, set_aside_offsets, start, stray_offsets,
};
use crate::tiered_storage::simulated_cluster::{Cluster, TIERED, sleep_seconds, until};

async fn delete_records(cluster: &Cluster, leader: i32, offset: i64) {
    let request = requests::delete_records("t", 0, offset, 10_000);
    let response = cluster.client.send_once(Target::Node(leader), &request).await.unwrap();
    assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
}

#[test]
fn a_late_replica_sets_aside_the_records_before_the_log_start_offset_of_its_leader() {
    for (log_start, bytes_max) in [(30, 100_000), (40, 100_000), (45, 100_000), (30, 1), (40, 1), (45, 1)] {
        sim::run(1, |simulation| async move {
            let properties =
                format!("klamm.set.aside.max.bytes={bytes_max}\nmetadata.log.max.snapshot.interval.ms=20000");
            let (mut cluster, _) = elect_without_broker_3(&simulation, &properties).await;
            let log = read_files(&cluster, 3, "t-0", ".log");
            cluster.produce("t", 30).await;
            delete_records(&cluster, 2, log_start).await;
            cluster.start_node(3).await.unwrap();
            sleep_seconds(10).await;
            if bytes_max == 1 {
                expect_problem(&cluster, "Broker 3 cannot set aside the records of t-0 from offset 0").await;
                assert_eq!(read_files(&cluster, 3, "t-0", ".log"), log);
                // The next start loads a snapshot, which does not show the election.
                cluster.alter("t", &[("retention.ms", "-1")]).await;
                sleep_seconds(45).await;
                cluster.kill(3).await;
                cluster.extra += "\nklamm.set.aside.max.bytes=100000";
                cluster.start_node(3).await.unwrap();
                sleep_seconds(15).await;
            }
            let offsets = BTreeSet::from_iter(set_aside_offsets(&cluster, ".unconfirmed.log"));
            assert_eq!(offsets, BTreeSet::from_iter(0..40), "{log_start} {bytes_max}");
        });
    }
}

/// Properties with which the controller soon deletes the metadata records that a snapshot covers.
const SHORT_METADATA_RETENTION: &str =
    "metadata.log.max.snapshot.interval.ms=10000\nmetadata.log.segment.ms=5000\nmetadata.max.retention.ms=1";

/// Waits until no node can replay the elections so far.
async fn expire_metadata(cluster: &Cluster) {
    let segments = || files(cluster, 0, "__cluster_metadata-0", ".log");
    let old = segments();
    for round in 0..15 {
        let retention_ms = (1_000_000_000 + round).to_string();
        cluster.alter("t", &[("retention.ms", &retention_ms)]).await;
        sleep_seconds(11).await;
    }
    assert!(segments().iter().all(|segment| !old.contains(segment)));
}

#[test]
fn a_late_replica_that_loads_a_snapshot_learns_of_the_election_from_its_leader() {
    for log_start in [30, 40, 45] {
        sim::run(1, |simulation| async move {
            let (mut cluster, _) = elect_without_broker_3(&simulation, SHORT_METADATA_RETENTION).await;
            cluster.produce("t", 30).await;
            delete_records(&cluster, 2, log_start).await;
            expire_metadata(&cluster).await;
            for broker in [1, 2] {
                cluster.stop(broker).await;
                cluster.start_node(broker).await.unwrap();
                sleep_seconds(5).await;
            }
            cluster.start_node(3).await.unwrap();
            sleep_seconds(10).await;
            let offsets = BTreeSet::from_iter(set_aside_offsets(&cluster, ".unconfirmed.log"));
            assert_eq!(offsets, BTreeSet::from_iter(0..40), "{log_start}");
        });
    }
}

#[test]
fn a_late_replica_waits_for_space_even_if_it_ends_where_the_empty_log_of_its_leader_does() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = elect_without_broker_3(&simulation, "klamm.set.aside.max.bytes=1").await;
        let log = read_files(&cluster, 3, "t-0", ".log");
        cluster.produce("t", 20).await;
        delete_records(&cluster, 2, 40).await;
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        expect_problem(&cluster, "Broker 3 cannot set aside the records of t-0 from offset 0").await;
        assert_eq!(read_files(&cluster, 3, "t-0", ".log"), log);
        let topic = output(&cluster, "topics", "--describe --under-replicated-partitions").await;
        assert!(topic.contains("Topic: t\t"), "{topic}");
        cluster.stop(3).await;
        cluster.extra += "\nklamm.set.aside.max.bytes=100000";
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(0..40));
        expect_full_isr(&cluster).await;
    });
}

#[test]
fn a_late_replica_sets_aside_its_log_before_it_restarts_after_the_remote_segments() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = elect_without_broker_3(&simulation, "").await;
        cluster.produce("t", 40).await;
        delete_records(&cluster, 2, 40).await;
        cluster.alter("t", &TIERED).await;
        until("local retention", async || files(&cluster, 2, "t-0", ".log").len() == 1).await;
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(0..40));
    });
}

#[test]
fn a_sole_replica_reports_an_earlier_election_to_a_late_replica_that_is_assigned_again() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = elect_without_broker_3(&simulation, SHORT_METADATA_RETENTION).await;
        cluster.produce("t", 30).await;
        delete_records(&cluster, 2, 45).await;
        reassign(&cluster, Some(vec![2])).await;
        expire_metadata(&cluster).await;
        reassign(&cluster, Some(vec![2, 3])).await;
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(0..40));
    });
}

async fn expect_full_isr(cluster: &Cluster) {
    let topics = output(cluster, "topics", "--describe --under-replicated-partitions").await;
    assert_eq!(topics, "");
}

#[test]
fn empty_replicas_remember_an_unclean_election_when_they_restart() {
    sim::run(1, |simulation| async move {
        let properties = format!("klamm.unclean.recovery.timeout.ms=5000\n{SHORT_METADATA_RETENTION}");
        let (mut cluster, _) = start(&simulation, &properties, 40).await;
        cluster.kill(3).await;
        sleep_seconds(4).await;
        restart(&mut cluster, &[0, 2, 1], |cluster| {
            lose_tail(cluster, 1, "t-0", 0);
            lose_tail(cluster, 2, "t-0", 0);
        })
        .await;
        sleep_seconds(10).await;
        expire_metadata(&cluster).await;
        cluster.stop(1).await;
        cluster.stop(2).await;
        cluster.start_node(2).await.unwrap();
        cluster.start_node(1).await.unwrap();
        sleep_seconds(10).await;
        cluster.produce("t", 50).await;
        delete_records(&cluster, 2, 45).await;
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(0..40));
    });
}

#[test]
fn a_follower_that_has_no_record_of_the_election_receives_it_with_its_next_session() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = elect_without_broker_3(&simulation, SHORT_METADATA_RETENTION).await;
        cluster.produce("t", 30).await;
        delete_records(&cluster, 2, 45).await;
        expire_metadata(&cluster).await;
        cluster.stop(1).await;
        let history = Path::new("/data/clean-elections");
        cluster.hosts[1].disk.remove_file(history).unwrap();
        cluster.start_node(1).await.unwrap();
        sleep_seconds(5).await;
        cluster.stop(2).await;
        cluster.start_node(3).await.unwrap();
        sleep_seconds(10).await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(0..40));
    });
}

#[test]
fn the_crash_of_a_sole_replica_sets_nothing_aside_after_more_replicas_are_added() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 3, "").await;
        cluster.create("t", &[1], &[]).await;
        cluster.produce("t", 20).await;
        restart(&mut cluster, &[0, 2, 3, 1], |_| ()).await;
        sleep_seconds(10).await;
        reassign(&cluster, Some(vec![1, 2, 3])).await;
        cluster.stop(1).await;
        cluster.produce("t", 10).await;
        delete_records(&cluster, 2, 25).await;
        cluster.start_node(1).await.unwrap();
        sleep_seconds(10).await;
        assert!(files(&cluster, 1, "", ".log").is_empty());
        expect_full_isr(&cluster).await;
    });
}

#[test]
fn a_confirmed_follower_sets_nothing_aside_after_a_crash_and_a_long_absence() {
    // The last start offset leaves the leader's log empty at the follower's end offset.
    for (records_before, records_after, log_start) in [(0, 10, 25), (10, 10, 35), (0, 0, 20)] {
        sim::run(1, |simulation| async move {
            let mut cluster = Cluster::start(&simulation, 3, SHORT_METADATA_RETENTION).await;
            cluster.create("t", &[1, 3], &[]).await;
            cluster.produce("t", 20).await;
            restart(&mut cluster, &[0, 2, 3, 1], |_| ()).await;
            sleep_seconds(15).await;
            cluster.produce("t", records_before).await;
            sleep_seconds(15).await;
            cluster.kill(3).await;
            sleep_seconds(5).await;
            cluster.produce("t", records_after).await;
            delete_records(&cluster, 1, log_start).await;
            cluster.stop(1).await;
            cluster.start_node(1).await.unwrap();
            expire_metadata(&cluster).await;
            cluster.start_node(3).await.unwrap();
            sleep_seconds(10).await;
            assert!(files(&cluster, 3, "", ".log").is_empty(), "{log_start}");
            expect_full_isr(&cluster).await;
        });
    }
}

#[test]
fn a_replica_that_was_added_after_the_election_keeps_the_records_of_a_gap_when_it_is_reassigned() {
    sim::run(1, |simulation| async move {
        let properties = format!(
            "{PROPERTIES}{SHORT_METADATA_RETENTION}\nlog.cleanup.policy=compact\n\
             log.cleaner.min.compaction.lag.ms=3600000\nklamm.set.aside.max.bytes=1"
        );
        let mut cluster = Cluster::start(&simulation, 3, &properties).await;
        cluster.create("t", &[1, 2], &[]).await;
        cluster.produce("t", 20).await;
        restart(&mut cluster, &[0, 2, 1], |cluster| {
            lose_segment_data(cluster, 1, 12);
            lose_tail(cluster, 2, "t-0", 19);
        })
        .await;
        sleep_seconds(10).await;
        expire_metadata(&cluster).await;
        cluster.start_node(3).await.unwrap();
        // Broker 3 copies the log of broker 2, which has no gap.
        cluster.stop(1).await;
        reassign(&cluster, Some(vec![2, 3, 1])).await;
        cluster.start_node(1).await.unwrap();
        sleep_seconds(10).await;
        reassign(&cluster, Some(vec![1, 2])).await;
        assert_eq!(stray_offsets(&cluster, 3), Vec::from_iter(0..20));
    });
}

#[test]
fn a_replica_that_has_missed_only_clean_elections_sets_nothing_aside() {
    for (log_start, follows_power_loss, loads_snapshot) in [
        (20, false, false),
        (25, false, true),
        (20, true, true),
        (25, true, false),
    ] {
        sim::run(1, |simulation| async move {
            let (mut cluster, _) = start(&simulation, SHORT_METADATA_RETENTION, 20).await;
            if follows_power_loss {
                restart(&mut cluster, &[0, 2, 3, 1], |cluster| lose_tail(cluster, 1, "t-0", 10)).await;
                sleep_seconds(25).await;
            }
            cluster.kill(1).await;
            sleep_seconds(5).await;
            cluster.produce("t", 10).await;
            delete_records(&cluster, 2, log_start).await;
            if loads_snapshot {
                expire_metadata(&cluster).await;
            }
            cluster.start_node(1).await.unwrap();
            sleep_seconds(10).await;
            let status = output(&cluster, "status", "").await;
            assert!(status.contains("The cluster is healthy"), "{status}");
            assert!(files(&cluster, 1, "", ".log").is_empty());
        });
    }
}

#[test]
fn recovery_sets_aside_the_segments_after_a_torn_batch() {
    for (bytes_max, expected) in [(100_000, 12..20), (1, 0..0)] {
        sim::run(1, |simulation| async move {
            let (mut cluster, records) =
                start(&simulation, &format!("klamm.set.aside.max.bytes={bytes_max}"), 20).await;
            restart(&mut cluster, &[0, 2, 3, 1], |cluster| {
                for broker in 1..=3 {
                    let disk = &cluster.hosts[broker].disk;
                    let path = files(cluster, broker, "t-0", "006.log").remove(0);
                    let bytes = disk.read(&path).unwrap();
                    lose_segment_data(cluster, broker, 6);
                    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
                    file.write_all_at(&bytes[..bytes.len() - 20], 0).unwrap();
                }
            })
            .await;
            sleep_seconds(10).await;
            assert_eq!(cluster.read("t").await, records[..11]);
            assert_eq!(
                set_aside_offsets(&cluster, ".unconfirmed.log"),
                Vec::from_iter(expected)
            );
        });
    }
}
