//! Schedules faults and client and operator actions, and checks liveness once the faults stop.

use klamm_types::{NodeId, Offset};

use super::disk::{Disk, SNAPSHOT_BYTES, Snapshot};
use super::node::endpoint;
use super::world::World;
use crate::message::{AddVoterRequest, RemoveVoterRequest, Request};
use crate::{Event, KRaftVersion, OffsetAndEpoch, ReplicaKey, VoterSet};

/// An action that the simulator performs at random intervals.
#[derive(Clone, Copy, Debug)]
enum Action {
    Propose,
    Crash,
    Partition,
    Heal,
    Pause,
    Wipe,
    ChangeVoters,
    BreakConnection,
    TakeSnapshot,
    Resign,
    Upgrade,
}

impl World {
    pub(crate) fn run_with_faults(&mut self) {
        let plan = self.plan.clone();
        let upgrade_ms = if plan.is_upgraded { 5000 } else { 0 };
        let actions = [
            (Action::Propose, plan.proposal_ms),
            (Action::Crash, plan.crash_ms),
            (Action::Partition, plan.partition_ms),
            (Action::Heal, 3000),
            (Action::Pause, plan.pause_ms),
            (Action::Wipe, plan.wipe_ms),
            (Action::ChangeVoters, plan.voter_change_ms),
            (Action::BreakConnection, plan.connection_ms),
            (Action::TakeSnapshot, plan.snapshot_ms),
            (Action::Resign, plan.resign_ms),
            (Action::Upgrade, upgrade_ms),
        ];
        let mut due: Vec<(u64, Action, u64)> = Vec::new();
        for (action, mean) in actions.into_iter().filter(|(_, mean)| *mean > 0) {
            due.push((1 + self.random.below(2 * mean), action, mean));
        }
        while self.now < plan.faults_ms && self.checker.violation().is_none() {
            due.sort_by_key(|(at, ..)| *at);
            let (at, action, mean) = due[0];
            self.run_until(at.min(plan.faults_ms));
            if self.now >= at {
                self.perform_action(action);
                due[0].0 = at + 1 + self.random.below(2 * mean);
            }
        }
    }

    fn perform_action(&mut self, action: Action) {
        let index = self.random.below(self.nodes.len() as u64) as usize;
        match action {
            Action::Propose => self.leaders().into_iter().for_each(|index| self.propose(index)),
            Action::Crash if self.nodes[index].raft.is_none() => self.start(index),
            Action::Crash => self.crash(index),
            Action::Partition => self.partition(),
            Action::Heal => self.blocked.clear(),
            Action::Pause => {
                let pause_ms = 1 + self.random.below(4000);
                self.nodes[index].paused_until = self.now + pause_ms;
            }
            Action::Wipe => self.wipe(index),
            Action::ChangeVoters => self.change_voters(),
            Action::BreakConnection => {
                let peer = self.any_node();
                self.send_event(index, Event::ConnectionClosed(peer));
            }
            Action::TakeSnapshot => self.take_snapshot(index),
            Action::Resign => {
                if let Some(epoch) = self.nodes[index].raft.as_ref().map(|raft| raft.epoch()) {
                    self.send_event(index, Event::Resign { epoch });
                }
            }
            Action::Upgrade => self.leaders().into_iter().for_each(|index| self.upgrade(index)),
        }
    }

    fn any_node(&mut self) -> NodeId {
        NodeId(1 + self.random.below(self.nodes.len() as u64) as i32)
    }

    /// Simulates a killed process or a power failure. Other nodes may see their connections close.
    pub(crate) fn crash(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let id = node.id;
        node.raft = None;
        node.tick_at = None;
        node.paused_until = 0;
        if self.random.below(2) == 0 {
            node.disk.lose_unsynced(&mut self.random);
        }
        for other in 0..self.nodes.len() {
            let is_noticed = self.random.below(3) > 0 && !self.is_blocked(id, self.nodes[other].id);
            if other != index && is_noticed {
                self.send_event(other, Event::ConnectionClosed(id));
            }
        }
    }

    /// Partitions the network: into two groups, into two groups joined by a bridge node, on random links, or in one
    /// direction.
    fn partition(&mut self) {
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let kind = self.random.below(4);
        let bridge = self.any_node();
        let side: Vec<bool> = ids.iter().map(|_| self.random.below(2) == 0).collect();
        self.blocked.clear();
        for (i, from) in ids.iter().enumerate() {
            for (j, to) in ids.iter().enumerate() {
                let is_blocked = match kind {
                    0 => side[i] != side[j],
                    1 => side[i] != side[j] && *from != bridge && *to != bridge,
                    2 => self.random.below(4) == 0,
                    _ => side[i] && !side[j],
                };
                if i != j && is_blocked {
                    self.blocked.insert((*from, *to));
                }
            }
        }
    }

    /// Replaces a disk with an empty one, provided that every voter set known to any node keeps a majority with intact disks.
    fn wipe(&mut self, index: usize) {
        let is_static = !self.plan.is_dynamic;
        let id = self.nodes[index].id;
        // Never wipe the disk of a static voter. By design, the quorum does not tolerate that fault, because a static voter
        // has no directory ID that would reveal the lost disk.
        if is_static && id.0 <= self.plan.voters {
            return;
        }
        if !self.has_majorities(Some(id)) {
            return;
        }
        self.crash(index);
        let directory = self.new_directory();
        let lost = std::mem::replace(&mut self.nodes[index].disk, Disk::empty(directory));
        self.checker.record_lost_disk(lost);
        self.start(index);
    }

