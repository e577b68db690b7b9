//! The simulator's event loop. It controls time and disks, owns each [`crate::Raft`], and performs the effects in order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use klamm_types::{NodeId, Offset, Uuid};

use super::InjectedBug;
use super::checker::Checker;
use super::disk::{Batch, Disk, Record, SNAPSHOT_BYTES, Snapshot};
use super::network::{Delivery, PendingRequest};
use super::node::{Clock, LISTENER, Node, Settings, endpoint, voter};
use super::plan::Plan;
use crate::message::Response;
use crate::random::Random;
use crate::{Effect, Effects, Event, KRaftVersion, OffsetAndEpoch, RequestId, VoterSet};

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) random: Random,
    pub(crate) now: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) checker: Checker,
    pub(crate) has_faults: bool,
    /// The blocked network links, as (sender, receiver).
    pub(crate) blocked: BTreeSet<(NodeId, NodeId)>,
    pub(crate) settings: Settings,
    pub(crate) injected_bug: Option<InjectedBug>,
    pub(crate) is_traced: bool,
    /// The `SnapshotInstalled` event that must be handled next, and the node incarnation that it is for.
    installed: Option<(u64, Event)>,
    next_value: u64,
    pub(crate) queue: BTreeMap<(u64, u64), Delivery>,
    pub(crate) next_delivery: u64,
    pub(crate) requests: BTreeMap<RequestId, PendingRequest>,
    pub(crate) next_request: u64,
    trace: u64,
    directories: u64,
}

impl World {
    pub(crate) fn new(plan: Plan, injected_bug: Option<InjectedBug>) -> Self {
        let mut random = Random::new(plan.seed);
        let ids = |count: i32| (1..=count).map(NodeId);
        let directories: Vec<Uuid> = ids(plan.nodes())
            .map(|id| Uuid::from_u64_pair(1, id.0 as u64))
            .collect();
        let first = VoterSet::new(ids(plan.voters).map(|id| voter(id, directories[id.0 as usize - 1])));
        let static_voters =
            VoterSet::from_static_voters(LISTENER, ids(plan.voters).map(|id| (id, "sim".to_owned(), id.0 as u16)));
        let controllers = plan.voters + plan.controllers;
        let settings = Settings {
            static_voters: if plan.is_dynamic {
                VoterSet::default()
            } else {
                static_voters
            },
            bootstrap_servers: if plan.is_dynamic {
                ids(controllers).map(endpoint).collect()
            } else {
                Vec::new()
            },
            auto_join: plan.auto_join,
            seed: plan.seed,
        };
        let nodes = ids(plan.nodes()).map(|id| {
            let directory = directories[id.0 as usize - 1];
            let is_formatted_voter = plan.is_dynamic && id.0 <= plan.voters;
            let disk = if is_formatted_voter {
                Disk::formatted(directory, first.clone())
            } else {
                Disk::empty(directory)
            };
            let clock = Clock {
                offset_ms: random.below(1_000_000),
                rate: 950 + random.below(101),
            };
            Node::new(id, disk, id.0 <= controllers, clock)
        });
        let mut world = Self {
            nodes: nodes.collect(),
            plan,
            random,
            now: 0,
            checker: Checker::default(),
            has_faults: true,
            blocked: BTreeSet::new(),
            settings,
            injected_bug,
            is_traced: false,
            installed: None,
            next_value: 0,
            queue: BTreeMap::new(),
            next_delivery: 0,
            requests: BTreeMap::new(),
            next_request: 0,
            trace: 0,
            directories: 1000,
        };
        for index in 0..world.nodes.len() {
            world.start(index);
        }
        world
    }

    /// Returns a fingerprint of the run so far, which differs between runs that diverge.
    pub(crate) fn trace(&self) -> u64 {
        self.trace
    }

    pub(crate) fn new_directory(&mut self) -> Uuid {
        self.directories += 1;
        Uuid::from_u64_pair(2, self.directories)
    }

    pub(crate) fn start(&mut self, index: usize) {
        let mut effects = Effects::new();
        let node = &mut self.nodes[index];
        if let Err(error) = node.start(self.now, &self.settings, &mut effects) {
            self.checker
                .report_violation(format!("{} failed to start: {error}", node.id));
            return;
        }
        if let Some(raft) = &mut node.raft {
            raft.injected_bug = self.injected_bug;
        }
        self.perform(index, effects, None);
        self.finish_event(index);
    }

    /// Runs until `until` or the first invariant violation.
    pub(crate) fn run_until(&mut self, until: u64) {
        while self.checker.violation().is_none() {
            let tick = self
                .nodes
                .iter()
                .filter_map(|node| Some((node.tick_at?, node.id)))
                .min();
            let delivery = self.queue.first_key_value().map(|((at, _), _)| *at);
            match (tick, delivery) {
                (Some((at, id)), next) if at < until && next.is_none_or(|next| at < next) => {
                    self.now = self.now.max(at);
                    self.nodes[id.0 as usize - 1].tick_at = None;
                    self.handle(id.0 as usize - 1, Event::Tick);
                }
                (_, Some(at)) if at < until => {
                    self.now = self.now.max(at);
                    if let Some((_, delivery)) = self.queue.pop_first() {
                        self.deliver(delivery);
                    }
                }
                _ => break,
            }
        }
        self.now = self.now.max(until);
    }

