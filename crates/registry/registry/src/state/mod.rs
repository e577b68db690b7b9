//! The registry's state and the queries on it. Schemas are stored as text, and parsed only by the requests that need it.

mod id_floor;
mod ids;
mod key_encodings;
mod replay;
mod restoration;
mod unreadable;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref};
use std::sync::Arc;

use klamm_schema::{Guid, SchemaId};
use serde_json::Value;

pub(crate) use self::id_floor::IdFloor;
pub(crate) use self::ids::Id;
use self::ids::Ids;
use self::key_encodings::KeyEncodings;
use self::restoration::History;
pub use self::restoration::Restoration;
use self::unreadable::UnreadableRecords;
use crate::content::{Content, Fingerprint};
use crate::error::ApiError;
use crate::record::{Key, SchemaValue};
use crate::settings::{Config, Mode, VALIDATE_NEW_SCHEMAS};
use crate::source::SchemaSource;
use crate::subject::{
    ALL_CONTEXTS, DEFAULT_CONTEXT, GLOBAL_SCOPE, context_of, is_context_scope, qualify_subject, split_subject,
};

/// The result of replaying the registry's topic.
#[derive(Clone, Debug, Default)]
pub struct RegistryState {
    /// The versions of each subject in ascending order. No list is empty.
    subjects: BTreeMap<Arc<str>, Vec<Version>>,
    /// Pairs of a referenced version and the version that references it.
    references: BTreeSet<(VersionName, VersionName)>,
    pub(crate) ids: Ids,
    pub(crate) id_floor: Option<IdFloor>,
    /// The IDs that have a version with a second schema.
    conflicts: BTreeSet<Id>,
    pub(crate) configs: BTreeMap<String, Config>,
    pub(crate) modes: BTreeMap<String, Mode>,
    /// The contexts that have a CONTEXT record.
    pub(crate) declared_contexts: BTreeSet<String>,
    /// The values of Confluent's ASSOC records, by resource name and key bytes.
    pub(crate) associations: BTreeMap<(String, Vec<u8>), Value>,
    pub(crate) key_encodings: KeyEncodings,
    pub(crate) unreadable: UnreadableRecords,
    /// The offset after the last record that was not a plain NOOP.
    pub(crate) revision: i64,
    history: History,
    version_count: usize,
    id_count: usize,
    text_bytes: usize,
}

/// The values of the registry's metrics. They include soft-deleted versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub subjects: usize,
    pub versions: usize,
    pub ids: usize,
    /// The size of all versions' texts. A shared text counts once for each version.
    pub text_bytes: usize,
    pub unreadable_records: usize,
    pub id_conflicts: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) id: Id,
    pub(crate) content: Arc<Content>,
    pub(crate) status: Status,
    pub(crate) timestamp_ms: i64,
    offset: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Live,
    /// The version's own record has `deleted:true`.
    Deleted,
    /// Only a DELETE_SUBJECT record deletes the version, so the next such record must cover it too.
    DeletedWithSubject,
}

/// A version together with its subject.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) subject: &'a str,
    pub(crate) version: &'a Version,
}

type VersionName = (Arc<str>, i32);

impl RegistryState {
    pub fn statistics(&self) -> Statistics {
        Statistics {
            subjects: self.subjects.len(),
            versions: self.version_count,
            ids: self.id_count,
            text_bytes: self.text_bytes,
            unreadable_records: self.unreadable.count(),
            id_conflicts: self.conflicts.len(),
        }
    }

    /// Returns `false` while an unreadable record may contain a schema. A failed lookup is then inconclusive.
    pub fn is_complete(&self) -> bool {
        !self.unreadable.hide_schemas()
    }

    /// Returns the scope of a CONFIG record and its settings that Klamm does not enforce, or `None` if it has none.
    pub fn find_unenforced_settings(&self, key: &[u8]) -> Option<(String, Vec<&str>)> {
        // Most records are schemas, whose keys are not worth decoding twice.
        if !key.windows(6).any(|word| word == b"CONFIG") {
            return None;
        }
        let (Key::Config(scope), _) = Key::decode(key).ok()? else {
            return None;
        };
        let names = self.configs.get(&scope)?.other.keys().map(String::as_str);
        let names: Vec<_> = names.filter(|name| *name != VALIDATE_NEW_SCHEMAS).collect();
        (!names.is_empty()).then_some((scope, names))
    }

