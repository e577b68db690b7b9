//! The delivery history of each share group record: which members acquired it, how often, and how they acknowledged it.
//!
//! A record is delivered to one consumer at a time, with an increasing delivery count, and never after it is accepted
//! or rejected. A successful acknowledgement proves that the consumer still held the record, so no other consumer may
//! have acquired it in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_types::Uuid;
use parking_lot::Mutex;

use crate::durability::Tick;

/// The delivery history of a run. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Deliveries(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    topic: Option<Uuid>,
    /// Partitions and offsets that were acknowledged to their producer.
    written: BTreeSet<(i32, i64)>,
    records: BTreeMap<RecordKey, Record>,
    /// The ticks at which fetches ended without a response, by group and partition. Each of these fetches may have acquired
    /// any record of the partition.
    lost_responses: BTreeMap<(String, i32), Vec<Tick>>,
    /// The start offset of each group and partition, and when it was reported.
    starts: BTreeMap<(String, i32), (i64, Tick)>,
    is_closing: bool,
    is_busy: bool,
}

/// A record within a share group: group, partition and offset.
pub type RecordKey = (String, i32, i64);

/// The ticks at which a request was sent and its response was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub called: Tick,
    pub returned: Tick,
}

#[derive(Debug, Default)]
struct Record {
    deliveries: Vec<Delivery>,
    /// Whether the record was or may have been accepted or rejected. `done_at` is `None` if the response was lost.
    is_done: bool,
    done_at: Option<Tick>,
    /// The members that held the record and have sent, or are about to send, an accept or reject.
    final_acknowledgers: BTreeSet<String>,
}

#[derive(Clone, Debug)]
struct Delivery {
    member: String,
    span: Span,
    count: i16,
    /// When the release of the record was confirmed.
    released_at: Option<Tick>,
}

/// The acknowledgement types, with their wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckType {
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

impl AckType {
    fn is_final(self) -> bool {
        matches!(self, Self::Accept | Self::Reject)
    }
}

pub const TOPIC: &str = "queue";
pub const PARTITIONS: i32 = 2;

impl Deliveries {
    pub fn topic(&self) -> Option<Uuid> {
        self.0.lock().topic
    }

    pub fn set_topic(&self, topic: Uuid) {
        self.0.lock().topic = Some(topic);
    }

    pub fn record_write(&self, partition: i32, first: i64, count: usize) {
        let offsets = (first..).take(count);
        self.0.lock().written.extend(offsets.map(|offset| (partition, offset)));
    }

    /// Records a delivery with delivery count `count`, and returns a violation if there is one. An unacknowledged delivery
    /// is counted only by the leader that delivered the record; `has_led_since` reports whether that node is still the
    /// leader.
    pub fn record_delivery(
        &self,
        record_key: &RecordKey,
        member: &str,
        span: Span,
        count: i16,
        limit: i16,
        has_led_since: impl Fn(Tick) -> bool,
    ) -> Option<String> {
        let mut state = self.0.lock();
        let record = state.records.entry(record_key.clone()).or_default();
        if record.done_at.is_some_and(|at| at < span.called) {
            return Some(format!(
                "{record_key:?} was delivered to {member} after it was accepted or rejected"
            ));
        }
        let earlier = record
            .deliveries
            .iter()
            .filter(|delivery| delivery.span.returned < span.called);
        let lowest = earlier.map(|delivery| {
            if delivery.released_at.is_some_and(|at| at < span.called) {
                delivery.count + 1
            } else if has_led_since(delivery.span.returned) {
                delivery.count
            } else {
                1
            }
        });
        let lowest = lowest.max();
        if count < lowest.unwrap_or(1) || count > limit {
            return Some(format!(
                "{record_key:?} was delivered to {member} with count {count}, outside {}..={limit}",
                lowest.unwrap_or(1)
            ));
        }
        record.deliveries.push(Delivery {
            member: member.to_owned(),
            span,
            count,
            released_at: None,
        });
        None
    }

