//! Checks the quorum's invariants before and after each effect, and after each event. Violations are reported by number:
//!
//! - R1: each epoch has at most one leader and one vote per node, and a vote is durable before it is sent.
//! - R2: the epoch on disk never decreases, and equals the epoch in memory.
//! - R3: committed records are on a majority, and the high watermark never decreases.
//! - R4: records of older epochs are committed only through a record of the leader's own epoch.
//! - R5: the log is synced up to the fetch offset.
//! - R6: a node never truncates a record that was committed in its epoch or an earlier one.
//! - R7: committed logs are identical.
//! - R8: a leader has all committed records.
//! - R9: the voter set changes by one voter at a time.
//! - R10: a node that lost its disk is a different voter.
//! - R11: a log that does not start at offset 0 starts at a snapshot.
//! - R12: a node does not grant a vote request that is addressed to another replica key.

use std::collections::BTreeMap;

use klamm_types::{LeaderEpoch, Offset, Uuid};

use super::disk::{Disk, Record};
use super::node::Node;
use crate::message::{Reply, Request};
use crate::{ControlRecord, Effect, Raft, ReplicaKey, RoleName, VoterSet};

#[derive(Debug, Default)]
pub(crate) struct Checker {
    leaders: BTreeMap<LeaderEpoch, ReplicaKey>,
    /// Votes, by the voter's directory ID and the epoch.
    votes: BTreeMap<(Uuid, LeaderEpoch), ReplicaKey>,
    epochs: BTreeMap<Uuid, LeaderEpoch>,
    /// The committed log: epoch and content, by offset.
    committed: Vec<(LeaderEpoch, Record)>,
    /// The high watermark that each epoch's leader has exposed.
    high_watermarks: BTreeMap<LeaderEpoch, Offset>,
    /// For each metadata directory, the node's high watermark since its last restart, and the offset up to which its log
    /// has been compared with the committed log.
    observations: BTreeMap<Uuid, Observation>,
    /// The disks that were wiped. The checker keeps them because their records may already have counted toward a majority.
    lost_disks: BTreeMap<Uuid, Disk>,
    violation: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Observation {
    incarnation: u64,
    high_watermark: Offset,
    compared: Offset,
}

impl Checker {
    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn report_violation(&mut self, description: String) {
        self.violation.get_or_insert(description);
    }

    pub(crate) fn record_lost_disk(&mut self, disk: Disk) {
        self.lost_disks.insert(disk.directory, disk);
    }

    /// Checks an effect before it is performed.
    pub(crate) fn check_before_effect(&mut self, node: &Node, effect: &Effect, request: Option<&Request>) {
        let Some(raft) = &node.raft else { return };
        match effect {
            Effect::Reply {
                reply: Reply::Vote { is_granted: true, .. },
                ..
            } => self.check_granted_vote(node, request),
            Effect::Send {
                request: Request::Fetch(fetch),
                ..
            } if node.can_become_voter && fetch.offset > node.disk.synced => {
                let synced = node.disk.synced;
                self.report_violation(format!(
                    "R5: {} fetches from offset {}, but has synced only to {synced}",
                    node.id, fetch.offset
                ));
            }
            Effect::Truncate(offset) => self.check_truncation(node, raft.epoch(), *offset),
            Effect::InstallSnapshot(id) => {
                self.check_not_below_high_watermark(node, id.offset);
                if !matches!(raft.role(), RoleName::Follower | RoleName::Observer) {
                    self.report_violation(format!("R11: {} installs a snapshot as {:?}", node.id, raft.role()));
                }
            }
            Effect::AppendControl {
                base_offset, records, ..
            } => self.check_control_records(node, raft, *base_offset, records),
            _ => {}
        }
    }

