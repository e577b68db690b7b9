//! The compatibility rules, which give the same verdicts as Confluent's registry.
//!
//! Messages and oneofs are matched by name, and fields by number within their oneof. Imported messages are compared if a field
//! of both schemas uses them. Enum constants, groups, extensions, options and services are not compared.
//!
//! The exception is a group that the other schema has as a message field, because a registered descriptor is stored in that form.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use super::ProtobufSchema;
use super::model::{Field, FieldType, Label, Message, Type, split_name};
use super::printer::label_name;
use super::symbols::{Definition, Symbols};
use crate::compatibility::report;
use crate::{Budget, Incompatibility, SchemaError};

pub(super) fn compare_schemas(
    reader: &ProtobufSchema,
    writer: &ProtobufSchema,
    budget: &mut Budget,
) -> Result<Vec<Incompatibility>, SchemaError> {
    // Each declaration is compared at most once, so the work is proportional to the size.
    budget.spend(reader.declaration_count + writer.declaration_count)?;
    let mut comparison = Comparison {
        reader: reader.symbols(),
        writer: writer.symbols(),
        pending: Vec::new(),
        visited: BTreeSet::new(),
        found: Vec::new(),
    };
    let reader = &reader.main_file().body;
    let writer = &writer.main_file().body;
    if reader.full_name == writer.full_name {
        comparison.match_messages(reader, writer);
    } else {
        let description = format!(
            "the reader's package is '{}', but the writer's is '{}'",
            reader.full_name, writer.full_name
        );
        report(&mut comparison.found, "PACKAGE_CHANGED", "", description);
    }
    while let Some((reader, writer)) = comparison.pending.pop() {
        if comparison.visited.insert(&writer.full_name) {
            comparison.compare_fields(reader, writer);
            comparison.compare_oneofs(reader, writer);
            comparison.match_messages(reader, writer);
        }
    }
    Ok(comparison.found)
}

struct Comparison<'a> {
    reader: Symbols<'a>,
    writer: Symbols<'a>,
    /// The reader's and the writer's versions of the messages that remain to be compared.
    pending: Vec<(&'a Message, &'a Message)>,
    visited: BTreeSet<&'a str>,
    found: Vec<Incompatibility>,
}

/// A resolved type, in which interchangeable scalars are equal.
enum Encoding<'a> {
    Scalar(Type),
    Message(&'a Message),
    Map(Type, Box<Encoding<'a>>),
    /// A type that a schema from another registry uses but does not define.
    Undefined(&'a str),
}

type FieldsByNumber<'a> = BTreeMap<i32, &'a Field>;

impl<'a> Comparison<'a> {
    fn match_messages(&mut self, reader: &'a Message, writer: &'a Message) {
        let by_name = |scope: &'a Message| {
            BTreeMap::from_iter(scope.messages.iter().rev().map(|message| (&message.full_name, message)))
        };
        let mut readable = by_name(reader);
        readable.extend(
            reader
                .declared_fields()
                .filter_map(Field::group)
                .map(|group| (&group.full_name, group)),
        );
        for (name, written) in by_name(writer) {
            match readable.get(name) {
                _ if written.map_entry().is_some() => {}
                Some(read) => self.pending.push((read, written)),
                None => report(
                    &mut self.found,
                    "MESSAGE_REMOVED",
                    name,
                    "the reader does not have this message",
                ),
            }
        }
    }

    fn compare_fields(&mut self, reader: &'a Message, writer: &'a Message) {
        let scope = &writer.full_name;
        let groups = find_converted_groups(reader, writer);
        let mut readable = index_fields(&reader.fields, &groups);
        for (number, written) in index_fields(&writer.fields, &groups) {
            if let Some(read) = readable.remove(&number) {
                self.compare_field(scope, read, written);
            } else if written.label == Some(Label::Required) {
                self.report(
                    "REQUIRED_FIELD_REMOVED",
                    scope,
                    written,
                    "is required by the writer, but the reader does not have it",
                );
            }
        }
        for added in readable.values().filter(|field| field.label == Some(Label::Required)) {
            self.report(
                "REQUIRED_FIELD_ADDED",
                scope,
                added,
                "is required by the reader, but the writer does not have it",
            );
        }
    }

    fn compare_oneofs(&mut self, reader: &'a Message, writer: &'a Message) {
        let scope = &writer.full_name;
        let groups = find_converted_groups(reader, writer);
        let written_oneofs = index_oneofs(writer, &groups);
        let exclusive: BTreeSet<_> = written_oneofs.values().flat_map(BTreeMap::keys).collect();
        let mut independent = index_fields(&writer.fields, &groups);
        independent.retain(|number, _| !exclusive.contains(number));
        for (name, readable) in index_oneofs(reader, &groups) {
            for (number, written) in written_oneofs.get(name).into_iter().flatten() {
                match readable.get(number) {
                    Some(read) => self.compare_field(scope, read, written),
                    None => self.report(
                        "ONEOF_FIELD_REMOVED",
                        scope,
                        written,
                        format_args!("is missing from the reader's oneof {name}"),
                    ),
                }
            }
            let moved: Vec<_> = readable
                .values()
                .filter(|field| independent.contains_key(&field.number))
                .collect();
            let rule = if moved.len() > 1 {
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
            } else if readable.keys().any(|number| exclusive.contains(number)) {
                "FIELD_MOVED_TO_EXISTING_ONEOF"
            } else {
                continue;
            };
            for field in moved {
                let description =
                    format!("is in the reader's oneof {name}, but the writer can set it together with another member");
                self.report(rule, scope, field, description);
            }
        }
    }

    fn compare_field(&mut self, scope: &str, read: &'a Field, written: &'a Field) {
        let reader = resolve_field(&self.reader, scope, &read.field_type);
        let writer = resolve_field(&self.writer, scope, &written.field_type);
        if let Some(rule) = self.compare_types(&reader, &writer) {
            let description = format!(
                "has the type {} in the reader, but {} in the writer",
                describe(read, &reader),
                describe(written, &writer)
            );
            self.report(rule, scope, read, description);
        } else if matches!(reader, Encoding::Scalar(scalar) if scalar != Type::Bytes)
            && let Some((reader, writer)) = read.label.zip(written.label)
            && reader != writer
        {
            let description = format!(
                "is {} in the reader, but {} in the writer",
                label_name(reader),
                label_name(writer)
            );
            self.report("FIELD_NUMERIC_LABEL_CHANGED", scope, read, description);
        }
    }

    /// Returns the rule that the types violate, if any.
    fn compare_types(&mut self, reader: &Encoding<'a>, writer: &Encoding<'a>) -> Option<&'static str> {
        match (reader, writer) {
            (Encoding::Scalar(reader), Encoding::Scalar(writer))
            | (Encoding::Map(reader, _), Encoding::Map(writer, _))
                if reader != writer =>
            {
                Some("FIELD_SCALAR_KIND_CHANGED")
            }
            (Encoding::Scalar(_), Encoding::Scalar(_)) => None,
            (Encoding::Map(_, reader), Encoding::Map(_, writer)) => self.compare_types(reader, writer),
            (Encoding::Message(reader), Encoding::Message(writer)) if reader.full_name == writer.full_name => {
                self.pending.push((reader, writer));
                None
            }
            (Encoding::Message(_), Encoding::Message(_)) => Some("FIELD_NAMED_TYPE_CHANGED"),
            (Encoding::Undefined(reader), Encoding::Undefined(writer)) if reader == writer => None,
            _ => Some("FIELD_KIND_CHANGED"),
        }
    }

    fn report(&mut self, rule: &'static str, scope: &str, field: &Field, predicate: impl Display) {
        report(
            &mut self.found,
            rule,
            format_args!("{scope}.{}", field.name),
            format_args!("field {} {predicate}", field.number),
        );
    }
}

