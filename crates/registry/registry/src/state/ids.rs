//! The index of IDs: the versions that use each one, and the markers that protect them against reuse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_schema::Guid;

use crate::content::Fingerprint;
use crate::record::ReservedId;

#[derive(Clone, Debug, Default)]
pub(crate) struct Ids {
    context_indexes: BTreeMap<Arc<str>, u32>,
    context_names: Vec<Arc<str>>,
    /// The subject and number of each version, by its ID and the offset of its record.
    uses: BTreeMap<(Id, i64), (Arc<str>, i32)>,
    /// Every GUID that an ID has had. Entries outlive their versions, so readers verify them.
    guids: BTreeSet<(Guid, Id)>,
    /// The IDs that are deleted, contested or reserved, each with its only valid schema if that is known.
    markers: BTreeMap<Id, Option<Fingerprint>>,
    /// The markers that are not in the log yet.
    due: BTreeSet<Id>,
}

/// An ID in its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    context: u32,
    pub(crate) number: i32,
}

impl Ids {
    /// Returns `None` if the context never had an ID.
    pub(crate) fn find(&self, context: &str, number: i32) -> Option<Id> {
        let context = *self.context_indexes.get(context)?;
        Some(Id { context, number })
    }

    pub(super) fn intern(&mut self, context: &str, number: i32) -> Id {
        self.find(context, number).unwrap_or_else(|| {
            let name = Arc::<str>::from(context);
            let context = u32::try_from(self.context_names.len()).expect("2^32 contexts do not fit in memory");
            self.context_indexes.insert(Arc::clone(&name), context);
            self.context_names.push(name);
            Id { context, number }
        })
    }

    pub(crate) fn context(&self, id: Id) -> &str {
        &self.context_names[id.context as usize]
    }

    /// Returns the contexts that ever had an ID, in sorted order.
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &str> {
        self.context_indexes.keys().map(|name| &**name)
    }

    /// Returns the highest ID that the context ever had, or 0.
    pub(crate) fn highest(&self, context: &str) -> i32 {
        let Some(first) = self.find(context, 0) else {
            return 0;
        };
        let last = Id {
            number: i32::MAX,
            ..first
        };
        let used = self.uses.range((first, i64::MIN)..=(last, i64::MAX)).next_back();
        let marked = self.markers.range(first..=last).next_back();
        used.map_or(0, |((id, _), _)| id.number)
            .max(marked.map_or(0, |(id, _)| id.number))
    }

    /// Returns the subject and number of each version with this ID, in log order.
    pub(crate) fn uses(&self, id: Id) -> impl DoubleEndedIterator<Item = &(Arc<str>, i32)> {
        self.uses
            .range((id, i64::MIN)..=(id, i64::MAX))
            .map(|(_, version)| version)
    }

    pub(crate) fn is_used(&self, id: Id) -> bool {
        self.uses(id).next().is_some()
    }

    pub(crate) fn is_marked(&self, id: Id) -> bool {
        self.markers.contains_key(&id)
    }

    /// Returns the IDs that have or had this GUID, ascending within each context.
    pub(crate) fn with_guid(&self, guid: Guid) -> impl DoubleEndedIterator<Item = Id> {
        let first = Id {
            context: 0,
            number: i32::MIN,
        };
        let last = Id {
            context: u32::MAX,
            number: i32::MAX,
        };
        self.guids.range((guid, first)..=(guid, last)).map(|(_, id)| *id)
    }

    /// Returns the only schema that the ID may stand for, if a marker specifies it.
    pub(crate) fn pinned(&self, id: Id) -> Option<Fingerprint> {
        *self.markers.get(&id)?
    }

    pub(crate) fn marker(&self, id: Id) -> Option<ReservedId> {
        Some(ReservedId::new(self.context(id), id.number, *self.markers.get(&id)?))
    }

    pub(crate) fn marked(&self) -> impl Iterator<Item = Id> {
        self.markers.keys().copied()
    }

    /// Returns every ID that has a version or a marker, with repetitions.
    pub(super) fn all(&self) -> impl Iterator<Item = Id> {
        self.uses.keys().map(|(id, _)| *id).chain(self.marked())
    }

    pub(crate) fn due(&self) -> &BTreeSet<Id> {
        &self.due
    }

    pub(super) fn add_use(&mut self, id: Id, offset: i64, version: (Arc<str>, i32), guid: Guid) {
        self.uses.insert((id, offset), version);
        self.guids.insert((guid, id));
    }

    pub(super) fn remove_use(&mut self, id: Id, offset: i64) {
        self.uses.remove(&(id, offset));
    }

    /// Adds a marker that still has to be written, unless the ID has one that is at least as specific.
    pub(super) fn require_marker(&mut self, id: Id, fingerprint: Option<Fingerprint>) {
        if self.pinned(id).is_none() && self.markers.get(&id) != Some(&fingerprint) {
            self.load_marker(id, fingerprint);
            self.due.insert(id);
        }
    }

    pub(super) fn load_marker(&mut self, id: Id, fingerprint: Option<Fingerprint>) {
        self.markers.insert(id, fingerprint);
        self.guids.extend(fingerprint.map(|(guid, _)| (guid, id)));
        self.due.remove(&id);
    }

    pub(super) fn remove_marker(&mut self, id: Id) {
        self.markers.remove(&id);
        self.due.remove(&id);
    }
}
