//! The compatibility rules for two schemas of the same type: limits, properties and items.
//!
//! The content model of an object or array is open if it allows any additional member, closed if it allows none, and
//! partially open if a schema constrains them.

use std::cmp::Ordering::{self, Greater, Less};

use serde_json::{Map, Value};

use super::assertions::DIVISION_STEPS;
use super::compatibility::{CheckResult, Checker, Cursor, Path};
use super::graph::{ArrayContent, Content, Kind, NodeId, ObjectContent, Typed, count_text_steps};
use super::{abbreviate, numbers};

/// A part of the writer's or reader's schema, with the node that it belongs to.
type Side<'a, T> = (Cursor<'a>, &'a T);

/// The schema that applies to a property or an item.
#[derive(Clone, Copy)]
enum Member<'a> {
    Declared(Cursor<'a>),
    PartiallyOpen(Cursor<'a>),
    Open,
    Closed,
}

impl<'a> Member<'a> {
    fn additional(parent: Cursor<'a>, schema: Option<NodeId>) -> Self {
        schema.map_or(Self::Open, |id| match parent.at(id).kind() {
            Kind::Always => Self::Open,
            Kind::Never => Self::Closed,
            _ => Self::PartiallyOpen(parent.at(id)),
        })
    }

    fn item((parent, array): Side<'a, ArrayContent>, index: usize) -> Self {
        let declared = array.prefix.get(index).map(|id| Self::Declared(parent.at(*id)));
        declared.unwrap_or(Self::additional(parent, array.additional))
    }
}

impl Checker<'_> {
    pub(super) fn compare_typed(
        &mut self,
        (writer, written): Side<'_, Typed>,
        (reader, read): Side<'_, Typed>,
        path: Path<'_>,
    ) -> CheckResult {
        self.compare_assertions(&written.assertions.keywords, &read.assertions.keywords, path)?;
        match (&written.content, &read.content) {
            (Content::String(None), Content::String(Some(_))) => {
                self.report("PATTERN_ADDED", path, "only the reader has a pattern")
            }
            (Content::String(Some(written)), Content::String(Some(read))) => {
                self.budget.spend(count_text_steps(&read.text))?;
                if written.text != read.text {
                    self.report(
                        "PATTERN_CHANGED",
                        path,
                        "the reader has another pattern than the writer",
                    );
                }
            }
            (Content::Array(written), Content::Array(read)) => {
                self.compare_items((writer, written), (reader, read), path)?
            }
            (Content::Object(written), Content::Object(read)) => {
                self.compare_properties((writer, written), (reader, read), path)?;
                self.compare_required(written, (reader, read), path)?;
                self.compare_dependencies((writer, written), (reader, read), path)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn compare_assertions(
        &mut self,
        written: &Map<String, Value>,
        read: &Map<String, Value>,
        path: Path<'_>,
    ) -> CheckResult {
        for (keyword, stricter, added, changed) in ASSERTION_RULES {
            match (written.get(keyword), read.get(keyword)) {
                (None, Some(read)) => self.report(added, path, format_args!("only the reader has {keyword} {read}")),
                (Some(Value::Number(written)), Some(Value::Number(read))) if written != read => {
                    self.budget.spend(DIVISION_STEPS)?;
                    let is_stricter = match stricter {
                        Some(_) => numbers::compare(read, written) == stricter,
                        None => !numbers::is_multiple(written, read),
                    };
                    if is_stricter {
                        self.report(
                            changed,
                            path,
                            format_args!("{keyword} is {written} for the writer, but {read} for the reader"),
                        );
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn compare_items(
        &mut self,
        writer: Side<'_, ArrayContent>,
        reader: Side<'_, ArrayContent>,
        path: Path<'_>,
    ) -> CheckResult {
        let length = writer.1.prefix.len().max(reader.1.prefix.len());
        let members = |index| (Member::item(writer, index), Member::item(reader, index));
        self.budget.spend(length)?;
        if length == 0 {
            let unused = [writer, reader].map(|(parent, array)| Member::additional(parent, array.unused_additional));
            self.compare_members(unused.into(), &ITEM_RULES, &format_args!("{path}/additionalItems"))?;
        }
        for index in 0..length {
            self.compare_members(members(index), &ITEM_RULES, &format_args!("{path}/items/{index}"))?;
        }
        self.compare_members(members(length), &ITEM_RULES, &format_args!("{path}/items"))
    }

    fn compare_properties(
        &mut self,
        (writer, written): Side<'_, ObjectContent>,
        (reader, read): Side<'_, ObjectContent>,
        path: Path<'_>,
    ) -> CheckResult {
        let added = read
            .properties
            .keys()
            .filter(|name| !written.properties.contains_key(*name));
        for name in written.properties.keys().chain(added) {
            let members = (
                self.find_property((writer, written), name)?,
                self.find_property((reader, read), name)?,
            );
            self.compare_members(
                members,
                &PROPERTY_RULES,
                &format_args!("{path}/properties/{}", abbreviate(name)),
            )?;
        }
        let members = (
            Member::additional(writer, written.additional),
            Member::additional(reader, read.additional),
        );
        self.compare_members(members, &PROPERTY_RULES, &format_args!("{path}/additionalProperties"))
    }

    fn find_property<'a>(&mut self, (parent, object): Side<'a, ObjectContent>, name: &str) -> CheckResult<Member<'a>> {
        self.budget.spend(count_text_steps(name))?;
        if let Some(id) = object.properties.get(name) {
            return Ok(Member::Declared(parent.at(*id)));
        }
        for (pattern, id) in &object.patterns {
            if pattern.is_match(name, self.budget)? {
                return Ok(Member::PartiallyOpen(parent.at(*id)));
            }
        }
        Ok(Member::additional(parent, object.additional))
    }

    fn compare_members(
        &mut self,
        members: (Member<'_>, Member<'_>),
        rules: &MemberRules,
        path: Path<'_>,
    ) -> CheckResult {
        use Member::{Closed, Declared, Open, PartiallyOpen};
        let (rule, description) = match members {
            (Declared(writer), Declared(reader)) | (PartiallyOpen(writer), PartiallyOpen(reader)) => {
                return self.compare(writer, reader, path);
            }
            (Open, Declared(reader)) if !matches!(reader.resolve(self.budget)?.kind(), Kind::Always | Kind::Any) => (
                rules.added_to_open,
                "the writer allows any value here, but the reader constrains it",
            ),
            (Declared(writer), Closed) if !matches!(writer.resolve(self.budget)?.kind(), Kind::Never) => (
                rules.removed_from_closed,
                "the writer declares it, but the reader does not allow it",
            ),
            (PartiallyOpen(writer), Declared(reader)) if !self.is_compatible(writer, reader)? => (
                rules.added_uncovered,
                "only the reader declares it, and rejects values that the writer allows",
            ),
            (Declared(writer), PartiallyOpen(reader)) if !self.is_compatible(writer, reader)? => (
                rules.removed_uncovered,
                "only the writer declares it, and allows values that the reader rejects",
            ),
            (Open, PartiallyOpen(_)) => (rules.narrowed, "only the reader has a schema for them"),
            (Open | PartiallyOpen(_), Closed) => (rules.closed, "only the writer allows them"),
            _ => return Ok(()),
        };
        self.report(rule, path, description);
        Ok(())
    }

    fn compare_required(
        &mut self,
        written: &ObjectContent,
        (reader, read): Side<'_, ObjectContent>,
        path: Path<'_>,
    ) -> CheckResult {
        for name in &read.required {
            self.budget.spend(count_text_steps(name))?;
            let has_default = match read.properties.get(name).map(|id| reader.at(*id)) {
                Some(property) => property.has_default() || property.resolve(self.budget)?.has_default(),
                None if written.properties.contains_key(name) => false,
                // Confluent's registry ignores a required name that neither schema declares.
                None => continue,
            };
            if !has_default && !written.required.contains(name) {
                self.report(
                    "REQUIRED_ATTRIBUTE_ADDED",
                    &format_args!("{path}/properties/{}", abbreviate(name)),
                    "only the reader requires it, and has no default",
                );
            }
        }
        Ok(())
    }

    fn compare_dependencies(
        &mut self,
        (writer, written): Side<'_, ObjectContent>,
        (reader, read): Side<'_, ObjectContent>,
        path: Path<'_>,
    ) -> CheckResult {
        for (name, required) in &read.dependent_required {
            self.budget
                .spend(required.iter().chain([name]).map(|name| count_text_steps(name)).sum())?;
            let known = written.dependent_required.get(name);
            if let Some(added) = required
                .iter()
                .find(|other| known.is_none_or(|known| !known.contains(*other)))
            {
                self.report(
                    "DEPENDENCY_ARRAY_EXTENDED",
                    &format_args!("{path}/dependencies/{}", abbreviate(name)),
                    format_args!("only the reader requires {} with this property", abbreviate(added)),
                );
            }
        }
        for (name, schema) in &read.dependent_schemas {
            self.budget.spend(count_text_steps(name))?;
            let short_name = abbreviate(name);
            let path = format_args!("{path}/dependencies/{short_name}");
            match written.dependent_schemas.get(name) {
                Some(known) => self.compare(writer.at(*known), reader.at(*schema), &path)?,
                None => self.report("DEPENDENCY_SCHEMA_ADDED", &path, "only the reader has this dependency"),
            }
        }
        Ok(())
    }
}

/// The names of the rules that objects and arrays share.
struct MemberRules {
    added_to_open: &'static str,
    removed_from_closed: &'static str,
    added_uncovered: &'static str,
    removed_uncovered: &'static str,
    narrowed: &'static str,
    closed: &'static str,
}

const PROPERTY_RULES: MemberRules = MemberRules {
    added_to_open: "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
    removed_from_closed: "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    added_uncovered: "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_uncovered: "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    narrowed: "ADDITIONAL_PROPERTIES_NARROWED",
    closed: "ADDITIONAL_PROPERTIES_REMOVED",
};
const ITEM_RULES: MemberRules = MemberRules {
    added_to_open: "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
    removed_from_closed: "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    added_uncovered: "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_uncovered: "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    narrowed: "ADDITIONAL_ITEMS_NARROWED",
    closed: "ADDITIONAL_ITEMS_REMOVED",
};

/// Each keyword, the direction in which a limit becomes stricter, and the rules for adding and for tightening it.
#[rustfmt::skip]
const ASSERTION_RULES: [(&str, Option<Ordering>, &str, &str); 12] = [
    ("minimum", Some(Greater), "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("maximum", Some(Less), "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("exclusiveMinimum", Some(Greater), "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
    ("exclusiveMaximum", Some(Less), "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("minLength", Some(Greater), "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("maxLength", Some(Less), "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("minItems", Some(Greater), "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxItems", Some(Less), "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("minProperties", Some(Greater), "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
    ("maxProperties", Some(Less), "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    ("multipleOf", None, "MULTIPLE_OF_ADDED", "MULTIPLE_OF_CHANGED"),
    ("uniqueItems", None, "UNIQUE_ITEMS_ADDED", "UNIQUE_ITEMS_ADDED"),
];
