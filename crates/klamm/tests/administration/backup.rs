//! Tests `klamm export` and `klamm import` against a simulated cluster. `tests/backup.rs` tests ACLs, secrets and files.

use std::time::Duration;

use klamm_client::{Client, Producer, ProducerConfig, ShareConfig, ShareConsumer};
use klamm_io::time;
use serde_json::{Value, json};

use super::cluster::{SimulatedCluster, with_cluster};
use crate::assertions::AssertText;
use crate::clients::{broker_client, keyless_record};

/// Imports `/backup.json` with `options`, checks the exit code and some lines, and returns the whole output.
async fn import(cluster: &SimulatedCluster, options: &str, code: u8, expected: &[&str]) -> String {
    let output = cluster.run(&format!("import /backup.json {options}")).await;
    let text = format!("{}{}", output.out, output.err);
    assert_eq!(output.code, code, "{options}: {text}");
    for expected in expected {
        assert!(text.contains(expected), "{options}: no `{expected}` in:\n{text}");
    }
    text
}

async fn export(cluster: &SimulatedCluster) -> Value {
    // Let every broker receive the latest metadata.
    time::sleep(Duration::from_secs(1)).await;
    let output = cluster.run("export").await;
    assert_eq!(output.code, 0, "{}", output.err);
    let mut backup: Value = serde_json::from_str(&output.out).unwrap();
    backup["exported_at"].take();
    backup.as_object_mut().unwrap().remove("topic_ids");
    backup
}

fn client(cluster: &SimulatedCluster) -> Client {
    broker_client(cluster.io(), "n1", 9092)
}

async fn produce(cluster: &SimulatedCluster, topic: &str, count: usize) {
    let producer = Producer::new(client(cluster), ProducerConfig::default());
    for _ in 0..count {
        let record = keyless_record(topic, None, None);
        let delivery = producer.send(record, cluster.io().clock.wall().0).await.unwrap();
        delivery.await.unwrap();
        // Each record gets its own timestamp.
        time::sleep(Duration::from_millis(2)).await;
    }
}

fn topic(name: &str, partitions: i32, replication_factor: i16) -> Value {
    json!({"name": name, "partitions": partitions, "replication_factor": replication_factor})
}

