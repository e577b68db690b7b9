//! The voters and observers of the metadata quorum, as its leader reports them (DescribeQuorum).

use klamm_client::ClientError;
use klamm_protocol::messages::describe_quorum_response::ReplicaState;

use super::Cluster;
use crate::failure::Failure;

pub(crate) struct Quorum {
    pub(crate) leader: i32,
    pub(crate) epoch: i32,
    pub(crate) voters: Vec<Replica>,
    /// The observers of the metadata log: all brokers, and any controllers that are not voters.
    pub(crate) observers: Vec<Replica>,
}

/// A replica of the metadata log.
pub(crate) struct Replica {
    pub(crate) id: i32,
    /// The lag in records, or `None` if the replica has never fetched from this leader.
    pub(crate) lag: Option<i64>,
    /// The milliseconds since the replica's last fetch, measured with the leader's clock.
    pub(crate) last_fetch_age_ms: Option<i64>,
}

pub(super) async fn query(cluster: Cluster) -> Result<Quorum, Failure> {
    let leaderless = || Failure::unavailable("No active controller is responding.");
    let admin = cluster.admin().map_err(|_| leaderless())?;
    let partition = match admin.describe_quorum().await {
        Ok(Some(quorum)) => quorum.partition,
        Err(error @ ClientError::Code { .. }) => return Err(error.into()),
        Ok(None) | Err(_) => return Err(leaderless()),
    };
    let leader = partition
        .current_voters
        .iter()
        .find(|voter| voter.replica_id == partition.leader_id);
    let (end, now) = leader.map_or((partition.high_watermark, cluster.now()), |leader| {
        (leader.log_end_offset, leader.last_fetch_timestamp)
    });
    let replica = |state: &ReplicaState| Replica {
        id: state.replica_id,
        lag: (state.log_end_offset >= 0).then(|| (end - state.log_end_offset).max(0)),
        last_fetch_age_ms: (state.last_fetch_timestamp >= 0).then(|| (now - state.last_fetch_timestamp).max(0)),
    };
    let mut voters: Vec<Replica> = partition.current_voters.iter().map(replica).collect();
    voters.sort_by_key(|voter| voter.id);
    Ok(Quorum {
        leader: partition.leader_id,
        epoch: partition.leader_epoch,
        voters,
        observers: partition.observers.iter().map(replica).collect(),
    })
}
