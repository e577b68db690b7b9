//! `klamm import` before, during and after a restore from the bucket, and the export and console of a stale broker.

use std::path::Path;
use std::time::Duration;

use klamm_client::{Producer, ProducerConfig, Target};
use klamm_io::sim::{self, NetBehavior, Simulation};
use klamm_protocol::messages::ListGroupsRequest;
use klamm_types::{ErrorCode, TopicPartition};
use serde_json::{Value, json};

use super::simulated_cluster::{Cluster, LATEST, TIERED, sleep_seconds, until};
use crate::assertions::AssertText;
use crate::clients::keyless_record;
use crate::simulated_node::run_tool;

/// Appends the first broker to a command line as its bootstrap server.
fn arguments(cluster: &Cluster, line: &str) -> Vec<String> {
    let line = format!("{line} --bootstrap-server {}", cluster.client.config().bootstrap[0]);
    line.split(' ').map(str::to_owned).collect()
}

/// Runs a tool, checks its exit code and that it prints `expected`, and returns its standard output.
async fn check(cluster: &Cluster, line: &str, code: u8, expected: &str) -> String {
    let words = arguments(cluster, line);
    let (exit_code, out, err) = run_tool(cluster.client.io().clone(), &words[0], &words[1..]).await;
    assert!(
        exit_code == code && (out.contains(expected) || err.contains(expected)),
        "{line}: {exit_code}\n{out}{err}"
    );
    out
}

async fn export(cluster: &Cluster) -> Value {
    serde_json::from_str(&check(cluster, "export", 0, "Exported").await).unwrap()
}

fn write(cluster: &Cluster, backup: &Value) {
    cluster
        .client
        .io()
        .disk
        .replace(Path::new("/backup"), backup.to_string().as_bytes())
        .unwrap();
}

async fn restore(cluster: &Cluster) {
    restore_with(cluster, "--execute").await;
}

async fn restore_with(cluster: &Cluster, options: &str) {
    let words = arguments(cluster, &format!("restore --url s3://bucket/prefix {options}"));
    Box::pin(klamm::execute_remote_command(
        cluster.client.io(),
        &words,
        Box::new(|_| ()),
    ))
    .await
    .unwrap();
}

async fn commit(cluster: &Cluster, group: &str, offset: i64) {
    cluster
        .admin
        .alter_offsets(group, &[(TopicPartition::new("t", 0), offset)].into())
        .await
        .unwrap();
}

async fn interrupt_restore(cluster: &Cluster) {
    cluster.set_latency(Duration::from_secs(1));
    let count = cluster.bucket.keys().len();
    tokio::select! {
        biased;
        () = restore(cluster) => panic!("the restore was not interrupted"),
        () = until("some copies", async || cluster.bucket.keys().len() > count + 7) => cluster.set_outage(false),
    }
}

#[test]
fn a_read_only_tiered_topic_is_exported_and_restored() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        let read_only = [
            ("max.message.bytes", "0"),
            ("cleanup.policy", "delete"),
            ("remote.log.copy.disable", "true"),
            ("local.retention.ms", "-2"),
            ("local.retention.bytes", "-2"),
        ];
        cluster.alter("t", &read_only).await;
        let backup = export(&cluster).await;
        assert_eq!(backup["topics"][0]["configs"]["max.message.bytes"], "0");
        write(&cluster, &backup);
        check(&cluster, "import /backup", 0, "topics: 0 applied, 1 unchanged").await;
        assert_eq!(cluster.verify().await.problem_count(), 0);

        cluster.kill(1).await;
        cluster.kill(0).await;
        let second = Cluster::start_named(&simulation, "second", 1, "").await;
        write(&second, &backup);
        for line in ["import /backup", "import /backup --only topics --overwrite"] {
            restore(&second).await;
            check(&second, line, 0, "0 failed").await;
            assert_eq!(export(&second).await["topics"][0]["configs"]["max.message.bytes"], "1");
        }
        assert_eq!(second.verify().await.problem_count(), 0);
    });
}

