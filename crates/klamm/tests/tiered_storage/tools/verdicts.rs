//! Tests that `klamm remote` claims no more than the bucket shows, and reports no loss that did not happen.

use klamm_client::{Producer, ProducerConfig, ProducerRecord};
use klamm_io::sim;

use super::operator::{fails, lose, lose_topic, succeeds, topic_id, uploaded};
use crate::assertions::AssertText;
use crate::tiered_storage::simulated_cluster::{Cluster, TIERED, sleep_seconds};

#[test]
fn verify_fails_while_a_topic_of_the_bucket_is_not_restored() {
    sim::run(1, |simulation| async move {
        let (id, _) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &[]).await;
        fails(&cluster, "restore --execute", "already exists").await;
        fails(
            &cluster,
            "verify",
            &format!("t with ID {id} that no restore has copied"),
        )
        .await;
        succeeds(&cluster, "verify --ignore-unrestored", "of this cluster's topics").await;
        succeeds(&cluster, "restore --rename r --execute", "Restored as r").await;
        succeeds(&cluster, "verify", "No records are missing.").await;

        // The originals also count as restored in the copy of their copy.
        let copy = topic_id(&cluster, "r").await;
        lose(cluster).await;
        let third = Cluster::start_named(&simulation, "third", 1, "").await;
        succeeds(&third, &format!("restore --topic-id {copy} --execute"), "Restored").await;
        succeeds(&third, "verify", "No records are missing.").await;
    });
}

#[test]
fn a_restore_names_the_partitions_without_uploads_and_the_unknown_count() {
    sim::run(2, |simulation| async move {
        lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let warning = "does not record the number of partitions, so the topic gets 1.";
        succeeds(&cluster, "restore", warning).await;
        let expected = "partition 1: no uploads, so any records that it had are not restored";
        let output = succeeds(&cluster, "restore --partitions 2 --execute", expected).await;
        output.assert_lacks("does not record the number");
        succeeds(&cluster, "verify", "records or partitions that were never uploaded").await;
    });
}

#[test]
fn verify_reports_no_loss_for_a_leader_epoch_that_compaction_has_removed() {
    sim::run(5, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        let compacted = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
        cluster.create("t", &[1], &compacted).await;
        let producer = Producer::new(cluster.client.clone(), ProducerConfig::default());
        // Each record fills a segment, and compaction removes the only one of the second epoch.
        for (index, key) in ["a", "b", "b", "c"].into_iter().enumerate() {
            let record = ProducerRecord {
                topic: "t".to_owned(),
                key: Some(key.to_owned().into()),
                value: Some("v".repeat(600).into()),
                ..ProducerRecord::default()
            };
            let now = cluster.client.io().clock.wall().0;
            producer.send(record, now).await.unwrap().await.unwrap();
            if index < 2 {
                cluster.stop(1).await;
                cluster.start_node(1).await.unwrap();
            }
        }
        sleep_seconds(5).await;
        cluster.reassign(&[1, 2]).await;
        cluster.alter("t", &[("cleanup.policy", "delete")]).await;
        cluster.alter("t", &TIERED[..1]).await;
        sleep_seconds(10).await;
        // Broker 1 has uploaded a segment that ends in the second epoch, of which broker 2 has copied no batch.
        cluster.reassign(&[2]).await;
        sleep_seconds(2).await;
        succeeds(&cluster, "verify", "records are missing.").await;
    });
}

#[test]
fn the_messages_about_lineages_name_the_choice_and_advise_no_failing_command() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        uploaded(&cluster, "t", cluster.tier(&[1]).await).await;
        crate::tiered_storage::backup::lose_partition(&mut cluster).await;
        uploaded(&cluster, "t", cluster.produce("t", 10).await).await;
        let restore = "restore --topic t --rename r";
        let output = succeeds(&cluster, restore, "lineages of partition 0 conflict").await;
        output.assert_lacks("Add --execute");
        let output = succeeds(&cluster, &format!("{restore} --lineage 2"), "Add --execute").await;
        output.assert_contains("partition 0: selected lineage 2");
    });
}

#[test]
fn gc_does_not_blame_another_cluster_for_a_recent_object_of_its_own_topic() {
    sim::run(4, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        let key = cluster.bucket.keys().remove(0);
        let stem = key.rsplit_once('.').unwrap().0;
        let unrecorded = format!("{}9a4jPQ6qR7CfkYwjBGMMrw.log", &stem[..stem.len() - 22]);
        cluster.bucket.set_object(&unrecorded, Some("data".into()));
        let gc = format!(
            "gc --topic-id {} --discard --min-age-hours 1000000",
            topic_id(&cluster, "t").await
        );
        let output = fails(&cluster, &gc, "is newer than --min-age-hours").await;
        output.assert_lacks("Its cluster may still be running");
    });
}
