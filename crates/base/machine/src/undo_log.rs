//! An undo log of uncommitted changes, for a state machine whose state consists of many nested maps.
//!
//! [`TimelineMap`](crate::TimelineMap) keeps the history of one map. An undo log keeps the history of a whole machine
//! in one queue, to which each replayed record adds its inverse changes. The cost of commit and rollback is therefore
//! proportional to the number of changes, not to the number of maps.

use std::collections::{BTreeMap, VecDeque};

use klamm_types::Offset;

/// The inverse of each uncommitted change, oldest first.
#[derive(Clone, Debug)]
pub struct UndoLog<C> {
    changes: VecDeque<(Offset, C)>,
}

/// Capacity above this limit is released on commit, because one decision about a large group can push many changes.
const RETAINED_CAPACITY_MAX: usize = 1024;

impl<C> UndoLog<C> {
    pub fn new() -> Self {
        Self {
            changes: VecDeque::new(),
        }
    }

    /// Reserves capacity for `additional` changes.
    pub fn reserve(&mut self, additional: usize) {
        self.changes.reserve(additional);
    }

    /// Records the inverse of a change caused by the record at `offset`. One record may cause several changes.
    pub fn push(&mut self, offset: Offset, inverse: C) {
        if let Some((last, _)) = self.changes.back() {
            assert!(
                *last <= offset,
                "the record at offset {offset} was replayed after the record at offset {last}"
            );
        }
        self.changes.push_back((offset, inverse));
    }

    /// Discards the inverse changes below `up_to`.
    pub fn commit(&mut self, up_to: Offset) {
        while self.changes.front().is_some_and(|(offset, _)| *offset < up_to) {
            self.changes.pop_front();
        }
        if self.changes.capacity() > RETAINED_CAPACITY_MAX && self.changes.len() < RETAINED_CAPACITY_MAX / 2 {
            self.changes.shrink_to(RETAINED_CAPACITY_MAX);
        }
    }

    /// Removes and returns the newest inverse change if its offset is at or after `offset`. To roll back, call this method
    /// repeatedly and apply each change, until the method returns `None`.
    pub fn pop_from(&mut self, offset: Offset) -> Option<C> {
        self.changes
            .pop_back_if(|(change_offset, _)| *change_offset >= offset)
            .map(|(_, inverse)| inverse)
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// Sets the entry of `key`, or removes it if `value` is `None`. Returns the previous value, which undoes the change.
pub fn replace_entry<K: Ord + Clone, V>(map: &mut BTreeMap<K, V>, key: &K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}

impl<C> Default for UndoLog<C> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_popped_newest_first_down_to_the_offset() {
        let mut log = UndoLog::new();
        for (offset, change) in [(1, "a"), (2, "b"), (2, "c"), (3, "d")] {
            log.push(Offset(offset), change);
        }
        log.commit(Offset(2));
        let undone: Vec<_> = std::iter::from_fn(|| log.pop_from(Offset(2))).collect();
        assert_eq!(undone, ["d", "c", "b"]);
        assert!(log.is_empty());
    }

    #[test]
    fn excess_capacity_is_released_on_commit() {
        let mut log = UndoLog::new();
        let many = 10 * RETAINED_CAPACITY_MAX as i64;
        log.reserve(10 * RETAINED_CAPACITY_MAX);
        (0..many).for_each(|change| log.push(Offset(change), change));
        log.commit(Offset(many - 2));
        assert!(log.changes.capacity() <= RETAINED_CAPACITY_MAX);
        let undone: Vec<_> = std::iter::from_fn(|| log.pop_from(Offset(0))).collect();
        assert_eq!(undone, [many - 1, many - 2]);
    }

    #[test]
    fn committed_changes_cannot_be_popped() {
        let mut log = UndoLog::new();
        log.push(Offset(1), "a");
        log.commit(Offset(2));
        assert_eq!(log.pop_from(Offset(0)), None);
    }
}
