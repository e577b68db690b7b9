//! Tracks which other nodes are connected to this controller.
//!
//! This module notifies the controller when a node closes its last connection and when the node reconnects. The kernel
//! closes all sockets of a crashed process, so the controller detects a crash this way. The loss of one connection among
//! several is not reported, because nodes close connections for many reasons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_controller::{Connectivity, ConnectivityChange};
use klamm_io::{Clock, Monotonic};
use klamm_quorum::ControllerHandle;
use klamm_raft::LeaderAndEpoch;
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::request::{Client, ConnectionId};

pub(crate) struct NodeLinks {
    controller: ControllerHandle,
    clock: Arc<dyn Clock>,
    own_id: NodeId,
    nodes: Mutex<Nodes>,
}

/// Maps each open connection from another node to that node's ID and the time of its last request.
type Nodes = BTreeMap<ConnectionId, (NodeId, Monotonic)>;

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
        let previous = self.nodes.lock().get(&client.connection).map(|(_, at)| period(*at));
        self.record_peer(client, node);
        if node != NodeId::NONE && client.runs_klamm() && previous != Some(period(self.clock.monotonic())) {
            let connectivity = Connectivity::Fetching;
            self.controller
                .report_connectivity(ConnectivityChange { node, connectivity });
        }
    }

    /// Records that the peer has announced itself as the quorum leader.
    pub(crate) fn record_leader(&self, client: &Client, leader: LeaderAndEpoch) {
        if client.runs_klamm() {
            self.controller.report_klamm_leader(leader);
        }
    }

    /// Records that a connection closed, and notifies the controller if the peer may have failed. Returns such a peer.
    pub(crate) fn record_close(&self, client: &Client, is_by_peer: bool) -> Option<NodeId> {
        let mut nodes = self.nodes.lock();
        let disconnected =
            remove_connection(&mut nodes, client).filter(|node| indicates_failure(*node, self.own_id, is_by_peer));
        if let Some(node) = disconnected {
            let connectivity = Connectivity::Disconnected;
            self.controller
                .report_connectivity(ConnectivityChange { node, connectivity });
        }
        disconnected
    }
}

/// Returns whether the end of a node's last connection suggests that the node has crashed. The broker in this process cannot
/// have crashed. It does not fetch the metadata log over a connection, so it loses its only one whenever a heartbeat times out.
fn indicates_failure(node: NodeId, own_id: NodeId, is_by_peer: bool) -> bool {
    is_by_peer && node != own_id
}

fn add_connection(nodes: &mut Nodes, client: &Client, node: NodeId, now: Monotonic) -> Option<Connectivity> {
    if node == NodeId::NONE {
        return None;
    }
    let previous = nodes.insert(client.connection, (node, now));
    let is_new = previous.is_none_or(|(known, _)| known != node);
    let is_first = is_new && nodes.values().filter(|(other, _)| *other == node).count() == 1;
    if is_first {
        Some(Connectivity::Connected)
    } else {
        is_new.then_some(Connectivity::ConnectionAdded)
    }
}

/// Removes a connection. Returns the peer's node ID if that node has no other connection in use.
fn remove_connection(nodes: &mut Nodes, client: &Client) -> Option<NodeId> {
    let (node, last_used_at) = nodes.remove(&client.connection)?;
    nodes.retain(|_, (other, used_at)| *other != node || last_used_at.since(*used_at) < ABANDONED_AFTER);
    nodes.values().all(|(other, _)| *other != node).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(remove_connection(&mut nodes, &clients[2]), None);
        assert_eq!(remove_connection(&mut nodes, &clients[1]), Some(NodeId(2)));
        assert_eq!(remove_connection(&mut nodes, &clients[0]), None);
    }

    #[test]
    fn only_a_close_by_another_node_indicates_a_failure() {
        assert!(indicates_failure(NodeId(2), NodeId(1), true));
        assert!(!indicates_failure(NodeId(2), NodeId(1), false));
        assert!(!indicates_failure(NodeId(1), NodeId(1), true));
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
        assert_eq!(remove_connection(&mut nodes, &client(4)), None);

        assert_eq!(remove_connection(&mut nodes, &client(1)), None);
        assert_eq!(remove_connection(&mut nodes, &client(2)), Some(two));
        assert_eq!(
            add_connection(&mut nodes, &client(5), two, Monotonic(0)),
            Some(Connectivity::Connected)
        );
        assert_eq!(remove_connection(&mut nodes, &client(3)), Some(three));
        assert_eq!(nodes.len(), 1);
    }
}
