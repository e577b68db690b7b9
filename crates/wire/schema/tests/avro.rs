//! Tests of Avro payloads, limits and the rules that the recordings do not cover. Single quotes stand for double quotes.

use std::fmt::{Debug, Display};

use klamm_schema::limits::{JSON_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use klamm_schema::{Budget, Envelope, PayloadError, ResolvedReference, Schema, SchemaError, SchemaType, Strictness};

const DECIMAL: &str = "{'type':'bytes','logicalType':'decimal','precision':12,'scale':2}";
const BIG_DECIMAL: &str = "{'type':'bytes','logicalType':'big-decimal'}";
const DURATION: &str = "{'type':'fixed','name':'D','size':12,'logicalType':'duration'}";
const SIDE: &str = "{'type':'enum','name':'Side','symbols':['L','R']}";

#[test]
fn a_top_level_decimal_may_lack_its_length() {
    let small = DECIMAL.replace("12", "4");
    for (bytes, expected) in [
        (&[4, 0x03, 0x09][..], "'7.77'"),
        (&[0x03, 0x09], "'7.77'"),
        (&[0], "'0.00'"),
        (&[0xff], "'-0.01'"),
    ] {
        assert_eq!(decode(&strict(&small), bytes).unwrap(), expected);
    }
    // These bytes are 5.99 without a length, and 0.87 with one.
    check_error(strict(DECIMAL).decode(&envelope(&[2, 0x57]), 100), "either its length");
    assert_eq!(strict(DECIMAL).validate(&envelope(&[2, 0x57])), Ok(()));
    assert_eq!(encode(DECIMAL, "5.99").unwrap(), [0, 2, 0x57]);
}

#[test]
fn a_value_with_two_readings_is_rejected() {
    let text = record("R", &["'bytes'", "['null','string']"]);
    check_error(encode(&text, "{'f0':'test','f1':{'string':'x'}}"), "at f1");
    check_error(encode("['int','long']", "1"), r#"write {"int": …} or {"long": …}"#);
    check_error(encode("['string','bytes']", "'abcd'"), "two branches");
    assert_eq!(encode("['string','bytes']", "'a'").unwrap(), b"\0\x02a");
    check_error(encode(&record("R", &["'int'"]), "{'f0':1,'f0':2}"), "occurs twice");
}

#[test]
fn times_and_uuids_have_a_text_form() {
    let with = |kind: &str, name: &str| format!("{{'type':'{kind}','logicalType':'{name}'}}");
    let timestamp = with("long", "timestamp-millis");
    assert_eq!(
        encode(&timestamp, "'9999-12-31T00:00:00-05:00'"),
        encode(&timestamp, "'9999-12-31T05:00:00Z'")
    );
    check_error(
        encode(&with("long", "local-timestamp-millis"), "'9999-12-31T00:00:00-05:00'"),
        "expected a timestamp",
    );
    let time = with("int", "time-millis");
    let bytes = encode(&time, "'14:30:00.5'").unwrap();
    assert_eq!(bytes, encode(&time, "52200500").unwrap());
    assert_eq!(
        strict(&time).decode_with_dates(&envelope(&bytes), 100).unwrap(),
        br#""14:30:00.5""#
    );
    check_error(encode(&time, "'14:30:00+01:00'"), "expected a time of day");
    let uuid = "{'type':'fixed','name':'U','size':16,'logicalType':'uuid'}";
    let text = "'07070707-0707-0707-0707-070707070707'";
    assert_eq!(encode(uuid, text).unwrap(), [7; 16]);
    assert_eq!(decode(&strict(uuid), &[7; 16]).unwrap(), text);
}

#[test]
fn a_tree_may_be_deeper_than_a_schema() {
    let tree = record("Tree", &["{'type':'array','items':'Tree'}"]);
    for levels in [35, 128] {
        let json = "{'f0': [".repeat(levels) + &"]}".repeat(levels);
        assert_eq!(decode(&strict(&tree), &encode(&tree, &json).unwrap()).unwrap(), json);
    }
}

#[test]
fn referenced_types_are_found_by_their_own_names() {
    let first = record("a.First", &[SIDE]);
    let second = record("a.Second", &[SIDE, "'First'"]);
    let schema = parse("['null','a.Second']", &[&first, &second], Strictness::Strict).unwrap();
    assert_eq!(decode(&schema, &[2, 0, 2]).unwrap(), "{'f0': 'L', 'f1': {'f0': 'R'}}");
    assert_eq!(schema.stored_text().unwrap(), r#"["null","a.Second"]"#);
    let resolved = strict(&schema.formatted_text("resolved").unwrap().unwrap());
    assert_eq!(decode(&resolved, &[2, 0, 2]), decode(&schema, &[2, 0, 2]));
    check_error(
        parse("'a.Third'", &[&first], Strictness::Lenient),
        "the type a.Third is not defined",
    );
}

#[test]
fn stored_schemas_need_not_pass_the_checks_for_registration() {
    for text in [
        "{'type':{'type':'int'}}",
        "'int' x",
        &record("a-b", &["'int','default':null,'order':1"]),
    ] {
        assert!(parse(text, &[], Strictness::Strict).is_err(), "{text}");
        assert!(
            decode(&parse(text, &[], Strictness::Lenient).unwrap(), &[2]).is_ok(),
            "{text}"
        );
    }
}

#[test]
fn normalization_converts_defaults_and_puts_valid_logical_types_first() {
    for (field, expected) in [
        (
            "{'type':'int','a':1.50,'logicalType':'date'}",
            "{'type':'int','logicalType':'date','a':1.5}",
        ),
        (
            "{'type':'long','logicalType':'date','a':-0}",
            "{'type':'long','a':0,'logicalType':'date'}",
        ),
        (
            "['null','float'],'default':16777217",
            "['null','float'],'default':1.6777216E7",
        ),
        (
            "'double','default':'NaN','order':'IGNORE'",
            "'double','default':'NaN','order':'ignore'",
        ),
        ("{'type':'int','doc':'dropped'} // comment\r\n", "'int'"),
    ] {
        let schema = strict(&format!("\u{feff}{}", record("R", &[field])));
        assert_eq!(schema.normalized_text().unwrap(), quote(&record("R", &[expected])));
    }
}

#[test]
fn incompatibilities_name_the_field_and_the_rule() {
    let writer = record("a.R", &["'long'", SIDE, "['null','int']"]);
    let reader = record("a.R", &["'int'", &SIDE.replace(",'R'", ""), "['long']", "'int'"]);
    let expected = [
        "TYPE_MISMATCH at a.R.f0: the reader's int cannot read the writer's long",
        "READER_FIELD_MISSING_DEFAULT_VALUE at a.R.f3: the reader's field has no default, and the writer lacks the field",
        "MISSING_ENUM_SYMBOLS at a.R.f1: the reader's enum a.Side has no default, and lacks R",
        "MISSING_UNION_BRANCH at a.R.f2: the reader's union has no branch for the writer's null",
    ];
    let found = strict(&reader)
        .check_reads(&strict(&writer), &mut Budget::default())
        .unwrap();
    assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
}

#[test]
fn a_long_chain_of_doubling_records_needs_neither_a_deep_stack_nor_exponential_time() {
    let chain = |leaf: &str| {
        let link = |level: usize| record(&format!("R{level}"), &[format!("'R{}'", level - 1).as_str(); 2]);
        let links: Vec<String> = (1..=2000).map(link).collect();
        format!("[{},{}]", record("R0", &[leaf]), links.join(","))
    };
    let nulls = parse("'R2000'", &[&chain("'null'")], Strictness::Strict).unwrap();
    let numbers = parse("'R2000'", &[&chain("'int'")], Strictness::Strict).unwrap();
    assert_eq!(
        nulls.check_reads(&numbers, &mut Budget::default()).unwrap()[0].path,
        "R0.f0"
    );
    assert_eq!(
        nulls.check_reads(&nulls, &mut Budget::new(1000)),
        Err(SchemaError::TooComplex)
    );
    check_error(nulls.formatted_text("resolved"), "nested more than 64");
    check_error(decode(&strict(&chain("'null'")), &[100]), "too many values");
}

#[test]
fn schemas_above_the_limits_are_rejected() {
    let nested = |levels| {
        (0..levels).fold("'int'".to_owned(), |inner, level| {
            format!("['null',{}]", record(&format!("R{level}"), &[&inner]))
        })
    };
    assert_eq!(strict(&nested(64)).normalized_text().unwrap(), quote(&nested(64)));
    for (text, expected) in [
        (nested(65), "nested more than 64"),
        ("[".repeat(250) + &"]".repeat(250), "contains another union"),
        ("[".repeat(10_000) + &"]".repeat(10_000), "nested more than"),
        (record(&"n".repeat(2000), &[]), "a name exceeds"),
    ] {
        check_error(parse(&text, &[], Strictness::Lenient), expected);
    }
    check_error(
        parse("'int'", &["'int'"; REFERENCES_MAX + 1], Strictness::Strict),
        "references",
    );
    let huge = " ".repeat(SCHEMA_BYTES_MAX + 1);
    check_error(
        Schema::parse(SchemaType::Avro, &huge, &[], Strictness::Strict),
        "exceed 8 MiB",
    );
}

#[test]
fn payloads_and_json_convert_in_both_directions() {
    let wide = "{'type':'fixed','name':'Wide','size':28,'logicalType':'decimal','precision':65,'scale':30}";
    let list = record("List", &["['null','List']"]);
    let deepest = format!("{}null{}", "{'f0': ".repeat(256), "}".repeat(256));
    let cases: &[(&str, &[u8], &str)] = &[
        ("'bytes'", b"plain", "'cGxhaW4='"),
        ("'float'", &0.1_f32.to_le_bytes(), "0.1"),
        ("'double'", &f64::NEG_INFINITY.to_le_bytes(), "'-Infinity'"),
        (
            "'long'",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
            "-9223372036854775808",
        ),
        ("{'type':'long','logicalType':'unknown'}", &[3], "-2"),
        ("['null','int','string']", b"\x04\x02a", "'a'"),
        ("['null','int','long']", &[4, 2], "{'long': 1}"),
        (
            "['int',{'type':'map','values':'int'}]",
            b"\x02\x02\x06int\x02\0",
            "{'int': 1}",
        ),
        (DECIMAL, &[0xff], "'-0.01'"),
        (wide, &[0xff; 28], "'-0.000000000000000000000000000001'"),
        (BIG_DECIMAL, &[2, 15, 2], "'1.5'"),
        (BIG_DECIMAL, &[2, 15, 3], "'15E+2'"),
        (
            DURATION,
            &[1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0],
            "{'months': 1, 'days': 2, 'milliseconds': 3}",
        ),
        (&list, &[vec![2; 255], vec![0]].concat(), &deepest),
    ];
    for (text, bytes, json) in cases {
        assert_eq!(decode(&strict(text), bytes).unwrap(), *json);
        assert_eq!(encode(text, json).unwrap(), *bytes, "{json}");
    }
}

#[test]
fn every_union_of_two_types_keeps_its_branch() {
    let values: &[(&str, &[u8])] = &[
        ("'null'", &[]),
        ("'boolean'", &[1]),
        ("'int'", &[2]),
        ("'long'", &[2]),
        ("'float'", &1_f32.to_le_bytes()),
        ("'double'", &f64::NAN.to_le_bytes()),
        ("'string'", b"\x06NaN"),
        ("{'type':'fixed','name':'F','size':12}", &[7; 12]),
        ("{'type':'array','items':'int'}", &[0]),
        ("{'type':'map','values':'int'}", b"\x02\x04f0\x02\0"),
        (&record("R", &["'int'"]), &[2]),
        (SIDE, &[2]),
        (DECIMAL, &[2, 100]),
        (DURATION, &[7; 12]),
    ];
    for (first, first_bytes) in values {
        for (second, second_bytes) in values.iter().filter(|(second, _)| second != first) {
            let text = format!("[{first},{second}]");
            for bytes in [[&[0], *first_bytes].concat(), [&[2], *second_bytes].concat()] {
                let json = decode(&strict(&text), &bytes).unwrap();
                assert_eq!(encode(&text, &json).unwrap(), bytes, "{text} {json}");
            }
        }
    }
}

#[test]
fn defaults_and_other_spellings_of_numbers_are_accepted() {
    let text = record("R", &["'bytes','default':'abcd'", "['null','int']", DECIMAL]);
    for json in [
        "{'f0':'YWJjZA==','f1':1,'f2':'0.500'}",
        "{'f1':1.0,'f2':'0.5'}",
        "{'f2':0.5,'f1':1}\r\n",
    ] {
        assert_eq!(encode(&text, json).unwrap(), b"\x08abcd\x02\x02\x022", "{json}");
    }
    for (json, expected) in [
        ("{'f1':null,'f2':'0.505'}", "precision 12 and scale 2 at f2"),
        ("{'f1':null,'f2':'12345678901'}", "precision 12 and scale 2 at f2"),
        ("{'f1':null,'f2':'0,50'}", "precision 12 and scale 2 at f2"),
        ("{'f1':2147483648}", "expected a value of type int at f1"),
        ("{'f1':1}", "missing field without a default at f2"),
        ("{'other':1}", "unknown field at other"),
        ("{} {}", "text after"),
    ] {
        check_error(encode(&text, json), expected);
    }
    check_error(encode(&record("R", &["'R','default':{}"]), "{}"), "nested more than");
}

#[test]
fn the_text_of_a_decimal_counts_as_bytes_only_on_request() {
    for amount in ["'$1.50'", "'1.50 '", "'+5'", "'N/A'", "'null'", "'-'"] {
        check_error(encode(DECIMAL, amount), "expected a decimal number");
    }
    let text = record("R", &["['null','int']", DECIMAL]);
    check_error(encode(&text, "{'f0':{'int':1},'f1':'1'}"), "at f0");
    assert_eq!(encode("['null','int']", "{'int':1}").unwrap(), [2, 2]);
    let schema = strict(&record("R", &["'bytes'", DECIMAL]));
    let encoded = schema.encode_avro_json(&quote("{'f0':'abcd','f1':'1'}"));
    assert_eq!(encoded.unwrap().bytes, b"\x08abcd\x021");
}

#[test]
fn corrupt_payloads_are_rejected() {
    let huge = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
    let flags = record("R", &["{'type':'array','items':'boolean'}"]);
    let cases: &[(&str, &[u8], &str)] = &[
        ("'int'", &[2, 0], "the value ends after 1 of 2 bytes"),
        ("'int'", &huge, "exceeds 32 bits"),
        ("'string'", &huge, "ends within a value"),
        ("'string'", &[2, 0xff], "not valid UTF-8"),
        ("['null','int']", &[4], "union discriminant 2"),
        ("{'type':'array','items':'null'}", &huge, "too many values"),
        (&flags, &[1, 2, 1, 2, 7, 0], "neither 0 nor 1 at f0.1"),
        (&flags, &[1, 4, 1, 0], "declared size"),
        (&record("R", &["'R'"]), &[], "nested more than 256 levels"),
        (
            &record("R", &["['null','R']"]),
            &[2; 10_000],
            "nested more than 256 levels",
        ),
    ];
    for (text, bytes, expected) in cases {
        check_error(decode(&strict(text), bytes), expected);
    }
    check_error(strict("'string'").decode(&envelope(b"\x06abc"), 4), "exceeds 4 bytes");
}

#[track_caller]
fn check_error(result: Result<impl Debug, impl Display>, expected: &str) {
    let reason = result.unwrap_err().to_string();
    assert!(reason.contains(expected), "{reason}");
}

fn parse(text: &str, referenced: &[&str], strictness: Strictness) -> Result<Schema, SchemaError> {
    let texts: Vec<String> = referenced.iter().copied().map(quote).collect();
    let references: Vec<_> = texts
        .iter()
        .map(|text| ResolvedReference { name: "any.avsc", text })
        .collect();
    Schema::parse(SchemaType::Avro, &quote(text), &references, strictness)
}

fn strict(text: &str) -> Schema {
    parse(text, &[], Strictness::Strict).unwrap()
}

/// Decodes a payload, and checks that validation has the same outcome.
fn decode(schema: &Schema, bytes: &[u8]) -> Result<String, PayloadError> {
    let json = schema.decode(&envelope(bytes), JSON_BYTES_MAX);
    assert_eq!(schema.validate(&envelope(bytes)).is_ok(), json.is_ok());
    Ok(String::from_utf8(json?).unwrap().replace('"', "'"))
}

fn encode(text: &str, json: &str) -> Result<Vec<u8>, PayloadError> {
    Ok(strict(text).encode(&quote(json), None)?.bytes)
}

fn envelope(bytes: &[u8]) -> Envelope<'_> {
    Envelope::parse(Some(&[1; 17]), bytes).unwrap()
}

fn record(name: &str, types: &[&str]) -> String {
    let field = |(index, kind): (usize, &&str)| format!("{{'name':'f{index}','type':{kind}}}");
    let fields: Vec<String> = types.iter().enumerate().map(field).collect();
    format!("{{'type':'record','name':'{name}','fields':[{}]}}", fields.join(","))
}

fn quote(text: &str) -> String {
    text.replace('\'', "\"")
}
