//! Parses arbitrary bytes as the manifest of a remote segment, and checks that a rewritten manifest is valid and stable.

#![no_main]

use klamm_remote::fuzzing::rewrite_manifest;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Some((_, written)) = rewrite_manifest(data) {
        assert_eq!(rewrite_manifest(&written).unwrap().1, written);
    }
});
