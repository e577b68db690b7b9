//! The state that the quorum task publishes: the leader, the high watermark, the voters and their replication progress.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_io::Monotonic;
use klamm_raft::{Endpoint, KRaftVersion, LeaderAndEpoch, OffsetAndEpoch, ReplicaProgress, Voter, VoterSet};
use klamm_types::{NodeId, Offset};

use crate::{CloseTimes, CombinedConsent};

/// The current state of the quorum.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuorumStatus {
    pub leader: LeaderAndEpoch,
    /// The leader's endpoints; empty while there is no leader.
    pub leader_endpoints: Arc<Vec<Endpoint>>,
    pub is_leader: bool,
    /// Whether this node was the leader of the current epoch and has given up its leadership.
    pub has_resigned: bool,
    /// Whether this node is the leader or has had recent contact with it.
    pub has_live_leader: bool,
    /// The time of the last contact with the leader or, on the leader, with a majority. A change of only this field notifies no
    /// watcher.
    pub contacted_at: Option<Monotonic>,
    /// The offset below which all records are committed. It is `None` until a leader's epoch has a committed record.
    pub high_watermark: Option<Offset>,
    /// The highest high watermark that a leader has reported. On a lagging node it exceeds `high_watermark`, which is
    /// capped at the local log end offset.
    pub reported_high_watermark: Offset,
    /// The log end, including accepted appends that are not written yet.
    pub end: OffsetAndEpoch,
    pub kraft_version: KRaftVersion,
    pub voters: Arc<VoterSet>,
    /// The nodes that have refused a connection in this epoch, which shows that no process is listening at their address.
    pub unreachable: Arc<BTreeSet<NodeId>>,
    pub close_times: CloseTimes,
    pub combined_consent: CombinedConsent,
    /// The most recent error from contacting another node. It is set only while no leader is known.
    pub last_peer_error: Option<Arc<str>>,
    /// The ID of the current hold, which is set while a voter change waits to be written. The controller must acknowledge
    /// the hold and pause until it is cleared.
    pub hold: Option<u64>,
    /// The time since which a full or stalled disk has blocked metadata writes. No metadata updates arrive while this field
    /// is set.
    pub disk_blocked_since: Option<Monotonic>,
    /// Whether the blocked writes fail for lack of space or file descriptors, instead of stalling.
    pub has_disk_shortage: bool,
}

impl QuorumStatus {
    /// Returns a message for operators that explains why no quorum leader is known, or `None` if a leader is known.
    pub fn no_leader_reason(&self) -> Option<String> {
        if self.leader.leader.is_some() {
            return None;
        }
        if let Some(error) = &self.last_peer_error {
            return Some(format!("no active controller was found; {error}"));
        }
        if self.voters.is_empty() {
            return Some(
                "no node in controller.quorum.bootstrap.servers reports a leader. If this node is a controller, its \
                 metadata log is empty: restore __cluster_metadata-0 in metadata.log.dir, or format a new cluster \
                 with --standalone. If it is only a broker, its node.id must differ from those of the controllers"
                    .to_owned(),
            );
        }
        let ids: Vec<String> = self.voters.iter().map(|voter| voter.key.id.to_string()).collect();
        Some(format!(
            "the controllers {} have not elected a leader yet",
            ids.join(", ")
        ))
    }

    /// Returns the time since which this node may have missed metadata because it cannot write to its disk. A sole voter
    /// never misses metadata, because no other node can become leader.
    pub fn stale_since(&self) -> Option<Monotonic> {
        let may_have_successor = !self.is_leader || self.voters.len() > 1;
        self.disk_blocked_since.filter(|_| may_have_successor)
    }

    /// Returns whether this node knows of a working active controller. Without one, the metadata may be stale.
    pub fn has_controller(&self) -> bool {
        self.has_live_leader && !self.is_stalled()
    }

    /// Returns whether the metadata cannot change, because no majority of voters is reachable or because this node
    /// leads and cannot write to its disk.
    pub fn is_stalled(&self) -> bool {
        self.lacks_majority() || (!self.voters.is_empty() && self.is_leader && self.disk_blocked_since.is_some())
    }

    /// Returns whether so many voters refuse connections that no controller can be elected.
    pub fn lacks_majority(&self) -> bool {
        let is_reachable = |voter: &&Voter| !self.unreachable.contains(&voter.key.id);
        !self.voters.is_empty() && 2 * self.voters.iter().filter(is_reachable).count() <= self.voters.len()
    }
}

/// The replication progress of all replicas, as known to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct QuorumProgress {
    pub voters: Vec<ReplicaProgress>,
    pub observers: Vec<ReplicaProgress>,
    /// The current time in milliseconds, on the same clock as the replicas' timestamps.
    pub now_ms: u64,
}
