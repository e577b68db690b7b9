//! Tests that setting records aside never blocks a replica, and that the files expire.

use klamm_builders::requests;
use klamm_client::Target;
use klamm_io::sim::{self, DiskOp, Fault, FaultKind, Simulation};
use klamm_io::{Disk, OpenMode};
use klamm_records::Batches;

use super::{files, lose_tail, output, read_files, restart, start};
use crate::simulated_node::run_tool;
use crate::tiered_storage::simulated_cluster::{Cluster, Records, sleep_seconds};

const DISCARDS: &str = "klamm_log_committed_discards_total";

/// Returns broker 3 with the only copy of the offsets 20 to 39, after the others have elected a leader.
async fn return_late(simulation: &Simulation, extra: &str) -> (Cluster, Records) {
    let (mut cluster, records) = elect_without_broker_3(simulation, extra).await;
    cluster.start_node(3).await.unwrap();
    sleep_seconds(3).await;
    (cluster, records)
}

async fn elect_without_broker_3(simulation: &Simulation, extra: &str) -> (Cluster, Records) {
    let (mut cluster, records) = start(
        simulation,
        &format!("klamm.unclean.recovery.timeout.ms=5000\n{extra}"),
        40,
    )
    .await;
    sleep_seconds(7).await;
    cluster.kill(3).await;
    sleep_seconds(4).await;
    restart(&mut cluster, &[0, 2, 1], |cluster| {
        lose_tail(cluster, 1, "t-0", 10);
        lose_tail(cluster, 2, "t-0", 20);
    })
    .await;
    sleep_seconds(3).await;
    assert!(cluster.metric(0, "klamm_controller_delayed_elections") > 0);
    sleep_seconds(4).await;
    assert_eq!(cluster.read("t").await, records[..20]);
    (cluster, records)
}

fn has_caught_up(cluster: &Cluster, broker: usize) -> bool {
    read_files(cluster, broker, "t-0", ".log") == read_files(cluster, 2, "t-0", ".log")
}

fn set_aside_offsets(cluster: &Cluster, suffix: &str) -> Vec<i64> {
    let bytes = read_files(cluster, 3, "", suffix);
    Batches::new(&bytes)
        .map(|batch| batch.unwrap().base_offset().0)
        .collect()
}

#[test]
fn a_late_replica_sets_aside_the_committed_records_that_its_leader_lacks() {
    sim::run(1, |simulation| async move {
        let (mut cluster, records) = return_late(&simulation, "").await;
        assert!(has_caught_up(&cluster, 3));
        assert_eq!(cluster.metric(3, DISCARDS), 0);
        cluster.kill(3).await;
        cluster.hosts[3].power_off();
        cluster.hosts[3].power_on();
        cluster.start_node(3).await.unwrap();
        assert_eq!(set_aside_offsets(&cluster, ".committed.log"), Vec::from_iter(20..40));
        let bytes = cluster.metric(3, "klamm_log_set_aside_bytes");
        let status = output(&cluster, "status", "").await;
        assert!(
            status.contains(&format!("Broker 3 has set aside {bytes} bytes of committed")),
            "{status}"
        );
        let paths = files(&cluster, 3, "", ".committed.log");
        let arguments = ["--print-data-log", "--files", paths[0].to_str().unwrap()].map(str::to_owned);
        let (_, dump, _) = run_tool(cluster.hosts[3].io(), "dump-log", &arguments).await;
        assert!(dump.contains(&records[20].1), "{dump}");
        paths
            .iter()
            .for_each(|path| cluster.hosts[3].disk.remove_file(path).unwrap());
        sleep_seconds(11).await;
        assert_eq!(cluster.metric(3, "klamm_log_set_aside_bytes"), 0);
    });
}

