//! Tests the audit file of a node that has authentication and ACLs enabled.

use std::path::Path;
use std::time::Duration;

use klamm_builders::requests;
use klamm_client::Connection;
use klamm_io::time;
use klamm_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use super::node::{CLIENT_PORT, CLUSTER_ID, Node, with_node};
use super::sasl::{SASL_PORT, plain};

const FILE: &str = "/audit.jsonl";
const CONFIG: &str = "listeners=PLAINTEXT://node:9092,CLIENTS://node:9094,CONTROLLER://node:9093\n\
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
    inter.broker.listener.name=PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
    listener.name.clients.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    user_alice=\"canary-alice\";\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n\
    klamm.audit.file=/audit.jsonl\n";

/// Waits for pending events to be written and returns the file's events.
async fn events(node: &Node) -> Vec<Value> {
    time::sleep(Duration::from_secs(1)).await;
    let text = String::from_utf8(node.io().disk.read(Path::new(FILE)).unwrap()).unwrap();
    assert!(!text.contains("canary"), "{text}");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the events of an API for the named resource.
fn events_about<'a>(events: &'a [Value], api: &str, name: &str) -> Vec<&'a Value> {
    let matches = |event: &&Value| event["api"]["operation"] == api && event["resources"][0]["name"] == name;
    events.iter().filter(matches).collect()
}

fn creation(name: &str) -> CreateTopicsRequest {
    requests::create_topic(requests::new_topic(name, 1, 1), 1000)
}

/// Builds a request that deletes no records.
fn deletion(topic: &str, partition_index: i32) -> DeleteRecordsRequest {
    requests::delete_records(topic, partition_index, 0, 1000)
}

fn config_change(kind: i8, name: &str, key: &str, value: &str) -> AlterConfigsResource {
    AlterConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned(),
        configs: vec![requests::config_change(key, 0, Some(value))],
        ..Default::default()
    }
}

#[test]
fn authentications_are_audited_without_passwords() {
    with_node(CONFIG, |node| async move {
        let authenticate = async |user: &str, password: &str| {
            let io = node.io();
            let connection = Connection::open(&io, "node", SASL_PORT, plain(user, password));
            connection.await.is_ok()
        };
        assert!(authenticate("alice", "canary-alice").await);
        for _ in 0..5 {
            assert!(!authenticate("alice", "canary-wrong").await);
        }
        // Simulate a user who typed the password into the user name field.
        assert!(!authenticate("canary-alice", "alice").await);
        let events = events(&node).await;
        let authentications: Vec<&Value> = events.iter().filter(|event| event["class_uid"] == 3002).collect();
        let outcomes = authentications
            .iter()
            .map(|event| (&event["user"]["name"], &event["status_id"]));
        let [success, failure] = [json!(1), json!(2)];
        let [alice, unknown] = [json!("alice"), json!("unknown")];
        assert_eq!(
            outcomes.collect::<Vec<_>>(),
            [(&alice, &success), (&alice, &failure), (&unknown, &failure)]
        );
        let authentication = authentications[0];
        assert_eq!(authentication["type_uid"], 300_201);
        assert_eq!(authentication["auth_protocol"], "PLAIN");
        assert_eq!(
            authentication["dst_endpoint"],
            json!({"uid": "1", "interface_name": "CLIENTS"})
        );
        assert_eq!(authentication["service"]["uid"], CLUSTER_ID);
        assert!(authentication["src_endpoint"]["ip"].is_string() && authentication["time"].as_i64() > Some(0));
        assert_eq!(
            authentications[1]["status_detail"],
            "Authentication failed: Invalid username or password"
        );
        // The four repeated failures are aggregated into a summary event.
        time::sleep(Duration::from_secs(70)).await;
        let later = self::events(&node).await;
        let summaries: Vec<&Value> = later.iter().filter(|event| event["count"].is_number()).collect();
        assert_eq!(
            (summaries.len(), &summaries[0]["count"], &summaries[0]["user"]["name"]),
            (1, &json!(4), &alice)
        );
    });
}

