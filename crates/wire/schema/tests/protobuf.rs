//! Protobuf cases beyond the recordings. In expected texts and in JSON, single quotes stand for double quotes.

use klamm_schema::limits::JSON_BYTES_MAX;
use klamm_schema::{Budget, Envelope, ResolvedReference, Schema, SchemaId, SchemaType, Strictness};
use prost::encoding::encode_varint;

#[test]
fn a_schema_with_groups_is_compatible_with_its_own_descriptor() {
    let proto2 = |text: &str| parse(&format!("syntax = 'proto2'; package p; {text}")).unwrap();
    let compare = |reader: &Schema, writer: &Schema| reader.check_reads(writer, &mut Budget::default()).unwrap();
    for text in [
        "message M { optional group G = 1 { optional int32 x = 2; } }",
        "message M { required group G = 1 { repeated group H = 2 { required int32 x = 3; } } }",
        "message M { oneof o { group G = 1 { optional int32 x = 2; } bool b = 3; } }",
        "message M { extensions 1 to 9; } extend M { optional group G = 1 { optional int32 x = 2; } }",
    ] {
        let source = parse(&proto2(text).stored_text().unwrap()).unwrap();
        let descriptor = parse(&serialize(&source)).unwrap();
        assert_eq!(compare(&source, &descriptor), [], "{text}");
        assert_eq!(compare(&descriptor, &source), [], "{text}");
        let changed = proto2(&text.replace("int32", "string"));
        assert_eq!(
            compare(&changed, &descriptor)[0].rule,
            "FIELD_SCALAR_KIND_CHANGED",
            "{text}"
        );
    }
}

#[test]
fn options_and_built_in_imports_need_no_references() {
    let schema = proto3(
        "import 'confluent/meta.proto'; import 'google/type/date.proto'; enum E { N = -1; A = 0; }
         message M { google.type.Date day = 1 [(confluent.field_meta) = { doc: '}' }]; E e = 2; E absent = 3; }",
    );
    let expected = "{'day': {'year': 0, 'month': 3, 'day': 0}, 'e': 5, 'absent': 'A', '(unknown field numbers)': [9]}";
    check_decode(&schema, &[0, 0x0a, 2, 0x10, 3, 0x10, 5, 0x48, 1], Ok(expected));
    check_encode(
        &schema,
        expected,
        Err("the values of the unknown fields of M are missing"),
    );
}

#[test]
fn an_optional_field_may_be_inside_its_synthetic_oneof() {
    let schema = proto3("message M { oneof _a { optional int32 a = 1; } }");
    check_decode(&schema, &[0, 8, 0], Ok("{'a': 0}"));
}

#[test]
fn all_built_in_types_are_decoded() {
    let names = "CalendarPeriod Color Date DateTime Decimal Expr Fraction Interval LatLng Money Month PhoneNumber \
                 PostalAddress Quaternion TimeOfDay";
    let fields = names
        .split(' ')
        .zip(3..)
        .map(|(name, n)| format!("optional google.type.{name} f{n} = {n};"));
    let fields: String = fields.collect();
    let schema = proto3(&format!(
        "message M {{ .google.type.DayOfWeek d = 1; confluent.type.Variant v = 2; {fields} }}"
    ));
    check_decode(
        &schema,
        &[0, 8, 7, 0x12, 0],
        Ok("{'d': 'SUNDAY', 'v': {'metadata': '', 'value': ''}}"),
    );
}

#[test]
fn message_indexes_count_the_declared_messages() {
    let nested = "message Created { string created = 1; } message Deleted { string deleted = 1; }";
    let implied = proto3(&format!("message Ev {{ map<string, string> labels = 1; {nested} }}"));
    let entry = "message Entry { option map_entry = true; string key = 1; string value = 2; }";
    let declared = proto3(&format!("message Ev {{ repeated Entry labels = 1; {entry} {nested} }}"));
    for (schema, names) in [
        (&implied, ["created", "deleted", "deleted"]),
        (&declared, ["created", "created", "deleted"]),
    ] {
        check_decode(schema, &[0], Ok("{'labels': {}}"));
        for (name, zigzag) in names.iter().zip([0, 2, 4]) {
            check_decode(schema, &[4, 0, zigzag], Ok(&format!("{{'{name}': ''}}")));
        }
        for invalid in [
            &[][..],
            &[1],
            &[2, 2],
            &[4, 0],
            &[4, 0, 6],
            &[0xfe, 0xff, 0xff, 0x7f, 0, 0, 0],
        ] {
            check_decode(schema, invalid, Err("message indexes"));
        }
    }
    assert_eq!(
        implied.record_name(&envelope(&[4, 0, 2])).unwrap().unwrap(),
        "Ev.Deleted"
    );
    assert_eq!(implied.encode("{}", Some("Ev.Deleted")).unwrap().indexes, [0, 1]);
    assert_eq!(declared.encode("{}", Some("Ev.Deleted")).unwrap().indexes, [0, 2]);
}

