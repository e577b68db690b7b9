//! The contents of a schema registry, and their form in the backup file. Entries have the field names of the REST API.

use std::collections::{BTreeMap, BTreeSet};

use klamm_registry::{Config, Mode, ReservedId, SchemaValue, qualify_subject, split_subject};
use klamm_schema::SchemaType;
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use crate::backup::file::{reject_duplicates, unique_keys};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::backup) struct Snapshot {
    #[serde(deserialize_with = "without_unknown_fields")]
    pub(in crate::backup) versions: Vec<SchemaValue>,
    /// The configs by scope: a subject, a context such as `:.eu:`, or the empty string for the default context.
    #[serde(deserialize_with = "unique_keys")]
    pub(super) configs: BTreeMap<String, Config>,
    #[serde(deserialize_with = "unique_keys")]
    pub(super) modes: BTreeMap<String, Mode>,
    /// The IDs without a version, which old records may still contain.
    #[serde(deserialize_with = "without_unknown_fields")]
    pub(super) reserved_ids: Vec<ReservedId>,
}

#[derive(Default)]
pub(super) struct ImportOrder<'a> {
    /// The versions to register, each after those that it references.
    pub(super) accepted: Vec<&'a SchemaValue>,
    /// The versions that cannot be registered, each with the reason. Other registries can have stored them.
    pub(super) rejected: Vec<(&'a SchemaValue, String)>,
}

/// A context and an ID.
pub(super) type ContextId<'a> = (&'a str, i32);

impl Snapshot {
    pub(in crate::backup) fn is_empty(&self) -> bool {
        self.count_entries() == 0
    }

    /// Returns the number of journal entries of an import.
    pub(in crate::backup) fn count_entries(&self) -> usize {
        self.versions.len() + self.configs.len() + self.modes.len() + self.reserved_ids.len().min(1)
    }

    pub(in crate::backup) fn validate(&self) -> Result<(), String> {
        reject_duplicates("the schema", self.versions.iter().map(describe))?;
        if let Some(scope) = self.scopes().find(|scope| qualify_subject(".", scope) != *scope) {
            return Err(format!(
                "the subject '{scope}' must be written as '{}'",
                qualify_subject(".", scope)
            ));
        }
        let by_id = self.by_id();
        for value in &self.versions {
            if let Some(other) = by_id.get(&id_of(value)).filter(|other| !is_same_schema(value, other)) {
                return Err(format!(
                    "{} and {} are different schemas with ID {}",
                    describe(value),
                    describe(other),
                    value.id
                ));
            }
        }
        Ok(())
    }

    /// Prints the value of the file's `schemas` field, with one entry per line.
    pub(in crate::backup) fn to_json(&self) -> serde_json::Result<String> {
        let fields = [
            format!(
                "\"versions\": [{}]",
                join_lines(self.versions.iter().map(serde_json::to_string))?
            ),
            format!("\"configs\": {{{}}}", join_lines(self.configs.iter().map(print_field))?),
            format!("\"modes\": {{{}}}", join_lines(self.modes.iter().map(print_field))?),
            format!(
                "\"reserved_ids\": [{}]",
                join_lines(self.reserved_ids.iter().map(serde_json::to_string))?
            ),
        ];
        Ok(format!("{{\n    {}\n  }}", fields.join(",\n    ")))
    }

    /// Returns every subject and context that has an entry, with repetitions.
    pub(super) fn scopes(&self) -> impl Iterator<Item = &str> {
        let subjects = self.versions.iter().map(|value| &value.subject);
        subjects
            .chain(self.configs.keys())
            .chain(self.modes.keys())
            .map(String::as_str)
    }

