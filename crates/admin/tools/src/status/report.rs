//! Assembles the status of a cluster, and derives its problems and whether a node is safe to stop.
//!
//! The field names of these types are the JSON output of `klamm status`, so they must not change.

use std::collections::BTreeMap;

use klamm_client::{Admin, Client, ClientConfig, ClientError, ClusterView, UnknownView};
use klamm_io::Io;
use serde::Serialize;

use super::brokers::{self, BrokerState, BrokerStatus};
use super::gaps::ReportedGaps;
use super::notes;
use super::partitions::{PartitionContext, PartitionSummary, StopImpact};
use super::quorum::{QuorumStatus, VoterStatus};
use super::verdict::{Unknowns, Verdict};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClusterStatus {
    pub(super) cluster_id: String,
    pub(super) healthy: bool,
    pub(super) verdict: Verdict,
    /// The causes in `unknown`, followed by the problems that were found.
    pub(super) problems: Vec<String>,
    pub(super) unknown: Unknowns,
    /// The states that need no repair, such as maintenance.
    pub(super) notes: Vec<String>,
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
    pub(super) verdict: Verdict,
    /// The outages that the stop would cause because other replicas or voters are not in sync, and missing information.
    pub(super) reasons: Vec<String>,
    /// The outages that the stop causes even in a healthy cluster, because there are too few replicas or voters.
    pub(super) unavoidable: Vec<String>,
}

impl ClusterStatus {
    /// Reads the status over new connections. If no broker can be proven current, the status shows the metadata of any
    /// broker, and all verdicts are unknown. Fails only if no broker responds.
    pub(super) async fn read(io: &Io, config: &ClientConfig, stop: Option<StopRequest>) -> Result<Self, ClientError> {
        let mut admin = Admin::new(Client::new(io.clone(), config.clone()));
        let mut cluster = brokers::describe_cluster(&admin).await?;
        let mut unknown = Unknowns::default();
        let view = admin.client.current_view().await;
        match &view {
            Ok(view) => (admin, cluster) = (view.admin(), view.broker().cluster.clone()),
            Err(cause) => {
                unknown.may_be_stale = true;
                unknown.add_failed_proof(cause);
            }
        }
        let mut quorum = read_quorum(&admin, &view, &mut unknown).await;
        let view = view.ok();
        let mut context = PartitionContext {
            node_to_stop: stop.map(|stop| stop.node),
            ..PartitionContext::default()
        };
        if quorum.is_some() {
            // Without the reassignments, the replicas that they add count as out of sync, which errs on the safe side.
            context.reassignments = admin.reassignments(None).await.unwrap_or_default();
        }
        let barrier = view.as_ref().map(|view| view.broker().metadata_offset);
        let mut brokers = brokers::query_all(&admin, &cluster.brokers, barrier).await;
        if let Some(quorum) = &mut quorum {
            quorum.probe_standbys(&admin, &brokers).await;
        }
        brokers::probe_listeners(&admin, &mut brokers).await;
        context.live_brokers = brokers
            .iter()
            .filter(|broker| broker.is_live())
            .map(|broker| broker.id)
            .collect();
        let impaired = brokers.iter().filter(|broker| !broker.is_reliable());
        context.impaired_brokers = impaired.map(|broker| broker.id).collect();
        context.gaps = ReportedGaps::new(&brokers);
        let mut notes = notes::read(&admin, &mut brokers).await;
        let partitions = PartitionSummary::read(&admin, view.as_ref(), &context, &mut unknown).await;
        let wait = quorum.as_ref().and_then(|quorum| quorum.election_wait);
        notes.extend(notes::read_candidates(&admin, &partitions.leaderless, &context.live_brokers, wait).await);
        for broker in &mut brokers {
            broker.load = partitions.by_broker.get(&broker.id).copied().unwrap_or_default();
        }
        let found = find_problems(&partitions, quorum.as_ref(), &brokers);
        notes.extend_from_slice(&partitions.gaps.notes);
        let verdict = unknown.verdict(!found.is_empty());
        let responding = brokers.iter().find(|broker| broker.is_live());
        Ok(Self {
            cluster_id: cluster.cluster_id,
            healthy: verdict == Verdict::Yes,
            verdict,
            problems: [unknown.causes.clone(), found].concat(),
            features: responding.map(|broker| broker.features.clone()).unwrap_or_default(),
            safe_to_stop: stop.map(|stop| StopVerdict::new(stop, quorum.as_ref(), &partitions, &unknown)),
            unknown,
            notes,
            brokers,
            quorum,
            partitions,
        })
    }

