//! Limits the number and the lifetime of an HTTP listener's connections.
//!
//! At the limit, a new connection evicts the one that has been idle for the longest time, so silent peers cannot lock out
//! health probes or clients. If every connection has a request in progress, the one with the oldest request is evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::metrics::Gauge;
use klamm_io::time;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The limits of a listener's connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionPolicy {
    pub(crate) keeps_alive: bool,
    pub(crate) connections_max: usize,
    pub(crate) backlog: u32,
    /// The maximum size of a request's line and headers.
    pub(crate) head_bytes_max: usize,
}

/// The open connections of one listener.
pub(crate) struct Connections {
    policy: ConnectionPolicy,
    table: Mutex<Table>,
    gauge: Gauge,
}

/// A connection's entry in [`Connections`], which is removed on drop.
pub(crate) struct Connection {
    connections: Arc<Connections>,
    initial_rank: Rank,
    rank: Mutex<Rank>,
}

#[derive(Default)]
struct Table {
    /// Dropping a sender closes its connection.
    open: BTreeMap<Rank, oneshot::Sender<()>>,
    last_sequence: u64,
}

/// A connection's place in the order of eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_busy: bool,
    sequence: u64,
}

impl ConnectionPolicy {
    /// The policy for probes and browsers. A browser opens six connections at a time, and also sends the cookies of other
    /// programs on localhost.
    pub const SINGLE_REQUEST: Self = Self {
        keeps_alive: false,
        connections_max: 64,
        backlog: 50,
        head_bytes_max: 128 * 1024,
    };

    /// Returns the policy for an API whose many clients keep their connections open.
    pub fn keep_alive(connections_max: usize) -> Self {
        Self {
            keeps_alive: true,
            connections_max,
            backlog: 4096,
            head_bytes_max: 32 * 1024,
        }
    }
}

impl Connections {
    pub(crate) fn new(policy: ConnectionPolicy, gauge: Gauge) -> Arc<Self> {
        let table = Mutex::default();
        Arc::new(Self { policy, table, gauge })
    }

    /// Adds a connection. The receiver completes when the connection is evicted.
    pub(crate) fn admit(self: &Arc<Self>) -> (Arc<Connection>, oneshot::Receiver<()>) {
        let (sender, evicted) = oneshot::channel();
        let mut table = self.table.lock();
        if table.open.len() >= self.policy.connections_max {
            table.open.pop_first();
        }
        let rank = table.insert(false, sender);
        self.gauge.add(1);
        let connection = Connection {
            connections: self.clone(),
            initial_rank: rank,
            rank: Mutex::new(rank),
        };
        (Arc::new(connection), evicted)
    }
}

impl Connection {
    pub(crate) fn start_request(&self) {
        self.set_busy(true);
    }

    pub(crate) fn finish_request(&self) {
        if self.connections.policy.keeps_alive {
            self.set_busy(false);
        }
    }

    /// Returns once the peer is too slow or idle. Checking periodically spares each request the reset of a timer.
    pub(crate) async fn wait_until_expired(&self) {
        let mut checked = self.initial_rank;
        time::sleep(FIRST_REQUEST_TIMEOUT).await;
        while self.connections.policy.keeps_alive && checked != self.rank() {
            checked = self.rank();
            time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }

    fn rank(&self) -> Rank {
        *self.rank.lock()
    }

    fn set_busy(&self, is_busy: bool) {
        let mut rank = self.rank.lock();
        let mut table = self.connections.table.lock();
        if let Some(sender) = table.open.remove(&*rank) {
            *rank = table.insert(is_busy, sender);
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let rank = self.rank();
        self.connections.table.lock().open.remove(&rank);
        self.connections.gauge.add(-1);
    }
}

impl Table {
    fn insert(&mut self, is_busy: bool, sender: oneshot::Sender<()>) -> Rank {
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        let rank = Rank { is_busy, sequence };
        self.open.insert(rank, sender);
        rank
    }
}

/// The time limit for the first request to arrive and, without keep-alive, for its response to be sent.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection closes after a whole interval without a request. The interval exceeds the idle timeouts of most HTTP clients,
/// so that a client rarely sends a request on a closing connection.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use klamm_io::{Io, sim};
    use oneshot::error::TryRecvError;

    use super::*;
    use crate::metrics::http_connections;

    fn connections(io: &Io) -> Arc<Connections> {
        let [gauge, _] = http_connections(&io.metrics, "test", 3);
        Connections::new(ConnectionPolicy::keep_alive(3), gauge)
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        sim::run(1, |simulation| async move {
            let connections = connections(&simulation.host("node").io());
            let mut open = [(); 3].map(|()| connections.admit());
            open[0].0.start_request();
            open[1].0.start_request();
            open[1].0.finish_request();
            let mut added = Vec::new();
            for expected in [[false, false, true], [false, true, true], [false, true, true]] {
                added.push(connections.admit());
                let closed = open
                    .each_mut()
                    .map(|(_, evicted)| evicted.try_recv() == Err(TryRecvError::Closed));
                assert_eq!(closed, expected);
            }
            drop((open, added));
            assert!(connections.table.lock().open.is_empty());
        });
    }

    #[test]
    fn silent_and_idle_connections_expire() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let (connection, _evicted) = connections(&io).admit();
            for seconds in [30, 150] {
                let started_at = io.clock.monotonic();
                connection.wait_until_expired().await;
                assert_eq!(io.clock.monotonic().since(started_at).as_secs(), seconds);
                connection.start_request();
            }
        });
    }
}
