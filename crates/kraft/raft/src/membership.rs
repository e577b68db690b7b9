//! The quorum's members: the voter sets and kraft.version levels in the log, and the endpoints that this node connects to.
//!
//! Both histories follow the log: a value takes effect when its record is appended, and truncation reverts it.

use klamm_types::{NodeId, Offset};

use crate::{ControlRecord, Endpoint, KRaftVersion, LogHistory, Peer, RaftConfig, ReplicaKey, VoterSet};

/// The voters, and this node's place among them.
#[derive(Debug)]
pub struct Membership {
    local: ReplicaKey,
    listener: String,
    bootstrap_servers: Vec<Endpoint>,
    static_voters: VoterSet,
    voters: LogHistory<VoterSet>,
    kraft_version: LogHistory<KRaftVersion>,
}

impl Membership {
    pub(crate) fn new(
        config: &RaftConfig,
        voters: LogHistory<VoterSet>,
        kraft_version: LogHistory<KRaftVersion>,
    ) -> Self {
        Self {
            local: config.local.key,
            listener: config.listener.clone(),
            bootstrap_servers: config.bootstrap_servers.clone(),
            static_voters: config.static_voters.clone(),
            voters,
            kraft_version,
        }
    }

    /// Returns the current voter set, whether or not it is committed.
    pub fn voters(&self) -> &VoterSet {
        self.voters.last().map_or(&self.static_voters, |(_, voters)| voters)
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

    /// Returns whether this node, with its current directory ID, is in the current voter set.
    pub fn is_voter(&self) -> bool {
        self.voters().is_voter(self.local)
    }

    /// Returns the offset of the current voter set, or `None` if the voters are static.
    pub(crate) fn voters_offset(&self) -> Option<Offset> {
        self.voters.last().map(|(offset, _)| offset)
    }

    /// Returns whether the latest voter change is uncommitted, and this node was a voter before it.
    pub(crate) fn was_voter_before_uncommitted_change(&self, committed: Offset) -> bool {
        let change = self.voters_offset().filter(|offset| *offset >= committed);
        let previous = change.and_then(|offset| self.voters_before(offset));
        previous.is_some_and(|voters| voters.is_voter(self.local))
    }

    /// Returns whether a request is addressed to this node. A node that lost its disk has a new directory ID, so it is
    /// a different voter.
    pub(crate) fn is_addressed_to_this_node(&self, voter: Option<ReplicaKey>) -> bool {
        voter.is_none_or(|voter| voter.matches(self.local))
    }

    /// Returns whether `endpoints` includes the listener that this node connects through.
    pub(crate) fn can_reach(&self, endpoints: &[Endpoint]) -> bool {
        self.select_endpoint(endpoints).is_some()
    }

    pub(crate) fn select_endpoint(&self, endpoints: &[Endpoint]) -> Option<Endpoint> {
        endpoints
            .iter()
            .find(|endpoint| endpoint.listener == self.listener)
            .cloned()
    }

    pub(crate) fn voter_endpoint(&self, id: NodeId) -> Option<Endpoint> {
        self.select_endpoint(self.voters().endpoints(id))
    }

    /// Returns the leader endpoints from a message, or those from the voter set if the message has none.
    pub(crate) fn resolve_leader_endpoints(&self, leader: NodeId, advertised: Vec<Endpoint>) -> Vec<Endpoint> {
        if advertised.is_empty() {
            self.voters().endpoints(leader).to_vec()
        } else {
            advertised
        }
    }

    /// Returns the configured bootstrap servers and the other known voters. Unlike in Kafka, a node whose only
    /// bootstrap server is itself can therefore still find the leader.
    pub(crate) fn discovery_peers(&self) -> Vec<(Peer, Endpoint)> {
        let configured = self.bootstrap_servers.iter().cloned().enumerate();
        let configured = configured.map(|(index, endpoint)| (Peer::Bootstrap(index), endpoint));
        let others = self.voters().iter().filter(|voter| voter.key.id != self.local.id);
        let others =
            others.filter_map(|voter| Some((Peer::Node(voter.key.id), self.select_endpoint(&voter.endpoints)?)));
        configured.chain(others).collect()
    }

    pub(crate) fn apply(&mut self, offset: Offset, record: &ControlRecord) {
        match record {
            ControlRecord::Voters(voters) => self.voters.add(offset, voters.clone()),
            ControlRecord::KRaftVersion(version) => self.kraft_version.add(offset, *version),
            ControlRecord::LeaderChange { .. } => {}
        }
    }

    pub(crate) fn truncate_to(&mut self, end: Offset) {
        self.voters.truncate_to(end);
        self.kraft_version.truncate_to(end);
    }

    pub(crate) fn advance_start(&mut self, start: Offset) {
        // Keep the voter set and kraft.version that were in effect just before the log start offset, because the first
        // record of the log may still be truncated.
        self.voters.truncate_before(start - 1);
        self.kraft_version.truncate_before(start - 1);
    }

    /// Replaces the voter set and kraft.version histories with the values from a snapshot.
    pub(crate) fn restart_at(&mut self, end: Offset, kraft_version: Option<KRaftVersion>, voters: Option<VoterSet>) {
        self.voters.clear();
        self.kraft_version.clear();
        if let Some(voters) = voters {
            self.voters.add(end - 1, voters);
        }
        if let Some(version) = kraft_version {
            self.kraft_version.add(end - 1, version);
        }
    }
}
