//! Parses the `Authorization` header: a password (RFC 7617) or a bearer token (RFC 6750).

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// The credentials of a request. They do not implement `Debug`, so that they cannot be logged.
pub(crate) enum Credentials {
    Password { user: String, password: String },
    Token(String),
}

impl Credentials {
    /// Returns `None` if the header is malformed or has another scheme.
    pub(crate) fn parse(header: &[u8]) -> Option<Self> {
        let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
        let value = value.trim();
        if scheme.eq_ignore_ascii_case("Bearer") {
            return Some(Self::Token(value.to_owned()));
        }
        let encoded = scheme
            .eq_ignore_ascii_case("Basic")
            .then_some(value.trim_end_matches('='))?;
        let decoded = String::from_utf8(STANDARD_NO_PAD.decode(encoded).ok()?);
        // Some clients, such as Python's `requests`, encode credentials in ISO 8859-1.
        let text = decoded.unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
        let (user, password) = text.split_once(':')?;
        Some(Self::Password {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }
}
