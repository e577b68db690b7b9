//! Checks for random schemas and values that the printed form of a payload is encoded as the same bytes again.

use klamm_schema::limits::JSON_BYTES_MAX;
use klamm_schema::{Envelope, Schema, SchemaType, Strictness};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngSeed, TestRunner};
use serde_json::{Value, json};

/// A type, and the input for one of its values.
type Typed = (Value, Value);

#[test]
fn avro() {
    check(avro_type(), |(schema, value)| {
        let schema = parse(SchemaType::Avro, &schema.to_string());
        // This form names every branch, so it reaches all values of a union.
        let encoded = schema.encode_avro_json(&value.to_string());
        (schema, encoded.unwrap().with_prefix(1))
    });
}

#[test]
fn protobuf() {
    check(prop::collection::vec(protobuf_field(), 1..6), |fields| {
        let mut text = "syntax = 'proto3'; message M {".to_owned();
        let mut message = json!({});
        for (number, (field_type, value)) in (1..).zip(fields) {
            text += &format!(" {field_type} field_no_{number} = {number};");
            message[format!("field_no_{number}")] = value;
        }
        text += " } message N { int64 a_b = 1; repeated N more = 2; } enum E { ZERO = 0; ONE = 1; }";
        let schema = parse(SchemaType::Protobuf, &text);
        let encoded = schema.encode(&message.to_string(), None).unwrap();
        (schema, encoded.with_prefix(1))
    });
}

#[test]
fn json_schema() {
    check(avro_type(), |(_, value)| {
        let types = ["null", "boolean", "number", "string", "array", "object"];
        let schema = parse(SchemaType::Json, &json!({"type": types}).to_string());
        let encoded = schema.encode(&format!("{value:#}"), None).unwrap();
        (schema, encoded.with_prefix(1))
    });
}

fn check<S: Strategy>(strategy: S, store: impl Fn(S::Value) -> (Schema, Vec<u8>)) {
    let config = ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let result = TestRunner::new(config).run(&strategy, |input| {
        let (schema, record) = store(input);
        let envelope = Envelope::parse(None, &record).unwrap();
        let printed = schema.decode(&envelope, JSON_BYTES_MAX).unwrap();
        let dated = schema.decode_with_dates(&envelope, JSON_BYTES_MAX);
        for json in dated.into_iter().chain([printed]) {
            let json = String::from_utf8(json).unwrap();
            let encoded = schema.encode(&json, None).map(|payload| payload.with_prefix(1));
            prop_assert_eq!(encoded.as_ref(), Ok(&record), "{}", json);
        }
        Ok(())
    });
    result.unwrap();
}

fn avro_type() -> impl Strategy<Value = Typed> {
    avro_scalar().prop_recursive(3, 20, 4, |inner| {
        let several = prop::collection::vec(inner.clone(), 1..4);
        let keys = select(&["a", "int", "string", "map", "null"][..]);
        prop_oneof![
            inner
                .clone()
                .prop_map(|(items, value)| (json!({"type": "array", "items": items}), json!([value]))),
            (inner, keys.clone())
                .prop_map(|((values, value), key)| (json!({"type": "map", "values": values}), json!({key: value}))),
            (type_name(), keys, several.clone()).prop_map(|(name, key, fields)| avro_record(&name, key, fields)),
            several.prop_map(avro_union),
        ]
    })
}

/// Returns a name that is unique in practice, also while a failure shrinks.
fn type_name() -> impl Strategy<Value = String> {
    "T[a-z]{12}".no_shrink()
}

fn avro_record(name: &str, first_name: &str, fields: Vec<Typed>) -> Typed {
    let mut declared = Vec::new();
    let mut record = json!({});
    for (name, (field_type, value)) in [first_name, "x", "y"].into_iter().zip(fields) {
        declared.push(json!({"name": name, "type": field_type}));
        record[name] = value;
    }
    (json!({"type": "record", "name": name, "fields": declared}), record)
}

