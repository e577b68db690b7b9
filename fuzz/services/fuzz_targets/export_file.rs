//! Parses arbitrary bytes as a file of `klamm export`, and checks that a rewritten file is valid and stable.

#![no_main]

use klamm_tools::fuzzing::rewrite_export_file;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Some(written) = rewrite_export_file(data) {
        assert_eq!(rewrite_export_file(&written).unwrap(), written);
    }
});
