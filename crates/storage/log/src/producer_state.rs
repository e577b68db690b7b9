//! One producer's state in one partition (KIP-98): its epoch, its recent batches and its open transaction.
//!
//! A broker can have millions of these, most of them for producers that have exited. Only the last batch is therefore inline.

use klamm_records::BatchHeader;
use klamm_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::producer_snapshot::ProducerEntry;

/// The metadata of a recent batch, retained to detect duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchMetadata {
    pub(crate) last_sequence: Sequence,
    pub(crate) last_offset: Offset,
    /// The batch's last offset minus its first offset.
    pub(crate) offset_delta: i32,
    pub(crate) timestamp: Timestamp,
}

/// The state of one producer.
#[derive(Clone, Debug)]
pub(crate) struct ProducerState {
    pub(crate) producer_epoch: ProducerEpoch,
    /// The coordinator epoch of the last transaction marker, or -1 if there was none.
    pub(crate) coordinator_epoch: i32,
    pub(crate) last_timestamp: Timestamp,
    /// The time at which this process last appended a batch of the producer, or -1 if it never did. Record timestamps are
    /// no substitute, because clients can set them to any value.
    pub(crate) last_append_time: Timestamp,
    /// The first offset of the open transaction, or -1 if there is none.
    txn_first_offset: Offset,
    /// The most recent batch, or [`NO_BATCH`].
    last: BatchMetadata,
    /// The batches before `last`, oldest first. Unused entries are [`NO_BATCH`], and precede the others.
    older: Option<Box<[BatchMetadata; BATCHES_RETAINED - 1]>>,
    /// Whether the log may have batches of this producer epoch that precede the listed ones.
    pub(crate) has_unlisted_batches: bool,
}

impl ProducerState {
    pub(crate) fn empty() -> Self {
        Self {
            producer_epoch: ProducerEpoch::NONE,
            coordinator_epoch: -1,
            last_timestamp: Timestamp::NONE,
            last_append_time: Timestamp::NONE,
            txn_first_offset: Offset::UNKNOWN,
            last: NO_BATCH,
            older: None,
            has_unlisted_batches: false,
        }
    }

    pub(crate) fn from_snapshot(entry: &ProducerEntry) -> Self {
        let mut state = Self {
            producer_epoch: entry.producer_epoch,
            coordinator_epoch: entry.coordinator_epoch,
            last_timestamp: entry.timestamp,
            txn_first_offset: entry.current_txn_first_offset.max(Offset::UNKNOWN),
            has_unlisted_batches: true,
            ..Self::empty()
        };
        if entry.last_offset.0 >= 0 {
            state.push_batch(BatchMetadata {
                last_sequence: entry.last_sequence,
                last_offset: entry.last_offset,
                offset_delta: entry.offset_delta,
                timestamp: entry.timestamp,
            });
        }
        state
    }

    pub(crate) fn to_snapshot(&self, producer_id: ProducerId) -> ProducerEntry {
        ProducerEntry {
            producer_id,
            producer_epoch: self.producer_epoch,
            last_sequence: self.last.last_sequence,
            last_offset: self.last.last_offset,
            offset_delta: self.last.offset_delta,
            timestamp: self.last_timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.txn_first_offset,
        }
    }

    /// Returns the producer's most recent batches, oldest first.
    pub(crate) fn batches(&self) -> impl Iterator<Item = BatchMetadata> {
        let older = self.older.iter().flat_map(|older| **older);
        older
            .chain([self.last])
            .filter(|batch| batch.last_offset >= Offset::ZERO)
    }

    pub(crate) fn last_batch(&self) -> Option<BatchMetadata> {
        self.has_batches().then_some(self.last)
    }

    /// -1 if no batch is known.
    pub(crate) fn last_sequence(&self) -> Sequence {
        self.last.last_sequence
    }

    pub(crate) fn has_batches(&self) -> bool {
        self.last.last_offset >= Offset::ZERO
    }

    pub(crate) fn current_txn_first_offset(&self) -> Option<Offset> {
        Some(self.txn_first_offset).filter(|offset| *offset >= Offset::ZERO)
    }

    /// Returns a copy of the state without batches, as the starting point for an append.
    pub(crate) fn without_batches(&self) -> Self {
        Self {
            last: NO_BATCH,
            older: None,
            ..*self
        }
    }

    /// Returns the part of the state that a replay from `offset` may not restore, or `None` if there is none. Its epochs and
    /// its timestamp can be from after `offset`.
    pub(crate) fn before(&self, offset: Offset) -> Option<Self> {
        let open_txn = self.current_txn_first_offset().filter(|first| *first < offset);
        let mut state = Self {
            txn_first_offset: open_txn.unwrap_or(Offset::UNKNOWN),
            ..self.without_batches()
        };
        for batch in self.batches().take_while(|batch| batch.last_offset < offset) {
            state.push_batch(batch);
        }
        if self.has_batches() && !state.has_batches() {
            // An epoch without batches would require the next sequence number to be 0.
            return open_txn.map(|txn_first_offset| Self {
                txn_first_offset,
                ..Self::empty()
            });
        }
        Some(state)
    }

