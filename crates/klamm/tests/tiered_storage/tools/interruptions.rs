//! Commands that are interrupted, repeated, concurrent or in the wrong order.

use std::time::Duration;

use klamm_io::{sim, time};

use super::operator::{fails, gc_line, interrupt, keys_of, lose, lose_topic, run, set_latency, succeeds, topic_id};
use crate::tiered_storage::simulated_cluster::Cluster;

#[test]
fn a_restore_resumes_only_from_the_same_source() {
    sim::run(1, |simulation| async move {
        let (wrong, _) = lose_topic(&simulation, "one", "").await;
        let (right, records) = lose_topic(&simulation, "two", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        fails(&cluster, RESTORE, "several topics named t").await;
        interrupt(&cluster, &format!("{RESTORE} --topic-id {wrong}"), 8).await;
        let line = format!("{RESTORE} --topic-id {right}");
        fails(
            &cluster,
            &line,
            &format!("unfinished restore of t from the topic with ID {wrong}"),
        )
        .await;

        // Klamm 0.2 stored no intent.
        let intent = cluster.bucket.keys().into_iter().find(|key| key.ends_with(".intent"));
        cluster.bucket.set_object(&intent.unwrap(), None);
        fails(&cluster, &line, "does not record the source").await;
        fails(&cluster, &format!("{} --discard", gc_line(wrong)), "is unfinished").await;

        cluster.admin.delete_topics(&["t".to_owned()]).await.unwrap();
        succeeds(&cluster, &line, "Restored as t").await;
        assert_eq!(cluster.read("t").await, records);
        succeeds(&cluster, RESTORE, "already restored as t").await;
    });
}

#[test]
fn concurrent_restores_of_two_sources_do_not_share_a_topic() {
    sim::run(2, |simulation| async move {
        let sources = [
            lose_topic(&simulation, "one", "").await,
            lose_topic(&simulation, "two", "").await,
        ];
        let cluster = Cluster::start(&simulation, 1, "").await;
        let lines = sources.each_ref().map(|(id, _)| format!("{RESTORE} --topic-id {id}"));
        set_latency(&cluster, 100);
        let (first, second) = tokio::join!(run(&cluster, &lines[0]), run(&cluster, &lines[1]));
        assert!(!(first.0 && second.0));
        let winner = usize::from(second.0);
        succeeds(&cluster, &lines[winner], " as t").await;
        assert_eq!(cluster.read("t").await, sources[winner].1);
    });
}

#[test]
fn gc_deletes_a_source_only_after_its_restore_has_finished() {
    sim::run(3, |simulation| async move {
        let (id, records) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let gc = gc_line(id);
        fails(&cluster, &gc, "No finished restore").await;
        interrupt(&cluster, RESTORE, 8).await;
        fails(&cluster, "verify --deep", "is unfinished").await;
        fails(&cluster, &format!("{gc} --discard"), "is unfinished").await;
        succeeds(&cluster, GC, "Found no orphaned objects.").await;
        succeeds(&cluster, RESTORE, "Restored as t").await;
        succeeds(&cluster, GC, "because a finished restore has recorded another copy").await;

        let key = keys_of(&cluster, topic_id(&cluster, "t").await, ".log").remove(0);
        let contents = cluster.bucket.object(&key);
        cluster.bucket.set_object(&key, None);
        fails(&cluster, &gc, "the restored copy may be incomplete").await;
        cluster.bucket.set_object(&key, contents);

        // An object that the operator has put back is no sign of a running cluster.
        let key = keys_of(&cluster, id, ".log").remove(0);
        let store = cluster.bucket.client(cluster.client.io().clock.clone());
        store
            .put(&key, vec![cluster.bucket.object(&key).unwrap()])
            .await
            .unwrap();

        interrupt(&cluster, &gc, 1).await;
        succeeds(&cluster, &gc, "was restored as t").await;
        assert!(keys_of(&cluster, id, "").is_empty());
        succeeds(&cluster, &gc, "Found no orphaned objects.").await;
        for selection in [String::new(), " --topic t".to_owned(), format!(" --topic-id {id}")] {
            succeeds(&cluster, &format!("{RESTORE}{selection}"), "already restored as t").await;
        }
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_restore_survives_repeated_kills_and_a_concurrent_gc() {
    sim::run(4, |simulation| async move {
        let (_, records) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let mut kills = 0;
        succeeds(&cluster, "restore", "Add --execute").await;
        set_latency(&cluster, 100);
        loop {
            let restore = time::timeout(Duration::from_millis(70 * kills), succeeds(&cluster, RESTORE, " as t"));
            if tokio::join!(restore, succeeds(&cluster, GC, "")).0.is_ok() {
                break;
            }
            kills += 1;
        }
        assert!(kills > 10);
        assert_eq!(cluster.read("t").await, records);
        succeeds(&cluster, "verify --deep", "No records are missing.").await;
    });
}

#[test]
fn the_unfinished_restore_of_another_cluster_is_no_source_and_blocks_gc() {
    sim::run(5, |simulation| async move {
        let (id, records) = lose_topic(&simulation, "lost", "").await;
        let abandoned = Cluster::start_named(&simulation, "abandoned", 1, "").await;
        interrupt(&abandoned, RESTORE, 8).await;
        let partial = topic_id(&abandoned, "t").await;
        lose(abandoned).await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        succeeds(&cluster, RESTORE, "partial copy of an unfinished restore").await;
        fails(&cluster, &gc_line(id), &format!("--topic-id {partial} --discard")).await;
        succeeds(&cluster, &format!("{} --discard", gc_line(partial)), "Deleted").await;
        succeeds(&cluster, &gc_line(id), "Deleted").await;
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_restore_does_not_write_into_a_topic_that_admits_producers() {
    sim::run(6, |simulation| async move {
        lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &[]).await;
        fails(&cluster, RESTORE, "The topic t already exists.").await;
        interrupt(&cluster, "restore --topic t --rename r --execute", 8).await;
        cluster.alter("r", &[("max.message.bytes", "1000")]).await;
        fails(&cluster, RESTORE, "producers may have taken the offsets").await;
        fails(&cluster, "verify", "is unfinished").await;
    });
}

const RESTORE: &str = "restore --execute";
const GC: &str = "gc --min-age-hours 0 --execute";
