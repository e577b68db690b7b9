//! The quorum's state machine, which tracks the leader and the high watermark.

mod config;
mod sending;
mod transition;

use klamm_types::{LeaderEpoch, NodeId, Offset};

pub use config::{RaftConfig, RaftStart, StartError, Timeouts};
pub(crate) use sending::SendResult;

use crate::connections::Connections;
use crate::message::Reply;
use crate::random::Random;
use crate::role::{PollResult, ReplicaProgress, Role};
use crate::{
    CommitPoint, ControlRecord, Effect, Effects, ElectionState, Endpoint, Event, Fault, KRaftVersion, LeaderAndEpoch,
    LogHistory, LogView, OffsetAndEpoch, ReplicaKey, RequestId, RoleName, VoterSet,
};

/// One node's Raft state machine. See [`Effects`] for the owner's obligations. Times are milliseconds on a monotonic
/// clock with an arbitrary origin.
#[derive(Debug)]
pub struct Raft {
    pub(crate) config: RaftConfig,
    random: Random,
    pub(crate) role: Role,
    pub(crate) epoch: LeaderEpoch,
    /// The leader of the current epoch, if known. Remains this node's own ID after it resigns.
    pub(crate) leader: Option<NodeId>,
    pub(crate) leader_endpoints: Vec<Endpoint>,
    /// Whether the current epoch's leader has announced its resignation. A resigned leader still responds, and still
    /// reports itself as leader.
    pub(crate) has_leader_resigned: bool,
    pub(crate) voted: Option<ReplicaKey>,
    /// The contents of the quorum-state file once the pending effects are performed.
    persisted: Option<ElectionState>,
    /// The high watermark. On a leader, it is `None` until a majority has a record of the leader's epoch. Until then the
    /// leader must not expose even the records that an earlier leader committed, or the high watermark could appear to move
    /// backward.
    pub(crate) high_watermark: Option<Offset>,
    /// The highest high watermark that a leader has reported. It can be above this node's log end offset.
    pub(crate) reported_high_watermark: Offset,
    /// The highest high watermark that this node has seen, including in earlier runs. The log is never truncated below it.
    pub(crate) committed: Offset,
    commit_point: Option<CommitPoint>,
    pub(crate) log: LogView,
    /// The log is on stable storage below this offset.
    pub(crate) flushed: Offset,
    pub(crate) voters: LogHistory<VoterSet>,
    kraft_version: LogHistory<KRaftVersion>,
    pub(crate) connections: Connections,
    /// The number of elections that this node has started before its fetch timeout, since it last had a responsive leader.
    /// The election backoff grows with this number.
    pub(crate) failovers: u32,
    /// Requests that were still pending when this node lost leadership.
    abandoned: Vec<(RequestId, AbandonedRequest)>,
    announced: LeaderAndEpoch,
    deadline: u64,
    pub(crate) is_stopping: bool,
    fault: Option<Fault>,
    /// A bug injected by the simulator to verify that the checker detects it.
    #[cfg(test)]
    pub(crate) injected_bug: Option<crate::simulator::InjectedBug>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbandonedRequest {
    Fetch,
    AddVoter,
    RemoveVoter,
}

/// The reason why a proposed append is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this node is not the leader of epoch {epoch}; the current epoch is {current}")]
    NotLeader { epoch: LeaderEpoch, current: LeaderEpoch },
}

