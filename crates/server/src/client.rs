//! The other end of a connection: its address, its principal, and what it may do.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::access::Access;
use crate::authorization::Authorization;
use crate::principal::Principal;

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionId,
    /// The listener it came in by.
    pub(crate) listener: Arc<str>,
    pub(crate) peer: SocketAddr,
    /// The peer's address as Java prints it: `/127.0.0.1`.
    pub(crate) host: Arc<str>,
    pub(crate) principal: Arc<Principal>,
    pub(crate) access: Access,
}

/// Tells connections apart. The peer's address does not: kernels and NATs use one port for several destinations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(u64);

impl ConnectionId {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Client {
    /// One that has not shown who it is.
    pub(crate) fn new(listener: Arc<str>, peer: SocketAddr, authorization: Option<&Authorization>) -> Self {
        Self::known(listener, peer, Principal::anonymous(), authorization)
    }

    /// Without an authorizer, whoever it is may do everything.
    pub(crate) fn known(
        listener: Arc<str>,
        peer: SocketAddr,
        principal: Principal,
        authorization: Option<&Authorization>,
    ) -> Self {
        let host = java_address(peer.ip());
        Self {
            connection: ConnectionId::new(),
            access: authorization.map_or(Access::Everything, |by| by.access(&principal, &host, (&listener, peer))),
            listener,
            peer,
            host: host.into(),
            principal: Arc::new(principal),
        }
    }
}

/// An address as Java prints one that was not looked up by name.
fn java_address(ip: IpAddr) -> String {
    match ip.to_canonical() {
        IpAddr::V4(ip) => format!("/{ip}"),
        IpAddr::V6(ip) => {
            let groups: Vec<String> = ip.segments().iter().map(|group| format!("{group:x}")).collect();
            format!("/{}", groups.join(":"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_written_as_java_writes_them() {
        for (address, written) in [
            ("127.0.0.1", "/127.0.0.1"),
            ("::1", "/0:0:0:0:0:0:0:1"),
            ("::ffff:10.0.0.7", "/10.0.0.7"),
            ("2001:db8::a0", "/2001:db8:0:0:0:0:0:a0"),
        ] {
            assert_eq!(java_address(address.parse().unwrap()), written);
        }
    }
}
