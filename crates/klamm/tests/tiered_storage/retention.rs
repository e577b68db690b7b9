//! Remote retention, and the deletion of records and topics.

use klamm_client::resource_type;
use klamm_io::sim;

use super::simulated_cluster::{Cluster, DISABLED, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, sleep_seconds, until};

/// KAFKA-20732. The log is within its limit, but would exceed it if its uploaded local segments were counted twice.
#[test]
fn a_new_leader_does_not_count_uploaded_segments_twice() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        cluster
            .create(
                "t",
                &[1, 2],
                &[("remote.storage.enable", "true"), ("retention.bytes", "7000")],
            )
            .await;
        let records = cluster.produce("t", 40).await;
        until("the uploads", async || cluster.bucket.keys().len() >= 18).await;
        cluster.kill(1).await;
        sleep_seconds(10).await;
        assert_eq!(cluster.read("t").await, records);

        cluster.produce("t", 20).await;
        until("retention", async || cluster.offset("t", EARLIEST).await > 0).await;
        sleep_seconds(5).await;
        let retained = cluster.read("t").await.len();
        assert!((44..52).contains(&retained), "{retained}");
    });
}

/// KAFKA-15352 and KAFKA-16511.
#[test]
fn the_log_start_offset_is_durable_before_expired_segments_are_deleted() {
    sim::run(2, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        cluster.set_outage(true);
        cluster.alter("t", &[("retention.ms", "1000")]).await;
        until("retention", async || cluster.offset("t", EARLIEST).await >= 30).await;
        sleep_seconds(1).await;
        cluster.alter("t", &[("retention.ms", "-1")]).await;
        cluster.kill(1).await;
        cluster.start_node(1).await.unwrap();
        let start = cluster.offset("t", EARLIEST).await;
        assert!(start >= 30 && !cluster.bucket.keys().is_empty());
        cluster.set_outage(false);
        let is_retained = |key: &String| key.rsplit('/').next().unwrap()[..20].parse::<i64>().unwrap() >= start;
        until("the deletion", async || cluster.bucket.keys().iter().all(is_retained)).await;
    });
}

#[test]
fn time_retention_empties_an_idle_topic_in_both_tiers() {
    sim::run(3, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        let configs = [
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
            ("retention.ms", "20000"),
        ];
        cluster.create("t", &[1], &configs).await;
        let records = cluster.produce("t", 10).await;
        cluster.until_remote("t", 10).await;
        assert_eq!(cluster.offset("t", -6).await, -1, "no record waits for its upload");
        assert_eq!(cluster.read("t").await, records);
        until("an empty bucket", async || cluster.bucket.keys().is_empty()).await;
        assert_eq!(cluster.offset("t", EARLIEST).await, 10);
        assert!(cluster.metric(1, "klamm_remote_log_start_advances_total") >= 1);
        assert_eq!(cluster.metric(1, "klamm_remote_deleted_segments_total"), 2);
    });
}

#[test]
fn the_latest_tiered_offset_remains_after_all_remote_segments_are_deleted() {
    sim::run(4, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        sleep_seconds(10).await;
        let latest_tiered = cluster.offset("t", LATEST_TIERED).await;
        assert!(latest_tiered > 0);
        cluster.delete_records("t", latest_tiered + 1).await;
        until("the deletion", async || cluster.bucket.keys().is_empty()).await;
        assert_eq!(cluster.offset("t", LATEST_TIERED).await, latest_tiered);
    });
}

#[test]
fn delete_records_moves_the_start_into_a_remote_segment() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        let records = cluster.tier(&[1, 2]).await;
        cluster.delete_records("t", 15).await;
        let is_first = |key: &String| key.contains("/00000000000000000000-");
        until("the deletion", async || !cluster.bucket.keys().iter().any(is_first)).await;
        cluster.stop(1).await;
        assert_eq!(cluster.read("t").await, records[15..]);
    });
}

#[test]
fn a_deleted_topic_leaves_no_objects_even_if_its_leader_and_the_store_were_down() {
    sim::run(5, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        for is_leader_down in [false, true] {
            cluster.tier(&[1]).await;
            if is_leader_down {
                cluster.stop(1).await;
            }
            cluster.set_outage(true);
            cluster.admin.delete_topics(&["t".to_owned()]).await.unwrap();
            sleep_seconds(5).await;
            assert!(!cluster.bucket.keys().is_empty());
            cluster.set_outage(false);
            until("an empty bucket", async || cluster.bucket.keys().is_empty()).await;
        }
    });
}

#[test]
fn disabling_deletes_the_objects_even_if_its_overrides_are_removed_before_the_next_round() {
    sim::run(6, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "remote.log.manager.task.interval.ms=30000").await;
        let mut records = cluster.tier(&[1]).await;
        // These segments are in both tiers.
        cluster.alter("t", &[("local.retention.bytes", "-2")]).await;
        records.extend(cluster.produce("t", 20).await);
        until("the uploads", async || cluster.offset("t", LATEST_TIERED).await >= 53).await;
        sleep_seconds(1).await;
        let local_start = cluster.offset("t", EARLIEST_LOCAL).await as usize;
        cluster.alter("t", &DISABLED).await;
        sleep_seconds(3).await;
        let removals = DISABLED.map(|(key, _)| (key.to_owned(), None));
        cluster
            .admin
            .alter_configs(resource_type::TOPIC, "t", &removals)
            .await
            .unwrap();
        assert!(!cluster.bucket.keys().is_empty());
        until("an empty bucket", async || cluster.bucket.keys().is_empty()).await;
        assert_eq!(cluster.read("t").await, records[local_start..]);
    });
}

#[test]
fn the_deletion_of_a_topic_continues_after_a_restart() {
    sim::run(7, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "remote.log.manager.task.interval.ms=30000").await;
        cluster.tier(&[1]).await;
        cluster.admin.delete_topics(&["t".to_owned()]).await.unwrap();
        sleep_seconds(1).await;
        cluster.stop(1).await;
        assert!(!cluster.bucket.keys().is_empty());
        cluster.start_node(1).await.unwrap();
        until("an empty bucket", async || cluster.bucket.keys().is_empty()).await;
    });
}
