//! Parses the text of an Avro schema.
//!
//! A schema and its references share one set of type names, so the names of the references are irrelevant. A name may be used
//! before its definition, and an equal definition may be repeated.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexSet;

use super::defaults::{parse_quoted_double, respell_number};
use super::logical::LogicalType;
use super::model::{AvroSchema, Field, Fields, Identity, Kind, Primitive, Type, TypeId, qualify, split_name};
use super::violations::{describe_invalid_name, find_violations};
use crate::json_text::{Json, Object, blank_comments};
use crate::limits::{DEPTH_MAX, check_name_length, too_deep};
use crate::{Budget, ResolvedReference, SchemaError, Strictness};

pub(super) fn parse(text: &str, references: &[ResolvedReference<'_>], strictness: Strictness) -> Result<AvroSchema> {
    let mut parser = Parser {
        types: Primitive::ALL.map(|primitive| Kind::Primitive(primitive).into()).into(),
        names: BTreeMap::new(),
        declared: BTreeSet::new(),
        is_strict: strictness == Strictness::Strict,
        budget: Budget::default(),
    };
    let mut referenced = Vec::new();
    for reference in references {
        let root = parser.parse_text(reference.text);
        referenced.push(root.map_err(|error| locate(error, "reference", reference.name))?);
    }
    let root = parser.parse_text(text)?;
    if let Some((name, _)) = parser.names.iter().find(|(_, id)| !parser.declared.contains(id)) {
        return Err(format!("the type {name} is not defined").into());
    }
    parser.types.shrink_to_fit();
    let schema = AvroSchema {
        types: parser.types,
        root,
        referenced,
    };
    if parser.is_strict
        && let Some(reason) = find_violations(&schema, &mut parser.budget)?.into_iter().next()
    {
        return Err(reason.into());
    }
    Ok(schema)
}

type Result<T> = std::result::Result<T, SchemaError>;

struct Parser {
    /// Starts with the primitive types. A named type is a `fixed` without an identity until its definition is complete.
    types: Vec<Type>,
    names: BTreeMap<String, TypeId>,
    /// The named types whose definition has started.
    declared: BTreeSet<TypeId>,
    is_strict: bool,
    budget: Budget,
}

impl Parser {
    fn parse_text(&mut self, text: &str) -> Result<TypeId> {
        let text = blank_comments(text);
        let (mut json, rest) = Json::parse_prefix(&text, JSON_DEPTH_MAX).map_err(|error| error.to_string())?;
        if self.is_strict && !rest.is_empty() {
            return Err("there is text after the end of the schema".into());
        }
        json.visit_mut(&mut respell_number);
        self.parse_type(&json, "", 0)
    }

    fn parse_type(&mut self, json: &Json, namespace: &str, depth: usize) -> Result<TypeId> {
        if depth > DEPTH_MAX {
            return Err(too_deep(DEPTH_MAX).into());
        }
        match json {
            Json::String(name) => self.find_type(name, namespace),
            Json::Array(branches) => self.parse_union(branches, namespace, depth),
            Json::Object(object) => self.parse_object(object, namespace, depth),
            _ => Err("a type must be a string, an array or an object".into()),
        }
    }

    fn parse_union(&mut self, branches: &[Json], namespace: &str, depth: usize) -> Result<TypeId> {
        let mut ids = Vec::with_capacity(branches.len());
        for branch in branches {
            let id = self.parse_type(branch, namespace, depth)?;
            if matches!(self.types[id].kind, Kind::Union(_)) {
                return Err("a union contains another union".into());
            }
            ids.push(id);
        }
        Ok(self.add(Kind::Union(ids).into()))
    }

    fn parse_object(&mut self, object: &Object, namespace: &str, depth: usize) -> Result<TypeId> {
        let parse_member =
            |parser: &mut Self, key| parser.parse_type(required(object, key, Some)?, namespace, depth + 1);
        let kind = match required(object, "type", Json::as_str) {
            Ok("array") => Kind::Array(parse_member(self, "items")?),
            Ok("map") => Kind::Map(parse_member(self, "values")?),
            Ok(keyword @ ("record" | "error" | "enum" | "fixed")) => {
                return self.parse_named(keyword, object, namespace, depth);
            }
            Ok(name) => match Primitive::from_keyword(name) {
                Some(primitive) => Kind::Primitive(primitive),
                None => return self.find_type(name, namespace),
            },
            Err(error) if self.is_strict => return Err(error),
            Err(_) => return parse_member(self, "type"),
        };
        Ok(self.add(build_type(kind, None, object)))
    }

    fn parse_named(&mut self, keyword: &str, object: &Object, namespace: &str, depth: usize) -> Result<TypeId> {
        let identity = self.parse_identity(object, namespace)?;
        let id = self.reserve(&identity.full_name);
        self.declared.insert(id);
        let kind = match keyword {
            "enum" => self.parse_enum(object)?,
            "fixed" => Kind::Fixed(required(object, "size", parse_size)?),
            _ => Kind::Record {
                fields: self.parse_fields(object, split_name(&identity.full_name).0, depth)?,
                is_error: keyword == "error",
            },
        };
        let definition = build_type(kind, Some(Box::new(identity)), object);
        if self.types[id].identity.is_none() {
            self.types[id] = definition;
        } else if !self.are_equal(&self.types[id], &definition) {
            return Err(format!("the type {} has two different definitions", definition.name()).into());
        }
        Ok(id)
    }

    fn parse_identity(&mut self, object: &Object, namespace: &str) -> Result<Identity> {
        let namespace = object.get("namespace").and_then(Json::as_str).unwrap_or(namespace);
        let full_name = self.qualify(required(object, "name", Json::as_str)?, namespace)?;
        full_name.split('.').try_for_each(|part| self.check_name(part))?;
        if Primitive::from_keyword(&full_name).is_some() {
            return Err(format!("the primitive type {full_name} cannot be redefined").into());
        }
        let (namespace, _) = split_name(&full_name);
        let mut aliases = IndexSet::new();
        for alias in self.parse_aliases(object)? {
            self.check_name(split_name(alias).1)?;
            let alias = self.qualify(alias, namespace)?;
            let needs_dot = !namespace.is_empty() && !alias.contains('.');
            aliases.insert(if needs_dot { format!(".{alias}") } else { alias });
        }
        Ok(Identity {
            full_name,
            aliases,
            doc: optional_text(object, "doc"),
        })
    }

    fn parse_enum(&self, object: &Object) -> Result<Kind> {
        let mut symbols = IndexSet::new();
        for symbol in required(object, "symbols", as_strings)? {
            self.check_name(symbol)?;
            if !symbols.insert(symbol.to_owned()) {
                return Err(format!("the enum symbol {symbol} occurs twice").into());
            }
        }
        let default = optional_text(object, "default");
        Ok(Kind::Enum { symbols, default })
    }

    fn parse_fields(&mut self, record: &Object, namespace: &str, depth: usize) -> Result<Fields> {
        let mut fields = Fields::new();
        for field in required(record, "fields", Json::as_array)? {
            let object = field.as_object().ok_or("a field is not an object")?;
            let name = required(object, "name", Json::as_str)?;
            self.check_name(name)?;
            let field = self
                .parse_field(object, namespace, depth)
                .map_err(|error| locate(error, "field", name))?;
            if fields.insert(name.to_owned(), field).is_some() {
                return Err(format!("the field {name} occurs twice").into());
            }
        }
        fields.shrink_to_fit();
        Ok(fields)
    }

    fn parse_field(&mut self, object: &Object, namespace: &str, depth: usize) -> Result<Field> {
        let type_id = self.parse_type(required(object, "type", Some)?, namespace, depth + 1)?;
        let mut default = object.get("default").cloned();
        if self.types[type_id].is_floating_point() {
            default = default.as_ref().and_then(parse_quoted_double).or(default);
        }
        let order = object
            .get("order")
            .map_or(Some("ascending"), Json::as_str)
            .unwrap_or_default();
        let order = ["ascending", "descending", "ignore"]
            .into_iter()
            .find(|known| known.eq_ignore_ascii_case(order));
        if self.is_strict && order.is_none() {
            return Err("the order must be ascending, descending or ignore".into());
        }
        Ok(Field {
            type_id,
            doc: optional_text(object, "doc"),
            default,
            order: order.filter(|order| *order != "ascending"),
            aliases: self.parse_aliases(object)?.into_iter().map(str::to_owned).collect(),
            properties: properties(object, FIELD_ATTRIBUTES),
        })
    }

    fn parse_aliases<'a>(&self, object: &'a Object) -> Result<IndexSet<&'a str>> {
        match required(object, "aliases", as_strings) {
            Err(error) if self.is_strict && object.contains_key("aliases") => Err(error),
            aliases => {
                let aliases = aliases.unwrap_or_default().into_iter();
                aliases
                    .map(|alias| check_name_length(alias.len()).map(|()| alias))
                    .collect()
            }
        }
    }

    /// Looks up a name in `namespace` and then without a namespace. An unknown name is expected to be defined later.
    fn find_type(&mut self, name: &str, namespace: &str) -> Result<TypeId> {
        if let Some(primitive) = Primitive::from_keyword(name) {
            return Ok(primitive as TypeId);
        }
        let full_name = self.qualify(name, namespace)?;
        let find = |name: &str| self.names.get(name).copied().filter(|id| self.declared.contains(id));
        Ok(find(&full_name)
            .or_else(|| find(name))
            .unwrap_or_else(|| self.reserve(&full_name)))
    }

    fn reserve(&mut self, full_name: &str) -> TypeId {
        *self.names.entry(full_name.to_owned()).or_insert_with(|| {
            self.types.push(Kind::Fixed(0).into());
            self.types.len() - 1
        })
    }

    fn add(&mut self, node: Type) -> TypeId {
        self.types.push(node);
        self.types.len() - 1
    }

    /// Builds a full name. Its length counts against the budget, because many short names can inherit a long namespace.
    fn qualify(&mut self, name: &str, namespace: &str) -> Result<String> {
        let full_name = qualify(name, namespace);
        check_name_length(full_name.len())?;
        self.budget.spend(16 + full_name.len() / 4)?;
        Ok(full_name)
    }

    fn check_name(&self, name: &str) -> Result<()> {
        check_name_length(name.len())?;
        if self.is_strict
            && let Some(reason) = describe_invalid_name(name)
        {
            return Err(reason.into());
        }
        Ok(())
    }

    /// Compares two definitions without their docs and aliases. A lenient parser compares only their structure.
    fn are_equal(&self, left: &Type, right: &Type) -> bool {
        let are_same = |left: &TypeId, right: &TypeId| {
            let is_named = |id: TypeId| {
                matches!(
                    self.types[id].kind,
                    Kind::Record { .. } | Kind::Enum { .. } | Kind::Fixed(_)
                )
            };
            left == right
                || !is_named(*left) && !is_named(*right) && self.are_equal(&self.types[*left], &self.types[*right])
        };
        let are_same_fields = |(left, right): (&Field, &Field)| {
            let is_exact =
                left.default == right.default && left.order == right.order && left.properties == right.properties;
            are_same(&left.type_id, &right.type_id) && (is_exact || !self.is_strict)
        };
        let is_same_kind = match (&left.kind, &right.kind) {
            (Kind::Primitive(left), Kind::Primitive(right)) => left == right,
            (Kind::Fixed(left), Kind::Fixed(right)) => left == right,
            (Kind::Array(left), Kind::Array(right)) | (Kind::Map(left), Kind::Map(right)) => are_same(left, right),
            (Kind::Union(left), Kind::Union(right)) => {
                left.len() == right.len() && left.iter().zip(right).all(|(left, right)| are_same(left, right))
            }
            (Kind::Enum { symbols: left, .. }, Kind::Enum { symbols: right, .. }) => left.iter().eq(right),
            (Kind::Record { fields: left, .. }, Kind::Record { fields: right, .. }) => {
                left.keys().eq(right.keys()) && left.values().zip(right.values()).all(are_same_fields)
            }
            _ => false,
        };
        is_same_kind && (!self.is_strict || left.properties == right.properties)
    }
}

