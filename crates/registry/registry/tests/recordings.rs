//! Replays the recordings of Confluent Schema Registry. `recordings/README.md` describes them and the deliberate differences.

use std::fs::File;

use klamm_registry::{HttpRequest, Unrestricted};
use serde_json::{Value, json};

use crate::harness::{Registry, registration};

#[test]
fn the_conversation_has_the_recorded_responses_and_records() {
    let mut registry = Registry::default();
    replay(&mut registry, "api");
    let records = |registry: &Registry| -> Vec<_> {
        let text = |bytes: &Vec<u8>| String::from_utf8(bytes.clone()).unwrap();
        let records = registry
            .log
            .iter()
            .flatten()
            .map(|record| (text(&record.key), record.value.as_ref().map(text)));
        records
            .filter(|(key, _)| !key.starts_with(r#"{"keytype":"NOOP","#))
            .collect()
    };
    assert_eq!(records(&registry), records(&load_topic()));
    assert_eq!(registry.state.due_records(), []);
    replay(&mut registry.compacted(), "final");
}

#[test]
fn the_recorded_topic_gives_the_recorded_state() {
    let mut registry = load_topic();
    replay(&mut registry, "final");
    registry.append_due();
    replay(&mut registry.compacted(), "final");
}

#[test]
fn schemas_get_the_recorded_guids() {
    let mut mismatches = Vec::new();
    for case in read("stored") {
        let mut registry = Registry::default();
        for needed in case["needs"].as_array().unwrap() {
            registry.ok(&registration(
                needed["subject"].as_str().unwrap(),
                needed["request"].clone(),
            ));
        }
        for (form, query) in [("plain", ""), ("normalized", "?normalize=true")] {
            let body = registry.call(&format!("POST /subjects/{form}/versions{query} {}", case["request"]));
            let found = registry.call(&format!("POST /subjects/{form}{query} {}", case["request"]));
            if ["guid", "error_code"]
                .iter()
                .any(|field| body[field] != case[form][field])
                || found["id"] != body["id"]
            {
                mismatches.push(format!("{} {form}: {body}", case["name"]));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

fn load_topic() -> Registry {
    let mut registry = Registry::default();
    for record in read("topic") {
        registry.produce(record["key"].as_str().unwrap(), record["value"].as_str());
    }
    registry
}

fn replay(registry: &mut Registry, name: &str) {
    for (line, mut exchange) in (1..).zip(read(name)) {
        if name == "final" {
            apply_deliberate_differences(&mut exchange);
        }
        // The recorded server drops rules, so the rest of the conversation depends on their absence.
        if let Some(Value::Object(request)) = exchange.get_mut("request") {
            request.shift_remove("ruleSet");
        }
        let text = |field: &str| exchange[field].as_str().unwrap_or_default();
        let body = exchange
            .get("request")
            .map_or_else(|| text("request_text").to_owned(), Value::to_string);
        let http = HttpRequest {
            method: text("method"),
            path_and_query: text("path"),
            content_type: exchange["headers"]["Content-Type"]
                .as_str()
                .or(Some("application/vnd.schemaregistry.v1+json")),
            accept: exchange["headers"]["Accept"].as_str(),
            body: body.as_bytes(),
        };
        let response = registry.send(&http, &Unrestricted);
        let body = String::from_utf8(response.body).unwrap();
        let context = format!("{name}:{line}: {} {}: {body}", http.method, http.path_and_query);
        assert_eq!(exchange["status"], response.status, "{context}");
        assert!(["", response.content_type].contains(&text("content_type")), "{context}");
        if exchange["text"].is_string() {
            assert_eq!(body, text("text"), "{context}");
        } else if exchange["varies"].is_null() {
            let mut actual = serde_json::from_str(&body).unwrap();
            remove_times_and_messages(&mut actual);
            assert_eq!(actual, exchange["body"], "{context}");
        }
    }
    assert_eq!(registry.problems, []);
}

fn apply_deliberate_differences(exchange: &mut Value) {
    if exchange["status"] == 500 {
        exchange["status"] = json!(404);
        exchange["body"]["error_code"] = json!(40403);
    } else if exchange["path"] == "/schemas/ids/2/versions" {
        exchange["body"] =
            json!(["mixed", "orders-value", "ruled"].map(|subject| json!({"subject": subject, "version": 1})));
    }
}

fn remove_times_and_messages(body: &mut Value) {
    match body {
        Value::Array(items) => items.iter_mut().for_each(remove_times_and_messages),
        Value::Object(fields) => {
            fields.remove("ts");
            fields.entry("message").and_modify(|message| *message = json!(""));
            if let Some(messages) = fields.get_mut("messages").filter(|messages| **messages != json!([])) {
                *messages = json!([""]);
            }
        }
        _ => {}
    }
}

fn read(name: &str) -> Vec<Value> {
    let file = File::open(format!(
        "{}/tests/recordings/{name}.jsonl.zst",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap();
    let text = String::from_utf8(zstd::decode_all(file).unwrap()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
