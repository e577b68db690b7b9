//! The error of a request to the registry, or of converting a record with its schema.

use std::fmt;

use hyper::StatusCode;
use serde_json::Value;

/// An error that displays as a lowercase clause. It never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryError {
    kind: ErrorKind,
    error_code: Option<i32>,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The registry failed, did not respond or rejected the credentials, so other requests would fail too.
    Unavailable,
    /// The user lacks a permission.
    Denied,
    /// The registry confirmed that the subject, version or schema does not exist.
    NotFound,
    /// The server rejected the request for another reason, or did not respond like a registry.
    Rejected,
    /// A schema, subject name or payload is invalid.
    InvalidData,
}

impl RegistryError {
    /// Creates an error. A long reason is truncated, because it can quote a response or a schema.
    pub fn new(kind: ErrorKind, reason: impl fmt::Display) -> Self {
        let reason = reason.to_string();
        Self {
            kind,
            error_code: None,
            reason: reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned(),
        }
    }

    /// Converts an unsuccessful response.
    pub fn from_response(status: StatusCode, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let error_code = body["error_code"].as_i64().and_then(|code| code.try_into().ok());
        let kind = match (status.as_u16(), error_code) {
            (403, _) => ErrorKind::Denied,
            // A wrong URL also leads to 404, but without one of these codes.
            (404, Some(40401..=40409)) => ErrorKind::NotFound,
            (401 | 408 | 429, _) => ErrorKind::Unavailable,
            (400..500, _) => ErrorKind::Rejected,
            _ => ErrorKind::Unavailable,
        };
        let message = body["message"].as_str().map(|message| format!(" ({message})"));
        let reason = format!("the registry responded with {status}{}", message.unwrap_or_default());
        Self {
            error_code,
            ..Self::new(kind, reason)
        }
    }

    pub(crate) fn invalid(reason: impl fmt::Display) -> Self {
        Self::new(ErrorKind::InvalidData, reason)
    }

    pub(crate) fn unavailable(reason: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unavailable, reason)
    }

    /// Puts `prefix` before the reason.
    pub fn prefixed(self, prefix: impl fmt::Display) -> Self {
        Self {
            error_code: self.error_code,
            ..Self::new(self.kind, format_args!("{prefix}{}", self.reason))
        }
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the `error_code` of the registry's response, such as 40401.
    pub fn error_code(&self) -> Option<i32> {
        self.error_code
    }

    pub fn is_unavailable(&self) -> bool {
        self.kind == ErrorKind::Unavailable
    }
}

impl fmt::Display for RegistryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for RegistryError {}

const REASON_BYTES_MAX: usize = 2000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registrys_error_code_means_not_found() {
        for (status, body, expected) in [
            (404, r#"{"error_code":40403}"#, ErrorKind::NotFound),
            (404, r#"{"error_code":404}"#, ErrorKind::Rejected),
            (404, "<html>", ErrorKind::Rejected),
            (403, "[]", ErrorKind::Denied),
            (302, "", ErrorKind::Unavailable),
            (429, "", ErrorKind::Unavailable),
        ] {
            let error = RegistryError::from_response(StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert_eq!(error.kind(), expected, "{status} {body}");
        }
    }
}
