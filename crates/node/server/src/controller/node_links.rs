//! Tracks which other nodes are connected to this controller.
//!
//! This module notifies the controller when a node closes its last connection and when the node reconnects. The kernel
//! closes all sockets of a crashed process, so the controller detects a crash this way. The loss of one connection among
//! several is not reported, because nodes close connections for many reasons. Resets alone are reported separately, because
//! they can come from a firewall, and the node may then still be running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_controller::{Connectivity, ConnectivityChange};
use klamm_io::{Clock, Monotonic};
use klamm_quorum::ControllerHandle;
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::request::{Client, ConnectionEnd, ConnectionId};

pub(crate) struct NodeLinks {
    controller: ControllerHandle,
    clock: Arc<dyn Clock>,
    own_id: NodeId,
    nodes: Mutex<Nodes>,
}

/// The open connections from other nodes.
type Nodes = BTreeMap<ConnectionId, Link>;

struct Link {
    node: NodeId,
    used_at: Monotonic,
    /// Whether the node has closed another connection since it last used this one.
    has_closed_another: bool,
}

/// A connection counts as abandoned if its node has used another one this much later. A host that lost power leaves such
/// connections open.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
const FETCH_REPORT_PERIOD_NS: u64 = 200_000_000;

impl NodeLinks {
    pub(crate) fn new(controller: ControllerHandle, clock: Arc<dyn Clock>, own_id: NodeId) -> Self {
        Self {
            controller,
            clock,
            own_id,
            nodes: Mutex::default(),
        }
    }

    /// Records the node ID that the peer sent in a request. `node` is [`NodeId::NONE`] if the peer is not a node.
    pub(crate) fn record_peer(&self, client: &Client, node: NodeId) {
        let mut nodes = self.nodes.lock();
        if let Some(connectivity) = add_connection(&mut nodes, client, node, self.clock.monotonic()) {
            // Notify under the lock, so that the controller sees changes in order.
            self.controller
                .report_connectivity(ConnectivityChange { node, connectivity });
        }
    }

    /// Records a metadata fetch, which is a sign of life of a Klamm node.
    pub(crate) fn record_fetch(&self, client: &Client, node: NodeId) {
        // Report only the first fetch of each period, because a busy log is fetched very often.
        let period = |at: Monotonic| at.0 / FETCH_REPORT_PERIOD_NS;
        let previous = self
            .nodes
            .lock()
            .get(&client.connection)
            .map(|link| period(link.used_at));
        self.record_peer(client, node);
        if node != NodeId::NONE && client.runs_klamm() && previous != Some(period(self.clock.monotonic())) {
            let connectivity = Connectivity::Fetching;
            self.controller
                .report_connectivity(ConnectivityChange { node, connectivity });
        }
    }

    /// Records that a connection closed, and notifies the controller if the peer may have failed.
    pub(crate) fn record_close(&self, client: &Client, end: ConnectionEnd) {
        let mut nodes = self.nodes.lock();
        if let Some((node, connectivity)) = remove_connection(&mut nodes, client, end)
            && indicates_failure(node, self.own_id, end)
        {
            self.controller
                .report_connectivity(ConnectivityChange { node, connectivity });
        }
    }
}

/// Returns whether the end of a node's last connection suggests that the node has crashed. The broker in this process cannot
/// have crashed. It does not fetch the metadata log over a connection, so it loses its only one whenever a heartbeat times out.
fn indicates_failure(node: NodeId, own_id: NodeId, end: ConnectionEnd) -> bool {
    end != ConnectionEnd::ClosedLocally && node != own_id
}

fn add_connection(nodes: &mut Nodes, client: &Client, node: NodeId, now: Monotonic) -> Option<Connectivity> {
    if node == NodeId::NONE {
        return None;
    }
    let link = Link {
        node,
        used_at: now,
        has_closed_another: false,
    };
    let previous = nodes.insert(client.connection, link);
    let is_new = previous.is_none_or(|known| known.node != node);
    let is_first = is_new && nodes.values().filter(|other| other.node == node).count() == 1;
    if is_first {
        Some(Connectivity::Connected)
    } else {
        is_new.then_some(Connectivity::ConnectionAdded)
    }
}

