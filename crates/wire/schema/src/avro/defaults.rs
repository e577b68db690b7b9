//! Checks and normalizes the default values of fields, and spells numbers as Java does.

use super::model::{AvroSchema, Kind, Primitive, TypeId};
use crate::json_text::Json;
use crate::{Budget, SchemaError};

/// Describes the defaults that do not have their field's type.
pub(super) fn find_invalid_defaults(schema: &AvroSchema, budget: &mut Budget) -> Result<Vec<String>, SchemaError> {
    let mut found = Vec::new();
    for record in &schema.types {
        let Kind::Record { fields, .. } = &record.kind else {
            continue;
        };
        for (name, field) in fields {
            let Some(default) = &field.default else { continue };
            let node = &schema[field.type_id];
            let is_quoted_number = node.is_floating_point() && parse_quoted_double(default).is_some();
            if !is_quoted_number && !has_type(schema, field.type_id, default, budget) {
                let reason = format!(
                    "the default of {}.{name} is not a valid {}",
                    record.name(),
                    node.describe()
                );
                budget.spend(reason.len())?;
                found.push(reason);
            }
        }
    }
    Ok(found)
}

/// Converts a default to its type and back, so that `1` and `1.0` are the same default of a `double`.
pub(super) fn normalize_default(
    schema: &AvroSchema,
    id: TypeId,
    value: &mut Json,
    budget: &mut Budget,
) -> Result<(), SchemaError> {
    match (&schema[id].kind, &mut *value) {
        (Kind::Primitive(Primitive::Double), Json::Number(text)) => *value = java_double(parse_double(text)),
        (Kind::Primitive(Primitive::Float), Json::Number(text)) => {
            *value = java_double(parse_double(&(parse_double(text) as f32).to_string()));
        }
        (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Json::String(text)) => {
            *text = text.replace(|character| character > '\u{ff}', "?");
        }
        (Kind::Array(id), Json::Array(items)) => {
            items
                .iter_mut()
                .try_for_each(|item| normalize_default(schema, *id, item, budget))?;
        }
        (Kind::Map(id), Json::Object(members)) => {
            members
                .values_mut()
                .try_for_each(|member| normalize_default(schema, *id, member, budget))?;
        }
        (Kind::Record { fields, .. }, Json::Object(members)) => {
            for (name, member) in members {
                if let Some(field) = fields.get(name) {
                    normalize_default(schema, field.type_id, member, budget)?;
                }
            }
        }
        (Kind::Union(branches), _) => {
            if let Some(id) = branches.iter().find(|id| has_type(schema, **id, value, budget)) {
                normalize_default(schema, *id, value, budget)?;
            }
        }
        _ => {}
    }
    budget.spend(1)
}

/// Rewrites a number as Java prints it after parsing: `1.50` becomes `1.5`, and `1e10` becomes `1.0E10`.
pub(super) fn respell_number(value: &mut Json) {
    match value.as_number() {
        Some("-0") => *value = Json::Number("0".to_owned()),
        Some(text) if text.contains(['.', 'e', 'E']) => *value = java_double(parse_double(text)),
        _ => {}
    }
}

/// Parses a string like `Double.parseDouble`, except for hexadecimal numbers.
pub(super) fn parse_quoted_double(value: &Json) -> Option<Json> {
    let text = value.as_str()?.trim_ascii();
    let number = match text.trim_start_matches(['+', '-']) {
        "Infinity" | "NaN" => text,
        unsigned if unsigned.starts_with(char::is_alphabetic) => return None,
        _ => text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text),
    };
    number.parse().ok().map(java_double)
}

/// Like Java, this checks neither the symbol of an enum nor the length of a `fixed`. Returns `false` once the budget is used up,
/// which unions of similar records can cause, because they take exponential time.
fn has_type(schema: &AvroSchema, id: TypeId, value: &Json, budget: &mut Budget) -> bool {
    let kind = &schema[id].kind;
    let width = match kind {
        Kind::Record { fields, .. } => fields.len(),
        _ => 0,
    };
    if budget.spend(1 + width).is_err() {
        return false;
    }
    match (kind, value) {
        (Kind::Primitive(Primitive::Null), Json::Null)
        | (Kind::Primitive(Primitive::Boolean), Json::Bool(_))
        | (Kind::Primitive(Primitive::Float | Primitive::Double), Json::Number(_))
        | (Kind::Primitive(Primitive::Bytes | Primitive::String), Json::String(_))
        | (Kind::Enum { .. } | Kind::Fixed(_), Json::String(_)) => true,
        (Kind::Primitive(Primitive::Int), Json::Number(text)) => text.parse::<i32>().is_ok(),
        (Kind::Primitive(Primitive::Long), Json::Number(text)) => text.parse::<i64>().is_ok(),
        (Kind::Array(id), Json::Array(items)) => items.iter().all(|item| has_type(schema, *id, item, budget)),
        (Kind::Map(id), Json::Object(members)) => members.values().all(|member| has_type(schema, *id, member, budget)),
        (Kind::Union(branches), _) => branches.iter().any(|id| has_type(schema, *id, value, budget)),
        (Kind::Record { fields, .. }, Json::Object(members)) => {
            fields.iter().all(|(name, field)| match members.get(name) {
                Some(member) => has_type(schema, field.type_id, member, budget),
                None => field.default.is_some(),
            })
        }
        _ => false,
    }
}

fn parse_double(number: &str) -> f64 {
    number.parse().unwrap_or(f64::NAN)
}

/// Formats like `Double.toString`. Jackson quotes the values for which JSON has no literal.
fn java_double(number: f64) -> Json {
    if !number.is_finite() {
        return Json::String(number.to_string().replace("inf", "Infinity"));
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return Json::Number(format!("{number:?}"));
    }
    let shortest = format!("{number:E}");
    Json::Number(if shortest.contains('.') {
        shortest
    } else {
        format!("{number:.1E}")
    })
}
