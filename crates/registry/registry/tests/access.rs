//! No route reveals or changes a subject for which the client lacks the permission.

use klamm_registry::Access;
use serde_json::json;

use crate::harness::{Registry, avro, referrer, registration};

/// Writes the subjects that start with `own`, and reads `shared`.
struct Application;

impl Access for Application {
    fn can_read(&self, subject: &str) -> bool {
        subject == "shared"
    }

    fn can_write(&self, subject: &str) -> bool {
        subject.starts_with("own")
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
    registry.ok(&registration("shared", referrer("secret")));
    registry.ok(&registration("secret-referrer", referrer("own")));
    registry.ok(r#"PUT /config/own-secret {"alias":"secret"}"#);
    registry.ok(r#"PUT /config/own-shared {"alias":"shared"}"#);
    registry
}

#[test]
fn indirect_access_is_denied() {
    let mut registry = registry();
    let guid = registry.ok("GET /schemas/ids/1")["guid"].take();
    let indirect = json!({"schema": "\"R\"", "references": [{"name": "list", "subject": "shared", "version": 1}]});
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
        "GET /schemas/ids/3?format=resolved",
        "GET /config/secret",
        "GET /klamm/export",
        &format!("GET /schemas/guids/{}", guid.as_str().unwrap()),
        &registration("own", referrer("secret")),
        &registration("own", indirect),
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