    /// Returns `false` only if a node was named and is not safe to stop.
    pub(super) fn is_stop_allowed(&self) -> bool {
        self.safe_to_stop.as_ref().is_none_or(|verdict| verdict.safe)
    }

    /// Returns whether a node has caught up as a broker and as a voter, with the reason unless the verdict is yes.
    pub(super) fn in_sync_verdict(&self, node: i32) -> (Verdict, String) {
        let quorum = self.quorum.as_ref();
        let reason = quorum.and_then(|quorum| self.out_of_sync_reason(quorum, node));
        match self.unknown.verdict(reason.is_some()) {
            Verdict::Unknown => (Verdict::Unknown, self.unknown.causes.join(". ")),
            verdict => (verdict, reason.unwrap_or_default()),
        }
    }

    fn out_of_sync_reason(&self, quorum: &QuorumStatus, node: i32) -> Option<String> {
        let voter = quorum.voters.iter().find(|voter| voter.id == node);
        if voter.is_some_and(|voter| !voter.in_sync) {
            return Some("it has not caught up with the quorum leader".to_owned());
        }
        if voter.is_some_and(VoterStatus::is_unreachable) {
            return Some("its controller listener is unreachable".to_owned());
        }
        let Some(broker) = self.brokers.iter().find(|broker| broker.id == node) else {
            return voter
                .is_none()
                .then(|| "it is neither a registered broker nor a voter".to_owned());
        };
        match broker.load.out_of_sync_replicas {
            _ if broker.state != BrokerState::Up => Some("it is fenced or unreachable".to_owned()),
            _ if broker.is_stale() => Some("its metadata is stale".to_owned()),
            _ if broker.is_impaired() => Some("it is impaired".to_owned()),
            0 => None,
            count => Some(format!("{count} of its replicas are out of sync")),
        }
    }

    /// Returns the first problem that waiting can resolve, or `None` if there is none or if a permission is missing.
    pub(super) fn pending_problem(&self) -> Option<&String> {
        let reasons = self.safe_to_stop.iter().flat_map(|verdict| &verdict.reasons);
        self.problems
            .iter()
            .chain(reasons)
            .next()
            .filter(|_| !self.unknown.is_denied)
    }

    /// Returns whether the node to stop is not part of the cluster, which usually means that its ID is mistyped.
    pub(super) fn is_stop_of_unknown_node(&self) -> bool {
        let (Some(verdict), Some(quorum)) = (&self.safe_to_stop, &self.quorum) else {
            return false;
        };
        let brokers = self.brokers.iter().map(|broker| broker.id);
        let voters = quorum.voters.iter().map(|voter| voter.id);
        let others = quorum.observers.iter().chain(self.partitions.by_broker.keys());
        let mut members = brokers.chain(voters).chain(others.copied());
        !self.unknown.may_be_stale && !members.any(|id| id == verdict.node)
    }
}

