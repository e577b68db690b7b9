//! A simulated node: its disk, its clock and, while it is running, its [`Raft`].

use klamm_types::{NodeId, Uuid};

use super::disk::Disk;
use crate::{Effects, Endpoint, Raft, RaftConfig, ReplicaKey, StartError, Timeouts, Voter, VoterSet};

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) disk: Disk,
    pub(crate) raft: Option<Raft>,
    /// The incarnation number, incremented at each start. Messages for an earlier incarnation are dropped.
    pub(crate) incarnation: u64,
    /// The node receives no events before this time.
    pub(crate) paused_until: u64,
    pub(crate) can_become_voter: bool,
    clock: Clock,
    pub(crate) tick_at: Option<u64>,
}

/// A clock with an arbitrary origin that runs fast or slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) offset_ms: u64,
    /// The number of milliseconds that this clock advances per simulated second.
    pub(crate) rate: u64,
}

impl Clock {
    pub(crate) fn local_time(self, now: u64) -> u64 {
        self.offset_ms + now * self.rate / 1000
    }

    /// Returns the simulated time at which this clock reaches `local`.
    pub(crate) fn simulated_time(self, local: u64) -> u64 {
        local
            .saturating_sub(self.offset_ms)
            .saturating_mul(1000)
            .div_ceil(self.rate)
    }
}

/// Settings shared by all nodes.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) static_voters: VoterSet,
    pub(crate) bootstrap_servers: Vec<Endpoint>,
    pub(crate) auto_join: bool,
    pub(crate) seed: u64,
}

impl Node {
    pub(crate) fn new(id: NodeId, disk: Disk, can_become_voter: bool, clock: Clock) -> Self {
        Self {
            id,
            disk,
            raft: None,
            incarnation: 0,
            paused_until: 0,
            can_become_voter,
            clock,
            tick_at: None,
        }
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    pub(crate) fn key(&self) -> ReplicaKey {
        ReplicaKey::new(self.id, self.disk.directory)
    }

    pub(crate) fn store_commit_point(&mut self) {
        self.disk.commit_point = self
            .raft
            .as_ref()
            .and_then(|raft| raft.log().commit_point())
            .or(self.disk.commit_point);
    }

    pub(crate) fn start(&mut self, now: u64, settings: &Settings, effects: &mut Effects) -> Result<(), StartError> {
        self.incarnation += 1;
        let config = RaftConfig {
            local: voter(self.id, self.disk.directory),
            cluster_id: CLUSTER.to_owned(),
            listener: LISTENER.to_owned(),
            static_voters: settings.static_voters.clone(),
            bootstrap_servers: settings.bootstrap_servers.clone(),
            can_become_voter: self.can_become_voter,
            auto_join: settings.auto_join,
            timeouts: Timeouts::default(),
            fetch_max_bytes: BATCHES_PER_FETCH,
            fetch_snapshot_max_bytes: CHUNK_BYTES,
            seed: settings.seed ^ (self.id.0 as u64) << 32 ^ self.incarnation,
        };
        let start = self.disk.open();
        self.raft = Some(Raft::start(config, start, self.clock.local_time(now), effects)?);
        Ok(())
    }
}

pub(crate) fn voter(id: NodeId, directory: Uuid) -> Voter {
    Voter::new(ReplicaKey::new(id, directory), vec![endpoint(id)])
}

/// Returns a node's endpoint, whose port is the node ID.
pub(crate) fn endpoint(id: NodeId) -> Endpoint {
    Endpoint::new(LISTENER, "sim", id.0 as u16)
}

pub(crate) const CLUSTER: &str = "simulated";
pub(crate) const LISTENER: &str = "CONTROLLER";
/// The simulator interprets `fetch_max_bytes` as a number of batches.
const BATCHES_PER_FETCH: i32 = 5;
const CHUNK_BYTES: i32 = 100;
