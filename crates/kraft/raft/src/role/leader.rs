//! Leader: the only node that appends in its epoch. It determines the high watermark.
//!
//! It resigns when a majority of the voters has not fetched within a timeout (check quorum), so that a partitioned
//! leader does not keep clients waiting.

use std::collections::{BTreeMap, BTreeSet};

use klamm_types::{ErrorCode, NodeId, Offset};

use crate::message::{BeginQuorumEpochRequest, FetchRequest, Request};
use crate::quorum_state::QuorumState;
use crate::raft::NEVER;
use crate::role::{PollResult, Role};
use crate::voter_change::PendingVoterChanges;
use crate::{
    ControlRecord, Effect, Effects, KRaftVersion, Peer, Raft, ReplicaKey, ReplicatedLog, RequestId, UpgradeError,
    Voter, VoterSet,
};

#[derive(Debug)]
pub(crate) struct Leader {
    local: ReplicaKey,
    pub(crate) epoch_start: Offset,
    voters: BTreeMap<NodeId, ReplicaProgress>,
    /// The replication progress of the replicas that fetch but are not voters. The leader itself is included once it is
    /// removed from the voter set.
    observers: BTreeMap<ReplicaKey, ReplicaProgress>,
    /// The voters that have fetched since the check quorum timer was last reset.
    fetched_voters: BTreeSet<NodeId>,
    pub(crate) check_quorum_deadline: u64,
    begin_quorum_deadline: u64,
    /// Fetches that are waiting for new data.
    pub(crate) parked: Vec<ParkedFetch>,
    pub(crate) changes: PendingVoterChanges,
    /// With kraft.version 0, the voters with the directory IDs and endpoints that they reported to this leader.
    pub(crate) volatile_voters: Option<VoterSet>,
    pub(crate) is_resigning: bool,
}

/// A replica's replication progress, as reported by its fetches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub key: ReplicaKey,
    /// The end offset of the replica's synced log, or `None` if it is not yet known in this epoch.
    pub end: Option<Offset>,
    /// The time of the replica's last fetch, on the event clock. `None` for the leader itself.
    pub last_fetch_ms: Option<u64>,
    /// The last time that the replica was fully caught up with the leader.
    pub last_caught_up_ms: Option<u64>,
    /// The leader's log end offset at the time of the replica's last fetch.
    leader_end: Option<Offset>,
}

#[derive(Debug)]
pub(crate) struct ParkedFetch {
    pub(crate) id: RequestId,
    pub(crate) request: FetchRequest,
    pub(crate) deadline: u64,
}

impl Leader {
    pub(crate) fn new(local: ReplicaKey, epoch_start: Offset, voters: &VoterSet, check_quorum_deadline: u64) -> Self {
        let progress = |voter: &Voter| (voter.key.id, ReplicaProgress::new(voter.key));
        Self {
            local,
            epoch_start,
            voters: voters.iter().map(progress).collect(),
            observers: BTreeMap::new(),
            fetched_voters: BTreeSet::new(),
            check_quorum_deadline,
            begin_quorum_deadline: 0,
            parked: Vec::new(),
            changes: PendingVoterChanges::default(),
            volatile_voters: None,
            is_resigning: false,
        }
    }

    /// Records that the leader's own log is synced up to `end`.
    pub(crate) fn record_flush(&mut self, end: Offset) {
        let local = self.local;
        if let Some(progress) = self.progress_mut(local) {
            assert!(
                progress.end.is_none_or(|before| before <= end),
                "the leader's log end offset decreased to {end}"
            );
            progress.end = Some(end);
        }
    }

    /// Records a fetch from `offset`, which means that the replica has synced a prefix of the leader's log up to that offset.
    pub(crate) fn record_fetch(&mut self, key: ReplicaKey, now: u64, offset: Offset, leader_end: Offset) {
        let Some(progress) = self.progress_mut(key) else {
            return;
        };
        if offset >= leader_end {
            progress.last_caught_up_ms = progress.last_caught_up_ms.max(Some(now));
        } else if progress.leader_end.is_some_and(|before| offset >= before) {
            progress.last_caught_up_ms = progress.last_caught_up_ms.max(progress.last_fetch_ms);
        }
        progress.leader_end = Some(leader_end);
        progress.last_fetch_ms = progress.last_fetch_ms.max(Some(now));
        progress.end = Some(offset);
    }

    /// Returns the largest offset that a majority of the voters has synced (Raft §5.3).
    pub(crate) fn majority_end(&self) -> Option<Offset> {
        let mut ends: Vec<Option<Offset>> = self.voters.values().map(|progress| progress.end).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(ends.len() / 2).copied().flatten()
    }

