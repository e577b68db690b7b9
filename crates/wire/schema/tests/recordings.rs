//! Compares the stored texts and compatibility verdicts with recorded responses of Confluent Schema Registry.

use klamm_schema::{Budget, ResolvedReference, Schema, SchemaError, SchemaType, Strictness};
use serde_json::Value;

#[test]
fn avro() {
    check(SchemaType::Avro);
}

#[test]
fn json() {
    check(SchemaType::Json);
}

#[test]
fn protobuf() {
    check(SchemaType::Protobuf);
}

fn check(schema_type: SchemaType) {
    let mut mismatches = Vec::new();
    for case in load("stored", "request", schema_type) {
        let schema = parse(&case, &case["request"]);
        for (key, print) in [
            ("plain", Schema::stored_text as fn(&Schema) -> _),
            ("normalized", Schema::normalized_text),
        ] {
            let actual = schema.as_ref().map_err(Clone::clone).and_then(print);
            let expected = case[key]["schema"].as_str();
            if actual.as_deref().ok() != expected {
                mismatches.push(format!(
                    "{} {key}\n  expected {expected:?}\n  actual     {actual:?}",
                    case["name"]
                ));
            }
        }
    }
    for case in load("verdicts", "new", schema_type) {
        let found = compare(&case);
        if found.as_ref().map(Vec::is_empty).ok() != case["is_compatible"].as_bool() {
            mismatches.push(format!(
                "{}: expected {}, found {found:?}",
                case["name"], case["is_compatible"]
            ));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{}\n{} mismatches",
        mismatches.join("\n"),
        mismatches.len()
    );
}

/// Compares the new schema with the stored text of the old one, as a registry does.
fn compare(case: &Value) -> Result<Vec<String>, SchemaError> {
    let stored = parse(case, &case["old"])?.stored_text()?;
    let old = parse_text(case, &case["old"], &stored, Strictness::Lenient)?;
    let found = parse(case, &case["new"])?.check_reads(&old, &mut Budget::default())?;
    Ok(found.iter().map(ToString::to_string).collect())
}

fn parse(case: &Value, request: &Value) -> Result<Schema, SchemaError> {
    parse_text(case, request, request["schema"].as_str().unwrap(), Strictness::Strict)
}

fn parse_text(case: &Value, request: &Value, text: &str, strictness: Strictness) -> Result<Schema, SchemaError> {
    let mut references = Vec::new();
    resolve(case, request, &mut references).ok_or("a reference does not exist")?;
    Schema::parse(type_of(request), text, &references, strictness)
}

fn resolve<'a>(case: &'a Value, request: &'a Value, resolved: &mut Vec<ResolvedReference<'a>>) -> Option<()> {
    for reference in request["references"].as_array().into_iter().flatten() {
        let mut versions = case["needs"]
            .as_array()?
            .iter()
            .filter(|need| need["subject"] == reference["subject"]);
        let need = match reference["version"].as_u64() {
            Some(version) => versions.nth(version.checked_sub(1)? as usize)?,
            None => versions.next_back()?,
        };
        resolve(case, &need["request"], resolved)?;
        let name = reference["name"].as_str()?;
        let text = need["request"]["schema"].as_str()?;
        if resolved.iter().all(|known| known.name != name) {
            resolved.push(ResolvedReference { name, text });
        }
    }
    Some(())
}

/// Returns the cases of a recording in which the request under `key` has the given type.
pub(crate) fn load(name: &str, key: &str, schema_type: SchemaType) -> Vec<Value> {
    let path = format!(
        "{}/../../registry/registry/tests/recordings/{name}.jsonl.zst",
        env!("CARGO_MANIFEST_DIR")
    );
    let lines = zstd::decode_all(std::fs::File::open(path).unwrap()).unwrap();
    let cases = serde_json::Deserializer::from_slice(&lines)
        .into_iter::<Value>()
        .map(Result::unwrap);
    let cases: Vec<_> = cases.filter(|case| type_of(&case[key]) == schema_type).collect();
    assert!(!cases.is_empty());
    cases
}

fn type_of(request: &Value) -> SchemaType {
    request["schemaType"]
        .as_str()
        .and_then(SchemaType::from_name)
        .unwrap_or_default()
}
