//! Tests that the records that any replica still has after a power loss are served or set aside.

mod ordinary_events;
mod set_aside;

use std::path::{Path, PathBuf};

use klamm_builders::requests;
use klamm_client::Target;
use klamm_io::sim::{self, Simulation};
use klamm_io::{Disk, OpenMode};
use klamm_records::Batches;

use crate::assertions::AssertText;
use crate::simulated_node::run_tool;
use crate::tiered_storage::simulated_cluster::{Cluster, Records, sleep_seconds, until};

const PROPERTIES: &str = "min.insync.replicas=2\ntransaction.state.log.replication.factor=3\n";

async fn start(simulation: &Simulation, extra: &str, records: usize) -> (Cluster, Records) {
    let cluster = Cluster::start(simulation, 3, &format!("{PROPERTIES}{extra}")).await;
    cluster.create("t", &[1, 2, 3], &[]).await;
    let records = cluster.produce("t", records).await;
    (cluster, records)
}

fn files(cluster: &Cluster, broker: usize, dir: &str, suffix: &str) -> Vec<PathBuf> {
    let dir = Path::new("/data").join(dir);
    let entries = cluster.hosts[broker].disk.list(&dir).unwrap().into_iter();
    entries
        .filter(|entry| entry.name.ends_with(suffix))
        .map(|entry| dir.join(entry.name))
        .collect()
}

fn read_files(cluster: &Cluster, broker: usize, dir: &str, suffix: &str) -> Vec<u8> {
    let paths = files(cluster, broker, dir, suffix).into_iter();
    paths
        .flat_map(|path| cluster.hosts[broker].disk.read(&path).unwrap())
        .collect()
}

/// Removes the records from `offset` on, as a power loss would.
fn lose_tail(cluster: &Cluster, broker: usize, partition: &str, offset: i64) {
    let disk = &cluster.hosts[broker].disk;
    for path in files(cluster, broker, partition, ".log") {
        let bytes = disk.read(&path).unwrap();
        let kept = Batches::new(&bytes)
            .flatten()
            .filter(|batch| batch.base_offset().0 < offset);
        match kept.map(|batch| batch.size_bytes() as u64).sum() {
            0 => disk.remove_file(&path).unwrap(),
            size => disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(size).unwrap(),
        }
    }
}

async fn restart(cluster: &mut Cluster, nodes: &[usize], damage: impl FnOnce(&Cluster)) {
    for node in 0..=3 {
        cluster.kill(node).await;
    }
    damage(cluster);
    for node in nodes {
        cluster.start_node(*node).await.unwrap();
    }
}

async fn output(cluster: &Cluster, tool: &str, arguments: &str) -> String {
    let line = format!("--bootstrap-server first-2:9092 {arguments}");
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let (_, out, err) = run_tool(cluster.client.io().clone(), tool, &arguments).await;
    out + &err
}

async fn commit_offset(cluster: &Cluster) {
    until("an offset commit", async || {
        let _ = cluster
            .client
            .send_once(Target::Any, &requests::find_coordinator(0, "g"))
            .await;
        let topic = cluster
            .client
            .metadata(Some(&["t".to_owned()]))
            .await
            .unwrap()
            .topics
            .remove(0);
        let mut request = requests::commit_offset("g", "t", 0, 200);
        request.topics[0].topic_id = topic.topic_id;
        let mut is_committed = false;
        for broker in 1..=3 {
            let response = cluster.client.send_once(Target::Node(broker), &request).await.unwrap();
            is_committed |= response.topics[0].partitions[0].error_code == 0;
        }
        is_committed
    })
    .await;
}

#[test]
fn a_power_loss_on_all_nodes_keeps_the_records_of_any_replica_in_any_start_order() {
    for [first, second, third] in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        sim::run(1, |simulation| async move {
            let (mut cluster, records) = start(&simulation, "", 200).await;
            commit_offset(&cluster).await;
            cluster.transactional_producer().await;
            sleep_seconds(2).await;
            let losses = [("t-0", 100), ("__consumer_offsets-0", 0), ("__transaction_state-0", 0)];
            let logs = |cluster: &Cluster| losses.map(|(partition, _)| read_files(cluster, 1, partition, ".log"));
            let before = logs(&cluster);
            assert!(before.iter().all(|log| !log.is_empty()));
            restart(&mut cluster, &[0, first, second, third], |cluster| {
                losses
                    .iter()
                    .for_each(|(partition, offset)| lose_tail(cluster, 1, partition, *offset));
            })
            .await;
            sleep_seconds(2).await;
            assert!(logs(&cluster) == before, "order {first}, {second}, {third}");
            assert_eq!(cluster.read("t").await, records);
        });
    }
}

