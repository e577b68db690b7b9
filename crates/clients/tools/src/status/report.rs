//! Assembles the status of a cluster, and derives its problems and whether a node is safe to stop.
//!
//! The field names of these types are the JSON output of `klamm status`, so they must not change.

use std::collections::BTreeMap;

use klamm_client::{Admin, Client, ClientConfig, ClientError};
use klamm_io::Io;
use serde::Serialize;

use super::brokers::{self, BrokerState, BrokerStatus};
use super::partitions::{PartitionContext, PartitionSummary, StopImpact};
use super::quorum::QuorumStatus;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClusterStatus {
    pub(super) cluster_id: String,
    pub(super) healthy: bool,
    pub(super) problems: Vec<String>,
    pub(super) features: BTreeMap<String, i16>,
    pub(super) brokers: Vec<BrokerStatus>,
    /// The quorum, or `None` if it could not be described.
    pub(super) quorum: Option<QuorumStatus>,
    pub(super) partitions: PartitionSummary,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) safe_to_stop: Option<StopVerdict>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StopRequest {
    pub(super) node: i32,
    /// Whether outages are accepted that occur even when all replicas and voters are in sync.
    pub(super) accepts_downtime: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StopVerdict {
    pub(super) node: i32,
    pub(super) safe: bool,
    /// The outages that the stop would cause because other replicas or voters are not in sync, and missing information.
    pub(super) reasons: Vec<String>,
    /// The outages that the stop causes even in a healthy cluster, because there are too few replicas or voters.
    pub(super) unavoidable: Vec<String>,
}

impl ClusterStatus {
    /// Reads the status over new connections, so that a broker that hangs affects only the requests for that broker.
    pub(super) async fn read(io: &Io, config: &ClientConfig, stop: Option<StopRequest>) -> Result<Self, ClientError> {
        let connect = || Admin::new(Client::new(io.clone(), config.clone()));
        // Requests for the controller use their own connections, because they block a connection while there is no leader.
        let (admin, controller) = (connect(), connect());
        let cluster = brokers::describe_cluster(&admin).await?;
        let quorum = QuorumStatus::read(&controller).await;
        let mut context = PartitionContext {
            node_to_stop: stop.map(|stop| stop.node),
            ..PartitionContext::default()
        };
        if quorum.is_ok() {
            // Without the reassignments, the replicas that they add count as out of sync, which errs on the safe side.
            context.reassignments = controller.reassignments(None).await.unwrap_or_default();
        }
        let mut brokers = brokers::query_all(&connect(), &cluster.brokers).await;
        let live = brokers.iter().filter(|broker| broker.state == BrokerState::Up);
        context.live_brokers = live.map(|broker| broker.id).collect();
        let partitions = PartitionSummary::read(&admin, &context).await?;
        for broker in &mut brokers {
            broker.load = partitions.by_broker.get(&broker.id).copied().unwrap_or_default();
        }
        let mut problems = partition_problems(&partitions);
        problems.extend(quorum_problems(&quorum));
        problems.extend(brokers.iter().flat_map(broker_problems));
        let responding = brokers.iter().find(|broker| broker.state == BrokerState::Up);
        let quorum = quorum.ok();
        Ok(Self {
            cluster_id: cluster.cluster_id,
            healthy: problems.is_empty(),
            problems,
            features: responding.map(|broker| broker.features.clone()).unwrap_or_default(),
            safe_to_stop: stop.map(|stop| StopVerdict::new(stop, quorum.as_ref(), &partitions)),
            brokers,
            quorum,
            partitions,
        })
    }

    /// Returns `false` only if a node was named and is not safe to stop.
    pub(super) fn is_stop_allowed(&self) -> bool {
        self.safe_to_stop.as_ref().is_none_or(|verdict| verdict.safe)
    }

    /// Returns the reason why a node has not caught up as a broker and as a voter, or `None` if it has.
    pub(super) fn out_of_sync_reason(&self, node: i32) -> Option<String> {
        let Some(quorum) = &self.quorum else {
            return Some("the state of the quorum is unknown".to_owned());
        };
        let voter = quorum.voters.iter().find(|voter| voter.id == node);
        if voter.is_some_and(|voter| !voter.in_sync) {
            return Some("it has not caught up with the quorum leader".to_owned());
        }
        let Some(broker) = self.brokers.iter().find(|broker| broker.id == node) else {
            return voter
                .is_none()
                .then(|| "it is neither a registered broker nor a voter".to_owned());
        };
        match broker.load.out_of_sync_replicas {
            _ if broker.state != BrokerState::Up => Some("it is fenced or unreachable".to_owned()),
            0 => hidden_topic_problem(&self.partitions),
            count => Some(format!("{count} of its replicas are out of sync")),
        }
    }

    /// Returns the first problem that waiting can resolve, or `None` if there is none.
    pub(super) fn pending_problem(&self) -> Option<&String> {
        let reasons = self.safe_to_stop.iter().flat_map(|verdict| &verdict.reasons);
        self.problems.iter().chain(reasons).next()
    }

    /// Returns whether the node to stop is not part of the cluster, which usually means that its ID is mistyped.
    pub(super) fn is_stop_of_unknown_node(&self) -> bool {
        let (Some(verdict), Some(quorum)) = (&self.safe_to_stop, &self.quorum) else {
            return false;
        };
        let brokers = self.brokers.iter().map(|broker| broker.id);
        let voters = quorum.voters.iter().map(|voter| voter.id);
        let others = quorum.observers.iter().chain(self.partitions.by_broker.keys());
        !brokers
            .chain(voters)
            .chain(others.copied())
            .any(|id| id == verdict.node)
    }
}

impl StopVerdict {
    fn new(stop: StopRequest, quorum: Option<&QuorumStatus>, partitions: &PartitionSummary) -> Self {
        let mut reasons = describe_impact(&partitions.stop_when_degraded);
        let mut unavoidable = describe_impact(&partitions.stop_when_in_sync);
        reasons.extend(hidden_topic_problem(partitions));
        let voters = quorum.map_or(&[][..], |quorum| &quorum.voters);
        if quorum.is_none() {
            reasons.push("The state of the quorum is unknown".to_owned());
        } else if voters.iter().any(|voter| voter.id == stop.node) {
            // A voter that is still catching up may be the one that gives the leader its majority.
            let remaining = voters.iter().filter(|voter| voter.in_sync && voter.id != stop.node);
            let (remaining, total) = (remaining.count(), voters.len());
            if remaining <= total / 2 {
                let message = format!("The quorum would lose its majority: {remaining} of {total} voters would remain");
                if remaining + 1 == total {
                    unavoidable.push(message);
                } else {
                    reasons.push(message);
                }
            }
        }
        Self {
            node: stop.node,
            safe: reasons.is_empty() && (unavoidable.is_empty() || stop.accepts_downtime),
            reasons,
            unavoidable,
        }
    }
}

fn describe_impact(impact: &StopImpact) -> Vec<String> {
    let offline = impact.offline.describe("would go offline");
    let under_min_isr = impact.under_min_isr.describe("would be below min.insync.replicas");
    offline.into_iter().chain(under_min_isr).collect()
}

fn partition_problems(partitions: &PartitionSummary) -> Vec<String> {
    let problems = [
        partitions.offline.describe("offline"),
        partitions.under_min_isr.describe("below min.insync.replicas"),
        partitions.under_replicated.describe("under-replicated"),
        hidden_topic_problem(partitions),
    ];
    problems.into_iter().flatten().collect()
}

fn hidden_topic_problem(partitions: &PartitionSummary) -> Option<String> {
    let topic = partitions.hidden_topic.as_ref()?;
    Some(format!(
        "This client is not authorized to describe all topics, for example {topic}, so their state is unknown"
    ))
}

fn quorum_problems(quorum: &Result<QuorumStatus, String>) -> Vec<String> {
    match quorum {
        Ok(quorum) => {
            let lagging = quorum.voters.iter().filter(|voter| !voter.in_sync);
            let problems = lagging.map(|voter| format!("Voter {} is not in sync with the quorum leader", voter.id));
            problems.collect()
        }
        Err(reason) => vec![format!("Cannot describe the quorum: {reason}")],
    }
}

fn broker_problems(broker: &BrokerStatus) -> Vec<String> {
    let id = broker.id;
    let state = match (broker.state, &broker.error) {
        (BrokerState::Fenced, _) => Some(format!(
            "Broker {id} is fenced. Start it, or decommission it if it was removed permanently"
        )),
        (BrokerState::Unreachable, Some(error)) => Some(format!("Broker {id} is unreachable: {error}")),
        (_, Some(error)) => Some(format!("Cannot describe the log directories of broker {id}: {error}")),
        (_, None) => None,
    };
    let offline = broker.disks.iter().filter(|disk| !disk.online);
    let offline = offline.map(|disk| format!("The log directory {} of broker {id} is offline", disk.path));
    state.into_iter().chain(offline).collect()
}

#[cfg(test)]
mod tests {
    use super::super::quorum::VoterStatus;
    use super::*;

    /// Checks the stop of node 1, first without and then with `--accept-downtime`. The voters have IDs from 1.
    #[track_caller]
    fn check(in_sync: &[bool], expected: [bool; 2]) {
        let voter = |(id, &in_sync): (i32, &bool)| VoterStatus { id, in_sync, lag: None };
        let quorum = QuorumStatus {
            leader: 1,
            epoch: 1,
            high_watermark: 0,
            voters: (1..).zip(in_sync).map(voter).collect(),
            observers: Vec::new(),
        };
        let quorum = Some(&quorum).filter(|_| !in_sync.is_empty());
        let is_safe = |accepts_downtime| {
            let stop = StopRequest {
                node: 1,
                accepts_downtime,
            };
            StopVerdict::new(stop, quorum, &PartitionSummary::default()).safe
        };
        assert_eq!([false, true].map(is_safe), expected);
    }

    #[test]
    fn a_voter_is_safe_to_stop_if_a_majority_remains_in_sync() {
        check(&[true, true, true], [true, true]);
        check(&[false, true, true], [true, true]);
        check(&[true, true, false], [false, false]);
        check(&[false, true, false], [false, false]);
        check(&[true, true, true, false], [false, false]);
        check(&[true, true, true, true, false], [true, true]);
        check(&[true, true], [false, true]);
        check(&[true], [false, true]);
    }

    #[test]
    fn no_node_is_safe_to_stop_while_the_quorum_is_unknown() {
        check(&[], [false, false]);
    }
}
