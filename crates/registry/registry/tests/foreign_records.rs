//! Loads records in the formats of Redpanda, Karapace and other editions of Confluent's registry.

use klamm_schema::SchemaId;
use serde_json::json;

use crate::harness::{Registry, avro, karapace_key, referrer, schema_key, schema_value};

#[test]
fn every_sequenced_key_gets_a_tombstone_and_a_lost_race_is_ignored() {
    let mut registry = Registry::default();
    // The second record lost a race for offset 0. The third has the wrong offset because the topic was copied.
    for (node, (seq, version, schema)) in [(0, 1, 1), (0, 1, 2), (9, 2, 2)].into_iter().enumerate() {
        let key =
            json!({"keytype": "SCHEMA", "subject": "s", "version": version, "magic": 1, "seq": seq, "node": node});
        registry.produce(
            &key.to_string(),
            Some(&schema_value("s", version, version, &avro(schema))),
        );
    }
    for id in [1, 2] {
        assert_eq!(registry.ok(&format!("GET /schemas/ids/{id}"))["schema"], avro(id));
    }
    registry.ok("DELETE /subjects/s/versions/1");
    assert_eq!(registry.compacted().ok("GET /subjects/s/versions"), json!([2]));
    registry.purge("s");
    assert_eq!(registry.compacted().state.statistics().versions, 0);
}

#[test]
fn karapaces_null_fields_and_layouts_load() {
    let mut registry = Registry::default();
    registry.produce(
        r#"{"subject":null,"magic":0,"keytype":"CONFIG"}"#,
        Some(r#"{"compatibilityLevel":"NONE"}"#),
    );
    registry.produce_version("a", 1, 1, &avro(1));
    let value = json!({"deleted": false, "id": 1, "references": null, "schema": avro(1).replace(',', ", "), "subject": "b", "version": 1});
    registry.produce(&karapace_key("b", 1), Some(&value.to_string()));
    assert_eq!(registry.problems, []);
    assert!(registry.state.subject_has("b", SchemaId::Number(1)));
    assert_eq!(registry.ok("DELETE /config")["compatibilityLevel"], "NONE");
    assert_eq!(registry.compacted().ok("GET /config")["compatibilityLevel"], "BACKWARD");
}

#[test]
fn stored_rules_and_associations_are_served() {
    let mut registry = Registry::default();
    let rules = json!({"domainRules": [{"name": "pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT"}]});
    let value = json!({"subject": "s", "version": 1, "id": 1, "ruleSet": rules, "schema": avro(1)});
    registry.produce(&schema_key("s", 1), Some(&value.to_string()));
    assert_eq!(registry.register("s", &avro(1)), 1);
    registry.register("s", &avro(2));
    assert_eq!(registry.ok("GET /schemas/ids/2")["ruleSet"], rules);

    let association = json!({"resourceName": "t", "resourceType": "topic", "associationType": "value", "subject": "s"});
    registry.produce(
        r#"{"keytype":"ASSOC","resourceName":"t","magic":0}"#,
        Some(&association.to_string()),
    );
    assert_eq!(
        registry.ok("GET /associations/resources/-/t?associationType=value"),
        json!([association])
    );
    assert_eq!(
        registry.ok("GET /associations/resources/-/t?associationType=key"),
        json!([])
    );
}

#[test]
fn cyclic_and_missing_references_end_the_resolution() {
    let mut registry = Registry::default();
    for (id, (subject, target)) in (1..).zip([("a", "a"), ("b", "absent")]) {
        let value = json!({"subject": subject, "version": 1, "id": id, "schema": avro(1), "references": referrer(target)["references"]});
        registry.produce(&schema_key(subject, 1), Some(&value.to_string()));
    }
    assert_eq!(
        registry
            .state
            .source("", SchemaId::Number(1))
            .unwrap()
            .unwrap()
            .size_bytes(),
        2 * avro(1).len()
    );
    assert!(registry.state.source("", SchemaId::Number(2)).is_err());
    assert_eq!(registry.state.source("", SchemaId::Number(3)), Ok(None));
}
