//! Restores from a bucket with missing and corrupt objects.

use klamm_io::sim;

use super::operator::{fails, gc_line, interrupt, keys_of, lose, lose_topic, succeeds, topic_id, uploaded};
use crate::tiered_storage::simulated_cluster::{Cluster, LATEST, TIERED, sleep_seconds};

#[test]
fn a_corrupt_segment_blocks_neither_other_topics_nor_other_offsets() {
    sim::run(1, |simulation| async move {
        let lost = Cluster::start(&simulation, 1, "").await;
        lost.create("a", &[1], &TIERED).await;
        let mut first = uploaded(&lost, "a", lost.produce("a", 40).await).await;
        let second = uploaded(&lost, "t", lost.tier(&[1]).await).await;
        let id = topic_id(&lost, "a").await;
        lose(lost).await;
        let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
        let logs = keys_of(&cluster, id, ".log");
        let mut bytes = cluster.bucket.object(&logs[3]).unwrap().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        cluster.bucket.set_object(&logs[3], Some(bytes.into()));
        for _ in 0..2 {
            fails(&cluster, "restore --execute", "add --skip-corrupt").await;
            assert_eq!(cluster.read("t").await, second);
        }
        let (offset, _) = first.remove(start_offset(&logs[4]) as usize - 1);
        succeeds(
            &cluster,
            "restore --skip-corrupt --execute",
            &format!("skipped offsets {offset} to {offset}"),
        )
        .await;
        assert_eq!(cluster.read("a").await, first);
        fails(&cluster, "verify", "has 1 segment of the topic a").await;
        succeeds(&cluster, "verify --deep --ignore-unrestored", "are missing.").await;
        fails(&cluster, &gc_line(id), "No finished restore has copied all").await;
    });
}