/// Removes a connection. Returns the peer's node ID and its state if that node has no other connection in use.
fn remove_connection(nodes: &mut Nodes, client: &Client, end: ConnectionEnd) -> Option<(NodeId, Connectivity)> {
    let link = nodes.remove(&client.connection)?;
    nodes.retain(|_, other| other.node != link.node || link.used_at.since(other.used_at) < ABANDONED_AFTER);
    let is_orderly = end == ConnectionEnd::ClosedByPeer;
    let mut is_last = true;
    for other in nodes.values_mut().filter(|other| other.node == link.node) {
        other.has_closed_another |= is_orderly;
        is_last = false;
    }
    let connectivity = if is_orderly || link.has_closed_another {
        Connectivity::Disconnected
    } else {
        Connectivity::Reset
    };
    is_last.then_some((link.node, connectivity))
}

#[cfg(test)]
mod tests {
    use super::ConnectionEnd::{Broken, ClosedByPeer, ClosedLocally};
    use super::*;

    fn close(nodes: &mut Nodes, client: &Client) -> Option<NodeId> {
        remove_connection(nodes, client, ClosedByPeer).map(|(node, _)| node)
    }

    #[test]
    fn only_a_recent_orderly_close_shows_that_the_node_knows_of_the_disconnect() {
        let clients = [(); 2].map(|()| Client::new("CONTROLLER".into(), ([127, 0, 0, 1], 5000).into(), None));
        for (first, is_used_again, second, expected) in [
            (Broken, false, Broken, Connectivity::Reset),
            (Broken, false, ClosedByPeer, Connectivity::Disconnected),
            (ClosedByPeer, false, Broken, Connectivity::Disconnected),
            (ClosedByPeer, true, Broken, Connectivity::Reset),
        ] {
            let mut nodes = Nodes::new();
            for client in &clients {
                add_connection(&mut nodes, client, NodeId(2), Monotonic(0));
            }
            assert_eq!(remove_connection(&mut nodes, &clients[0], first), None);
            if is_used_again {
                add_connection(&mut nodes, &clients[1], NodeId(2), Monotonic(1));
            }
            assert_eq!(
                remove_connection(&mut nodes, &clients[1], second),
                Some((NodeId(2), expected))
            );
        }
    }

    #[test]
    fn a_connection_from_before_a_power_loss_does_not_hide_a_crash() {
        let clients = [(); 3].map(|()| Client::new("CONTROLLER".into(), ([127, 0, 0, 1], 5000).into(), None));
        let mut nodes = Nodes::new();
        for (client, second) in clients.iter().zip([0, 18, 20]) {
            add_connection(
                &mut nodes,
                client,
                NodeId(2),
                Monotonic(0).plus(Duration::from_secs(second)),
            );
        }
        assert_eq!(close(&mut nodes, &clients[2]), None);
        assert_eq!(close(&mut nodes, &clients[1]), Some(NodeId(2)));
        assert_eq!(close(&mut nodes, &clients[0]), None);
    }

    #[test]
    fn only_a_close_by_another_node_indicates_a_failure() {
        assert!(indicates_failure(NodeId(2), NodeId(1), ClosedByPeer));
        assert!(!indicates_failure(NodeId(2), NodeId(1), ClosedLocally));
        assert!(!indicates_failure(NodeId(1), NodeId(1), ClosedByPeer));
    }

    #[test]
    fn a_node_is_disconnected_when_its_last_connection_closes() {
        // All clients have the same peer address, which can happen if they connect to different addresses of this node.
        let clients = [(); 6].map(|()| Client::new("CONTROLLER".into(), ([127, 0, 0, 1], 5000).into(), None));
        let client = |number: usize| clients[number].clone();
        let mut nodes = Nodes::new();
        let [two, three] = [NodeId(2), NodeId(3)];
        assert_eq!(
            add_connection(&mut nodes, &client(1), two, Monotonic(0)),
            Some(Connectivity::Connected)
        );
        assert_eq!(add_connection(&mut nodes, &client(1), two, Monotonic(0)), None);
        assert_eq!(
            add_connection(&mut nodes, &client(2), two, Monotonic(0)),
            Some(Connectivity::ConnectionAdded)
        );
        assert_eq!(
            add_connection(&mut nodes, &client(3), three, Monotonic(0)),
            Some(Connectivity::Connected)
        );
        // A quorum client that is not a node.
        assert_eq!(add_connection(&mut nodes, &client(4), NodeId::NONE, Monotonic(0)), None);
        assert_eq!(close(&mut nodes, &client(4)), None);

        assert_eq!(close(&mut nodes, &client(1)), None);
        assert_eq!(close(&mut nodes, &client(2)), Some(two));
        assert_eq!(
            add_connection(&mut nodes, &client(5), two, Monotonic(0)),
            Some(Connectivity::Connected)
        );
        assert_eq!(close(&mut nodes, &client(3)), Some(three));
        assert_eq!(nodes.len(), 1);
    }
}