    fn check_granted_vote(&mut self, node: &Node, request: Option<&Request>) {
        let Some(Request::Vote(vote)) = request else { return };
        let is_recipient = vote
            .voter
            .is_none_or(|voter| voter.directory_id.is_none() || voter.directory_id == Some(node.disk.directory));
        if !is_recipient {
            self.report_violation(format!(
                "R10: {} grants a vote to {} that was requested from another replica key",
                node.key(),
                vote.candidate
            ));
        }
        let on_disk = node.disk.election.as_ref();
        let is_durable = on_disk.is_some_and(|state| {
            state.epoch == vote.epoch && state.voted.is_some_and(|key| key.id == vote.candidate.id)
        });
        if !vote.is_pre_vote && !is_durable {
            self.report_violation(format!(
                "R1: {} votes for {}, but its persisted state is {on_disk:?}",
                node.id, vote.candidate
            ));
        }
        if !vote.is_pre_vote {
            self.record_vote(node.disk.directory, vote.epoch, vote.candidate);
        }
    }

    fn record_vote(&mut self, directory: Uuid, epoch: LeaderEpoch, candidate: ReplicaKey) {
        let first = *self.votes.entry((directory, epoch)).or_insert(candidate);
        let is_same = first.id == candidate.id
            && (first.directory_id.is_none() || candidate.directory_id.is_none() || first == candidate);
        if !is_same {
            self.report_violation(format!(
                "R1: {directory} voted for {first} and {candidate} in epoch {epoch}"
            ));
        }
    }

    fn check_not_below_high_watermark(&mut self, node: &Node, offset: Offset) {
        let observation = self.observations.get(&node.disk.directory).copied().unwrap_or_default();
        if observation.incarnation == node.incarnation && offset < observation.high_watermark {
            let high_watermark = observation.high_watermark;
            self.report_violation(format!(
                "R6: {} truncates its log to {offset}, below the high watermark {high_watermark}",
                node.id
            ));
        }
    }

    /// Checks that a truncation removes no committed record, whether or not the node knows that it is committed.
    ///
    /// A record that only a later epoch has committed is exempt. The node was not part of that majority, because it is still
    /// in `epoch`, and the leader of `epoch` may lack the record.
    fn check_truncation(&mut self, node: &Node, epoch: LeaderEpoch, offset: Offset) {
        self.check_not_below_high_watermark(node, offset);
        if self.high_watermarks.range(..=epoch).all(|(_, end)| *end <= offset) {
            return;
        }
        let truncated = node.disk.record(offset);
        let committed = self
            .committed
            .get(offset.0 as usize)
            .map(|(epoch, record)| (*epoch, record));
        if truncated.is_some() && truncated == committed {
            self.report_violation(format!("R6: {} truncates the committed offset {offset}", node.id));
        }
    }

    fn check_control_records(&mut self, node: &Node, raft: &Raft, base: Offset, records: &[ControlRecord]) {
        let is_start_of_epoch = matches!(records.first(), Some(ControlRecord::LeaderChange { .. }));
        for (offset, record) in (base.0..).map(Offset).zip(records) {
            let ControlRecord::Voters(voters) = record else {
                continue;
            };
            let before = raft.membership().voters_before(offset).cloned().unwrap_or_default();
            let in_log = node.disk.batches.iter().rev().find_map(|batch| {
                let index = batch
                    .records
                    .iter()
                    .position(|r| matches!(r, Record::Control(ControlRecord::Voters(_))))?;
                Some(batch.base + index as i64)
            });
            let high_watermark = raft.log().high_watermark().unwrap_or(Offset::ZERO);
            let is_upgrade = records.len() > 1;
            if !is_start_of_epoch && !is_upgrade && in_log.is_some_and(|last| last >= high_watermark) {
                self.report_violation(format!(
                    "R9: {} changes the voters at {offset}, but the change at {in_log:?} is not committed ({high_watermark})",
                    node.id
                ));
            }
            if !before.is_empty() && !is_upgrade && !is_one_change(&before, voters) {
                self.report_violation(format!("R9: {} changes the voters from {before} to {voters}", node.id));
            }
        }
    }

