//! A partition's state for idempotent and transactional producers (KIP-98): each producer's epoch, last five batches
//! and open transaction, and the transactions that determine the last stable offset.
//!
//! The state is derived from the log. Rebuilding it from the newest snapshot and the later batches gives the same
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use klamm_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::lazy_box::initial_value;
use crate::producer_append::ProducerAppend;
use crate::producer_count::{CountedProducers, ProducerCount};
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
    last_append_time: Timestamp,
    pub(crate) current_txn_first_offset: Option<Offset>,
    /// The producer's most recent batches, oldest first.
    batches: [BatchMetadata; BATCHES_RETAINED],
    batches_count: u8,
}

/// A transaction whose marker is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompletedTxn {
    pub(crate) producer_id: ProducerId,
    pub(crate) first_offset: Offset,
    /// The offset of the marker.
    pub(crate) last_offset: Offset,
    pub(crate) is_aborted: bool,
}

/// Ties a transaction verification to the append that requested it (KIP-890), so that a late response cannot admit
/// records of a transaction that has since ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationGuard(u64);

impl VerificationGuard {
    /// The guard for a fenced producer. It never matches a verification in progress, because the values of real guards
    /// start at 1.
    pub(crate) const FENCED: Self = Self(0);
}

/// A verification in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VerificationState {
    pub(crate) guard: VerificationGuard,
    pub(crate) supports_epoch_bump: bool,
    pub(crate) lowest_sequence: Sequence,
    pub(crate) epoch: ProducerEpoch,
    timestamp: Timestamp,
}

pub(crate) type Producers = HashMap<ProducerId, ProducerState, foldhash::fast::FixedState>;

#[derive(Debug)]
pub struct ProducerStates {
    producers: Producers,
    verifications: HashMap<ProducerId, VerificationState, foldhash::fast::FixedState>,
    last_guard_id: u64,
    /// First offset of each transaction without a marker.
    ongoing: BTreeSet<Offset>,
    /// Maps first offset to marker offset for each completed transaction whose marker is not below the high watermark yet.
    unreplicated: BTreeMap<Offset, Offset>,
    /// The log offset up to which this state is current.
    end_offset: Offset,
    counted: CountedProducers,
}

initial_value!(ProducerStates, ProducerStates::new(Offset::ZERO));

impl ProducerState {
    pub(crate) fn empty() -> Self {
        Self {
            producer_epoch: ProducerEpoch::NONE,
            coordinator_epoch: -1,
            last_timestamp: Timestamp::NONE,
            last_append_time: Timestamp::NONE,
            current_txn_first_offset: None,
            batches: [NO_BATCH; BATCHES_RETAINED],
            batches_count: 0,
        }
    }