    fn deliver(&mut self, delivery: Delivery) {
        let index = delivery.to.0 as usize - 1;
        let node = &self.nodes[index];
        if node.raft.is_none()
            || delivery
                .incarnation
                .is_some_and(|incarnation| incarnation != node.incarnation)
        {
            return;
        }
        if node.paused_until > self.now {
            let deliver_at = node.paused_until;
            self.queue_at(deliver_at, delivery);
            return;
        }
        match delivery.event {
            Event::Flushed { end } => self.flush(index, end),
            event => self.handle_with(index, event, &delivery.payload),
        }
    }

    pub(crate) fn handle(&mut self, index: usize, event: Event) {
        self.handle_with(index, event, &[]);
    }

    fn handle_with(&mut self, index: usize, event: Event, payload: &[Batch]) {
        let node = &mut self.nodes[index];
        if node.paused_until > self.now {
            node.tick_at = Some(node.paused_until);
            return;
        }
        let local = node.clock().local_time(self.now);
        let Some(raft) = &mut node.raft else { return };
        let mut effects = Effects::new();
        raft.handle(local, event.clone(), &mut effects);
        if self.is_traced {
            self.trace_debug_output(&(self.now, index, &event, &effects));
        }
        self.trace_state(index);
        self.perform(index, effects, Some((&event, payload)));
        match self.installed.take() {
            Some((incarnation, event)) if incarnation == self.nodes[index].incarnation => self.handle(index, event),
            _ => self.finish_event(index),
        }
    }

    fn finish_event(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let clock = node.clock();
        node.tick_at = node
            .raft
            .as_ref()
            .and_then(|raft| raft.next_deadline())
            .map(|at| clock.simulated_time(at).max(self.now));
        // Postpone a tick that is due now by one millisecond, because the event loop would otherwise never advance.
        node.tick_at = node.tick_at.map(|at| if at == self.now { at + 1 } else { at });
        self.checker.check_after_event(&self.nodes[index]);
    }

    /// Performs a node's effects. During the fault phase, the node may crash between two of them.
    fn perform(&mut self, index: usize, effects: Effects, event: Option<(&Event, &[Batch])>) {
        let incarnation = self.nodes[index].incarnation;
        for effect in effects {
            if self.checker.violation().is_some() {
                return;
            }
            let may_crash = self.has_faults && self.plan.crash_ms > 0;
            if may_crash && self.random.below(20_000) == 0 && self.nodes[index].raft.is_some() {
                self.crash(index);
            }
            if self.nodes[index].incarnation != incarnation || self.nodes[index].raft.is_none() {
                return;
            }
            let request = match &effect {
                Effect::Reply { to, .. } => self.requests.get(to).map(|pending| pending.request.clone()),
                _ => None,
            };
            self.checker
                .check_before_effect(&self.nodes[index], &effect, request.as_ref());
            if self.checker.violation().is_some() {
                return;
            }
            self.perform_one(index, effect.clone(), event);
            self.checker.check_after_effect(&self.nodes, index, &effect);
        }
    }

    fn perform_one(&mut self, index: usize, effect: Effect, event: Option<(&Event, &[Batch])>) {
        let has_injected_bug = |bug| self.injected_bug == Some(bug);
        let persists_vote = !has_injected_bug(InjectedBug::VoteNotPersisted);
        let syncs_fetched = !has_injected_bug(InjectedBug::FetchesUnsynced);
        let disk = &mut self.nodes[index].disk;
        match effect {
            Effect::PersistElection { mut state, .. } => {
                if !persists_vote {
                    state.voted = None;
                }
                disk.election = Some(state);
            }
            Effect::AppendControl {
                base_offset,
                epoch,
                records,
            } => {
                let records = records.into_iter().map(Record::Control).collect();
                let base = base_offset;
                disk.append(Batch { base, epoch, records });
                self.flush_later(index);
            }
            Effect::AppendFetched { batches, is_synced, .. } => {
                append_fetched(disk, batches, event.map_or(&[], |(_, payload)| payload));
                if is_synced && syncs_fetched {
                    disk.sync();
                }
            }
            Effect::Sync => disk.sync(),
            Effect::Truncate(offset) => disk.truncate_to(offset),
            Effect::WriteSnapshot { id, position } => write_chunk(disk, id, position, event.map(|(event, _)| event)),
            Effect::InstallSnapshot(id) => self.install_snapshot(index, id),
            Effect::Send {
                to,
                endpoint,
                correlation_id,
                request,
            } => self.send(index, to, endpoint.port, correlation_id, request),
            Effect::Reply { to, reply } => self.reply(index, to, reply),
            Effect::HighWatermark(_) => self.nodes[index].store_commit_point(),
            Effect::LeaderChanged(_) | Effect::Fail(_) => {}
        }
    }

