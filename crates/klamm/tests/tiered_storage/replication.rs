//! Followers, elections and moves of partitions whose older records are in remote storage.

use klamm_io::{Disk, sim};
use klamm_log::EpochEntry;
use klamm_types::TopicPartition;

use super::simulated_cluster::{Cluster, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, TIERED, sleep_seconds, until};

/// KAFKA-15695.
#[test]
fn a_new_replica_copies_only_the_local_records_and_can_lead() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 2, "").await;
        cluster.create("t", &[1], &TIERED).await;
        let mut committed = cluster.produce_transactions("t").await;
        cluster.until_remote("t", 54).await;
        cluster.reassign(&[1, 2]).await;
        assert!(cluster.first_local_segment(2) >= Some(54));
        assert_eq!(
            cluster.metric(2, "kafka_server_brokertopicmetrics_remotefetchbytes_total"),
            0
        );
        cluster.reassign(&[2]).await;
        assert_eq!(cluster.offset("t", EARLIEST).await, 0);
        assert!(cluster.offset("t", EARLIEST_LOCAL).await >= 54);
        committed.extend(cluster.produce("t", 20).await);
        cluster.until_remote("t", 80).await;
        assert_eq!(cluster.read("t").await, committed);
        cluster.until_consistent().await;
    });
}

#[test]
fn the_balancer_counts_only_the_local_bytes() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 2, "").await;
        cluster.tier(&[1]).await;
        sleep_seconds(10).await;
        let disk = &cluster.hosts[1].disk;
        let directory = std::path::Path::new("/data/t-0");
        let files = disk.list(directory).unwrap();
        let segments = files.iter().filter(|file| file.name.ends_with(".log"));
        let local: usize = segments
            .map(|file| disk.read(&directory.join(&file.name)).unwrap().len())
            .sum();
        let connections = klamm_balancer::Cluster::for_client(cluster.client.clone());
        let mut observer = klamm_balancer::Observer::new(connections);
        let snapshot = Box::pin(observer.observe_placement()).await.unwrap().snapshot;
        let partition = snapshot.partition(&TopicPartition::new("t", 0)).unwrap();
        assert!(cluster.first_local_segment(1) >= Some(30));
        assert_eq!(partition.copy_bytes(), local as u64);
    });
}

/// KIP-1023.
#[test]
fn a_new_replica_can_skip_the_local_records_that_are_uploaded() {
    sim::run(2, |simulation| async move {
        let cluster = Cluster::start(&simulation, 2, "follower.fetch.last.tiered.offset.enable=true").await;
        let mut records = cluster.tier(&[1]).await;
        cluster.alter("t", &[("local.retention.bytes", "-2")]).await;
        records.extend(cluster.produce("t", 30).await);
        until("the uploads", async || cluster.offset("t", LATEST_TIERED).await >= 63).await;
        cluster.reassign(&[2]).await;
        assert!(cluster.first_local_segment(2) >= Some(63));
        assert_eq!(cluster.read("t").await, records);
    });
}

/// The follower discards its own log, because the leader no longer has the records that follow it.
#[test]
fn a_follower_that_fell_behind_the_local_records_restarts_after_the_remote_ones() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 3, "").await;
        let mut records = cluster.tier(&[1, 2]).await;
        cluster.stop(2).await;
        records.extend(cluster.produce("t", 40).await);
        cluster.until_remote("t", 70).await;
        cluster.start_node(2).await.unwrap();
        until("the follower", async || cluster.first_local_segment(2) >= Some(70)).await;
        sleep_seconds(3).await;
        cluster.kill(1).await;
        records.extend(cluster.produce("t", 20).await);
        cluster.until_remote("t", 90).await;
        assert_eq!(cluster.read("t").await, records);
        cluster.until_consistent().await;
    });
}

/// Issues 562 and 596 of Aiven's plugin, in which local segments remained until a restart.
#[test]
fn leaders_and_followers_delete_uploaded_segments_after_each_election() {
    sim::run(7, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        let mut records = cluster.tier(&[1, 2]).await;
        for id in [1, 2] {
            cluster.stop(id).await;
            cluster.start_node(id).await.unwrap();
            records.extend(cluster.produce("t", 20).await);
            let recent = Some(records.len() as i64 - 10);
            until("local retention", async || {
                cluster.first_local_segment(1) >= recent && cluster.first_local_segment(2) >= recent
            })
            .await;
            sleep_seconds(5).await;
        }
        assert_eq!(cluster.read("t").await, records);
    });
}

/// KAFKA-15241.
#[test]
fn after_an_unclean_election_only_the_records_of_the_new_leader_are_served() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 3, "").await;
        let mut records = cluster.tier(&[1, 2]).await;
        cluster.alter("t", &[("unclean.leader.election.enable", "true")]).await;
        cluster.stop(2).await;
        cluster.produce("t", 40).await;
        cluster.until_remote("t", 70).await;
        cluster.kill(1).await;
        cluster.start_node(2).await.unwrap();
        records.extend(cluster.produce("t", 20).await);
        assert_eq!(records.last().unwrap().0, 59);
        cluster.until_remote("t", 54).await;
        assert_eq!(cluster.read("t").await, records);

        // The former leader must truncate below its first local segment.
        cluster.start_node(1).await.unwrap();
        until("the truncation", async || {
            cluster
                .first_local_segment(1)
                .is_some_and(|first| (54..=60).contains(&first))
        })
        .await;
        cluster.reassign(&[1]).await;
        assert_eq!(cluster.read("t").await, records);
    });
}

