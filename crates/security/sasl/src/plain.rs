//! PLAIN (RFC 4616): a username and password in one message, handled as in Kafka's `PlainSaslServer`.

use std::collections::BTreeMap;

use klamm_config::Password;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::exchange::ExchangeError;

/// Verifies the password and returns the user. Error messages match Kafka's and are sent to the client.
pub(crate) fn check(token: &[u8], users: &BTreeMap<String, Password>) -> Result<String, ExchangeError> {
    let denied = |message: &str| Err(ExchangeError::Disclosed(message.to_owned()));
    let text = String::from_utf8_lossy(token);
    let parts: Vec<&str> = text.splitn(PARTS_COUNTED_MAX, '\0').collect();
    let [authorization_id, name, password] = parts.as_slice() else {
        return Err(ExchangeError::Disclosed(format!(
            "Invalid SASL/PLAIN response: expected 3 tokens, got {}",
            parts.len()
        )));
    };
    if name.is_empty() {
        return denied("Authentication failed: username not specified");
    }
    if password.is_empty() {
        return denied("Authentication failed: password not specified");
    }
    let is_valid = users
        .get(*name)
        .is_some_and(|expected| passwords_match(expected.value(), password));
    if !is_valid {
        return denied("Authentication failed: Invalid username or password");
    }
    if !authorization_id.is_empty() && authorization_id != name {
        return denied("Authentication failed: Client requested an authorization id that is different from username");
    }
    Ok((*name).to_owned())
}

pub(crate) fn token(name: &str, password: &Password) -> Vec<u8> {
    format!("\0{name}\0{}", password.value()).into_bytes()
}

/// Compares two passwords in a way whose timing reveals neither where they differ nor the length of the expected password.
pub(crate) fn passwords_match(expected: &str, actual: &str) -> bool {
    Sha256::digest(expected).ct_eq(&Sha256::digest(actual)).into()
}

/// The maximum number of parts into which a message is split. Kafka's error message also counts at most four parts.
const PARTS_COUNTED_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_passwords_are_verified_as_in_kafka() {
        let users = BTreeMap::from([("alice".to_owned(), Password::new("wonder"))]);
        let check_token = |token: &str, expected: Result<&str, &str>| {
            let found = check(token.as_bytes(), &users);
            let expected = expected
                .map(str::to_owned)
                .map_err(|e| ExchangeError::Disclosed(e.to_owned()));
            assert_eq!(found, expected, "{token:?}");
        };
        let wrong = Err("Authentication failed: Invalid username or password");
        check_token("\0alice\0wonder", Ok("alice"));
        check_token("alice\0alice\0wonder", Ok("alice"));
        check_token("\0alice\0wonde", wrong);
        check_token("\0alice\0wonderl", wrong);
        check_token("\0bob\0wonder", wrong);
        check_token("\0ALICE\0wonder", wrong);
        check_token("\0\0wonder", Err("Authentication failed: username not specified"));
        check_token("\0alice\0", Err("Authentication failed: password not specified"));
        check_token(
            "bob\0alice\0wonder",
            Err("Authentication failed: Client requested an authorization id that is different from username"),
        );
        check_token("", Err("Invalid SASL/PLAIN response: expected 3 tokens, got 1"));
        check_token("a\0b", Err("Invalid SASL/PLAIN response: expected 3 tokens, got 2"));
        check_token(
            "a\0b\0c\0d\0e",
            Err("Invalid SASL/PLAIN response: expected 3 tokens, got 4"),
        );
    }
}