    pub(crate) fn from_snapshot(entry: &ProducerEntry) -> Self {
        let mut state = Self {
            producer_epoch: entry.producer_epoch,
            coordinator_epoch: entry.coordinator_epoch,
            last_timestamp: entry.timestamp,
            current_txn_first_offset: Some(entry.current_txn_first_offset).filter(|offset| offset.0 >= 0),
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
        let last = self.last_batch();
        ProducerEntry {
            producer_id,
            producer_epoch: self.producer_epoch,
            last_sequence: self.last_sequence(),
            last_offset: last.map_or(Offset::UNKNOWN, |batch| batch.last_offset),
            offset_delta: last.map_or(0, |batch| batch.offset_delta),
            timestamp: self.last_timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.current_txn_first_offset.unwrap_or(Offset::UNKNOWN),
        }
    }

    pub(crate) fn batches(&self) -> &[BatchMetadata] {
        self.batches.get(..usize::from(self.batches_count)).unwrap_or_default()
    }

    fn last_batch(&self) -> Option<&BatchMetadata> {
        self.batches().last()
    }

    /// -1 if no batch is known.
    pub(crate) fn last_sequence(&self) -> Sequence {
        self.last_batch().map_or(Sequence::NONE, |batch| batch.last_sequence)
    }

    pub(crate) fn has_batches(&self) -> bool {
        self.batches_count > 0
    }

    /// Returns a copy of the state without batches, as the starting point for an append.
    pub(crate) fn without_batches(&self) -> Self {
        Self {
            batches_count: 0,
            ..self.clone()
        }
    }

    /// Returns the part of the state that a replay from `offset` may not restore, or `None` if there is none. Its epochs and
    /// its timestamp can be from after `offset`.
    pub(crate) fn before(&self, offset: Offset) -> Option<Self> {
        let earlier = self
            .batches()
            .iter()
            .take_while(|batch| batch.last_offset < offset)
            .count();
        let current_txn_first_offset = self.current_txn_first_offset.filter(|first| *first < offset);
        if earlier == 0 && self.has_batches() {
            // An epoch without batches would require the next sequence number to be 0.
            return current_txn_first_offset.map(|_| Self {
                current_txn_first_offset,
                ..Self::empty()
            });
        }
        Some(Self {
            current_txn_first_offset,
            batches_count: earlier as u8,
            ..self.clone()
        })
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
        self.current_txn_first_offset = None;
        self.last_timestamp = timestamp;
    }

    /// Merges the changes that an append made to a copy from [`Self::without_batches`].
    fn update(&mut self, next: &Self) {
        self.set_epoch(next.producer_epoch);
        for batch in next.batches() {
            self.push_batch(*batch);
        }
        self.coordinator_epoch = next.coordinator_epoch;
        self.current_txn_first_offset = next.current_txn_first_offset;
        self.last_timestamp = next.last_timestamp;
    }

    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        if self.producer_epoch != epoch {
            self.batches_count = 0;
            self.producer_epoch = epoch;
        }
    }

    fn push_batch(&mut self, batch: BatchMetadata) {
        if usize::from(self.batches_count) == BATCHES_RETAINED {
            self.batches.rotate_left(1);
            self.batches_count -= 1;
        }
        if let Some(slot) = self.batches.get_mut(usize::from(self.batches_count)) {
            *slot = batch;
            self.batches_count += 1;
        }
    }

    /// Returns the previously appended batch that has exactly this producer epoch and these sequence numbers, if any.
    pub(crate) fn find_duplicate(
        &self,
        epoch: ProducerEpoch,
        base_sequence: Sequence,
        last_sequence: Sequence,
    ) -> Option<&BatchMetadata> {
        let is_same = |b: &&BatchMetadata| b.base_sequence() == base_sequence && b.last_sequence == last_sequence;
        self.batches()
            .iter()
            .find(is_same)
            .filter(|_| epoch == self.producer_epoch)
    }

    fn is_expired(&self, now: Timestamp, expiration_ms: i64) -> bool {
        let last_append_time = self.last_timestamp.max(self.last_append_time);
        self.current_txn_first_offset.is_none() && now.ms_since(last_append_time) >= expiration_ms
    }
}

impl BatchMetadata {
    pub(crate) fn base_sequence(&self) -> Sequence {
        self.last_sequence.plus(self.offset_delta.saturating_neg())
    }

    pub(crate) fn first_offset(&self) -> Offset {
        self.last_offset - i64::from(self.offset_delta)
    }
}

impl ProducerStates {
    pub(crate) fn new(end_offset: Offset) -> Self {
        Self {
            producers: HashMap::default(),
            verifications: HashMap::default(),
            last_guard_id: 0,
            ongoing: BTreeSet::new(),
            unreplicated: BTreeMap::new(),
            end_offset,
            counted: CountedProducers::default(),
        }
    }

    pub(crate) fn get(&self, id: ProducerId) -> Option<&ProducerState> {
        self.producers.get(&id)
    }

