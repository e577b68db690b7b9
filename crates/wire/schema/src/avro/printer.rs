//! Prints an Avro schema exactly as Confluent's registry does, because IDs and GUIDs depend on the text.
//!
//! A named type is defined where it first occurs, and later occurrences use its name.

use std::collections::{BTreeMap, BTreeSet};

use super::defaults::normalize_default;
use super::logical::LogicalType;
use super::model::{AvroSchema, Field, Identity, Kind, Primitive, Type, TypeId, qualify, split_name};
use crate::json_text::{Json, Object};
use crate::limits::{DEPTH_MAX, too_deep};
use crate::{Budget, SchemaError};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// The top-level types of referenced schemas appear only by name.
    Stored,
    /// Like `Stored`, with sorted properties and aliases, and with defaults converted to their types.
    Normalized,
    /// The text defines all types that it uses.
    Resolved,
}

pub(super) fn print(schema: &AvroSchema, style: Style) -> Result<String, SchemaError> {
    let referenced = schema
        .referenced
        .iter()
        .filter(|id| style != Style::Resolved && schema[**id].identity.is_some());
    let mut printer = Printer {
        schema,
        is_normalizing: style == Style::Normalized,
        defined: referenced.map(|id| (*id, schema[*id].name().to_owned())).collect(),
        names: schema.types.iter().map(Type::name).collect(),
        budget: Budget::default(),
    };
    Ok(printer.print_type(schema.root, "", 0)?.to_string())
}

struct Printer<'a> {
    schema: &'a AvroSchema,
    is_normalizing: bool,
    /// The printed full name of each type that needs no further definition.
    defined: BTreeMap<TypeId, String>,
    /// The original names of all types.
    names: BTreeSet<&'a str>,
    budget: Budget,
}

