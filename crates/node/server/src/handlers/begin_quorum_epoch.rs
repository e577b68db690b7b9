//! BeginQuorumEpoch: a new quorum leader announces itself (KIP-595).

use std::sync::Arc;

use klamm_protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use klamm_quorum::RequestOrigin;

use crate::controller::ControllerNode;
use crate::request::{Call, ClusterAccess, HandlerOutcome, Origin};

pub(crate) fn handle(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    _: Origin,
    _: ClusterAccess,
    request: BeginQuorumEpochRequest,
) -> HandlerOutcome {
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
