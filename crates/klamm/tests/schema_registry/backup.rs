//! Tests the schemas in `klamm export` and `klamm import`.

use klamm_client::ProducerRecord;
use klamm_testkit::{SchemaRegistry, combined_output, run_with_input, success_output};
use serde_json::{Value, json};

use super::registry_node::RegistryNode;
use crate::clients::keyless_record;
use crate::process::klamm;

#[test]
fn an_import_restores_the_registry_and_resumes_after_an_interruption() {
    let source = RegistryNode::start("");
    populate(&source);
    let backup = export(&source);
    assert_eq!(backup["schemas"]["versions"].as_array().unwrap().len(), 4);

    let target = RegistryNode::start("");
    import(
        &target,
        &backup,
        "--dry-run",
        true,
        "planned  register version 1 of subject a/list with ID 3",
    );
    assert_eq!(target.api.get("/subjects?deleted=true"), (200, json!([])));

    // An interrupted import leaves a subject in IMPORT mode, with a version that it has not deleted yet.
    assert_eq!(target.api.put("/mode/item", &json!({"mode": "IMPORT"})).0, 200);
    assert_eq!(
        target
            .api
            .post(
                "/subjects/item/versions",
                &json!({"schema": item(1), "id": 1, "version": 1})
            )
            .0,
        200
    );
    import(
        &target,
        &backup,
        "--only schemas",
        true,
        "applied  soft-delete version 1 of subject item",
    );
    assert_eq!(export(&target)["schemas"], backup["schemas"]);
    import(&target, &backup, "--only schemas", true, "schemas: 0 applied");
    assert_eq!(
        target.api.register("new", "AVRO", &item(9)),
        5,
        "ID 4 was deleted permanently"
    );

    for id in [1, 4] {
        let conflicting = json!({
            "version": 1,
            "topics": [{"name": "unwanted", "partitions": 1, "replication_factor": 1}],
            "schemas": {"versions": [{"subject": "other", "version": 1, "id": id, "schema": item(7)}]},
        });
        import(&target, &conflicting, "--overwrite", false, "has or had another schema");
    }
    assert!(!target.run("topics --list").contains("unwanted"));
    let mut mistyped = backup;
    mistyped["schemas"]["versions"][0]["delete"] = json!(true);
    import(&target, &mistyped, "", false, "unknown field `delete`");
}

#[test]
fn overlapping_changes_keep_the_order_of_each_subject() {
    let versions = (0..120).map(|number| {
        let (subject, version) = (format!("subject-{:02}", number / 3), number % 3 + 1);
        // Several subjects share each ID.
        json!({"subject": subject, "version": version, "id": number % 9 + 1, "schema": item(number % 9)})
    });
    let backup = json!({"version": 1, "schemas": {"versions": Vec::from_iter(versions)}});
    let target = RegistryNode::start("");
    import(&target, &backup, "--only schemas", true, "schemas: 120 applied");
    import(&target, &backup, "--only schemas", true, "schemas: 0 applied");
    assert_eq!(target.api.get("/subjects/subject-38/versions/latest").1["id"], 9);
    assert_eq!(target.api.get("/mode/subject-38").0, 404);

    // Other registries store one ID in several layouts. The first one must be registered first.
    let versions = [
        ("a", 1, 20, item(20)),
        ("a", 2, 21, item(21)),
        ("b", 1, 21, item(21).replace(',', ", ")),
    ];
    let versions = versions.map(
        |(subject, version, id, schema)| json!({"subject": subject, "version": version, "id": id, "schema": schema}),
    );
    let backup = json!({"version": 1, "schemas": {"versions": versions}});
    import(&target, &backup, "--only schemas", true, "schemas: 3 applied");
}

#[test]
fn every_stored_version_is_exported() {
    let source = RegistryNode::start("");
    source
        .api
        .register("flat", "PROTOBUF", "// An order. syntax = \"proto3\"; message Order {}");
    let target = RegistryNode::start("");
    import(
        &target,
        &export(&source),
        "--only schemas",
        true,
        "register version 1 of subject flat",
    );
    assert_eq!(export(&target)["schemas"], export(&source)["schemas"]);

    // Older registries accepted an empty subject name, and the deletion of a referenced version.
    let dangling = json!([{"name": "Gone", "subject": "gone", "version": 1}]);
    source.produce(
        [("valid", 2, json!([])), ("", 3, json!([])), ("dangling", 4, dangling)].map(|(subject, id, references)| {
            let key = json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1});
            let value =
                json!({"subject": subject, "version": 1, "id": id, "schema": item(id), "references": references});
            ProducerRecord {
                key: Some(key.to_string().into()),
                value: Some(value.to_string().into()),
                ..keyless_record("_schemas", None, None)
            }
        }),
    );
    let backup = export(&source);
    assert_eq!(backup["schemas"]["versions"].as_array().unwrap().len(), 4);
    import(
        &target,
        &backup,
        "--only schemas",
        false,
        "FAILED   register version 1 of subject dangling",
    );
    assert_eq!(target.api.get("/subjects").1, json!(["flat", "valid"]));
    assert_eq!(target.api.register("new", "AVRO", &item(9)), 5);
}