    pub(super) fn by_id(&self) -> BTreeMap<ContextId<'_>, &SchemaValue> {
        self.versions.iter().map(|value| (id_of(value), value)).collect()
    }

    /// Orders the versions for an import into `target`, and separates those that no registry would accept.
    pub(super) fn in_import_order(&self, target: &Self) -> ImportOrder<'_> {
        // Old registries stored -1, for the latest version, in references.
        let names = |value: &SchemaValue| [value.version, -1].map(|version| (value.subject.clone(), version));
        let mut pending: BTreeSet<_> = self.versions.iter().flat_map(names).collect();
        let existing: BTreeSet<_> = target.versions.iter().flat_map(names).collect();
        let mut waiting: BTreeMap<_, Vec<&SchemaValue>> = BTreeMap::new();
        let mut imported = BTreeSet::new();
        let mut order = ImportOrder::default();
        let mut stack: Vec<_> = self.versions.iter().rev().collect();
        while let Some(value) = stack.pop() {
            // A Protobuf file with only comments is stored as an empty text.
            let lacks_schema = value.schema.trim().is_empty() && value.schema_type != SchemaType::Protobuf;
            if lacks_schema || value.version < 1 || value.id < 0 || split_subject(&value.subject).1.is_empty() {
                order.rejected.push((
                    value,
                    "it needs a subject name, a schema, and a positive version and ID".to_owned(),
                ));
                continue;
            }
            let (context, _) = id_of(value);
            let mut needed = value.references.iter().map(|reference| {
                (
                    qualify_subject(context, &reference.subject).into_owned(),
                    reference.version,
                )
            });
            if let Some(missing) =
                needed.find(|name| pending.contains(name) || !(imported.contains(name) || existing.contains(name)))
            {
                waiting.entry(missing).or_default().push(value);
                continue;
            }
            order.accepted.push(value);
            for name in names(value) {
                stack.extend(waiting.remove(&name).into_iter().flatten().rev());
                imported.extend(pending.take(&name));
            }
        }
        for ((subject, version), values) in waiting {
            let reason =
                format!("the referenced version {version} of subject {subject} is missing or cannot be imported");
            order
                .rejected
                .extend(values.into_iter().map(|value| (value, reason.clone())));
        }
        order
    }
}

pub(super) fn id_of(value: &SchemaValue) -> ContextId<'_> {
    (split_subject(&value.subject).0, value.id)
}

pub(super) fn is_same_schema(a: &SchemaValue, b: &SchemaValue) -> bool {
    a == b || a.clone().into_content().is_equivalent(&b.clone().into_content())
}

/// Returns the reservation that allows only this version's schema under its ID.
pub(super) fn reservation_of(value: &SchemaValue) -> ReservedId {
    let (context, id) = id_of(value);
    ReservedId::new(
        context,
        id,
        Some((value.clone().into_content().guid(), value.schema_type)),
    )
}

/// Names a version in messages.
pub(super) fn describe(value: &SchemaValue) -> String {
    format!("version {} of subject {}", value.version, value.subject)
}

fn print_field((name, value): (&String, impl Serialize)) -> serde_json::Result<String> {
    Ok(format!(
        "{}: {}",
        serde_json::to_string(name)?,
        serde_json::to_string(&value)?
    ))
}

fn join_lines(entries: impl Iterator<Item = serde_json::Result<String>>) -> serde_json::Result<String> {
    let lines = entries.collect::<Result<Vec<_>, _>>()?.join(",\n      ");
    Ok(if lines.is_empty() {
        lines
    } else {
        format!("\n      {lines}\n    ")
    })
}

/// Reads a list of the registry's types, which ignore unknown fields. In a file, those are typing errors.
fn without_unknown_fields<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    struct Entry<T> {
        #[serde(flatten)]
        known: T,
        #[serde(flatten)]
        unknown: BTreeMap<String, IgnoredAny>,
    }
    let check = |entry: Entry<T>| match entry.unknown.keys().next() {
        Some(name) => Err(Error::custom(format!("unknown field `{name}`"))),
        None => Ok(entry.known),
    };
    Vec::deserialize(deserializer)?.into_iter().map(check).collect()
}
