//! BeginQuorumEpoch: a new quorum leader announces itself (KIP-595). The controller records whether that leader runs Klamm.

use std::sync::Arc;

use klamm_protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use klamm_quorum::RequestOrigin;
use klamm_raft::LeaderAndEpoch;
use klamm_types::{LeaderEpoch, NodeId};

use crate::controller::ControllerNode;
use crate::request::{Call, ClusterAccess, HandlerOutcome, Origin};

pub(crate) fn handle(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    _: Origin,
    _: ClusterAccess,
    request: BeginQuorumEpochRequest,
) -> HandlerOutcome {
    if let Some(partition) = request.topics.first().and_then(|topic| topic.partitions.first()) {
        let leader = LeaderAndEpoch {
            leader: Some(NodeId(partition.leader_id)),
            epoch: LeaderEpoch(partition.leader_epoch),
        };
        node.links.record_leader(call.client, leader);
    }
    let quorum = node.quorum.clone();
    let via = RequestOrigin {
        listener: call.client.listener.clone(),
        version: call.version,
    };
    HandlerOutcome::defer(
        call.to,
        async move { Ok(quorum.begin_quorum_epoch(&via, request).await) },
    )
}
