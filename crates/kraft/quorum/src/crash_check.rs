//! Distinguishes a node that has crashed from one that a firewall or a proxy has disconnected, and that still serves its clients.
//!
//! The proof of an exit has two parts (decision 12): the node has closed a connection in an orderly way, and afterwards one of its
//! broker's listeners refuses connections and none accepts them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::CloseTime;
use klamm_controller::Connectivity;
use klamm_io::{ConnectOptions, Io, time};
use klamm_metadata::{BrokerRegistration, Endpoint};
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

    /// Returns how the connections to a controller that now refuses them have ended.
    pub(crate) fn connectivity(&self, io: &Io, controller: NodeId) -> Connectivity {
        if self.of(io, controller).is_within(CLOSE_AGE_MAX) {
            Connectivity::Disconnected
        } else {
            Connectivity::Reset
        }
    }
}

impl PartialEq for CloseTimes {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Returns whether a listener of the disconnected broker refuses connections and none accepts them.
pub(crate) async fn has_exited(io: &Io, broker: &BrokerRegistration) -> bool {
    for delay in EXIT_PROBE_DELAYS {
        time::sleep(delay).await;
        let mut results = Vec::new();
        for listener in &broker.listeners {
            results.push(probe(io, listener).await);
        }
        if !results.contains(&Ok(())) && results.contains(&Err(ErrorKind::ConnectionRefused)) {
            return true;
        }
    }
    false
}

async fn probe(io: &Io, listener: &Endpoint) -> Result<(), ErrorKind> {
    let connect = async {
        let resolution = io.net.resolve_cached(&listener.host, listener.port).await?;
        io.net
            .connect_any(&resolution.addresses, &ConnectOptions::default())
            .await
    };
    let connected = time::timeout(TIMEOUT, connect).await.map_err(|_| ErrorKind::TimedOut)?;
    connected.map(drop).map_err(|error| error.kind())
}

/// Delays the failover after a crash only if this node cannot reach a listener at all.
const TIMEOUT: Duration = Duration::from_millis(100);
/// The kernel closes the sockets of an exiting process one after another, so a listener can outlast the connections.
const EXIT_PROBE_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(500)];
/// Covers the election that follows the crash.
const CLOSE_AGE_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use klamm_io::sim;
    use klamm_types::{BrokerEpoch, Uuid};

    use super::*;

    fn broker(ports: &[u16]) -> BrokerRegistration {
        let listener = |&port: &u16| Endpoint {
            name: format!("L{port}"),
            host: "broker".to_owned(),
            port,
            security_protocol: 0,
        };
        BrokerRegistration {
            id: NodeId(1),
            epoch: BrokerEpoch(1),
            incarnation_id: Uuid::default(),
            listeners: ports.iter().map(listener).collect(),
            features: BTreeMap::new(),
            rack: None,
            is_fenced: false,
            in_controlled_shutdown: false,
            is_migrating_zk_broker: false,
            directories: Vec::new(),
            cordoned_directories: None,
        }
    }

    #[test]
    fn one_open_listener_disproves_an_exit() {
        sim::run(1, |simulation| async move {
            let (open, closed) = (9092, 29092);
            let (controller, host) = (simulation.host("controller"), simulation.host("broker"));
            sim::serve_frames(&host.io(), open, |_| async { None });
            for (ports, expected) in [(&[open][..], false), (&[open, closed], false), (&[closed], true)] {
                assert_eq!(
                    has_exited(&controller.io(), &broker(ports)).await,
                    expected,
                    "{ports:?}"
                );
            }
        });
    }
}
