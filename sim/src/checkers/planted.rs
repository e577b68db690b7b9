//! Tests the checkers with small histories. Each has one planted anomaly that its checker must report, or a similar
//! sequence that is allowed.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_types::{NodeId, TopicPartition, Uuid};

use super::find_violations;
use super::partition_history::PartitionHistory;
use crate::durability::{Acks, StopKind};
use crate::history::{History, Observation, PartitionKey};
use crate::registrations::{Nodes, Registration};
use crate::topics::LiveTopic;
use crate::value::ValueId;

/// A builder for a scripted history. Node 1 is the initial leader.
pub(super) struct Script {
    pub(super) history: History,
    key: PartitionKey,
    leader: NodeId,
    epoch: i32,
    replicas: Nodes,
}

impl Script {
    pub(super) fn new(topic: &LiveTopic, replicas: &[i32]) -> Self {
        let history = History::default();
        let key = history.open(topic, 0);
        history.new_values(key, 10);
        let script = Self {
            history,
            key,
            leader: NodeId(1),
            epoch: 0,
            replicas: nodes(replicas),
        };
        script.elect(replicas)
    }

    /// Sets the ISR and elects its first member as the leader.
    pub(super) fn elect(mut self, isr: &[i32]) -> Self {
        self.epoch += 1;
        self.leader = NodeId(isr[0]);
        let registered = Registration {
            leader: self.leader,
            leader_epoch: self.epoch,
            partition_epoch: self.epoch,
            replicas: self.replicas,
            isr: nodes(isr),
            caught_up: nodes(isr),
            ..Registration::default()
        };
        self.history.register(self.key, registered);
        self
    }

    pub(super) fn record(self, observation: Observation) -> Self {
        let leader = self.leader.0;
        self.record_from(leader, observation)
    }

    pub(super) fn record_from(self, node: i32, observation: Observation) -> Self {
        let client = Arc::from("client");
        let call = self.history.call();
        self.history
            .record_response(&client, self.key, NodeId(node), call, observation);
        self
    }

    pub(super) fn ack(self, base_offset: i64, values: &[ValueId]) -> Self {
        let leader = self.leader.0;
        self.ack_by(leader, base_offset, values)
    }

    pub(super) fn ack_by(self, node: i32, base_offset: i64, values: &[ValueId]) -> Self {
        let values = values.to_vec();
        let acks = Acks::All;
        let observation = Observation::Acked {
            values,
            base_offset,
            acks,
        };
        self.record_from(node, observation)
    }

    pub(super) fn reject(self, value: ValueId) -> Self {
        self.record(Observation::Rejected { values: vec![value] })
    }

    pub(super) fn poll(self, from: i64, records: &[(i64, ValueId)]) -> Self {
        let records = records.to_vec();
        self.record(Observation::Polled { from, records })
    }

    pub(super) fn full_read(self, start: i64, end: i64, records: &[(i64, ValueId)]) -> Self {
        let records = records.to_vec();
        self.record(Observation::FullRead { start, end, records })
    }

    pub(super) fn bounds(self, log_start: i64, high_watermark: i64) -> Self {
        self.record(Observation::ListedBounds {
            log_start,
            high_watermark,
        })
    }

    pub(super) fn delete(self, to: i64) -> Self {
        self.history.may_delete_to(self.key, to);
        self.record(Observation::Deleted { to })
    }

    fn stop(self, stop_kind: StopKind, flushed_to: i64) -> Self {
        self.stop_node(1, stop_kind, flushed_to)
    }

    pub(super) fn stop_node(self, node: i32, stop_kind: StopKind, flushed_to: i64) -> Self {
        let flushed = BTreeMap::from([(TopicPartition::new("stable-0", 0), flushed_to)]);
        self.history.record_stop(NodeId(node), stop_kind);
        self.history.record_flushed(NodeId(node), flushed, true);
        self
    }

    /// Returns the checker name and message of each violation.
    pub(super) fn find_violations(&self) -> Vec<(&'static str, String)> {
        let state = self.history.lock();
        find_violations(&PartitionHistory::all(&state).collect::<Vec<_>>())
    }

    fn check(self, expected: &[&str]) {
        let found = self.find_violations();
        let names: Vec<&str> = found.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, expected, "{found:?}");
    }
}

