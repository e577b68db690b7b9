//! Tests that serializers receive the rules of a data contract, and that no known field of a request is ignored.

use klamm_testkit::{RegistryApi, failure_output, run_with_input, success_output};
use serde_json::{Value, json};

use super::registry_node::RegistryNode;

#[test]
fn registered_rules_are_returned_by_every_lookup_and_survive_a_crash() {
    let mut node = RegistryNode::start("");
    let rules = json!({"domainRules": [rule("pii", "ENCRYPT")]});
    let metadata = json!({"tags": {"Customer.ssn": ["PII"]}, "properties": {"owner": "shop"}});
    assert_eq!(node.api.register("s", "AVRO", &schema(1)), 1);
    let request = json!({"schema": schema(1), "metadata": metadata, "ruleSet": rules});
    let registered = register(&node.api, "s", &request);
    assert_eq!(registered["ruleSet"], rules);
    node.cluster.nodes[0].kill();
    node.cluster.nodes[0].start();

    let api = &node.api;
    let guid = registered["guid"].as_str().unwrap();
    let text_only = json!({"schema": schema(1)});
    // Other clients spell out the fields that have their default.
    let mut verbose = request.clone();
    verbose["ruleSet"]["migrationRules"] = json!([]);
    verbose["ruleSet"]["domainRules"][0]["disabled"] = json!(false);
    for found in [
        api.get("/schemas/ids/2").1,
        api.get(&format!("/schemas/guids/{guid}")).1,
        api.get("/subjects/s/versions/2").1,
        api.get("/subjects/s/versions/latest").1,
        api.get("/subjects/s/metadata?key=owner&value=shop").1,
        api.get("/schemas?latestOnly=true").1[0].take(),
        api.post("/subjects/s", &request).1,
        api.post("/subjects/s", &text_only).1,
        register(api, "s", &verbose),
        register(api, "s", &text_only),
    ] {
        assert_eq!((&found["ruleSet"], &found["metadata"]), (&rules, &metadata), "{found}");
        assert_eq!(found["guid"], guid);
    }

    let changed = json!({"domainRules": [rule("pii", "ENCRYPT"), rule("positive", "CEL")]});
    for (request, version, expected) in [
        (json!({"schema": schema(2)}), 3, rules),
        (json!({"ruleSet": changed}), 4, changed),
        (json!({"schema": schema(3), "ruleSet": {}}), 5, Value::Null),
    ] {
        let registered = register(api, "s", &request);
        assert_eq!(
            (&registered["version"], &registered["ruleSet"]),
            (&json!(version), &expected)
        );
    }
}

#[test]
fn the_default_and_override_rules_of_a_config_apply_to_new_versions() {
    let node = RegistryNode::start("");
    let api = &node.api;
    let defaults = json!({"domainRules": [rule("a", "DEFAULT"), rule("b", "DEFAULT")]});
    let overrides = json!({"domainRules": [rule("c", "ENCRYPT")], "encodingRules": [rule("d", "ENCRYPT_PAYLOAD")]});
    assert_eq!(api.put("/config", &json!({"defaultRuleSet": defaults})).0, 200);
    assert_eq!(api.put("/config/s", &json!({"overrideRuleSet": overrides})).0, 200);
    assert_eq!(api.put("/config/s", &json!({"compatibility": "FULL"})).0, 200);
    let (_, config) = api.get("/config/s?defaultToGlobal=true");
    assert_eq!(
        (&config["defaultRuleSet"], &config["overrideRuleSet"]),
        (&defaults, &overrides)
    );

    let request = json!({"schema": schema(1), "ruleSet": {"domainRules": [rule("b", "OWN"), rule("c", "OWN")]}});
    let expected = json!({
        "domainRules": [rule("a", "DEFAULT"), rule("b", "OWN"), rule("c", "ENCRYPT")],
        "encodingRules": [rule("d", "ENCRYPT_PAYLOAD")],
    });
    for (request, version) in [
        (&request, 1),
        (&request, 1),
        (&json!({"schema": schema(2)}), 2),
        (&json!({}), 2),
    ] {
        let registered = register(api, "s", request);
        assert_eq!(
            (&registered["version"], &registered["ruleSet"]),
            (&json!(version), &expected)
        );
    }
    assert_eq!(register(api, "t", &json!({"schema": schema(1)}))["ruleSet"], defaults);
}

