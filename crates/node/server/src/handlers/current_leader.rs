//! Looks up a partition's current leader to include with a not-leader error, saving the client a Metadata request (KIP-951).

use klamm_types::{LeaderEpoch, NodeId, PartitionId};

use crate::authorization::Operation;
use crate::fetch_session::TopicRef;
use crate::session::{NodeAddress, Session};

pub(super) struct CurrentLeader {
    pub(super) id: NodeId,
    pub(super) epoch: LeaderEpoch,
    /// The leader's address, or `None` if the leader is not reachable on the client's listener.
    pub(super) address: Option<NodeAddress>,
}

impl CurrentLeader {
    /// Returns the leader, or `None` if the partition does not exist or the client is not authorized.
    pub(super) fn find(
        session: &Session<'_>,
        topic: &TopicRef,
        partition: PartitionId,
        operation: Operation,
    ) -> Option<Self> {
        let metadata = session.metadata();
        let topic = match topic {
            TopicRef::Name(name) => metadata.topic(name, operation),
            TopicRef::Id(id) => metadata.topic_with_id(*id, operation),
        };
        let partition = topic.ok()?.partition(partition)?;
        Some(Self {
            id: partition.leader,
            epoch: partition.leader_epoch,
            address: metadata.endpoint(partition.leader, &session.call.client.listener),
        })
    }
}

/// Writes a [`CurrentLeader`] to a partition's result, and adds its address to the response's endpoints unless they have
/// it. This is a macro because each API has its own types for both.
macro_rules! report_leader {
    ($leader:ident, $result:ident, $endpoints:expr, $endpoint:ident) => {
        $result.current_leader.leader_id = $leader.id.0;
        $result.current_leader.leader_epoch = $leader.epoch.0;
        let is_known = $endpoints.iter().any(|known| known.node_id == $leader.id.0);
        if let Some(address) = $leader.address.filter(|_| !is_known) {
            $endpoints.push($endpoint {
                node_id: $leader.id.0,
                host: address.host,
                port: i32::from(address.port),
                rack: address.rack,
                ..Default::default()
            });
        }
    };
}
pub(super) use report_leader;
