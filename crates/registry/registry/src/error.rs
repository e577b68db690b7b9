//! The errors of the REST API, and the problems that replay reports.

use klamm_schema::SchemaError;
use serde::Serialize;

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// One of the constants in [`code`].
    #[serde(rename = "error_code")]
    pub code: i32,
    pub message: String,
}

/// A record that the operator must know about. The state has accounted for it, so replay continues.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordProblem {
    #[error("skipped the unreadable record at offset {offset}: {reason}")]
    Unreadable { offset: i64, reason: String },
    #[error(
        "skipped the unreadable schema at offset {offset}: {reason}. Its ID {id} stays reserved. {ACKNOWLEDGE_REMEDY}"
    )]
    LostSchema { offset: i64, id: i32, reason: String },
    #[error(
        "no new IDs are assigned, because the unreadable record at offset {offset} may contain one: {reason}. {RESERVE_REMEDY}"
    )]
    UnknownId { offset: i64, reason: String },
    #[error(
        "ID {id} of context '{context}' has a second schema at offset {offset}. The ID keeps its first schema; register the second one again"
    )]
    IdConflict { offset: i64, context: String, id: i32 },
    #[error(
        "another registry reused the deleted ID {id} of context '{context}' at offset {offset}. Older records with this ID resolve to the wrong schema"
    )]
    IdReused { offset: i64, context: String, id: i32 },
}

pub(crate) type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// Returns the HTTP status, which is the first three digits of the code.
    pub fn status(&self) -> u16 {
        let status = if self.code >= 10_000 {
            self.code / 100
        } else {
            self.code
        };
        u16::try_from(status).unwrap_or(500)
    }

    pub(crate) fn subject_not_found(subject: &str) -> Self {
        Self::new(code::SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }

    pub(crate) fn version_not_found(version: i32) -> Self {
        Self::new(code::VERSION_NOT_FOUND, format!("Version {version} not found."))
    }

    pub(crate) fn invalid_schema(reason: impl std::fmt::Display) -> Self {
        Self::new(code::INVALID_SCHEMA, format!("Invalid schema: {reason}"))
    }

    pub(crate) fn not_permitted(message: impl Into<String>) -> Self {
        Self::new(code::NOT_PERMITTED, message)
    }

    pub(crate) fn denied(action: impl std::fmt::Display) -> Self {
        Self::new(code::FORBIDDEN, format!("User is not authorized to {action}"))
    }
}

impl From<SchemaError> for ApiError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::TooLarge => Self::new(code::TOO_LARGE, format!("Schema is too large: {error}")),
            _ => Self::invalid_schema(error),
        }
    }
}

/// The values of `error_code`.
pub mod code {
    pub const BAD_REQUEST: i32 = 400;
    pub const UNAUTHENTICATED: i32 = 401;
    pub const UNKNOWN_ROUTE: i32 = 404;
    pub const WRONG_METHOD: i32 = 405;
    pub const NOT_ACCEPTABLE: i32 = 406;
    pub const UNSUPPORTED_MEDIA_TYPE: i32 = 415;
    pub const FORBIDDEN: i32 = 40301;
    pub const SUBJECT_NOT_FOUND: i32 = 40401;
    pub const VERSION_NOT_FOUND: i32 = 40402;
    pub const SCHEMA_NOT_FOUND: i32 = 40403;
    pub const SUBJECT_SOFT_DELETED: i32 = 40404;
    pub const SUBJECT_NOT_SOFT_DELETED: i32 = 40405;
    pub const VERSION_SOFT_DELETED: i32 = 40406;
    pub const VERSION_NOT_SOFT_DELETED: i32 = 40407;
    pub const CONFIG_NOT_FOUND: i32 = 40408;
    pub const MODE_NOT_FOUND: i32 = 40409;
    pub const INCOMPATIBLE: i32 = 40901;
    pub const INVALID_SCHEMA: i32 = 42201;
    pub const INVALID_VERSION: i32 = 42202;
    pub const INVALID_LEVEL: i32 = 42203;
    pub const INVALID_MODE: i32 = 42204;
    pub const NOT_PERMITTED: i32 = 42205;
    pub const REFERENCED: i32 = 42206;
    pub const INVALID_SUBJECT: i32 = 42208;
    pub const TOO_LARGE: i32 = 42209;
    pub const INVALID_RULE_SET: i32 = 42210;
    pub const CONTEXT_NOT_EMPTY: i32 = 42211;
    pub const STORE_ERROR: i32 = 50001;
    pub const TIMEOUT: i32 = 50002;
    pub const FORWARDING_FAILED: i32 = 50003;
}

pub(crate) const ACKNOWLEDGE_REMEDY: &str = r#"To accept the loss, POST {"acknowledgeUnreadable":true} to /klamm/ids"#;
pub(crate) const RESERVE_REMEDY: &str = concat!(
    "Choose a number N above every ID that clients may have used, and POST ",
    r#"{"reserve":[{"context":".","id":N}],"acknowledgeUnreadable":true} to /klamm/ids"#
);