#[test]
fn a_topic_is_exported_with_its_highest_replication_factor() {
    with_cluster(|cluster| async move {
        assert_eq!(
            cluster
                .run("topics --create --topic t --replica-assignment 1:2,2:3")
                .await
                .code,
            0
        );
        let plan = json!({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": [1]}]});
        cluster.write("/plan.json", &plan.to_string());
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(
            cluster
                .run("reassign-partitions --execute --reassignment-json-file /plan.json")
                .await
                .code,
            0
        );
        let mut backup = export(&cluster).await;
        assert_eq!(backup["topics"], json!([topic("t", 2, 2)]));
        backup["exported_at"] = json!("");
        cluster.write("/backup.json", &backup.to_string());
        let expected = [
            "the different replication factors of topic t",
            "some partitions keep fewer replicas",
        ];
        import(&cluster, "", 0, &expected).await;
    });
}

#[test]
fn an_import_produces_the_cluster_that_the_file_describes() {
    with_cluster(|cluster| async move {
        let empty = export(&cluster).await;
        let mut backup = empty.clone();
        backup["topics"] = json!([topic("a", 2, 3), topic("b", 1, 1)]);
        backup["topics"][0]["configs"] = json!({"cleanup.policy": "compact,delete", "retention.ms": "1000"});
        backup["configs"][0]["configs"]["log.retention.ms"] = json!("5000");
        backup["configs"].as_array_mut().unwrap().extend([
            json!({"type": "broker", "name": "2", "configs": {"log.cleaner.threads": "2"}}),
            json!({"type": "group", "name": "g", "configs": {"consumer.session.timeout.ms": "50000"}}),
            json!({"type": "client-metrics", "name": "m", "configs": {"interval.ms": "1000"}}),
        ]);
        backup["quotas"] = json!([
            {"entity": {"client-id": null, "user": "u"}, "limits": {"producer_byte_rate": 1024.0}},
            {"entity": {"ip": null}, "limits": {"connection_creation_rate": 500.0}},
        ]);
        backup["offsets"] = json!([
            {"group": "g", "topic": "a", "partitions": {"0": 7, "1": 9}, "metadata": {"1": "m"}},
            {"group": "g", "topic": "b", "partitions": {"0": 3}},
            {"group": "s\u{1b}", "share_group": true, "topic": "a", "partitions": {"1": 4}},
        ]);
        cluster.write("/backup.json", &backup.to_string().replace("\"exported_at\":null,", ""));

        let planned = import(
            &cluster,
            "--exact-offsets --dry-run",
            0,
            &["planned  create topic a with partitions=2"],
        )
        .await;
        assert_eq!(export(&cluster).await, empty);
        assert_eq!(cluster.output("topics --list").await.trim(), "");
        let applied = import(
            &cluster,
            "--exact-offsets",
            0,
            &["group s\\u{1b} in 1 of its partitions"],
        )
        .await;
        let changes = |text: &str| -> Vec<String> {
            let lines = text.lines().filter(|line| !line.ends_with("entries processed"));
            lines.map(|line| line.replace("planned", "applied")).collect()
        };
        assert_eq!(changes(&planned), changes(&applied));
        assert_eq!(export(&cluster).await, backup);
        let repeated = import(
            &cluster,
            "--exact-offsets",
            0,
            &["topics: 0 applied, 2 unchanged, 0 skipped, 0 failed"],
        )
        .await;
        repeated.assert_lacks("applied  ");
        repeated.assert_lacks("skipped  ");
    });
}

#[test]
fn existing_values_are_replaced_only_on_request() {
    with_cluster(|cluster| async move {
        cluster
            .output("topics --create --topic a --partitions 1 --replication-factor 1 --config retention.ms=1")
            .await;
        produce(&cluster, "a", 5).await;
        let write = |offset: i64, rate: i64| {
            let backup = json!({
                "version": 1,
                "topics": [{"name": "a", "partitions": 2, "replication_factor": 1, "configs": {"retention.ms": 2}}],
                "configs": [{"type": "broker", "name": "1", "configs": {"log.cleaner.threads": 2}}],
                "quotas": [{"entity": {"user": "u"}, "limits": {"producer_byte_rate": rate}}],
                "offsets": [{"group": "g", "topic": "a", "partitions": {"0": offset, "1": 100}}],
            });
            cluster.write("/backup.json", &backup.to_string());
        };
        let state = async || {
            let backup = export(&cluster).await;
            json!([
                backup["topics"][0]["configs"],
                backup["quotas"][0]["limits"],
                backup["offsets"][0]["partitions"]
            ])
        };
        write(3, 10);
        let lines = [
            "skipped  the configs of broker 1: the file is from another cluster",
            "skipped  retention.ms=2 of topic a: the cluster has another value",
            "skipped  partitions=2 of topic a: the topic has 1",
            "a-1 does not exist",
        ];
        import(&cluster, "--assume-same-records", 1, &lines).await;
        cluster.output("topics --alter --topic a --partitions 2").await;
        write(9, 20);
        import(
            &cluster,
            "",
            0,
            &[
                "skipped  the offsets of group g in 1 of",
                "skipped  producer_byte_rate=20",
            ],
        )
        .await;
        assert_eq!(
            state().await,
            json!([{"retention.ms": "1"}, {"producer_byte_rate": 10.0}, {"0": 3, "1": 0}])
        );
        import(&cluster, "--overwrite --topic a", 0, &[]).await;
        assert_eq!(
            state().await,
            json!([{"retention.ms": "2"}, {"producer_byte_rate": 10.0}, {"0": 0, "1": 0}])
        );
        let lines = [
            "applied  set log.cleaner.threads=2 for broker 1",
            "applied  set producer_byte_rate=20 for user \"u\"",
        ];
        import(&cluster, "--overwrite --only broker-configs,quotas", 0, &lines).await;
        import(&cluster, "--topic b", 1, &["the file has no topic b"]).await;
        import(&cluster, "--only acl", 1, &["invalid value 'acl' for '--only"]).await;
    });
}

#[test]
fn the_settings_of_existing_topics_change_only_on_request() {
    with_cluster(|cluster| async move {
        cluster
            .output("topics --create --topic a --partitions 1 --replication-factor 1")
            .await;
        time::sleep(Duration::from_secs(1)).await;
        let mut backup = json!({
            "version": 1,
            "topics": [topic("a", 8, 1)],
            "configs": [{"type": "broker-defaults", "configs": {"log.retention.bytes": "1", "unclean.leader.election.enable": "true"}}],
        });
        backup["topics"][0]["configs"] =
            json!({"cleanup.policy": "compact", "min.insync.replicas": "1", "unclean.leader.election.enable": "true"});
        cluster.write("/backup.json", &backup.to_string());
        let before = export(&cluster).await;
        let lines = [
            "skipped  log.retention.bytes=1 of the broker defaults: it could change an existing topic",
            "skipped  min.insync.replicas=1 of topic a: it could change",
            "skipped  partitions=8 of topic a",
        ];
        import(&cluster, "", 0, &lines).await;
        assert_eq!(export(&cluster).await, before);
        import(&cluster, "--overwrite", 0, &["applied  set log.retention.bytes=1"]).await;
        assert_eq!(export(&cluster).await["topics"], backup["topics"]);
    });
}

#[test]
fn an_offset_past_the_end_skips_no_record_of_a_recreated_topic() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic a --partitions 1").await;
        produce(&cluster, "a", 5).await;
        cluster.write(
            "/delete.json",
            r#"{"partitions":[{"topic":"a","partition":0,"offset":2}]}"#,
        );
        cluster.output("delete-records --offset-json-file /delete.json").await;
        let entry = |group: &str, offset: i64| json!({"group": group, "topic": "a", "partitions": {"0": offset}});
        let backup = json!({"version": 1, "offsets": [entry("at-end", 5), entry("past-end", 6)]});
        cluster.write("/backup.json", &backup.to_string());
        import(&cluster, "", 1, &["cannot verify that a-0", "offsets: 1 applied"]).await;
        import(
            &cluster,
            "--assume-same-records",
            0,
            &["offsets: 1 applied, 1 unchanged"],
        )
        .await;
        assert_eq!(
            export(&cluster).await["offsets"],
            json!([entry("at-end", 5), entry("past-end", 2)])
        );
    });
}