#[test]
fn the_tools_and_the_console_predict_an_unclean_election() {
    sim::run(1, |simulation| async move {
        let (mut cluster, mut records) = start(&simulation, "min.insync.replicas=1", 10).await;
        cluster.stop(2).await;
        records.extend(cluster.produce("t", 5).await);
        cluster.stop(3).await;
        cluster.produce("t", 5).await;
        cluster.stop(1).await;
        cluster.extra += "\nklamm.console.listeners=:9080";
        for broker in [2, 3] {
            cluster.start_node(broker).await.unwrap();
        }
        sleep_seconds(1).await;
        let election = "--election-type unclean --topic t --partition 0";
        let preview = output(&cluster, "leader-election", &format!("{election} --dry-run")).await;
        let manual = include_str!("../../../../docs/operating/power-loss.md");
        assert!(
            preview.contains("choose broker 3") && manual.contains(&preview),
            "{preview}"
        );
        let status = output(&cluster, "status", "").await;
        let page = cluster.console_page(2, "/unhealthy").await;
        for text in [status, page] {
            let text = Vec::from_iter(text.split_whitespace()).join(" ");
            for part in [
                "It waits without a time limit for broker 1,",
                "The log of broker 3 ends at offset 15 in leader epoch 0",
            ] {
                assert!(text.contains(part), "{text}");
            }
        }
        let elected = output(&cluster, "leader-election", election).await;
        assert!(elected.starts_with("Successfully"), "{elected}");
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_removed_segment_is_reported() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = start(&simulation, "klamm.scrub.interval.ms=2000", 20).await;
        cluster.stop(3).await;
        for broker in [2, 3] {
            let segments = files(&cluster, broker, "t-0", ".log");
            cluster.hosts[broker].disk.remove_file(&segments[1]).unwrap();
        }
        cluster.start_node(3).await.unwrap();
        sleep_seconds(8).await;
        let counts = [1, 2, 3].map(|broker| cluster.metric(broker, "klamm_log_replicas_with_missing_segments"));
        assert_eq!(counts, [0, 1, 1]);
        let status = output(&cluster, "status", "").await;
        let (_, problems) = status.split_once("The cluster is not healthy:").expect(&status);
        problems.assert_contains("Broker 3 has no segment with the offsets 6 to 11 of t-0");
        problems.assert_contains("Broker 2 has lost the segment file with the offsets 6 to 11 of t-0");
        let stop = output(&cluster, "status", "--safe-to-stop 1").await;
        stop.assert_contains("Node 1 is not safe to stop");
        // A gap in every replica cannot be repaired, so it prevents no stop.
        restart(&mut cluster, &[0, 1, 2, 3], |cluster| {
            let segments = files(cluster, 1, "t-0", ".log");
            cluster.hosts[1].disk.remove_file(&segments[1]).unwrap();
        })
        .await;
        sleep_seconds(30).await;
        let stop = output(&cluster, "status", "--safe-to-stop 1").await;
        stop.assert_contains("No replica has the offsets 6 to 11 of t-0");
        stop.assert_contains("Node 1 is safe to stop");
        // The shared gap does not hide a later one.
        cluster.produce("t", 20).await;
        cluster.stop(3).await;
        let segments = files(&cluster, 3, "t-0", ".log");
        cluster.hosts[3].disk.remove_file(&segments[2]).unwrap();
        cluster.start_node(3).await.unwrap();
        sleep_seconds(8).await;
        let stop = output(&cluster, "status", "--safe-to-stop 1").await;
        stop.assert_contains("Broker 3 has no segment with the offsets 6 to 11 of t-0, and lacks");
        stop.assert_contains("Node 1 is not safe to stop");
    });
}

#[test]
fn a_stop_does_not_rely_on_replicas_with_corrupt_segments() {
    sim::run(1, |simulation| async move {
        let (cluster, _) = start(&simulation, "klamm.scrub.interval.ms=2000", 20).await;
        let is_safe = async || {
            output(&cluster, "status", "--safe-to-stop 1 --json")
                .await
                .replace(' ', "")
                .contains("\"safe\":true")
        };
        sleep_seconds(2).await;
        assert!(is_safe().await);
        for broker in 1..=3 {
            let segments = files(&cluster, broker, "t-0", ".log");
            cluster.hosts[broker].disk.flip_bits(&segments[0], 70, 1).unwrap();
        }
        sleep_seconds(8).await;
        assert!(!is_safe().await);
    });
}

#[test]
fn a_dry_run_rejects_an_unknown_partition_and_an_unreachable_leader() {
    sim::run(1, |simulation| async move {
        let properties = "klamm.self.healing.enable=false\nbroker.session.timeout.ms=120000";
        let (mut cluster, _) = start(&simulation, properties, 1).await;
        let dry_run = async |cluster: &Cluster, partition: i32| {
            let arguments = format!("--election-type unclean --topic t --partition {partition} --dry-run");
            output(cluster, "leader-election", &arguments).await
        };
        assert!(dry_run(&cluster, 0).await.contains("found 0"));
        assert!(dry_run(&cluster, 7).await.contains("Partition t-7 does not exist"));
        cluster.hosts[1].power_off();
        let text = dry_run(&cluster, 0).await;
        assert!(text.contains("broker 1 is still a leader"), "{text}");
    });
}

#[test]
fn the_last_leader_does_not_wait_for_a_replica_that_is_long_gone() {
    for restarted in [&[1][..], &[0, 1]] {
        sim::run(1, |simulation| async move {
            let mut cluster = Cluster::start(&simulation, 3, "").await;
            cluster.create("t", &[1, 3], &[]).await;
            cluster.kill(3).await;
            let records = cluster.produce("t", 5).await;
            sleep_seconds(15).await;
            for node in restarted {
                cluster.kill(*node).await;
            }
            for node in restarted {
                cluster.start_node(*node).await.unwrap();
            }
            sleep_seconds(2).await;
            assert_eq!(
                output(&cluster, "topics", "--describe --topic t")
                    .await
                    .matches("Leader: 1")
                    .count(),
                1
            );
            assert_eq!(cluster.read("t").await, records);
        });
    }
}
