//! The errors for schemas and payloads. Each displays as a lowercase clause that the caller puts into its own sentence.

use crate::limits::SCHEMA_BYTES_MAX;

/// The reason why a schema cannot be parsed, printed or compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The schema is malformed, or exceeds a limit on nesting, names or references.
    #[error("{0}")]
    Invalid(String),
    #[error("the schema and its references exceed {} MiB", SCHEMA_BYTES_MAX >> 20)]
    TooLarge,
    /// A check used up its [`Budget`](crate::Budget), so its result is unknown.
    #[error("the schema is too complex to check within the step limit")]
    TooComplex,
}

/// The reason why a payload does not match its schema, or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PayloadError(pub(crate) String);

impl From<String> for SchemaError {
    fn from(reason: String) -> Self {
        Self::Invalid(reason)
    }
}

impl From<&str> for SchemaError {
    fn from(reason: &str) -> Self {
        Self::Invalid(reason.to_owned())
    }
}
