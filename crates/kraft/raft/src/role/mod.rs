//! The roles of a node, one file each, with the role's state and its timer-driven behavior.
//!
//! ```text
//!              timeout              majority of pre-votes       majority of votes
//! unattached ──────────▶ prospective ──────────▶ candidate ──────────▶ leader ──▶ resigned
//!     ▲  ▲                │   ▲ ▲                    │                               │
//!     │  └────────────────┘   │ └────────────────────┘ timeout                       │
//!     │                    follower ◀── a node discovers a leader                    │
//!     └──────────────────── a node discovers a newer epoch ◀─────────────────────────┘
//! ```
//! The vote belongs to the epoch, not to a role: a node that has voted stays unattached or prospective (KIP-996). A
//! non-voter is an observer: it is unattached or a follower, and never runs for election.

mod candidate;
mod follower;
mod leader;
mod observer;
mod prospective;
mod resigned;
mod unattached;

use klamm_types::NodeId;

use crate::election_timer::ElectionTimer;
use crate::{OffsetAndEpoch, ReplicaKey, Timeouts};

pub(crate) use candidate::Candidate;
pub(crate) use follower::{Follower, SnapshotDownload};
pub use leader::ReplicaProgress;
pub(crate) use leader::{Leader, ParkedFetch, epoch_start_records};
pub(crate) use prospective::Prospective;
pub(crate) use resigned::Resigned;
pub(crate) use unattached::Unattached;

#[derive(Debug)]
pub(crate) enum Role {
    Unattached(Unattached),
    Prospective(Prospective),
    Candidate(Candidate),
    Leader(Box<Leader>),
    Follower(Follower),
    Resigned(Resigned),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleName {
    Unattached,
    Prospective,
    Candidate,
    Leader,
    Follower,
    Resigned,
    /// A follower that is not a voter.
    Observer,
}

/// The result of polling a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollResult {
    /// The role changed, so poll the new role immediately.
    Again,
    /// There is no work until this time.
    At(u64),
}

/// Events that change the state of one role, and that the other roles ignore.
impl Role {
    pub(crate) fn defer_voter_update(&mut self, now: u64, timeouts: &Timeouts) {
        if let Self::Follower(follower) = self {
            follower.update_voter_deadline = now.saturating_add(timeouts.fetch_timeout_ms);
        }
    }

    pub(crate) fn end_snapshot_download(&mut self, id: OffsetAndEpoch) {
        if let Self::Follower(follower) = self
            && follower.snapshot_download.is_some_and(|download| download.id == id)
        {
            follower.snapshot_download = None;
        }
    }

    /// Records a voter's fetch, and resets the check quorum timer once a majority has fetched.
    pub(crate) fn record_voter_fetch(&mut self, key: ReplicaKey, now: u64, timeouts: &Timeouts) {
        if let Self::Leader(leader) = self
            && leader.record_fetch_for_check_quorum(key)
        {
            leader.check_quorum_deadline = now.saturating_add(timeouts.check_quorum_timeout_ms());
        }
    }

    /// Handles a closed or refused connection to the leader. A voter starts an election after a short backoff, which
    /// grows with each failed attempt.
    pub(crate) fn on_connection_lost(&mut self, now: u64, peer: NodeId, timer: &mut ElectionTimer) {
        if let Self::Follower(follower) = self
            && follower.leader == peer
            && !follower.is_leader_lost
        {
            let backoff = timer.disconnect_backoff_ms();
            follower.is_leader_lost = true;
            // Grant pre-votes from now on, because another voter may start its election before this node does.
            follower.has_fetched = false;
            follower.fetch_deadline = follower.fetch_deadline.min(now.saturating_add(backoff));
        }
    }
}