    /// Returns the target of the subject's alias, or else the subject. The target's own alias does not apply.
    pub fn resolve_alias<'a>(&'a self, subject: &'a str) -> Cow<'a, str> {
        match self.configs.get(subject).and_then(|config| config.alias.as_deref()) {
            Some(alias) if !alias.is_empty() && !is_context_scope(subject) => {
                qualify_subject(context_of(subject), alias)
            }
            _ => Cow::Borrowed(subject),
        }
    }

    /// Returns whether a live or soft-deleted version of the subject, or of its alias, has this ID or GUID.
    pub fn subject_has(&self, subject: &str, id: SchemaId) -> bool {
        self.find_in_subject(&self.resolve_alias(subject), id).is_some()
    }

    /// Returns a schema with its references. The subject only selects the context, and need not contain the schema.
    pub fn source(&self, subject: &str, id: SchemaId) -> Result<Option<SchemaSource>, ApiError> {
        let subject = self.resolve_alias(subject);
        let entry = match id {
            SchemaId::Number(number) => self
                .ids
                .find(context_of(&subject), number)
                .and_then(|id| self.owner(id)),
            SchemaId::Guid(guid) => self
                .find_in_subject(&subject, id)
                .or_else(|| self.with_guid(guid).next()),
        };
        entry.map(|entry| SchemaSource::of(self, entry)).transpose()
    }

