//! JSON Schema beyond the recordings: messages, references, payloads and limits.

use klamm_schema::{Budget, Envelope, ResolvedReference, Schema, SchemaError, SchemaType, Strictness};
use serde_json::{Value, json};

fn parse(text: &str) -> Result<Schema, SchemaError> {
    Schema::parse(SchemaType::Json, text, &[], Strictness::Strict)
}

fn load(schema: &Value) -> Schema {
    parse(&schema.to_string()).unwrap()
}

fn validate(schema: &Schema, payload: impl ToString) -> Result<(), String> {
    let data = format!("\0\0\0\0\x01{}", payload.to_string());
    schema
        .validate(&Envelope::parse(None, data.as_bytes()).unwrap())
        .map_err(|error| error.to_string())
}

/// Returns the rule and path of the last incompatibility, which is the most specific one.
fn compare(writer: &Value, reader: &Value) -> Result<String, SchemaError> {
    let found = load(reader).check_reads(&load(writer), &mut Budget::default())?;
    Ok(found
        .last()
        .map(|last| format!("{} {}", last.rule, last.path))
        .unwrap_or_default())
}

/// Returns `length` definitions that each refer to the next one through `link`. The last one is a string.
fn chain(length: usize, link: fn(Value) -> Value) -> Value {
    let links = (1..=length).map(|next| link(json!({"$ref": format!("#/definitions/{next}")})));
    let definitions = links.chain([json!({"type": "string"})]).enumerate();
    let definitions: Value = definitions.map(|(index, schema)| (index.to_string(), schema)).collect();
    json!({"$ref": "#/definitions/0", "definitions": definitions})
}

#[test]
fn patterns_may_use_the_lenient_syntax_of_the_serializers() {
    for (pattern, valid, invalid) in [
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^[.-\d]+$", "1-2.3", "1/2"),
        (r"^(?!x)[\p{L}-_]+\@\é$", "ä-_@é", "x@é"),
        (r"^\<a\>\Z", "<a>", "a"),
        (r"^{a}b{2}$", "{a}bb", "{a}b{2}"),
        (r"^\Qa.[\E\d-\d$", "a.[1-2", "ax[1-2"),
        (r"^[\\w-z\]]$", "x", "-"),
    ] {
        let text = json!({"pattern": pattern}).to_string();
        let schema = Schema::parse(SchemaType::Json, &text, &[], Strictness::Lenient).unwrap();
        assert_eq!(validate(&schema, json!(valid)), Ok(()), "{pattern}");
        assert!(
            validate(&schema, json!(invalid))
                .unwrap_err()
                .contains("does not match"),
            "{pattern}"
        );
    }
}

#[test]
fn the_meta_schemas_need_no_reference() {
    for address in [
        "http://json-schema.org/draft-04",
        "https://json-schema.org/draft-06",
        "http://json-schema.org/draft-07",
    ] {
        let schema = json!({"properties": {"form": {"$ref": format!("{address}/schema#")}}});
        assert_eq!(compare(&schema, &schema).unwrap(), "");
        assert_eq!(
            validate(&load(&schema), json!({"form": {"items": {"minLength": 1}}})),
            Ok(())
        );
        let reason = validate(&load(&schema), json!({"form": {"items": {"minLength": -1}}})).unwrap_err();
        assert!(reason.contains("/form/items/minLength"), "{reason}");
    }
}

#[test]
fn a_tree_may_be_deeper_than_a_schema() {
    let schema =
        load(&json!({"type": "object", "properties": {"c": {"anyOf": [{"type": "null"}, {"items": {"$ref": "#"}}]}}}));
    let tree = |levels: usize, leaf: &str| r#"{"c":["#.repeat(levels) + leaf + &"]}".repeat(levels);
    for levels in [35, 128] {
        assert_eq!(validate(&schema, tree(levels, "")), Ok(()));
        assert!(
            validate(&schema, tree(levels, "1"))
                .unwrap_err()
                .contains("expected object")
        );
    }
    assert!(validate(&schema, tree(5000, "")).unwrap_err().contains("nested"));
}

#[test]
fn stored_text_has_the_spelling_of_java() {
    let text =
        "\u{feff}{\"title\": \"A\",\r\n\"enum\": [-0, -0.0, 1e-6, 0.00000010, -12.5e1, 10e2, 1e999], \"title\": \"B\"}";
    let schema = parse(text).unwrap();
    assert_eq!(
        schema.stored_text().unwrap(),
        r#"{"title":"B","enum":[0,0.0,0.000001,1.0E-7,-125,1.0E+3,1E+999]}"#
    );
    assert_eq!(schema.name().unwrap(), "B");
}

