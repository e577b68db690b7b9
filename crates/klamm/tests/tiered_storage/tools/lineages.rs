//! Restores of partitions whose uploads come from more than one log.

use std::path::Path;

use klamm_io::Disk;
use klamm_io::sim;

use super::operator::{age_segments, fails, gc_line, keys_of, lose, succeeds, topic_id, uploaded};
use crate::tiered_storage::simulated_cluster::{Cluster, sleep_seconds};

#[test]
fn both_lineages_can_be_restored_after_the_only_replica_is_lost() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        let old = uploaded(&cluster, "t", cluster.tier(&[1]).await).await;
        let restore = format!("restore --topic-id {} --execute", topic_id(&cluster, "t").await);
        cluster.stop(1).await;
        for entry in cluster.hosts[1]
            .disk
            .list(Path::new("/data"))
            .unwrap()
            .iter()
            .filter(|entry| entry.name.ends_with("checkpoint"))
        {
            cluster.hosts[1]
                .disk
                .remove_file(&Path::new("/data").join(&entry.name))
                .unwrap();
        }
        cluster.hosts[1].disk.remove_dir_all(Path::new("/data/t-0")).unwrap();
        cluster.start_node(1).await.unwrap();
        fails(&cluster, &restore, "Do not delete it").await;
        let offsets = format!("offsets 0 to {}", old.len() - 1);
        let loss = format!("t-0, {offsets}: the leader has lost these records");
        fails(&cluster, "verify", &loss).await;

        let new = uploaded(&cluster, "t", cluster.produce("t", 10).await).await;
        fails(
            &cluster,
            &format!("{restore} --rename old"),
            &format!("lineage 2: {offsets}"),
        )
        .await;
        fails(
            &cluster,
            &format!("{restore} --rename old --lineage 3"),
            "has no lineage 3",
        )
        .await;
        succeeds(&cluster, &format!("{restore} --rename new --lineage 1"), "Restored").await;
        fails(&cluster, "verify", &loss).await;
        fails(
            &cluster,
            &format!("{restore} --rename new --lineage 2"),
            "restore of lineage 1",
        )
        .await;
        succeeds(&cluster, &format!("{restore} --rename old --lineage 0:2"), "Restored").await;
        assert_eq!((cluster.read("old").await, cluster.read("new").await), (old, new));
        succeeds(&cluster, "verify", "No records are missing.").await;
    });
}

#[test]
fn a_rollback_to_a_backup_does_not_mix_two_logs_with_the_same_epoch() {
    // After the rollback, the log is shorter or longer than the discarded one, which may have reached a higher epoch.
    for (seed, count, is_restarted) in [(2, 20, false), (3, 60, false), (4, 30, true)] {
        sim::run(seed, |simulation| async move {
            let mut cluster = Cluster::start(&simulation, 1, "").await;
            let shared = cluster.tier(&[1]).await;
            let id = topic_id(&cluster, "t").await;
            let mut backup = Vec::new();
            restart(&mut cluster, |cluster| {
                backup.extend(cluster.hosts.iter().map(|host| host.disk.fork(0)))
            })
            .await;
            let mut discarded = [shared.clone(), cluster.produce("t", 20).await].concat();
            if is_restarted {
                restart(&mut cluster, |_| {}).await;
            }
            discarded.extend(cluster.produce("t", 25).await);
            let discarded = uploaded(&cluster, "t", discarded).await;
            restart(&mut cluster, |cluster| {
                for (host, disk) in cluster.hosts.iter_mut().zip(backup) {
                    host.disk = disk;
                    host.kill();
                }
            })
            .await;
            let kept = uploaded(&cluster, "t", [shared, cluster.produce("t", count).await].concat()).await;
            fails(&cluster, "verify", "segments without metadata").await;

            age_segments(&cluster);
            let second = Cluster::start_named(&simulation, "second", 1, "").await;
            fails(&second, "restore --execute", "The 2 lineages of partition 0 conflict").await;
            succeeds(&second, "restore --lineage 1 --execute", "Restored as t").await;
            fails(&second, &gc_line(id), "No finished restore").await;
            succeeds(&second, "restore --lineage 2 --rename x --execute", "Restored as x").await;
            assert_eq!(
                (second.read("t").await, second.read("x").await),
                (kept.clone(), discarded)
            );

            succeeds(&cluster, &format!("{} --discard", gc_line(id)), "Deleted").await;
            succeeds(&cluster, "verify --deep", "No records are missing.").await;
            assert!(cluster.read("t").await.starts_with(&kept));
        });
    }
}

#[test]
fn overlapping_uploads_of_two_replicas_form_one_lineage() {
    sim::run(5, |simulation| async move {
        let mut lost = Cluster::start(&simulation, 2, "").await;
        let mut records = lost.tier(&[1, 2]).await;
        // The follower rolls its segments at other offsets, because it copies these records with another segment size.
        lost.stop(2).await;
        lost.alter("t", &[("local.retention.bytes", "-2")]).await;
        records.extend(lost.produce("t", 10).await);
        lost.alter("t", &[("internal.segment.bytes", "5000")]).await;
        lost.start_node(2).await.unwrap();
        sleep_seconds(5).await;
        lost.stop(1).await;
        records.extend(lost.produce("t", 40).await);
        let records = uploaded(&lost, "t", records).await;
        let id = topic_id(&lost, "t").await;
        succeeds(&lost, "verify", "No records are missing.").await;
        lost.kill(2).await;
        lose(lost).await;
        let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
        succeeds(&cluster, "restore --execute", "Restored as t").await;
        let size = |id| -> usize {
            keys_of(&cluster, id, ".log")
                .iter()
                .map(|key| cluster.bucket.object(key).unwrap().len())
                .sum()
        };
        assert!(
            size(id) > size(topic_id(&cluster, "t").await),
            "the uploads must overlap"
        );
        succeeds(&cluster, &gc_line(id), "Deleted").await;
        assert_eq!(cluster.read("t").await, records);
    });
}

async fn restart(cluster: &mut Cluster, while_stopped: impl FnOnce(&mut Cluster)) {
    cluster.stop(1).await;
    cluster.stop(0).await;
    while_stopped(cluster);
    cluster.start_node(0).await.unwrap();
    cluster.start_node(1).await.unwrap();
}
