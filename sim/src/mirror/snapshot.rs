//! The content of a partition as consumers see it, and the rules that relate a copy to its source.
//!
//! The rules share no code with the mirror. They ignore leader epochs and producer IDs, which a copy changes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};

#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot {
    /// The records and markers that a `read_uncommitted` fetch returns, by offset.
    pub(super) entries: BTreeMap<i64, Entry>,
    /// The producer IDs of the transactional entries, by offset.
    pub(super) producers: BTreeMap<i64, i64>,
    /// The offsets that a `read_committed` consumer receives.
    pub(super) committed: BTreeSet<i64>,
    pub(super) last_stable_offset: i64,
    pub(super) start: i64,
    pub(super) end: i64,
    /// The committed offset of the topic's group.
    pub(super) group_offset: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Record {
        timestamp: i64,
        key: String,
        value: Option<String>,
    },
    Commit,
    Abort,
}

/// The records that either side may have removed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Removal {
    Below(i64),
    Compaction,
    /// The records before either log's start.
    Retention,
}

impl Snapshot {
    /// Checks that consumers of both isolation levels get the same result from this copy and from `source`.
    pub(super) fn check_identical(&self, source: &Self, removal: Removal) -> Result<()> {
        ensure!(
            self.end == source.end,
            "the copy ends at {}, the source at {}",
            self.end,
            source.end
        );
        self.check_entries(source, removal, self.end)?;
        let Some(start) = self.first_kept_offset(source, removal) else {
            let [copied, original] = [self, source].map(Self::last_values);
            ensure!(copied == original, "the copy has {copied:?}, the source {original:?}");
            return Ok(());
        };
        // An open transaction whose first records were deleted before they were copied holds back plain records only at the source.
        let is_held_back = |offset: i64| {
            source.start > 0 && source.last_stable_offset == source.start && !source.producers.contains_key(&offset)
        };
        let mut differences = self.committed.symmetric_difference(&source.committed);
        if let Some(offset) = differences.find(|offset| **offset >= start && !is_held_back(**offset)) {
            let [copied, original] = [self, source].map(|side| (side.start..side.last_stable_offset, &side.committed));
            bail!("offset {offset} is committed on only one side: the copy has {copied:?}, the source {original:?}");
        }
        Ok(())
    }

    /// Checks that this copy is a prefix of `source`, followed only by abort markers.
    pub(super) fn check_prefix(&self, source: &Self, removal: Removal) -> Result<()> {
        let last = self.entries.iter().rfind(|(_, entry)| **entry != Entry::Abort);
        self.check_entries(source, removal, last.map_or(0, |(offset, _)| offset + 1))
    }

    /// Checks that this copy still has everything that an `earlier` snapshot of it had.
    pub(super) fn check_kept(&self, earlier: &Self, removal: Removal) -> Result<()> {
        ensure!(
            self.end >= earlier.end,
            "the copy shrank from {} to {}",
            earlier.end,
            self.end
        );
        self.check_entries(earlier, removal, earlier.end)
    }

    /// Checks that this copy has no record that `source` received after the two diverged.
    pub(super) fn check_unmixed(&self, source: &Self) -> Result<()> {
        let is_shared = |(offset, entry): &(&i64, &Entry)| source.entries.get(*offset) == Some(*entry);
        let records = self
            .entries
            .iter()
            .filter(|(offset, entry)| entry.value().is_some() && source.entries.contains_key(*offset));
        if let Some((offset, _)) = records.skip_while(is_shared).find(is_shared) {
            bail!("offset {offset} was copied after the logs diverged");
        }
        Ok(())
    }

    /// Checks that every transaction has a marker, and that `read_committed` consumers see the outcome of that marker.
    pub(super) fn check_transactions_ended(&self) -> Result<()> {
        ensure!(
            self.last_stable_offset == self.end,
            "a transaction is open at {}",
            self.last_stable_offset
        );
        let mut outcomes = BTreeMap::new();
        for (offset, entry) in self.entries.iter().rev() {
            let producer = self.producers.get(offset);
            if matches!(entry, Entry::Record { .. }) {
                let outcome = if producer.is_some() {
                    outcomes.get(&producer).copied()
                } else {
                    Some(true)
                };
                let is_visible = self.committed.contains(offset);
                ensure!(
                    outcome == Some(is_visible),
                    "offset {offset} has committed={outcome:?}, but visible={is_visible}"
                );
            } else {
                outcomes.insert(producer, *entry == Entry::Commit);
            }
        }
        Ok(())
    }

