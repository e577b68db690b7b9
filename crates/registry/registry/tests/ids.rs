//! An ID never means two schemas.

use klamm_registry::{RecordProblem, Restoration};
use klamm_schema::SchemaId;
use serde_json::json;

use crate::harness::{Registry, avro, registration, schema_key, schema_value};

#[test]
fn a_deleted_id_survives_compaction_and_the_deletion_of_its_context() {
    let mut registry = Registry::default();
    registry.register(":.c:s", &avro(1));
    registry.purge(":.c:s");
    registry.ok("DELETE /contexts/.c");
    assert_eq!(registry.compacted().register(":.c:s", &avro(2)), 2);
}

#[test]
fn an_id_that_another_registry_deleted_gets_a_marker() {
    let mut registry = Registry::default();
    registry.produce_version("s", 1, 7, &avro(1));
    registry.produce(&schema_key("s", 1), None);
    let mut reloaded = registry.compacted();
    reloaded.state.inherit_ids(&registry.state);
    for mut registry in [registry, reloaded] {
        registry.append_due();
        assert_eq!(registry.compacted().register("s", &avro(2)), 8);
    }
}

#[test]
fn a_deleted_id_is_imported_only_with_its_schema_or_after_a_release() {
    let mut registry = Registry::default();
    registry.register("s", &avro(1));
    registry.purge("s");
    registry.ok(IMPORT);
    let import = |number| registration("s", json!({"schema": avro(number), "id": 1}));
    registry.compacted().ok(&import(1));
    let message = registry.compacted().fails(&import(2), 42205);
    registry.ok(&remedy(&message));
    registry.ok(&import(2));
    assert_eq!(registry.problems, []);
}

#[test]
fn ids_and_versions_do_not_overflow() {
    let mut registry = Registry::default();
    registry.produce_version("s", i32::MAX, i32::MAX, &avro(1));
    assert!(
        registry
            .fails(&registration("s", json!({"schema": avro(2)})), 42205)
            .contains("possible version")
    );
    assert!(
        registry
            .fails(&registration("t", json!({"schema": avro(2)})), 42205)
            .contains("possible ID")
    );
    assert_eq!(registry.register("t", &avro(1)), i32::MAX);
}

