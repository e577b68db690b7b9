//! Numbers audit events, aggregates repeated ones, and queues them for each destination.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use klamm_audit::{Change, Deduplicator, Disposition, Event, EventBuilder};
use klamm_channels::RecentChange;
use klamm_io::Io;
use klamm_io::metrics::{Collect, Sample};
use klamm_protocol::ApiKey;
use klamm_types::{ErrorCode, Timestamp};
use parking_lot::Mutex;

use super::event_queue::{EventQueue, QUEUE_BYTES_MAX};
use super::recent_change::{RECENT_CHANGES_MAX, describe_change};
use super::requester::Requester;
use crate::metrics;

/// The state shared by a node's [`super::Audit`] handles and its writer tasks.
pub(super) struct EventLog {
    pub(super) io: Io,
    pub(super) writer: EventBuilder,
    pub(super) enabled: EventCategories,
    /// Deduplicates successful authentications. They are tracked separately from failures, so that a flood of failures
    /// cannot displace them.
    pub(super) authentications: Mutex<Deduplicator>,
    pub(super) denials: Mutex<Deduplicator>,
    pub(super) queues: Vec<Arc<EventQueue>>,
    /// When this node started numbering its events.
    pub(super) started_at: Timestamp,
    pub(super) count: AtomicU64,
    /// The most recent changes that this broker forwarded to the controller, oldest first. `None` unless the node is a
    /// broker with a console.
    pub(super) recent_changes: Option<Mutex<VecDeque<RecentChange>>>,
}

/// The event categories enabled by `klamm.audit.events`.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventCategories {
    pub(super) authentications: bool,
    pub(super) denials: bool,
    pub(super) changes: bool,
    pub(super) lifecycle: bool,
}

impl EventLog {
    pub(super) fn record_change(&self, requester: &Requester<'_>, api: ApiKey, change: &Change) {
        let event = requester.build_event(|client| self.writer.change(client, api, change));
        match change.error {
            None | Some(ErrorCode::NONE) => self.write(event),
            Some(_) => self.write_aggregated(event),
        }
    }

    pub(super) fn remember_change(&self, requester: &Requester<'_>, change: &Change) {
        let Some(recent_changes) = &self.recent_changes else {
            return;
        };
        let mut recent_changes = recent_changes.lock();
        if recent_changes.len() == RECENT_CHANGES_MAX {
            recent_changes.pop_front();
        }
        recent_changes.push_back(describe_change(self.io.clock.wall(), requester, change));
    }

    /// Writes the event of an authentication or a schema registration, aggregating repeats so that a client that keeps
    /// reconnecting cannot fill the disk. No event is dropped here, however many clients there are.
    pub(super) fn write_repeatable(&self, event: Event) {
        let outcome = self.authentications.lock().record(event, self.io.clock.wall());
        match outcome {
            Disposition::Write(event) | Disposition::Untracked(event) => self.write(event),
            Disposition::Counted => {}
        }
    }

    /// Writes an event that a client can trigger at will, aggregating repeats. Drops the event if the limit on tracked
    /// distinct events has been reached.
    pub(super) fn write_aggregated(&self, event: Event) {
        let outcome = self.denials.lock().record(event, self.io.clock.wall());
        match outcome {
            Disposition::Write(event) => self.write(event),
            Disposition::Counted => {}
            Disposition::Untracked(_) => self.count_lost(1),
        }
    }

    pub(super) fn count_lost(&self, count: usize) {
        self.queues.iter().for_each(|queue| queue.count_lost(count));
    }

    /// Writes summary events with the repeat counts.
    pub(super) fn write_summaries(&self, is_final: bool) {
        for repetitions in [&self.authentications, &self.denials] {
            let summaries = repetitions.lock().take_summaries(self.io.clock.wall(), is_final);
            summaries.into_iter().for_each(|event| self.write(event));
        }
    }

    pub(super) fn write(&self, event: Event) {
        // Events are numbered before they are queued, so a lost event shows as a gap in the numbers.
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        let uid = format!("{}-{}-{count}", self.writer.node_id, self.started_at.0);
        let line = event.into_line(self.io.clock.wall(), &uid);
        self.queues.iter().for_each(|queue| queue.push(&line));
    }
}

impl Collect for EventLog {
    fn collect(&self, samples: &mut Vec<Sample>) {
        for queue in &self.queues {
            let labels = || vec![("destination", queue.destination.to_owned())];
            samples.push(Sample::counter(&metrics::AUDIT_LOST, labels(), queue.lost()));
            samples.push(Sample::count(&metrics::AUDIT_BYTES, labels(), queue.queued_bytes()));
            samples.push(Sample::count(&metrics::AUDIT_BYTES_MAX, labels(), QUEUE_BYTES_MAX));
        }
    }
}