#[test]
fn a_repeated_upload_replaces_a_segment_that_is_deleted_during_the_restore() {
    sim::run(6, |simulation| async move {
        let (id, records) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        interrupt(&cluster, "restore --execute", 4).await;
        let key = keys_of(&cluster, id, ".log").pop().unwrap();
        let first = key.strip_suffix(".log").unwrap();
        let second = format!("{}9a4jPQ6qR7CfkYwjBGMMrw", &first[..first.len() - 22]);
        let rename = |from: &str, to: &str| {
            for suffix in ["log", "indexes", "rsm-manifest"] {
                let key = format!("{from}.{suffix}");
                cluster
                    .bucket
                    .set_object(&format!("{to}.{suffix}"), cluster.bucket.object(&key));
                cluster.bucket.set_object(&key, None);
            }
        };
        // Another partition can have the same offsets and leader epochs.
        let foreign = second.replace("/0/", "/1/");
        rename(first, &foreign);
        fails(&cluster, "restore --execute", "no longer in the bucket").await;
        rename(&foreign, &second);
        succeeds(&cluster, "restore --execute", "Restored").await;
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn an_intact_duplicate_replaces_a_corrupt_segment() {
    sim::run(5, |simulation| async move {
        let (id, records) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let key = keys_of(&cluster, id, ".log").remove(2);
        let first = key.strip_suffix(".log").unwrap();
        let second = format!("{}9a4jPQ6qR7CfkYwjBGMMrw", &first[..first.len() - 22]);
        for suffix in ["log", "indexes", "rsm-manifest"] {
            let contents = cluster.bucket.object(&format!("{first}.{suffix}"));
            cluster.bucket.set_object(&format!("{second}.{suffix}"), contents);
        }
        // The plan selects one of the two uploads.
        for (name, stem) in [("a", first), ("b", second.as_str())] {
            let key = format!("{stem}.log");
            let intact = cluster.bucket.object(&key).unwrap();
            let mut bytes = intact.to_vec();
            *bytes.last_mut().unwrap() ^= 1;
            cluster.bucket.set_object(&key, Some(bytes.into()));
            succeeds(
                &cluster,
                &format!("restore --topic t --rename {name} --execute"),
                "Restored",
            )
            .await;
            assert_eq!(cluster.read(name).await, records);
            cluster.bucket.set_object(&key, Some(intact));
        }
    });
}

#[test]
fn transactions_keep_their_outcomes_around_any_corrupt_segment() {
    sim::run(2, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &TIERED).await;
        let committed = [cluster.produce_transactions("t").await, cluster.produce("t", 15).await].concat();
        let committed = uploaded(&cluster, "t", committed).await;
        let logs = keys_of(&cluster, topic_id(&cluster, "t").await, ".log");
        let end = committed.last().unwrap().0 + 1;
        for (index, key) in logs.iter().enumerate() {
            let intact = cluster.bucket.object(key).unwrap();
            let name = format!("r{index}");
            let variants = [None, Some(intact.slice(1..)), Some(vec![0; intact.len()].into())];
            cluster.bucket.set_object(key, variants[index % 3].clone());
            succeeds(
                &cluster,
                &format!("restore --topic t --rename {name} --skip-corrupt --execute"),
                "skipped",
            )
            .await;
            cluster.bucket.set_object(key, Some(intact));
            let lost = start_offset(key)..logs.get(index + 1).map_or(end, |next| start_offset(next));
            let expected: Vec<_> = committed
                .iter()
                .filter(|(offset, _)| !lost.contains(offset))
                .cloned()
                .collect();
            assert_eq!(
                (cluster.read(&name).await, cluster.offset(&name, LATEST).await),
                (expected, end),
                "{lost:?}"
            );
        }
    });
}

#[test]
fn corrupt_indexes_cost_no_records_and_a_corrupt_manifest_only_its_own() {
    sim::run(3, |simulation| async move {
        let (id, mut records) = lose_topic(&simulation, "lost", "").await;
        let cluster = Cluster::start(&simulation, 1, "").await;
        let mut indexes = keys_of(&cluster, id, ".indexes");
        cluster.bucket.set_object(&indexes.pop().unwrap(), Some("short".into()));
        cluster.bucket.set_object(&indexes.pop().unwrap(), None);
        succeeds(&cluster, "restore --rename all --execute", "Restored").await;
        assert_eq!(cluster.read("all").await, records);

        let manifests = keys_of(&cluster, id, ".rsm-manifest");
        cluster.bucket.set_object(&manifests[1], None);
        fails(
            &cluster,
            "restore --topic t --execute",
            "partly uploaded or partly deleted",
        )
        .await;
        cluster.bucket.set_object(&manifests[1], Some("{".into()));
        fails(&cluster, "restore --topic t --execute", "add --skip-corrupt").await;
        succeeds(&cluster, "restore --topic t --skip-corrupt --execute", "skipped").await;
        records.drain(start_offset(&manifests[1]) as usize..start_offset(&manifests[2]) as usize);
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_segment_that_an_unclean_election_discarded_does_not_fill_a_gap() {
    sim::run(4, |simulation| async move {
        let mut original = Cluster::start(&simulation, 3, "").await;
        let mut records = original.tier(&[1, 2]).await;
        let id = topic_id(&original, "t").await;
        original.alter("t", &[("unclean.leader.election.enable", "true")]).await;
        original.stop(2).await;
        original.produce("t", 4).await;
        sleep_seconds(5).await;
        original.kill(1).await;
        let earlier = keys_of(&original, id, "");
        original.start_node(2).await.unwrap();
        records.extend(original.produce("t", 20).await);
        original.until_remote("t", 54).await;
        let mut records = uploaded(&original, "t", records).await;

        // Both leaders have uploaded the offsets 36 to 41, and their records differ from 40 on.
        for key in keys_of(&original, id, "") {
            if start_offset(&key) == 36 && !earlier.contains(&key) {
                original.bucket.set_object(&key, None);
            }
        }
        let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
        fails(&cluster, "restore --execute", "lineage 1: offsets 40 to 41 are missing").await;
        succeeds(&cluster, "restore --lineage 1 --skip-corrupt --execute", "Restored").await;
        records.drain(40..42);
        assert_eq!(cluster.read("t").await, records);
    });
}

fn start_offset(key: &str) -> i64 {
    key.rsplit('/').next().unwrap()[..20].parse().unwrap()
}
