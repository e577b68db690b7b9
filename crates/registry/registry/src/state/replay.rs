//! Applies the records of `_schemas`, as Confluent, Karapace, Redpanda and Klamm write them.

use std::sync::Arc;

use serde::Deserialize;

use super::unreadable::{Loss, UnreadableRecords};
use super::{Id, RegistryState, Status, Version, VersionName};
use crate::content::Content;
use crate::error::RecordProblem;
use crate::record::{Key, ReservedId, SchemaValue, decode_json};
use crate::settings::{Config, Mode};
use crate::subject::{context_of, qualify_subject};

/// A record whose key is readable.
struct LogRecord<'a> {
    offset: i64,
    timestamp_ms: i64,
    key: Key,
    key_bytes: &'a [u8],
    /// The offset at which Redpanda expected to write the record.
    sequence: Option<i64>,
}

#[derive(Deserialize)]
struct ModeValue {
    mode: Mode,
}

#[derive(Deserialize)]
struct DeleteSubjectValue {
    version: i32,
}

impl RegistryState {
    /// Applies the next record of the log. The caller logs an error and continues with the following record.
    ///
    /// An empty value without a key stands for records that the caller could not decode, which may contain any ID.
    pub fn apply(
        &mut self,
        offset: i64,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), RecordProblem> {
        let key_bytes = key.unwrap_or_default();
        let record = Key::decode(key_bytes).map(|(key, sequence)| LogRecord {
            offset,
            timestamp_ms,
            key,
            key_bytes,
            sequence,
        });
        if record.as_ref().is_ok_and(|record| record.key == Key::Noop) {
            return Ok(());
        }
        self.revision = offset.saturating_add(1);
        self.history.observe_timestamp(timestamp_ms);
        let mut problem = None;
        if let Some(value) = value {
            let applied = record.and_then(|record| self.apply_value(&record, value));
            problem = applied.map_err(|reason| self.skip_unreadable(offset, key_bytes, value, reason))?;
        } else if let Ok(record) = record {
            self.apply_tombstone(&record);
            self.history.add_tombstone(record.key, timestamp_ms);
        }
        self.unreadable.remove(key_bytes);
        problem.map_or(Ok(()), Err)
    }

    /// Reserves the ID of a record that the caller does not apply, because another registry may have applied it.
    pub fn reserve(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Ok((Key::Schema(subject, _), _)) = Key::decode(key)
            && let Some(Ok(value)) = value.map(decode_json::<SchemaValue>)
        {
            let id = self.ids.intern(context_of(&subject), value.id);
            self.protect(id);
        }
    }

    /// Reserves the IDs that `previous` had and that a reload of the log no longer found.
    pub fn inherit_ids(&mut self, previous: &Self) {
        for old in previous.ids.all() {
            let id = self.ids.intern(previous.ids.context(old), old.number);
            if !self.ids.is_used(id) {
                self.ids.require_marker(id, previous.fingerprint(old));
            }
        }
    }

    /// Fails, without changing the state, if the value is unreadable.
    fn apply_value(&mut self, record: &LogRecord<'_>, value: &[u8]) -> Result<Option<RecordProblem>, String> {
        let existed = match &record.key {
            Key::Schema(subject, number) => {
                return Ok(self.apply_schema(record, subject, *number, decode_json(value)?));
            }
            Key::Config(scope) => {
                let mut config: Config = decode_json(value)?;
                config
                    .other
                    .retain(|name, value| !value.is_null() && !matches!(name.as_str(), "subject" | "offset" | "ts"));
                self.configs.insert(scope.clone(), config).is_some()
            }
            Key::Mode(scope) => self
                .modes
                .insert(scope.clone(), decode_json::<ModeValue>(value)?.mode)
                .is_some(),
            Key::Context(context) => !self.declared_contexts.insert(context.clone()),
            Key::IdMarker(context, number) => {
                let marker: ReservedId = decode_json(value)?;
                let id = self.ids.intern(context, *number);
                let pinned = self.ids.pinned(id);
                self.ids.load_marker(id, marker.fingerprint());
                // A delayed marker may lack the schema that the ID has had since.
                self.ids.require_marker(id, pinned);
                return Ok(self.update_conflict(id).then(|| self.conflict(record.offset, id)));
            }
            _ => return self.apply_untracked(record, value).map(|()| None),
        };
        self.key_encodings.track(&record.key, record.key_bytes, existed, false);
        Ok(None)
    }