/// Returns a union of the distinct types among `branches`, with a value of the last one.
fn avro_union(branches: Vec<Typed>) -> Typed {
    let name_of = |branch: &Value| {
        let name = branch.get("name").or(branch.get("type")).unwrap_or(branch);
        name.as_str().map(str::to_owned)
    };
    let mut types = vec![json!("null")];
    let mut selected = Value::Null;
    for (branch, value) in branches {
        if let Some(name) = name_of(&branch).filter(|_| types.iter().all(|other| name_of(other) != name_of(&branch))) {
            selected = json!({name: value});
            types.push(branch);
        }
    }
    (Value::Array(types), selected)
}

fn avro_scalar() -> impl Strategy<Value = Typed> {
    let logical = |kind: &str, name: &str| json!({"type": kind, "logicalType": name});
    let ints = select(vec![
        json!("int"),
        logical("int", "date"),
        logical("int", "time-millis"),
    ]);
    let long_names = ["unknown", "timestamp-millis", "local-timestamp-micros", "time-micros"];
    let longs = select(long_names.map(|name| logical("long", name)).to_vec());
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2});
    let uuid = |name: String| json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"});
    let symbols = |name: String| json!({"type": "enum", "name": name, "symbols": ["NaN", "abcd"]});
    prop_oneof![
        any::<bool>().prop_map(|flag| (json!("boolean"), json!(flag))),
        (ints, any::<i32>(), 0..32).prop_map(|(kind, number, shift)| (kind, json!(number >> shift))),
        (longs, any::<i64>(), 0..64).prop_map(|(kind, number, shift)| (kind, json!(number >> shift))),
        (select(&["float", "double"][..]), -1e6..1e6).prop_map(|(kind, number)| (json!(kind), json!(number))),
        "NaN|abcd|1|1970-01-01|.{0,4}".prop_map(|text| (json!("string"), json!(text))),
        "[a-d]{4}|[\\x00-\\xff]{0,4}".prop_map(|text| (json!("bytes"), json!(text))),
        "[\\x01-\\x06\\x80][\\x00-\\xff]{0,2}".prop_map(move |text| (decimal.clone(), json!(text))),
        (type_name(), "[\\x00-\\xff]{16}").prop_map(move |(name, text)| (uuid(name), json!(text))),
        (type_name(), "NaN|abcd").prop_map(move |(name, symbol)| (symbols(name), json!(symbol))),
    ]
}

fn protobuf_field() -> impl Strategy<Value = (String, Value)> {
    let int64 = select(&["int64", "sint64", "sfixed64", "google.protobuf.Int64Value"][..]);
    let nested = any::<i64>().prop_map(|number| json!({"a_b": number, "more": [{}]}));
    let seconds = (any::<i64>(), 0..64, any::<i32>(), 0..32)
        .prop_map(|(seconds, shift, nanos, other)| json!({"seconds": seconds >> shift, "nanos": nanos >> other}));
    let single = prop_oneof![
        (int64, any::<i64>()).prop_map(|(kind, number)| (kind, json!(number))),
        (select(&["bool", "google.protobuf.BoolValue"][..]), any::<bool>())
            .prop_map(|(kind, flag)| (kind, json!(flag))),
        (select(&["float", "double"][..]), -1e6..1e6).prop_map(|(kind, number)| (kind, json!(number))),
        (
            select(&["string", "bytes", "google.protobuf.StringValue"][..]),
            "([a-d]{4})?"
        )
            .prop_map(|(kind, text)| (kind, json!(text))),
        (0..3).prop_map(|number| ("E", json!(number))),
        (
            select(&["google.protobuf.Duration", "google.protobuf.Timestamp"][..]),
            seconds
        ),
        "[aB_.,]{0,4}".prop_map(|path| ("google.protobuf.FieldMask", json!({"paths": [path]}))),
        nested.clone().prop_map(|message| ("N", message)),
        nested.prop_map(|mut message| {
            message["@type"] = json!("t/N");
            ("google.protobuf.Any", message)
        }),
    ];
    (single, 0..4).prop_map(|((kind, value), shape)| match shape {
        0 => (format!("repeated {kind}"), json!([value, value])),
        1 => (format!("map<int64, {kind}>"), json!({"-1": value})),
        2 => (format!("optional {kind}"), value),
        _ => (kind.to_owned(), value),
    })
}

fn parse(schema_type: SchemaType, text: &str) -> Schema {
    Schema::parse(schema_type, text, &[], Strictness::Strict).unwrap()
}
