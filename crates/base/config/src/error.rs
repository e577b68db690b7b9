//! Configuration errors, with the same messages as Kafka.

use std::fmt;

use crate::secrets::hide_secrets;

/// One configuration error. It displays as Kafka's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    is_invalid_request: bool,
}

/// All errors in a node's configuration. The list is never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl ConfigError {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            is_invalid_request: false,
        }
    }

    /// Creates an error that Kafka classifies as an invalid request rather than an invalid configuration. The response
    /// has a different error code.
    pub fn invalid_request(message: impl Into<String>) -> Self {
        Self {
            is_invalid_request: true,
            ..Self::new(message)
        }
    }

    /// Creates the error for an invalid value of the key `name`.
    pub fn invalid(name: &str, value: &str, reason: &str) -> Self {
        let value = hide_secrets(value);
        Self::new(format!("Invalid value {value} for configuration {name}: {reason}"))
    }

    pub fn missing(name: &str) -> Self {
        Self::new(format!(
            "Missing required configuration \"{name}\" which has no default value."
        ))
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the error was created by [`ConfigError::invalid_request`].
    pub fn is_invalid_request(&self) -> bool {
        self.is_invalid_request
    }
}

impl ConfigErrors {
    /// Returns the first error, for responses that can carry only one error.
    pub fn into_first(self) -> ConfigError {
        self.0
            .into_iter()
            .next()
            .unwrap_or_else(|| ConfigError::new("invalid configuration"))
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{error}")?;
        }
        Ok(())
    }
}