    /// All producers, by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerState)> {
        let mut producers: Vec<_> = self.producers.iter().map(|(id, state)| (*id, state)).collect();
        producers.sort_unstable_by_key(|(id, _)| *id);
        producers.into_iter()
    }

    pub fn count(&self) -> usize {
        self.producers.len()
    }

    /// Updates this log's share of `total`.
    pub(crate) fn report_count(&mut self, total: &Arc<ProducerCount>) {
        self.counted.set(total, self.producers.len());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.unreplicated.is_empty()
    }

    /// Returns whether there is state that [`Self::remove_expired`] could remove.
    pub fn can_expire(&self) -> bool {
        !self.producers.is_empty() || !self.verifications.is_empty()
    }

    pub(crate) fn end_offset(&self) -> Offset {
        self.end_offset
    }

    pub(crate) fn set_end_offset(&mut self, offset: Offset) {
        self.end_offset = offset;
    }

    /// Applies one producer's changes from an append. `now` is the append time, or -1 when replaying the log.
    pub(crate) fn update(&mut self, append: &ProducerAppend, now: Timestamp) {
        let id = append.producer_id();
        let state = self.producers.entry(id).or_insert_with(ProducerState::empty);
        state.update(append.updated());
        state.last_append_time = state.last_append_time.max(now);
        self.ongoing.extend(append.started_txns());
    }

    /// Returns the last stable offset immediately after the marker of `completed`. One follower append can include later
    /// transactions, even of the same producer. Kafka ignores those transactions in this calculation, so a consumer of a
    /// Kafka follower can mistake aborted records for committed records.
    pub(crate) fn last_stable_offset(&self, completed: &CompletedTxn) -> Offset {
        let end = completed.last_offset + 1;
        let mut others = self
            .ongoing
            .range(..end)
            .filter(|first| **first != completed.first_offset);
        others.next().copied().unwrap_or(end)
    }

    pub(crate) fn complete_txn(&mut self, completed: &CompletedTxn) {
        if self.ongoing.remove(&completed.first_offset) {
            self.unreplicated.insert(completed.first_offset, completed.last_offset);
        }
    }

    /// Returns the first offset of the oldest transaction that is still open or whose marker is not yet below the high
    /// watermark.
    pub(crate) fn first_unstable_offset(&self) -> Option<Offset> {
        let ongoing = self.ongoing.first();
        let unreplicated = self.unreplicated.keys().next();
        ongoing.into_iter().chain(unreplicated).min().copied()
    }

    /// Returns the first offset of the oldest open transaction. The cleaner must not compact records at or after this
    /// offset.
    pub fn first_undecided_offset(&self) -> Option<Offset> {
        self.ongoing.first().copied()
    }

    /// Removes the completed transactions whose markers are below `offset`, and therefore replicated or deleted.
    pub(crate) fn remove_completed_txns_before(&mut self, offset: Offset) {
        if !self.unreplicated.is_empty() {
            self.unreplicated.retain(|_, marker| *marker >= offset);
        }
    }

    pub(crate) fn remove_expired(&mut self, now: Timestamp, expiration_ms: i64) {
        self.producers.retain(|_, state| !state.is_expired(now, expiration_ms));
        self.verifications
            .retain(|_, v| now.ms_since(v.timestamp) < expiration_ms);
        // A hash map keeps its capacity, so the memory of a past peak would otherwise never be released.
        self.producers.shrink_to(2 * self.producers.len());
        self.verifications.shrink_to(2 * self.verifications.len());
    }

    pub(crate) fn clear(&mut self, end_offset: Offset) {
        self.producers.clear();
        self.ongoing.clear();
        self.unreplicated.clear();
        self.end_offset = end_offset;
    }

    /// Loads the unexpired producers of the snapshot at `offset`. `before` supplies their last append times.
    pub(crate) fn load(
        &mut self,
        offset: Offset,
        entries: &[ProducerEntry],
        before: &Producers,
        now: Timestamp,
        expiration_ms: i64,
    ) {
        for entry in entries {
            let previous = before.get(&entry.producer_id);
            let state = ProducerState {
                last_append_time: previous.map_or(Timestamp::NONE, |previous| previous.last_append_time),
                ..ProducerState::from_snapshot(entry)
            };
            if !state.is_expired(now, expiration_ms) {
                if let Some(first_offset) = state.current_txn_first_offset {
                    self.ongoing.insert(first_offset);
                }
                self.producers.insert(entry.producer_id, state);
            }
        }
        self.end_offset = offset;
    }

    /// Clears all producers and transactions, and returns the producers.
    pub(crate) fn take(&mut self, end_offset: Offset) -> Producers {
        let taken = std::mem::take(&mut self.producers);
        self.clear(end_offset);
        taken
    }

    /// Restores the older batches of each producer from `before`, because a snapshot stores only each producer's last
    /// batch. `before` must describe the same log up to this state's end offset.
    pub(crate) fn restore_older_batches(&mut self, before: &Producers) {
        for (id, state) in &mut self.producers {
            let Some(previous) = before.get(id) else { continue };
            state.last_append_time = state.last_append_time.max(previous.last_append_time);
            if previous.producer_epoch != state.producer_epoch {
                continue;
            }
            let Some(first) = state.batches().first().copied() else {
                continue;
            };
            let rebuilt = state.clone();
            let older = previous
                .batches()
                .iter()
                .filter(|batch| batch.last_offset < first.last_offset);
            state.batches_count = 0;
            for batch in older.chain(rebuilt.batches()) {
                state.push_batch(*batch);
            }
        }
    }

    /// Returns the snapshot entries in the iteration order of Kafka's hash map.
    pub(crate) fn to_snapshot(&self) -> Vec<ProducerEntry> {
        let mut capacity = 16;
        while self.producers.len() * 4 > capacity * 3 {
            capacity *= 2;
        }
        let bucket = |id: ProducerId| {
            let hash = (id.0 ^ (id.0 as u64 >> 32) as i64) as u32;
            (hash ^ hash >> 16) as usize & (capacity - 1)
        };
        let entries = self.producers.iter().map(|(id, state)| state.to_snapshot(*id));
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|entry| (bucket(entry.producer_id), entry.producer_id));
        entries
    }

    pub(crate) fn has_ongoing_txn(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        let state = self.producers.get(&id);
        state.is_some_and(|state| state.current_txn_first_offset.is_some() && state.producer_epoch == epoch)
    }

    /// Returns the guard of the producer's verification in progress, starting one if necessary.
    pub(crate) fn verify(
        &mut self,
        id: ProducerId,
        sequence: Sequence,
        epoch: ProducerEpoch,
        supports_epoch_bump: bool,
        now: Timestamp,
    ) -> VerificationGuard {
        let last_guard_id = &mut self.last_guard_id;
        let state = self.verifications.entry(id).or_insert_with(|| {
            *last_guard_id += 1;
            VerificationState {
                guard: VerificationGuard(*last_guard_id),
                supports_epoch_bump,
                lowest_sequence: sequence,
                epoch,
                timestamp: now,
            }
        });
        if epoch > state.epoch {
            state.epoch = epoch;
            state.lowest_sequence = sequence;
        } else if epoch == state.epoch && sequence < state.lowest_sequence {
            state.lowest_sequence = sequence;
        }
        state.guard
    }

    pub(crate) fn verification(&self, id: ProducerId) -> Option<&VerificationState> {
        self.verifications.get(&id)
    }

    pub(crate) fn clear_verifications(&mut self) {
        self.verifications.clear();
    }

    pub(crate) fn clear_verification(&mut self, id: ProducerId) {
        self.verifications.remove(&id);
    }
}

/// Kafka's `NUM_BATCHES_TO_RETAIN`: the maximum number of batches that a producer has in flight.
const BATCHES_RETAINED: usize = 5;

const NO_BATCH: BatchMetadata = BatchMetadata {
    last_sequence: Sequence::NONE,
    last_offset: Offset::UNKNOWN,
    offset_delta: 0,
    timestamp: Timestamp::NONE,
};
