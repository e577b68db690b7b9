//! The key bytes of records that other registries wrote.
//!
//! Karapace and Redpanda encode keys differently from Confluent. Compaction only removes a record after a later one with
//! the same bytes, so a tombstone with other bytes would let a deleted schema reappear.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::Key;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyEncodings {
    /// All encodings that have a value in the log, for each key that has more than the canonical one.
    stored: BTreeMap<Key, Vec<Box<[u8]>>>,
    /// The keys for which a compacted log would contradict the state.
    stale: BTreeSet<Key>,
}

impl KeyEncodings {
    /// Returns the encodings that a rewrite or a tombstone must cover.
    pub(crate) fn of(&self, key: &Key) -> Vec<Vec<u8>> {
        match self.stored.get(key) {
            Some(encodings) => encodings.iter().map(|bytes| bytes.to_vec()).collect(),
            None => vec![key.encode()],
        }
    }

    pub(crate) fn stale(&self) -> impl Iterator<Item = &Key> {
        self.stale.iter()
    }

    pub(super) fn mark_stale(&mut self, key: Key) {
        self.stale.insert(key);
    }

    /// Accounts for a record with these key bytes. `exists` is whether the state had a value for the key before it.
    pub(super) fn track(&mut self, key: &Key, bytes: &[u8], exists: bool, is_tombstone: bool) {
        let is_in_log = self.stale.remove(key) || exists;
        let canonical = key.encode();
        let mut encodings = match self.stored.remove(key) {
            Some(encodings) => encodings,
            None if canonical == bytes => return,
            None if is_in_log => vec![canonical.into()],
            None => Vec::with_capacity(1),
        };
        encodings.retain(|encoding| **encoding != *bytes);
        if !is_tombstone {
            encodings.push(bytes.into());
        } else if encodings.is_empty() {
            return;
        } else {
            self.stale.insert(key.clone());
        }
        self.stored.insert(key.clone(), encodings);
    }
}