impl Raft {
    /// Starts in the role implied by the state on disk. A sole voter immediately becomes leader in a new epoch.
    pub fn start(config: RaftConfig, start: RaftStart, now: u64, effects: &mut Effects) -> Result<Self, StartError> {
        start.check(&config)?;
        let mut raft = Self {
            random: Random::new(config.seed),
            role: Role::Unattached(crate::role::Unattached {
                election_deadline: NEVER,
            }),
            epoch: LeaderEpoch(0),
            has_leader_resigned: false,
            leader: None,
            leader_endpoints: Vec::new(),
            voted: None,
            persisted: None,
            high_watermark: None,
            reported_high_watermark: Offset::ZERO,
            committed: start.log.committed(&start.commit_points),
            commit_point: None,
            flushed: start.log.end().offset,
            log: start.log,
            voters: start.voters,
            kraft_version: start.kraft_version,
            connections: Connections::new(config.timeouts.request_timeout_ms, config.timeouts.retry_backoff_ms),
            failovers: 0,
            abandoned: Vec::new(),
            announced: LeaderAndEpoch::default(),
            deadline: NEVER,
            is_stopping: false,
            fault: None,
            config,
            #[cfg(test)]
            injected_bug: None,
        };
        raft.restore_role(start.election, &start.commit_points, now);
        raft.poll(now, effects);
        match raft.fault {
            Some(Fault::EpochExhausted(epoch)) => Err(StartError::EpochExhausted(epoch)),
            _ => Ok(raft),
        }
    }

    pub fn handle(&mut self, now: u64, event: Event, effects: &mut Effects) {
        if self.fault.is_some() {
            return;
        }
        match event {
            Event::Tick | Event::Appended => {}
            Event::Request {
                id,
                cluster_id,
                request,
            } => self.on_request(now, id, cluster_id, request, effects),
            Event::Response {
                from,
                correlation_id,
                result,
            } => self.on_response(now, from, correlation_id, result, effects),
            Event::ConnectionClosed(peer) => self.on_connection_lost(now, peer),
            Event::Flushed { end } => self.on_flushed(now, end, effects),
            Event::SnapshotTaken { id, size_bytes } => self.log.add_snapshot(id, size_bytes),
            Event::SnapshotInstalled {
                id,
                size_bytes,
                kraft_version,
                voters,
            } => self.on_snapshot_installed(now, id, size_bytes, kraft_version, voters, effects),
            Event::SnapshotRejected { id } => self.on_snapshot_rejected(id),
            Event::LogStartAdvanced { start } => self.on_log_start_advanced(start),
            Event::Resign { epoch } => self.on_resign(epoch),
            Event::Shutdown => self.is_stopping = true,
        }
        self.poll(now, effects);
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is pending. Any event may change the deadline.
    pub fn next_deadline(&self) -> Option<u64> {
        (self.deadline != NEVER).then_some(self.deadline)
    }

    /// Reserves offsets for one batch of `count` records from the leader of `epoch`, and returns the base offset. The
    /// owner must append the batches in proposal order before the next event, or else stop.
    pub fn propose(&mut self, epoch: LeaderEpoch, count: usize) -> Result<Offset, ProposeError> {
        if !self.is_leader() || self.epoch != epoch {
            let current = self.epoch;
            return Err(ProposeError::NotLeader { epoch, current });
        }
        let base_offset = self.log.end().offset;
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.log.append(epoch, base_offset + count);
        Ok(base_offset)
    }

    /// Returns the leader to send requests to, and the epoch. Does not report this node as leader once it has resigned.
    pub fn leader_and_epoch(&self) -> LeaderAndEpoch {
        let has_resigned = self.leader == Some(self.config.local.key.id) && !self.is_leader();
        LeaderAndEpoch {
            leader: self.leader.filter(|_| !has_resigned),
            epoch: self.epoch,
        }
    }

    /// Returns the endpoints of the leader in [`Raft::leader_and_epoch`], preferring those that the leader advertised.
    /// A node configured only with bootstrap servers knows no voters, and learns the endpoints from responses.
    pub fn leader_endpoints(&self) -> &[Endpoint] {
        match self.leader_and_epoch().leader {
            Some(_) => &self.leader_endpoints,
            None => &[],
        }
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns whether this node is the leader, or its leader has responded within the fetch timeout. Knowing a leader
    /// is not enough: an isolated voter remembers its last leader and follows it again after each lost pre-vote.
    pub fn has_live_leader(&self, now: u64) -> bool {
        match &self.role {
            Role::Follower(follower) => follower.has_live_leader(now),
            _ => self.is_leader(),
        }
    }

    /// Returns when [`Self::has_live_leader`] turns false unless the leader responds; `None` if this node is not a follower.
    pub fn fetch_deadline(&self) -> Option<u64> {
        match &self.role {
            Role::Follower(follower) => Some(follower.fetch_deadline),
            _ => None,
        }
    }

    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Unattached(_) => RoleName::Unattached,
            Role::Prospective(_) => RoleName::Prospective,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
            Role::Follower(_) if self.is_voter() => RoleName::Follower,
            Role::Follower(_) => RoleName::Observer,
            Role::Resigned(_) => RoleName::Resigned,
        }
    }