#[test]
fn equal_guids_do_not_imply_equal_ids() {
    let mut registry = Registry::default();
    let cases = [
        ("AVRO", json!({"a": "bc"})),
        ("AVRO", json!({"ab": "c"})),
        ("JSON", json!({"ab": "c"})),
    ];
    for (id, (schema_type, properties)) in (1..).zip(cases) {
        let request = json!({"schema": r#"{"type":"string","x":1}"#, "schemaType": schema_type, "metadata": {"properties": properties}});
        let body = registry.ok(&registration(&format!("s{id}"), request));
        assert_eq!(body["id"], id);
        assert_eq!(body["guid"], registry.ok("GET /schemas/ids/1")["guid"]);
    }
}

#[test]
fn the_first_schema_of_an_id_wins() {
    for second_subject in ["a", "b"] {
        let mut registry = Registry::default();
        registry.produce_version("a", 1, 1, &avro(1));
        registry.produce_version(second_subject, 1, 1, &avro(2));
        assert!(matches!(
            registry.problems[..],
            [RecordProblem::IdConflict { offset: 1, id: 1, .. }]
        ));
        registry.append_due();
        assert_eq!(registry.compacted().ok("GET /schemas/ids/1")["schema"], avro(1));
        // The soft delete moves the first schema after the second.
        registry.ok("DELETE /subjects/a/versions/1");
        let mut registry = registry.compacted();
        assert_eq!(registry.ok("GET /schemas/ids/1?subject=b")["schema"], avro(1));
        assert!(!registry.state.subject_has("b", SchemaId::Number(1)));
        registry.ok("DELETE /subjects/a/versions/1?permanent=true");
        registry.compacted().fails("GET /schemas/ids/1", 40403);
    }
}

#[test]
fn the_second_schema_of_an_id_can_be_registered_again() {
    let mut registry = Registry::default();
    registry.produce_version("a", 1, 1, &avro(1));
    registry.produce_version("b", 1, 1, &avro(2));
    registry.fails("GET /subjects/b/versions/latest", 50001);
    assert_eq!(registry.state.statistics().id_conflicts, 1);
    assert_eq!(registry.register("b", &avro(2)), 2);
    registry.purge("b/versions/1");
    assert_eq!(registry.state.statistics().id_conflicts, 0);
}

#[test]
fn the_id_of_an_unreadable_schema_is_salvaged() {
    let mut registry = Registry::default();
    registry.produce("garbage", Some("garbage"));
    assert!(registry.state.is_complete());
    registry.produce(
        &schema_key("s", 1),
        Some(r#"{"subject":"s","id": 41,"schema":"{\"id\":9"#),
    );
    assert!(matches!(
        registry.problems[..],
        [
            RecordProblem::Unreadable { .. },
            RecordProblem::LostSchema { id: 41, .. }
        ]
    ));
    assert_eq!(registry.register("s", &avro(1)), 42);
    assert_eq!(registry.ok("GET /subjects/s/versions"), json!([2]));
    registry.fails("GET /klamm/export", 50001);
    let message = registry.fails("GET /schemas/ids/41", 50001);
    registry.ok(&remedy(&message));
    assert!(registry.compacted().state.is_complete());
}

#[test]
fn an_unknown_id_blocks_new_ids_until_the_remedy_is_applied() {
    let key = schema_key("s", 1);
    for (key, value) in [
        (&*key, r#"{"subject":"s","id":4"#),
        (&key, ""),
        ("{", r#"{"id":4,"schema":""}"#),
        ("", ""),
    ] {
        let mut registry = Registry::default();
        registry.register("a", &avro(1));
        registry.produce(key, Some(value));
        assert_eq!(registry.register("b", &avro(1)), 1);
        let message = registry.fails(&registration("a", json!({"schema": avro(2)})), 50001);
        registry.ok(&remedy(&message).replace(":N", ":1000"));
        assert_eq!(registry.compacted().register("a", &avro(2)), 1001);
    }
}

#[test]
fn a_discarded_record_is_undone_and_keeps_its_id() {
    let mut registry = Registry::default();
    registry.register("s", &avro(1));
    let delete_subject = r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#.to_owned();
    for key in [schema_key("s", 1), schema_key("s", 2), delete_subject] {
        let value = Some(schema_value("s", 1, 5, &avro(2)).into_bytes());
        registry.state.reserve(key.as_bytes(), value.as_deref());
        let records = registry.state.restore(key.as_bytes());
        registry
            .log
            .push(Some(klamm_registry::Record { key: key.into(), value }));
        registry.append_due();
        records.into_iter().for_each(|record| registry.append(record));
        assert_eq!(registry.compacted().ok("GET /subjects/s/versions/latest")["id"], 1);
    }
    assert_eq!(registry.compacted().register("s", &avro(3)), 6);
}

/// Returns the request that an error message recommends.
fn remedy(message: &str) -> String {
    let (body, path) = message.split_once("POST ").unwrap().1.split_once(" to ").unwrap();
    format!("POST {path} {body}")
}

const IMPORT: &str = r#"PUT /mode {"mode":"IMPORT"}"#;

#[test]
fn an_interrupted_restoration_completes_after_any_truncation() {
    let mut lost = Registry::default();
    for (subject, number) in [("a", 1), ("b", 2), ("a", 3), (":.eu:c", 4)] {
        lost.register(subject, &avro(number));
    }
    lost.purge("b");
    lost.ok(r#"PUT /config/a {"compatibility":"FULL"}"#);
    for kept in 0..lost.log.len() {
        let mut current = Registry::default();
        lost.log[..kept]
            .iter()
            .flatten()
            .for_each(|record| current.append(record.clone()));
        while let Some(record) = Restoration::plan(&lost.state, &current.state).records.first() {
            current.append(record.clone());
            assert_eq!(current.compacted().register("new", &avro(5)), 4);
        }
        for path in [
            "config/a",
            "contexts",
            "subjects/a/versions",
            "schemas/ids/3/schema",
            "subjects/:.eu:c/versions",
        ] {
            let line = format!("GET /{path}");
            assert_eq!(current.compacted().ok(&line), lost.ok(&line));
        }
        assert!(current.problems.is_empty());
    }
}

#[test]
fn a_restoration_undoes_only_the_deletions_that_precede_its_state() {
    let mut registry = Registry::default();
    let fill = |registry: &mut Registry| {
        registry.register("a", &avro(1));
        registry.ok(r#"PUT /config/b {"compatibility":"NONE"}"#);
        registry.ok(r#"PUT /mode/b {"mode":"READONLY"}"#);
    };
    fill(&mut registry);
    let stale = registry.state.clone();
    registry.purge("a");
    registry.ok("DELETE /mode/b");
    registry.ok("DELETE /config/b");
    assert_eq!(Restoration::plan(&stale, &registry.state).records, []);

    let mut truncated = registry.compacted_at(|_| false);
    fill(&mut registry);
    let plan = Restoration::plan(&registry.state, &truncated.state);
    plan.records.into_iter().for_each(|record| truncated.append(record));
    for line in ["GET /subjects/a/versions/1/schema", "GET /config/b", "GET /mode/b"] {
        assert_eq!(truncated.ok(line), registry.ok(line));
    }
}

#[test]
fn a_contradicted_restoration_only_reserves_ids() {
    let mut lost = Registry::default();
    lost.produce_version("a", 1, 2, &avro(1));
    lost.produce_version("b", 1, 3, &avro(2));
    for (subject, id) in [("a", 1), ("c", 2)] {
        let mut current = Registry::default();
        current.produce_version(subject, 1, id, &avro(3));
        let plan = Restoration::plan(&lost.state, &current.state);
        assert!(plan.has_conflicts);
        plan.records.into_iter().for_each(|record| current.append(record));
        assert_eq!(current.state.statistics().versions, 1);
        assert_eq!(current.register("new", &avro(4)), 4);
    }
}

#[test]
fn unenforced_settings_are_reported() {
    let mut registry = Registry::default();
    let key = r#"{"keytype":"CONFIG","subject":"a","magic":0}"#;
    registry.produce(
        key,
        Some(r#"{"compatibilityLevel":"FULL","validateFields":true,"validateRules":null}"#),
    );
    let found = registry.state.find_unenforced_settings(key.as_bytes());
    assert_eq!(found, Some(("a".to_owned(), vec!["validateFields"])));
}