#[test]
fn a_denial_event_names_the_principal_and_the_operation() {
    with_node(CONFIG, |node| async move {
        let io = node.io();
        let alice = Connection::open(&io, "node", SASL_PORT, plain("alice", "canary-alice"));
        let alice = alice.await.unwrap();
        for _ in 0..3 {
            let response = alice.send(&creation("plans")).await.unwrap();
            assert_eq!(response.topics[0].error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED.0);
        }
        let events = events(&node).await;
        let denials = events_about(&events, "CreateTopics", "plans");
        assert_eq!(denials.len(), 1, "{events:?}");
        let denial = denials[0];
        // The controller denied the forwarded request, and its audit event names the original client.
        assert_eq!(denial["actor"]["user"]["uid"], "User:alice");
        assert_eq!(denial["actor"]["authorizations"][0]["decision"], "Denied");
        assert_eq!(denial["resources"][0]["data"]["operation"], "CREATE");
        assert_eq!(
            (&denial["type_uid"], &denial["status_id"]),
            (&json!(600_301), &json!(2))
        );
        assert_eq!(denial["status_code"], "TOPIC_AUTHORIZATION_FAILED");
    });
}

#[test]
fn each_change_is_audited_once_by_the_node_that_decides_it() {
    with_node(CONFIG, |node| async move {
        assert_eq!(node.create_topic("by-broker", 2).await, ErrorCode::NONE);
        assert_eq!(
            node.send_to_controller(&creation("by-controller")).await.topics[0].error_code,
            0
        );
        assert_eq!(
            node.send(&deletion("by-broker", 1)).await.topics[0].partitions[0].error_code,
            0
        );
        let settings = IncrementalAlterConfigsRequest {
            resources: vec![
                config_change(8, "1", "root", "DEBUG"),
                config_change(2, "by-broker", "retention.ms", "1000"),
            ],
            ..Default::default()
        };
        let set = node.send(&settings).await;
        assert!(set.responses.iter().all(|response| response.error_code == 0), "{set:?}");

        let events = events(&node).await;
        let only = |api: &str, name: &str| {
            let found = events_about(&events, api, name);
            assert_eq!(found.len(), 1, "{api} {name}: {events:?}");
            assert_eq!(
                (&found[0]["class_uid"], &found[0]["status_id"]),
                (&json!(6003), &json!(1))
            );
            found[0].clone()
        };
        for topic in ["by-broker", "by-controller"] {
            let created = only("CreateTopics", topic);
            assert_eq!(created["actor"]["user"]["uid"], "User:ANONYMOUS");
            assert_eq!(created["activity_name"], "Create");
        }
        assert_eq!(
            only("CreateTopics", "by-broker")["resources"][0]["data"]["partitions"],
            2
        );
        assert_eq!(
            only("DeleteRecords", "by-broker")["resources"][0]["data"]["partition"],
            1
        );
        assert_eq!(
            only("IncrementalAlterConfigs", "1")["resources"][0]["type"],
            "broker_logger"
        );
        let retention = json!([{"name": "retention.ms", "value": "1000", "operation": "set"}]);
        let altered = only("IncrementalAlterConfigs", "by-broker");
        assert_eq!(altered["resources"][0]["data"]["configs"], retention);
        // The events are numbered without gaps.
        let uids = events.iter().map(|event| event["metadata"]["uid"].as_str().unwrap());
        let numbers = uids.map(|uid| uid.rsplit('-').next().unwrap().parse::<usize>().unwrap());
        assert_eq!(numbers.collect::<Vec<_>>(), (1..=events.len()).collect::<Vec<_>>());
    });
}

/// If the audit topic could be added to a transaction, the transaction's marker would be written to the audit topic.
#[test]
fn the_audit_topic_cannot_be_added_to_a_transaction() {
    with_node("", |node| async move {
        let topic = "__klamm_audit";
        assert_eq!(node.create_topic(topic, 1).await, ErrorCode::NONE);
        let request = requests::add_partition_to_txn("producer", 0, 0, topic, 0);
        let response = node.connect(CLIENT_PORT).await.send_version(&request, 3).await.unwrap();
        let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
        assert_eq!(results[0].partition_error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED.0);
    });
}
