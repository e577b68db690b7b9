//! Verification, garbage collection and restore.

mod corruption;
mod drills;
mod interruptions;
mod lineages;
mod operator;
mod verdicts;

use klamm_client::{Producer, ProducerConfig, ProducerRecord};
use klamm_io::sim;
use klamm_remote::TieringError;
use klamm_remote::tools::{self, OrphanFilter};

use self::operator::{fails, interrupt, succeeds};
use super::simulated_cluster::{Cluster, LATEST, LATEST_TIERED, TIERED, sleep_seconds};

#[test]
fn verify_looks_for_objects_under_their_recorded_prefix() {
    sim::run(6, |simulation| async move {
        let mut cluster = Cluster::start(
            &simulation,
            1,
            "rsm.config.custom.metadata.fields.include=OBJECT_PREFIX\n",
        )
        .await;
        let records = cluster.tier(&[1]).await;
        sleep_seconds(10).await;
        cluster.stop(1).await;
        let move_objects = |cluster: &Cluster, from: &str, to: &str, suffix: &str| {
            for key in cluster
                .bucket
                .keys()
                .iter()
                .filter(|key| key.starts_with(from) && key.ends_with(suffix))
            {
                cluster
                    .bucket
                    .set_object(&key.replacen(from, to, 1), cluster.bucket.object(key));
                cluster.bucket.set_object(key, None);
            }
        };
        move_objects(&cluster, "prefix", "moved", "");
        cluster.extra += "klamm.remote.storage.url=s3://bucket/moved\n";
        cluster.start_node(1).await.unwrap();
        sleep_seconds(10).await;
        let verify = async || tools::verify(&cluster.client, &cluster.storage(), false).await.unwrap();
        let moved = verify().await;
        assert_eq!(moved.problems.len() as u64, moved.segments);
        assert!(moved.problems[0].description.starts_with("prefix/"), "{moved:?}");

        for suffix in [".log", ".indexes"] {
            move_objects(&cluster, "moved", "prefix", suffix);
        }
        assert_eq!(verify().await.problems, []);
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn verify_finds_missing_and_corrupt_objects() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        cluster.until_consistent().await;
        let logs: Vec<_> = cluster
            .bucket
            .keys()
            .into_iter()
            .filter(|key| key.ends_with(".log"))
            .collect();
        let mut flipped = cluster.bucket.object(&logs[2]).unwrap().to_vec();
        flipped[500] ^= 1;
        cluster.bucket.set_object(&logs[0], None);
        cluster
            .bucket
            .set_object(&logs[1], cluster.bucket.object(&logs[1]).map(|bytes| bytes.slice(1..)));
        cluster.bucket.set_object(&logs[2], Some(flipped.into()));
        // The indexes end with the leader epoch checkpoint.
        let [short, invalid] = [3, 4].map(|index| logs[index].replace(".log", ".indexes"));
        let mut epochs = cluster.bucket.object(&invalid).unwrap().to_vec();
        *epochs.last_mut().unwrap() = b'x';
        cluster.bucket.set_object(&short, Some("short".into()));
        cluster.bucket.set_object(&invalid, Some(epochs.into()));
        let quick = tools::verify(&cluster.client, &cluster.storage(), false)
            .await
            .unwrap()
            .problems;
        let deep = cluster.verify().await.problems;
        assert_eq!((quick.len(), deep.len()), (3, 5));
        assert!(
            deep.iter()
                .zip(&logs)
                .all(|(problem, key)| problem.description.contains(key.trim_end_matches("log"))),
            "{deep:?}"
        );
    });
}

#[test]
fn verify_has_no_verdict_for_a_partition_without_a_leader() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        cluster.tier(&[2]).await;
        succeeds(&cluster, "verify", "No records are missing.").await;
        cluster.stop(2).await;
        fails(&cluster, "verify", "Cannot determine whether records are missing").await;
    });
}

#[test]
fn verify_reports_no_loss_for_a_segment_that_ends_in_a_compaction_gap() {
    sim::run(5, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        let compacted = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
        cluster.create("t", &[1], &compacted).await;
        let producer = Producer::new(cluster.client.clone(), ProducerConfig::default());
        // Each record fills a segment, and compaction removes the first one of the second epoch.
        for key in ["a", "b", "b", "c"] {
            let record = ProducerRecord {
                topic: "t".to_owned(),
                key: Some(key.to_owned().into()),
                value: Some("v".repeat(600).into()),
                ..ProducerRecord::default()
            };
            let now = cluster.client.io().clock.wall().0;
            producer.send(record, now).await.unwrap().await.unwrap();
            if key == "a" {
                cluster.stop(1).await;
                cluster.start_node(1).await.unwrap();
            }
        }
        sleep_seconds(5).await;
        cluster.reassign(&[1, 2]).await;
        cluster.stop(1).await;
        cluster.start_node(1).await.unwrap();
        cluster.alter("t", &[("cleanup.policy", "delete")]).await;
        cluster.alter("t", &TIERED[..1]).await;
        sleep_seconds(10).await;
        // Broker 2 has uploaded the offsets 0 and 1 as one segment of the first epoch.
        let keys = cluster.bucket.keys();
        let has_segment = |offset: i64| keys.iter().any(|key| key.contains(&format!("/{offset:020}-")));
        assert_eq!([0, 1, 2].map(has_segment), [true, false, true]);
        cluster.reassign(&[1]).await;
        sleep_seconds(2).await;
        succeeds(&cluster, "verify", "No records are missing.").await;
    });
}

