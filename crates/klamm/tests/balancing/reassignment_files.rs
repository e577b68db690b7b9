//! `klamm balance apply --reassignment-json-file` while other clients change the cluster.

use serde_json::json;

use super::cluster::{Tools, sleep, with_cluster};

const SLOW_APPLY: &str = "balance apply --reassignment-json-file /first.json --throttle 4000";

/// Writes a file that assigns partition 0 of each topic to one broker.
fn write_file(tools: &Tools, path: &str, topics: &[&str], broker: i32) {
    let partition = |topic| json!({"topic": topic, "partition": 0, "replicas": [broker]});
    let partitions: Vec<_> = topics.iter().map(partition).collect();
    tools.write(path, &json!({"version": 1, "partitions": partitions}).to_string());
}

#[test]
fn a_newer_file_is_not_undone_by_an_older_command() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1", 200).await;
        write_file(&tools, "/first.json", &["t"], 2);
        write_file(&tools, "/second.json", &["t"], 3);
        let newer = async {
            cluster.wait_until(|cluster| cluster.is_moving("t")).await;
            tools
                .succeed("balance apply --reassignment-json-file /second.json")
                .await;
        };
        tokio::join!(tools.check(SLOW_APPLY, 1, &["Another run has taken over"]), newer);
        assert_eq!(
            (cluster.replicas("t"), cluster.balancing_configs()),
            (vec![0, 0, 1], vec![])
        );
    });
}

#[test]
fn a_replication_factor_changes_with_a_throttle_and_can_be_resumed() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1", 200).await;
        tools
            .check("topic alter t --replication-factor 4", 1, &["nothing was changed"])
            .await;
        let grow = "topic alter t --replication-factor 3 --throttle 4000";
        tools
            .check(&format!("{grow} --timeout 5"), 2, &["1 move in progress"])
            .await;
        assert!(cluster.is_moving("t"));
        tools.succeed(grow).await;
        assert_eq!(
            (cluster.replicas("t"), cluster.balancing_configs()),
            (vec![1, 1, 1], vec![])
        );
        tools.succeed("topic alter t -r 2").await;
        assert_eq!(cluster.replicas("t").iter().sum::<usize>(), 2);
        tools.fill("durable", "1", 1).await;
        let alter = "topic alter durable -r 2 -c min.insync.replicas=2";
        tools.check(alter, 0, &["rejects writes with acks=all"]).await;
        tools.check("topic describe durable", 0, &["min.insync.replicas"]).await;
        tools
            .check(
                "topic create tight -r 2 -c min.insync.replicas=2",
                0,
                &["rejects writes with acks=all"],
            )
            .await;
    });
}

#[test]
fn a_topic_that_is_deleted_during_the_run_is_skipped() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1", 100).await;
        tools.fill("deleted", "1", 200).await;
        write_file(&tools, "/first.json", &["t", "deleted"], 2);
        let deletion = async {
            cluster.wait_until(|cluster| cluster.is_moving("deleted")).await;
            tools.succeed("topics --delete --topic deleted").await;
        };
        tokio::join!(tools.succeed(SLOW_APPLY), deletion);
        assert_eq!(cluster.replicas("t"), [0, 1, 0]);
        tools
            .check(SLOW_APPLY, 1, &["deleted-0", "remove it from the file"])
            .await;
    });
}

#[test]
fn partitions_added_during_a_move_have_the_topics_replication_factor() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1", 200).await;
        write_file(&tools, "/first.json", &["t"], 2);
        let expansion = async {
            cluster.wait_until(|cluster| cluster.is_moving("t")).await;
            tools.succeed("topics --alter --topic t --partitions 2").await;
            tools
                .succeed("topics --alter --topic t --partitions 3 --replica-assignment 2,2,3")
                .await;
            assert!(cluster.is_moving("t"));
        };
        tokio::join!(tools.succeed(SLOW_APPLY), expansion);
        let factors: Vec<usize> = cluster
            .partitions("t")
            .iter()
            .map(|partition| partition.replicas.len())
            .collect();
        assert_eq!(factors, [1; 3]);
    });
}

#[test]
fn a_move_that_waits_for_a_shared_throttle_is_not_blamed_on_the_brokers() {
    with_cluster("", async |cluster, tools| {
        let topics = ["a", "b", "c", "d"];
        for topic in topics {
            tools.fill(topic, "1", 400).await;
        }
        write_file(&tools, "/first.json", &topics, 2);
        tools.check(&format!("{SLOW_APPLY} --timeout 8"), 2, &[]).await;
        assert!(cluster.is_moving("a"));
        sleep(1).await;
        let status = tools
            .check("balance status", 0, &["other moves use the throttle of broker 2"])
            .await;
        assert!(!status.contains("check the logs"), "{status}");
    });
}