#[test]
fn an_import_that_fails_halfway_lists_its_changes_and_can_be_repeated() {
    with_cluster(|mut cluster| async move {
        let backup = json!({
            "version": 1,
            "topics": [topic("a", 1, 3), topic("b", 1, 4)],
            "offsets": [
                {"group": "g", "topic": "a", "partitions": {"0": 0}},
                {"group": "g", "topic": "b", "partitions": {"0": 0}},
            ],
        });
        cluster.write("/backup.json", &backup.to_string());
        let failure = "FAILED   create topic b with partitions=1, replication-factor=4: ";
        import(&cluster, "--dry-run", 1, &[failure, "Nothing was changed."]).await;
        let lines = [
            "applied  create topic a ",
            failure,
            "b-0 does not exist",
            "topics: 1 applied, 0 unchanged, 0 skipped, 1 failed",
            "run the same command again",
        ];
        import(&cluster, "", 1, &lines).await;
        let lines = [
            "topics: 1 applied, 1 unchanged",
            "offsets: 1 applied, 0 unchanged, 0 skipped, 0 failed",
        ];
        import(&cluster, "--replication-factor 3", 0, &lines).await;
        assert_eq!(export(&cluster).await["offsets"], backup["offsets"]);

        (1..=3).for_each(|id| cluster.kill(id));
        import(&cluster, "", 1, &["The import stopped: ", "Run the same command again"]).await;
    });
}

