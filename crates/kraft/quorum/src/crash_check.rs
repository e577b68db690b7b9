//! Distinguishes a combined node that has crashed from one that a firewall rejects.
//!
//! The broker of the latter sees no broken connection, and still serves its clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::CloseTime;
use klamm_controller::Connectivity;
use klamm_io::{ConnectOptions, Io, time};
use klamm_metadata::BrokerRegistration;
use klamm_types::NodeId;
use parking_lot::Mutex;

/// The time at which each controller last closed a connection of this node in an orderly way. Clones share the times.
///
/// The kernel does that for a crashed process, whereas a firewall sends only resets. The kernel also resets a connection with
/// unread data, so the mostly idle heartbeat connection counts as well as the Raft connection.
#[derive(Clone, Debug, Default)]
pub struct CloseTimes(Arc<Mutex<BTreeMap<NodeId, Arc<CloseTime>>>>);

impl CloseTimes {
    pub fn of(&self, io: &Io, controller: NodeId) -> Arc<CloseTime> {
        let create = || Arc::new(CloseTime::new(io.clock.clone()));
        self.0.lock().entry(controller).or_insert_with(create).clone()
    }
}

impl PartialEq for CloseTimes {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Classifies a node whose controller port has refused a connection. Returns `None` if its broker is running.
pub(crate) async fn classify_refusal(
    io: &Io,
    broker: &BrokerRegistration,
    closes: &CloseTimes,
) -> Option<Connectivity> {
    if is_listening(io, broker).await {
        None
    } else if closes.of(io, broker.id).is_within(CLOSE_AGE_MAX) {
        Some(Connectivity::Unreachable)
    } else {
        Some(Connectivity::Refused)
    }
}

/// Returns whether all listeners of the broker promptly accept a connection. One alone could be a proxy.
async fn is_listening(io: &Io, broker: &BrokerRegistration) -> bool {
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
/// Covers the election that follows the crash.
const CLOSE_AGE_MAX: Duration = Duration::from_secs(5);
