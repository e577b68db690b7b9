//! The state of all mirrors, as the set of stored [`Entry`] names defines it.
//!
//! The state depends only on the set, not on the order of the writes. A writer adds its entries first, and deletes only
//! entries that can never apply again, so an interrupted, repeated or delayed write is harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_types::Uuid;

use crate::definition::{Definition, MirrorId};
use crate::entry::{Entry, Lease, Subject};
use crate::schema_ids::failover_name;
use crate::topic_entry::TopicEntry;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredState {
    /// The stored names of each subject, with `None` for an unreadable name. Clones share the unchanged subjects.
    names: BTreeMap<Subject, Arc<BTreeMap<String, Option<Entry>>>>,
    /// The mirrors that exist, with `None` for one that is unreadable. This map is derived from `names`.
    mirrors: BTreeMap<MirrorId, Option<Mirror>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    pub id: MirrorId,
    pub name: String,
    pub definition: Definition,
    pub revision: u32,
    /// Whether the cutover of the whole mirror has started. A closed mirror never adds a topic again.
    pub is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicLookup<'a> {
    NotMirrored,
    /// The topic belongs to a mirror. Its state may be stopped.
    Mirrored(&'a Mirror, &'a TopicEntry),
    /// The topic has state that this version cannot read, so it must accept neither copies nor writes.
    Unreadable,
}

/// The config names to add and then to delete, each in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateChange {
    pub added: Vec<String>,
    pub removed: Vec<String>,
}

