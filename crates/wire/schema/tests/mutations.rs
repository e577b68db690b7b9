//! Checks the properties for mutations of the recorded schemas and of the fuzz seeds. `PROPTEST_CASES` sets their number.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_schema::SchemaType;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use crate::properties::check_input;
use crate::recordings::load;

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

#[test]
fn an_avro_default_may_exceed_the_precision_of_its_decimal() {
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":1}"#;
    let record = |name: &str, field_type: &str| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"d","type":{field_type},"default":"zz"}}]}}"#)
    };
    for lines in [
        [&record("R", decimal), "", "{}"],
        [&record("R", &format!(r#"[{decimal},"int"]"#)), "", "{}"],
        [r#"{"type":"array","items":"other"}"#, &record("other", decimal), "[{}]"],
    ] {
        assert!(check_input(SchemaType::Avro, lines.join("\n").as_bytes()));
    }
}

fn check(schema_type: SchemaType) {
    let name = schema_type.name().to_lowercase();
    let seed = std::fs::read(format!(
        "{}/../../../fuzz/seeds/schema/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap();
    assert!(check_input(schema_type, &seed));
    let mut texts = Vec::new();
    for (recording, key) in [("stored", "request"), ("verdicts", "new")] {
        let cases = load(recording, key, schema_type);
        texts.extend(
            cases
                .iter()
                .filter_map(|case| Some(case[key]["schema"].as_str()?.replace('\n', "\r").into_bytes())),
        );
    }
    let edits = || vec(any::<(u8, Index, Index)>(), 0..4);
    let recorded = (select(texts.clone()), select(texts), edits(), vec(0..24_u8, 0..12)).prop_map(
        |(text, donor, edits, payload)| {
            let mutated = match STANDARD.decode(&text) {
                Ok(descriptor) => STANDARD.encode(mutate(&descriptor, &descriptor, &edits)).into_bytes(),
                Err(_) => mutate(&text, &donor, &edits),
            };
            [mutated, text, b"{}".to_vec(), payload].join(&b'\n')
        },
    );
    let inputs = prop_oneof![4 => recorded, 1 => edits().prop_map(move |edits| mutate(&seed, &seed, &edits))];
    let config = ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    };
    proptest!(config, |(input in inputs.prop_map(Input))| {
        check_input(schema_type, &input.0);
    });
}

/// An input that a failure prints as text.
struct Input(Vec<u8>);

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

/// Edits bytes, words and statements. Most edits keep the syntax valid, so that they reach the code after the parser.
fn mutate(original: &[u8], donor: &[u8], edits: &[(u8, Index, Index)]) -> Vec<u8> {
    let mut text = original.to_vec();
    for (kind, target, source) in edits {
        let is_separator = |byte: &u8| match kind % 4 {
            0 => true,
            1 => b",;{".contains(byte),
            _ => !byte.is_ascii_alphanumeric(),
        };
        let mut pieces: Vec<_> = text.split_inclusive(is_separator).map(<[u8]>::to_vec).collect();
        if pieces.is_empty() {
            break;
        }
        let piece = target.get_mut(&mut pieces);
        let mut similar: Vec<_> = donor
            .split_inclusive(is_separator)
            .chain(text.split_inclusive(is_separator))
            .collect();
        similar.retain(|other| other.last() == piece.last() && (other.len() == 1) == (piece.len() == 1));
        match kind % 12 {
            0 | 1 => piece.clear(),
            4 | 8 => *piece = vec![source.index(256) as u8],
            5 => piece.extend(*source.get(&similar)),
            _ => *piece = source.get(&similar).to_vec(),
        }
        text = pieces.concat();
    }
    text
}