    pub(crate) fn start_txn(&mut self, first_offset: Offset) {
        self.txn_first_offset = first_offset;
    }

    pub(crate) fn add_batch(&mut self, epoch: ProducerEpoch, batch: BatchMetadata) {
        self.set_epoch(epoch);
        self.push_batch(batch);
        self.last_timestamp = batch.timestamp;
    }

    /// Ends the open transaction. A marker with a new epoch also clears the retained batches.
    pub(crate) fn end_txn(&mut self, epoch: ProducerEpoch, coordinator_epoch: i32, timestamp: Timestamp) {
        self.set_epoch(epoch);
        self.coordinator_epoch = coordinator_epoch;
        self.txn_first_offset = Offset::UNKNOWN;
        self.last_timestamp = timestamp;
    }

    /// Merges the changes that an append made to a copy from [`Self::without_batches`].
    pub(crate) fn update(&mut self, next: &Self) {
        self.set_epoch(next.producer_epoch);
        for batch in next.batches() {
            self.push_batch(batch);
        }
        self.has_unlisted_batches |= next.has_unlisted_batches;
        self.coordinator_epoch = next.coordinator_epoch;
        self.txn_first_offset = next.txn_first_offset;
        self.last_timestamp = next.last_timestamp;
    }

    /// Adds the batches of an earlier state of the same log that precede this state's batches.
    pub(crate) fn restore_older_batches(&mut self, previous: &Self) {
        self.last_append_time = self.last_append_time.max(previous.last_append_time);
        let first = self.batches().next();
        let Some(first) = first.filter(|_| previous.producer_epoch == self.producer_epoch) else {
            return;
        };
        let emptied = self.without_batches();
        let rebuilt = std::mem::replace(self, emptied);
        let older = previous.batches().filter(|batch| batch.last_offset < first.last_offset);
        for batch in older.chain(rebuilt.batches()) {
            self.push_batch(batch);
        }
    }

    /// Keeps only the last batch, like a snapshot.
    pub(crate) fn drop_older_batches(&mut self) {
        self.has_unlisted_batches |= self.older.take().is_some();
    }

    pub(crate) fn has_older_batches(&self) -> bool {
        self.older.is_some()
    }

    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        if self.producer_epoch != epoch {
            *self = Self {
                producer_epoch: epoch,
                has_unlisted_batches: false,
                ..self.without_batches()
            };
        }
    }

    fn push_batch(&mut self, batch: BatchMetadata) {
        if self.has_batches() {
            let older = self.older.get_or_insert_with(|| Box::new([NO_BATCH; _]));
            self.has_unlisted_batches |= older[0] != NO_BATCH;
            older[0] = self.last;
            older.rotate_left(1);
        }
        self.last = batch;
    }

    /// Returns the listed batch that has exactly the producer epoch and the sequence numbers of `retry`, if any.
    pub(crate) fn find_duplicate(&self, retry: &BatchHeader) -> Option<BatchMetadata> {
        let is_same = |batch: &BatchMetadata| {
            batch.last_sequence == retry.last_sequence() && batch.base_sequence() == retry.base_sequence()
        };
        let original = self.batches().find(is_same);
        original.filter(|_| retry.producer_epoch() == self.producer_epoch)
    }

    pub(crate) fn is_expired(&self, now: Timestamp, expiration_ms: i64) -> bool {
        let last_append_time = self.last_timestamp.max(self.last_append_time);
        self.current_txn_first_offset().is_none() && now.ms_since(last_append_time) >= expiration_ms
    }
}

impl BatchMetadata {
    pub(crate) fn of(batch: &BatchHeader) -> Self {
        Self {
            last_sequence: batch.last_sequence(),
            last_offset: batch.last_offset(),
            offset_delta: batch.last_offset_delta(),
            timestamp: batch.max_timestamp(),
        }
    }

    pub(crate) fn base_sequence(&self) -> Sequence {
        self.last_sequence.plus(self.offset_delta.saturating_neg())
    }

    pub(crate) fn first_offset(&self) -> Offset {
        self.last_offset - i64::from(self.offset_delta)
    }
}

/// Sequence numbers wrap, so the half of them that precedes `second` counts as earlier.
pub(crate) fn is_before(first: Sequence, second: Sequence) -> bool {
    (1..i32::MAX / 2).contains(&second.plus(first.0.saturating_neg()).0)
}

/// Kafka's `NUM_BATCHES_TO_RETAIN`: the maximum number of batches that a producer has in flight.
const BATCHES_RETAINED: usize = 5;

const NO_BATCH: BatchMetadata = BatchMetadata {
    last_sequence: Sequence::NONE,
    last_offset: Offset::UNKNOWN,
    offset_delta: 0,
    timestamp: Timestamp::NONE,
};

const _: () = assert!(
    size_of::<ProducerState>() <= 64,
    "the memory per producer in the manual's page on sizing depends on this size"
);
