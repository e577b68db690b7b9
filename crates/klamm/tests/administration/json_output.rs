//! Tests the `--json` output of the list and describe commands.

use std::time::Duration;

use klamm_client::Producer;
use klamm_io::time;
use serde_json::{Value, json};

use super::cluster::{SimulatedCluster, with_cluster};
use crate::clients::{broker_client, keyless_record, transactional_config};

/// Runs a command with `--json`, and checks that its whole output is one document with `expected` at `pointer`.
async fn check(cluster: &SimulatedCluster, line: &str, pointer: &str, expected: Value) {
    let output = cluster.output(&format!("{line} --json")).await;
    let document: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(document.pointer(pointer), Some(&expected), "{line}: {output}");
}

#[test]
fn topics_configs_and_offsets_are_printed_as_json() {
    with_cluster(|cluster| async move {
        for line in [
            "topics --create --topic t --replica-assignment 2:1 --config retention.ms=100000",
            "configs --alter --user-defaults --add-config producer_byte_rate=1024",
            "configs --alter --user u --add-config SCRAM-SHA-256=[password=p]",
            "verifiable-producer --topic t --max-messages 3",
        ] {
            cluster.output(line).await;
        }
        let partition = json!({"partition": 0, "leader": 2, "replicas": [2, 1], "isr": [2, 1], "addingReplicas": [],
            "removingReplicas": [], "elr": [], "lastKnownElr": []});
        for (line, pointer, expected) in [
            (
                "topics --list",
                "",
                json!({"topics": [{"name": "t", "isInternal": false}]}),
            ),
            ("topics --describe", "/topics/0/partitions", json!([partition])),
            (
                "topics --describe --topic t",
                "/topics/0/configs/retention.ms",
                json!("100000"),
            ),
            ("topics --describe --under-replicated-partitions", "/topics", json!([])),
            (
                "get-offsets --topic t",
                "/offsets",
                json!([{"topic": "t", "partition": 0, "offset": 3, "error": null}]),
            ),
            (
                "configs --describe --topic t",
                "/entities/0/configs/0/source",
                json!("DYNAMIC_TOPIC_CONFIG"),
            ),
            ("configs --describe --topic absent", "/entities", json!([])),
            (
                "configs --describe --broker-defaults",
                "/entities/0/entityName",
                json!(null),
            ),
            (
                "configs --describe --entity-type users",
                "",
                json!({
                    "quotas": [{"entity": {"user": null}, "values": {"producer_byte_rate": 1024.0}}],
                    "scramCredentials": [{"user": "u", "mechanism": "SCRAM-SHA-256", "iterations": 4096}],
                }),
            ),
            (
                "log-dirs --describe --broker-list 2",
                "/brokers/0/logDirs/0/partitions/0/partition",
                json!("t-0"),
            ),
        ] {
            check(&cluster, line, pointer, expected).await;
        }
    });
}

#[test]
fn the_cluster_is_described_as_json() {
    with_cluster(|cluster| async move {
        for (line, pointer, expected) in [
            ("reassign-partitions --list", "", json!({"reassignments": []})),
            ("cluster cluster-id", "", json!({"clusterId": "NRKYJUxCS0SPNH2sUVRQLg"})),
            ("cluster list-endpoints", "/endpoints/0/endpointType", json!("broker")),
            ("cluster api-versions", "/nodes/2/host", json!("n3")),
            (
                "broker-api-versions",
                "/nodes/0/apis/1",
                json!({"key": 1, "name": "Fetch", "minVersion": 4, "maxVersion": 18}),
            ),
            (
                "features describe",
                "/features/0/name",
                json!("eligible.leader.replicas.version"),
            ),
            (
                "metadata-quorum describe --status",
                "/voters/2/endpoints",
                json!(["CONTROLLER://n3:9093"]),
            ),
        ] {
            check(&cluster, line, pointer, expected).await;
        }
    });
}

/// Writes a record to the topic `t` with the transactional ID `x`, and leaves the transaction open.
async fn open_transaction(cluster: &SimulatedCluster) {
    let config = transactional_config("x");
    let producer = Producer::new(broker_client(cluster.io(), "n1", 9092), config);
    producer.init_transactions().await.unwrap();
    let record = keyless_record("t", None, None);
    producer
        .send(record, cluster.io().clock.wall().0)
        .await
        .unwrap()
        .await
        .unwrap();
    time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn groups_and_transactions_are_printed_as_json() {
    with_cluster(|cluster| async move {
        for line in [
            "topics --create --topic t --replica-assignment 1",
            "verifiable-producer --topic t --max-messages 3",
            "consumer-groups --reset-offsets --group g --topic t --to-offset 1 --execute",
            "share-groups --reset-offsets --group s --topic t --to-earliest --execute",
        ] {
            cluster.output(line).await;
        }
        open_transaction(&cluster).await;
        let offset = json!({"topic": "t", "partition": 0, "currentOffset": 1, "leaderEpoch": null, "logEndOffset": 4, "lag": 3,
            "memberId": null});
        for (line, pointer, expected) in [
            ("groups --list", "/groups/1/type", json!("Share")),
            (
                "consumer-groups --list",
                "/groups",
                json!([{"groupId": "g", "type": "Classic", "protocol": "", "state": "Empty"}]),
            ),
            (
                "consumer-groups --describe --group g",
                "/groups/0/offsets",
                json!([offset]),
            ),
            (
                "consumer-groups --describe --all-groups --state",
                "/groups/0/offsets",
                json!(null),
            ),
            ("share-groups --list", "/groups/0/groupId", json!("s")),
            (
                "share-groups --describe --group s",
                "/groups/0/offsets/0/startOffset",
                json!(0),
            ),
            ("streams-groups --list", "/groups", json!([])),
            ("lag --group g", "/lags/0/lag", json!(3)),
            ("transactions list", "/transactions/0/state", json!("Ongoing")),
            (
                "transactions describe --transactional-id x",
                "/transactions/0/partitions",
                json!([{"topic": "t", "partition": 0}]),
            ),
            (
                "transactions describe-producers --topic t --partition 0",
                "/producers/0/topic",
                json!("t"),
            ),
            ("transactions find-hanging --topic t", "/producers", json!([])),
        ] {
            check(&cluster, line, pointer, expected).await;
        }
    });
}

#[test]
fn with_json_an_error_goes_to_standard_error_and_exits_with_1() {
    with_cluster(|cluster| async move {
        for (line, expected) in [
            ("topics --describe --topic absent", "Topic 'absent' does not exist"),
            ("consumer-groups --describe --group absent", "not found"),
            ("share-groups --describe --group absent", "not found"),
            ("streams-groups --describe --group absent", "not found"),
            ("acls --list", "No Authorizer"),
            ("topics --delete --topic t", "--json requires --list or --describe"),
        ] {
            let output = cluster.run(&format!("{line} --json")).await;
            assert!(
                output.code == 1 && output.out.is_empty() && output.err.contains(expected),
                "{line}: {output:?}"
            );
        }
    });
}