    /// Applies a record whose key bytes do not matter, because Klamm never has to replace it.
    fn apply_untracked(&mut self, record: &LogRecord<'_>, value: &[u8]) -> Result<(), String> {
        match &record.key {
            Key::DeleteSubject(subject) => {
                let last = decode_json::<DeleteSubjectValue>(value)?.version;
                for version in self.subjects.get_mut(subject.as_str()).into_iter().flatten() {
                    // No version has the number 0, so that value can only mean the whole subject.
                    if version.is_live() && (version.number <= last || last == 0) {
                        version.status = Status::DeletedWithSubject;
                    }
                }
            }
            Key::ClearSubject(scope) => {
                let deleted = self.versions_in_scope(scope).filter(|entry| !entry.is_live());
                let deleted: Vec<_> = deleted.map(|entry| (entry.subject.to_owned(), entry.number)).collect();
                for (subject, number) in deleted.into_iter().rev() {
                    self.remove_version(&subject, number);
                    self.key_encodings.mark_stale(Key::Schema(subject, number));
                }
            }
            Key::Association(resource) => {
                self.associations
                    .insert((resource.clone(), record.key_bytes.to_vec()), decode_json(value)?);
            }
            Key::IdFloor => self.id_floor = Some(decode_json(value)?),
            Key::Acknowledgement => self.unreadable = UnreadableRecords::default(),
            _ => {}
        }
        Ok(())
    }

    fn apply_tombstone(&mut self, record: &LogRecord<'_>) {
        let existed = match &record.key {
            Key::Schema(subject, number) => self.remove_version(subject, *number).is_some(),
            Key::Config(scope) => self.configs.remove(scope).is_some(),
            Key::Mode(scope) => self.modes.remove(scope).is_some(),
            Key::Context(context) => self.declared_contexts.remove(context),
            Key::Association(resource) => {
                self.associations.remove(&(resource.clone(), record.key_bytes.to_vec()));
                return;
            }
            Key::IdMarker(context, number) => {
                if let Some(id) = self.ids.find(context, *number) {
                    self.ids.remove_marker(id);
                    self.update_conflict(id);
                }
                return;
            }
            Key::IdFloor => {
                self.id_floor = None;
                return;
            }
            Key::DeleteSubject(_) | Key::ClearSubject(_) | Key::Acknowledgement | Key::Noop => return,
        };
        self.key_encodings.track(&record.key, record.key_bytes, existed, true);
    }

    fn apply_schema(
        &mut self,
        record: &LogRecord<'_>,
        subject: &str,
        number: i32,
        value: SchemaValue,
    ) -> Option<RecordProblem> {
        let mut version = Version {
            number,
            id: self.ids.intern(context_of(subject), value.id),
            status: if value.deleted { Status::Deleted } else { Status::Live },
            content: Arc::new(value.into_content()),
            timestamp_ms: record.timestamp_ms,
            offset: record.offset,
        };
        let id = version.id;
        let previous = self.version(subject, number).map(|entry| entry.version.clone());
        self.key_encodings
            .track(&record.key, record.key_bytes, previous.is_some(), false);
        let is_contested = self.fingerprint(id).is_some() && !self.matches_id(id, &version.content);

        // Redpanda retries a record that misses its expected offset. Copying a topic also changes the offsets, so only a
        // contradiction shows that the record lost a race.
        let changes_id = previous.as_ref().is_some_and(|previous| previous.id != id);
        if (is_contested || changes_id) && record.sequence.is_some_and(|sequence| sequence != record.offset) {
            self.protect(id);
            return is_contested.then(|| self.conflict(record.offset, id));
        }
        if changes_id && self.key_encodings.of(&record.key).len() > 1 {
            // Compaction would retain the replaced version under its other key bytes.
            self.key_encodings.mark_stale(record.key.clone());
        }

        let mut problem = is_contested.then(|| self.conflict(record.offset, id));
        if let Some(previous) = previous.filter(|previous| previous.id == id && self.owns_id(previous)) {
            if is_contested {
                // Compaction would retain the second schema, so the first one has to be written again.
                self.key_encodings.mark_stale(record.key.clone());
            }
            if is_contested || self.ids.pinned(id).is_some() {
                version.content = previous.content;
            }
        } else if is_contested && self.is_only_remembered(id) {
            problem = Some(RecordProblem::IdReused {
                offset: record.offset,
                context: context_of(subject).to_owned(),
                id: id.number,
            });
        }
        self.remove_version(subject, number);
        if self.is_only_remembered(id) {
            self.ids.remove_marker(id);
        }
        self.insert_version(subject, version);
        if is_contested {
            self.protect(id);
            self.update_conflict(id);
        }
        problem
    }