    /// Checks an effect after it is performed.
    pub(crate) fn check_after_effect(&mut self, nodes: &[Node], index: usize, effect: &Effect) {
        let node = &nodes[index];
        match effect {
            Effect::PersistElection { state, .. } => {
                let last = self.epochs.entry(node.disk.directory).or_default();
                if state.epoch < *last {
                    let last = *last;
                    self.report_violation(format!("R2: {} persists epoch {} after {last}", node.id, state.epoch));
                } else {
                    *last = state.epoch;
                }
                if let Some(voted) = state.voted {
                    self.record_vote(node.disk.directory, state.epoch, voted);
                }
            }
            Effect::HighWatermark(offset) => self.check_high_watermark(nodes, index, *offset),
            Effect::Fail(fault) => self.report_violation(format!("R6: {} failed: {fault}", node.id)),
            _ => {}
        }
    }

    fn check_high_watermark(&mut self, nodes: &[Node], index: usize, offset: Offset) {
        let node = &nodes[index];
        let Some(raft) = &node.raft else { return };
        let observation = self.observations.entry(node.disk.directory).or_default();
        if observation.incarnation != node.incarnation {
            *observation = Observation {
                incarnation: node.incarnation,
                ..Observation::default()
            };
        }
        if offset < observation.high_watermark {
            let before = observation.high_watermark;
            self.report_violation(format!(
                "R3: the high watermark of {} falls from {before} to {offset}",
                node.id
            ));
            return;
        }
        let from = observation.compared.max(node.disk.start);
        observation.high_watermark = offset;
        observation.compared = offset;
        if raft.is_leader() {
            self.check_leader_high_watermark(nodes, node, raft, offset);
        }
        for offset in (from.0..offset.0).map(Offset) {
            self.check_committed_record(node, offset);
        }
    }

    fn check_leader_high_watermark(&mut self, nodes: &[Node], node: &Node, raft: &Raft, offset: Offset) {
        let epoch = raft.epoch();
        if raft.epoch_start().is_none_or(|start| offset <= start) {
            self.report_violation(format!(
                "R4: {} commits {offset} without a record of epoch {epoch}",
                node.id
            ));
        }
        let earlier = self.high_watermarks.range(..epoch).map(|(_, offset)| *offset).max();
        if earlier.is_some_and(|earlier| earlier > offset) {
            self.report_violation(format!(
                "R3: {} of epoch {epoch} commits {offset}, but an earlier epoch committed {earlier:?}",
                node.id
            ));
        }
        self.high_watermarks.insert(epoch, offset);
        let expected = node.disk.record(offset - 1).map(|(epoch, _)| epoch);
        let replicas_with_prefix = raft.membership().voters().iter().filter(|voter| {
            let disk = match voter.key.directory_id {
                Some(directory) => self.disk(nodes, directory),
                None => nodes.iter().find(|node| node.id == voter.key.id).map(|node| &node.disk),
            };
            disk.is_some_and(|disk| has_synced_prefix(disk, offset, expected))
        });
        let replicas_with_prefix = replicas_with_prefix.count();
        let voters = raft.membership().voters().len();
        if replicas_with_prefix < voters / 2 + 1 {
            self.report_violation(format!(
                "R3: {} commits {offset}, which {replicas_with_prefix} of {voters} voters have",
                node.id
            ));
        }
    }

    fn disk<'a>(&'a self, nodes: &'a [Node], directory: Uuid) -> Option<&'a Disk> {
        let current_disk = nodes
            .iter()
            .find(|node| node.disk.directory == directory)
            .map(|node| &node.disk);
        current_disk.or_else(|| self.lost_disks.get(&directory))
    }