#[test]
fn gc_deletes_only_the_objects_that_are_certainly_unused() {
    sim::run(2, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        let records = cluster.tier(&[1]).await;
        sleep_seconds(2).await;
        let key = cluster.bucket.keys().remove(0);
        let stem = key.rsplit_once('.').unwrap().0;
        let topic_id = &key["prefix/t-".len()..][..22];
        let orphan = format!("{}Lz_vtAEuRsaNp3dse2nmaw.log", &stem[..stem.len() - 22]);
        let other_cluster = key.replace(topic_id, "8ibg_dI7TvyTHbS7aoOHwA");
        for key in [
            other_cluster.as_str(),
            &key.replace("prefix/", "prefix/nested/"),
            "prefix/notes.txt",
        ] {
            cluster.bucket.set_object(key, Some("data".into()));
        }
        // A complete upload without metadata, as after an unclean election of the metadata topic.
        for suffix in ["log", "indexes", "rsm-manifest"] {
            let unrecorded = format!("{}9a4jPQ6qR7CfkYwjBGMMrw.{suffix}", &stem[..stem.len() - 22]);
            cluster.bucket.set_object(&unrecorded, Some("data".into()));
        }
        let kept = cluster.bucket.keys();
        cluster.bucket.set_object(&orphan, Some("data".into()));
        assert_eq!(collect(&cluster, &OrphanFilter::default()).await.unwrap(), 1);
        assert_eq!((cluster.bucket.keys(), cluster.read("t").await), (kept, records));

        fails(
            &cluster,
            &format!("gc --topic-id {topic_id}"),
            "belongs to this cluster",
        )
        .await;
        let foreign = "gc --topic-id 8ibg_dI7TvyTHbS7aoOHwA --original-destroyed --execute";
        fails(&cluster, foreign, "No finished restore").await;
        succeeds(&cluster, &format!("{foreign} --discard"), "Deleted 1 object ").await;

        // After the loss of the metadata topic, the bucket has the only copy of the older records.
        cluster
            .admin
            .delete_topics(&["__remote_log_metadata".to_owned()])
            .await
            .unwrap();
        cluster.stop(1).await;
        cluster.start_node(1).await.unwrap();
        fails(&cluster, "verify", "t-0, offsets 0 to ").await;
        cluster.produce("t", 20).await;
        cluster.until_remote("t", 54).await;
        assert_eq!(collect(&cluster, &OrphanFilter::default()).await.unwrap(), 0);
        assert!(
            cluster
                .verify()
                .await
                .unknown_topics
                .contains_key(&topic_id.parse().unwrap())
        );
    });
}

#[test]
fn a_topic_is_restored_after_the_loss_of_all_disks() {
    sim::run(3, |simulation| async move {
        let mut lost = Cluster::start(
            &simulation,
            1,
            "rsm.config.compression.enabled=true\nrsm.config.chunk.size=300",
        )
        .await;
        lost.create("t", &[1], &TIERED).await;
        let mut committed = lost.produce_transactions("t").await;
        lost.stop(1).await;
        lost.start_node(1).await.unwrap();
        committed.extend(lost.produce("t", 10).await);
        // The marker of this transaction is in the active segment, which is never uploaded.
        let producer = lost.transactional_producer().await;
        lost.send(&producer, "t", 9).await;
        producer.commit().await.unwrap();
        lost.until_remote("t", 79).await;
        let uploaded_end = lost.offset("t", LATEST_TIERED).await + 1;
        let end = lost.offset("t", LATEST).await;
        assert!(uploaded_end < end);
        lost.kill(1).await;
        lost.kill(0).await;

        let mut cluster = Cluster::start_named(&simulation, "second", 2, "").await;
        let restore = "restore --replication-factor 2 --execute";
        interrupt(&cluster, restore, 8).await;
        succeeds(&cluster, restore, "aborted 1 open transaction").await;
        assert_eq!(cluster.offset("t", LATEST).await, uploaded_end + 1);
        assert_eq!(cluster.read("t").await, committed);

        committed.extend(cluster.produce_transactions("t").await);
        cluster.stop(1).await;
        assert_eq!(cluster.read("t").await, committed);
        assert_eq!(cluster.verify().await.problems, []);
        succeeds(&cluster, restore, "already restored as t").await;
    });
}

async fn collect(cluster: &Cluster, filter: &OrphanFilter) -> Result<usize, TieringError> {
    let orphans = tools::find_orphans(&cluster.client, &cluster.storage(), filter).await?;
    tools::delete_orphans(&cluster.storage(), &orphans).await?;
    Ok(orphans.len())
}