fn build_type(kind: Kind, identity: Option<Box<Identity>>, object: &Object) -> Type {
    let mut properties = properties(object, TYPE_ATTRIBUTES);
    if matches!(kind, Kind::Enum { .. }) {
        properties.shift_remove("default");
    }
    Type {
        logical: LogicalType::parse(&kind, &properties),
        kind,
        identity,
        properties,
    }
}

fn properties(object: &Object, reserved: &[&str]) -> Object {
    let custom = object.iter().filter(|(key, _)| !reserved.contains(&key.as_str()));
    custom.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn required<'a, T>(object: &'a Object, key: &str, convert: fn(&'a Json) -> Option<T>) -> Result<T> {
    let value = object.get(key).and_then(convert);
    value.ok_or_else(|| format!("the attribute \"{key}\" is missing or invalid").into())
}

fn optional_text(object: &Object, key: &str) -> Option<String> {
    object.get(key)?.as_str().map(str::to_owned)
}

fn as_strings(json: &Json) -> Option<Vec<&str>> {
    json.as_array()?.iter().map(Json::as_str).collect()
}

fn parse_size(json: &Json) -> Option<usize> {
    json.as_number()?.parse().ok().filter(|size| *size <= FIXED_BYTES_MAX)
}

fn locate(error: SchemaError, noun: &str, name: &str) -> SchemaError {
    match error {
        SchemaError::Invalid(reason) => format!("{reason}, in the {noun} {name}").into(),
        other => other,
    }
}

/// The reserved attributes of types. Those that do not apply to a type, such as the `doc` of an array, are dropped.
const TYPE_ATTRIBUTES: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
];
const FIELD_ATTRIBUTES: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];
/// An optional record takes four levels of JSON: the union, the record, the list of fields and the field.
const JSON_DEPTH_MAX: usize = 4 * (DEPTH_MAX + 1);
/// The length of the largest array in Java.
const FIXED_BYTES_MAX: usize = i32::MAX as usize - 8;
