//! The properties that hold for any input, in addition to the absence of panics. The fuzz target `schema` includes this file.

use klamm_schema::{Budget, Envelope, ResolvedReference, Schema, SchemaError, SchemaType, Strictness};

/// Checks four lines: a schema, another version that is also the reference `other`, a JSON value and a payload. The payload
/// is the rest of the input. Returns whether the schema is valid.
pub(crate) fn check_input(schema_type: SchemaType, input: &[u8]) -> bool {
    let mut lines = input.splitn(4, |byte| *byte == b'\n');
    // A carriage return stands for a line break within a text.
    let [text, other, json] =
        [(); 3].map(|()| String::from_utf8_lossy(lines.next().unwrap_or_default()).replace('\r', "\n"));
    let payload = lines.next().unwrap_or_default();
    let references = references_of(&text, &other);
    let parse = |text: &str, strictness| Schema::parse(schema_type, text, &references, strictness);
    let strict = parse(&text, Strictness::Strict);
    let is_valid = strict.is_ok();
    let Ok(schema) = strict.or_else(|_| parse(&text, Strictness::Lenient)) else {
        return false;
    };
    let printed = [schema.stored_text(), schema.normalized_text()];
    let formatted = ["resolved", "serialized"].map(|format| schema.formatted_text(format));
    for text in formatted.iter().flatten().flatten() {
        let _ = parse(text, Strictness::Lenient);
    }
    if let Ok(other) = Schema::parse(schema_type, &other, &[], Strictness::Lenient) {
        let _ = schema.check_reads(&other, &mut Budget::new(STEPS_MAX));
        let _ = other.check_reads(&schema, &mut Budget::new(STEPS_MAX));
    }
    let decoded = decode(&schema, &[&[0, 0, 0, 0, 1], payload].concat());
    if is_valid {
        check_printed(&schema, &printed, &|text| {
            parse(text, Strictness::Strict).unwrap_or_else(|error| panic!("{error}: {text}"))
        });
        for json in [&*json].into_iter().chain(decoded.as_deref()) {
            check_round_trip(&schema, json, |record| {
                schema_type == SchemaType::Avro && may_have_decimal_default([&text, &other], json, record)
            });
        }
    }
    is_valid
}

fn check_printed(
    schema: &Schema,
    [stored, normalized]: &[Result<String, SchemaError>; 2],
    parse: &dyn Fn(&str) -> Schema,
) {
    if let Ok(text) = stored {
        let reread = parse(text);
        assert_eq!(&reread.stored_text(), stored, "the stored text is no fixed point");
        if let Ok(found) = schema.check_reads(&reread, &mut Budget::new(STEPS_MAX)) {
            assert_eq!(found, [], "the schema is incompatible with itself");
        }
    }
    if let Ok(text) = normalized {
        // Confluent's normalization leaves a line break in the place of an empty Protobuf oneof.
        let compact = |text: &str| text.replace([' ', '\n'], "");
        assert_eq!(
            compact(&parse(text).normalized_text().unwrap()),
            compact(text),
            "the normalized text is no fixed point"
        );
    }
}

/// Checks that an encoded value is valid, and that its decoded form does not change when it is encoded again.
fn check_round_trip(schema: &Schema, json: &str, may_be_rejected: impl Fn(&[u8]) -> bool) {
    let Ok(encoded) = schema.encode(json, None) else { return };
    let record = encoded.with_prefix(1);
    assert_eq!(schema.validate(&Envelope::parse(None, &record).unwrap()), Ok(()));
    if let Some(decoded) = decode(schema, &record) {
        let record = match schema.encode(&decoded, None) {
            Err(_) if may_be_rejected(&record) => return,
            encoded => encoded.unwrap().with_prefix(1),
        };
        assert_eq!(decode(schema, &record), Some(decoded));
    }
}

/// Returns whether an Avro schema or its reference has a decimal, and encoding `json` as `record` took a default. A default is
/// written even if it exceeds its decimal's precision, whereas such a value is rejected.
fn may_have_decimal_default(texts: [&str; 2], json: &str, record: &[u8]) -> bool {
    let [text, other] = texts.map(|text| text.replace("\"default\"", "\"ignored\""));
    let schema = Schema::parse(
        SchemaType::Avro,
        &text,
        &references_of(&text, &other),
        Strictness::Lenient,
    );
    let without_defaults = schema
        .ok()
        .and_then(|schema| Some(schema.encode(json, None).ok()?.with_prefix(1)));
    texts.iter().any(|text| text.contains("decimal")) && without_defaults.as_deref() != Some(record)
}

fn references_of<'a>(text: &str, other: &'a str) -> Vec<ResolvedReference<'a>> {
    Vec::from_iter(text.contains("other").then_some(ResolvedReference {
        name: "other",
        text: other,
    }))
}

fn decode(schema: &Schema, record: &[u8]) -> Option<String> {
    let envelope = Envelope::parse(None, record).unwrap();
    let _ = schema.record_name(&envelope);
    let _ = schema.validate(&envelope);
    Some(String::from_utf8(schema.decode(&envelope, 1 << 16).ok()?).unwrap())
}

const STEPS_MAX: usize = 100_000;
