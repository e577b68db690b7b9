//! The rules of the REST API that the recordings do not cover.

use klamm_registry::{HttpRequest, SchemaValue, Unrestricted};
use klamm_schema::{Guid, SchemaId};
use serde_json::json;

use crate::harness::{Registry, avro, referrer, registration};

#[test]
fn the_accept_header_selects_the_media_type() {
    for (accept, expected) in [
        ("application/json, text/plain, */*", Some("application/json")),
        (
            "application/json;q=0.5, application/vnd.schemaregistry+json; q=0.9",
            Some("application/vnd.schemaregistry+json"),
        ),
        ("application/json;q=0", None),
        ("text/html", None),
    ] {
        let http = HttpRequest {
            method: "GET",
            path_and_query: "/",
            accept: Some(accept),
            ..HttpRequest::default()
        };
        let response = Registry::default().send(&http, &Unrestricted);
        assert_eq!(
            (response.status != 406).then_some(response.content_type),
            expected,
            "{accept}"
        );
    }
}

#[test]
fn a_lookup_without_a_schema_finds_no_version() {
    let mut registry = Registry::default();
    registry.register("s", &avro(1));
    registry.fails(r#"POST /subjects/s {"schema":""}"#, 40403);
    registry.fails("POST /subjects/s {}", 40403);
}

#[test]
fn malformed_requests_are_rejected() {
    let mut registry = Registry::default();
    for (line, code) in [
        ("GET /subjects/%FF/versions", 400),
        ("GET /subjects?limit=many", 400),
        ("DELETE /subjects//versions", 404),
        ("PATCH /config", 405),
        ("GET /subjects/s/versions/2147483648", 42202),
        ("GET /schemas/guids/é", 40403),
        ("POST /subjects/s/versions []", 400),
        ("POST /subjects/s/versions \u{feff}{}\r\n", 42201),
        ("POST /subjects/a%0Ab/versions {}", 42208),
        ("POST /subjects/:.c:/versions {}", 42208),
        ("PUT /mode {}", 42204),
        (&format!("PUT /config {{\"a\":{}", "[".repeat(100_000)), 400),
    ] {
        registry.fails(line, code);
    }
}

#[test]
fn metadata_is_inherited_and_merged_with_the_config() {
    let mut registry = Registry::default();
    registry.ok(r#"PUT /config {"defaultMetadata":{"properties":{"a":"0","b":"0"}},"overrideMetadata":{"properties":{"c":"2"}}}"#);
    registry.ok(&registration(
        "s",
        json!({"schema": avro(1), "version": 1, "metadata": {"properties": {"b": "1", "c": "1"}}}),
    ));
    for number in [2, 2, 1] {
        assert_eq!(registry.register("s", &avro(number)), number);
    }
    let expected = json!({"a": "0", "b": "1", "c": "2", "confluent:version": "2"});
    assert_eq!(registry.ok("GET /schemas/ids/2")["metadata"]["properties"], expected);
    let changed = registry.ok(&registration("s", json!({"metadata": {"properties": {"b": "3"}}})));
    assert_eq!([&changed["version"], &changed["schema"]], [&json!(3), &json!(avro(2))]);
}

#[test]
fn references_and_aliases_are_relative_to_their_context() {
    let mut registry = Registry::default();
    registry.register(":.c:a", &avro(1));
    let guid = registry.ok(&registration(":.c:b", referrer("a")))["guid"].take();
    registry.fails("DELETE /subjects/:.c:a", 42206);
    registry.ok(r#"PUT /config/:.c:t {"alias":"b"}"#);
    for id in [
        SchemaId::Number(2),
        SchemaId::Guid(Guid::parse(guid.as_str().unwrap()).unwrap()),
    ] {
        assert!(registry.state.subject_has(":.c:t", id) && !registry.state.subject_has("b", id));
        registry.state.source(":.c:t", id).unwrap().unwrap().parse().unwrap();
    }
}

#[test]
fn an_import_with_its_guid_keeps_the_text() {
    let mut registry = Registry::default();
    registry.ok(r#"PUT /mode {"mode":"IMPORT"}"#);
    let mut request = json!({"subject": "s", "version": 3, "id": 9, "schema": r#"{ "type": "int" }"#});
    let value: SchemaValue = serde_json::from_value(request.clone()).unwrap();
    request["guid"] = json!(value.into_content().guid().to_string());
    for _ in 0..2 {
        assert_eq!(
            registry.ok(&registration("s", request.clone()))["schema"],
            request["schema"]
        );
    }
    registry.fails(
        &registration("s", json!({"schema": avro(1), "version": 3, "id": 10})),
        42205,
    );
    assert_eq!(registry.ok("GET /subjects/s/versions"), json!([3]));
}
