//! Distinguishes a node that has crashed from one that a firewall or a proxy has disconnected, and that still serves its clients.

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
}

impl PartialEq for CloseTimes {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Classifies a node whose controller port has refused a connection. Returns `None` if its broker is running, or, without
/// its consent to early failover, if it may be running.
pub(crate) async fn classify_refusal(
    io: &Io,
    broker: &BrokerRegistration,
    closes: &CloseTimes,
    has_consent: bool,
) -> Option<Connectivity> {
    let is_running = if has_consent {
        is_listening(io, broker).await
    } else {
        classify_disconnect(io, broker).await.is_none()
    };
    if is_running {
        None
    } else if closes.of(io, broker.id).is_within(CLOSE_AGE_MAX) {
        Some(Connectivity::Unreachable)
    } else {
        Some(Connectivity::Refused)
    }
}

/// Classifies a broker that has closed its connections. Returns `None` unless a listener refuses connections and none accepts them.
pub(crate) async fn classify_disconnect(io: &Io, broker: &BrokerRegistration) -> Option<Connectivity> {
    for delay in EXIT_PROBE_DELAYS {
        time::sleep(delay).await;
        let results = probe_listeners(io, broker).await;
        if !results.contains(&Ok(())) && results.contains(&Err(ErrorKind::ConnectionRefused)) {
            return Some(Connectivity::Exited);
        }
    }
    None
}

/// Returns whether all listeners of the broker promptly accept a connection. One alone could be a proxy.
async fn is_listening(io: &Io, broker: &BrokerRegistration) -> bool {
    probe_listeners(io, broker).await.iter().all(Result::is_ok)
}

async fn probe_listeners(io: &Io, broker: &BrokerRegistration) -> Vec<Result<(), ErrorKind>> {
    let mut results = Vec::new();
    for listener in &broker.listeners {
        results.push(probe(io, listener).await);
    }
    results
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
    fn one_open_listener_protects_a_broker_without_consent() {
        sim::run(1, |simulation| async move {
            let (open, closed) = (9092, 29092);
            let (controller, host) = (simulation.host("controller"), simulation.host("broker"));
            sim::serve_frames(&host.io(), open, |_| async { None });
            for (ports, has_consent, expected) in [
                (&[open][..], true, None),
                (&[open, closed], true, Some(Connectivity::Refused)),
                (&[open, closed], false, None),
                (&[closed], false, Some(Connectivity::Refused)),
            ] {
                let (io, closes) = (controller.io(), CloseTimes::default());
                let connectivity = classify_refusal(&io, &broker(ports), &closes, has_consent).await;
                assert_eq!(connectivity, expected, "{ports:?} {has_consent}");
            }
        });
    }
}
