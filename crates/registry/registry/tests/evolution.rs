//! Subjects with an invalid or a long history can get new versions.

use serde_json::{Value, json};

use crate::harness::{Registry, registration};

#[test]
fn a_new_version_may_keep_the_violations_of_a_stored_one() {
    let null_string = |name: &str| json!({"name": name, "type": "string", "default": null});
    for (namespace, field) in [
        ("shop-db.public.items", optional(0)),
        ("shop", null_string("note")),
        ("shop-db", json!({"name": "a b", "type": "int", "default": "0"})),
    ] {
        let mut registry = Registry::default();
        let version = |added: &[Value]| record(namespace, [std::slice::from_ref(&field), added].concat());
        let request = |added: &[Value]| registration("s", json!({"schema": version(added)}));
        registry.fails(&request(&[]), 42201);
        registry.produce_version("s", 1, 1, &version(&[]));
        assert_eq!(registry.ok(&request(&[optional(1)]))["id"], 2);
        registry.fails(&request(&[json!({"name": "required", "type": "int"})]), 40901);
        let references = json!([{"name": "R", "subject": "s", "version": 1}]);
        registry.ok(&registration(
            "referrer",
            json!({"schema": format!("[\"{namespace}.R\"]"), "references": references}),
        ));

        let worse = request(&[null_string("added")]);
        assert!(registry.fails(&worse, 42201).contains("R.added is not a valid string"));
        registry.ok(r#"PUT /config {"validateNewSchemas":false}"#);
        registry.ok(&worse);
        registry.register("new", &version(&[]));
        registry.ok(r#"PUT /config/s {"validateNewSchemas":true}"#);
        registry.fails(&request(&[optional(2)]), 42201);
    }
}

#[test]
fn each_pair_of_versions_has_its_own_budget() {
    let mut registry = Registry::default();
    let table = |version: i32| record("shop", (0..1000 + version).map(optional).collect());
    for version in 1..80 {
        registry.produce_version("s", version, version, &table(version));
    }
    registry.ok(r#"PUT /config {"compatibility":"FULL_TRANSITIVE"}"#);
    assert_eq!(registry.register("s", &table(80)), 80);
}

fn record(namespace: &str, fields: Vec<Value>) -> String {
    json!({"type": "record", "name": "R", "namespace": namespace, "fields": fields}).to_string()
}

fn optional(number: i32) -> Value {
    json!({"name": format!("c{number}"), "type": ["null", "string"], "default": null})
}