#[test]
fn an_export_directly_after_a_restart_has_the_end_of_the_uploads() {
    sim::run(7, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        cluster.tier(&[1]).await;
        commit(&cluster, "g", 7).await;
        cluster.stop(1).await;
        cluster.extra = "remote.log.manager.task.interval.ms=30000".to_owned();
        cluster.start_node(1).await.unwrap();
        assert_eq!(cluster.offset("t", LATEST).await, 40);
        let end = export(&cluster).await["fingerprints"][0]["uploaded_end"].as_i64();
        assert!(end.is_some_and(|end| (30..40).contains(&end)), "{end:?}");
    });
}

async fn export_and_lose_cluster(simulation: &Simulation) -> Value {
    let mut lost = Cluster::start(simulation, 1, "").await;
    lost.tier(&[1]).await;
    check(&lost, "topics --alter --topic t --partitions 2", 0, "").await;
    let default = "configs --alter --entity-type brokers --entity-default --add-config min.insync.replicas=2";
    check(&lost, default, 0, "").await;
    commit(&lost, "ahead", 40).await;
    commit(&lost, "lagging", 7).await;
    let backup = export(&lost).await;
    lost.kill(1).await;
    lost.kill(0).await;
    backup
}

#[test]
fn offsets_are_right_after_imports_before_during_and_after_a_restore() {
    sim::run(1, |simulation| async move {
        let mut backup = export_and_lose_cluster(&simulation).await;
        let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
        write(&cluster, &backup);
        check(
            &cluster,
            "import /backup --only topics,offsets",
            1,
            "run klamm remote restore first",
        )
        .await;
        check(
            &cluster,
            "import /backup --dry-run --empty-tiered-topics",
            0,
            "planned  create topic t",
        )
        .await;
        interrupt_restore(&cluster).await;
        for line in [
            "import /backup --only topics --overwrite",
            "import /backup --only offsets --exact-offsets",
            "export",
        ] {
            assert!(
                !check(&cluster, line, 1, "the restore of topic t is unfinished")
                    .await
                    .contains("applied  ")
            );
        }
        restore(&cluster).await;
        let end = cluster.offset("t", LATEST).await;
        assert!((30..40).contains(&end), "{end}");
        check(
            &cluster,
            "import /backup",
            0,
            "1 lowered to the end of the restored records",
        )
        .await;
        assert!(
            !check(&cluster, "import /backup", 0, "offsets: 0 applied, 2 unchanged")
                .await
                .contains("applied  ")
        );
        let restored = export(&cluster).await;
        let mut expected = backup["offsets"].clone();
        expected[0]["partitions"]["0"] = json!(end);
        assert_eq!(
            (&restored["offsets"], &restored["configs"]),
            (&expected, &backup["configs"])
        );
        assert_eq!(restored["topics"][0]["partitions"], 2);

        // New records reuse the lost offsets. The end of the restore is also found for a file without IDs and export time.
        cluster.produce("t", 40).await;
        assert!(cluster.offset("t", LATEST).await > 40);
        for (field, line) in [
            ("exported_at", "import /backup"),
            ("topic_ids", "import /backup --assume-same-records"),
        ] {
            backup.as_object_mut().unwrap().remove(field);
            write(&cluster, &backup);
            cluster.admin.delete_group("ahead").await.unwrap();
            check(&cluster, line, 0, "offsets: 1 applied, 1 unchanged").await;
            assert_eq!(export(&cluster).await["offsets"], expected);
        }
    });
}

#[test]
fn an_import_does_not_skip_backdated_records_that_reuse_offsets() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &[("retention.ms", "-1")]).await;
        produce_at(&cluster, &[10, 20, 30, 5]).await;
        commit(&cluster, "g", 4).await;
        let mut backup = export(&cluster).await;
        write(&cluster, &backup);
        cluster.admin.delete_group("g").await.unwrap();
        check(
            &cluster,
            "import /backup",
            0,
            "1 lowered to the end of the verified records",
        )
        .await;
        assert_eq!(export(&cluster).await["offsets"][0]["partitions"]["0"], 3);

        // The topic keeps its ID, and the new records even have the timestamps of the lost ones.
        cluster.admin.delete_group("g").await.unwrap();
        lose_partition(&mut cluster).await;
        produce_at(&cluster, &[10, 20, 30, 5, 6]).await;
        check(&cluster, "import /backup", 1, "cannot verify that t-0").await;
        for field in ["fingerprints", "topic_ids"] {
            backup.as_object_mut().unwrap().remove(field).unwrap();
            write(&cluster, &backup);
            check(&cluster, "import /backup", 1, "cannot verify that t-0").await;
        }
        assert_eq!(export(&cluster).await["offsets"], json!([]));
    });
}

