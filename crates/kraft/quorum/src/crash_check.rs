//! Distinguishes a combined node that has crashed from one whose controller port a firewall rejects.
//!
//! The broker of the latter sees no broken connection, so it keeps its lease and must not be fenced before that expires.

use std::time::Duration;

use klamm_io::{ConnectOptions, Io, time};
use klamm_metadata::BrokerRegistration;

/// Returns whether all listeners of the broker promptly accept a connection. One alone could be a proxy.
pub(crate) async fn is_listening(io: &Io, broker: &BrokerRegistration) -> bool {
    let connect_all = async {
        for listener in &broker.listeners {
            let resolution = io.net.resolve_cached(&listener.host, listener.port).await.ok()?;
            io.net
                .connect_any(&resolution.addresses, &ConnectOptions::default())
                .await
                .ok()?;
        }
        Some(())
    };
    time::timeout(TIMEOUT, connect_all).await == Ok(Some(()))
}

/// Delays the failover after a crash only if this node cannot reach a listener at all.
const TIMEOUT: Duration = Duration::from_millis(100);