impl StoredState {
    /// Parses the names of the cluster-wide dynamic configs, and ignores those without the prefix of mirroring.
    pub fn from_keys<'a>(keys: impl IntoIterator<Item = &'a str>) -> Self {
        let mut state = Self::default();
        keys.into_iter().for_each(|key| state.insert_key(key));
        state
    }

    pub fn insert_key(&mut self, key: &str) {
        if let Some((subject, _)) = Subject::of(key) {
            Arc::make_mut(self.names.entry(subject).or_default()).insert(key.to_owned(), Entry::parse(key));
            self.resolve_mirror(subject);
        }
    }

    pub fn remove_key(&mut self, key: &str) {
        if let Some((subject, _)) = Subject::of(key)
            && let Some(names) = self.names.get_mut(&subject)
        {
            Arc::make_mut(names).remove(key);
            if names.is_empty() {
                self.names.remove(&subject);
            }
            self.resolve_mirror(subject);
        }
    }

    /// Returns whether no name is stored, readable or not.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.names.values().flat_map(|names| names.keys()).map(String::as_str)
    }

    /// Returns the names that this version cannot read, and those of mirrors without a readable definition.
    pub fn unreadable_keys(&self) -> impl Iterator<Item = &str> {
        let names = self.names.values().flat_map(|names| names.iter());
        let unreadable = names.filter(|(_, entry)| match entry {
            Some(Entry::Mirror { mirror, .. }) => self.mirror(*mirror).is_none(),
            _ => entry.is_none(),
        });
        unreadable.map(|(key, _)| key.as_str())
    }

    /// Returns the readable mirrors, without redundant duplicates.
    pub fn mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.mirrors
            .values()
            .flatten()
            .filter(|mirror| !self.is_redundant(mirror))
    }

    pub fn mirror(&self, id: MirrorId) -> Option<&Mirror> {
        self.mirrors.get(&id)?.as_ref()
    }

    pub fn mirror_named(&self, name: &str) -> Option<&Mirror> {
        self.mirrors().find(|mirror| mirror.name == name)
    }

    /// Returns the other mirrors with the same name. The delayed write of an interrupted creation can add one.
    pub fn duplicates_of(&self, mirror: &Mirror) -> impl Iterator<Item = &Mirror> {
        let all = self.mirrors.values().flatten();
        all.filter(|other| other.name == mirror.name && other.id != mirror.id)
    }

    /// Returns whether a mirror has no topics, and a duplicate of it has topics or a higher ID.
    fn is_redundant(&self, mirror: &Mirror) -> bool {
        let has_topics = |mirror: &Mirror| self.topics_of(mirror.id).next().is_some();
        self.duplicates_of(mirror)
            .any(|other| other.id > mirror.id || has_topics(other))
            && !has_topics(mirror)
    }

    /// Looks up a topic by its local ID.
    pub fn topic(&self, topic_id: Uuid) -> TopicLookup<'_> {
        if self.has_unreadable_name(Subject::Topic(topic_id)) {
            return TopicLookup::Unreadable;
        }
        let entries = self.topic_entries(topic_id).map(|(_, entry)| entry);
        let entries = entries.filter(|entry| self.mirrors.contains_key(&entry.mirror));
        let Some(entry) = entries.max_by_key(|entry| entry.precedence()) else {
            return TopicLookup::NotMirrored;
        };
        match self.mirror(entry.mirror) {
            Some(mirror) => TopicLookup::Mirrored(mirror, entry),
            // A definition cannot revoke a completed cutover.
            None if entry.state.is_stopped() => TopicLookup::NotMirrored,
            None => TopicLookup::Unreadable,
        }
    }

    /// Returns the local IDs of the topics that have any stored name. Such a topic may have been deleted.
    pub fn topic_ids(&self) -> impl Iterator<Item = Uuid> {
        self.names.keys().filter_map(|subject| match subject {
            Subject::Topic(id) => Some(*id),
            _ => None,
        })
    }

    /// Returns the entry that applies to each topic of a mirror, ordered by topic ID.
    pub fn topics_of(&self, mirror: MirrorId) -> impl Iterator<Item = &TopicEntry> {
        let entries = self.topic_ids().filter_map(|id| self.topic(id).entry());
        entries.filter(move |entry| entry.mirror == mirror)
    }

    /// Returns the last entries of the topics that a mirror has cut over, and that another mirror has since reversed.
    pub fn former_topics_of(&self, mirror: MirrorId) -> impl Iterator<Item = &TopicEntry> {
        self.topic_ids().filter_map(move |id| {
            let mut entries = self.topic_entries(id).map(|(_, entry)| entry);
            let own = entries.find(|entry| entry.mirror == mirror && entry.state.is_stopped())?;
            (self.topic(id).entry()?.mirror != mirror).then_some(own)
        })
    }

    /// Returns the generation with which a reversal mirrors an existing topic.
    pub fn next_generation(&self, topic_id: Uuid) -> u32 {
        let generations = self.topic_entries(topic_id).map(|(_, entry)| entry.generation);
        generations.max().unwrap_or(0).saturating_add(1)
    }

    /// Returns the highest lease, even if its broker has stopped.
    pub fn lease(&self) -> Option<Lease> {
        let leases = self.entries(Subject::Lease).filter_map(|(_, entry)| match entry {
            Entry::Lease(lease) => Some(*lease),
            _ => None,
        });
        leases.max()
    }

    /// Plans to add `entries` and to delete all obsolete names.
    pub fn plan_write(&self, entries: &[Entry]) -> StateChange {
        let stored: BTreeSet<&str> = self.keys().collect();
        let mut next = self.clone();
        let mut added: Vec<String> = entries.iter().map(Entry::key).collect();
        added.iter().for_each(|key| next.insert_key(key));
        let obsolete = next.obsolete_keys();
        let mut seen = BTreeSet::new();
        added.retain(|key| !stored.contains(key.as_str()) && !obsolete.contains(key) && seen.insert(key.clone()));
        let removed = obsolete
            .into_iter()
            .filter(|key| stored.contains(key.as_str()))
            .collect();
        StateChange { added, removed }
    }

    /// Plans to delete a mirror. Its own names go first, which disables all of its topics' entries atomically.
    pub fn plan_mirror_deletion(&self, mirror: MirrorId) -> StateChange {
        let duplicates = self
            .mirror(mirror)
            .into_iter()
            .flat_map(|deleted| self.duplicates_of(deleted));
        let redundant = duplicates.filter(|other| self.is_redundant(other));
        let deleted: BTreeSet<MirrorId> = redundant.map(|other| other.id).chain([mirror]).collect();
        let is_last = self.mirrors.keys().all(|id| deleted.contains(id));
        let removed = self.keys().filter(|key| match Subject::of(key) {
            Some((Subject::Lease, _)) => is_last,
            Some((_, Some(owner))) => deleted.contains(&owner) || !self.mirrors.contains_key(&owner),
            _ => false,
        });
        StateChange {
            added: Vec::from_iter(failover_name(self, mirror)),
            ..StateChange::removal(removed)
        }
    }

    /// Plans to delete the entries of local topics that no longer exist. An existing topic must keep its entry for as long
    /// as its mirror exists, because that entry overrides delayed writes.
    pub fn plan_topic_removal(&self, deleted_topics: &[Uuid]) -> StateChange {
        let names = deleted_topics
            .iter()
            .filter_map(|id| self.names.get(&Subject::Topic(*id)));
        StateChange::removal(names.flat_map(|names| names.keys()).map(String::as_str))
    }

    /// Returns the readable names that are superseded or belong to a deleted mirror.
    fn obsolete_keys(&self) -> BTreeSet<String> {
        let is_deleted = |mirror: &MirrorId| !self.mirrors.contains_key(mirror);
        let is_obsolete = |key: &str, entry: &Entry| match entry {
            Entry::Mirror { .. } => false,
            Entry::Definition { mirror, revision, .. } => {
                is_deleted(mirror) || self.mirror(*mirror).is_some_and(|current| current.revision > *revision)
            }
            Entry::Closed(mirror) => is_deleted(mirror),
            // Another mirror's entry supersedes nothing, because that mirror may be deleted first.
            Entry::Topic(entry) => {
                is_deleted(&entry.mirror)
                    || self.topic_entries(entry.topic_id).any(|(other_key, other)| {
                        other.mirror == entry.mirror && (other.precedence(), other_key) > (entry.precedence(), key)
                    })
            }
            Entry::Lease(lease) => self.mirrors.is_empty() || Some(*lease) < self.lease(),
        };
        let entries = self.names.keys().flat_map(|subject| self.entries(*subject));
        entries
            .filter(|(key, entry)| is_obsolete(key, entry))
            .map(|(key, _)| key.to_owned())
            .collect()
    }

    fn resolve_mirror(&mut self, subject: Subject) {
        let Subject::Mirror(id) = subject else { return };
        let mut name = None;
        let mut definitions = BTreeMap::new();
        let mut is_closed = false;
        for (_, entry) in self.entries(subject) {
            match entry {
                Entry::Mirror { name: stored, .. } => name = Some(stored.clone()),
                Entry::Definition {
                    revision, definition, ..
                } => {
                    definitions.insert(*revision, Definition::clone(definition));
                }
                Entry::Closed(_) => is_closed = true,
                _ => {}
            }
        }
        if self.has_unreadable_name(subject) {
            self.mirrors.insert(id, None);
        } else if let Some(name) = name {
            let newest = definitions.pop_last();
            let mirror = newest.map(|(revision, definition)| Mirror {
                id,
                name,
                definition,
                revision,
                is_closed,
            });
            self.mirrors.insert(id, mirror);
        } else {
            self.mirrors.remove(&id);
        }
    }

    fn has_unreadable_name(&self, subject: Subject) -> bool {
        self.names
            .get(&subject)
            .is_some_and(|names| names.values().any(Option::is_none))
    }

    fn entries(&self, subject: Subject) -> impl Iterator<Item = (&str, &Entry)> {
        let names = self.names.get(&subject).into_iter().flat_map(|names| names.iter());
        names.filter_map(|(key, entry)| Some((key.as_str(), entry.as_ref()?)))
    }

    fn topic_entries(&self, topic_id: Uuid) -> impl Iterator<Item = (&str, &TopicEntry)> {
        self.entries(Subject::Topic(topic_id))
            .filter_map(|(key, entry)| match entry {
                Entry::Topic(entry) => Some((key, entry)),
                _ => None,
            })
    }
}