/// KAFKA-16711.
#[test]
fn uploads_and_reads_continue_after_a_move_to_another_log_directory() {
    sim::run(5, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "log.dirs=/data,/other").await;
        let mut records = cluster.tier(&[1]).await;
        let partition = TopicPartition::new("t", 0);
        let exists = |dir: &str| cluster.hosts[1].disk.exists(format!("{dir}/t-0").as_ref()).unwrap();
        let target = if exists("/data") { "/other" } else { "/data" };
        cluster
            .admin
            .alter_replica_log_dirs(1, &[(target, vec![&partition])].into())
            .await
            .unwrap();
        until("the move", async || exists(target)).await;
        records.extend(cluster.produce("t", 20).await);
        cluster.until_remote("t", 54).await;
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_lost_producer_snapshot_is_downloaded() {
    for is_aligned in [true, false] {
        sim::run(6, |simulation| async move {
            let properties = "transaction.state.log.replication.factor=2\nreplica.fetch.max.bytes=200";
            let mut cluster = Cluster::start(&simulation, 2, properties).await;
            let settings = [("remote.storage.enable", "true"), ("remote.log.copy.disable", "true")];
            cluster.create("t", &[1, 2], &settings).await;
            let producer = cluster.transactional_producer().await;
            if !is_aligned {
                cluster.stop(2).await;
            }
            cluster.send(&producer, "t", 8).await;
            let committed = cluster.produce("t", 20).await;
            if !is_aligned {
                cluster.alter("t", &[("internal.segment.bytes", "850")]).await;
                cluster.start_node(2).await.unwrap();
            }
            // A new producer aborts the transaction, whose records then become remote while its marker stays local.
            cluster.transactional_producer().await;
            cluster
                .alter(
                    "t",
                    &[("remote.log.copy.disable", "false"), ("local.retention.bytes", "1000")],
                )
                .await;
            until("local retention", async || cluster.first_local_segment(2) > Some(8)).await;
            sleep_seconds(3).await;
            assert_eq!(cluster.first_local_segment(2).unwrap() % 6 == 0, is_aligned);
            cluster.reassign(&[2]).await;
            cluster.kill(2).await;
            let dir = std::path::Path::new("/data/t-0");
            for file in cluster.hosts[2].disk.list(dir).unwrap() {
                if file.name.contains("snapshot") || file.name.contains("txnindex") {
                    cluster.hosts[2].disk.remove_file(&dir.join(file.name)).unwrap();
                }
            }
            // The derived snapshot must not count as complete after another crash.
            cluster.set_outage(true);
            cluster.start_node(2).await.unwrap();
            cluster.set_outage(false);
            for _ in 0..2 {
                cluster.kill(2).await;
                cluster.start_node(2).await.unwrap();
                assert_eq!(cluster.read("t").await, committed);
            }
        });
    }
}

#[test]
fn a_lost_leader_epoch_checkpoint_is_restored_from_remote_storage() {
    sim::run(6, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        let mut records = cluster.tier(&[1]).await;
        cluster.stop(1).await;
        cluster.start_node(1).await.unwrap();
        records.extend(cluster.produce("t", 20).await);
        cluster.until_remote("t", 54).await;
        cluster.stop(1).await;
        cluster.hosts[1]
            .disk
            .remove_file("/data/t-0/leader-epoch-checkpoint".as_ref())
            .unwrap();
        cluster.start_node(1).await.unwrap();
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn the_balancer_counts_only_the_local_bytes_of_a_partition() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        cluster.create("local", &[1], &[]).await;
        cluster.produce("local", 40).await;
        let mut observer = klamm_balancer::Observer::new(klamm_balancer::Cluster::for_client(cluster.client.clone()));
        let snapshot = observer.observe_placement().await.unwrap().snapshot;
        let bytes = |topic| snapshot.partition(&TopicPartition::new(topic, 0)).unwrap().copy_bytes();
        assert!(bytes("t") * 3 < bytes("local"), "{snapshot:?}");
    });
}

#[test]
fn replicas_whose_epochs_start_at_different_compacted_offsets_delete_uploaded_segments() {
    for [leader, follower] in [[1, 2], [2, 1]] {
        sim::run(8, |simulation| async move {
            let mut cluster = Cluster::start(&simulation, 2, "transaction.state.log.replication.factor=2").await;
            cluster
                .create(
                    "t",
                    &[1],
                    &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")],
                )
                .await;
            let mut records = cluster.produce("t", 9).await;
            cluster.stop(1).await;
            cluster.start_node(1).await.unwrap();
            // The second epoch starts with an aborted transaction, whose records compaction removes.
            records.extend(cluster.produce_transactions("t").await);
            sleep_seconds(5).await;
            cluster.reassign(&[1, 2]).await;
            let epochs = |id: usize| {
                let entries = EpochEntry::read_all(&*cluster.hosts[id].io().disk, "/data/t-0".as_ref());
                entries.unwrap()[1].start_offset
            };
            sleep_seconds(5).await;
            assert!(epochs(1) < epochs(2));
            cluster.stop(follower).await;
            cluster.start_node(follower).await.unwrap();
            cluster.alter("t", &[("cleanup.policy", "delete")]).await;
            cluster.alter("t", &TIERED).await;
            records.extend(cluster.produce("t", 20).await);
            until("local retention", async || {
                cluster.first_local_segment(follower) >= Some(80)
            })
            .await;
            cluster.stop(leader).await;
            assert_eq!(cluster.read("t").await, records);
        });
    }
}