impl StopVerdict {
    fn new(
        stop: StopRequest,
        quorum: Option<&QuorumStatus>,
        partitions: &PartitionSummary,
        unknowns: &Unknowns,
    ) -> Self {
        let mut reasons = describe_impact(&partitions.stop_when_degraded);
        let mut unavoidable = describe_impact(&partitions.stop_when_in_sync);
        let delayed = &partitions.stop_delays_recovery;
        reasons.extend(delayed.describe("would stay offline or below min.insync.replicas"));
        let voters = quorum.map_or(&[][..], |quorum| &quorum.voters);
        if voters.iter().any(|voter| voter.id == stop.node) {
            // A voter that is still catching up may be the one that gives the leader its majority.
            let remaining = voters.iter().filter(|voter| voter.in_sync && voter.id != stop.node);
            let remaining = remaining.filter(|voter| !voter.is_unreachable()).count();
            let total = voters.len();
            if remaining <= total / 2 {
                let message = format!("The quorum would lose its majority: {remaining} of {total} voters would remain");
                if remaining + 1 == total {
                    unavoidable.push(message);
                } else {
                    reasons.push(message);
                }
            }
        }
        let is_accepted = unavoidable.is_empty() || stop.accepts_downtime;
        let verdict = unknowns.verdict(!reasons.is_empty() || !is_accepted);
        reasons.extend(unknowns.causes.iter().cloned());
        Self {
            node: stop.node,
            safe: verdict == Verdict::Yes,
            verdict,
            reasons,
            unavoidable,
        }
    }
}

/// Reads the quorum. Returns `None` only together with a cause in `unknowns`.
async fn read_quorum(
    admin: &Admin,
    view: &Result<ClusterView, UnknownView>,
    unknowns: &mut Unknowns,
) -> Option<QuorumStatus> {
    let result = match view {
        // Another request would only wait for its timeout again.
        Err(UnknownView::NoQuorum { reason, .. }) => Err(reason.clone()),
        _ => QuorumStatus::read(admin).await,
    };
    if let Err(reason) = &result {
        unknowns.causes.push(format!("Cannot describe the quorum: {reason}"));
    }
    result.ok()
}

fn describe_impact(impact: &StopImpact) -> Vec<String> {
    let offline = impact.offline.describe("would go offline");
    let under_min_isr = impact.under_min_isr.describe("would be below min.insync.replicas");
    offline.into_iter().chain(under_min_isr).collect()
}

fn find_problems(
    partitions: &PartitionSummary,
    quorum: Option<&QuorumStatus>,
    brokers: &[BrokerStatus],
) -> Vec<String> {
    let mut found = partition_problems(partitions);
    found.extend(quorum.into_iter().flat_map(quorum_problems));
    found.extend(brokers.iter().flat_map(broker_problems));
    found.extend(
        brokers
            .iter()
            .filter_map(|broker| offline_log_problem(broker, partitions)),
    );
    found.extend(follower_problems(partitions));
    found.extend_from_slice(&partitions.gaps.problems);
    found
}

fn partition_problems(partitions: &PartitionSummary) -> Vec<String> {
    let problems = [
        partitions.offline.describe("offline"),
        partitions.under_min_isr.describe("below min.insync.replicas"),
        partitions.under_replicated.describe("under-replicated"),
    ];
    problems.into_iter().flatten().collect()
}

/// Reports the offline replicas of a running broker, unless an offline disk explains them.
fn offline_log_problem(broker: &BrokerStatus, partitions: &PartitionSummary) -> Option<String> {
    let offline = partitions.offline_replicas.get(&broker.id)?.describe("offline")?;
    let has_healthy_disks = broker.error.is_none() && broker.disks.iter().all(|disk| disk.online);
    has_healthy_disks.then(|| {
        format!(
            "Broker {} is running, but has {offline}. If that persists, search its log for the partition and for `cannot open \
             the log`",
            broker.id
        )
    })
}

fn follower_problems(partitions: &PartitionSummary) -> Vec<String> {
    let problems = partitions.lagging_followers.iter().map(|(follower, leaders)| {
        let noun = if leaders.len() == 1 { "leader" } else { "leaders" };
        let leaders: Vec<String> = leaders.iter().map(i32::to_string).collect();
        format!(
            "Broker {follower} is out of sync with {noun} {}. If it does not catch up, check its disks and the network \
             between them",
            leaders.join(", ")
        )
    });
    problems.collect()
}

