//! Finds the violations of Avro's rules that do not prevent the use of a schema, and that older registries accepted.

use std::collections::BTreeSet;

use super::defaults::find_invalid_defaults;
use super::model::{AvroSchema, Kind};
use crate::{Budget, SchemaError};

/// Describes the invalid names, unions and defaults of a schema and its references.
pub(super) fn find_violations(schema: &AvroSchema, budget: &mut Budget) -> Result<Vec<String>, SchemaError> {
    let mut found = Vec::new();
    for node in &schema.types {
        found.extend(node.name().split('.').filter_map(describe_invalid_name));
        match &node.kind {
            Kind::Record { fields, .. } => found.extend(fields.keys().filter_map(|name| describe_invalid_name(name))),
            Kind::Enum { symbols, default } => {
                found.extend(symbols.iter().filter_map(|name| describe_invalid_name(name)));
                if default.as_ref().is_some_and(|default| !symbols.contains(default)) {
                    found.push(format!(
                        "the default of the enum {} is not one of its symbols",
                        node.name()
                    ));
                }
            }
            Kind::Union(branches) => {
                let mut seen = BTreeSet::new();
                let repeated = branches
                    .iter()
                    .map(|id| schema[*id].name())
                    .find(|name| !seen.insert(*name));
                found.extend(repeated.map(|name| format!("a union contains the type {name} twice")));
            }
            _ => {}
        }
        if found.len() > VIOLATIONS_MAX {
            return Err(found.swap_remove(0).into());
        }
    }
    found.extend(find_invalid_defaults(schema, budget)?);
    Ok(found)
}

/// Returns the reason why one part of a name is invalid, or `None` if it is valid.
pub(super) fn describe_invalid_name(name: &str) -> Option<String> {
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (!is_valid).then(|| format!("the name {name:?} does not match [A-Za-z_][A-Za-z0-9_]*"))
}

/// Limits the memory of the messages, because many types can inherit a namespace with many invalid parts.
const VIOLATIONS_MAX: usize = 100_000;
