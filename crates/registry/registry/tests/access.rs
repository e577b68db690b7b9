//! No route reveals or changes a subject for which the client lacks the permission.

use klamm_registry::Access;
use serde_json::json;

use crate::harness::{Registry, avro, referrer, registration};

/// Owns the subjects that start with `own`, writes `orders-value`, and reads `shared`.
struct Application;

impl Access for Application {
    fn can_read(&self, subject: &str) -> bool {
        subject == "shared"
    }

    fn can_write(&self, subject: &str) -> bool {
        subject.starts_with("own") || subject == "orders-value"
    }

    fn can_delete(&self, subject: &str) -> bool {
        subject.starts_with("own")
    }

    fn can_configure(&self, subject: &str) -> bool {
        subject.starts_with("own")
    }

    fn can_configure_contexts(&self) -> bool {
        false
    }

    fn can_administer(&self) -> bool {
        false
    }
}

fn registry() -> Registry {
    let mut registry = Registry::default();
    for (subject, number) in [("secret", 1), ("own", 2), ("secret", 2), (":.secret:own", 3)] {
        registry.register(subject, &avro(number));
    }
    registry.register("shared", &avro(4));
    registry.ok(&registration("secret-referrer", referrer("own")));
    registry.ok(r#"PUT /config/own-secret {"alias":"secret"}"#);
    registry.ok(r#"PUT /config/own-shared {"alias":"shared"}"#);
    registry
}

#[test]
fn indirect_access_is_denied() {
    let mut registry = registry();
    let guid = registry.ok("GET /schemas/ids/1")["guid"].take();
    registry.ok(r#"PUT /mode {"mode":"READONLY"}"#);
    for line in [
        "GET /subjects/secret/versions",
        "GET /subjects/absent/versions",
        "GET /subjects/own-secret/versions/1",
        "GET /contexts/.secret/subjects/own/versions",
        "GET /subjects/:.::.secret:own/versions",
        "GET /schemas/ids/1",
        "GET /schemas/ids/1/subjects",
        "GET /schemas/ids/1?subject=own",
        "GET /schemas/ids/1?subject=own-secret",
        "GET /config/secret",
        "GET /klamm/export",
        &format!("GET /schemas/guids/{}", guid.as_str().unwrap()),
        &registration("own", referrer("secret")),
        "POST /compatibility/subjects/secret/versions {}",
        "POST /subjects/shared/versions {}",
        "POST /klamm/ids {}",
        "DELETE /subjects/own-shared",
        "DELETE /contexts/.secret",
        "PUT /config {}",
        "PUT /config/:.: {}",
        r#"PUT /config/own {"alias":"secret"}"#,
        r#"PUT /mode/own {"mode":"READWRITE"}"#,
    ] {
        assert_eq!(registry.call_as(&Application, line)["error_code"], 40301, "{line}");
    }
    registry.ok("DELETE /mode");
    assert_eq!(
        registry.call_as(&Application, r#"PUT /mode/own2 {"mode":"IMPORT"}"#)["error_code"],
        40301
    );
}

#[test]
fn lists_contain_only_readable_subjects() {
    let mut registry = registry();
    let mut get = |path: &str| registry.call_as(&Application, &format!("GET {path}"));
    assert_eq!(get("/subjects?limit=2"), json!(["own", "shared"]));
    assert_eq!(get("/schemas?subjectPrefix=:*:").as_array().unwrap().len(), 2);
    assert_eq!(get("/contexts"), json!(["."]));
    assert_eq!(get("/schemas/ids/2?subject=secret")["subject"], "own");
    assert_eq!(get("/schemas/ids/2/subjects"), json!(["own"]));
    assert_eq!(get("/subjects/own/versions/1/referencedby"), json!([]));
    assert_eq!(get("/subjects/own-shared/versions"), json!([1]));
}

#[test]
fn only_the_referenced_versions_of_another_subject_are_readable() {
    let mut registry = Registry::default();
    let indirect = json!({"schema": "\"R\"", "references": [{"name": "list", "subject": "list", "version": 1}]});
    registry.register("common", &avro(1));
    registry.register("common", &avro(2));
    registry.ok(&registration("list", referrer("common")));
    let mut newer = referrer("common");
    newer["references"][0]["version"] = json!(2);
    let look_up = |number| format!("POST /subjects/common {}", json!({"schema": avro(number)}));
    let readable = [
        "GET /subjects/list/versions/1",
        "GET /subjects/common/versions/1?deleted=true",
        "GET /schemas/ids/1",
        "GET /schemas/ids/3?format=resolved",
        &look_up(1),
        &registration("own", referrer("common")),
    ];
    check(&mut registry, &readable, Some(40301));
    registry.ok(&registration("shared", indirect));
    check(&mut registry, &readable, None);
    let hidden = [
        "GET /subjects/common/versions",
        "GET /subjects/common/versions/2",
        "GET /subjects/common/versions/3",
        "GET /subjects/common/versions/latest",
        "GET /schemas/ids/2",
        "DELETE /subjects/common/versions/1",
        &look_up(2),
        &registration("own", newer),
    ];
    check(&mut registry, &hidden, Some(40301));
}

#[test]
fn a_subject_belongs_to_a_topic_if_it_ends_with_the_name_of_its_record() {
    let mut registry = Registry::default();
    let record = |name: &str| json!({"schema": avro(1).replace("\"R\"", &format!("\"{name}\""))});
    let messages = json!({"schemaType": "PROTOBUF", "schema": "package shop; message A { message paid {} }"});
    registry.register("orders-archive", &avro(1));
    let allowed: [&str; 6] = [
        &registration("orders-shop.created", record("shop.created")),
        &registration("orders-created", record("created")),
        &registration("orders-shop.A.paid", messages),
        "GET /subjects/orders-shop.created/versions",
        "GET /subjects/orders-shop.A.paid/versions/latest",
        "GET /schemas/ids/3",
    ];
    check(&mut registry, &allowed, None);
    let denied = [
        "GET /subjects/orders-archive/versions",
        "DELETE /subjects/orders-created",
        &registration("orders-archive", record("archive")),
        &registration("orders-types.proto", record("created")),
        &registration("other-created", record("created")),
    ];
    check(&mut registry, &denied, Some(40301));
}

#[test]
fn another_context_does_not_bypass_the_mode_or_the_compatibility_of_a_subject() {
    struct Producer;
    impl Access for Producer {
        fn can_read(&self, _: &str) -> bool {
            true
        }
        fn can_write(&self, _: &str) -> bool {
            true
        }
        fn can_delete(&self, _: &str) -> bool {
            false
        }
        fn can_configure(&self, _: &str) -> bool {
            false
        }
        fn can_configure_contexts(&self) -> bool {
            false
        }
        fn can_administer(&self) -> bool {
            false
        }
    }
    let mut registry = Registry::default();
    for subject in ["locked", "open", ":.existing:locked"] {
        registry.register(subject, &avro(1));
    }
    registry.ok(r#"PUT /mode/locked {"mode":"READONLY"}"#);
    registry.ok(r#"PUT /mode/:.writable: {"mode":"READWRITE"}"#);
    let schema = || json!({"schema": avro(2)});
    for (subject, error_code) in [
        (":.other:locked", Some(40301)),
        (":.other:open", None),
        (":.other:new", None),
        (":.existing:locked", None),
        (":.writable:locked", None),
    ] {
        let body = registry.call_as(&Producer, &registration(subject, schema()));
        assert_eq!(body["error_code"].as_i64(), error_code, "{subject}: {body}");
    }
    registry.ok(&registration(":.other:locked", schema()));

    let incompatible = || json!({"schema": r#""int""#});
    registry.ok(r#"PUT /config/:.configured: {"compatibility":"BACKWARD"}"#);
    for (subject, error_code) in [
        (":.third:open", Some(40301)),
        (":.third:new", None),
        (":.writable:open", None),
        (":.configured:open", None),
    ] {
        let body = registry.call_as(&Producer, &registration(subject, incompatible()));
        assert_eq!(body["error_code"].as_i64(), error_code, "{subject}: {body}");
    }
    registry.ok(&registration(":.third:open", incompatible()));
}

#[track_caller]
fn check(registry: &mut Registry, lines: &[&str], error_code: Option<i64>) {
    for line in lines {
        let body = registry.call_as(&Application, line);
        assert_eq!(body["error_code"].as_i64(), error_code, "{line}: {body}");
    }
}