    /// Records a successful acknowledgement of a record that `member` acquired, and returns a violation if there is one.
    pub fn record_ack(
        &self,
        record_key: &RecordKey,
        member: &str,
        ack_type: AckType,
        span: Span,
        limit: i16,
    ) -> Option<String> {
        let mut state = self.0.lock();
        let may_be_archived = state.may_have_reached_limit(record_key, limit);
        let record = state.records.entry(record_key.clone()).or_default();
        let own = record
            .deliveries
            .iter()
            .rposition(|delivery| delivery.member == member)?;
        let held_since = record.deliveries[own].span.returned;
        let is_between =
            |delivery: &&Delivery| delivery.span.called > held_since && delivery.span.returned < span.called;
        // A delivery to another member is not a violation if the record may already have been finished, because
        // acknowledging a finished record below the start offset succeeds without effect. A leader archives a record as
        // soon as its last delivery times out, but the next leader may not know that the record was archived.
        let is_done_by_others = record
            .final_acknowledgers
            .iter()
            .any(|acknowledger| acknowledger != member);
        let other = record.deliveries.iter().find(is_between).cloned();
        let other = other.filter(|_| !is_done_by_others && !may_be_archived);
        record.is_done |= ack_type.is_final();
        if ack_type.is_final() && !may_be_archived {
            record.done_at.get_or_insert(span.returned);
        } else if ack_type == AckType::Release && !may_be_archived {
            record.deliveries[own].released_at = Some(span.returned);
        }
        let other = other?;
        Some(format!(
            "{member} acknowledged {record_key:?} with {ack_type:?}, although {} acquired it in between",
            other.member
        ))
    }

    /// Records that `member` is about to acknowledge a record that it holds.
    pub fn record_pending_ack(&self, record_key: &RecordKey, member: &str, ack_type: AckType) {
        if ack_type.is_final() {
            let mut state = self.0.lock();
            let record = state.records.entry(record_key.clone()).or_default();
            record.final_acknowledgers.insert(member.to_owned());
        }
    }

    /// Returns whether the record has certainly not been accepted, rejected or archived. The distinction matters because
    /// acknowledging a finished record below the start offset succeeds without effect.
    pub fn is_unfinished(&self, record_key: &RecordKey, limit: i16) -> bool {
        let state = self.0.lock();
        let record = state.records.get(record_key);
        record.is_some_and(|record| {
            record.final_acknowledgers.is_empty() && state.delivery_count_max(record_key) < limit as usize
        })
    }

    /// Records an acknowledgement whose outcome is unknown.
    pub fn record_uncertain_ack(&self, record_key: &RecordKey, ack_type: AckType) {
        let mut state = self.0.lock();
        state.records.entry(record_key.clone()).or_default().is_done |= ack_type.is_final();
    }

    /// Records that a fetch response for these partitions was lost.
    pub fn record_lost_response(&self, group: &str, partitions: impl IntoIterator<Item = i32>, at: Tick) {
        let mut state = self.0.lock();
        for partition in partitions {
            state
                .lost_responses
                .entry((group.to_owned(), partition))
                .or_default()
                .push(at);
        }
    }

    /// Records the group's start offset, and returns a violation if it decreased.
    pub fn record_start_offset(&self, group: &str, partition: i32, offset: i64, span: Span) -> Option<String> {
        let mut state = self.0.lock();
        let before = state
            .starts
            .entry((group.to_owned(), partition))
            .or_insert((-1, span.returned));
        if offset < before.0 && before.1 < span.called {
            return Some(format!(
                "the start offset of {group} in partition {partition} fell from {} to {offset}",
                before.0
            ));
        }
        if offset > before.0 {
            *before = (offset, span.returned);
        }
        None
    }

    /// Picks a record that was delivered to any member of `group`.
    pub fn pick_delivered(&self, group: &str, choice: u64) -> Option<RecordKey> {
        let state = self.0.lock();
        let first = (group.to_owned(), 0, 0);
        let in_group = || {
            state
                .records
                .range(first.clone()..)
                .take_while(|(record_key, _)| record_key.0 == group)
        };
        let count = in_group().count() as u64;
        in_group()
            .nth((choice % count.max(1)) as usize)
            .map(|(record_key, _)| record_key.clone())
    }

    /// Stops the producer from starting new batches.
    pub fn close(&self) {
        self.0.lock().is_closing = true;
    }

    /// Returns whether the producer may write a batch. If so, the producer counts as busy until it calls
    /// [`Self::finish_work`].
    pub fn try_start_work(&self) -> bool {
        let mut state = self.0.lock();
        state.is_busy = !state.is_closing;
        state.is_busy
    }

    pub fn finish_work(&self) {
        self.0.lock().is_busy = false;
    }

    pub fn is_closed(&self) -> bool {
        let state = self.0.lock();
        state.is_closing && !state.is_busy
    }

    /// Returns the records that the share group has lost. Call this function once the group's lag is zero. A record that no
    /// consumer received counts as lost, unless enough fetch responses were lost for the record to reach the delivery
    /// limit.
    pub fn lost(&self, group: &str, limit: i16) -> Vec<(i32, i64)> {
        let state = self.0.lock();
        let is_lost = |(partition, offset): &&(i32, i64)| {
            let record_key = (group.to_owned(), *partition, *offset);
            let is_done = state.records.get(&record_key).is_some_and(|record| record.is_done);
            !is_done && state.delivery_count_max(&record_key) < limit as usize
        };
        state.written.iter().filter(is_lost).copied().collect()
    }
}

