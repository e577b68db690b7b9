//! Random histories: every compacted form of the log gives the same state, and no ID gets a second schema.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::harness::{Registry, avro, karapace_key, referrer, registration, schema_key, schema_value};

/// The kind of a step, and its subject, version and schema.
type Step = (u8, usize, i32, i32);

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn compaction_preserves_the_state(steps in prop::collection::vec((0..18_u8, 0..3_usize, 1..4, 1..5), 1..70), cleaned: u64) {
        check(&steps, cleaned);
    }
}

#[test]
fn a_subject_delete_covers_the_versions_of_the_previous_one() {
    let mut registry = Registry::default();
    for version in [5, 2] {
        registry.produce_version("s", version, version, &avro(version));
        assert_eq!(registry.ok("DELETE /subjects/s"), json!([version]));
    }
    assert_eq!(registry.compacted().ok("GET /subjects"), json!([]));
}

#[test]
fn a_version_that_was_replaced_under_other_key_bytes_does_not_return() {
    check(&[(16, 0, 1, 3), (0, 0, 1, 1), (16, 0, 2, 1), (16, 0, 2, 3)], 0);
}

fn check(steps: &[Step], cleaned: u64) {
    let mut registry = Registry::default();
    let mut guids = BTreeMap::new();
    for (index, step) in steps.iter().enumerate() {
        let body = run(&mut registry, *step);
        if let Some(id) = body["id"].as_i64() {
            let is_in_context = SUBJECTS[step.1].starts_with(':');
            assert_eq!(
                *guids.entry((is_in_context, id)).or_insert(body["guid"].clone()),
                body["guid"]
            );
        }
        if index % 16 == 15 || index + 1 == steps.len() {
            registry.append_due();
            let expected = observe(&mut registry);
            assert_eq!(observe(&mut registry.compacted()), expected);
            registry = registry.compacted_at(|offset| (cleaned >> ((offset + index) % 64)) & 1 == 1);
            assert_eq!(observe(&mut registry), expected);
        }
    }
}

fn run(registry: &mut Registry, (kind, subject, version, schema): Step) -> Value {
    let subject = SUBJECTS[subject];
    let line = match kind {
        0..=2 => registration(subject, json!({"schema": avro(schema)})),
        3 | 4 => registration(
            subject,
            json!({"schema": avro(schema), "version": version, "id": version + schema}),
        ),
        5 => registration(subject, referrer("a")),
        6 | 7 => format!("DELETE /subjects/{subject}?permanent={}", kind == 7),
        8 | 9 => format!("DELETE /subjects/{subject}/versions/{version}?permanent={}", kind == 9),
        10 => format!(r#"PUT /mode/{subject}?force={} {{"mode":"IMPORT"}}"#, version == 1),
        11 => format!("DELETE /mode/{subject}"),
        12 => format!(r#"PUT /config/{subject} {{"compatibility":"NONE"}}"#),
        13 => "DELETE /contexts/.c".to_owned(),
        _ => {
            let key = if schema % 2 == 0 {
                schema_key(subject, version)
            } else {
                karapace_key(subject, version)
            };
            match kind {
                14 => registry.produce(&key, None),
                15 => registry.produce(
                    &json!({"keytype": "CLEAR_SUBJECT", "subject": subject, "magic": 0}).to_string(),
                    Some("{}"),
                ),
                _ => registry.produce(
                    &key,
                    Some(&schema_value(subject, version, version + schema, &avro(schema))),
                ),
            }
            registry.append_due();
            return Value::Null;
        }
    };
    registry.call(&line)
}

fn observe(registry: &mut Registry) -> Vec<Value> {
    let mut settings = registry.ok("GET /klamm/export");
    settings["revision"].take();
    let statistics = json!(format!("{:?}", registry.state.statistics()));
    let paths = [
        "/schemas?subjectPrefix=:*:&deleted=true",
        "/contexts",
        "/subjects/a/versions/1/referencedby",
        "/schemas/ids/3?fetchMaxId=true",
    ];
    paths
        .iter()
        .map(|path| registry.call(&format!("GET {path}")))
        .chain([settings, statistics])
        .collect()
}

const SUBJECTS: [&str; 3] = ["a", "b", ":.c:a"];
