//! The quorum's state machine, which tracks the leader and the high watermark.

mod config;
mod sending;
mod transition;

use klamm_types::{LeaderEpoch, Offset};

use crate::connections::Connections;
use crate::election_timer::ElectionTimer;
use crate::message::Reply;
use crate::quorum_state::QuorumState;
use crate::role::{PollResult, ReplicaProgress, Role};
use crate::{
    ControlRecord, Effect, Effects, Endpoint, Event, Fault, LeaderAndEpoch, Membership, ReplicaKey, ReplicatedLog,
    RequestId, RoleName,
};

pub use config::{RaftConfig, RaftStart, StartError, Timeouts};
pub(crate) use sending::SendResult;

/// One node's Raft state machine. See [`Effects`] for the owner's obligations. Times are milliseconds on a monotonic
/// clock with an arbitrary origin.
#[derive(Debug)]
pub struct Raft {
    pub(crate) config: RaftConfig,
    pub(crate) role: Role,
    pub(crate) state: QuorumState,
    pub(crate) log: ReplicatedLog,
    pub(crate) membership: Membership,
    pub(crate) connections: Connections,
    pub(crate) timer: ElectionTimer,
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
            role: Role::Unattached(crate::role::Unattached {
                election_deadline: NEVER,
            }),
            state: QuorumState::default(),
            log: ReplicatedLog::new(start.log, &start.commit_points),
            membership: Membership::new(&config, start.voters, start.kraft_version),
            connections: Connections::new(config.timeouts.request_timeout_ms, config.timeouts.retry_backoff_ms),
            timer: ElectionTimer::new(&config),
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
            Event::ConnectionClosed(peer) => self.role.on_connection_lost(now, peer, &mut self.timer),
            Event::Flushed { end } => self.on_flushed(now, end, effects),
            Event::SnapshotTaken { id, size_bytes } => self.log.add_snapshot(id, size_bytes),
            Event::SnapshotInstalled {
                id,
                size_bytes,
                kraft_version,
                voters,
            } => self.on_snapshot_installed(now, id, size_bytes, kraft_version, voters, effects),
            Event::SnapshotRejected { id } => self.role.end_snapshot_download(id),
            Event::LogStartAdvanced { start } => {
                self.log.advance_start(start);
                self.membership.advance_start(start);
            }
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
        if !self.is_leader() || self.state.epoch() != epoch {
            return Err(self.state.not_leader_error(epoch));
        }
        Ok(self.log.append_as_leader(epoch, count))
    }

    /// Returns the leader to send requests to, and the epoch. Does not report this node as leader once it has resigned.
    pub fn leader_and_epoch(&self) -> LeaderAndEpoch {
        let has_resigned = self.state.leader() == Some(self.config.local.key.id) && !self.is_leader();
        LeaderAndEpoch {
            leader: self.state.leader().filter(|_| !has_resigned),
            epoch: self.state.epoch(),
        }
    }

    /// Returns the endpoints of the leader in [`Raft::leader_and_epoch`], preferring those that the leader advertised.
    /// A node configured only with bootstrap servers knows no voters, and learns the endpoints from responses.
    pub fn leader_endpoints(&self) -> &[Endpoint] {
        match self.leader_and_epoch().leader {
            Some(_) => self.state.leader_endpoints(),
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

    /// Returns when a follower last had a response from its leader, or a leader had fetches from a majority. The result may be
    /// earlier than that, but never later.
    pub fn contacted_at(&self) -> Option<u64> {
        let timeouts = &self.config.timeouts;
        match &self.role {
            Role::Follower(follower) if follower.has_fetched => {
                follower.fetch_deadline.checked_sub(timeouts.fetch_timeout_ms)
            }
            Role::Leader(leader) => leader
                .check_quorum_deadline
                .checked_sub(timeouts.check_quorum_timeout_ms()),
            _ => None,
        }
    }

    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Unattached(_) => RoleName::Unattached,
            Role::Prospective(_) => RoleName::Prospective,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
            Role::Follower(_) if self.membership.is_voter() => RoleName::Follower,
            Role::Follower(_) => RoleName::Observer,
            Role::Resigned(_) => RoleName::Resigned,
        }
    }

    /// Returns the candidate that this node voted for in the current epoch.
    pub fn voted(&self) -> Option<ReplicaKey> {
        self.state.voted()
    }

    /// Returns whether this node may run for election. A node may run if it is a voter, or if its removal from the voter
    /// set may still be uncommitted.
    ///
    /// A node whose removal is uncommitted may have the longest log, in which case no other node could win. As leader, the
    /// removed node does not count itself toward the majority, and it resigns once its removal is committed (Ongaro's
    /// dissertation, §4.2.2). Kafka's observers never run for election.
    pub(crate) fn may_run_for_election(&self) -> bool {
        let committed = self.log.committed();
        self.membership.is_voter()
            || (self.config.can_become_voter && self.membership.was_voter_before_uncommitted_change(committed))
    }

    /// Returns whether a shutdown was requested and the other voters no longer need this node.
    pub fn may_stop(&self) -> bool {
        let is_alone = !self.may_run_for_election() || self.membership.voters().is_only_voter(self.config.local.key);
        self.is_stopping && (is_alone || matches!(self.role, Role::Follower(_)))
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.state.epoch()
    }

    /// Returns the start offset of the current epoch, or `None` if this node is not the leader.
    pub fn epoch_start(&self) -> Option<Offset> {
        match &self.role {
            Role::Leader(leader) => Some(leader.epoch_start),
            _ => None,
        }
    }

    pub fn log(&self) -> &ReplicatedLog {
        &self.log
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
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
        self.state.persist(&self.membership, effects);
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
        self.log.record_flush(end);
        if let Role::Leader(leader) = &mut self.role {
            leader.record_flush(self.log.flushed());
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
        if covers_epoch
            && self.log.advance_high_watermark(candidate, self.state.epoch(), effects)
            && let Role::Leader(leader) = &mut self.role
        {
            // A removed leader must resign even if the request timed out or an earlier leader started the change.
            let is_change_committed = self.membership.voters_offset().is_some_and(|offset| offset < candidate);
            leader.is_resigning |= is_change_committed && !self.membership.is_voter();
            let mut replies = leader.changes.commit(candidate);
            replies.extend(leader.complete_parked_fetches(now, &self.state, &self.log));
            self.emit_all(replies, effects);
        }
    }

    fn on_resign(&mut self, epoch: LeaderEpoch) {
        if let Role::Leader(leader) = &mut self.role
            && self.state.epoch() == epoch
        {
            leader.is_resigning = true;
        }
    }

    /// Appends one batch of control records as the leader. Returns the offset of the last record.
    pub(crate) fn append_control(&mut self, records: Vec<ControlRecord>, effects: &mut Effects) -> Offset {
        let base_offset = self.log.append_as_leader(self.state.epoch(), records.len());
        for (offset, record) in (base_offset.0..).map(Offset).zip(&records) {
            self.membership.apply(offset, record);
            if let (ControlRecord::Voters(voters), Role::Leader(leader)) = (record, &mut self.role) {
                leader.update_voters(voters);
            }
        }
        let effect = Effect::AppendControl {
            base_offset,
            epoch: self.state.epoch(),
            records,
        };
        self.emit(effect, effects);
        self.log.end().offset - 1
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