    /// Applies a new voter set. A replica keeps its progress when it changes from observer to voter or back.
    pub(crate) fn update_voters(&mut self, voters: &VoterSet) {
        let mut previous = std::mem::take(&mut self.voters);
        for voter in voters.iter() {
            let known = match previous.remove(&voter.key.id) {
                Some(progress) if progress.key.matches(voter.key) => Some(progress),
                Some(other) => {
                    self.observers.insert(other.key, other);
                    self.observers.remove(&voter.key)
                }
                None => self.observers.remove(&voter.key),
            };
            let mut progress = known.unwrap_or_else(|| ReplicaProgress::new(voter.key));
            progress.key = voter.key;
            self.voters.insert(voter.key.id, progress);
        }
        for (_, progress) in previous {
            self.observers.insert(progress.key, progress);
        }
        self.fetched_voters.retain(|id| self.voters.contains_key(id));
    }

    /// Records a fetch for check quorum. Returns `true`, and starts a new round, once a majority of the voters has fetched.
    pub(crate) fn record_fetch_for_check_quorum(&mut self, key: ReplicaKey) -> bool {
        if self
            .voters
            .get(&key.id)
            .is_some_and(|progress| progress.key.matches(key))
        {
            self.fetched_voters.insert(key.id);
        }
        let majority = self.voters.len() / 2 + 1;
        let needed = if self.voters.contains_key(&self.local.id) {
            majority - 1
        } else {
            majority
        };
        let is_majority = self.fetched_voters.len() >= needed;
        if is_majority {
            self.fetched_voters.clear();
        }
        is_majority
    }

    /// Returns whether an observer has fetched recently and has been fully caught up at least once in this epoch.
    pub(crate) fn is_caught_up(&self, key: ReplicaKey, now: u64) -> bool {
        self.observers.get(&key).is_some_and(|progress| {
            let is_recent = progress
                .last_fetch_ms
                .is_some_and(|at| now.saturating_sub(at) < CAUGHT_UP_WITHIN_MS);
            progress.last_caught_up_ms.is_some() && is_recent
        })
    }

