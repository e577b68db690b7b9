//! Determines which voters of the metadata quorum are in sync.
//!
//! The lag alone is not enough, because a voter that has just crashed has no lag. A voter is in sync only if it fetches
//! after this tool's first request, and has reached the high watermark of that moment. All timestamps are the leader's.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::BrokerQuery;
use klamm_client::{Admin, QuorumDescription, VoterProbe};
use klamm_io::time;
use klamm_protocol::messages::describe_quorum_response::ReplicaState;
use klamm_types::Uuid;
use serde::Serialize;

use super::brokers::{self, BrokerStatus, PROBES_MAX};
use crate::java;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct QuorumStatus {
    pub(super) leader: i32,
    pub(super) epoch: i32,
    pub(super) high_watermark: i64,
    pub(super) voters: Vec<VoterStatus>,
    pub(super) observers: Vec<i32>,
    #[serde(skip)]
    pub(super) election_wait: Option<Duration>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VoterStatus {
    pub(super) id: i32,
    pub(super) in_sync: bool,
    /// The number of records by which the voter trails the leader, or `None` if it has not fetched from this leader.
    pub(super) lag: Option<i64>,
    /// Whether a broker can connect to the voter's controller listener, or `None` if no broker has probed it.
    pub(super) reachable: Option<bool>,
    /// The voter's directory ID, if its node now fetches as an observer with another one.
    #[serde(skip)]
    pub(super) replaced_directory: Option<Uuid>,
}

impl VoterStatus {
    pub(super) fn is_unreachable(&self) -> bool {
        self.reachable == Some(false)
    }

    /// Requests probes from healthy Klamm brokers on other nodes until one succeeds.
    async fn probe(&mut self, admin: &Admin, brokers: &[BrokerStatus]) {
        let mut failures = 0;
        for broker in brokers {
            if broker.id == self.id || !broker.can_probe() {
                continue;
            }
            let query = BrokerQuery::VoterProbe { voter: self.id };
            let request = Box::pin(brokers::request_probe(admin, broker, &query));
            let result = time::timeout(VoterProbe::TIMEOUT * 2, request).await;
            self.reachable = result.ok().flatten().or(self.reachable);
            if self.reachable == Some(true) {
                return;
            }
            failures += 1;
            if failures == PROBES_MAX {
                return;
            }
        }
    }
}

impl QuorumStatus {
    /// Polls the quorum until all voters are in sync, or until a running voter must have fetched. The error is a message.
    pub(super) async fn read(admin: &Admin) -> Result<Self, String> {
        let mut baseline = describe(admin).await?;
        let mut status = Self::compare(&baseline, &baseline);
        for _ in 0..POLLS_MAX {
            if status.voters.iter().all(|voter| voter.in_sync) {
                break;
            }
            time::sleep(POLL_INTERVAL).await;
            let current = describe(admin).await?;
            if current.partition.leader_epoch != baseline.partition.leader_epoch {
                baseline = current.clone();
            }
            status = Self::compare(&baseline, &current);
        }
        Ok(status)
    }

    /// Probes the standby voters that are in sync. A voter fetches over its own connections, so it stays in sync even if it
    /// can receive no vote request.
    pub(super) async fn probe_standbys(&mut self, admin: &Admin, brokers: &[BrokerStatus]) {
        let mut probes = Vec::new();
        for voter in &mut self.voters {
            if voter.in_sync && voter.id != self.leader {
                probes.push(voter.probe(admin, brokers));
            }
        }
        join_all(probes).await;
    }

    /// Evaluates `latest` against an earlier response of the same leader.
    fn compare(baseline: &QuorumDescription, latest: &QuorumDescription) -> Self {
        let current = &latest.partition;
        let leader_end = latest
            .leader_state()
            .map_or(current.high_watermark, |leader| leader.log_end_offset);
        let is_replaced = |voter: &ReplicaState| {
            current.observers.iter().any(|observer| {
                observer.replica_id == voter.replica_id
                    && observer.replica_directory_id != voter.replica_directory_id
                    && latest.has_fetched_since(observer, baseline)
            })
        };
        let voter_status = |voter: &ReplicaState| VoterStatus {
            id: voter.replica_id,
            in_sync: voter.replica_id == current.leader_id
                || latest.has_fetched_since(voter, baseline)
                    && voter.log_end_offset >= baseline.partition.high_watermark,
            lag: (voter.log_end_offset >= 0).then(|| leader_end.saturating_sub(voter.log_end_offset).max(0)),
            reachable: None,
            replaced_directory: is_replaced(voter).then_some(voter.replica_directory_id),
        };
        let mut voters: Vec<VoterStatus> = current.current_voters.iter().map(voter_status).collect();
        voters.sort_by_key(|voter| voter.id);
        let mut observers: Vec<i32> = current.observers.iter().map(|observer| observer.replica_id).collect();
        observers.sort_unstable();
        observers.dedup();
        Self {
            leader: current.leader_id,
            epoch: current.leader_epoch,
            high_watermark: current.high_watermark,
            voters,
            observers,
            election_wait: latest.election_wait(),
        }
    }
}

async fn describe(admin: &Admin) -> Result<QuorumDescription, String> {
    // A broker holds the request for a minute while the quorum has no leader.
    let timeout = admin.client.config().connection.request_timeout;
    match time::timeout(timeout, admin.describe_quorum()).await {
        Ok(Ok(Some(quorum))) => Ok(quorum),
        Ok(Ok(None)) => Err("the response has no metadata partition".to_owned()),
        Ok(Err(error)) => Err(java::error_message(&error)),
        Err(_) => Err(format!("no leader responded within {} ms", timeout.as_millis())),
    }
}

/// An idle voter fetches every 500 ms, and starts an election after 2 seconds without a response. The polls span 3 seconds.
const POLLS_MAX: usize = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::describe_quorum_response::PartitionData;

    use super::*;

    /// Builds a response from the log end offset and the last fetch time of each voter. Voter 1 is the leader.
    fn response(high_watermark: i64, voters: &[(i64, i64)]) -> QuorumDescription {
        let state = |(replica_id, &(log_end_offset, last_fetch_timestamp)): (i32, &(i64, i64))| ReplicaState {
            replica_id,
            log_end_offset,
            last_fetch_timestamp,
            ..Default::default()
        };
        let partition = PartitionData {
            leader_id: 1,
            high_watermark,
            current_voters: (1..).zip(voters).map(state).collect(),
            ..Default::default()
        };
        let nodes = Vec::new();
        QuorumDescription { partition, nodes }
    }

    #[test]
    fn a_voter_is_in_sync_only_if_it_is_fetching_and_has_caught_up() {
        let baseline = response(50, &[(50, 1000), (50, 999), (50, 999), (10, 999), (-1, -1)]);
        let current = response(52, &[(53, 1400), (51, 1300), (50, 999), (20, 1300), (-1, -1)]);
        let voters = QuorumStatus::compare(&baseline, &current).voters;
        let found: Vec<_> = voters.iter().map(|voter| (voter.in_sync, voter.lag)).collect();
        let expected = [
            (true, Some(0)),
            (true, Some(2)),
            (false, Some(3)),
            (false, Some(33)),
            (false, None),
        ];
        assert_eq!(found, expected);
    }
}
