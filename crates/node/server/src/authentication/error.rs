//! The ways in which authentication fails, and how each is logged and audited.

use std::time::Duration;

use klamm_audit::Authentication;

use crate::audit::{Audit, TLS_MECHANISM};
use crate::request::{Client, FailureLog, Repetition};

/// A failed authentication.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthenticationError {
    /// Authentication was denied. `message` is sent to the client, whereas `reason` has details that must not be sent.
    #[error("{message}")]
    Denied { message: String, reason: Option<String> },
    /// The exchange could not be carried out: an unexpected frame or a transient error.
    #[error("{0}")]
    Unexpected(String),
}

/// Why a connection closed before it was authenticated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("the node is stopping")]
    Stopping,
    #[error("the handshake did not complete within {} seconds", HANDSHAKE_TIMEOUT.as_secs())]
    TimedOut,
    /// The connection broke, or the peer closed it.
    #[error(transparent)]
    Io(std::io::Error),
    /// The TLS handshake failed.
    #[error("{}", klamm_tls::explain(.0))]
    Tls(std::io::Error),
    #[error(transparent)]
    Authentication(#[from] AuthenticationError),
    #[error("no rule in ssl.principal.mapping.rules matches {0}")]
    NoMappingRule(String),
}

impl HandshakeError {
    /// Logs the failure as Kafka's `Selector` does. A TLS failure is also written to the audit log.
    pub(crate) fn report(&self, client: &Client, failure_log: &FailureLog, audit: &Audit) {
        let peer = client.peer;
        if let Self::Tls(_) | Self::NoMappingRule(_) = self {
            let authentication = Authentication {
                mechanism: TLS_MECHANISM,
                is_reauthentication: false,
                failure: Some(&self.to_string()),
            };
            audit.record_authentication(&client.to_requester(None), &authentication);
        }
        match self {
            // Use a low log level, because port scanners and load balancers that only connect could otherwise fill the log.
            Self::Stopping | Self::Io(_) | Self::TimedOut => {
                tracing::debug!(%peer, reason = %self, "connection closed");
            }
            Self::Tls(error) => {
                let reason = self.to_string();
                let repetition = failure_log.record(peer, klamm_tls::advice(error).unwrap_or(&reason));
                log_failure(client, "", "SSL handshake failed", Some(&reason), repetition);
            }
            Self::Authentication(error) => log_authentication_error(error, client, "", failure_log),
            Self::NoMappingRule(_) => failure_log.log_close(peer, self),
        }
    }
}

/// Logs a failed authentication; `prefix` is `re-` for re-authentication.
pub(crate) fn log_authentication_error(
    error: &AuthenticationError,
    client: &Client,
    prefix: &str,
    failure_log: &FailureLog,
) {
    match error {
        AuthenticationError::Denied { message, reason } => {
            let reason = reason.as_deref();
            let repetition = failure_log.record(client.peer, reason.unwrap_or(message));
            log_failure(client, prefix, message, reason, repetition);
        }
        AuthenticationError::Unexpected(_) => failure_log.log_close(client.peer, error),
    }
}

fn log_failure(client: &Client, prefix: &str, message: &str, reason: Option<&str>, repetition: Repetition) {
    let (host, peer) = (&client.host, &client.peer);
    let listener = &*client.listener;
    let count = repetition.count;
    let line = format_args!("Failed {prefix}authentication with {host} (channelId={peer}) ({message})");
    if repetition.should_log {
        tracing::info!(target: SELECTOR, listener, reason, count, "{line}");
    } else {
        tracing::debug!(target: SELECTOR, listener, reason, count, "{line}");
    }
}

const SELECTOR: &str = "org.apache.kafka.common.network.Selector";

/// The time limit of a TLS handshake. Clients abandon a connection attempt after ten to thirty seconds.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