#[test]
fn the_configured_level_applies_until_one_is_stored_and_is_exported() {
    let node = RegistryNode::start("klamm.schema.registry.compatibility.level=full");
    let api = &node.api;
    api.register("s", "AVRO", r#""int""#);
    let widen = || api.post("/subjects/s/versions", &json!({"schema": "\"long\""})).0;
    assert_eq!(widen(), 409);
    let exported = export(&node)["schemas"]["configs"][""].take();
    for config in [
        api.get("/config").1,
        api.get("/config/s?defaultToGlobal=true").1,
        exported,
    ] {
        assert_eq!(config["compatibilityLevel"], "FULL");
    }
    assert_eq!(api.put("/config", &json!({"compatibility": "BACKWARD"})).0, 200);
    assert_eq!(widen(), 200);
}

#[test]
fn another_registry_is_exported_by_its_url() {
    let other = SchemaRegistry::start();
    let export = || {
        klamm()
            .args(["export", "--only", "schemas", "--schema-registry-url", &other.url])
            .output()
            .unwrap()
    };
    let text = r#"{ "type": "int" }"#;
    other.set_response("/subjects", json!(["s"]));
    other.set_response("/subjects/s/versions", json!([3]));
    other.set_response("/config/s", json!({"compatibilityLevel": "FULL"}));
    assert!(combined_output(&export(), false).contains("No backup was written"));

    other.set_response(
        "/subjects/s/versions/3",
        json!({"subject": "s", "version": 3, "id": 70, "schema": text}),
    );
    let output = export();
    success_output(&output);
    let backup: Value = serde_json::from_slice(&output.stdout).unwrap();
    let target = RegistryNode::start("");
    let options = format!("--only schemas --schema-registry-url {}", target.api.url);
    import(
        &target,
        &backup,
        &options,
        true,
        "Not in the backup: anything that the schema registry does not list",
    );
    assert_eq!(target.api.get("/schemas/ids/70").1["schema"], text);
    assert_eq!(target.api.get("/config/s").1["compatibilityLevel"], "FULL");
    assert_eq!(target.api.get("/mode/s").0, 404);
}

fn populate(node: &RegistryNode) {
    let api = &node.api;
    for (subject, number) in [("item", 1), ("item", 2), (":.eu:item", 3)] {
        api.register(subject, "AVRO", &item(number));
    }
    // The referrer sorts before the subject that it references.
    let references = json!([{"name": "Item", "subject": "item", "version": 2}]);
    let list = json!({"schema": r#"{"type":"array","items":"Item"}"#, "references": references});
    for (status, body) in [
        api.post("/subjects/a%2Flist/versions", &list),
        api.post("/subjects/gone/versions", &json!({"schema": item(4)})),
        api.delete("/subjects/gone"),
        api.delete("/subjects/gone?permanent=true"),
        api.delete("/subjects/item/versions/1"),
        api.put("/config", &json!({"compatibility": "FULL"})),
        api.put("/config/nickname", &json!({"alias": "item"})),
        api.put("/config/item", &json!({"normalize": true})),
        api.put("/mode/item", &json!({"mode": "READONLY"})),
    ] {
        assert_eq!(status, 200, "{body}");
    }
}

fn export(node: &RegistryNode) -> Value {
    serde_json::from_str(&node.run("export --only topics,schemas")).unwrap()
}

#[track_caller]
fn import(node: &RegistryNode, backup: &Value, options: &str, succeeds: bool, expected: &str) {
    let output = run_with_input(
        &mut node.node().tool(&format!("import - {options}")),
        &backup.to_string(),
    );
    let text = combined_output(&output, succeeds);
    assert!(text.contains(expected), "{text}");
}

fn item(number: i32) -> String {
    format!(r#"{{"type":"record","name":"Item","doc":"{number}","fields":[]}}"#)
}