#[test]
fn fields_that_cannot_be_applied_are_rejected() {
    let node = RegistryNode::start("");
    let api = &node.api;
    let tags = json!([{"schemaEntity": {"entityPath": "Customer.ssn", "entityType": "sr_field"}, "tags": ["PII"]}]);
    for (field, value, code) in [
        ("schemaTagsToAdd", tags.clone(), 42201),
        ("schemaTagsToRemove", tags, 42201),
        ("propagateSchemaTags", json!(true), 42201),
        ("ruleSet", json!([rule("a", "ENCRYPT")]), 42210),
        ("ruleSet", json!({"domain_rules": [rule("a", "ENCRYPT")]}), 42210),
        ("ruleSet", json!({"domainRules": rule("a", "ENCRYPT")}), 42210),
        (
            "ruleSet",
            json!({"domainRules": [rule("a", "CEL"), rule("a", "CEL")]}),
            42210,
        ),
        ("ruleSet", json!({"domainRules": [{"type": "ENCRYPT"}]}), 42210),
        (
            "ruleSet",
            json!({"domainRules": [{"name": "a", "mode": "ALWAYS"}]}),
            42210,
        ),
    ] {
        let (_, body) = api.post("/subjects/s/versions", &json!({"schema": schema(1), field: value}));
        assert_eq!(body["error_code"], code, "{field}: {body}");
    }
    for (config, code) in [
        (json!({"overrideRuleSet": "encrypt"}), 42210),
        (json!({"validateNewSchemas": "never"}), 400),
        (json!({"compatibilityPolicy": "LOOSE"}), 400),
    ] {
        assert_eq!(api.put("/config", &config).1["error_code"], code, "{config}");
    }
    let quoted = json!({"validateNewSchemas": "false", "unknown": 1, "validateRules": null});
    assert_eq!(api.put("/config", &quoted), (200, json!({"validateNewSchemas": false})));
    let defaults = json!({"schema": schema(1), "schemaTagsToAdd": [], "propagateSchemaTags": false, "ruleSet": null});
    assert_eq!(register(api, "s", &defaults)["id"], 1);
}

#[test]
fn the_tools_write_no_encrypted_field_in_clear_text() {
    let node = RegistryNode::start("");
    node.run("topics --create --topic customers");
    let produce = || run_with_input(&mut node.node().tool("produce customers"), "{\"ssn\":\"1\"}\n");
    let set_rules = |rules: Value| {
        register(
            &node.api,
            "customers-value",
            &json!({"schema": schema(1), "ruleSet": rules}),
        )
    };
    for (list, rule_type) in [("domainRules", "ENCRYPT"), ("encodingRules", "ENCRYPT_PAYLOAD")] {
        set_rules(json!({list: [rule("pii", rule_type)]}));
        let error = failure_output(&produce());
        assert!(error.contains("the rule \"pii\" of schema"), "{error}");
        assert!(!error.contains("--value-format"), "{error}");
    }
    let mut disabled = rule("pii", "ENCRYPT");
    disabled["disabled"] = json!(true);
    set_rules(json!({"domainRules": [disabled]}));
    success_output(&produce());
    assert_eq!(node.run("get-offsets --topic customers").trim(), "customers:0:1");
}

#[track_caller]
fn register(api: &RegistryApi, subject: &str, request: &Value) -> Value {
    let (status, body) = api.post(&format!("/subjects/{subject}/versions"), request);
    assert_eq!(status, 200, "{body}");
    body
}

fn rule(name: &str, rule_type: &str) -> Value {
    json!({
        "name": name, "kind": "TRANSFORM", "mode": "WRITEREAD", "type": rule_type, "tags": ["PII"],
        "params": {"encrypt.kek.name": "customers"},
    })
}

/// Returns one of a series of mutually compatible schemas.
fn schema(number: u32) -> String {
    let fields = json!([{"name": "ssn", "type": "string"}]);
    json!({"type": "record", "name": "Customer", "doc": number.to_string(), "fields": fields}).to_string()
}