pub(super) fn nodes(ids: &[i32]) -> Nodes {
    ids.iter().copied().map(NodeId).collect()
}

fn script() -> Script {
    Script::new(&topic(false, 1), &[1])
}

pub(super) fn topic(syncs_every_write: bool, min_insync_replicas: usize) -> LiveTopic {
    LiveTopic {
        name: "stable-0".to_owned(),
        id: Uuid::from_u64_pair(0, 7),
        partitions: 1,
        is_stable: true,
        has_retention: false,
        syncs_every_write,
        min_insync_replicas,
    }
}

#[test]
fn a_fault_free_history_has_no_violations() {
    script()
        .ack(0, &[0, 1])
        .poll(0, &[(0, 0), (1, 1)])
        .delete(1)
        .bounds(1, 2)
        .stop(StopKind::Kill, 0)
        .full_read(1, 2, &[(1, 1)])
        .ack(2, &[2])
        .check(&[]);
}

#[test]
fn an_acks_0_write_must_be_stored_between_its_acknowledged_neighbors() {
    let sent = || {
        script().record(Observation::Unacknowledged {
            values: vec![1],
            before: 0,
            after: 2,
        })
    };
    sent().full_read(0, 3, &[(0, 0), (1, 1), (2, 2)]).check(&[]);
    sent().full_read(0, 1, &[(0, 0)]).check(&[]);
    sent()
        .full_read(0, 2, &[(0, 0), (1, 2)])
        .check(&["unacknowledged write"]);
    sent()
        .full_read(0, 3, &[(0, 0), (1, 2), (2, 1)])
        .check(&["unacknowledged write"]);
}

#[test]
fn only_a_power_loss_may_lose_acknowledged_records() {
    let lost = ["lost write", "high watermark"];
    script().ack(0, &[0, 1]).full_read(0, 1, &[(0, 0)]).check(&lost);
    let after = |stop_kind, flushed_to| {
        let script = script().ack(0, &[0, 1]).stop(stop_kind, flushed_to);
        script.full_read(0, 1, &[(0, 0)])
    };
    after(StopKind::Kill, 0).check(&lost);
    after(StopKind::PowerLoss, 2).check(&lost);
    after(StopKind::PowerLoss, 1).check(&[]);
    let synced = Script::new(&topic(true, 1), &[1])
        .ack(0, &[0, 1])
        .stop(StopKind::PowerLoss, 0);
    synced.full_read(0, 1, &[(0, 0)]).check(&lost);
}

#[test]
fn lost_records_must_form_a_tail() {
    let script = script()
        .ack(0, &[0])
        .ack(1, &[1])
        .ack(2, &[2])
        .stop(StopKind::PowerLoss, 0);
    let script = script.full_read(0, 3, &[(0, 0), (1, 5), (2, 2)]);
    script.check(&["lost write"]);
}

#[test]
fn the_acks_1_tail_of_an_earlier_leader_may_replace_that_of_a_later_one() {
    let acked = |values: &[ValueId]| Observation::Acked {
        values: values.to_vec(),
        base_offset: 0,
        acks: Acks::Leader,
    };
    Script::new(&topic(false, 1), &[1, 2])
        .record_from(1, acked(&[0, 1]))
        .elect(&[2, 1])
        .record_from(2, acked(&[2]))
        .elect(&[1, 2])
        .full_read(0, 2, &[(0, 0), (1, 1)])
        .check(&[]);
}

#[test]
fn a_waiting_fetch_may_return_the_value_that_replaced_a_later_acks_1_write() {
    for (acks, is_valid) in [(Acks::Leader, true), (Acks::All, false)] {
        let script = Script::new(&topic(false, 1), &[1, 2]);
        let call = script.history.call();
        let acked = Observation::Acked {
            values: vec![0],
            base_offset: 0,
            acks,
        };
        let script = script.record(acked).elect(&[2, 1]);
        let polled = Observation::Polled {
            from: 0,
            records: vec![(0, 1)],
        };
        script
            .history
            .record_response(&Arc::from("consumer"), script.key, NodeId(2), call, polled);
        assert_eq!(script.find_violations().is_empty(), is_valid, "{acks:?}");
    }
}