fn quorum_problems(quorum: &QuorumStatus) -> Vec<String> {
    let lagging = quorum.voters.iter().filter(|voter| !voter.in_sync);
    let problems = lagging.map(|VoterStatus { id, replaced_directory, .. }| match replaced_directory {
        Some(directory) => format!(
            "Voter {id} runs with a new metadata directory, so it cannot vote. Run `klamm metadata-quorum remove-controller \
             --controller-id {id} --controller-directory-id={directory}`, and then `add-controller` on that node"
        ),
        None => format!("Voter {id} is not in sync with the quorum leader"),
    });
    let unreachable = quorum.voters.iter().filter(|voter| voter.is_unreachable());
    let unreachable = unreachable.map(|voter| {
        format!(
            "Voter {} is unreachable at its controller listener, which can block the next election. Check its firewall \
             and its advertised address",
            voter.id
        )
    });
    problems.chain(unreachable).collect()
}

fn broker_problems(broker: &BrokerStatus) -> Vec<String> {
    let id = broker.id;
    let state = match (broker.state, &broker.error) {
        (BrokerState::Fenced, _) if broker.version.is_some() => Some(format!(
            "Broker {id} is fenced, but running. Check its log, its disks and its connection to the controllers"
        )),
        (BrokerState::Fenced, _) if broker.has_timed_out => Some(format!(
            "Broker {id} is fenced. It does not respond at {}: if it is running, check the firewall and its log. Otherwise \
             start it, or decommission it if it was removed permanently",
            broker.address
        )),
        (BrokerState::Fenced, _) => Some(format!(
            "Broker {id} is fenced. It does not respond: start it if it is stopped, or decommission it if it was removed \
             permanently"
        )),
        (BrokerState::Unreachable, Some(error)) => Some(format!(
            "Broker {id} is unreachable: {error}. If it runs, check that clients can connect to its advertised address {}",
            broker.address
        )),
        (_, Some(error)) => Some(format!("Cannot describe the log directories of broker {id}: {error}")),
        (_, None) => None,
    };
    let offline = broker.disks.iter().filter(|disk| !disk.online);
    let offline = offline.map(|disk| format!("The log directory {} of broker {id} is offline", disk.path));
    let stale = broker.is_stale().then(|| {
        format!("Broker {id} has stale metadata. Check its metadata disk and its connection to the controllers")
    });
    let impaired = broker.impairments.iter().flatten();
    let impaired = impaired.map(|reason| format!("Broker {id} is impaired: {reason}"));
    let remote = broker.remote_storage_problems.iter().flatten();
    let remote = remote.map(|problem| format!("Tiered storage on broker {id}: {problem}"));
    let corrupt = broker.corrupt_segments.filter(|count| *count > 0).map(|count| {
        format!(
            "Broker {id} has corrupt segments ({count}), which its log names. Start every stopped replica, and follow \
             the runbook for data corruption before you skip or delete records, because another replica may have them"
        )
    });
    state
        .into_iter()
        .chain(impaired)
        .chain(stale)
        .chain(offline)
        .chain(corrupt)
        .chain(remote)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the stop of node 1, first without and then with `--accept-downtime`. The voters have IDs from 1.
    #[track_caller]
    fn check(in_sync: &[bool], expected: [bool; 2]) {
        let voter = |(id, &in_sync): (i32, &bool)| VoterStatus {
            id,
            in_sync,
            lag: None,
            reachable: None,
            replaced_directory: None,
        };
        let quorum = QuorumStatus {
            election_wait: None,
            leader: 1,
            epoch: 1,
            high_watermark: 0,
            voters: (1..).zip(in_sync).map(voter).collect(),
            observers: Vec::new(),
        };
        let is_safe = |accepts_downtime| {
            let stop = StopRequest {
                node: 1,
                accepts_downtime,
            };
            StopVerdict::new(stop, Some(&quorum), &PartitionSummary::default(), &Unknowns::default()).safe
        };
        assert_eq!([false, true].map(is_safe), expected);
    }

    #[test]
    fn an_impairment_is_a_problem() {
        let broker = BrokerStatus {
            state: BrokerState::Up,
            impairments: Some(vec!["a thread hangs".to_owned()]),
            ..BrokerStatus::default()
        };
        assert_eq!(broker_problems(&broker), ["Broker 0 is impaired: a thread hangs"]);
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
}