#[test]
fn an_import_does_not_skip_other_records_with_the_position_of_the_fingerprint() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &[("retention.ms", "-1")]).await;
        produce_at(&cluster, &[10, 20, 30]).await;
        commit(&cluster, "g", 3).await;
        let mut backup = export(&cluster).await;
        cluster.admin.delete_group("g").await.unwrap();
        lose_partition(&mut cluster).await;
        produce_at(&cluster, &[10, 20, 30]).await;
        commit(&cluster, "other", 3).await;
        // A rollback to an offline backup also reuses the leader epoch.
        backup["fingerprints"][0]["leader_epoch"] = export(&cluster).await["fingerprints"][0]["leader_epoch"].take();
        write(&cluster, &backup);
        check(&cluster, "import /backup", 1, "cannot verify that t-0").await;

        // The file of an earlier release has no checksums.
        backup["fingerprints"][0].as_object_mut().unwrap().remove("checksum");
        write(&cluster, &backup);
        check(&cluster, "import /backup", 0, "set the offsets of group g").await;
    });
}

#[test]
fn a_group_resumes_at_the_start_if_the_fingerprint_was_deleted() {
    sim::run(3, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        cluster.create("t", &[1], &[("retention.ms", "-1")]).await;
        produce_at(&cluster, &[30, 10, 20, 5]).await;
        commit(&cluster, "g", 4).await;
        write(&cluster, &export(&cluster).await);
        cluster.admin.delete_group("g").await.unwrap();
        cluster.delete_records("t", 2).await;
        check(&cluster, "import /backup", 0, "1 lowered to the start of the partition").await;
        assert_eq!(export(&cluster).await["offsets"][0]["partitions"]["0"], 2);
    });
}

#[test]
fn an_import_does_not_skip_the_records_of_another_restored_lineage() {
    for is_former_restored in [true, false] {
        sim::run(5, |simulation| async move {
            let mut lost = Cluster::start(&simulation, 1, "").await;
            lost.create("t", &[1], &[("retention.ms", "-1")]).await;
            let exported = Vec::from_iter(100..160_i64);
            let mut backup = Value::Null;
            for is_former in [true, false] {
                if is_former == is_former_restored {
                    lost.alter("t", &TIERED).await;
                    produce_at(&lost, &[7; 40]).await;
                } else {
                    // As the former lineage, these records never reach the bucket.
                    produce_at(&lost, &exported).await;
                    commit(&lost, "g", 10).await;
                    backup = export(&lost).await;
                }
                sleep_seconds(10).await;
                if is_former {
                    lose_partition(&mut lost).await;
                }
            }
            lost.kill(1).await;
            lost.kill(0).await;
            let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
            let lineage = if is_former_restored { 2 } else { 1 };
            restore_with(&cluster, &format!("--lineage {lineage} --execute")).await;
            write(&cluster, &backup);
            check(&cluster, "import /backup --only offsets", 1, "cannot verify that t-0").await;
            check(
                &cluster,
                "import /backup --only offsets --assume-same-records",
                0,
                "offsets: 1 applied",
            )
            .await;
        });
    }
}

#[test]
fn an_import_does_not_skip_restored_records_if_the_exported_lineage_was_never_uploaded() {
    sim::run(6, |simulation| async move {
        let mut lost = Cluster::start(&simulation, 1, "").await;
        lost.create("t", &[1], &[("retention.ms", "-1")]).await;
        lost.alter("t", &TIERED).await;
        produce_at(&lost, &[7; 40]).await;
        sleep_seconds(10).await;
        lose_partition(&mut lost).await;
        lost.set_outage(true);
        produce_at(&lost, &Vec::from_iter(100..160)).await;
        commit(&lost, "g", 10).await;
        let backup = export(&lost).await;
        lost.kill(1).await;
        lost.kill(0).await;
        lost.set_outage(false);
        let cluster = Cluster::start_named(&simulation, "second", 1, "").await;
        restore(&cluster).await;
        write(&cluster, &backup);
        check(&cluster, "import /backup --only offsets", 1, "cannot verify that t-0").await;
    });
}

