//! Validates, merges and compares the rule sets of data contracts. Serializers execute the rules, such as the encryption of a field.
//!
//! A rule set stays a JSON value, so that the fields of later clients pass through the registry unchanged.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::error::{ApiError, ApiResult, code};

/// Returns the form in which a request's rule set is stored: with sorted tags and parameters, on which the GUID depends.
///
/// Rejects a rule set that a client or Confluent's registry could not read, or whose rules a client would overlook.
pub(crate) fn canonicalize(rule_set: &Value) -> ApiResult<Value> {
    let invalid = |reason: String| ApiError::new(code::INVALID_RULE_SET, format!("Invalid rule set: {reason:.200}"));
    let mut rule_set = rule_set.clone();
    let fields = rule_set
        .as_object_mut()
        .ok_or_else(|| invalid("expected a JSON object".to_owned()))?;
    for (name, value) in fields {
        match (RULE_LISTS.contains(&name.as_str()), value) {
            (true, Value::Array(rules)) => canonicalize_rules(rules).map_err(invalid)?,
            (true, Value::Null) => {}
            (true, _) => return Err(invalid(format!("{name} must be a list"))),
            (false, Value::Array(rules)) if !rules.is_empty() => {
                return Err(invalid(format!("the lists are {}, not {name}", RULE_LISTS.join(", "))));
            }
            (false, _) => {}
        }
    }
    Ok(rule_set)
}

/// Combines the layers that are present. A later layer's rule replaces the one with the same name in the same list, and runs after
/// the remaining rules of earlier layers. Returns `None` if there are no rules.
pub(crate) fn merge(layers: [Option<&Value>; 3]) -> Option<Value> {
    let mut layers = layers.into_iter().flatten().filter(|layer| has_rules(layer));
    let mut merged = layers.next()?.as_object()?.clone();
    for (name, value) in layers.filter_map(Value::as_object).flatten() {
        match (merged.get_mut(name), value) {
            (Some(Value::Array(earlier)), Value::Array(later)) => {
                let names: BTreeSet<_> = later.iter().map(rule_name).collect();
                earlier.retain(|rule| !names.contains(&rule_name(rule)));
                earlier.extend(later.iter().cloned());
            }
            (_, Value::Null) => {}
            _ => drop(merged.insert(name.clone(), value.clone())),
        }
    }
    Some(Value::Object(merged))
}

/// Returns whether two rule sets have the same effect. Clients differ in which empty and default fields they send.
pub(crate) fn is_equivalent(first: Option<&Value>, second: Option<&Value>) -> bool {
    let reduce = |rule_set: Option<&Value>| rule_set.filter(|rule_set| has_rules(rule_set)).map(without_defaults);
    reduce(first) == reduce(second)
}

pub(crate) fn has_rules(rule_set: &Value) -> bool {
    rules(rule_set).next().is_some()
}

/// Returns the rules of all lists, in the order in which they determine the GUID.
pub(crate) fn rules(rule_set: &Value) -> impl Iterator<Item = &Value> {
    let lists = RULE_LISTS.iter().filter_map(|list| rule_set.get(list)?.as_array());
    lists.flatten()
}

fn canonicalize_rules(rules: &mut [Value]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for rule in rules {
        let name = rule_name(rule).filter(|name| !name.is_empty());
        let name = name.ok_or("every rule needs a name")?.to_owned();
        for (field, value) in rule.as_object_mut().into_iter().flatten() {
            if !value.is_null() && !canonicalize_field(field, value) {
                return Err(format!("the field {field} of rule {name} has an invalid value"));
            }
        }
        if let Some(name) = names.replace(name) {
            return Err(format!("two rules have the name {name}"));
        }
    }
    Ok(())
}

/// Returns `false` if the value is invalid. Numbers and booleans in parameters become strings, as in Jackson.
fn canonicalize_field(field: &str, value: &mut Value) -> bool {
    match (field, value) {
        ("kind", Value::String(kind)) => KINDS.contains(&kind.as_str()),
        ("mode", Value::String(mode)) => MODES.contains(&mode.as_str()),
        ("tags", Value::Array(tags)) => {
            tags.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            tags.dedup();
            tags.iter().all(Value::is_string)
        }
        ("params", Value::Object(parameters)) => {
            parameters.sort_keys();
            for value in parameters.values_mut() {
                if value.is_number() || value.is_boolean() {
                    *value = Value::String(value.to_string());
                }
            }
            parameters.values().all(Value::is_string)
        }
        ("kind" | "mode" | "tags" | "params", _) => false,
        ("disabled", value) => value.is_boolean(),
        (field, value) => value.is_string() || !RULE_FIELDS.contains(&field),
    }
}

fn rule_name(rule: &Value) -> Option<&str> {
    rule.get("name")?.as_str()
}

/// Removes the fields that are null, false, or an empty list or map.
fn without_defaults(value: &Value) -> Value {
    let is_default = |value: &Value| {
        matches!(value, Value::Null | Value::Bool(false))
            || value.as_array().is_some_and(Vec::is_empty)
            || value.as_object().is_some_and(Map::is_empty)
    };
    match value {
        Value::Array(items) => items.iter().map(without_defaults).collect(),
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !is_default(value));
            Value::Object(
                fields
                    .map(|(name, value)| (name.clone(), without_defaults(value)))
                    .collect(),
            )
        }
        value => value.clone(),
    }
}

/// The fields of a rule, in the order in which they determine the GUID.
pub(crate) const RULE_FIELDS: [&str; 11] = [
    "name",
    "doc",
    "kind",
    "mode",
    "type",
    "tags",
    "params",
    "expr",
    "onSuccess",
    "onFailure",
    "disabled",
];
const RULE_LISTS: [&str; 3] = ["migrationRules", "domainRules", "encodingRules"];
const KINDS: [&str; 2] = ["TRANSFORM", "CONDITION"];
const MODES: [&str; 6] = ["UPGRADE", "DOWNGRADE", "UPDOWN", "WRITE", "READ", "WRITEREAD"];
