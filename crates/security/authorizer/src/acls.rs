//! All ACLs of a cluster. Clones share structure, so modifying a clone copies only the changed parts.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use klamm_types::Uuid;

use crate::index::{Lookup, Patterns};
use crate::{Acl, AclFilter, Operation, PatternType, ResourceType, Subject, WILDCARD_PRINCIPAL};

#[derive(Clone, Debug, Default)]
pub struct Acls {
    by_id: OrdMap<Uuid, Arc<Acl>>,
    /// Maps each distinct ACL to the number of IDs under which it is stored. The number is usually one, but the metadata
    /// log may contain duplicate ACLs.
    in_order: OrdMap<Arc<Acl>, usize>,
    patterns: OrdMap<ResourceType, Patterns>,
    /// Each ID under the [`search_key`] of its resource name, of its principal, and of both.
    searchable: OrdSet<(u64, Uuid)>,
}

/// Compares only the ACLs, because the index is derived from them.
impl PartialEq for Acls {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
    }
}

impl Acls {
    /// Returns whether `self` and `other` are unmodified clones of each other, in constant time.
    pub fn is_same_version(&self, other: &Self) -> bool {
        self.by_id.ptr_eq(&other.by_id)
    }

    pub fn by_id(&self) -> &OrdMap<Uuid, Arc<Acl>> {
        &self.by_id
    }

    pub fn insert(&mut self, id: Uuid, acl: Acl) {
        self.remove(id);
        self.patterns.entry(acl.resource_type).or_default().add(&acl);
        self.searchable.extend(search_keys(&acl).map(|key| (key, id)));
        let acl = Arc::new(acl);
        *self.in_order.entry(acl.clone()).or_insert(0) += 1;
        self.by_id.insert(id, acl);
    }

    pub fn remove(&mut self, id: Uuid) -> Option<Arc<Acl>> {
        let acl = self.by_id.remove(&id)?;
        for key in search_keys(&acl) {
            self.searchable.remove(&(key, id));
        }
        match self.in_order.get_mut(&acl) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.in_order.remove(&acl);
                if let Some(patterns) = self.patterns.get_mut(&acl.resource_type) {
                    patterns.remove(&acl);
                }
            }
        }
        Some(acl)
    }

    pub fn get(&self, id: Uuid) -> Option<&Acl> {
        self.by_id.get(&id).map(AsRef::as_ref)
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.in_order.contains_key(acl)
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Iterates over the ACLs in ID order.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Acl)> {
        self.by_id.iter().map(|(id, acl)| (*id, acl.as_ref()))
    }

    /// Iterates over the distinct ACLs, grouped by resource pattern.
    pub fn in_order(&self) -> impl Iterator<Item = &Acl> {
        self.in_order.keys().map(AsRef::as_ref)
    }

    /// Returns the ACLs that match `filter`, in ID order. A filter with a principal or an exact name visits no other ACL.
    pub fn matching(&self, filter: &AclFilter) -> Vec<(Uuid, &Acl)> {
        let name = filter.resource_name.as_deref();
        let exact_name = name.filter(|_| filter.pattern_type != PatternType::MATCH);
        let is_match = |(_, acl): &(Uuid, &Acl)| filter.matches(acl);
        match (exact_name, filter.principal.as_deref()) {
            (None, None) => self.iter().filter(is_match).collect(),
            (name, principal) => self.search(name, principal).filter(is_match).collect(),
        }
    }

    /// Returns the ACLs with these fields in ID order, and possibly others whose key has the same hash.
    fn search(&self, name: Option<&str>, principal: Option<&str>) -> impl Iterator<Item = (Uuid, &Acl)> {
        let key = search_key(name, principal);
        let ids = self.searchable.range((key, Uuid::ZERO)..);
        ids.map_while(move |(other, id)| (*other == key).then(|| (*id, &*self.by_id[id])))
    }

    pub(crate) fn find(
        &self,
        subject: &Subject<'_>,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Lookup<'_> {
        let patterns = self.patterns.get(&kind);
        patterns.map_or(Lookup::NoAcls, |patterns| patterns.find(subject, operation, name))
    }

    pub(crate) fn allows_any(&self, subject: &Subject<'_>, operation: Operation, kind: ResourceType) -> bool {
        let patterns = self.patterns.get(&kind);
        let principals = [subject.principal, WILDCARD_PRINCIPAL].into_iter();
        let own = principals.flat_map(|principal| self.search(None, Some(principal)));
        let relevant =
            own.filter(|(_, acl)| acl.resource_type == kind && [operation, Operation::ALL].contains(&acl.operation));
        let names = relevant.map(|(_, acl)| acl.resource_name.as_str());
        patterns.is_some_and(|patterns| patterns.allows_any(subject, operation, names))
    }
}

fn search_keys(acl: &Acl) -> [u64; 3] {
    let (name, principal) = (Some(acl.resource_name.as_str()), Some(acl.principal.as_str()));
    [(name, None), (None, principal), (name, principal)].map(|(name, principal)| search_key(name, principal))
}

fn search_key(name: Option<&str>, principal: Option<&str>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((name, principal))
}