#[test]
fn an_export_fails_rather_than_omit_the_groups_of_an_offline_coordinator() {
    with_cluster(|mut cluster| async move {
        cluster.create_topic("__consumer_offsets", "1,3").await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(30)).await;
        let output = cluster.run("export").await;
        assert_eq!((output.code, output.out.as_str()), (1, ""));
        output.err.assert_contains("__consumer_offsets-1 has no leader");
        let output = cluster.run("export --only topics,broker-configs").await;
        assert_eq!(output.code, 0);
        output
            .err
            .assert_contains("the configs of broker 3, which was not running");
    });
}

#[test]
fn a_topic_may_exceed_one_request_and_one_page() {
    with_cluster(|cluster| async move {
        let topics = json!([topic("a", 1, 1), topic("large", 2_100, 1), topic("z", 1, 1)]);
        cluster.write("/backup.json", &json!({"version": 1, "topics": topics}).to_string());
        let step = "increase the partitions of topic large from 2000 to 2100";
        import(
            &cluster,
            "--dry-run",
            0,
            &["create topic large with partitions=2000", step],
        )
        .await;
        // An import that is interrupted after its first step leaves this topic.
        cluster
            .output("topics --create --topic large --partitions 2000 --replication-factor 1")
            .await;
        import(&cluster, "", 0, &[step]).await;
        assert_eq!(export(&cluster).await["topics"], topics);
        let status = cluster.run("status").await.out;
        status.assert_contains("Partitions: 2102 in 3 topics");
    });
}

#[test]
fn an_import_waits_for_the_controller_mutation_quota() {
    with_cluster(|cluster| async move {
        cluster
            .output("configs --alter --entity-type clients --entity-default --add-config controller_mutation_rate=0.1")
            .await;
        time::sleep(Duration::from_secs(1)).await;
        let topics: Vec<Value> = ["a", "b", "c"].map(|name| topic(name, 10, 1)).into();
        cluster.write("/backup.json", &json!({"version": 1, "topics": topics}).to_string());
        let started_at = cluster.now();
        import(&cluster, "", 0, &["topics: 3 applied"]).await;
        // The simulated wait is longer than the client's timeout for one call.
        assert!(cluster.now() - started_at > Duration::from_secs(60));
    });
}

#[test]
fn the_offsets_of_a_group_with_members_are_not_changed() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic a").await;
        let mut consumer = ShareConsumer::new(&client(&cluster), ShareConfig::new("g"));
        consumer.subscribe(vec!["a".to_owned()]);
        consumer.poll(Duration::from_secs(20)).await.unwrap();
        for (share_group, reason) in [(true, "the group has members"), (false, "a group of another type")] {
            let offsets = json!([{"group": "g", "share_group": share_group, "topic": "a", "partitions": {"0": 5}}]);
            cluster.write("/backup.json", &json!({"version": 1, "offsets": offsets}).to_string());
            import(&cluster, "--overwrite --exact-offsets --dry-run", 1, &[reason]).await;
            import(&cluster, "--overwrite --exact-offsets", 1, &[reason]).await;
        }
    });
}

#[test]
fn a_partition_without_a_leader_does_not_block_the_other_offsets() {
    with_cluster(|mut cluster| async move {
        cluster.create_topic("__consumer_offsets", "1").await;
        cluster.create_topic("one", "1,3").await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(30)).await;
        let offsets = json!([{"group": "g", "topic": "one", "partitions": {"0": 0, "1": 0}}]);
        cluster.write("/backup.json", &json!({"version": 1, "offsets": offsets}).to_string());
        for (options, label) in [("--dry-run", "planned"), ("", "applied")] {
            let started_at = cluster.now();
            let change = format!("{label}  set the offsets of group g in 1 of its partitions");
            let text = import(&cluster, options, 1, &["one-1 has no leader", &change]).await;
            text.assert_lacks("imported");
            assert!(cluster.now() - started_at < Duration::from_secs(15));
        }
    });
}