    fn is_intact(&self, key: ReplicaKey) -> bool {
        self.nodes.iter().any(|node| node.key() == key)
    }

    /// Returns whether every voter set known to any node has a majority with intact disks, not counting `without`.
    fn has_majorities(&self, without: Option<NodeId>) -> bool {
        let is_intact =
            |key: ReplicaKey| without != Some(key.id) && (key.directory_id.is_none() || self.is_intact(key));
        let has_majority = |set: &VoterSet| set.iter().filter(|voter| is_intact(voter.key)).count() > set.len() / 2;
        let mut sets = self.nodes.iter().flat_map(|node| node.disk.voter_sets());
        sets.all(|set| without.is_some_and(|id| set.get(id).is_none()) || has_majority(&set))
    }

    /// Sends a leader a request to add a controller as a voter, or to remove a voter.
    fn change_voters(&mut self) {
        let controllers = self.plan.voters + self.plan.controllers;
        let Some(leader) = self.leaders().into_iter().last() else {
            return;
        };
        let id = NodeId(1 + self.random.below(controllers as u64) as i32);
        let Some(raft) = &self.nodes[leader].raft else { return };
        let request = match raft.membership().voters().get(id) {
            Some(voter) => {
                let voter = voter.key;
                let intact = raft
                    .membership()
                    .voters()
                    .iter()
                    .filter(|other| other.key != voter && self.is_intact(other.key))
                    .count();
                // An operator removes a voter only if the remaining voters can form a majority.
                if intact <= (raft.membership().voters().len() - 1) / 2 {
                    return;
                }
                Request::RemoveVoter(RemoveVoterRequest { voter })
            }
            None => Request::AddVoter(AddVoterRequest {
                voter: self.nodes[id.0 as usize - 1].key(),
                endpoints: vec![endpoint(id)],
                ack_when_committed: self.random.below(2) == 0,
            }),
        };
        self.send_admin_request(leader, request);
    }

    /// Takes a snapshot at the high watermark, and usually deletes the log below it.
    fn take_snapshot(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.paused_until > self.now {
            return;
        }
        let Some(raft) = &node.raft else { return };
        let Some(end) = raft.log().high_watermark().filter(|end| *end > node.disk.start) else {
            return;
        };
        let Some((epoch, _)) = node.disk.record(end - 1) else {
            return;
        };
        // A snapshot must end at a batch boundary.
        if node.disk.batches.iter().all(|batch| batch.next() != end) {
            return;
        }
        let id = OffsetAndEpoch { offset: end, epoch };
        let version = raft.membership().kraft_version_before(end);
        let content = Snapshot {
            kraft_version: (version > KRaftVersion::V0).then_some(version),
            voters: raft.membership().voters_before(end).cloned(),
        };
        node.disk.snapshots.insert(id, content);
        let size_bytes = SNAPSHOT_BYTES;
        self.handle(index, Event::SnapshotTaken { id, size_bytes });
        if self.random.below(3) > 0 && self.nodes[index].raft.is_some() {
            self.nodes[index].disk.advance_start(end);
            self.handle(index, Event::LogStartAdvanced { start: end });
        }
    }

    /// Checks liveness: with all nodes running and connected, they must elect a leader and commit a new write.
    pub(crate) fn run_without_faults(&mut self) {
        self.has_faults = false;
        self.blocked.clear();
        for index in 0..self.nodes.len() {
            self.nodes[index].paused_until = 0;
            if self.nodes[index].raft.is_none() {
                self.start(index);
            }
        }
        self.run_until(self.now + RECOVERY_MS);
        // Skip the liveness check if the voters have no majority with intact disks. As in a real cluster, that can happen
        // when a disk is lost just as its node is added as a voter.
        if self.checker.violation().is_some() || !self.has_majorities(None) {
            return;
        }
        let leaders = self.leaders();
        let [leader] = leaders[..] else {
            let roles = self.roles();
            self.checker.report_violation(format!(
                "liveness: {} leaders after {RECOVERY_MS} ms: {roles}",
                leaders.len()
            ));
            return;
        };
        self.propose(leader);
        self.run_until(self.now + RECOVERY_MS);
        let expected = self.nodes[leader].disk.end();
        let high_watermark = |index: usize| {
            self.nodes[index]
                .raft
                .as_ref()
                .and_then(|raft| raft.log().high_watermark())
        };
        let lagging = (0..self.nodes.len()).find(|index| high_watermark(*index) != Some(expected));
        if let Some(index) = lagging {
            let id = self.nodes[index].id;
            let high_watermark = high_watermark(index).unwrap_or(Offset::UNKNOWN);
            let roles = self.roles();
            self.checker.report_violation(format!(
                "liveness: {id} has the high watermark {high_watermark} instead of {expected}: {roles}"
            ));
        }
    }

    fn roles(&self) -> String {
        let role = |node: &super::node::Node| {
            let raft = node.raft.as_ref();
            let text = raft.map(|raft| {
                format!(
                    "{:?} epoch {} end {} voters {}",
                    raft.role(),
                    raft.epoch(),
                    raft.log().end().offset,
                    raft.membership().voters()
                )
            });
            format!("[{} {}]", node.key(), text.unwrap_or_default())
        };
        self.nodes.iter().map(role).collect()
    }
}

/// The time allowed for recovery, which exceeds an election, a fetch timeout and a check quorum timeout combined.
const RECOVERY_MS: u64 = 15_000;
