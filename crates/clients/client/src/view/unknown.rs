//! The causes for which a view of the cluster cannot be proven current or complete.

use klamm_types::ErrorCode;
use thiserror::Error;

use crate::ClientError;

/// The cause of a failed proof. A caller must not read it as a yes or as a no.
#[derive(Clone, Debug, Error)]
pub enum UnknownView {
    #[error(transparent)]
    Request(#[from] ClientError),
    #[error("no unfenced broker is available; start a broker, or check its connection to the controllers")]
    NoBroker,
    #[error(
        "the metadata of broker {broker} may be stale, because the controller quorum did not confirm it ({reason}); \
         check that a majority of the controllers is running and reachable"
    )]
    NoQuorum { broker: i32, reason: String },
    #[error(
        "the metadata of broker {broker} is stale, with a lag of {lag} records; check the broker's metadata disk and \
         its connection to the controllers, or use another broker"
    )]
    Stale { broker: i32, lag: i64 },
    #[error("broker {broker} is fenced; check its log, or use another broker")]
    Fenced { broker: i32 },
    #[error(
        "this client is not authorized to verify that the metadata is current and complete; grant it {operation} on \
         the cluster"
    )]
    Denied { operation: &'static str },
    #[error(
        "this client is not authorized to describe all topics, for example {topic}; grant it Describe on all topics"
    )]
    HiddenTopic { topic: String },
    /// The cluster cannot list all topic names, and a broker's log directories cannot be listed either.
    #[error(
        "ACLs may hide topics on broker {broker}, whose log directories cannot all be listed; bring them online, or \
         use a broker that runs Klamm or Kafka 4.1 or later"
    )]
    UnlistedTopics { broker: i32 },
}

impl UnknownView {
    /// Returns whether a later attempt can succeed with the same settings and permissions.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Request(error) => error.is_retriable() || matches!(error, ClientError::Timeout(_)),
            Self::Denied { .. } | Self::HiddenTopic { .. } => false,
            Self::NoBroker
            | Self::NoQuorum { .. }
            | Self::Stale { .. }
            | Self::Fenced { .. }
            | Self::UnlistedTopics { .. } => true,
        }
    }
}

impl From<UnknownView> for ClientError {
    /// Keeps the message, and chooses a code that is retriable if the cause is transient.
    fn from(unknown: UnknownView) -> Self {
        let message = Some(unknown.to_string());
        let code = match unknown {
            UnknownView::Request(error) => return error,
            UnknownView::Denied { .. } => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            UnknownView::HiddenTopic { .. } => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            _ => ErrorCode::REPLICA_NOT_AVAILABLE,
        };
        Self::Code { code, message }
    }
}
