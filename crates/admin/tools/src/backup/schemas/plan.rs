//! Compares the schemas of a file with those of the target registry, and finds all conflicts before the first change.
//!
//! A subject of the file that is in IMPORT mode in the target is taken to be left over from an interrupted import.

use std::collections::{BTreeMap, BTreeSet};

use klamm_registry::{Config, Mode, ReservedId, SchemaValue};

use super::reader::{GLOBAL_SCOPE, context_scope};
use super::snapshot::{Snapshot, describe, id_of, is_same_schema, reservation_of};

#[derive(Default)]
pub(super) struct Plan<'a> {
    /// The file's reserved IDs that the target lacks.
    pub(super) reserved_ids: Vec<ReservedId>,
    /// The subjects that need IMPORT mode, each with the mode of its own to return to.
    pub(super) subjects: BTreeMap<&'a str, Option<Mode>>,
    /// The changes to versions, each after those to the versions that it references.
    pub(super) versions: Vec<(VersionChange, &'a SchemaValue)>,
    /// The versions that cannot be registered, each with the reason. Their IDs are reserved.
    pub(super) rejected: Vec<(&'a SchemaValue, String)>,
    pub(super) configs: Vec<(&'a str, Config)>,
    pub(super) modes: Vec<(&'a str, Mode)>,
    /// The entries that have another value in the target.
    pub(super) skipped: Vec<String>,
    pub(super) unchanged: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionChange {
    Register,
    SoftDelete,
}

impl<'a> Plan<'a> {
    pub(super) fn new(file: &'a Snapshot, target: &Snapshot, overwrites: bool) -> Result<Self, String> {
        let mut plan = Self {
            reserved_ids: compare_ids(file, target)?,
            ..Self::default()
        };
        plan.compare_versions(file, target, overwrites)?;
        plan.compare_settings(file, target, overwrites);
        let subjects = plan.versions.iter().map(|(_, value)| value.subject.as_str());
        let is_alias = |subject: &&str| {
            target
                .configs
                .get(*subject)
                .and_then(|config| config.alias.as_ref())
                .is_some_and(|alias| !alias.is_empty())
        };
        if let Some(subject) = subjects.clone().find(is_alias) {
            return Err(format!(
                "subject {subject} is an alias in the registry; remove the alias first"
            ));
        }
        if let Some(scope) = subjects
            .chain(plan.configs.iter().map(|(scope, _)| *scope))
            .find(|scope| is_read_only(target, scope))
        {
            return Err(format!(
                "{} is read-only in the registry; change its mode first",
                describe_scope(scope)
            ));
        }
        Ok(plan)
    }

    fn compare_versions(&mut self, file: &'a Snapshot, target: &Snapshot, overwrites: bool) -> Result<(), String> {
        let existing: BTreeMap<_, _> = target
            .versions
            .iter()
            .map(|value| ((&value.subject, value.version), value))
            .collect();
        let order = file.in_import_order(target);
        self.rejected = order.rejected;
        self.rejected
            .retain(|(value, _)| existing.get(&(&value.subject, value.version)) != Some(value));
        for value in order.accepted {
            let mode = target.modes.get(&value.subject).copied();
            let is_importing = mode == Some(Mode::Import);
            let planned = self.versions.len();
            match existing.get(&(&value.subject, value.version)) {
                Some(current) if current.id != value.id => {
                    return Err(format!(
                        "{} has ID {} in the file, but ID {} in the registry",
                        describe(value),
                        value.id,
                        current.id
                    ));
                }
                Some(current) if current.deleted == value.deleted => self.unchanged += 1,
                Some(_) if value.deleted && (overwrites || is_importing) => {
                    self.versions.push((VersionChange::SoftDelete, value))
                }
                Some(_) if !overwrites => {
                    self.skipped
                        .push(format!("deleted={} of {}", value.deleted, describe(value)))
                }
                _ => {
                    self.versions.push((VersionChange::Register, value));
                    self.versions
                        .extend(value.deleted.then_some((VersionChange::SoftDelete, value)));
                }
            }
            if self.versions.len() > planned || (is_importing && file.modes.get(&value.subject) != Some(&Mode::Import))
            {
                self.subjects.insert(&value.subject, mode.filter(|_| !is_importing));
            }
        }
        Ok(())
    }

    fn compare_settings(&mut self, file: &'a Snapshot, target: &Snapshot, overwrites: bool) {
        for (scope, wanted) in &file.configs {
            let current = target.configs.get(scope).cloned().unwrap_or_default();
            let replaced = wanted.clone().or(&current);
            let merged = if overwrites {
                replaced.clone()
            } else {
                current.clone().or(wanted)
            };
            if merged != replaced {
                self.skipped.push(format!("the config of {}", describe_scope(scope)));
            }
            self.unchanged += usize::from(replaced == current);
            if merged != current {
                self.configs.push((scope, merged));
            }
        }
        for (scope, &wanted) in &file.modes {
            match self
                .subjects
                .get(scope.as_str())
                .copied()
                .unwrap_or_else(|| target.modes.get(scope).copied())
            {
                Some(current) if current == wanted => self.unchanged += 1,
                Some(_) if !overwrites => self.skipped.push(format!("the mode of {}", describe_scope(scope))),
                _ => self.modes.push((scope, wanted)),
            }
        }
    }
}

/// Checks that no ID has different schemas on the two sides. Returns the file's reserved IDs that the target lacks.
fn compare_ids(file: &Snapshot, target: &Snapshot) -> Result<Vec<ReservedId>, String> {
    let used = target.by_id();
    let reserved: BTreeMap<_, _> = target
        .reserved_ids
        .iter()
        .map(|entry| ((entry.context.as_str(), entry.id), entry))
        .collect();
    let mut conflicts = BTreeSet::new();
    let mut compared = BTreeSet::new();
    // The first version to be imported decides, because the others may differ from it in layout.
    for value in file
        .in_import_order(target)
        .accepted
        .into_iter()
        .filter(|value| compared.insert(id_of(value)))
    {
        let id = id_of(value);
        if used.get(&id).is_some_and(|other| !is_same_schema(value, other))
            || reserved.get(&id).is_some_and(|other| **other != reservation_of(value))
        {
            conflicts.insert(id);
        }
    }
    let mut missing = Vec::new();
    for entry in &file.reserved_ids {
        let id = (entry.context.as_str(), entry.id);
        match used.get(&id) {
            Some(value) if entry.guid.is_some() && reservation_of(value) != *entry => conflicts.extend([id]),
            None if !reserved.contains_key(&id) && !compared.contains(&id) => missing.push(entry.clone()),
            _ => {}
        }
    }
    match conflicts.first() {
        Some((context, id)) => Err(format!(
            "ID {id} of context '{context}' has or had another schema in the registry (conflicting IDs: {}); import into an \
             empty registry, or move the file's subjects to an unused context",
            conflicts.len()
        )),
        None => Ok(missing),
    }
}

fn is_read_only(target: &Snapshot, scope: &str) -> bool {
    let context = context_scope(scope);
    let mode = [scope, &context, GLOBAL_SCOPE]
        .into_iter()
        .find_map(|scope| target.modes.get(scope));
    mode.is_some_and(|mode| mode.is_read_only())
}

/// Names a scope in messages.
pub(super) fn describe_scope(scope: &str) -> String {
    match klamm_registry::split_subject(scope) {
        (context, "") => format!("context '{context}'"),
        _ => format!("subject {scope}"),
    }
}