impl State {
    /// Returns an upper bound on a record's delivery count, including lost responses.
    fn delivery_count_max(&self, record_key: &RecordKey) -> usize {
        let record = self.records.get(record_key);
        let count = record.and_then(|record| record.deliveries.iter().map(|delivery| delivery.count).max());
        count.unwrap_or(0) as usize + self.count_lost_responses(record_key, 0)
    }

    /// Returns whether the delivery limit may have been reached, counting the responses lost after the latest observed delivery.
    fn may_have_reached_limit(&self, record_key: &RecordKey, limit: i16) -> bool {
        let seen = self
            .records
            .get(record_key)
            .map_or(&[][..], |record| &record.deliveries);
        let unseen = seen
            .last()
            .map_or(0, |last| self.count_lost_responses(record_key, last.span.called));
        seen.iter()
            .any(|delivery| delivery.count as usize + unseen >= limit as usize)
    }

    fn count_lost_responses(&self, record_key: &RecordKey, since: Tick) -> usize {
        let ends = self
            .lost_responses
            .get(&(record_key.0.clone(), record_key.1))
            .into_iter()
            .flatten();
        ends.filter(|end| **end >= since).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(called: u64, returned: u64) -> Span {
        Span { called, returned }
    }

    fn record_key() -> RecordKey {
        ("g".to_owned(), 0, 7)
    }

    fn deliver(deliveries: &Deliveries, member: &str, called: u64, count: i16) -> bool {
        let violation = deliveries.record_delivery(&record_key(), member, span(called, called + 1), count, 3, |_| true);
        violation.is_none()
    }

    fn ack_type(deliveries: &Deliveries, member: &str, ack_type: AckType, called: u64) -> bool {
        let violation = deliveries.record_ack(&record_key(), member, ack_type, span(called, called + 1), 3);
        violation.is_none()
    }

    #[test]
    fn legal_deliveries_are_accepted() {
        let deliveries = Deliveries::default();
        deliveries.record_write(0, 7, 1);
        assert_eq!(deliveries.lost("g", 3), [(0, 7)]);
        assert!(deliver(&deliveries, "a", 10, 1));
        assert!(ack_type(&deliveries, "a", AckType::Release, 12));
        // The new leader may not know about the last delivery, so the same delivery count may be used again after a leader
        // change.
        assert!(deliver(&deliveries, "b", 20, 2) && deliver(&deliveries, "a", 30, 2));
        assert_eq!(deliveries.lost("g", 3), [(0, 7)]);
        deliveries.record_lost_response("g", [0], 35);
        assert_eq!(deliveries.lost("g", 3), []);
        assert!(deliver(&deliveries, "a", 40, 3) && ack_type(&deliveries, "a", AckType::Accept, 42));
        // A delivery that was already in flight when the record was accepted is not a violation.
        assert!(deliver(&deliveries, "b", 41, 3));
    }

    #[test]
    fn a_record_may_be_archived_after_an_unobserved_delivery() {
        for (lost_at, is_legal) in [(15, false), (25, true)] {
            let deliveries = Deliveries::default();
            assert!(deliver(&deliveries, "a", 10, 1) && deliver(&deliveries, "b", 20, 2));
            deliveries.record_lost_response("g", [0], lost_at);
            assert_eq!(ack_type(&deliveries, "a", AckType::Release, 30), is_legal);
        }
    }

    #[test]
    fn each_share_group_anomaly_is_detected() {
        let deliveries = Deliveries::default();
        assert!(deliver(&deliveries, "a", 10, 2));
        assert!(!deliver(&deliveries, "b", 20, 1), "the count decreased");
        assert!(!deliver(&deliveries, "b", 20, 4), "the count exceeds the limit");
        assert!(deliver(&deliveries, "b", 20, 2));
        assert!(
            !ack_type(&deliveries, "a", AckType::Accept, 30),
            "two members held the record"
        );
        assert!(!deliver(&deliveries, "b", 40, 3), "the record was already accepted");
        let deliveries = Deliveries::default();
        assert!(deliver(&deliveries, "a", 10, 3) && ack_type(&deliveries, "a", AckType::Accept, 12));
        assert!(
            deliver(&deliveries, "b", 20, 3),
            "only the former leader archived the record"
        );
        let deliveries = Deliveries::default();
        assert!(deliver(&deliveries, "a", 10, 1) && ack_type(&deliveries, "a", AckType::Release, 12));
        assert!(!deliver(&deliveries, "b", 20, 1), "the count did not increase");
        assert!(deliveries.record_start_offset("g", 0, 5, span(1, 2)).is_none());
        assert!(deliveries.record_start_offset("g", 0, 4, span(1, 3)).is_none());
        assert!(
            deliveries.record_start_offset("g", 0, 4, span(4, 5)).is_some(),
            "the start offset decreased"
        );
    }
}
