//! Builds the records of one write. Every prefix of them leaves a valid state, so the writer may split them.

use std::collections::BTreeMap;

use serde_json::json;

use crate::error::{ApiError, ApiResult, code};
use crate::record::{
    Key, RECORD_BYTES_MAX, Record, ReservedId, SchemaValue, encode_context, encode_json, encode_scoped,
};
use crate::state::{Entry, RegistryState};

pub(crate) struct Batch<'a> {
    state: &'a RegistryState,
    pub(crate) records: Vec<Record>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(state: &'a RegistryState) -> Self {
        Self {
            state,
            records: Vec::new(),
        }
    }

    pub(crate) fn put(&mut self, key: &Key, value: Vec<u8>) {
        let mut encodings = self.state.key_encodings.of(key);
        // Redpanda ignores a value under a key with an old sequence number, so it needs one without.
        let is_sequenced = |bytes: &Vec<u8>| matches!(Key::decode(bytes), Ok((_, Some(_))));
        if encodings.iter().all(is_sequenced) {
            encodings.insert(0, key.encode());
        }
        self.records.extend(encodings.into_iter().map(|key| Record {
            key,
            value: Some(value.clone()),
        }));
    }

    pub(crate) fn delete(&mut self, key: &Key) {
        let encodings = self.state.key_encodings.of(key);
        self.records
            .extend(encodings.into_iter().map(|key| Record { key, value: None }));
    }

    pub(crate) fn put_version(&mut self, value: &SchemaValue) {
        self.put(&Key::Schema(value.subject.clone(), value.version), encode_json(value));
    }

    pub(crate) fn put_marker(&mut self, marker: &ReservedId) {
        self.put(&Key::IdMarker(marker.context.clone(), marker.id), encode_json(marker));
    }

    /// Deletes versions permanently, after a marker for each ID that loses its last version.
    pub(crate) fn purge(&mut self, entries: &[Entry<'_>]) {
        let state = self.state;
        let mut counts = BTreeMap::new();
        for entry in entries {
            *counts.entry(entry.id).or_insert(0) += 1;
        }
        for (id, count) in counts {
            if state.ids.uses(id).nth(count).is_none() && state.ids.pinned(id).is_none() {
                self.put_marker(&ReservedId::new(
                    state.ids.context(id),
                    id.number,
                    state.fingerprint(id),
                ));
            }
        }
        for entry in entries.iter().rev() {
            self.delete(&Key::Schema(entry.subject.to_owned(), entry.number));
        }
    }

    /// Rejects new content that is too large. Rewrites of stored records are exempt, so that those can be deleted.
    pub(crate) fn check_size(&self) -> ApiResult<()> {
        let mut sizes = self
            .records
            .iter()
            .map(|record| record.key.len() + record.value.as_ref().map_or(0, Vec::len));
        let Some(size) = sizes.find(|size| *size > RECORD_BYTES_MAX) else {
            return Ok(());
        };
        let message = format!(
            "The schema or config is too large: its record has {size} bytes, and the limit is {RECORD_BYTES_MAX}"
        );
        Err(ApiError::new(code::TOO_LARGE, message))
    }

    fn restate(&mut self, key: &Key) {
        match self.state.encode_current(key) {
            Some(value) => self.put(key, value),
            None => self.delete(key),
        }
    }
}

impl RegistryState {
    /// Returns the records that keep compaction from changing the state after another registry's writes, such as the
    /// marker of an ID that it deleted. Every write starts with them.
    pub fn due_records(&self) -> Vec<Record> {
        let mut batch = Batch::new(self);
        for marker in self.ids.due().iter().filter_map(|id| self.ids.marker(*id)) {
            batch.put_marker(&marker);
        }
        self.key_encodings.stale().for_each(|key| batch.restate(key));
        batch.records
    }

    /// Returns one ID marker of [`Self::due_records`]. Higher IDs come first, because they determine the next ID.
    pub fn next_due_marker(&self) -> Option<Record> {
        let mut batch = Batch::new(self);
        batch.put_marker(&self.ids.marker(*self.ids.due().last()?)?);
        batch.records.pop()
    }

    /// Returns the records that undo a record which is in the log but was not applied. The last one has its key.
    pub fn restore(&self, key_bytes: &[u8]) -> Vec<Record> {
        let key = Key::decode(key_bytes).map_or(Key::Noop, |(key, _)| key);
        let mut batch = Batch::new(self);
        if let Key::DeleteSubject(scope) | Key::ClearSubject(scope) = &key {
            self.versions_in_scope(scope)
                .for_each(|entry| batch.put_version(&entry.to_value()));
        }
        batch.records.push(Record {
            key: key_bytes.to_vec(),
            value: self.encode_current(&key),
        });
        batch.records
    }

    pub(crate) fn encode_current(&self, key: &Key) -> Option<Vec<u8>> {
        match key {
            Key::Schema(subject, number) => Some(encode_json(&self.version(subject, *number)?.to_value())),
            Key::Config(scope) => Some(encode_scoped(scope, json!(self.configs.get(scope)?))),
            Key::Mode(scope) => Some(encode_scoped(scope, json!({"mode": self.modes.get(scope)?}))),
            Key::Context(context) => self
                .declared_contexts
                .contains(context)
                .then(|| encode_context(context)),
            Key::IdMarker(context, number) => Some(encode_json(&self.ids.marker(self.ids.find(context, *number)?)?)),
            Key::IdFloor => self.id_floor.as_ref().map(encode_json),
            Key::DeleteSubject(_) | Key::ClearSubject(_) | Key::Association(_) | Key::Acknowledgement | Key::Noop => {
                None
            }
        }
    }
}
