//! The cache of parsed schemas and parse errors, which evicts the least recently used entries.
//!
//! A GUID covers the subjects and versions of references, but not their text, which can differ between contexts and after
//! a permanent delete. An entry therefore applies only to an equal source, and needs no invalidation.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_registry::SchemaSource;
use klamm_schema::{Guid, Schema};

pub(super) struct ParsedSchemas<S = SchemaSource> {
    entries: BTreeMap<Guid, Entry<S>>,
    by_last_use: BTreeMap<u64, Guid>,
    uses_count: u64,
    bytes: usize,
    parses_count: u64,
}

pub(super) struct Entry<S> {
    source: S,
    parsed: ParseResult,
    bytes: usize,
    last_use: u64,
}

type ParseResult = Result<Arc<Schema>, String>;

impl<S: PartialEq> ParsedSchemas<S> {
    pub(super) fn get(&mut self, guid: Guid, source: &S) -> Option<ParseResult> {
        let entry = self.entries.get_mut(&guid).filter(|entry| entry.source == *source)?;
        self.uses_count += 1;
        self.by_last_use.remove(&entry.last_use);
        self.by_last_use.insert(self.uses_count, guid);
        entry.last_use = self.uses_count;
        Some(entry.parsed.clone())
    }

    /// Adds a schema, and returns the evicted entries. A single schema may exceed the limit.
    pub(super) fn insert(&mut self, guid: Guid, source: S, parsed: ParseResult, bytes: usize) -> Vec<Entry<S>> {
        let bytes = bytes.max(ENTRY_BYTES_MIN);
        let mut evicted = Vec::from_iter(self.remove(guid));
        while self.bytes + bytes > PARSED_BYTES_MAX
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            evicted.extend(self.remove(oldest));
        }
        self.uses_count += 1;
        self.parses_count += 1;
        self.bytes += bytes;
        self.by_last_use.insert(self.uses_count, guid);
        self.entries.insert(
            guid,
            Entry {
                source,
                parsed,
                bytes,
                last_use: self.uses_count,
            },
        );
        evicted
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn parses_count(&self) -> u64 {
        self.parses_count
    }

    fn remove(&mut self, guid: Guid) -> Option<Entry<S>> {
        let entry = self.entries.remove(&guid)?;
        self.by_last_use.remove(&entry.last_use);
        self.bytes -= entry.bytes;
        Some(entry)
    }
}

impl<S> Default for ParsedSchemas<S> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_last_use: BTreeMap::new(),
            uses_count: 0,
            bytes: 0,
            parses_count: 0,
        }
    }
}

pub(super) const PARSED_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES_MIN: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(cache: &mut ParsedSchemas<char>, guid: u8, source: char) -> String {
        let evicted = cache.insert(Guid([guid; 16]), source, Err(String::new()), PARSED_BYTES_MAX / 2);
        evicted.iter().map(|entry| entry.source).collect()
    }

    #[test]
    fn the_least_recently_used_schema_is_evicted() {
        let mut cache = ParsedSchemas::default();
        assert_eq!(insert(&mut cache, 1, 'a'), "");
        assert_eq!(insert(&mut cache, 2, 'b'), "");
        assert!(cache.get(Guid([1; 16]), &'a').is_some());
        assert_eq!(insert(&mut cache, 3, 'c'), "b");
        assert_eq!(cache.bytes(), PARSED_BYTES_MAX);
    }

    #[test]
    fn a_guid_with_another_source_is_parsed_again() {
        let mut cache = ParsedSchemas::default();
        insert(&mut cache, 1, 'a');
        assert!(cache.get(Guid([1; 16]), &'b').is_none());
        assert_eq!(insert(&mut cache, 1, 'b'), "a");
        assert_eq!(cache.bytes(), PARSED_BYTES_MAX / 2);
    }
}