#[test]
fn an_export_has_the_groups_of_a_coordinator_that_moves() {
    sim::run(7, |simulation| async move {
        let cluster = Cluster::start(&simulation, 2, "offsets.topic.num.partitions=1").await;
        cluster.create("t", &[1], &[]).await;
        commit(&cluster, "g", 0).await;
        simulation.net.set_behavior(NetBehavior {
            latency: Duration::ZERO..=Duration::from_millis(100),
            ..NetBehavior::default()
        });
        let moves = async {
            for broker in [1, 2].into_iter().cycle() {
                let targets = [(TopicPartition::new("__consumer_offsets", 0), Some(vec![broker]))].into();
                cluster.admin.alter_reassignments(&targets, true).await.unwrap();
                sleep_seconds(2).await;
            }
        };
        let exports = async {
            for _ in 0..40 {
                check(&cluster, "export --only offsets", 0, "groups with offsets: 1").await;
            }
        };
        tokio::select! {
            biased;
            () = moves => {}
            () = exports => {}
        }
    });
}

#[test]
fn a_coordinator_that_may_have_been_replaced_does_not_omit_its_groups() {
    sim::run(8, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "offsets.topic.num.partitions=1").await;
        cluster.create("t", &[1], &[]).await;
        commit(&cluster, "g", 0).await;
        let coordinator = cluster.admin.group_coordinator("g").await.unwrap().id;
        cluster.kill(0).await;
        cluster.kill(3 - coordinator as usize).await;
        sleep_seconds(20).await;
        let request = ListGroupsRequest::default();
        let response = cluster
            .client
            .send_once(Target::Node(coordinator), &request)
            .await
            .unwrap();
        assert_eq!(ErrorCode(response.error_code), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    });
}

pub(super) async fn lose_partition(cluster: &mut Cluster) {
    cluster.stop(1).await;
    let disk = cluster.hosts[1].io().disk.clone();
    let data = Path::new("/data");
    disk.remove_dir_all(&data.join("t-0")).unwrap();
    for entry in disk.list(data).unwrap() {
        if entry.name.ends_with("checkpoint") {
            disk.remove_file(&data.join(&entry.name)).unwrap();
        }
    }
    cluster.start_node(1).await.unwrap();
    sleep_seconds(5).await;
}

async fn produce_at(cluster: &Cluster, timestamps: &[i64]) {
    let producer = Producer::new(cluster.client.clone(), ProducerConfig::default());
    for &timestamp in timestamps {
        let value = cluster.client.io().random.uuid().to_string();
        let record = keyless_record("t", None, Some(value.into_bytes()));
        producer.send(record, timestamp).await.unwrap().await.unwrap();
    }
}

#[test]
fn the_metadata_of_a_broker_with_a_full_disk_is_not_trusted() {
    sim::run(2, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 2, "").await;
        cluster.stop(1).await;
        cluster.extra = "klamm.console.listeners=:9080".to_owned();
        cluster.start_node(1).await.unwrap();
        cluster.create("t", &[1, 2], &[]).await;
        until("a healthy cluster", async || {
            cluster.console_page(1, "/").await.contains("all replicas are in sync")
        })
        .await;

        cluster.hosts[1].disk.set_capacity(Some(0));
        cluster.create("newer", &[2], &[]).await;
        sleep_seconds(10).await;
        let stale = check(
            &cluster,
            "export --only topics --unverified",
            0,
            "because of --unverified",
        )
        .await;
        stale.assert_lacks("newer");
        check(&cluster, "export --only topics", 0, "newer").await;
        for path in ["/", "/unhealthy"] {
            let text = cluster.console_page(1, path).await;
            text.assert_contains("The health of the partitions is unknown");
            text.assert_lacks("are in sync");
        }
        until("a warning", async || {
            cluster
                .console_page(1, "/topics")
                .await
                .contains("metadata of broker 1 is stale")
        })
        .await;

        cluster.kill(2).await;
        write(&cluster, &json!({"version": 1}));
        for line in ["export --only topics", "import /backup"] {
            check(&cluster, line, 1, "metadata of broker 1 is stale").await;
        }
    });
}
