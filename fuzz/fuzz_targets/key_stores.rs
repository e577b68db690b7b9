//! Parses arbitrary bytes as a JKS, JCEKS, PKCS12 or PEM key store, and as a certificate. The parsers must not panic, hang
//! or use unbounded memory.
//!
//! The files in `crates/wire/tls/tests/golden/stores` are a suitable seed corpus, because most of them have the
//! password that this target uses.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    klamm_tls::fuzzing::load_store(data, "secret");
});
