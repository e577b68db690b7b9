//! Tests the console's schema pages, and decoding and producing with the node's own registry or an external one.

use klamm_client::ProducerRecord;
use klamm_testkit::{RegistryApi, SchemaRegistry, eventually};
use serde_json::{Value, json};

use super::registry_node::api_at;
use crate::console::{ConsoleNode, User, now, record};
use crate::process::reserve_port_pair;

fn start(extra: &str) -> (ConsoleNode, RegistryApi) {
    let port = reserve_port_pair();
    let console = ConsoleNode::start(&format!("klamm.schema.registry.listeners=:{port}\n{extra}"));
    console.run("topics --create --topic t");
    (console, api_at(port))
}

/// Returns an Avro record with one field.
fn avro(name: &str, field: &str, field_type: &str) -> String {
    json!({"type": "record", "name": name, "fields": [{"name": field, "type": field_type}]}).to_string()
}

/// Registers a record that uses `geo.Address` through a reference with another name, and returns the response.
fn register_customer(api: &RegistryApi, subject: &str) -> Value {
    let references = json!([{"name": "address.avsc", "subject": "address", "version": 1}]);
    let request = json!({"schema": avro("Customer", "home", "geo.Address"), "references": references});
    let (status, body) = api.post(&format!("/subjects/{subject}/versions"), &request);
    assert_eq!(status, 200, "{body}");
    body
}

fn with_id(topic: &str, id: i32, payload: &[u8]) -> ProducerRecord {
    record(topic, 0, now(), "k", [&[0][..], &id.to_be_bytes(), payload].concat())
}