#[test]
fn referenced_types_are_decoded() {
    let references = [ResolvedReference {
        name: "a",
        text: "package p; import 'b'; message A { optional int32 n = 1; }",
    }];
    let parse = |text| Schema::parse(SchemaType::Protobuf, text, &references, Strictness::Strict).unwrap();
    check_decode(
        &parse("package p.q; message M { optional A a = 1; }"),
        &[0, 10, 2, 8, 1],
        Ok("{'a': {'n': 1}}"),
    );
    check_decode(&parse("import public 'a';"), &[0, 8, 1], Ok("{'n': 1}"));
}

#[test]
fn json_and_payloads_convert_in_both_directions() {
    let cases: &[(&str, &str, &[u8])] = &[
        ("int32", "0", b""),
        ("optional int32", "0", b"\x08\0"),
        ("int32", "-1", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (
            "uint64",
            "'18446744073709551615'",
            b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ),
        ("sint32", "-2147483648", b"\x08\xff\xff\xff\xff\x0f"),
        ("sfixed32", "-2", b"\x0d\xfe\xff\xff\xff"),
        ("float", "-0.0", b"\x0d\0\0\0\x80"),
        ("double", "'-Infinity'", b"\x09\0\0\0\0\0\0\xf0\xff"),
        ("bytes", "'AA=='", b"\x0a\x01\0"),
        ("repeated int32", "[1, 0]", b"\x0a\x02\x01\0"),
        ("repeated string", "['', 'a']", b"\x0a\0\x0a\x01a"),
        ("map<bool, M>", "{'true': {'f': {}}}", b"\x0a\x04\x08\x01\x12\0"),
        (
            "google.protobuf.Timestamp",
            "'1970-01-01T00:00:01Z'",
            b"\x0a\x02\x08\x01",
        ),
        ("google.protobuf.Value", "null", b"\x0a\x02\x08\0"),
        (
            "confluent.type.Decimal",
            "'12.34'",
            b"\x0a\x08\x0a\x02\x04\xd2\x10\x04\x18\x02",
        ),
    ];
    for (field_type, value, bytes) in cases {
        check_round_trip(
            &proto3(&format!("message M {{ {field_type} f = 1; }}")),
            &format!("{{'f': {value}}}"),
            bytes,
        );
    }
    let proto2 = "package p; extend M { optional bool x = 5; }
        message M { repeated int32 a = 1; optional group G = 2 { required bool b = 1; } optional int32 c = 3 [default = 7]; }";
    check_round_trip(
        &parse(proto2).unwrap(),
        "{'a': [1, 2], 'g': {'b': true}, '[p.x]': false}",
        &[8, 1, 8, 2, 0x13, 8, 1, 0x14, 0x28, 0],
    );
}

#[test]
fn the_json_mapping_is_accepted() {
    let free_form = "{'fields': {}, 'x': [null, 1.5, 'a', false, []]}";
    for (field_type, input, expected) in [
        ("int64", "'9007199254740993'", Ok("'9007199254740993'")),
        ("int32", "1.0e2", Ok("100")),
        ("int32", "null", Ok("0")),
        ("bytes", "'-_8'", Ok("'+/8='")),
        ("type.Month", "5", Ok("'MAY'")),
        (
            "protobuf.Timestamp",
            "'1970-01-01T00:59:59.5+01:00'",
            Ok("'1969-12-31T23:59:59.500Z'"),
        ),
        (
            "protobuf.Timestamp",
            "'9999-12-31T23:59:59Z'",
            Ok("'9999-12-31T23:59:59Z'"),
        ),
        (
            "protobuf.Timestamp",
            "{'seconds': 9e18}",
            Ok("{'seconds': '9000000000000000000', 'nanos': 0}"),
        ),
        ("protobuf.Duration", "'-1.5s'", Ok("'-1.500s'")),
        ("protobuf.FieldMask", "'aB,c.d'", Ok("'aB,c.d'")),
        ("protobuf.BoolValue", "true", Ok("true")),
        ("protobuf.Int32Value", "{'value': 0}", Ok("0")),
        (
            "protobuf.Any",
            "{'typeUrl': 't/x', 'value': 'CAE='}",
            Ok("{'typeUrl': 't/x', 'value': 'CAE='}"),
        ),
        ("M", "{'aB': {}, 'aB': null}", Err("occurs twice")),
        ("protobuf.Struct", free_form, Ok(free_form)),
        (
            "protobuf.Any",
            "{'@type': 't/google.type.Date', 'year': 1}",
            Ok("{'@type': 't/google.type.Date', 'year': 1, 'month': 0, 'day': 0}"),
        ),
        ("int32", "1.5", Err("google.M.a_b: expected int32, but found 1.5")),
        ("uint32", "-1", Err("expected uint32")),
        ("float", "1e39", Err("expected float")),
        ("type.Month", "'SOON'", Err("expected a constant")),
        ("M", "{'x': 1}", Err("google.M has no field 'x'")),
        ("M", "{'aB': {}, 'a_b': {}}", Err("is set twice")),
        (
            "type.DateTime",
            "{'utcOffset': '1s', 'timeZone': {}}",
            Err("cannot have both"),
        ),
    ] {
        let schema = proto3(&format!("package google; message M {{ {field_type} a_b = 1; }}"));
        let expected = expected.map(|value| format!("{{'aB': {value}}}"));
        check_encode(
            &schema,
            &format!("{{'aB': {input}}}"),
            expected.as_deref().map_err(|part| *part),
        );
    }
}

#[test]
fn validation_names_the_field() {
    let schema = parse("message M { required bool a = 1; optional string s = 2; repeated fixed32 r = 3; }").unwrap();
    let cases: &[(&[u8], _)] = &[
        (&[0, 8, 1, 0x48, 1, 0x53, 8, 1, 0x54, 0x1a, 4, 0, 0, 0, 0], Ok("")),
        (&[0], Err("the required field M.a is missing")),
        (&[0, 10, 0], Err("field M.a: the wire type is 2")),
        (&[0, 0x12, 1, 0xff], Err("field M.s: the string is not valid UTF-8")),
        (&[0, 0x1a, 3, 0, 0, 0], Err("field M.r: the payload is truncated")),
        (&[0, 8, 1, 0], Err("a field tag is malformed")),
        (&[0, 8, 1, 0x53], Err("a field tag is malformed")),
    ];
    for (body, expected) in cases {
        check(schema.validate(&envelope(body)).map(|()| String::new()), *expected);
    }
    check_encode(&schema, "{}", Err("the required field M.a is missing"));
}

#[test]
fn corrupt_and_oversized_payloads_are_rejected() {
    let schema = proto3("message M { M next = 1; }");
    check_decode(&schema, &[0, 0x0a, 0xff, 0xff, 0xff, 0x7f], Err("truncated"));
    let wrap = |inner: Vec<u8>, _| {
        let mut outer = vec![0x0a];
        encode_varint(inner.len() as u64, &mut outer);
        [outer, inner].concat()
    };
    let nest = |levels| (0..levels).fold(Vec::new(), wrap);
    check_round_trip(&schema, &("{'next': ".repeat(99) + "{" + &"}".repeat(100)), &nest(99));
    for bytes in [nest(100), nest(1000), vec![0x53; 100_000]] {
        check_decode(&schema, &[vec![0], bytes].concat(), Err("nested more than 100 levels"));
    }
    // The default values of 5,000 empty messages do not fit in the output.
    let wide = proto3(&format!(
        "message M {{ repeated M all = 2; bool {} = 3; }}",
        "f".repeat(1000)
    ));
    check_decode(&wide, &[vec![0], [0x12, 0].repeat(5000)].concat(), Err("exceeds 4 MiB"));
    check_decode(
        &proto3("message M { bool a = 1; bool b = 1; }"),
        &[0],
        Err("the schema is invalid"),
    );
    let false_entry = proto3("message M { repeated E e = 1; message E { option map_entry = true; } }");
    check_decode(&false_entry, &[0, 10, 0], Ok("{'e': [{}]}"));
}

#[test]
fn a_schema_may_redefine_built_in_types() {
    let fields = "message M { Value v = 1; Timestamp t = 2; repeated bool packed = 3; }";
    let types = "message Value { Value next = 1; } message Timestamp { string nanos = 1; }";
    let schema = proto3(&format!("package google.protobuf; {fields} {types}"));
    check_decode(
        &schema,
        &[0, 0x0a, 0, 0x12, 0],
        Ok("{'v': null, 't': {'nanos': ''}, 'packed': []}"),
    );
    let options = proto3(&format!(
        "package google.protobuf; {fields} message FieldOptions {{ M m = 2; }}"
    ));
    check_decode(&options, &[0], Err("the schema is invalid"));
}

#[test]
fn invalid_and_oversized_schemas_are_rejected() {
    let level = "message M { /* } */ option o = '\\'}'; // }\n";
    for (text, expected) in [
        ("/*\n*/ message {", "line 2: expected"),
        ("import 'x'; message M { optional X x = 1; }", "'X' is not defined"),
        ("message M { optional bool a = 1.5; }", "expected a 32-bit integer"),
        ("message M { reserved 1 [a = 1]; }", "expected ';'"),
        ("option a = 'b", "is not closed"),
        (&format!("package {}a;", "a . ".repeat(600)), "a name exceeds"),
        (&";".repeat(400_001), "exceed 400000 tokens"),
        (&level.repeat(5000), "nested more than 32 levels"),
        (&"message M { # }\n".repeat(5000), "nested more than 32 levels"),
        (
            &format!("option o = {}", "{ a: [".repeat(5000)),
            "nested more than 32 levels",
        ),
        (
            &format!("option (o){} = 1;", ".a".repeat(33)),
            "nested more than 32 levels",
        ),
        // Block comments do not nest, so each brace closes its message, and the text after it is invalid.
        (&"message M { /* /* */ } */ ".repeat(5000), "line 1: "),
    ] {
        check(parse(text).map(|_| String::new()), Err(expected));
    }
    for level in [level, "optional group G = 1 {"] {
        let deepest = parse(&format!("message M {{ {} {}", level.repeat(31), "}".repeat(32))).unwrap();
        check_decode(&parse(&deepest.normalized_text().unwrap()).unwrap(), &[0], Ok("{}"));
        check_decode(&parse(&serialize(&deepest)).unwrap(), &[0], Ok("{}"));
    }
}

#[test]
fn normalization_keeps_the_meaning() {
    for (text, expected) in [
        (
            "\u{feff}option a = '\\377\\303\\251\\0' /* é */ '1';\r\n",
            "option a = '\\377é\\0001';",
        ),
        (
            "option a = { b: -0.0 b: 1e300, b: 010; b: -inf };",
            "option a = { b: [ -0, 1e300, 8, -inf ] };",
        ),
        (
            "message M { optional bytes b = 0x10 [default = '010']; }",
            "message M { optional bytes b = 16 [default = 010]; }",
        ),
        (
            "message R { optional R r = 1; } extend R { optional R x = 5; } option (x).r.b = 1; option (x).r.a = 2;",
            "option (x) = { r: { a: 2, b: 1 } }; message R { optional .R r = 1; } extend .R { optional .R x = 5; }",
        ),
    ] {
        let normalized = parse(text).unwrap().normalized_text();
        check(
            normalized.map(|text| Vec::from_iter(text.split_whitespace()).join(" ")),
            Ok(expected),
        );
    }
    let shared_entry =
        "message M { repeated E a = 1; E b = 2; message E { option map_entry = true; bool k = 1; bool v = 2; } }";
    assert!(
        proto3(shared_entry)
            .normalized_text()
            .unwrap()
            .contains("repeated .M.E a")
    );
}

#[test]
fn descriptors_keep_the_declarations_and_built_in_options() {
    let references = [ResolvedReference {
        name: "price.proto",
        text: "package shop; message Price {}",
    }];
    let item =
        "syntax='proto3'; package shop; import 'price.proto'; message Item{Price price=1; map<string,string> tags=2;}";
    let recorded = "CgdkZWZhdWx0EgRzaG9wGgtwcmljZS5wcm90byJaCgRJdGVtEhIKBXByaWNlGAEoCzIFUHJpY2USFQoEdGFncxgCIAMyCXRhZ3NF\
                    bnRyeRonCgl0YWdzRW50cnkSCQoDa2V5GAEoCRILCgV2YWx1ZRgCKAk6AjgBYgZwcm90bzM=";
    assert_eq!(
        serialize(&Schema::parse(SchemaType::Protobuf, item, &references, Strictness::Strict).unwrap()),
        recorded
    );
    let schema = proto3(
        "import public 'a'; import weak 'b'; import 'c'; option optimize_for = SPEED;
         message M {
             reserved 7, 9 to max; reserved 'r'; option (confluent.message_meta).doc = 'd';
             optional E e = 1 [json_name = 'E', (confluent.field_meta).tags = 'PII', deprecated = false];
             map<int32, M> by_id = 2 [(confluent.field_meta) = { params: [{key: 'z', value: ''}, {key: 'a', value: '1'}] }];
             oneof o { bool b = 3; }
         }
         enum E { reserved -3 to -1, 5 to max; Z = 0 [deprecated = true]; }
         service S { rpc R (stream M) returns (M) { option idempotency_level = IDEMPOTENT; } }",
    );
    assert_eq!(
        parse(&serialize(&schema)).unwrap().normalized_text(),
        schema.normalized_text()
    );
}

#[test]
fn an_incompatibility_names_the_field_and_the_rule() {
    let writer = proto3("package p; message M { int32 a = 1; oneof o { bool b = 2; } message N {} }");
    let reader = proto3("package p; message M { string a = 1; oneof o { bool c = 3; } }");
    let found = reader.check_reads(&writer, &mut Budget::default()).unwrap();
    let expected = [
        "FIELD_SCALAR_KIND_CHANGED at p.M.a: field 1 has the type string in the reader, but int32 in the writer",
        "ONEOF_FIELD_REMOVED at p.M.b: field 2 is missing from the reader's oneof o",
        "MESSAGE_REMOVED at p.M.N: the reader does not have this message",
    ];
    assert_eq!(Vec::from_iter(found.iter().map(ToString::to_string)), expected);
    assert!(reader.check_reads(&writer, &mut Budget::new(1)).is_err());
}

#[track_caller]
fn check_round_trip(schema: &Schema, json: &str, bytes: &[u8]) {
    assert_eq!(
        schema.encode(&json.replace('\'', "\""), None).unwrap().bytes,
        bytes,
        "{json}"
    );
    check_decode(schema, &[&[0], bytes].concat(), Ok(json));
}

/// Encodes JSON, and checks how the payload is decoded.
#[track_caller]
fn check_encode(schema: &Schema, json: &str, expected: Result<&str, &str>) {
    match schema.encode(&json.replace('\'', "\""), None) {
        Ok(payload) => check_decode(schema, &payload.with_prefix(1)[5..], expected),
        Err(error) => check(Err(error), expected),
    }
}

#[track_caller]
fn check_decode(schema: &Schema, body: &[u8], expected: Result<&str, &str>) {
    check(
        schema
            .decode(&envelope(body), JSON_BYTES_MAX)
            .map(|json| String::from_utf8(json).unwrap()),
        expected,
    );
}

/// Checks a text, or a part of the error.
#[track_caller]
fn check(actual: Result<String, impl ToString>, expected: Result<&str, &str>) {
    match (actual.map_err(|error| error.to_string()), expected) {
        (Ok(text), Ok(expected)) => assert_eq!(text.replace('"', "'"), expected),
        (Err(reason), Err(expected)) if reason.contains(expected) => {}
        (actual, _) => panic!("expected {expected:?}, found {actual:?}"),
    }
}

fn envelope(body: &[u8]) -> Envelope<'_> {
    Envelope {
        id: SchemaId::Number(1),
        header_rest: None,
        body,
    }
}

fn serialize(schema: &Schema) -> String {
    schema.formatted_text("serialized").unwrap().unwrap()
}

fn proto3(declarations: &str) -> Schema {
    parse(&format!("syntax = 'proto3'; {declarations}")).unwrap()
}

fn parse(text: &str) -> Result<Schema, klamm_schema::SchemaError> {
    Schema::parse(SchemaType::Protobuf, text, &[], Strictness::Strict)
}
