//! Decodes arbitrary bytes as an Avro schema and a value, and checks that nothing panics.

#![no_main]

use klamm_console::fuzzing::decode_avro;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    std::hint::black_box(decode_avro(data));
});
