//! An entry point for fuzzing the validation of ID tokens.

use super::{check_binding, expected_issuer, has_any_value, user_name, verify_public_key_signature};
use crate::key_set::KeySet;
use crate::signed::{Claims, SignedRules};

/// Reads `input` as a token, and also as the claims of a token with a valid signature, which a fuzzer cannot forge. Returns the
/// user if a login at the time 1000 would succeed. The issuer, client, nonce and required group have the names of their roles.
pub fn log_in(input: &str, keys: &KeySet) -> Option<String> {
    let signed = verify_public_key_signature(input, keys).ok();
    let claims: Claims = signed.or_else(|| serde_json::from_str(input).ok())?;
    let rules = SignedRules::for_id_tokens(expected_issuer("issuer", &claims), "client", 30);
    rules.check_times(&claims, 1000).ok()?;
    rules.check_issuer_and_audience(&claims).ok()?;
    check_binding(&claims, "client", "nonce").ok()?;
    has_any_value(claims.get("groups")?, &["group".to_owned()]).then_some(())?;
    user_name(&claims, "email").ok()
}