    /// Returns the candidate that this node voted for in the current epoch.
    pub fn voted(&self) -> Option<ReplicaKey> {
        self.voted
    }

    /// Returns whether this node, with its current directory ID, is in the current voter set.
    pub fn is_voter(&self) -> bool {
        self.voters().is_voter(self.config.local.key)
    }

    /// Returns whether this node may run for election. A node may run if it is a voter, or if its removal from the voter
    /// set may still be uncommitted.
    ///
    /// A node whose removal is uncommitted may have the longest log, in which case no other node could win. As leader, the
    /// removed node does not count itself toward the majority, and it resigns once its removal is committed (Ongaro's
    /// dissertation, §4.2.2). Kafka's observers never run for election.
    pub(crate) fn may_run_for_election(&self) -> bool {
        let local = self.config.local.key;
        let is_removal_uncommitted = || {
            let (offset, _) = self.voters.last().filter(|(offset, _)| *offset >= self.committed)?;
            self.voters
                .at_or_before(offset - 1)
                .map(|previous_voters| previous_voters.is_voter(local))
        };
        self.is_voter() || (self.config.can_become_voter && is_removal_uncommitted() == Some(true))
    }

    /// Returns whether a shutdown was requested and the other voters no longer need this node.
    pub fn may_stop(&self) -> bool {
        let is_alone = !self.may_run_for_election() || self.voters().is_only_voter(self.config.local.key);
        self.is_stopping && (is_alone || matches!(self.role, Role::Follower(_)))
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub fn high_watermark(&self) -> Option<Offset> {
        self.high_watermark
    }

    /// Returns the latest high watermark of this run, which the owner stores for [`RaftStart::commit_points`].
    pub fn commit_point(&self) -> Option<CommitPoint> {
        self.commit_point
    }

    /// Returns the highest high watermark that a leader has reported, which this node may not have fetched yet.
    pub fn reported_high_watermark(&self) -> Offset {
        self.reported_high_watermark
    }

    /// Returns the start offset of the current epoch, or `None` if this node is not the leader.
    pub fn epoch_start(&self) -> Option<Offset> {
        match &self.role {
            Role::Leader(leader) => Some(leader.epoch_start),
            _ => None,
        }
    }

    /// Returns the log end, including appends that were accepted but are not written yet.
    pub fn end(&self) -> OffsetAndEpoch {
        self.log.end()
    }

    pub fn log(&self) -> &LogView {
        &self.log
    }

    /// Returns the current voter set, whether or not it is committed.
    pub fn voters(&self) -> &VoterSet {
        self.voters
            .last()
            .map_or(&self.config.static_voters, |(_, voters)| voters)
    }

    /// Returns the voter set for a snapshot that ends at `end`, or `None` if the log has none before that offset.
    pub fn voters_before(&self, end: Offset) -> Option<&VoterSet> {
        self.voters.at_or_before(end - 1)
    }

    pub fn kraft_version(&self) -> KRaftVersion {
        self.kraft_version
            .last()
            .map_or(KRaftVersion::V0, |(_, version)| *version)
    }

    /// Returns the kraft.version for a snapshot that ends at `end`.
    pub fn kraft_version_before(&self, end: Offset) -> KRaftVersion {
        self.kraft_version.at_or_before(end - 1).copied().unwrap_or_default()
    }

    /// Returns the replication progress of all voters, including the leader, in ID order. Empty unless this node is the
    /// leader.
    pub fn voters_progress(&self) -> Vec<ReplicaProgress> {
        match &self.role {
            Role::Leader(leader) => leader.voters().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the replication progress of the observers. Empty unless this node is the leader.
    pub fn observers_progress(&self) -> Vec<ReplicaProgress> {
        match &self.role {
            Role::Leader(leader) => leader.observers().cloned().collect(),
            _ => Vec::new(),
        }
    }

    pub fn local_id(&self) -> NodeId {
        self.config.local.key.id
    }

    /// Polls the current role until it has to wait, then emits the effects that persist and announce any state change.
    pub(crate) fn poll(&mut self, now: u64, effects: &mut Effects) {
        for _ in 0..POLLS_MAX {
            if self.fault.is_some() {
                break;
            }
            let next = match &self.role {
                Role::Unattached(_) => self.poll_unattached(now, effects),
                Role::Prospective(_) => self.poll_prospective(now, effects),
                Role::Candidate(_) => self.poll_candidate(now, effects),
                Role::Leader(_) => self.poll_leader(now, effects),
                Role::Follower(_) => self.poll_follower(now, effects),
                Role::Resigned(_) => self.poll_resigned(now, effects),
            };
            match next {
                PollResult::Again => self.deadline = now,
                PollResult::At(deadline) => {
                    self.deadline = deadline;
                    break;
                }
            }
        }
        self.persist(effects);
        self.reject_abandoned_requests(effects);
        let leader = self.leader_and_epoch();
        if leader != self.announced {
            self.announced = leader;
            effects.push(Effect::LeaderChanged(leader));
        }
        if let Some(fault) = &self.fault {
            self.deadline = NEVER;
            effects.push(Effect::Fail(fault.clone()));
        }
    }

    fn reject_abandoned_requests(&mut self, effects: &mut Effects) {
        for (to, kind) in std::mem::take(&mut self.abandoned) {
            let error = klamm_types::ErrorCode::NOT_LEADER_OR_FOLLOWER;
            let reply = match kind {
                AbandonedRequest::Fetch => self.empty_fetch(error),
                AbandonedRequest::AddVoter => Reply::AddVoter(crate::message::VoterChangeResult::new(error, None)),
                AbandonedRequest::RemoveVoter => {
                    Reply::RemoveVoter(crate::message::VoterChangeResult::new(error, None))
                }
            };
            self.emit(Effect::Reply { to, reply }, effects);
        }
    }

    fn on_flushed(&mut self, now: u64, end: Offset, effects: &mut Effects) {
        assert!(
            end <= self.log.end().offset,
            "the flushed offset {end} is past the log end offset {}",
            self.log.end().offset
        );
        self.flushed = self.flushed.max(end);
        if let Role::Leader(leader) = &mut self.role {
            leader.record_flush(self.flushed);
            self.advance_high_watermark(now, effects);
        }
    }

    /// Advances the high watermark to the highest offset that a majority has replicated, provided that the majority has a
    /// record of the current epoch (Raft §5.4.2).
    pub(crate) fn advance_high_watermark(&mut self, now: u64, effects: &mut Effects) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let majority_end = leader.majority_end();
        #[cfg(test)]
        let majority_end = if self.has_injected_bug(crate::simulator::InjectedBug::MinorityCommits) {
            leader.voters().filter_map(|voter| voter.end).max()
        } else {
            majority_end
        };
        let Some(candidate) = majority_end else {
            return;
        };
        let covers_epoch = candidate > leader.epoch_start;
        #[cfg(test)]
        let covers_epoch = covers_epoch || self.has_injected_bug(crate::simulator::InjectedBug::OldEpochsCommitted);
        // Never lower the high watermark, because committed records must stay committed. The offset replicated on a
        // majority can decrease right after a voter change.
        if covers_epoch && candidate >= self.committed && self.high_watermark.is_none_or(|current| candidate > current)
        {
            self.set_high_watermark(candidate, effects);
            self.complete_committed_voter_changes(candidate, effects);
            self.complete_parked_fetches(now, effects);
        }
    }

    pub(crate) fn set_high_watermark(&mut self, offset: Offset, effects: &mut Effects) {
        let end = self.log.end().offset;
        assert!(
            offset <= end,
            "the high watermark {offset} is past the log end offset {end}"
        );
        self.high_watermark = Some(offset);
        self.committed = self.committed.max(offset);
        if let Some(epoch) = self.log.epoch_before(offset) {
            self.commit_point = Some(CommitPoint {
                end: OffsetAndEpoch { offset, epoch },
                observed_in: self.epoch,
            });
        }
        effects.push(Effect::HighWatermark(offset));
    }

    fn on_log_start_advanced(&mut self, start: Offset) {
        self.log.advance_start(start);
        // Keep the voter set and kraft.version that were in effect just before the log start offset, because the first
        // record of the log may still be truncated.
        self.voters.truncate_before(start - 1);
        self.kraft_version.truncate_before(start - 1);
    }

    fn on_resign(&mut self, epoch: LeaderEpoch) {
        if let Role::Leader(leader) = &mut self.role
            && self.epoch == epoch
        {
            leader.is_resigning = true;
        }
    }

    /// Applies a control record, which takes effect as soon as it is in the log.
    pub(crate) fn apply_control_record(&mut self, offset: Offset, record: &ControlRecord) {
        match record {
            ControlRecord::Voters(voters) => {
                self.voters.add(offset, voters.clone());
                if let Role::Leader(leader) = &mut self.role {
                    leader.update_voters(voters);
                }
            }
            ControlRecord::KRaftVersion(version) => self.kraft_version.add(offset, *version),
            ControlRecord::LeaderChange { .. } => {}
        }
    }

    pub(crate) fn truncate_control_history(&mut self, end: Offset) {
        self.voters.truncate_to(end);
        self.kraft_version.truncate_to(end);
    }

    /// Replaces the voter set and kraft.version histories with the values from a snapshot.
    pub(crate) fn replace_control_history(
        &mut self,
        end: Offset,
        kraft_version: Option<KRaftVersion>,
        voters: Option<VoterSet>,
    ) {
        self.voters.clear();
        self.kraft_version.clear();
        if let Some(voters) = voters {
            self.voters.add(end - 1, voters);
        }
        if let Some(version) = kraft_version {
            self.kraft_version.add(end - 1, version);
        }
    }

    /// Appends one batch of control records as the leader. Returns the offset of the last record.
    pub(crate) fn append_control(&mut self, records: Vec<ControlRecord>, effects: &mut Effects) -> Offset {
        let base_offset = self.log.end().offset;
        let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
        self.log.append(self.epoch, base_offset + count);
        for (offset, record) in (base_offset.0..).map(Offset).zip(&records) {
            self.apply_control_record(offset, record);
        }
        let effect = Effect::AppendControl {
            base_offset,
            epoch: self.epoch,
            records,
        };
        self.emit(effect, effects);
        base_offset + (count - 1)
    }

    pub(crate) fn fail(&mut self, fault: Fault) {
        self.fault.get_or_insert(fault);
    }

    #[cfg(test)]
    pub(crate) fn has_injected_bug(&self, bug: crate::simulator::InjectedBug) -> bool {
        self.injected_bug == Some(bug)
    }
}

/// A deadline that never expires.
pub(crate) const NEVER: u64 = u64::MAX;
/// The maximum number of role transitions processed for one event.
const POLLS_MAX: usize = 8;
