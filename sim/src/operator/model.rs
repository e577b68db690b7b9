//! The model of an operator run: which keys must exist, which must not, and which may be gone. It uses no product code.
//!
//! A key is written once and deleted at most once, so a delayed request cannot change the state of another write.

use std::collections::BTreeMap;

/// The expected keys of one partition, or the expected groups.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyModel {
    /// The index is the key.
    writes: Vec<Write>,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    sent_ms: u64,
    state: KeyState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The last request for the key has no known outcome.
    Unknown,
    Stored {
        offset: i64,
    },
    Deleted,
    /// The key's transaction is open or aborted.
    Uncommitted,
}

/// The offset of each key that a reader finds.
pub(super) type Content = BTreeMap<usize, i64>;

impl KeyModel {
    pub(super) fn add(&mut self, sent_ms: u64, state: KeyState) -> usize {
        self.writes.push(Write { sent_ms, state });
        self.writes.len() - 1
    }

    pub(super) fn set(&mut self, key: usize, state: KeyState) {
        self.writes[key].state = state;
    }

    pub(super) fn keys(&self) -> std::ops::Range<usize> {
        0..self.writes.len()
    }

    pub(super) fn stored_keys(&self) -> Vec<usize> {
        self.keys()
            .filter(|key| matches!(self.writes[*key].state, KeyState::Stored { .. }))
            .collect()
    }

    /// Compares the model with `content`. A key may be gone only if it was sent before `expired_before_ms` and its offset
    /// precedes all remaining ones.
    pub(super) fn find_violation(&self, content: &Content, expired_before_ms: u64) -> Option<String> {
        if let Some((key, _)) = content.range(self.writes.len()..).next() {
            return Some(format!("key {key} was never written"));
        }
        let first_offset = content.values().copied().min().unwrap_or(i64::MAX);
        let problems = self
            .writes
            .iter()
            .enumerate()
            .filter_map(|(key, &Write { sent_ms, state })| {
                let problem = match (state, content.get(&key)) {
                    (KeyState::Stored { offset }, None) if sent_ms >= expired_before_ms || offset > first_offset => {
                        format!("is lost at offset {offset}")
                    }
                    (KeyState::Stored { offset }, Some(found)) if *found != offset => {
                        format!("moved from offset {offset} to {found}")
                    }
                    (KeyState::Deleted, Some(found)) => format!("was deleted, but is back at offset {found}"),
                    (KeyState::Uncommitted, Some(found)) => format!("was aborted, but is visible at offset {found}"),
                    _ => return None,
                };
                Some(format!("key {key}, sent at {sent_ms} ms, {problem}"))
            });
        let problems: Vec<String> = problems.take(PROBLEMS_MAX).collect();
        (!problems.is_empty()).then(|| problems.join("; "))
    }
}

/// The number of keys that a violation lists.
const PROBLEMS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(content: &[(usize, i64)], expired_before_ms: u64, expected: Option<&str>) {
        let mut model = KeyModel::default();
        model.add(10, KeyState::Stored { offset: 0 });
        model.add(20, KeyState::Stored { offset: 1 });
        for state in [KeyState::Unknown, KeyState::Deleted, KeyState::Uncommitted] {
            model.add(30, state);
        }
        let found = model.find_violation(&content.iter().copied().collect(), expired_before_ms);
        assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
        assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()));
    }

    #[test]
    fn only_an_expired_prefix_may_be_gone() {
        check(&[(0, 0), (1, 1)], 0, None);
        check(&[(1, 1)], 15, None);
        check(&[(1, 1)], 0, Some("lost at offset 0"));
        check(&[], 15, Some("lost at offset 1"));
        check(&[(0, 0)], 25, Some("lost at offset 1"));
    }

    #[test]
    fn only_a_key_with_an_unknown_outcome_may_appear() {
        check(&[(0, 0), (1, 1), (2, 2)], 0, None);
        check(&[(0, 0), (1, 2)], 0, Some("moved"));
        check(&[(0, 0), (1, 1), (3, 2)], 0, Some("was deleted"));
        check(&[(0, 0), (1, 1), (4, 2)], 0, Some("was aborted"));
        check(&[(0, 0), (1, 1), (5, 2)], 0, Some("never written"));
    }
}
