//! Keeps a long-lived connection from staying at the wrong node after a stale DNS record.
//!
//! A broker that supports ApiVersions version 5 rejects a connection that is meant for another one (KIP-1242). Older brokers and
//! controllers do not, so their connections close once the host name no longer resolves to the connected address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Io, SocketAddr, time};
use klamm_protocol::messages::ApiVersionsRequest;
use klamm_types::{ErrorCode, NodeId};

use crate::ClientError;

/// How a connection verifies that it reaches the intended node.
#[derive(Clone, Debug, Default)]
pub enum PeerCheck {
    #[default]
    None,
    /// The connection closes when its address no longer belongs to the host name.
    Address,
    /// The broker verifies its identity. For a broker that cannot, this is the same as [`Self::Address`].
    Broker { cluster_id: Arc<str>, id: NodeId },
}

impl PeerCheck {
    /// Returns the strongest check for a broker. Its identity cannot be verified without the cluster ID.
    pub fn for_broker(cluster_id: Option<&Arc<str>>, id: NodeId) -> Self {
        cluster_id.map_or(Self::Address, |cluster_id| Self::Broker {
            cluster_id: cluster_id.clone(),
            id,
        })
    }

    /// Returns a connection's first request, and the version to try first.
    pub(crate) fn first_request(&self) -> (ApiVersionsRequest, i16) {
        let mut request = ApiVersionsRequest {
            client_software_name: "klamm".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..ApiVersionsRequest::default()
        };
        let Self::Broker { cluster_id, id } = self else {
            return (request, COMMON_VERSION);
        };
        request.cluster_id = Some(cluster_id.to_string());
        request.node_id = id.0;
        (request, IDENTITY_VERSION)
    }

    /// Returns whether the address must be watched, given the highest version of ApiVersions that the peer supports.
    pub(crate) fn needs_address_watch(&self, host: &str, version_max: i16) -> bool {
        let is_unverified = match self {
            Self::None => false,
            Self::Address => true,
            Self::Broker { .. } => version_max < IDENTITY_VERSION,
        };
        is_unverified && host.parse::<IpAddr>().is_err()
    }
}

/// Converts the error code of an ApiVersions response. Reaching the wrong broker is retriable, because the next connection
/// resolves the name again.
pub(crate) fn check_response(endpoint: &str, code: ErrorCode) -> Result<(), ClientError> {
    if code == ErrorCode::REBOOTSTRAP_REQUIRED {
        return Err(ClientError::Disconnected {
            endpoint: endpoint.to_owned(),
            reason: WRONG_BROKER.to_owned(),
        });
    }
    ClientError::check(code.0, None)
}

/// Completes when `host` resolves only to other addresses than `peer`. A failed lookup proves nothing.
pub(crate) async fn wait_until_moved(io: Io, host: String, peer: SocketAddr) {
    loop {
        time::sleep(LOOKUP_INTERVAL).await;
        let resolution = io.net.resolve_cached(&host, peer.port()).await;
        if resolution.is_ok_and(|found| !found.addresses.is_empty() && !found.addresses.contains(&peer)) {
            return;
        }
    }
}

pub(crate) fn address_changed(endpoint: &str) -> ClientError {
    ClientError::Disconnected {
        endpoint: endpoint.to_owned(),
        reason: "the host's address has changed".to_owned(),
    }
}

pub(crate) const WRONG_BROKER: &str =
    "the address belongs to another broker or cluster; check the DNS record and the advertised listeners";
/// The version of ApiVersions that all 4.x brokers support.
const COMMON_VERSION: i16 = 4;
const IDENTITY_VERSION: i16 = 5;
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
