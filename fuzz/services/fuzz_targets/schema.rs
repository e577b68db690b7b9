//! Parses, prints and compares arbitrary schemas in all three formats, and converts arbitrary payloads and JSON with them.

#![no_main]

#[path = "../../../crates/wire/schema/tests/properties.rs"]
mod properties;

use klamm_schema::SchemaType;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for schema_type in SchemaType::ALL {
        properties::check_input(schema_type, data);
    }
});
