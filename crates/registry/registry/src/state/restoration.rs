//! Plans the records that write a node's state back after the topic has lost it.

use std::collections::{BTreeSet, VecDeque};

use super::{Entry, Id, RegistryState};
use crate::batch::Batch;
use crate::record::{Key, Record, ReservedId};
use crate::subject::context_of;

/// The records that a log lacks. They never replace a value, which may be newer, and never undo a later deletion.
#[derive(Debug)]
pub struct Restoration {
    pub records: Vec<Record>,
    /// Whether the log has another schema for an ID or a version. The records then only reserve IDs, because a restored
    /// reference could resolve to the wrong schema.
    pub has_conflicts: bool,
}

/// The recent tombstones of a log, which distinguish a deleted value from a lost one.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    timestamp_ms_max: i64,
    tombstones: VecDeque<(Key, i64)>,
}

impl Restoration {
    /// Compares the state before the loss with that of the current log. After a partial write, it plans the remainder.
    pub fn plan(lost: &RegistryState, current: &RegistryState) -> Self {
        let entries = lost.subjects_from("").flat_map(|subject| lost.versions(subject));
        let mut entries: Vec<_> = entries.filter(|entry| lost.owns_id(entry)).collect();
        let deleted = current.history.find_deleted_after(&lost.history);
        entries.retain(|entry| !deleted.contains(&Key::Schema(entry.subject.to_owned(), entry.number)));
        let has_conflicts = entries.iter().any(|entry| contradicts(current, *entry));
        let mut batch = Batch::new(current);

        // The highest ID of each context comes first, so that a registration between two batches cannot take a lost ID.
        let is_highest = |id: Id| lost.ids.highest(lost.ids.context(id)) == id.number;
        let ids = lost.ids.all();
        let mut ids: Vec<_> = ids
            .filter(|id| has_conflicts || lost.ids.is_marked(*id) || is_highest(*id))
            .collect();
        ids.sort_by_cached_key(|id| (!is_highest(*id), *id));
        ids.dedup();
        for id in ids {
            let context = lost.ids.context(id);
            let found = current.ids.find(context, id.number);
            if !found.is_some_and(|id| current.ids.is_used(id) || current.ids.is_marked(id)) {
                batch.put_marker(&ReservedId::new(context, id.number, lost.fingerprint(id)));
            }
        }
        if !has_conflicts {
            put_missing_settings(lost, current, &deleted, &mut batch);
            entries.retain(|entry| current.version(entry.subject, entry.number).is_none());
            entries.sort_by_key(|entry| entry.offset);
            entries.iter().for_each(|entry| batch.put_version(&entry.to_value()));
        }
        Self {
            records: batch.records,
            has_conflicts,
        }
    }
}

impl History {
    pub(super) fn observe_timestamp(&mut self, timestamp_ms: i64) {
        self.timestamp_ms_max = self.timestamp_ms_max.max(timestamp_ms);
    }

    pub(super) fn add_tombstone(&mut self, key: Key, timestamp_ms: i64) {
        if self.tombstones.len() == TOMBSTONES_MAX {
            self.tombstones.pop_front();
        }
        self.tombstones.push_back((key, timestamp_ms));
    }

    /// Returns the keys that were deleted after the last record of `lost`. The offsets of two logs are not comparable, so
    /// timestamps decide. A tombstone that `lost` has applied never counts, regardless of clock skew.
    fn find_deleted_after(&self, lost: &Self) -> BTreeSet<&Key> {
        self.tombstones
            .iter()
            .filter(|(_, timestamp_ms)| *timestamp_ms > lost.timestamp_ms_max)
            .map(|(key, _)| key)
            .collect()
    }
}

fn contradicts(current: &RegistryState, entry: Entry<'_>) -> bool {
    let id = current.ids.find(context_of(entry.subject), entry.id.number);
    let stored = current.version(entry.subject, entry.number);
    stored.is_some_and(|stored| stored.id.number != entry.id.number)
        || id.is_some_and(|id| current.fingerprint(id).is_some() && !current.matches_id(id, &entry.content))
}

fn put_missing_settings(
    lost: &RegistryState,
    current: &RegistryState,
    deleted: &BTreeSet<&Key>,
    batch: &mut Batch<'_>,
) {
    let contexts = lost.declared_contexts.iter().cloned().map(Key::Context);
    let configs = lost.configs.keys().cloned().map(Key::Config);
    let modes = lost.modes.keys().cloned().map(Key::Mode);
    for key in contexts
        .chain(configs)
        .chain(modes)
        .chain([Key::IdFloor])
        .filter(|key| !deleted.contains(key))
    {
        if let (Some(value), None) = (lost.encode_current(&key), current.encode_current(&key)) {
            batch.put(&key, value);
        }
    }
    for (name, value) in &lost.associations {
        if !current.associations.contains_key(name) {
            batch.records.push(Record {
                key: name.1.clone(),
                value: Some(value.to_string().into_bytes()),
            });
        }
    }
}

const TOMBSTONES_MAX: usize = 10_000;
