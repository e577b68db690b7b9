//! Decides whether two differently compacted logs give every key the same committed value.
//!
//! A key is tracked from a record that only one log has until both logs agree on it again. Each log's transactions follow
//! that log's own markers, because a missed marker gives records the outcome of their producer's next transaction.
//!
//! Two cases need another pass over the logs:
//! - If the keys exceed the capacity, each pass covers one range of key hashes.
//! - A transactional tombstone in only one log may have been aborted in the other. A confirming pass checks that the key has
//!   no earlier value there.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

#[derive(Clone, Debug)]
pub(crate) struct KeyStates {
    /// The tracked keys by their hash.
    keys: BTreeMap<u64, KeyState>,
    /// The last record of a tracked key in an open transaction, by log, producer ID and key hash.
    undecided: BTreeMap<(Log, i64, u64), KeyedRecord>,
    /// The key hashes that this pass covers.
    hashes: RangeInclusive<u64>,
    /// Whether this pass follows all records of a fixed set of keys.
    is_confirming: bool,
    capacity: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Log {
    Source,
    Mirror,
}

/// A record of one key. A later record is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyedRecord {
    pub(crate) offset: i64,
    pub(crate) is_tombstone: bool,
    pub(crate) is_transactional: bool,
    /// Whether both logs have the record.
    pub(crate) is_matched: bool,
}

/// The last committed record of a key in each log, since its tracking started.
#[derive(Clone, Copy, Debug, Default)]
struct KeyState {
    source: Option<KeyedRecord>,
    mirror: Option<KeyedRecord>,
    undecided_count: u32,
}

impl KeyStates {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            keys: BTreeMap::new(),
            undecided: BTreeMap::new(),
            hashes: 0..=u64::MAX,
            is_confirming: false,
            capacity,
        }
    }

    /// Adds a record. `holders` are the logs that have it, each with its producer ID there.
    pub(crate) fn add_record(&mut self, key: &[u8], record: KeyedRecord, holders: &[(Log, i64)]) {
        let starts_tracking = !record.is_matched && !self.is_confirming;
        if !starts_tracking && self.keys.is_empty() {
            return;
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        if starts_tracking && self.hashes.contains(&hash) {
            self.keys.entry(hash).or_default();
        }
        let Some(state) = self.keys.get_mut(&hash) else { return };
        for &(log, producer_id) in holders {
            if !record.is_transactional {
                state.commit(log, record);
            } else if self.undecided.insert((log, producer_id, hash), record).is_none() {
                state.undecided_count += 1;
            }
        }
        if state.is_settled() && !self.is_confirming {
            self.keys.remove(&hash);
        }
        self.enforce_capacity();
    }

    pub(crate) fn end_transaction(&mut self, log: Log, producer_id: i64, is_commit: bool) {
        let transaction = (log, producer_id, 0)..=(log, producer_id, u64::MAX);
        while let Some((&(_, _, hash), &record)) = self.undecided.range(transaction.clone()).next() {
            self.undecided.remove(&(log, producer_id, hash));
            let state = self
                .keys
                .get_mut(&hash)
                .expect("a key with an undecided record is tracked");
            state.undecided_count -= 1;
            if is_commit {
                state.commit(log, record);
            }
            if state.is_settled() && !self.is_confirming {
                self.keys.remove(&hash);
            }
        }
    }

    /// Returns the first offset that is a key's value, or part of an open transaction, in only one log.
    pub(crate) fn find_difference(&self) -> Option<(i64, Log)> {
        let unmatched = self.undecided.iter().filter(|(_, record)| !record.is_matched);
        let open = unmatched.map(|((log, ..), record)| (record.offset, *log));
        self.keys
            .values()
            .filter_map(KeyState::find_difference)
            .chain(open)
            .min()
    }

    /// Prepares the pass after one without a difference. Returns `false` if all keys are checked.
    pub(crate) fn start_next_pass(&mut self) -> bool {
        self.keys.retain(|_, state| state.has_unconfirmed_tombstone());
        self.is_confirming = !self.is_confirming && !self.keys.is_empty();
        self.restart_pass();
        if self.is_confirming {
            return true;
        }
        let Some(first) = self.hashes.end().checked_add(1) else {
            return false;
        };
        self.hashes = first..=first.saturating_add(self.hashes.end() - self.hashes.start());
        true
    }

    /// Discards the records of this pass.
    pub(crate) fn restart_pass(&mut self) {
        self.undecided.clear();
        if !self.is_confirming {
            self.keys.clear();
        }
        for state in self.keys.values_mut() {
            *state = KeyState::default();
        }
    }

    /// Leaves the upper half of the hashes to a later pass, until the rest fits.
    fn enforce_capacity(&mut self) {
        while self.keys.len() + self.undecided.len() > self.capacity && self.hashes.start() < self.hashes.end() {
            let last = u64::midpoint(*self.hashes.start(), *self.hashes.end());
            self.hashes = *self.hashes.start()..=last;
            self.keys.retain(|hash, _| *hash <= last);
            self.undecided.retain(|(_, _, hash), _| *hash <= last);
        }
    }
}

impl KeyState {
    fn commit(&mut self, log: Log, record: KeyedRecord) {
        let latest = match log {
            Log::Source => &mut self.source,
            Log::Mirror => &mut self.mirror,
        };
        *latest = Some(record).max(*latest);
    }

    fn find_difference(&self) -> Option<(i64, Log)> {
        let [source, mirror] = [self.source, self.mirror]
            .map(|latest| latest.filter(|record| !record.is_tombstone).map(|record| record.offset));
        let log = if source > mirror { Log::Source } else { Log::Mirror };
        source
            .max(mirror)
            .filter(|_| source != mirror)
            .map(|offset| (offset, log))
    }

    fn has_unconfirmed_tombstone(&self) -> bool {
        self.source
            .xor(self.mirror)
            .is_some_and(|record| record.is_tombstone && record.is_transactional)
    }

    fn is_settled(&self) -> bool {
        self.undecided_count == 0 && self.find_difference().is_none() && !self.has_unconfirmed_tombstone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_checked_within_the_capacity() {
        // The source has replaced every key but one, for which the mirror has missed a tombstone. Key 40 does not exist.
        for deleted in 0..=40_i64 {
            let mut states = KeyStates::new(8);
            let found = loop {
                for offset in (0..80_i64).filter(|offset| *offset != 40 + deleted) {
                    let record = KeyedRecord {
                        offset,
                        is_tombstone: false,
                        is_transactional: false,
                        is_matched: offset >= 40,
                    };
                    let holders = [(Log::Mirror, -1), (Log::Source, -1)];
                    states.add_record(
                        &(offset % 40).to_be_bytes(),
                        record,
                        &holders[..=usize::from(record.is_matched)],
                    );
                    assert!(states.keys.len() <= 8);
                }
                let found = states.find_difference();
                if found.is_some() || !states.start_next_pass() {
                    break found;
                }
            };
            assert_eq!(found, (deleted < 40).then_some((deleted, Log::Mirror)));
        }
    }
}
