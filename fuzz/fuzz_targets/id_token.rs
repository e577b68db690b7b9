//! Validates arbitrary text as the ID token of a console login, or as its claims.
//!
//! Checks that nothing panics, and that a login succeeds only with the required claims and an ordinary user name.

#![no_main]

use std::sync::LazyLock;

use klamm_oauth::KeySet;
use klamm_oauth::fuzzing::log_in;
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

static KEYS: LazyLock<KeySet> = LazyLock::new(|| KeySet::parse(include_bytes!("../seeds/jwks/keys")).unwrap());

fuzz_target!(|input: &str| {
    let Some(user) = log_in(input, &KEYS) else { return };
    let claims: Value = serde_json::from_str(input).unwrap();
    assert!(claims["iss"] == "issuer" && claims["nonce"] == "nonce" && claims["email"] == user);
    assert!(!["", "*", "ANONYMOUS"].contains(&user.trim()) && !user.contains(char::is_control));
});