    /// Checks that all values from offset `start` on come from a writer at `site`.
    pub(super) fn check_origin(&self, site: &str, start: i64) -> Result<()> {
        for (offset, entry) in self.entries.range(start..) {
            let is_local = entry.value().is_none_or(|value| value.starts_with(site));
            ensure!(is_local, "the {site} has {entry:?} at offset {offset}");
        }
        Ok(())
    }

    /// Returns whether an offset after the first entry is missing.
    pub(super) fn has_gap(&self) -> bool {
        let first = self.entries.keys().next();
        first.is_some_and(|first| self.end - first != self.entries.len() as i64)
    }

    /// Returns the offset from which both logs must have the same entries, or `None` if they are compacted.
    fn first_kept_offset(&self, other: &Self, removal: Removal) -> Option<i64> {
        match removal {
            Removal::Below(start) => Some(start),
            Removal::Retention => Some(self.start.max(other.start)),
            Removal::Compaction => None,
        }
    }

    fn check_entries(&self, other: &Self, removal: Removal, end: i64) -> Result<()> {
        for offset in 0..end {
            let [found, expected] = [self, other].map(|snapshot| snapshot.entries.get(&offset));
            let is_removable = match self.first_kept_offset(other, removal) {
                Some(start) => offset < start,
                None => found.is_none() || expected.is_none(),
            };
            ensure!(
                is_removable || found == expected,
                "offset {offset} has {found:?} instead of {expected:?}"
            );
        }
        Ok(())
    }

    fn last_values(&self) -> BTreeMap<&str, &str> {
        let mut values = BTreeMap::new();
        for offset in &self.committed {
            if let Some(Entry::Record { key, value, .. }) = self.entries.get(offset) {
                match value {
                    Some(value) => values.insert(key.as_str(), value.as_str()),
                    None => values.remove(key.as_str()),
                };
            }
        }
        values
    }
}

impl Entry {
    pub(super) fn value(&self) -> Option<&str> {
        match self {
            Self::Record { value, .. } => value.as_deref(),
            Self::Commit | Self::Abort => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses one character per offset: a lowercase value, an uppercase value in a transaction, `+` and `-` for its
    /// markers, `0` for a tombstone, or `.` for a gap. All records have one key and count as visible.
    fn parse(text: &str) -> Snapshot {
        let end = text.len() as i64;
        let mut snapshot = Snapshot {
            end,
            last_stable_offset: end,
            ..Snapshot::default()
        };
        for (offset, symbol) in (0..).zip(text.chars()) {
            let entry = match symbol {
                '.' => continue,
                '+' => Entry::Commit,
                '-' => Entry::Abort,
                _ => Entry::Record {
                    timestamp: 0,
                    key: String::new(),
                    value: (symbol != '0').then(|| symbol.to_string()),
                },
            };
            snapshot.entries.insert(offset, entry);
            snapshot.committed.extend(symbol.is_alphanumeric().then_some(offset));
            snapshot
                .producers
                .extend(matches!(symbol, 'A'..='Z' | '+' | '-').then_some((offset, 1)));
        }
        snapshot
    }

    #[test]
    fn each_rule_finds_its_anomaly() {
        let cases = [
            ("aB+", "aB+", Removal::Below(0), ""),
            ("abc", "..c", Removal::Below(2), ""),
            ("a.c", "..c", Removal::Below(2), ""),
            ("a.c", ".bc", Removal::Below(1), "identical prefix kept"),
            ("a-", "abc", Removal::Below(0), "identical kept"),
            ("abc", "ab", Removal::Below(0), "identical prefix"),
            ("axc", "abc", Removal::Below(0), "identical prefix kept unmixed"),
            ("aB", "aB", Removal::Below(0), "ended"),
            ("aB-", "aB-", Removal::Below(0), "ended"),
            ("a0", "..", Removal::Compaction, ""),
            ("a.", "..", Removal::Compaction, "identical"),
        ];
        for (copied, original, removal, expected) in cases {
            let [copy, source] = [copied, original].map(parse);
            let results = [
                ("identical", copy.check_identical(&source, removal)),
                ("prefix", copy.check_prefix(&source, removal)),
                ("kept", copy.check_kept(&source, removal)),
                ("unmixed", copy.check_unmixed(&source)),
                ("ended", copy.check_transactions_ended()),
            ];
            let failed = results
                .iter()
                .filter(|(_, result)| result.is_err())
                .map(|(rule, _)| *rule);
            assert_eq!(Vec::from_iter(failed).join(" "), expected, "{copied} from {original}");
        }
    }
}
