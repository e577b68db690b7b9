//! The configuration and initial state of a [`crate::Raft`].

use klamm_types::{LeaderEpoch, Offset};

use crate::{CommitPoint, ElectionState, Endpoint, KRaftVersion, LogHistory, LogView, Voter, VoterSet};

/// Settings that are fixed while the node runs.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// This node's ID, metadata directory ID and controller listeners, whether or not it is currently a voter.
    pub local: Voter,
    pub cluster_id: String,
    /// The listener used to connect to voters: the first of `controller.listener.names`.
    pub listener: String,
    /// `controller.quorum.voters`; empty with dynamic voters. Used only while neither the log nor a snapshot has a voter set.
    pub static_voters: VoterSet,
    /// `controller.quorum.bootstrap.servers`: the servers to query for the leader, in addition to the known voters.
    pub bootstrap_servers: Vec<Endpoint>,
    /// Whether this node is a controller. A controller syncs fetched records even as an observer, because its log
    /// counts toward the majority as soon as it becomes a voter.
    pub can_become_voter: bool,
    /// `controller.quorum.auto.join.enable`
    pub auto_join: bool,
    pub timeouts: Timeouts,
    /// `controller.quorum.fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// `controller.quorum.fetch.snapshot.max.bytes`
    pub fetch_snapshot_max_bytes: i32,
    /// The seed for all random choices.
    pub seed: u64,
}

/// The quorum's timeouts, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// `controller.quorum.election.timeout.ms`
    pub election_timeout_ms: u64,
    /// `controller.quorum.fetch.timeout.ms`
    pub fetch_timeout_ms: u64,
    /// `controller.quorum.election.backoff.max.ms`
    pub election_backoff_max_ms: u64,
    /// `controller.quorum.request.timeout.ms`
    pub request_timeout_ms: u64,
    /// `controller.quorum.retry.backoff.ms`
    pub retry_backoff_ms: u64,
}

/// The state on disk at startup. The owner must have synced the log, so that any unsynced writes that survived a crash
/// are now durable.
#[derive(Clone, Debug, Default)]
pub struct RaftStart {
    /// The contents of the quorum-state file, or `None` if the file is missing. If an operator has deleted the file, the
    /// node knows only the last epoch in its log.
    pub election: Option<ElectionState>,
    pub log: LogView,
    /// Values of [`crate::ReplicatedLog::commit_point`] from earlier runs. They may be outdated.
    pub commit_points: Vec<CommitPoint>,
    /// The voter sets from the snapshot and the entire log, because they take effect when appended, not when committed.
    pub voters: LogHistory<VoterSet>,
    pub kraft_version: LogHistory<KRaftVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error(
        "no voters found: controller.quorum.voters is empty, and neither the metadata log nor a snapshot has a voter set"
    )]
    NoVoters,
    #[error("kraft.version is 1, but neither the metadata log nor a snapshot has a voter set")]
    NoVotersRecord,
    #[error(
        "the metadata log with offsets {start} to {end} has an inconsistent leader epoch {epoch} that starts at \
        offset {epoch_start}"
    )]
    InconsistentEpoch {
        start: Offset,
        end: Offset,
        epoch: LeaderEpoch,
        epoch_start: Offset,
    },
    #[error("the leader epoch {0} has reached its maximum value")]
    EpochExhausted(LeaderEpoch),
}

impl Timeouts {
    /// Returns 1.5 times the fetch timeout, to allow for network latency (as Kafka's `LeaderState`).
    pub(crate) fn check_quorum_timeout_ms(&self) -> u64 {
        self.fetch_timeout_ms.saturating_mul(3) / 2
    }
}

/// Kafka's defaults.
impl Default for Timeouts {
    fn default() -> Self {
        Self {
            election_timeout_ms: 1000,
            fetch_timeout_ms: 2000,
            election_backoff_max_ms: 1000,
            request_timeout_ms: 2000,
            retry_backoff_ms: 20,
        }
    }
}

impl RaftStart {
    pub(crate) fn check(&self, config: &RaftConfig) -> Result<(), StartError> {
        self.log.check()?;
        let version = self
            .kraft_version
            .last()
            .map_or(KRaftVersion::V0, |(_, version)| *version);
        // Kafka 4.4 formats a joining controller with kraft.version 1 and no voters. That controller learns the voters from
        // the leader.
        if version.has_dynamic_voters() && self.voters.last().is_none() && !config.static_voters.is_empty() {
            return Err(StartError::NoVotersRecord);
        }
        let has_voters = self.voters.last().is_some() || !config.static_voters.is_empty();
        if !has_voters && config.bootstrap_servers.is_empty() {
            return Err(StartError::NoVoters);
        }
        Ok(())
    }
}
