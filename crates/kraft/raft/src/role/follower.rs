//! Follower: the node fetches from the leader of its epoch. A voter starts an election when its fetches time out.
//!
//! A closed connection to the leader triggers the election early, because the leader's process has probably died. If
//! the other followers can still reach the leader, for example because only this node's network is flapping, the
//! pre-vote fails.

use klamm_types::NodeId;

use crate::connections::Readiness;
use crate::message::{FetchRequest, FetchSnapshotRequest, Request, UpdateVoterRequest};
use crate::raft::{NEVER, SendResult};
use crate::role::{PollResult, Role};
use crate::{Effects, Membership, OffsetAndEpoch, Peer, Raft, Voter};

#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) leader: NodeId,
    /// The time at which a voter considers the leader failed. Reset by each successful response from the leader.
    pub(crate) fetch_deadline: u64,
    /// The next time to check whether this node's entry in the voter set needs an update.
    pub(crate) update_voter_deadline: u64,
    pub(crate) has_fetched: bool,
    /// Whether the leader has this voter's directory ID and endpoints. With kraft.version 0, the leader keeps them only in
    /// memory.
    pub(crate) has_updated_leader: bool,
    /// Whether the fetch deadline was moved earlier because a connection closed.
    pub(crate) is_leader_lost: bool,
    pub(crate) snapshot_download: Option<SnapshotDownload>,
}

impl Follower {
    pub(crate) fn has_live_leader(&self, now: u64) -> bool {
        self.has_fetched && now < self.fetch_deadline
    }

    /// Returns whether to send UpdateRaftVoter. A dynamic voter's entry is stored in the log. A static voter's entry
    /// exists only in the leader's memory, until a kraft.version upgrade writes it to the log.
    fn should_update_leader(&self, membership: &Membership, local: &Voter) -> bool {
        if membership.kraft_version().has_dynamic_voters() {
            return membership.voters().is_outdated(local);
        }
        !self.has_updated_leader
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotDownload {
    pub(crate) id: OffsetAndEpoch,
    /// The number of bytes fetched so far.
    pub(crate) position: u64,
    /// Whether the download is complete and the owner is installing the snapshot.
    pub(crate) is_installing: bool,
}

impl Raft {
    pub(crate) fn poll_follower(&mut self, now: u64, effects: &mut Effects) -> PollResult {
        if self.is_stopping {
            return PollResult::At(NEVER);
        }
        if !self.may_run_for_election() {
            return self.poll_observer(now, effects);
        }
        let Role::Follower(follower) = &self.role else {
            return PollResult::At(NEVER);
        };
        let deadline = follower.fetch_deadline;
        let update_deadline = follower.update_voter_deadline;
        let leader = follower.leader;
        if now >= deadline {
            self.become_prospective(now);
            return PollResult::Again;
        }
        if now < update_deadline {
            return PollResult::At(self.fetch_from_best_node(now, effects).min(deadline));
        }
        let (until, is_done) = if follower.should_update_leader(&self.membership, &self.config.local) {
            let request = Request::UpdateVoter(UpdateVoterRequest {
                epoch: self.state.epoch(),
                voter: self.config.local.key,
                endpoints: self.config.local.endpoints.clone(),
                kraft_versions: self.config.local.kraft_versions,
            });
            let send_result = self.send_to_leader(now, leader, request, effects);
            (send_result.until, send_result.is_sent)
        } else {
            (self.fetch_from_best_node(now, effects), true)
        };
        if is_done {
            self.role.defer_voter_update(now, &self.config.timeouts);
        }
        PollResult::At(until.min(deadline))
    }

    /// Fetches from the leader or, while the leader is unresponsive, from any other server to discover a new leader.
    pub(crate) fn fetch_from_best_node(&mut self, now: u64, effects: &mut Effects) -> u64 {
        let Role::Follower(follower) = &self.role else {
            return NEVER;
        };
        let leader = Peer::Node(follower.leader);
        if follower
            .snapshot_download
            .is_some_and(|snapshot| snapshot.is_installing)
        {
            return NEVER;
        }
        if self.connections.has_timed_out(leader, now) {
            self.connections.reset(leader);
            return self.fetch_from_any_bootstrap(now, effects);
        }
        match self.connections.readiness(leader, now) {
            Readiness::BackingOff { until } => until.min(self.fetch_from_any_bootstrap(now, effects)),
            Readiness::Busy { until } => until,
            // Wait for any in-flight request to another node: the log must not change before its response arrives.
            Readiness::Ready => match self.connections.in_flight_until(now) {
                Some(until) => until,
                None => self.fetch_from_leader(now, effects),
            },
        }
    }

    fn fetch_from_leader(&mut self, now: u64, effects: &mut Effects) -> u64 {
        let Role::Follower(follower) = &self.role else {
            return NEVER;
        };
        let leader = follower.leader;
        let request = match follower.snapshot_download {
            Some(snapshot) => Request::FetchSnapshot(FetchSnapshotRequest {
                replica: self.config.local.key,
                epoch: self.state.epoch(),
                id: snapshot.id,
                position: i64::try_from(snapshot.position).unwrap_or(i64::MAX),
                max_bytes: self.config.fetch_snapshot_max_bytes,
            }),
            None => self.fetch_request(),
        };
        self.send_to_leader(now, leader, request, effects).until
    }

    pub(crate) fn send_to_leader(
        &mut self,
        now: u64,
        leader: NodeId,
        request: Request,
        effects: &mut Effects,
    ) -> SendResult {
        match self.membership.select_endpoint(self.state.leader_endpoints()) {
            Some(endpoint) => self.send(now, Peer::Node(leader), endpoint, request, effects),
            // This case cannot occur, because a node follows a leader only if it has an endpoint for that leader.
            None => SendResult {
                is_sent: false,
                until: NEVER,
            },
        }
    }

    pub(crate) fn fetch_request(&self) -> Request {
        let end = self.log.end();
        Request::Fetch(FetchRequest {
            replica: self.config.local.key,
            epoch: self.state.epoch(),
            offset: end.offset,
            last_fetched_epoch: end.epoch,
            high_watermark: self.log.high_watermark().unwrap_or(klamm_types::Offset::UNKNOWN),
            max_wait_ms: FETCH_WAIT_MS_MAX,
            max_bytes: self.config.fetch_max_bytes,
        })
    }

    /// Resets the fetch timeout and the failover state after a successful response from the leader.
    pub(crate) fn record_leader_contact(&mut self, now: u64) {
        self.timer.reset_backoff();
        let timeout = self.config.timeouts.fetch_timeout_ms;
        if let Role::Follower(follower) = &mut self.role {
            follower.fetch_deadline = now.saturating_add(timeout);
            follower.has_fetched = true;
            follower.is_leader_lost = false;
        }
    }
}

/// The maximum time that the leader may park a Fetch for which it has no data.
const FETCH_WAIT_MS_MAX: i32 = 500;
