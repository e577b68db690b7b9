//! Replays the recordings of Confluent Schema Registry over HTTP.

use std::fs::File;
use std::path::Path;

use klamm_client::ProducerRecord;
use klamm_testkit::RegistryApi;
use serde_json::{Value, json};

use super::registry_node::RegistryNode;

#[test]
fn the_recorded_conversation_matches_and_survives_a_crash() {
    let mut node = RegistryNode::start("");
    replay(&node.api, "api");
    node.cluster.nodes[0].kill();
    node.cluster.nodes[0].start();
    replay(&node.api, "final");
}

#[test]
fn the_topic_of_another_registry_is_served() {
    let node = RegistryNode::start("klamm.schema.registry.topic=_other");
    node.run("topics --create --topic _other --partitions 1 --config cleanup.policy=compact");
    let bytes = |text: &Value| text.as_str().map(|text| text.as_bytes().to_vec().into());
    node.produce(recording("topic").iter().map(|record| ProducerRecord {
        topic: "_other".to_owned(),
        partition: Some(0),
        timestamp: None,
        key: bytes(&record["key"]),
        value: bytes(&record["value"]),
        headers: Vec::new(),
    }));
    replay(&node.api, "final");
}

/// Sends the requests of a recording over one connection, and compares the responses.
fn replay(api: &RegistryApi, name: &str) {
    let mut stream = api.connect();
    for (line, mut exchange) in (1..).zip(recording(name)) {
        // The recorded server drops rules, so the rest of the conversation depends on their absence.
        if let Some(Value::Object(request)) = exchange.get_mut("request") {
            request.shift_remove("ruleSet");
        }
        let text = |field: &str| exchange[field].as_str().unwrap_or_default();
        let headers = exchange["headers"].as_object().into_iter().flatten();
        let api = headers.fold(api.clone(), |api, (name, value)| {
            api.with_header(name, value.as_str().unwrap())
        });
        let body = exchange
            .get("request")
            .map_or_else(|| text("request_text").to_owned(), Value::to_string);
        let response = api.send_over(&mut stream, text("method"), text("path"), &body);
        let context = format!("{name}:{line}: {} {}: {}", text("method"), text("path"), response.body);
        // Confluent fails on the GUID of a permanently deleted schema. After a restart, it also lists the versions of another ID
        // that was imported with the same schema.
        if exchange["status"] == 500 {
            assert_eq!(response.status, 404, "{context}");
            continue;
        }
        if name == "final" && text("path") == "/schemas/ids/2/versions" {
            continue;
        }
        assert_eq!(exchange["status"], response.status, "{context}");
        if exchange["content_type"].is_string() {
            assert_eq!(response.header("content-type"), text("content_type"), "{context}");
        }
        if exchange["text"].is_string() {
            assert_eq!(response.body, text("text"), "{context}");
        } else if exchange["varies"].is_null() {
            let (_, mut actual) = response.to_json();
            remove_times_and_messages(&mut actual);
            assert_eq!(actual, exchange["body"], "{context}");
        }
    }
}

fn remove_times_and_messages(body: &mut Value) {
    match body {
        Value::Array(items) => items.iter_mut().for_each(remove_times_and_messages),
        Value::Object(fields) => {
            fields.remove("ts");
            if let Some(message) = fields.get_mut("message") {
                *message = json!("");
            }
            if let Some(messages) = fields.get_mut("messages").filter(|messages| **messages != json!([])) {
                *messages = json!([""]);
            }
        }
        _ => {}
    }
}

fn recording(name: &str) -> Vec<Value> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../registry/registry/tests/recordings");
    let file = File::open(directory.join(format!("{name}.jsonl.zst"))).unwrap();
    let text = String::from_utf8(zstd::decode_all(file).unwrap()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