    /// Returns whether the ID has neither a version nor a marker in the log. A node that loads the compacted log finds no
    /// trace of it, so its next schema must win on every node.
    fn is_only_remembered(&self, id: Id) -> bool {
        self.ids.due().contains(&id) && !self.ids.is_used(id)
    }

    fn insert_version(&mut self, subject: &str, mut version: Version) {
        if let Some(owner) = self.owner(version.id).filter(|owner| owner.content == version.content) {
            version.content = Arc::clone(&owner.content);
        }
        let name = (self.intern_subject(subject), version.number);
        self.references.extend(self.reference_pairs(&name, &version.content));
        self.version_count += 1;
        self.id_count += usize::from(!self.ids.is_used(version.id));
        self.text_bytes += version.content.text.len();
        self.ids
            .add_use(version.id, version.offset, name.clone(), version.content.guid());
        let versions = self.subjects.entry(name.0).or_insert_with(|| Vec::with_capacity(1));
        versions.insert(versions.partition_point(|other| other.number < version.number), version);
    }

    fn remove_version(&mut self, subject: &str, number: i32) -> Option<Version> {
        let versions = self.subjects.get_mut(subject)?;
        let version = versions.remove(versions.binary_search_by_key(&number, |version| version.number).ok()?);
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        for pair in self.reference_pairs(&(subject.into(), number), &version.content) {
            self.references.remove(&pair);
        }
        self.version_count -= 1;
        self.text_bytes -= version.content.text.len();
        self.ids.remove_use(version.id, version.offset);
        if !self.ids.is_used(version.id) {
            self.id_count = self.id_count.saturating_sub(1);
            self.ids.require_marker(version.id, Some(version.content.fingerprint()));
        }
        if self.conflicts.contains(&version.id) {
            self.update_conflict(version.id);
        }
        Some(version)
    }

    fn reference_pairs(&self, referrer: &VersionName, content: &Content) -> Vec<(VersionName, VersionName)> {
        let pairs = content.references().iter().map(|reference| {
            let subject = self.intern_subject(&qualify_subject(context_of(&referrer.0), &reference.subject));
            ((subject, reference.version), referrer.clone())
        });
        pairs.collect()
    }

    fn intern_subject(&self, subject: &str) -> Arc<str> {
        self.subjects
            .get_key_value(subject)
            .map_or_else(|| subject.into(), |(name, _)| Arc::clone(name))
    }

    /// Determines whether the ID has a second schema, and returns whether that conflict is new.
    fn update_conflict(&mut self, id: Id) -> bool {
        if self.with_id(id).all(|entry| self.matches_id(id, &entry.content)) {
            self.conflicts.remove(&id);
            return false;
        }
        // A rewrite of the first schema's record would otherwise put the second one first.
        self.protect(id);
        self.conflicts.insert(id)
    }

    fn conflict(&self, offset: i64, id: Id) -> RecordProblem {
        RecordProblem::IdConflict {
            offset,
            context: self.ids.context(id).to_owned(),
            id: id.number,
        }
    }

    /// Requires a marker that preserves the current meaning of the ID.
    fn protect(&mut self, id: Id) {
        self.ids.require_marker(id, self.fingerprint(id));
    }

    fn skip_unreadable(&mut self, offset: i64, key: &[u8], value: &[u8], reason: String) -> RecordProblem {
        // Compaction removes the readable record that has the same key.
        if let Ok((Key::Schema(subject, number), _)) = Key::decode(key)
            && let Some(id) = self.version(&subject, number).map(|entry| entry.id)
        {
            self.protect(id);
        }
        let loss = Loss::assess(key, value);
        self.unreadable.insert(key, offset, &loss);
        match loss {
            Loss::NoSchema => RecordProblem::Unreadable { offset, reason },
            Loss::SchemaWithUnknownId => RecordProblem::UnknownId { offset, reason },
            Loss::Schema { context, id } => {
                let salvaged = self.ids.intern(&context, id);
                self.protect(salvaged);
                RecordProblem::LostSchema { offset, id, reason }
            }
        }
    }
}
