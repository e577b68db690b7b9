//! The reasons why a follower's fetch fails, and their log messages.

use klamm_client::ClientError;
use klamm_types::{ErrorCode, NodeId};

/// The reason why a fetch produced no usable response.
pub(super) enum FetchFailure {
    /// The leader or this broker is not registered in the metadata.
    NotRegistered,
    /// The leader lacks the listener that this broker's `inter.broker.listener.name` specifies.
    NoListener(String),
    Failed(ClientError),
    /// The leader does not authorize this broker's principal to replicate.
    NotAuthorized,
    /// The broker at this endpoint rejects the fetch for every partition. The error code is the first one that it returned.
    NotLeader(String, ErrorCode),
}

impl FetchFailure {
    /// Returns the message for the operator, or `None` if the failure is not logged.
    pub(super) fn message(&self, leader: NodeId) -> Option<String> {
        let message = match self {
            Self::NotRegistered => return None,
            Self::NoListener(name) => format!(
                "Broker {leader} has no listener {name}, which is this broker's inter.broker.listener.name. \
                 Replication from that broker is suspended until it has this listener"
            ),
            Self::NotAuthorized => format!(
                "Broker {leader} denied this broker's fetch request. Grant this broker's inter-broker principal \
                 ClusterAction on the cluster, with an ACL or through super.users. Replication from that broker is \
                 suspended until then"
            ),
            Self::NotLeader(_, code) if *code == ErrorCode::KAFKA_STORAGE_ERROR => {
                format!("Broker {leader} returns {code} for every partition; check its disks")
            }
            Self::NotLeader(endpoint, code) => format!(
                "The broker at {endpoint} rejects every partition that broker {leader} leads ({code}); reconnecting. If this \
                 persists, check that the address belongs to broker {leader}"
            ),
            Self::Failed(error) => format!("Error in response for fetch request: {error}"),
        };
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_error_points_to_the_disks_of_the_leader() {
        let failure = FetchFailure::NotLeader("b:9092".to_owned(), ErrorCode::KAFKA_STORAGE_ERROR);
        assert!(failure.message(NodeId(1)).unwrap().ends_with("check its disks"));
    }
}