#[test]
fn an_incompatibility_names_the_field_and_the_rule() {
    let nullable = |limit| json!({"oneOf": [{"type": "null"}, {"properties": {"a": {"maxLength": limit}}}]});
    #[rustfmt::skip]
    let cases = [
        (nullable(3), nullable(2), "MAX_LENGTH_DECREASED #/properties/a"),
        (json!({"properties": {"a": {}}}), json!({"required": ["a"]}), "REQUIRED_ATTRIBUTE_ADDED #/properties/a"),
        (json!({"type": "object"}), json!({"required": ["a"]}), ""),
        (json!({"allOf": [{"minimum": 1}]}), json!({"allOf": [{"minimum": 0}, {"minimum": 0}]}), ""),
        (json!({"items": {}}), json!({"items": {}, "additionalItems": false}), "ADDITIONAL_ITEMS_REMOVED #/additionalItems"),
        (json!({"exclusiveMaximum": 4}), json!({"exclusiveMaximum": 2}), "EXCLUSIVE_MAXIMUM_DECREASED #"),
        (json!({"maximum": i64::MAX}), json!({"maximum": i64::MAX - 1}), "MAXIMUM_DECREASED #"),
        (json!({"multipleOf": 0.3}), json!({"multipleOf": 0.1}), ""),
        (json!({"enum": [1.0, {"a": 1, "b": 2}]}), json!({"enum": [{"b": 2, "a": 1}, 1]}), ""),
        (json!({"type": ["integer", "number"]}), json!({"type": ["number", "integer"]}), ""),
    ];
    for (writer, reader, expected) in cases {
        assert_eq!(compare(&writer, &reader).unwrap(), expected, "{reader}");
    }
}

#[test]
fn a_failed_alternative_withdraws_its_assumptions_about_recursion() {
    let schema = |value_type| {
        json!({
            "properties": {"x": {"anyOf": [{"$ref": "#/d/a"}, {}, {}]}, "y": {"$ref": "#/d/b"}},
            "d": {
                "a": {"properties": {"b": {"$ref": "#/d/b"}, "value": {"type": value_type}}},
                "b": {"items": {"$ref": "#/d/a"}},
            },
        })
    };
    let mut writer = schema("string");
    writer["properties"]["x"] = json!({"$ref": "#/d/a"});
    assert_eq!(
        compare(&writer, &schema("null")).unwrap(),
        "TYPE_CHANGED #/properties/y/items/properties/value"
    );
}

