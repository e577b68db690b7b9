//! The differences from Confluent's registry that users reported for Redpanda, Karapace and Apicurio.

use serde_json::{Value, json};

use crate::harness::{Registry, avro, karapace_key, registration, schema_value};

#[test]
fn a_primitive_type_is_stored_as_its_name() {
    let mut registry = Registry::default();
    registry.register("s", r#"{"type":"string"}"#);
    assert_eq!(registry.ok("GET /schemas/ids/1")["schema"], r#""string""#);
}

#[test]
fn namespace_notation_and_attribute_order_do_not_change_the_id() {
    let mut registry = Registry::default();
    let original = r#"{"type":"record","name":"R","namespace":"x","fields":[{"name":"f","type":{"type":"fixed","name":"F","size":1}}]}"#;
    registry.register("s", original);
    for (from, to) in [
        (r#""F""#, r#""F","namespace":"x""#),
        (r#""R","namespace":"x""#, r#""x.R""#),
        (r#""type":"record","name":"R""#, r#""name":"R","type":"record""#),
    ] {
        let variant = original.replace(from, to);
        assert_ne!(variant, original);
        assert_eq!(registry.register("other", &variant), 1);
        assert_eq!(
            registry.ok(&format!("POST /subjects/s {}", json!({"schema": variant})))["id"],
            1
        );
    }
}

#[test]
fn a_lookup_finds_the_schemas_of_a_copied_topic() {
    let mut registry = Registry::default();
    let sorted = r#"{"doc": "1", "fields": [], "name": "R", "type": "record"}"#;
    let bad_default = r#"{"type":"record","name":"R","fields":[{"name":"f","type":"int","default":null}]}"#;
    for (id, (stored, requested)) in (1..).zip([
        (sorted, avro(1)),
        (bad_default, bad_default.replace(',', ", ")),
        ("{", "{".to_owned()),
    ]) {
        registry.produce_version("s", id, id, stored);
        assert_eq!(
            registry.ok(&format!("POST /subjects/s {}", json!({"schema": requested})))["schema"],
            stored
        );
        assert_eq!(registry.register("s", &requested), id);
    }
    assert_eq!(registry.log.len(), 3);
}

#[test]
fn a_built_in_import_needs_no_reference() {
    let schema =
        protobuf(r#"import "google/protobuf/timestamp.proto"; message M { google.protobuf.Timestamp t = 1; }"#);
    assert_eq!(Registry::default().ok(&registration("s", schema))["id"], 1);
}

#[test]
fn a_soft_deleted_schema_returns_with_its_id_and_a_new_version() {
    let mut registry = Registry::default();
    for number in [1, 2] {
        registry.register("s", &avro(number));
        registry.ok(&format!("DELETE /subjects/s/versions/{number}"));
    }
    assert_eq!(registry.register("s", &avro(1)), 1);
    assert_eq!(registry.ok("GET /subjects/s/versions"), json!([3]));
}

#[test]
fn a_config_value_may_repeat_its_subject() {
    let mut registry = Registry::default();
    registry.produce(
        r#"{"keytype":"CONFIG","subject":"s","magic":0}"#,
        Some(r#"{"subject":"s","compatibilityLevel":"FULL"}"#),
    );
    assert_eq!(registry.ok("GET /config/s"), json!({"compatibilityLevel": "FULL"}));
}

#[test]
fn rewrites_and_tombstones_have_the_key_bytes_of_the_foreign_record() {
    let mut registry = Registry::default();
    let key = karapace_key("s", 1);
    registry.produce(&key, Some(&schema_value("s", 1, 1, &avro(1))));
    registry.purge("s/versions/1");
    let has_key: Vec<_> = registry
        .log
        .iter()
        .flatten()
        .map(|record| record.key == key.as_bytes())
        .collect();
    assert_eq!(has_key, [true, true, false, true], "only the ID marker has another key");
    assert_eq!(registry.compacted().ok("GET /subjects?deleted=true"), json!([]));
}

#[test]
fn descriptors_with_references_are_served_and_accepted() {
    let mut registry = Registry::default();
    registry.ok(&registration("a", protobuf("message A {}")));
    let mut request = protobuf(r#"import "a.proto"; message B { A a = 1; }"#);
    request["references"] = json!([{"name": "a.proto", "subject": "a", "version": 1}]);
    registry.ok(&registration("b", request));
    for id in [1, 2] {
        let mut serialized = registry.ok(&format!("GET /schemas/ids/{id}?format=serialized"));
        assert!(!serialized["schema"].as_str().unwrap().contains(' '));
        serialized["version"].take();
        let stored = registry.ok(&registration(&format!("copy{id}"), serialized));
        assert_eq!(
            stored["schema"],
            registry.ok(&format!("GET /schemas/ids/{id}"))["schema"]
        );
    }
}

#[test]
fn a_request_may_have_metadata_and_rules() {
    let request =
        json!({"schema": avro(1), "metadata": {"properties": {"a": 1}, "tags": null}, "ruleSet": {"domainRules": []}});
    assert_eq!(
        Registry::default().ok(&registration("s", request))["metadata"],
        json!({"properties": {"a": "1"}})
    );
}

#[test]
fn an_import_keeps_its_rules() {
    let rules = json!({"domainRules": [{"name": "pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT"}]});
    let mut registry = Registry::default();
    registry.ok(r#"PUT /mode/imported {"mode":"IMPORT"}"#);
    let request = json!({"schema": avro(3), "ruleSet": rules, "id": 7});
    registry.ok(&registration("imported", request));
    assert_eq!(registry.ok("GET /schemas/ids/7")["ruleSet"], rules);
}

#[test]
fn responses_have_only_confluents_fields() {
    let mut registry = Registry::default();
    registry.register("s", &avro(1));
    for (path, expected) in [
        ("/unknown", "error_code message"),
        (
            "/subjects/s/versions/1",
            "subject id version guid schemaType schema ts deleted",
        ),
    ] {
        let body = registry.call(&format!("GET {path}"));
        assert!(body.as_object().unwrap().keys().eq(expected.split(' ')), "{body}");
    }
    registry.fails("GET /unknown", 404);
    registry.fails(&format!("POST /subjects/s {}", json!({"schema": avro(2)})), 40403);
}

#[test]
fn a_compatibility_test_names_the_field_of_a_failure() {
    let mut registry = Registry::default();
    let with_type = |name: &str| protobuf(&format!("message M {{ {name} amount = 1; }}"));
    let test = |name| {
        format!(
            "POST /compatibility/subjects/s/versions/latest?verbose=true {}",
            with_type(name)
        )
    };
    assert_eq!(
        registry.ok(&test("string"))["is_compatible"],
        true,
        "the subject is unknown"
    );
    registry.ok(&registration("s", with_type("int32")));
    assert_eq!(registry.ok(&test("int64"))["is_compatible"], true);
    assert!(
        registry.ok(&test("string"))["messages"][0]
            .as_str()
            .unwrap()
            .contains("amount")
    );
}

fn protobuf(declarations: &str) -> Value {
    json!({"schemaType": "PROTOBUF", "schema": format!("syntax = \"proto3\"; {declarations}")})
}