#[test]
fn records_above_a_stale_high_watermark_are_unconfirmed() {
    sim::run(1, |simulation| async move {
        let (cluster, _) = return_late(&simulation, "replica.high.watermark.checkpoint.interval.ms=600000").await;
        assert_eq!(set_aside_offsets(&cluster, ".unconfirmed.log"), Vec::from_iter(20..40));
    });
}

#[test]
fn a_replica_discards_what_it_cannot_set_aside_and_rejoins() {
    for (bytes_max, fault, expected) in [
        (2000, None, 20..30),
        (1, None, 0..0),
        (0, None, 0..0),
        (100_000, Some(FaultKind::NoSpace), 0..0),
    ] {
        sim::run(1, |simulation| async move {
            let properties = format!("klamm.set.aside.max.bytes={bytes_max}");
            let (mut cluster, _) = elect_without_broker_3(&simulation, &properties).await;
            if let Some(kind) = fault {
                cluster.hosts[3]
                    .disk
                    .inject(Fault::always(DiskOp::Write, kind).on_path("committed.log"));
            }
            cluster.start_node(3).await.unwrap();
            sleep_seconds(3).await;
            expect_healthy(&cluster).await;
            assert_eq!(set_aside_offsets(&cluster, ".committed.log"), Vec::from_iter(expected));
            assert_eq!(cluster.metric(3, DISCARDS), 1);
        });
    }
}

async fn expect_healthy(cluster: &Cluster) {
    let status = output(cluster, "status", "").await;
    assert!(status.contains("The cluster is healthy"), "{status}");
}

async fn delete_records(cluster: &Cluster, offset: i64) {
    let request = requests::delete_records("t", 0, offset, 10_000);
    let response = cluster.client.send_once(Target::Node(2), &request).await.unwrap();
    assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
}

#[test]
fn a_replica_that_deleted_records_have_passed_sets_nothing_aside() {
    for log_start in [40, 45] {
        sim::run(1, |simulation| async move {
            let (mut cluster, _) = elect_without_broker_3(&simulation, "").await;
            cluster.produce("t", 30).await;
            delete_records(&cluster, log_start).await;
            cluster.start_node(3).await.unwrap();
            sleep_seconds(3).await;
            assert!(files(&cluster, 3, "", ".log").is_empty(), "{log_start}");
            expect_healthy(&cluster).await;
        });
    }
}

#[test]
fn the_files_go_with_their_data_or_expire() {
    for cause in ["none", "expiry", "topic", "retention", "delete-records"] {
        sim::run(1, |simulation| async move {
            let retention_ms = if cause == "expiry" { 15_000 } else { 600_000 };
            let (cluster, _) = return_late(&simulation, &format!("klamm.set.aside.retention.ms={retention_ms}")).await;
            assert_eq!(set_aside_offsets(&cluster, ".committed.log"), Vec::from_iter(20..40));
            match cause {
                "topic" => drop(output(&cluster, "topics", "--delete --topic t").await),
                "retention" => cluster.alter("t", &[("retention.ms", "5000")]).await,
                "delete-records" => {
                    cluster.produce("t", 20).await;
                    delete_records(&cluster, 40).await;
                }
                _ => {}
            }
            sleep_seconds(30).await;
            assert_eq!(files(&cluster, 3, "", ".log").is_empty(), cause != "none", "{cause}");
        });
    }
}

async fn produce_from_segment(cluster: &Cluster, broker: usize, line: &str) -> (u8, String) {
    let line = format!("--bootstrap-server first-2:9092 -X batch.size=500 --from-segment {line}");
    let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
    let (code, _, err) = run_tool(cluster.hosts[broker].io(), "produce", &arguments).await;
    (code, err)
}