    /// Returns the other voters, longest log first.
    pub(crate) fn successors(&self) -> Vec<ReplicaKey> {
        let mut others: Vec<_> = self
            .voters
            .values()
            .filter(|progress| !progress.key.matches(self.local))
            .collect();
        others.sort_by(|a, b| b.end.cmp(&a.end).then(a.key.cmp(&b.key)));
        others.iter().map(|progress| progress.key).collect()
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &ReplicaProgress> {
        self.voters.values()
    }

    pub(crate) fn observers(&self) -> impl Iterator<Item = &ReplicaProgress> {
        self.observers.values()
    }

    pub(crate) fn expire_inactive_observers(&mut self, now: u64) {
        let local = self.local;
        self.observers.retain(|key, progress| {
            let is_inactive = progress
                .last_fetch_ms
                .is_none_or(|at| now.saturating_sub(at) >= OBSERVER_SESSION_MS);
            *key == local || !is_inactive
        });
    }

    /// Returns the other voters that have not fetched for `timeout_ms`, and so may not know the leader.
    fn inactive_voters(&self, now: u64, timeout_ms: u64) -> Vec<ReplicaKey> {
        let is_inactive = |progress: &&ReplicaProgress| {
            progress
                .last_fetch_ms
                .is_none_or(|at| now.saturating_sub(at) >= timeout_ms)
        };
        let others = self.voters.values().filter(|progress| progress.key.id != self.local.id);
        others.filter(is_inactive).map(|progress| progress.key).collect()
    }

    fn progress_mut(&mut self, key: ReplicaKey) -> Option<&mut ReplicaProgress> {
        if self
            .voters
            .get(&key.id)
            .is_some_and(|progress| progress.key.matches(key))
        {
            return self.voters.get_mut(&key.id);
        }
        if self.observers.len() >= OBSERVERS_MAX && !self.observers.contains_key(&key) {
            return None;
        }
        Some(self.observers.entry(key).or_insert_with(|| ReplicaProgress::new(key)))
    }

    /// Completes the parked fetches that have new records or a new high watermark, or whose wait has expired.
    pub(crate) fn complete_parked_fetches(
        &mut self,
        now: u64,
        state: &QuorumState,
        log: &ReplicatedLog,
    ) -> Vec<Effect> {
        let end = log.end().offset;
        let high_watermark = log.high_watermark().unwrap_or(Offset::UNKNOWN);
        let is_due = |parked: &ParkedFetch| {
            parked.deadline <= now || parked.request.offset < end || parked.request.high_watermark < high_watermark
        };
        let (due, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.parked).into_iter().partition(is_due);
        self.parked = waiting;
        let respond = |parked: ParkedFetch| Effect::Reply {
            to: parked.id,
            reply: log.fetch_reply(state.common_fields(ErrorCode::NONE), log.records_for(&parked.request)),
        };
        due.into_iter().map(respond).collect()
    }

    /// Records a static voter's directory ID and endpoints for a later kraft.version upgrade.
    pub(crate) fn update_volatile_voter(&mut self, voter: Voter) -> ErrorCode {
        if !voter.kraft_versions.contains(KRaftVersion::V0) {
            return ErrorCode::INVALID_REQUEST;
        }
        // The in-memory voter set is `None` during a kraft.version upgrade whose record has not reached the log yet.
        let Some(voters) = &self.volatile_voters else {
            return ErrorCode::REQUEST_TIMED_OUT;
        };
        match voters.with_updated_by_id(voter) {
            Some(updated) => {
                self.volatile_voters = Some(updated);
                ErrorCode::NONE
            }
            None => ErrorCode::VOTER_NOT_FOUND,
        }
    }

    /// Returns the voter set that a kraft.version upgrade writes, or `None` if the version does not change.
    pub(crate) fn check_upgrade(&self, from: KRaftVersion, to: KRaftVersion) -> Result<Option<VoterSet>, UpgradeError> {
        if from == to {
            return Ok(None);
        }
        let Some(voters) = self.volatile_voters.clone().filter(|_| from < to) else {
            let from = from.level();
            let to = to.level();
            return Err(UpgradeError::Downgrade { from, to });
        };
        if voters.iter().any(|voter| !voter.kraft_versions.contains(to)) {
            return Err(UpgradeError::NotSupportedByAllVoters { to: to.level() });
        }
        if voters.iter().any(|voter| voter.key.directory_id.is_none()) {
            let voters = voters.to_string();
            return Err(UpgradeError::UnknownDirectory { voters });
        }
        Ok(Some(voters))
    }
}

impl ReplicaProgress {
    fn new(key: ReplicaKey) -> Self {
        Self {
            key,
            end: None,
            last_fetch_ms: None,
            last_caught_up_ms: None,
            leader_end: None,
        }
    }
}

impl Raft {
    pub(crate) fn poll_leader(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        let Role::Leader(leader) = &mut self.role else {
            return PollResult::At(NEVER);
        };
        let checks_quorum = leader.voters.len() > 1 || !leader.voters.contains_key(&leader.local.id);
        let has_lost_quorum = checks_quorum && now >= leader.check_quorum_deadline;
        if self.is_stopping || leader.is_resigning || has_lost_quorum {
            self.resign(now, effects);
            return PollResult::Again;
        }
        leader.expire_inactive_observers(now);
        let check_quorum = if checks_quorum {
            leader.check_quorum_deadline
        } else {
            NEVER
        };
        let mut replies = leader.changes.expire(now);
        replies.extend(leader.complete_parked_fetches(now, &self.state, &self.log));
        let parked = leader.parked.iter().map(|parked| parked.deadline);
        let deadline = parked.fold(check_quorum.min(leader.changes.deadline()), u64::min);
        self.emit_all(replies, effects);
        PollResult::At(self.send_begin_quorum_epoch(now, effects).min(deadline))
    }