/// Resolves a field's type, for which a `map_entry` message is the same as `map<>`.
fn resolve_field<'a>(symbols: &Symbols<'a>, scope: &str, field_type: &'a FieldType) -> Encoding<'a> {
    let encoding = resolve_type(symbols, scope, field_type);
    if let Encoding::Message(entry) = encoding
        && let Some((key, value)) = entry.map_entry()
    {
        return Encoding::Map(
            representative(key),
            Box::new(resolve_type(symbols, &entry.full_name, value)),
        );
    }
    encoding
}

fn resolve_type<'a>(symbols: &Symbols<'a>, scope: &str, field_type: &'a FieldType) -> Encoding<'a> {
    match field_type {
        FieldType::Scalar(scalar) => Encoding::Scalar(representative(*scalar)),
        FieldType::Map(key, value) => {
            Encoding::Map(representative(*key), Box::new(resolve_type(symbols, scope, value)))
        }
        FieldType::Group(group) => Encoding::Message(group),
        FieldType::Named(name) => match symbols.resolve_type(scope, name) {
            Ok(Definition::Message(message)) => Encoding::Message(message),
            Ok(Definition::Enum(_)) => Encoding::Scalar(representative(Type::Enum)),
            Err(_) => Encoding::Undefined(name),
        },
    }
}

/// Maps all scalar types that can read each other to one of them.
fn representative(scalar: Type) -> Type {
    match scalar {
        Type::Int32 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int64,
        Type::Sint32 => Type::Sint64,
        Type::Sfixed32 => Type::Fixed32,
        Type::Sfixed64 => Type::Fixed64,
        Type::String => Type::Bytes,
        other => other,
    }
}

fn describe(field: &Field, encoding: &Encoding<'_>) -> String {
    match encoding {
        Encoding::Message(message) => message.full_name.clone(),
        _ => field.field_type.to_string(),
    }
}

/// Returns the numbers of the fields that are a group in one message, and have a type of the group's name in the other.
fn find_converted_groups(reader: &Message, writer: &Message) -> BTreeSet<i32> {
    let fields = || reader.own_fields().chain(writer.own_fields());
    let groups: BTreeSet<_> = fields()
        .filter_map(|field| Some((field.number, split_name(&field.group()?.full_name).1)))
        .collect();
    let named = fields().filter_map(|field| Some((field.number, split_name(field.field_type.reference()?).1)));
    named
        .filter(|field| groups.contains(field))
        .map(|(number, _)| number)
        .collect()
}

/// Indexes the fields, without the groups whose numbers are not in `groups`.
fn index_fields<'a>(fields: &'a [Field], groups: &BTreeSet<i32>) -> FieldsByNumber<'a> {
    fields
        .iter()
        .filter(|field| field.group().is_none() || groups.contains(&field.number))
        .map(|field| (field.number, field))
        .collect()
}

fn index_oneofs<'a>(message: &'a Message, groups: &BTreeSet<i32>) -> BTreeMap<&'a str, FieldsByNumber<'a>> {
    let mut oneofs = BTreeMap::<_, FieldsByNumber>::new();
    for oneof in &message.oneofs {
        oneofs
            .entry(oneof.name.as_str())
            .or_default()
            .extend(index_fields(&oneof.fields, groups));
    }
    oneofs
}
