//! What the share coordinator is told, one write after the other, and the dead letters that come of it.
//!
//! What happens while a write is under way goes with the next one: group commit. So writes reach the coordinator in order, and
//! the start offset that they carry never falls.

use super::SharePartition;
use super::delivery::{ArchiveReason, Outcome, RecordState};
use super::in_flight::InFlightBatch;
use super::log_read::OffsetRange;
use crate::{Change, StateBatch};

/// Counts the writes of one share partition. A request that waits for one is answered when
/// [`written`](SharePartition::written) was called for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// A request to the share coordinator (WriteShareGroupState).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    pub id: WriteId,
    pub state_epoch: i32,
    pub change: Change,
}

/// Records for the dead letter queue (KIP-1191).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    pub range: OffsetRange,
    pub delivery_count: i16,
    pub reason: ArchiveReason,
}

impl SharePartition {
    /// What to write next; nothing while a write is under way, or if there is no news.
    pub fn take_write(&mut self) -> Option<StateWrite> {
        if self.is_writing || !self.is_write_due {
            return None;
        }
        let change = Change {
            leader_epoch: self.leader_epoch,
            start: self.start,
            delivery_complete_count: self.delivery_complete_count(),
            batches: self.take_untold(),
        };
        self.is_writing = true;
        self.is_write_due = false;
        self.write = self.next_write();
        Some(StateWrite {
            id: self.write,
            state_epoch: self.state_epoch,
            change,
        })
    }

    /// The write that was taken last is over, and the requests that wait for it are to be answered.
    ///
    /// If it failed, the coordinator may have it nevertheless. Acknowledged records are with their members again, and the next
    /// write repeats what this one said of others. If the coordinator refused it because of an epoch, another leader has taken
    /// over or the group's offsets were set: the owner must drop this value, and load another if it still leads.
    pub fn written(&mut self, is_written: bool) -> WriteId {
        assert!(self.is_writing, "a write was over that was never taken");
        self.is_writing = false;
        let mut deadline = None;
        for batch in &mut self.batches {
            batch.change_all(|_, delivery| {
                if !delivery.is_told {
                    return;
                }
                if is_written {
                    return delivery.finish();
                }
                if let RecordState::Ending(lock, _) = &delivery.state {
                    deadline = Some(deadline.map_or(lock.until, |earliest| lock.until.min(earliest)));
                }
                delivery.fail();
            });
        }
        if let Some(deadline) = deadline {
            self.wait_until(deadline);
        }
        self.report_dead_letters();
        self.settle(self.start);
        self.write
    }

    /// Records to copy to the dead letter queue, each once by this leader. They are done with when [`archived`](Self::archived)
    /// is called for them, whether or not that went well.
    pub fn take_dead_letters(&mut self) -> Vec<DeadLetters> {
        std::mem::take(&mut self.dead_letters)
    }

    /// Whether the dead letter queue is still to have records. A leader that stops before it has tells the next one to write them
    /// there again.
    pub fn is_archiving(&self) -> bool {
        let mut runs = self.batches.iter().flat_map(InFlightBatch::all_runs);
        runs.any(|(_, delivery)| matches!(delivery.state, RecordState::Archiving { .. }))
    }

    /// The dead letter queue has these records, or will not get them.
    pub fn archived(&mut self, range: OffsetRange) {
        let mut pieces = std::iter::once((range, ())).peekable();
        let mut is_news = false;
        for batch in &mut self.batches {
            batch.change(&mut pieces, |_, delivery, ()| {
                if matches!(delivery.state, RecordState::Archiving { is_reported: true, .. }) {
                    delivery.state = Outcome::Archived.into();
                    delivery.is_told = false;
                    is_news = true;
                }
            });
        }
        self.is_write_due |= is_news;
        self.settle(self.next_fetch);
    }

    /// The write that will have what has just changed. The owner may ask for one where records were passed over: the
    /// coordinator need not know of those, but the group's lag counts them until it does.
    pub fn write_later(&mut self) -> WriteId {
        self.is_write_due = true;
        self.next_write()
    }

    /// Finds records that the coordinator knows to be on their way to the dead letter queue, or was asked to know.
    pub(super) fn report_dead_letters(&mut self) {
        for batch in &mut self.batches {
            batch.change_all(|range, delivery| {
                if let RecordState::Archiving { reason, is_reported } = &mut delivery.state
                    && delivery.is_told
                    && !*is_reported
                {
                    *is_reported = true;
                    self.dead_letters.push(DeadLetters {
                        range,
                        delivery_count: delivery.count,
                        reason: *reason,
                    });
                }
            });
        }
    }

    fn next_write(&self) -> WriteId {
        WriteId(self.write.0 + 1)
    }

    fn take_untold(&mut self) -> Vec<StateBatch> {
        let mut told: Vec<StateBatch> = Vec::new();
        for batch in &mut self.batches {
            batch.change_all(|range, delivery| {
                if std::mem::replace(&mut delivery.is_told, true) {
                    return;
                }
                let Some((delivery_state, delivery_count)) = delivery.durable() else {
                    return;
                };
                let next = StateBatch {
                    first: range.first,
                    last: range.last,
                    delivery_state,
                    delivery_count,
                };
                match told.last_mut() {
                    Some(batch) if batch.is_followed_by(&next) => batch.last = next.last,
                    _ => told.push(next),
                }
            });
        }
        told
    }
}