    fn send_begin_quorum_epoch(&mut self, now: u64, effects: &mut Effects) -> u64 {
        let period = self.config.timeouts.fetch_timeout_ms / 2;
        let Role::Leader(leader) = &mut self.role else {
            return NEVER;
        };
        if now < leader.begin_quorum_deadline {
            return leader.begin_quorum_deadline;
        }
        leader.begin_quorum_deadline = now.saturating_add(period.max(1));
        let until = if leader.voters.len() > 1 {
            leader.begin_quorum_deadline
        } else {
            NEVER
        };
        for voter in leader.inactive_voters(now, period) {
            let Some(endpoint) = self.membership.voter_endpoint(voter.id) else {
                continue;
            };
            let request = Request::BeginQuorumEpoch(BeginQuorumEpochRequest {
                leader: self.config.local.key.id,
                epoch: self.state.epoch(),
                voter: Some(voter),
                leader_endpoints: self.config.local.endpoints.clone(),
            });
            self.send(now, Peer::Node(voter.id), endpoint, request, effects);
        }
        until
    }
}

/// Returns the first records of a leader's epoch, starting with the leader change record. With dynamic voters, the
/// kraft.version and the voter set follow in two cases: the leader's own entry in the voter set is outdated, or the log has
/// no voter set yet. In the second case `voters_offset` is -1, because the voters come from the bootstrap snapshot.
pub(crate) fn epoch_start_records(
    leader: &Voter,
    voters: &VoterSet,
    voters_offset: Option<Offset>,
    version: KRaftVersion,
    granting_voters: Vec<NodeId>,
) -> Vec<ControlRecord> {
    let mut records = vec![ControlRecord::LeaderChange {
        leader: leader.key.id,
        voters: voters.ids(),
        granting_voters,
    }];
    if version.has_dynamic_voters()
        && (voters_offset == Some(Offset(-1)) || voters.is_outdated(leader))
        && let Some(updated) = voters.with_updated(leader.clone())
    {
        records.push(ControlRecord::KRaftVersion(version));
        records.push(ControlRecord::Voters(updated));
    }
    records
}

/// A replica must have fetched within this time to be added as a voter (as Kafka's `LeaderState`).
const CAUGHT_UP_WITHIN_MS: u64 = 3_600_000;
/// The leader stops tracking an observer that has not fetched for this long.
const OBSERVER_SESSION_MS: u64 = 300_000;
/// The maximum number of tracked observers. Further observers are served but not tracked.
const OBSERVERS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: i32) -> ReplicaKey {
        ReplicaKey {
            id: NodeId(id),
            directory_id: None,
        }
    }

    fn set(ids: &[i32]) -> VoterSet {
        let voters = ids.iter().map(|id| (NodeId(*id), "localhost".to_owned(), 9093));
        VoterSet::from_static_voters("CONTROLLER", voters)
    }

    #[test]
    fn the_majority_end_counts_only_voters() {
        let check = |voters: &[i32], ends: &[(i32, i64)], expected: Option<i64>| {
            let mut leader = Leader::new(key(1), Offset(0), &set(voters), 0);
            leader.record_flush(Offset(10));
            for (id, end) in ends {
                leader.record_fetch(key(*id), 1, Offset(*end), Offset(10));
            }
            assert_eq!(leader.majority_end(), expected.map(Offset), "{voters:?} {ends:?}");
        };
        check(&[1], &[], Some(10));
        check(&[1, 2], &[], None);
        check(&[1, 2], &[(2, 4)], Some(4));
        check(&[1, 2, 3], &[(3, 7)], Some(7));
        check(&[1, 2, 3, 4], &[(2, 8), (3, 7)], Some(7));
        check(&[1, 2, 3, 4, 5], &[(2, 8)], None);
        check(&[1, 2, 3, 4, 5], &[(2, 8), (5, 3)], Some(3));
        // Neither an observer nor a leader outside the voter set counts toward the majority.
        check(&[1, 2, 3], &[(9, 10)], None);
        check(&[2, 3], &[(2, 5), (3, 4)], Some(4));
    }

    #[test]
    fn progress_survives_a_voter_change() {
        let mut leader = Leader::new(key(1), Offset(0), &set(&[1, 2]), 0);
        leader.record_flush(Offset(10));
        leader.record_fetch(key(2), 1, Offset(9), Offset(10));
        leader.record_fetch(key(3), 1, Offset(8), Offset(10));
        leader.update_voters(&set(&[1, 2, 3]));
        assert_eq!(leader.majority_end(), Some(Offset(9)));
        leader.update_voters(&set(&[2, 3]));
        assert_eq!(leader.majority_end(), Some(Offset(8)));
        assert_eq!(leader.successors(), [key(2), key(3)]);
        leader.record_flush(Offset(12));
        leader.update_voters(&set(&[1, 2, 3]));
        assert_eq!(leader.majority_end(), Some(Offset(9)));
    }

    #[test]
    fn a_replica_is_caught_up_once_it_reaches_the_log_end_of_its_previous_fetch() {
        let mut leader = Leader::new(key(1), Offset(0), &set(&[1]), 0);
        leader.record_fetch(key(2), 100, Offset(3), Offset(10));
        assert!(!leader.is_caught_up(key(2), 100));
        leader.record_fetch(key(2), 200, Offset(10), Offset(20));
        assert!(leader.is_caught_up(key(2), 200));
        assert!(!leader.is_caught_up(key(2), 200 + CAUGHT_UP_WITHIN_MS));
        assert!(!leader.is_caught_up(key(3), 200));
    }
}
