//! The peer of a connection: its address, principal and permissions.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use klamm_authorizer::java_host_address;
use klamm_replica::Partition;
use parking_lot::Mutex;

use super::expected_retries::ExpectedRetries;
use super::peer_traits::PeerTraits;
use crate::audit::Requester;
use crate::authorization::{Access, Authorization, Principal};
use crate::usage::{ConnectionUsage, Counts};

/// A handle, which every waiting request clones. A change copies the state if it is shared.
#[derive(Clone, Debug)]
pub(crate) struct Client(Arc<ClientState>);

#[derive(Clone, Debug)]
pub(crate) struct ClientState {
    pub(crate) connection: ConnectionId,
    /// The listener that accepted the connection.
    pub(crate) listener: Arc<str>,
    pub(crate) peer: SocketAddr,
    /// The peer's address as Java prints it: `/127.0.0.1`.
    pub(crate) host: Arc<str>,
    pub(crate) principal: Arc<Principal>,
    pub(crate) access: Access,
    /// The connection's counts for the table of usage, or `None` on a controller.
    pub(crate) usage: Option<Arc<ConnectionUsage>>,
    /// The software that the client named in ApiVersions. `None` unless client telemetry, which selects clients by their
    /// software, is enabled. The value is dropped when the connection closes.
    pub(crate) software: Option<Arc<OnceLock<ClientSoftware>>>,
    pub(crate) traits: Arc<PeerTraits>,
    pub(crate) expected_retries: Arc<Mutex<ExpectedRetries>>,
}

/// The name and version of a client's library (KIP-511).
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientSoftware {
    pub(crate) name: String,
    pub(crate) version: String,
}

/// Identifies a connection. The peer address is not unique: kernels and NATs reuse a port for several destinations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionEnd {
    ClosedLocally,
    ClosedByPeer,
    /// A reset or another I/O error ended the connection.
    Broken,
}

impl ConnectionId {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Client {
    pub(crate) fn record_software_name(&self, name: &str) {
        self.traits.record_software_name(name);
    }

    pub(crate) fn count_request(&self, client_id: Option<&[u8]>) {
        self.usage.iter().for_each(|usage| usage.count_request(self, client_id));
    }

    pub(crate) fn count_for_topic(&self, partition: &Partition, counts: &Counts) {
        self.usage
            .iter()
            .for_each(|usage| usage.add_for_topic(partition.topic_id(), counts));
    }

    pub(crate) fn runs_klamm(&self) -> bool {
        self.traits.is_klamm.load(Ordering::Relaxed)
    }

    /// Creates an anonymous client.
    pub(crate) fn new(listener: Arc<str>, peer: SocketAddr, authorization: Option<&Authorization>) -> Self {
        Self::with_principal(listener, peer, Principal::anonymous(), authorization)
    }

    /// Creates a client with the given principal. Without an authorizer, the client may perform every operation.
    pub(crate) fn with_principal(
        listener: Arc<str>,
        peer: SocketAddr,
        principal: Principal,
        authorization: Option<&Authorization>,
    ) -> Self {
        let host = java_address(peer);
        Self(Arc::new(ClientState {
            connection: ConnectionId::new(),
            access: Access::new(authorization, &principal, &host, &listener, peer),
            listener,
            peer,
            host: host.into(),
            principal: Arc::new(principal),
            software: None,
            traits: Arc::default(),
            expected_retries: Arc::default(),
            usage: None,
        }))
    }

    /// Describes this client for an audit event. `principal` may be an identity that the client has claimed but not proven.
    pub(crate) fn to_requester<'a>(&'a self, principal: Option<&'a str>) -> Requester<'a> {
        Requester {
            principal,
            peer: self.peer,
            listener: &self.listener,
            client_id: None,
        }
    }
}

impl Deref for Client {
    type Target = ClientState;

    fn deref(&self) -> &ClientState {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut ClientState {
        Arc::make_mut(&mut self.0)
    }
}

/// Formats an address as Java does when it has no host name.
fn java_address(peer: SocketAddr) -> String {
    let address = java_host_address(peer.ip());
    match peer {
        SocketAddr::V6(peer) if peer.scope_id() != 0 => format!("/{address}%{}", peer.scope_id()),
        _ => format!("/{address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_formatted_as_in_java() {
        for (address, expected) in [
            ("127.0.0.1:1", "/127.0.0.1"),
            ("[::1]:1", "/0:0:0:0:0:0:0:1"),
            ("[::ffff:10.0.0.7]:1", "/10.0.0.7"),
            ("[2001:db8::a0]:1", "/2001:db8:0:0:0:0:0:a0"),
            ("[fe80::1%2]:1", "/fe80:0:0:0:0:0:0:1%2"),
        ] {
            assert_eq!(java_address(address.parse().unwrap()), expected);
        }
    }
}