#[test]
fn one_command_turns_a_file_back_into_records() {
    sim::run(1, |simulation| async move {
        let (cluster, records) = return_late(&simulation, "").await;
        for path in files(&cluster, 3, "", ".committed.log") {
            let (code, err) = produce_from_segment(&cluster, 3, &format!("{} t", path.display())).await;
            assert_eq!(code, 0, "{err}");
        }
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn only_the_committed_transactions_of_an_intact_file_are_produced() {
    sim::run(1, |simulation| async move {
        let (cluster, _) = start(&simulation, "", 0).await;
        cluster.create("copy", &[2], &[]).await;
        let committed = cluster.produce_transactions("t").await;
        sleep_seconds(1).await;
        let mut bytes = read_files(&cluster, 1, "t-0", ".log");
        let marker_bytes = Batches::new(&bytes).last().unwrap().unwrap().size_bytes();
        for (removed_bytes, options, code, expected) in [
            (0, "", 1, "Pass --partition"),
            (1, " --partition 0", 1, "is damaged at byte"),
            (marker_bytes - 1, " --partition 0", 1, "pass --undecided"),
            (
                0,
                " --partition 0 --undecided include",
                0,
                "Produced 30 records to copy.\nOmitted 30 record(s)",
            ),
        ] {
            bytes.truncate(bytes.len() - removed_bytes);
            cluster.hosts[1].disk.replace("/data/file".as_ref(), &bytes).unwrap();
            let result = produce_from_segment(&cluster, 1, &format!("/data/file copy{options}")).await;
            assert!(result.0 == code && result.1.contains(expected), "{result:?}");
        }
        cluster.hosts[1].disk.replace("/data/file".as_ref(), b"").unwrap();
        let (code, err) = produce_from_segment(&cluster, 1, "/data/file copy --partition 0").await;
        assert!(code == 1 && err.contains("empty or a pipe"), "{err}");
        let values = |records: Records| Vec::from_iter(records.into_iter().map(|(_, value)| value));
        assert_eq!(values(cluster.read("copy").await), values(committed));
    });
}

#[test]
fn the_tail_of_a_cleanly_replaced_leader_expires_and_never_waits_for_space() {
    for (bytes_max, expected_files) in [(1, 0), (100_000, 1)] {
        sim::run(1, |simulation| async move {
            let properties = format!("klamm.set.aside.max.bytes={bytes_max}\nklamm.set.aside.retention.ms=30000");
            let (mut cluster, _) = start(&simulation, &properties, 1).await;
            cluster.kill(1).await;
            // Add a batch that no follower has fetched. The checksum does not cover the base offset.
            let mut batch = read_files(&cluster, 1, "t-0", ".log");
            batch[..8].copy_from_slice(&1_i64.to_be_bytes());
            let segments = files(&cluster, 1, "t-0", ".log");
            let file = cluster.hosts[1].disk.open(&segments[0], OpenMode::ReadWrite).unwrap();
            file.write_all_at(&batch, batch.len() as u64).unwrap();
            drop(file);
            sleep_seconds(5).await;
            cluster.start_node(1).await.unwrap();
            sleep_seconds(3).await;
            assert!(has_caught_up(&cluster, 1));
            let suffix = ".1-0.uncommitted.log";
            assert_eq!(files(&cluster, 1, "", suffix).len(), expected_files);
            sleep_seconds(45).await;
            assert!(files(&cluster, 1, "", suffix).is_empty());
        });
    }
}

#[test]
fn status_counts_down_the_wait_for_a_log() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = start(&simulation, "", 40).await;
        cluster.kill(3).await;
        sleep_seconds(4).await;
        restart(&mut cluster, &[0, 2, 1], |_| ()).await;
        let mut remaining = Vec::new();
        for _ in 0..2 {
            sleep_seconds(15).await;
            let status = output(&cluster, "status", "").await;
            let (_, rest) = status
                .split_once("It waits for the log of broker 3 for at most another ")
                .expect(&status);
            remaining.push(rest.split_once(" s.").unwrap().0.parse::<u64>().unwrap());
        }
        assert!(remaining[0] <= 45 && remaining[1] + 15 <= remaining[0], "{remaining:?}");
        sleep_seconds(remaining[1]).await;
        assert_eq!(cluster.read("t").await.len(), 40);
    });
}