#[test]
fn a_repeated_import_skips_no_record_of_the_topic_that_it_has_created() {
    with_cluster(|cluster| async move {
        let offset = async || export(&cluster).await["offsets"][0]["partitions"]["0"].take();
        cluster.output("topics --create --topic a").await;
        produce(&cluster, "a", 4).await;
        cluster
            .output("consumer-groups --group g --topic a --reset-offsets --to-latest --execute")
            .await;
        let backup: Value = serde_json::from_str(&cluster.run("export").await.out).unwrap();
        cluster.write("/backup.json", &backup.to_string());
        cluster.output("consumer-groups --group g --delete").await;
        import(&cluster, "", 0, &["offsets: 1 applied"]).await;
        assert_eq!(offset().await, 4);

        cluster.output("topics --delete --topic a").await;
        import(&cluster, "--only topics", 0, &["topics: 1 applied"]).await;
        produce(&cluster, "a", 10).await;
        // Either field reveals the new log. Files of Klamm 0.2 have only the time.
        for field in ["exported_at", "topic_ids"] {
            let mut backup = backup.clone();
            backup.as_object_mut().unwrap().remove(field).unwrap();
            cluster.write("/backup.json", &backup.to_string());
            import(&cluster, "--topic a", 0, &["(1 lowered to"]).await;
            assert_eq!(offset().await, 0, "without {field}");
            cluster.output("consumer-groups --group g --delete").await;
        }
    });
}

#[test]
fn a_higher_default_min_isr_is_applied_or_the_import_fails() {
    with_cluster(|cluster| async move {
        let check = async |name: &str, min_isr: i32, code: u8, expected: &str| {
            let configs = json!([{"type": "broker-defaults", "configs": {"min.insync.replicas": min_isr}}]);
            let backup = json!({"version": 1, "topics": [topic(name, 1, 3)], "configs": configs});
            cluster.write("/backup.json", &backup.to_string());
            import(&cluster, "", code, &[expected]).await;
            assert_eq!(
                export(&cluster).await["configs"][0]["configs"]["min.insync.replicas"],
                "2"
            );
        };
        check("a", 2, 0, "applied  set min.insync.replicas=2").await;
        check("b", 1, 0, "skipped  min.insync.replicas=1").await;
        check("c", 3, 1, "FAILED   set min.insync.replicas=3").await;
    });
}

#[test]
fn values_are_compared_as_the_broker_parses_them() {
    with_cluster(|cluster| async move {
        let mut entry = topic("a", 1, 1);
        entry["configs"] =
            json!({"min.cleanable.dirty.ratio": "0.50", "cleanup.policy": "compact, delete", "preallocate": "FALSE"});
        cluster.write("/backup.json", &json!({"version": 1, "topics": [entry]}).to_string());
        import(&cluster, "", 0, &["topics: 1 applied"]).await;
        import(&cluster, "", 0, &["topics: 0 applied, 1 unchanged, 0 skipped"]).await;
    });
}

#[test]
fn the_topics_of_kafka_3_are_created_without_their_outdated_configs() {
    with_cluster(|cluster| async move {
        let mut backup = json!({"version": 1, "topics": [topic("old", 1, 1)]});
        backup["topics"][0]["configs"] = json!({
            "message.format.version": "2.8",
            "message.timestamp.difference.max.ms": "5",
            "message.timestamp.after.max.ms": "7",
            "segment.bytes": "16384",
        });
        cluster.write("/backup.json", &backup.to_string());
        let lines = [
            "skipped  message.format.version=2.8 of topic old",
            "topics: 1 applied, 0 unchanged, 3 skipped",
        ];
        import(&cluster, "--only topics", 0, &lines).await;
        let expected = json!({
            "message.timestamp.before.max.ms": "5",
            "message.timestamp.after.max.ms": "7",
            "segment.bytes": "1048576",
        });
        assert_eq!(export(&cluster).await["topics"][0]["configs"], expected);
        import(&cluster, "--only topics", 0, &["topics: 0 applied, 1 unchanged"]).await;
    });
}