    /// Schedules a sync of the leader's appended records after a short delay.
    pub(crate) fn flush_later(&mut self, index: usize) {
        let end = self.nodes[index].disk.end();
        let deliver_at = self.now + self.random.below(8);
        let to = self.nodes[index].id;
        let incarnation = Some(self.nodes[index].incarnation);
        let event = Event::Flushed { end };
        self.queue_event(deliver_at, to, incarnation, event);
    }

    /// Completes a scheduled sync, unless the log has been truncated below `end` in the meantime.
    fn flush(&mut self, index: usize, end: Offset) {
        let disk = &mut self.nodes[index].disk;
        if end <= disk.end() {
            disk.synced = disk.synced.max(end);
            let end = disk.synced;
            self.handle(index, Event::Flushed { end });
        }
    }

    fn install_snapshot(&mut self, index: usize, id: OffsetAndEpoch) {
        let content = self.snapshot_content(id);
        let node = &mut self.nodes[index];
        let incarnation = node.incarnation;
        node.disk.restart_at(id, content.clone());
        let event = Event::SnapshotInstalled {
            id,
            size_bytes: SNAPSHOT_BYTES,
            kraft_version: content.kraft_version,
            voters: content.voters,
        };
        self.installed = Some((incarnation, event));
    }

    /// Returns the contents of snapshot `id` from any disk that has it.
    fn snapshot_content(&self, id: OffsetAndEpoch) -> Snapshot {
        let mut disks = self.nodes.iter().map(|node| &node.disk);
        disks
            .find_map(|disk| disk.snapshots.get(&id))
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the nodes that consider themselves leader. There may be several.
    pub(crate) fn leaders(&self) -> Vec<usize> {
        let is_leader = |index: &usize| self.nodes[*index].raft.as_ref().is_some_and(|raft| raft.is_leader());
        (0..self.nodes.len()).filter(is_leader).collect()
    }

    /// Submits a client write to a node that considers itself leader.
    pub(crate) fn propose(&mut self, index: usize) {
        let count = 1 + self.random.below(3);
        let node = &mut self.nodes[index];
        // Do not propose to a paused node, or after an invariant violation, which leaves some effects unperformed.
        if node.paused_until > self.now || self.checker.violation().is_some() {
            return;
        }
        let Some(raft) = &mut node.raft else { return };
        let epoch = raft.epoch();
        let Ok(base) = raft.propose(epoch, count as usize) else {
            return;
        };
        let records = (0..count).map(|i| Record::Value(self.next_value + i)).collect();
        self.next_value += count;
        node.disk.append(Batch { base, epoch, records });
        self.handle(index, Event::Appended);
        if self.nodes[index].raft.as_ref().is_some_and(|raft| raft.is_leader()) {
            self.flush_later(index);
        }
    }

    pub(crate) fn upgrade(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.paused_until > self.now {
            return;
        }
        let now = node.clock().local_time(self.now);
        let Some(raft) = &mut node.raft else { return };
        let mut effects = Effects::new();
        let epoch = raft.epoch();
        if raft
            .upgrade_kraft_version(now, epoch, KRaftVersion::V1, false, &mut effects)
            .is_ok()
        {
            self.perform(index, effects, None);
            self.finish_event(index);
        }
    }

    /// Hashes a value's debug output into the trace.
    fn trace_debug_output(&mut self, value: &impl std::fmt::Debug) {
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = write!(text, "{value:?}");
        for byte in text.bytes() {
            self.trace_number(u64::from(byte));
        }
    }

    /// Hashes the node's state after an event into the trace, so that any divergence between two runs eventually changes
    /// the trace.
    fn trace_state(&mut self, index: usize) {
        let node = &self.nodes[index];
        let raft = node.raft.as_ref();
        let epoch = raft.map_or(-1, |raft| i64::from(raft.epoch().0));
        let high_watermark = raft
            .and_then(|raft| raft.log().high_watermark())
            .unwrap_or(Offset::UNKNOWN);
        let signed = [epoch, high_watermark.0, node.disk.end().0, node.disk.synced.0];
        let counts = [
            self.now,
            index as u64,
            node.incarnation,
            self.next_delivery,
            self.next_request,
        ];
        for number in counts.into_iter().chain(signed.map(i64::cast_unsigned)) {
            self.trace_number(number);
        }
    }

    fn trace_number(&mut self, number: u64) {
        self.trace = (self.trace ^ number).wrapping_mul(0x0000_0100_0000_01b3);
    }
}

fn append_fetched(disk: &mut Disk, count: usize, payload: &[Batch]) {
    for batch in &payload[..count] {
        disk.append(batch.clone());
    }
}

fn write_chunk(disk: &mut Disk, id: OffsetAndEpoch, position: u64, event: Option<&Event>) {
    let Some(Event::Response {
        result: Ok(Response::FetchSnapshot { chunk: Some(chunk), .. }),
        ..
    }) = event
    else {
        panic!("cannot write a snapshot chunk that was never fetched");
    };
    let written = if position == 0 {
        0
    } else {
        disk.partial.map_or(0, |(_, written_bytes)| written_bytes)
    };
    assert!(
        position == written && chunk.id == id,
        "snapshot chunks must be contiguous"
    );
    disk.partial = Some((id, position + chunk.len));
}
