//! A partition's state for idempotent and transactional producers (KIP-98): the state of each producer, the verifications in
//! progress, and the transactions that determine the last stable offset.
//!
//! The state is derived from the log. Rebuilding it from the newest snapshot and the later batches gives the same
//! state.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use klamm_records::BatchHeader;
use klamm_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::lazy_box::initial_value;
use crate::producer_append::ProducerAppend;
use crate::producer_count::{CountedProducers, ProducerCount};
use crate::producer_snapshot::ProducerEntry;
use crate::producer_state::{ProducerState, is_before};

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

/// A tree grows smoothly, whereas the hash tables of all partitions would double their size at the same time.
pub(crate) type Producers = BTreeMap<ProducerId, ProducerState>;

#[derive(Debug)]
pub struct ProducerStates {
    producers: Producers,
    /// Whether a producer has older batches, or was added since the last [`Self::shrink`].
    can_shrink: bool,
    verifications: HashMap<ProducerId, VerificationState, foldhash::fast::FixedState>,
    last_guard_id: u64,
    /// Maps the first offset of each transaction without a marker to its producer.
    ongoing: BTreeMap<Offset, ProducerId>,
    /// Maps first offset to marker offset for each completed transaction whose marker is not below the high watermark yet.
    unreplicated: BTreeMap<Offset, Offset>,
    /// The log offset up to which this state is current.
    end_offset: Offset,
    counted: CountedProducers,
}

initial_value!(ProducerStates, ProducerStates::new(Offset::ZERO));

impl ProducerStates {
    pub(crate) fn new(end_offset: Offset) -> Self {
        Self {
            producers: Producers::new(),
            can_shrink: false,
            verifications: HashMap::default(),
            last_guard_id: 0,
            ongoing: BTreeMap::new(),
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
        self.producers.iter().map(|(id, state)| (*id, state))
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

    /// Returns whether there is state that [`Self::shrink`] could remove.
    pub fn can_expire(&self) -> bool {
        !self.producers.is_empty() || !self.verifications.is_empty()
    }

    /// Returns whether [`Self::shrink`] could free memory without removing a producer.
    pub(crate) fn can_shrink(&self) -> bool {
        self.can_shrink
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
        self.can_shrink = true;
        self.ongoing
            .extend(append.started_txns().iter().map(|first| (*first, id)));
    }

    /// Returns the last stable offset immediately after the marker of `completed`. One follower append can include later
    /// transactions, even of the same producer. Kafka ignores those transactions in this calculation, so a consumer of a
    /// Kafka follower can mistake aborted records for committed records.
    pub(crate) fn last_stable_offset(&self, completed: &CompletedTxn) -> Offset {
        let end = completed.last_offset + 1;
        let mut others = self
            .ongoing
            .range(..end)
            .filter(|(first, _)| **first != completed.first_offset);
        others.next().map_or(end, |(first, _)| *first)
    }

    pub(crate) fn complete_txn(&mut self, completed: &CompletedTxn) {
        if self.ongoing.remove(&completed.first_offset).is_some() {
            self.unreplicated.insert(completed.first_offset, completed.last_offset);
        }
    }

    /// Returns the first offset of the oldest transaction that is still open or whose marker is not yet below the high
    /// watermark.
    pub(crate) fn first_unstable_offset(&self) -> Option<Offset> {
        let ongoing = self.ongoing.keys().next();
        let unreplicated = self.unreplicated.keys().next();
        ongoing.into_iter().chain(unreplicated).min().copied()
    }

    /// Returns the first offset of the oldest open transaction. The cleaner must not compact records at or after this
    /// offset.
    pub fn first_undecided_offset(&self) -> Option<Offset> {
        self.ongoing.keys().next().copied()
    }

    /// Returns when the oldest open transaction last appended, or -1 if there is none. The timestamp of its last record
    /// counts only if this process has not appended any, because a client can set it to any value.
    pub(crate) fn oldest_txn_append_time(&self) -> Timestamp {
        let oldest = self.ongoing.values().next().and_then(|id| self.producers.get(id));
        oldest.map_or(Timestamp::NONE, |state| match state.last_append_time {
            Timestamp::NONE => state.last_timestamp,
            appended => appended,
        })
    }

    /// Removes the completed transactions whose markers are below `offset`, and therefore replicated or deleted.
    pub(crate) fn remove_completed_txns_before(&mut self, offset: Offset) {
        if !self.unreplicated.is_empty() {
            self.unreplicated.retain(|_, marker| *marker >= offset);
        }
    }

    /// Returns the offset of the producer's oldest listed batch, if a client's batch precedes that one in the same epoch and
    /// the log may have earlier ones. An append then reads the log before this offset.
    pub fn retry_search_end(&self, batch: &BatchHeader) -> Option<Offset> {
        let state = self
            .get(batch.producer_id())
            .filter(|state| state.has_unlisted_batches)?;
        let oldest = state.batches().next()?;
        let is_earlier =
            state.producer_epoch == batch.producer_epoch() && is_before(batch.last_sequence(), oldest.base_sequence());
        is_earlier.then(|| oldest.first_offset())
    }

    /// Removes the expired producers, and the older batches of those that have appended nothing for `idle_ms`.
    pub(crate) fn shrink(&mut self, now: Timestamp, idle_ms: i64, expiration_ms: i64) {
        self.producers.retain(|_, state| !state.is_expired(now, expiration_ms));
        if std::mem::take(&mut self.can_shrink) {
            for state in self.producers.values_mut() {
                if now.ms_since(state.last_append_time) >= idle_ms {
                    state.drop_older_batches();
                }
                self.can_shrink |= state.has_older_batches();
            }
            // Inserting ascending IDs leaves the tree's nodes half empty, and building it in one step fills them.
            self.producers = std::mem::take(&mut self.producers).into_iter().collect();
        }
        self.verifications
            .retain(|_, v| now.ms_since(v.timestamp) < expiration_ms);
        // A hash map keeps its capacity, so the memory of a past peak would otherwise never be released.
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
            let mut state = ProducerState::from_snapshot(entry);
            state.last_append_time = previous.map_or(Timestamp::NONE, |previous| previous.last_append_time);
            if !state.is_expired(now, expiration_ms) {
                if let Some(first_offset) = state.current_txn_first_offset() {
                    self.ongoing.insert(first_offset, entry.producer_id);
                }
                self.producers.insert(entry.producer_id, state);
            }
        }
        self.can_shrink = true;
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
            if let Some(previous) = before.get(id) {
                state.restore_older_batches(previous);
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
        state.is_some_and(|state| state.current_txn_first_offset().is_some() && state.producer_epoch == epoch)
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