    pub(crate) fn find_in_subject(&self, subject: &str, id: SchemaId) -> Option<Entry<'_>> {
        let has_id = |entry: &Entry<'_>| match id {
            SchemaId::Number(number) => entry.id.number == number,
            SchemaId::Guid(guid) => entry.content.guid() == guid,
        };
        self.versions(subject)
            .rfind(|entry| has_id(entry) && self.owns_id(entry))
    }

    /// Returns the live and soft-deleted versions of a subject in ascending order.
    pub(crate) fn versions<'a>(&'a self, subject: &str) -> impl DoubleEndedIterator<Item = Entry<'a>> + use<'a> {
        let found = self.subjects.get_key_value(subject).into_iter();
        found.flat_map(|(subject, versions)| versions.iter().map(move |version| Entry { subject, version }))
    }

    pub(crate) fn version(&self, subject: &str, number: i32) -> Option<Entry<'_>> {
        let (subject, versions) = self.subjects.get_key_value(subject)?;
        let index = versions.binary_search_by_key(&number, |version| version.number).ok()?;
        versions.get(index).map(|version| Entry { subject, version })
    }

    pub(crate) fn latest(&self, subject: &str) -> Option<Entry<'_>> {
        self.versions(subject).rfind(|entry| entry.is_live())
    }

    /// Returns the subjects in sorted order, starting at `first`.
    pub(crate) fn subjects_from<'a>(&'a self, first: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let range = self
            .subjects
            .range::<str, _>((Bound::Included(first), Bound::Unbounded));
        range.map(|(subject, _)| &**subject)
    }

    /// Returns the subjects that start with a qualified prefix, in its context or in all contexts.
    pub(crate) fn subjects_with_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a str> {
        let name_prefix = prefix.strip_prefix(ALL_CONTEXTS);
        let start = if name_prefix.is_some() { "" } else { prefix };
        let subjects = self
            .subjects_from(start)
            .take_while(move |subject| subject.starts_with(start));
        subjects.filter(move |subject| match name_prefix {
            Some(name_prefix) => split_subject(subject).1.starts_with(name_prefix),
            None => context_of(subject) == context_of(prefix),
        })
    }

    /// Returns the versions of a subject or of a whole context.
    pub(crate) fn versions_in_scope<'a>(&'a self, scope: &str) -> impl Iterator<Item = Entry<'a>> {
        let subjects = self.subjects_with_prefix(scope);
        let subjects = subjects.take_while(move |subject| is_context_scope(scope) || *subject == scope);
        subjects.flat_map(|subject| self.versions(subject))
    }

    pub(crate) fn has_context(&self, context: &str) -> bool {
        context == DEFAULT_CONTEXT
            || self.declared_contexts.contains(context)
            || self
                .subjects_with_prefix(&qualify_subject(context, ""))
                .next()
                .is_some()
    }

    /// Returns the versions whose records have this ID, in log order.
    pub(crate) fn with_id(&self, id: Id) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        self.ids
            .uses(id)
            .filter_map(|(subject, number)| self.version(subject, *number))
    }

    pub(crate) fn with_guid(&self, guid: Guid) -> impl Iterator<Item = Entry<'_>> {
        let entries = self.ids.with_guid(guid).flat_map(|id| self.with_id(id));
        entries.filter(move |entry| entry.content.guid() == guid)
    }

    /// Returns the version that defines the ID: the first one that its marker allows.
    pub(crate) fn owner(&self, id: Id) -> Option<Entry<'_>> {
        let pinned = self.ids.pinned(id);
        self.with_id(id)
            .find(|entry| pinned.is_none_or(|pinned| pinned == entry.content.fingerprint()))
    }

    /// Identifies the schema that the ID stands for, even after its permanent deletion.
    pub(crate) fn fingerprint(&self, id: Id) -> Option<Fingerprint> {
        self.ids
            .pinned(id)
            .or_else(|| Some(self.owner(id)?.content.fingerprint()))
    }

    /// Returns `false` if the version's ID stands for another schema, so that no client may receive the two together.
    pub(crate) fn owns_id(&self, version: &Version) -> bool {
        !self.conflicts.contains(&version.id) || self.matches_id(version.id, &version.content)
    }

    /// Returns whether the ID stands for `content`.
    pub(crate) fn matches_id(&self, id: Id, content: &Content) -> bool {
        match self.owner(id) {
            Some(owner) => owner.content.is_equivalent(content),
            None => self.ids.pinned(id) == Some(content.fingerprint()),
        }
    }

    /// Returns the live and soft-deleted versions that reference `target`.
    pub(crate) fn referrers(&self, target: Entry<'_>) -> impl Iterator<Item = Entry<'_>> {
        self.referrers_of(target.subject, target.number)
    }

    /// Returns the versions that have a reference with this subject and version number.
    pub(crate) fn referrers_of<'a>(&'a self, subject: &str, number: i32) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let target = (Arc::from(subject), number);
        let pairs = self.references.range((target.clone(), (Arc::default(), i32::MIN))..);
        let pairs = pairs.take_while(move |(referenced, _)| *referenced == target);
        pairs.filter_map(|(_, (subject, number))| self.version(subject, *number))
    }

    pub(crate) fn effective_config(&self, scope: &str) -> Config {
        let configs = lineage(scope).filter_map(|scope| self.configs.get(&*scope));
        configs.fold(Config::default(), Config::or)
    }

    /// Returns whether the subject or its context has a mode of its own.
    pub(crate) fn has_mode_in_context(&self, subject: &str) -> bool {
        lineage(subject).any(|scope| scope != GLOBAL_SCOPE && self.modes.contains_key(&*scope))
    }

    /// Returns whether the subject or its context has a config of its own.
    pub(crate) fn has_config_in_context(&self, subject: &str) -> bool {
        lineage(subject).any(|scope| scope != GLOBAL_SCOPE && self.configs.contains_key(&*scope))
    }

    pub(crate) fn effective_mode(&self, scope: &str) -> Mode {
        lineage(scope)
            .find_map(|scope| self.modes.get(&*scope).copied())
            .unwrap_or_default()
    }
}

impl Version {
    pub(crate) fn is_live(&self) -> bool {
        self.status == Status::Live
    }
}

impl Entry<'_> {
    pub(crate) fn to_value(self) -> SchemaValue {
        SchemaValue {
            deleted: !self.is_live(),
            ..SchemaValue::new(self.subject, self.number, self.id.number, &self.content)
        }
    }
}

impl Deref for Entry<'_> {
    type Target = Version;

    fn deref(&self) -> &Version {
        self.version
    }
}

/// Returns a scope and those from which it inherits settings.
fn lineage(scope: &str) -> impl Iterator<Item = Cow<'_, str>> {
    [
        scope.into(),
        qualify_subject(context_of(scope), ""),
        GLOBAL_SCOPE.into(),
    ]
    .into_iter()
}