#[test]
fn the_console_and_the_consumer_select_the_same_schema_as_deserializers() {
    let (console, api) = start("");
    api.put("/config", &json!({"compatibility": "NONE"}));
    api.put("/config/:.plant:plant-value", &json!({"compatibility": "NONE"}));
    assert_eq!(api.register("t-value", "AVRO", &avro("Payment", "cents", "int")), 1);
    assert_eq!(
        api.register(":.plant:plant-value", "AVRO", &avro("Reading", "celsius", "int")),
        1
    );
    let event = r#"syntax = "proto3";
        message Ev { map<string,string> labels = 1; message Created { string created = 1; } message Deleted { string deleted = 1; } }"#;
    let shift =
        r#"syntax = "proto3"; import "google/type/dayofweek.proto"; message Shift { google.type.DayOfWeek day = 1; }"#;
    let [event, shift] = [event, shift].map(|text| api.register("t-value", "PROTOBUF", text));
    api.register("address", "AVRO", &avro("geo.Address", "zip", "int"));
    api.register(":.plant:address", "AVRO", &avro("geo.Address", "gate", "int"));
    let customers = ["t-value", ":.plant:plant-value"].map(|subject| register_customer(&api, subject));
    let [customer, plant_customer] = customers.each_ref().map(|body| body["id"].as_i64().unwrap() as i32);
    let guid = customers[1]["guid"].as_str().unwrap();
    let guid_bytes = u128::from_str_radix(&guid.replace('-', ""), 16).unwrap().to_be_bytes();
    let with_guid = ProducerRecord {
        headers: vec![(
            "__value_schema_id".into(),
            Some([&[1][..], &guid_bytes].concat().into()),
        )],
        ..record("plant", 0, now(), "k", vec![6])
    };
    let default_context = [
        (with_id("t", 1, &[42]), "{'cents': 21}"),
        // The message indexes are [0, 1], because `map<>` takes no index.
        (with_id("t", event, b"\x04\0\x02\x0a\x011"), "{'deleted': '1'}"),
        (with_id("t", customer, &[2]), "{'home': {'zip': 1}}"),
        (with_id("t", shift, &[0, 8, 5]), "{'day': 'FRIDAY'}"),
    ];
    let plant_context = [
        (with_id("plant", 1, &[42]), "{'celsius': 21}"),
        (with_id("plant", plant_customer, &[4]), "{'home': {'gate': 2}}"),
        (with_guid, "{'home': {'gate': 3}}"),
    ];
    for (topic, cases) in [("t", Vec::from(default_context)), ("plant", Vec::from(plant_context))] {
        let (records, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
        console.produce(records);
        console.get(&format!("/topics/{topic}/messages")).check(200, &expected);
        let printed = console.run(&format!(
            "console-consumer --topic {topic} --from-beginning --max-messages {} --formatter-property schema.registry.url={}",
            expected.len(),
            api.url
        ));
        assert_eq!(
            printed.trim_end().replace('"', "'"),
            expected.join("\n").replace(' ', "")
        );
    }
    console.get("/topics/t/messages/0/1").check(200, &["Ev.Deleted"]);
    let found = console.get(&format!("/schema?id={guid}&name=plant-value"));
    let page = console.get(found.header("location"));
    page.check(200, &[":.plant:plant-value", "Version 2 latest"]);
    assert_eq!(page.rows()[0], ["address.avsc", ":.plant:address", "1"]);
}

#[test]
fn pages_show_and_compare_versions_and_encode_json() {
    let (console, api) = start("");
    console.get("/subjects").check(200, &["No subjects yet."]);
    assert_eq!(console.get("/topics/t/produce").hidden_field("value_subject"), "");
    api.register("t-value", "AVRO", &avro("Payment", "cents", "int"));
    let second = json!({"type": "record", "name": "Payment", "doc": "</pre><img src=x>", "fields": [{"name": "cents", "type": "long"}]});
    api.register("t-value", "AVRO", &second.to_string());
    api.register("%3Cb%3E%2F%20%26", "JSON", "{}");

    assert!(console.get("/topics/t").text().contains("href=\"/subjects?topic=t\""));
    assert_eq!(console.get("/subjects?topic=t").rows(), [["t-value", "default", "t"]]);
    assert_eq!(console.get("/subjects").rows()[0][0], "&lt;b&gt;/ &amp;");
    console.get("/subject?name=%3Cb%3E%2F+%26").check(200, &["JSON Schema"]);
    let doc = "  'doc': '&lt;/pre&gt;&lt;img src=x&gt;',\n";
    console
        .get("/subject?name=t-value")
        .check(200, &["Version 2 latest", "BACKWARD", doc, "Compare with version 1"]);
    let changes = console.get("/subject/changes?name=t-value&from=1&version=2");
    changes.check(
        200,
        &[
            "2 lines added, 1 removed.",
            doc,
            "-       'type': 'int'\n+       'type': 'long'",
        ],
    );
    assert_eq!(
        console.get("/subject/text?name=t-value&version=1").text(),
        avro("Payment", "cents", "int")
    );
    for (query, status) in [
        ("name=none", 404),
        ("name=t-value&version=3", 404),
        ("name=t-value&version=x", 400),
        ("name=..", 400),
        ("", 400),
    ] {
        assert_eq!(console.get(&format!("/subject?{query}")).status, status, "{query}");
    }

    assert_eq!(
        console.get("/topics/t/produce").hidden_field("value_subject"),
        "t-value"
    );
    let produce = |form: &str| console.post("/topics/t/produce", "", form);
    produce("value_subject=t-value&value={}").check(400, &["Cannot encode the value with subject t-value", "cents"]);
    produce("key_subject=none&key=1&value_format=text").check(400, &["the subject does not exist"]);
    let message = console.get(produce(r#"value_subject=t-value&value={"cents":21}"#).header("location"));
    message.check(200, &["Offset 0", "'cents': 21", "00 00 00 00 02 2a"]);
    assert!(message.text().contains("href=\"/schema?id=2&amp;name=t-value\""));
    assert_eq!(produce("value_subject=t-value&tombstone=on").status, 303);

    assert_eq!(api.delete("/subjects/t-value").0, 200);
    let found = console.get("/schema?id=2&name=t-value");
    console.get(found.header("location")).check(200, &["Version 2 deleted"]);
}

#[test]
fn a_limited_user_sees_only_the_schemas_of_permitted_topics() {
    let (console, api) = start(&format!("{LIMITED_USER}klamm.schema.registry.authentication=optional"));
    api.register("t-value", "AVRO", &avro("Payment", "cents", "int"));
    api.register("hidden-value", "AVRO", &avro("Hidden", "canary", "int"));
    console.produce([with_id("t", 1, &[2]), with_id("t", 2, &[2])]);
    let carol = log_in_limited_user(&console);
    assert_eq!(carol.get("/subjects").rows(), [["t-value", "default", "t"]]);
    carol.get("/subject?name=t-value").check(200, &["cents", "BACKWARD"]);
    let messages = carol.get("/topics/t/messages");
    messages.check(200, &["{'cents': 1}", "Cannot use schema ID 2"]);
    assert!(!messages.text().contains("canary"));
    for page in ["", "/text", "/changes"] {
        carol
            .get(&format!("/subject{page}?name=hidden-value"))
            .check(403, &["permission on topic hidden"]);
    }
    assert_eq!(carol.get("/schema?id=2&name=t-value").header("location"), "");
    assert_eq!(
        carol
            .post("/topics/t/produce", "value_subject=hidden-value&value={}")
            .status,
        403
    );
}

#[test]
fn a_limited_user_opens_references_and_subjects_with_a_lowercase_record_name() {
    let (console, api) = start(&format!("{LIMITED_USER}klamm.schema.registry.authentication=optional"));
    api.put("/config", &json!({"compatibility": "NONE"}));
    api.register("address", "AVRO", &avro("geo.Address", "zip", "int"));
    api.register("address", "AVRO", &avro("geo.Address", "canary", "int"));
    register_customer(&api, "t-value");
    let created = api.register("sales-shop.created", "AVRO", &avro("shop.created", "cents", "int"));
    console.run("acls --add --allow-principal User:carol --operation Read --topic sales");
    let carol = log_in_limited_user(&console);
    let customer = carol.get("/subject?name=t-value").text();
    assert!(customer.contains("href=\"/subject?name=address&amp;version=1\""));
    carol.get("/subject?name=address&version=1").check(200, &["zip"]);
    for page in ["?name=address&version=2", "/changes?name=address&from=1&version=2"] {
        carol.get(&format!("/subject{page}")).check(403, &[]);
    }
    let found = carol.get(&format!("/schema?id={created}&name=sales-value"));
    found.check(303, &[]);
    carol.get(found.header("location")).check(200, &["cents"]);
    carol.get("/subjects").check(200, &["sales-shop.created"]);
}

#[test]
fn the_subjects_of_an_external_registry_are_paged_and_filtered() {
    let registry = SchemaRegistry::start();
    let subjects = (0..100_000).map(|number| format!("t{number:05}-value"));
    registry.set_response("/subjects", subjects.chain(["hidden-value".to_owned()]).collect());
    registry.set_response(
        "/subjects/t-value/versions/latest",
        json!({"subject": "hidden-value", "schema": "\"int\""}),
    );
    let (console, _) = start(&format!(
        "{LIMITED_USER}klamm.console.schema.registry.url={}",
        registry.url
    ));
    let carol = log_in_limited_user(&console);
    let page = carol.get("/subjects?page=1000");
    page.check(200, &["99,901 to 100,000 of 100,000", "t99999-value"]);
    assert_eq!(page.rows().len(), 100);
    assert_eq!(
        carol.get("/subject?name=t-value").status,
        403,
        "an alias grants no access"
    );
}

/// Logs in a user who may read and write the topics that start with `t`.
fn log_in_limited_user(console: &ConsoleNode) -> User<'_> {
    console.run("acls --add --allow-principal User:carol --operation All --topic t --resource-pattern-type prefixed");
    let carol = User::log_in(console, "carol");
    eventually("the ACL applies", || {
        (carol.get("/topics/t").status == 200).then_some(())
    });
    carol
}

const LIMITED_USER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
    super.users=User:ANONYMOUS\nklamm.console.acl.users=carol\n";