impl Printer<'_> {
    fn print_type(&mut self, id: TypeId, namespace: &str, depth: usize) -> Result<Json, SchemaError> {
        // Names that are used before their definition can make the output deeper than the input.
        if depth > DEPTH_MAX {
            return Err(too_deep(DEPTH_MAX).into());
        }
        if let Some(full_name) = self.defined.get(&id) {
            self.budget.spend(full_name.len() / 4)?;
            return Ok(abbreviate(full_name, namespace).into());
        }
        let node = &self.schema[id];
        let mut object = Object::new();
        set(&mut object, "type", node.kind.keyword());
        let inner_namespace = node
            .identity
            .as_ref()
            .map(|identity| self.print_identity(id, identity, namespace, &mut object));
        let namespace = inner_namespace.as_deref().unwrap_or(namespace);
        match &node.kind {
            Kind::Primitive(_) if node.properties.is_empty() => return Ok(node.name().into()),
            Kind::Primitive(_) => {}
            Kind::Union(branches) => {
                let branches = branches.iter().map(|id| self.print_type(*id, namespace, depth));
                return branches.collect::<Result<_, _>>().map(Json::Array);
            }
            Kind::Array(items) => set(&mut object, "items", self.print_type(*items, namespace, depth + 1)?),
            Kind::Map(values) => set(&mut object, "values", self.print_type(*values, namespace, depth + 1)?),
            Kind::Fixed(size) => set(&mut object, "size", Json::Number(size.to_string())),
            Kind::Enum { symbols, default } => {
                set(&mut object, "symbols", string_array(symbols.iter().map(String::as_str)));
                set_optional(&mut object, "default", default.as_deref());
            }
            Kind::Record { fields, is_error } => {
                if *is_error && !self.is_normalizing {
                    set(&mut object, "type", "error");
                }
                let fields = fields
                    .iter()
                    .map(|(name, field)| self.print_field(name, field, namespace, depth));
                set(&mut object, "fields", Json::Array(fields.collect::<Result<_, _>>()?));
            }
        }
        self.print_properties(&node.properties, node.logical, &mut object);
        if let Some(identity) = &node.identity {
            self.print_aliases(
                identity.aliases.iter(),
                |alias| abbreviate(alias, namespace),
                &mut object,
            );
        }
        Ok(Json::Object(object))
    }

    /// Prints the name, namespace and doc of a type, and returns its namespace.
    fn print_identity(&mut self, id: TypeId, identity: &Identity, enclosing: &str, object: &mut Object) -> String {
        // Confluent's normalization loses `"namespace":""`, so such a type moves into the enclosing namespace.
        let inherited = qualify(&identity.full_name, enclosing);
        let inherits = self.is_normalizing && !self.names.contains(inherited.as_str());
        let full_name = if inherits { &inherited } else { &identity.full_name };
        self.defined.insert(id, full_name.clone());
        let (namespace, name) = split_name(full_name);
        set(object, "name", name);
        set_optional(object, "namespace", (namespace != enclosing).then_some(namespace));
        let doc = identity.doc.as_deref();
        set_optional(object, "doc", doc.filter(|doc| !self.is_normalizing || !doc.is_empty()));
        namespace.to_owned()
    }

    fn print_field(&mut self, name: &str, field: &Field, namespace: &str, depth: usize) -> Result<Json, SchemaError> {
        let mut object = Object::new();
        set(&mut object, "name", name);
        set(
            &mut object,
            "type",
            self.print_type(field.type_id, namespace, depth + 1)?,
        );
        set_optional(&mut object, "doc", field.doc.as_deref());
        if let Some(mut default) = field.default.clone() {
            if self.is_normalizing {
                normalize_default(self.schema, field.type_id, &mut default, &mut self.budget)?;
                default.sort_keys();
            }
            set(&mut object, "default", default);
        }
        set_optional(&mut object, "order", field.order);
        self.print_aliases(field.aliases.iter(), |alias| alias, &mut object);
        self.print_properties(&field.properties, None, &mut object);
        Ok(Json::Object(object))
    }

    fn print_properties(&self, properties: &Object, logical: Option<LogicalType>, object: &mut Object) {
        let mut properties: Vec<_> = properties.clone().into_iter().collect();
        if self.is_normalizing {
            let leading = logical.map(LogicalType::leading_properties).unwrap_or_default();
            properties.sort_by_cached_key(|(key, _)| (!leading.contains(&key.as_str()), java_sort_key(key)));
            properties.iter_mut().for_each(|(_, value)| value.sort_keys());
        }
        object.extend(properties);
    }

    fn print_aliases<'a>(
        &self,
        aliases: impl Iterator<Item = &'a String>,
        spell: impl Fn(&'a str) -> &'a str,
        object: &mut Object,
    ) {
        let mut aliases: Vec<_> = aliases.map(String::as_str).collect();
        if self.is_normalizing {
            aliases.sort_by_cached_key(|alias| java_sort_key(alias));
        }
        if !aliases.is_empty() {
            set(object, "aliases", string_array(aliases.into_iter().map(spell)));
        }
    }
}

/// Omits the namespace if it is the enclosing one, unless the remaining name is a keyword.
fn abbreviate<'a>(full_name: &'a str, enclosing: &str) -> &'a str {
    let (namespace, name) = split_name(full_name);
    let is_keyword = Primitive::from_keyword(name).is_some()
        || matches!(name, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if namespace.is_empty() || namespace == enclosing && !is_keyword {
        name
    } else {
        full_name
    }
}

fn java_sort_key(text: &str) -> Vec<u16> {
    text.encode_utf16().collect()
}

fn string_array<'a>(items: impl Iterator<Item = &'a str>) -> Json {
    Json::Array(items.map(Json::from).collect())
}

fn set(object: &mut Object, key: &str, value: impl Into<Json>) {
    object.insert(key.to_owned(), value.into());
}

fn set_optional(object: &mut Object, key: &str, value: Option<&str>) {
    object.extend(value.map(|value| (key.to_owned(), value.into())));
}