    fn check_committed_record(&mut self, node: &Node, offset: Offset) {
        let Some((epoch, record)) = node.disk.record(offset) else {
            self.report_violation(format!("R7: {} has no record at {offset}, which is committed", node.id));
            return;
        };
        match self.committed.get(offset.0 as usize) {
            Some((e, r)) if *e != epoch || r != record => {
                let expected = format!("{e} {r:?}");
                self.report_violation(format!(
                    "R7: {} has {epoch} {record:?} at {offset}, but the committed record is {expected}",
                    node.id
                ));
            }
            Some(_) => {}
            None if offset.0 as usize == self.committed.len() => self.committed.push((epoch, record.clone())),
            None => self.report_violation(format!("R7: {} commits {offset} after a gap", node.id)),
        }
    }

    /// Checks a node after it has handled an event.
    pub(crate) fn check_after_event(&mut self, node: &Node) {
        let Some(raft) = &node.raft else { return };
        let on_disk = node.disk.election.as_ref().map_or(LeaderEpoch(0), |state| state.epoch);
        if on_disk != raft.epoch() {
            self.report_violation(format!(
                "R2: {} is in epoch {}, but its persisted epoch is {on_disk}",
                node.id,
                raft.epoch()
            ));
        }
        let end = node.disk.end();
        if raft.log().end().offset != end {
            self.report_violation(format!(
                "the log of {} ends at {end} on disk, but at {} in memory",
                node.id,
                raft.log().end().offset
            ));
        }
        if raft.is_leader() {
            self.check_leader(node, raft);
        }
        let start = node.disk.start;
        if start > Offset::ZERO && !node.disk.snapshots.keys().any(|id| id.offset == start) {
            self.report_violation(format!(
                "R11: the log of {} starts at {start} without a snapshot",
                node.id
            ));
        }
    }

    fn check_leader(&mut self, node: &Node, raft: &Raft) {
        let epoch = raft.epoch();
        let is_new = !self.leaders.contains_key(&epoch);
        let first = *self.leaders.entry(epoch).or_insert(node.key());
        if first != node.key() {
            self.report_violation(format!("R1: {first} and {} lead epoch {epoch}", node.key()));
        }
        // A candidate may win an old epoch's election after a newer epoch already has a leader, so require the winner to
        // have only the records that were committed in earlier epochs.
        let committed_before = self.high_watermarks.range(..epoch).map(|(_, offset)| *offset).max();
        if let Some(end) = committed_before.filter(|_| is_new) {
            let expected = self.committed.get(end.0 as usize - 1).map(|(epoch, _)| *epoch);
            if !has_written_prefix(&node.disk, end, expected) {
                self.report_violation(format!(
                    "R8: {} leads epoch {epoch} without all committed records up to {end}",
                    node.id
                ));
            }
        }
        let is_change_committed = raft
            .membership()
            .voters_offset()
            .is_some_and(|change_offset| raft.log().high_watermark().is_some_and(|h| h > change_offset));
        if is_change_committed && !raft.membership().is_voter() {
            self.report_violation(format!(
                "R9: {} leads although it is not in the voter set {}",
                node.id,
                raft.membership().voters()
            ));
        }
    }
}

/// Returns whether `disk` has the log up to `end`. By log matching, the same epoch at one offset implies the same prefix.
fn has_written_prefix(disk: &Disk, end: Offset, epoch: Option<LeaderEpoch>) -> bool {
    disk.start >= end || disk.record(end - 1).map(|(epoch, _)| epoch) == epoch
}

fn has_synced_prefix(disk: &Disk, end: Offset, epoch: Option<LeaderEpoch>) -> bool {
    disk.synced >= end && has_written_prefix(disk, end, epoch)
}

fn is_one_change(before: &VoterSet, after: &VoterSet) -> bool {
    let keys = |voters: &VoterSet| -> Vec<ReplicaKey> { voters.iter().map(|voter| voter.key).collect() };
    let before = keys(before);
    let after = keys(after);
    let removed = before.iter().filter(|key| !after.contains(key)).count();
    let added = after.iter().filter(|key| !before.contains(key)).count();
    removed + added <= 1
}