#[test]
fn a_payload_error_names_the_field_and_the_reason() {
    #[rustfmt::skip]
    let cases = [
        (json!({"items": {"properties": {"a": {"type": "integer"}}}}), r#"[{"a":1.0}]"#, r#"[{"a":""}]"#, "/0/a: expected"),
        (json!({"required": ["a"]}), "1", "{}", "property a is missing"),
        (json!({"dependentRequired": {"a": ["b"]}}), "{}", r#"{"a":1}"#, "property b is missing"),
        (json!({"dependentSchemas": {"a": false}}), "{}", r#"{"a":1}"#, "no value"),
        (json!({"propertyNames": {"maxLength": 1}}), r#"{"é":1}"#, r#"{"ab":1}"#, "name ab"),
        (json!({"patternProperties": {"^x": {}}, "additionalProperties": false}), r#"{"x":1}"#, r#"{"y":1}"#, "/y"),
        (json!({"multipleOf": 0.1}), "0.3", "0.35", "multiple of 0.1"),
        (json!({"uniqueItems": true}), "[1,2]", "[1,1.0]", "unique"),
        (json!({"pattern": r"^(\w)\1$"}), r#""aa""#, r#""ab""#, "does not match"),
        (json!({"pattern": r"^\p{L}{1,64}$", "minLength": -1}), r#""é""#, r#""1""#, "does not match"),
        (json!({"oneOf": [{"const": 1}, {"enum": [1, 2]}]}), "2", "1", "several"),
        (json!({"if": {"minimum": 5}, "then": {"not": {"const": 6}}}), "5", "6", "`not`"),
        (json!({"contains": {"const": 1}, "maxContains": 1}), "[0,1]", "[1,1]", "2 items"),
        (json!({"anyOf": [{}, {"prefixItems": [{"const": 1}]}], "unevaluatedItems": false}), "[1]", "[2]", "/0"),
        (json!({"format": "email"}), r#""x""#, "1 1", "invalid JSON"),
    ];
    for (mut schema, valid, invalid, expected) in cases {
        schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
        let loaded = load(&schema);
        assert_eq!(validate(&loaded, valid), Ok(()), "{schema}");
        let reason = validate(&loaded, invalid).unwrap_err();
        assert!(reason.contains(expected), "{schema}: {reason}");
        assert_eq!(loaded.encode(valid, None).unwrap().bytes, valid.as_bytes());
        assert_eq!(loaded.encode(invalid, None).unwrap_err().to_string(), reason);
    }
}

#[test]
fn a_ref_reaches_only_registered_schemas() {
    let text = r##"{"$id": "urn:part", "definitions": {"a/b c": {"$id": "#text", "type": "string"}}}"##;
    let references = [ResolvedReference {
        name: "part.json",
        text,
    }];
    for target in ["part.json#text", "./part.json#/definitions/a~1b%20c", "urn:part#text"] {
        let text = json!({"items": {"$ref": target}}).to_string();
        let schema = Schema::parse(SchemaType::Json, &text, &references, Strictness::Strict).unwrap();
        assert_eq!(
            validate(&schema, "[1]").unwrap_err(),
            "at /0: expected string, found integer"
        );
        assert!(
            parse(&text)
                .unwrap_err()
                .to_string()
                .starts_with("at #/items: no reference is named")
        );
    }
}

#[test]
fn the_newer_meta_schemas_are_built_in() {
    for draft in ["2019-09", "2020-12"] {
        let address = format!("https://json-schema.org/draft/{draft}/schema");
        for dialect in [address.as_str(), "http://json-schema.org/draft-07/schema#"] {
            let schema = load(&json!({"$schema": dialect, "properties": {"a": {"$ref": address}}}));
            let nested = |length: Value| json!({"a": {"properties": {"b": {"minLength": length}}}});
            assert_eq!(validate(&schema, nested(json!(1))), Ok(()), "{draft}");
            assert!(validate(&schema, nested(json!("1"))).is_err(), "{draft}");
        }
    }
}

#[test]
fn a_recursive_ref_needs_a_fixed_target() {
    let mut schema = json!({"$recursiveAnchor": true, "type": "array", "items": {"$recursiveRef": "#"}});
    schema["$schema"] = "https://json-schema.org/draft/2019-09/schema".into();
    assert!(validate(&load(&schema), "[[1]]").unwrap_err().starts_with("at /0/0"));
    schema["$defs"] = json!({"other": {"$id": "other.json", "$recursiveAnchor": true}});
    assert!(
        parse(&schema.to_string())
            .unwrap_err()
            .to_string()
            .contains("several possible targets")
    );
}

#[test]
fn a_malformed_part_of_a_stored_schema_never_passes_a_check() {
    let text = r#"{"items":{"not":{"type":"text"}}}"#;
    let schema = Schema::parse(SchemaType::Json, text, &[], Strictness::Lenient).unwrap();
    assert_eq!(schema.stored_text().unwrap(), text);
    assert_eq!(validate(&schema, "[]"), Ok(()));
    assert!(
        validate(&schema, "[1]")
            .unwrap_err()
            .contains("malformed at #/items/not")
    );
    assert_eq!(schema.check_reads(&schema, &mut Budget::default()).unwrap().len(), 1);
}

#[test]
fn nesting_and_long_chains_do_not_overflow_the_stack() {
    let nested = |depth| format!("{}true{}", r#"{"items":"#.repeat(depth), "}".repeat(depth));
    assert_eq!(parse(&nested(256)).unwrap().normalized_text().unwrap(), nested(256));
    assert!(parse(&nested(10_000)).unwrap_err().to_string().contains("nested"));
    let links: [fn(Value) -> Value; 3] = [
        |next| next,
        |next| json!({"anyOf": [next]}),
        |next| json!({"dependencies": {"a": next}}),
    ];
    for schema in links
        .map(|link| chain(1000, link))
        .into_iter()
        .chain([json!({"$ref": "#"})])
    {
        assert_eq!(compare(&schema, &schema), Err(SchemaError::TooComplex));
        assert!(
            validate(&load(&schema), r#"{"a":1}"#)
                .unwrap_err()
                .contains("too deeply")
        );
    }
    let objects = |name: &str| {
        chain(300, |next| json!({"properties": {"a": next}}))
            .to_string()
            .replace("string", name)
            .parse()
            .unwrap()
    };
    assert!(
        compare(&objects("string"), &objects("null"))
            .unwrap()
            .starts_with("TYPE_CHANGED")
    );
}

#[test]
fn exponential_work_stops_at_the_step_limit() {
    let schema = chain(60, |next| json!({"allOf": [next, {"allOf": [next]}]}));
    assert_eq!(compare(&schema, &schema).unwrap(), "");
    assert!(validate(&load(&schema), "\"\"").unwrap_err().contains("step limit"));
    let schema = load(&json!({"not": {"pattern": r"^(a|aa)+\1$"}}));
    assert!(
        validate(&schema, json!("a".repeat(60) + "b"))
            .unwrap_err()
            .contains("too expensive")
    );
}

#[test]
fn large_unions_stay_within_the_step_limit() {
    let constants = |first| json!({"oneOf": (first..3000).map(|n| json!({"const": n})).collect::<Value>()});
    assert_eq!(compare(&constants(1), &constants(0)).unwrap(), "");
    let branch = |kind| json!({"properties": {"child": {"$ref": "#"}, "kind": {"const": kind}}});
    let tree = (0..60).fold(json!({"kind": 1}), |child, _| json!({"child": child, "kind": 2}));
    assert_eq!(validate(&load(&json!({"oneOf": [branch(1), branch(2)]})), tree), Ok(()));
}