#[test]
fn a_replaced_leader_stores_at_most_one_failed_batch_of_a_connection() {
    let deposed = || script().record(Observation::Deposed { values: vec![0, 1, 2] });
    deposed().poll(0, &[(0, 0), (1, 3)]).check(&[]);
    deposed().poll(0, &[(0, 0), (1, 1)]).check(&["working ahead"]);
}

#[test]
fn offsets_and_values_map_one_to_one() {
    let two_values = || script().poll(0, &[(0, 0)]);
    two_values().poll(0, &[(0, 1)]).check(&["inconsistent offsets"]);
    let lost = two_values().stop(StopKind::PowerLoss, 0);
    lost.poll(0, &[(0, 1)]).check(&[]);
    script().ack(0, &[0]).poll(1, &[(1, 0)]).check(&["duplicate"]);
    // A duplicate is allowed after the original batch is deleted, because the deletion may also remove the producer state.
    script().ack(0, &[0]).delete(1).poll(1, &[(1, 0)]).check(&[]);
}

#[test]
fn unsent_and_rejected_values_are_detected() {
    script().poll(0, &[(0, 99)]).check(&["phantom"]);
    script().reject(0).poll(0, &[(0, 0)]).check(&["phantom"]);
}

#[test]
fn skipped_reads_and_reordered_writes_are_detected() {
    script().poll(0, &[(0, 0), (2, 2)]).check(&["skipped"]);
    script().poll(1, &[(2, 2)]).check(&["skipped"]);
    script().full_read(0, 2, &[(0, 0)]).check(&["skipped"]);
    let back = script().ack(5, &[0]).ack(3, &[1]);
    back.check(&["non-monotonic send"]);
}

#[test]
fn a_deletion_applies_to_every_leader_that_must_have_received_it() {
    let deleted = |isr: &[i32]| {
        Script::new(&topic(false, 1), &[1, 2, 3])
            .elect(isr)
            .bounds(0, 5)
            .delete(3)
    };
    deleted(&[1, 3])
        .elect(&[1, 2, 3])
        .elect(&[2, 1, 3])
        .bounds(0, 5)
        .check(&[]);
    deleted(&[1, 2]).elect(&[2, 1]).bounds(0, 5).check(&["log start"]);
    let rejoined_earlier = deleted(&[1, 3]).elect(&[1, 2, 3]).elect(&[3, 2]).elect(&[2, 3]);
    rejoined_earlier.bounds(0, 5).check(&["log start"]);
}

#[test]
fn log_start_and_high_watermark_do_not_decrease() {
    script().bounds(0, 5).bounds(0, 4).check(&["high watermark"]);
    script()
        .bounds(0, 5)
        .stop(StopKind::PowerLoss, 3)
        .bounds(0, 4)
        .check(&[]);
    let too_low = script().bounds(0, 5).stop(StopKind::PowerLoss, 3).bounds(0, 2);
    too_low.check(&["high watermark"]);
    script()
        .bounds(0, 5)
        .record(Observation::OutOfRange { from: 4 })
        .check(&["out of range"]);
    script()
        .bounds(0, 5)
        .record(Observation::OutOfRange { from: 6 })
        .check(&[]);
    script().delete(3).bounds(2, 5).check(&["log start"]);
    script()
        .bounds(0, 5)
        .delete(3)
        .stop(StopKind::Kill, 0)
        .bounds(0, 5)
        .check(&["log start"]);
    script().bounds(1, 5).check(&["undeleted"]);
}

#[test]
fn a_leader_must_not_acknowledge_writes_that_waited_while_it_was_replaced() {
    let cases: [(&[&[i32]], &[&str]); 3] = [
        (&[], &[]),
        (&[&[2, 3]], &["replaced leader"]),
        (&[&[2, 3], &[1, 2]], &[]),
    ];
    for (elections, expected) in cases {
        let script = Script::new(&topic(false, 1), &[1, 2, 3]);
        let paused_at = script.history.call();
        let call = script.history.call();
        let script = elections.iter().fold(script, |script, isr| script.elect(isr));
        script.history.record_long_pause(NodeId(1), paused_at);
        let acked = Observation::Acked {
            values: vec![0],
            base_offset: 0,
            acks: Acks::Leader,
        };
        script
            .history
            .record_response(&Arc::from("client"), script.key, NodeId(1), call, acked);
        script.check(expected);
    }
}
