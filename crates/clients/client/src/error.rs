//! Client errors.

use std::io;
use std::sync::Arc;

use klamm_protocol::{ApiKey, DecodeError, EncodeError};
use klamm_types::ErrorCode;
use thiserror::Error;

/// A client error. It is `Clone` because one connection failure fails every pending request.
#[derive(Clone, Debug, Error)]
pub enum ClientError {
    #[error("invalid server {0:?}, expected host:port")]
    InvalidEndpoint(String),
    #[error("connection to {endpoint} failed: {error}")]
    Connect { endpoint: String, error: Arc<io::Error> },
    /// The host name does not resolve, possibly only temporarily.
    #[error("connection to {endpoint} failed: {error}")]
    UnknownHost { endpoint: String, error: Arc<io::Error> },
    /// The TLS handshake failed: either one side does not trust the other's certificate, or only one side uses TLS.
    #[error("SSL handshake failed with {endpoint}: {}", klamm_tls::explain(.error))]
    Handshake { endpoint: String, error: Arc<io::Error> },
    /// The server rejected the client's credentials, or failed to authenticate itself.
    #[error("{message}")]
    Authentication { code: ErrorCode, message: String },
    /// None of the bootstrap server names of a new client can be resolved.
    #[error("No resolvable bootstrap urls given in bootstrap.servers")]
    NoResolvableServer,
    /// These bootstrap servers have refused connections until the client's [`crate::RefusalDeadline`].
    #[error(
        "connection to {0} failed: no broker listens there. Start one, for example with `klamm dev`, or select another \
         cluster with -b or --profile"
    )]
    NoListener(String),
    #[error("connection to {endpoint} was lost: {reason}")]
    Disconnected { endpoint: String, reason: String },
    /// No response arrived within the request timeout.
    #[error("the {api} request timed out")]
    RequestTimeout { api: ApiKey },
    /// The whole call timed out without a successful response.
    #[error("timed out: {0}")]
    Timeout(String),
    #[error("the node supports no version of {api} that this client supports")]
    UnsupportedVersion { api: ApiKey, offered: Option<(i16, i16)> },
    #[error("cannot encode the {api} request: {error}")]
    Encode { api: ApiKey, error: EncodeError },
    #[error("cannot decode the {api} response: {error}")]
    Decode { api: ApiKey, error: DecodeError },
    /// A response exceeds [`crate::ConnectionConfig::response_bytes_max`].
    #[error("a response of {0} bytes needs more memory than this process may use; raise its memory limit")]
    ResponseTooLarge(usize),
    #[error("unknown node {0}")]
    UnknownNode(i32),
    /// The server responded with an error code.
    #[error("{}", .message.clone().unwrap_or_else(|| .code.to_string()))]
    Code { code: ErrorCode, message: Option<String> },
    #[error("records from {topic}-{partition} are corrupt: {reason}")]
    Records {
        topic: String,
        partition: i32,
        reason: String,
    },
    /// A consumer with `auto.offset.reset=none` has no committed offset for these partitions.
    #[error("Undefined offset with no reset policy for partitions: [{0}]")]
    NoOffset(String),
    /// A consumer with `auto.offset.reset=none` has consumed records that the current leader does not have.
    #[error("Detected truncated partitions: the log of {partition} was truncated below offset {offset}")]
    Truncated { partition: String, offset: i64 },
    /// The producer or client was closed before the operation completed.
    #[error("closed")]
    Closed,
}

impl ClientError {
    /// Creates the error for a protocol error code that has no message.
    pub fn from_code(code: ErrorCode) -> Self {
        Self::Code { code, message: None }
    }

    /// Converts a protocol error code into a result. Code 0 is `Ok`.
    pub fn check(code: i16, message: Option<&str>) -> Result<(), Self> {
        match code {
            0 => Ok(()),
            code => Err(Self::Code {
                code: ErrorCode(code),
                message: message.map(str::to_owned),
            }),
        }
    }

    /// Replaces the message of a timeout error with the message that Kafka's admin client uses for `call`. Other errors are
    /// returned unchanged.
    pub fn with_call_name(self, call: &str) -> Self {
        match self {
            Self::Timeout(_) => Self::Timeout(format!("Timed out waiting for a node assignment. Call: {call}")),
            error => error,
        }
    }

    /// Returns the protocol error code, if there is one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Code { code, .. } | Self::Authentication { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the TLS handshake or the authentication failed. On connections between nodes, such a failure can be
    /// transient, because certificates and credentials are updated on one node at a time.
    pub fn is_authentication_failure(&self) -> bool {
        matches!(self, Self::Handshake { .. } | Self::Authentication { .. })
    }

    /// Returns whether a broker rejected the connection because it was meant for another broker.
    pub fn is_wrong_broker(&self) -> bool {
        matches!(self, Self::Disconnected { reason, .. } if reason == crate::peer_check::WRONG_BROKER)
    }

    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Connect { error, .. } if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether the same request may succeed later, possibly after a metadata refresh.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::UnknownHost { .. }
            | Self::Disconnected { .. }
            | Self::RequestTimeout { .. }
            | Self::UnknownNode(_) => true,
            Self::Code { code, .. } => code.is_retriable(),
            _ => false,
        }
    }
}
