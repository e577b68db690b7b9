//! Restores while other clusters use the bucket.

use klamm_io::sim;

use super::operator::{age_segments, fails, gc_line, lose_topic, succeeds, topic_id};
use crate::tiered_storage::simulated_cluster::{Cluster, sleep_seconds};

#[test]
fn a_drill_on_the_same_prefix_deletes_nothing_of_a_running_original() {
    sim::run(1, |simulation| async move {
        let original = Cluster::start(&simulation, 1, "").await;
        let mut records = original.tier(&[1]).await;
        let id = topic_id(&original, "t").await;
        let drill = Cluster::start_named(&simulation, "drill", 1, "").await;
        succeeds(&drill, "restore --execute", "Restored as t").await;
        age_segments(&original);
        records.extend(original.produce("t", 20).await);
        original.until_remote("t", 50).await;
        fails(
            &drill,
            &format!("gc --topic-id {id} --execute"),
            "is newer than --min-age-hours",
        )
        .await;
        fails(&drill, &gc_line(id), "was written after the restore started").await;
        succeeds(&drill, "restore --execute", "the copy lacks").await;
        succeeds(
            &original,
            "gc --min-age-hours 0 --execute",
            "Found no orphaned objects.",
        )
        .await;
        succeeds(&original, "verify --deep", "No records are missing.").await;
        assert_eq!(original.read("t").await, records);
    });
}

#[test]
fn a_drill_deletes_nothing_of_a_stopped_original_without_a_heartbeat() {
    sim::run(4, |simulation| async move {
        let mut original = Cluster::start(&simulation, 1, "").await;
        let records = original.tier(&[1]).await;
        let id = topic_id(&original, "t").await;
        sleep_seconds(5).await;
        original.stop(1).await;
        age_segments(&original);
        let drill = Cluster::start_named(&simulation, "drill", 1, "").await;
        succeeds(&drill, "restore --execute", "Restored as t").await;
        for options in ["", " --execute", " --discard --execute"] {
            let gc = format!("gc --topic-id {id} --min-age-hours 0{options}");
            fails(&drill, &gc, "Another cluster may still need them").await;
        }
        original.start_node(1).await.unwrap();
        assert_eq!(original.read("t").await, records);
    });
}

#[test]
fn the_heartbeat_of_an_idle_original_protects_its_objects() {
    sim::run(2, |simulation| async move {
        let original = Cluster::start(&simulation, 1, "").await;
        original.tier(&[1]).await;
        let id = topic_id(&original, "t").await;
        sleep_seconds(5).await;
        // Paused nodes make the hour cheap to simulate.
        original.hosts.iter().for_each(|host| host.pause());
        sleep_seconds(3600).await;
        original.hosts[1].resume();
        sleep_seconds(1).await;
        age_segments(&original);
        let drill = Cluster::start_named(&simulation, "drill", 1, "").await;
        succeeds(&drill, "restore --execute", "Restored as t").await;
        let gc = format!("gc --topic-id {id} --execute");
        fails(&drill, &gc, "may still be running: prefix/klamm-clusters/").await;
    });
}

#[test]
fn a_source_has_its_own_settings_and_excludes_overlapping_prefixes() {
    sim::run(3, |simulation| async move {
        let (home, home_records) = lose_topic(&simulation, "home", "").await;
        let (europe, europe_records) = lose_topic(&simulation, "europe", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let other = simulation.net.bucket("other");
        for key in cluster.bucket.keys() {
            let prefix = if key.contains(&home.to_string()) {
                "prod-"
            } else {
                "prod-eu-"
            };
            other.set_object(&key.replace("prefix/", prefix), cluster.bucket.object(&key));
            cluster.bucket.set_object(&key, None);
        }
        let keys = other.keys();
        for (prefix, id, records) in [("prod-", home, home_records), ("prod-eu-", europe, europe_records)] {
            let properties = format!(
                "remote.log.storage.system.enable=true\nrsm.config.key.prefix={prefix}\nrsm.config.storage.s3.bucket.name=other\n\
                 remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager\n\
                 rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.s3.S3Storage\n"
            );
            cluster
                .client
                .io()
                .disk
                .replace("/old.properties".as_ref(), properties.as_bytes())
                .unwrap();
            // The option --rename fails unless the source has exactly one topic.
            let line = format!("restore --from-config /old.properties --rename {prefix}t --execute");
            succeeds(&cluster, &line, &format!("Topic t with ID {id}")).await;
            assert_eq!(cluster.read(&format!("{prefix}t")).await, records);
        }
        assert_eq!(other.keys(), keys);
    });
}

#[test]
fn a_drill_with_the_settings_of_the_original_writes_nothing() {
    sim::run(5, |simulation| async move {
        lose_topic(&simulation, "original", "").await;
        let mut drill = Cluster::start(&simulation, 1, "klamm.remote.storage.url=s3://bucket/drill").await;
        let keys = drill.bucket.keys();
        let own_settings = std::mem::take(&mut drill.extra);
        fails(&drill, "restore --execute", "The brokers use s3://bucket/drill").await;
        assert_eq!(drill.bucket.keys(), keys);
        drill.extra = own_settings;
        succeeds(&drill, "restore --from s3://bucket/prefix --execute", "Restored as t").await;
    });
}
