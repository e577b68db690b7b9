//! The reasons for which a connection closes, and their log levels.

use crate::authentication::{AuthenticationError, FailureLog, log_authentication_error};
use crate::request::{Client, ConnectionEnd, InvalidFrame, RequestError};

/// The reason why a connection closed. This node initiates the close for the first six variants, and the peer causes all
/// other variants.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the node is stopping")]
    Stopping,
    #[error("idle for longer than connections.max.idle.ms")]
    Idle,
    #[error("evicted, because max.connections is exceeded, the broker is isolated or the network thread was blocked")]
    Evicted,
    /// The SASL session expired without re-authentication (KIP-368).
    #[error("the SASL session expired without re-authentication (connections.max.reauth.ms)")]
    Expired,
    #[error("the client stopped in the middle of a request while other clients waited for queued.max.request.bytes")]
    StalledRequest,
    #[error("the client read no responses while other clients needed their memory")]
    StalledResponse,
    #[error("closed by the peer")]
    ByPeer,
    #[error(transparent)]
    Authentication(#[from] AuthenticationError),
    #[error("{0}")]
    Frame(InvalidFrame),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl CloseReason {
    /// Converts the result of [`klamm_io::Stream::closed`].
    pub(super) fn from_closed(closed: std::io::Result<()>) -> Self {
        closed.map_or_else(Self::Io, |()| Self::ByPeer)
    }

    pub(super) fn to_end(&self) -> ConnectionEnd {
        match self {
            Self::ByPeer => ConnectionEnd::ClosedByPeer,
            Self::Io(_) => ConnectionEnd::Broken,
            _ => ConnectionEnd::ClosedLocally,
        }
    }
}

pub(super) fn log_close(reason: &CloseReason, client: &Client, failure_log: &FailureLog) {
    let peer = client.peer;
    match reason {
        CloseReason::Frame(frame) if frame.diagnose_protocol().is_some() => failure_log.log_close(peer, reason),
        CloseReason::Request(RequestError::RemovedVersion { .. }) => failure_log.log_close(peer, reason),
        CloseReason::StalledRequest | CloseReason::StalledResponse => failure_log.log_close(peer, reason),
        CloseReason::Authentication(error) => log_authentication_error(error, client, "re-", failure_log),
        CloseReason::Stopping
        | CloseReason::Expired
        | CloseReason::Idle
        | CloseReason::Evicted
        | CloseReason::ByPeer
        | CloseReason::Io(_) => tracing::debug!(%peer, reason = %reason, "connection closed"),
        CloseReason::Frame(_) | CloseReason::Request(_) => tracing::info!(%peer, reason = %reason, "connection closed"),
    }
}