impl Mirror {
    pub fn new(id: MirrorId, name: &str, definition: Definition) -> Self {
        Self {
            id,
            name: name.to_owned(),
            definition,
            revision: 0,
            is_closed: false,
        }
    }

    /// Returns the entries that create the mirror. They must be written in one request.
    pub fn creation_entries(&self) -> [Entry; 2] {
        let mirror = self.id;
        let name = self.name.clone();
        let revision = self.revision;
        let definition = Box::new(self.definition.clone());
        [
            Entry::Mirror { mirror, name },
            Entry::Definition {
                mirror,
                revision,
                definition,
            },
        ]
    }

    /// Returns the entry that replaces the definition.
    pub fn with_definition(&self, definition: Definition) -> Entry {
        Entry::Definition {
            mirror: self.id,
            revision: self.revision.saturating_add(1),
            definition: Box::new(definition),
        }
    }
}

impl<'a> TopicLookup<'a> {
    pub fn entry(self) -> Option<&'a TopicEntry> {
        match self {
            Self::Mirrored(_, entry) => Some(entry),
            Self::NotMirrored | Self::Unreadable => None,
        }
    }

    pub fn rejects_writes(self) -> bool {
        match self {
            Self::NotMirrored => false,
            Self::Mirrored(_, entry) => !entry.state.is_stopped(),
            Self::Unreadable => true,
        }
    }
}

impl StateChange {
    pub fn removal<'a>(keys: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            added: Vec::new(),
            removed: keys.into_iter().map(str::to_owned).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}
