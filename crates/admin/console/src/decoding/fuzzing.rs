//! An entry point for fuzzing the Avro decoder.

use super::avro::AvroSchema;
use super::schema::ReferencedSources;

/// Compiles the first line of `input` as a schema, and decodes the remaining bytes with it. Returns `None` if either is invalid.
pub fn decode_avro(input: &[u8]) -> Option<Vec<u8>> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    let source = std::str::from_utf8(&input[..end]).ok()?;
    let schema = AvroSchema::compile(source, &ReferencedSources::new()).ok()?;
    schema.decode(&input[end + 1..]).ok()
}
