//! Conditions on the fields of a record, such as `value.lines[*].price >= 10 and header.source = shop`.
//!
//! A missing field counts as `null`. An operand without quotes is compared as a number if it is one, and otherwise as text.
//! In data with a schema, dates, times of day and durations are compared by their values.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;

use klamm_registry_client::RecordPart;
use klamm_schema::FieldPath;

use crate::filter::binary_forms;
use crate::json_text::{compare_numbers, elements, members, split_value, unquote};
use crate::time_value::{self, TimeValue};
use crate::{Field, RecordView};

#[derive(Debug)]
pub(crate) struct Condition {
    source: Source,
    path: Vec<Step>,
    operator: Operator,
    operand: String,
    is_quoted: bool,
    /// The operand, if it is a time.
    time: Option<TimeValue>,
    /// The binary data that equals the operand.
    binary_forms: Vec<Vec<u8>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Source {
    Part(RecordPart),
    Header(String),
    Partition,
    Offset,
    Timestamp,
}

#[derive(Clone, Debug)]
enum Step {
    Member(String),
    Index(usize),
    AnyElement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Contains,
}

impl Condition {
    /// Parses conditions that are joined with `and`. The error consists of sentences for the user.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let mut rest = text.trim();
        let mut conditions = Vec::new();
        let expected = loop {
            match Self::parse(&mut rest) {
                Ok(condition) => conditions.push(condition),
                Err(expected) => break expected,
            }
            match rest.split_once(char::is_whitespace) {
                _ if rest.is_empty() => return Ok(conditions),
                Some(("and" | "AND" | "&&", after)) => rest = after.trim_start(),
                _ => break "\"and\" with another condition, or quotes around a value with spaces,",
            }
        };
        let place = if rest.is_empty() {
            "its end".to_owned()
        } else {
            format!("{rest:?}")
        };
        Err(format!(
            "The filter needs {expected} at {place}. Example: value.total > 10 and value.city = \"New York\""
        ))
    }

    /// Parses one condition and advances `rest`. The error names the expected syntax.
    fn parse(rest: &mut &str) -> Result<Self, &'static str> {
        let source = parse_source(rest).ok_or("key, value, header.NAME, partition, offset or timestamp")?;
        let mut path = Vec::new();
        while matches!(source, Source::Part(_)) && rest.starts_with(['.', '[']) {
            path.push(
                parse_step(rest)
                    .filter(|_| path.len() < STEPS_MAX)
                    .ok_or(".NAME, [\"NAME\"], [INDEX] or [*]")?,
            );
        }
        *rest = rest.trim_start();
        let (symbol, after) = rest.split_at(
            rest.find(|character| !SYMBOLS.contains(character))
                .unwrap_or(rest.len()),
        );
        let operator = match symbol {
            "=" | "==" => Operator::Equal,
            "!=" => Operator::NotEqual,
            "<" => Operator::Less,
            "<=" => Operator::AtMost,
            ">" => Operator::Greater,
            ">=" => Operator::AtLeast,
            "~" => Operator::Contains,
            _ => return Err("one of =, !=, <, <=, >, >= and ~"),
        };
        *rest = after.trim_start();
        let mut is_quoted = rest.starts_with(QUOTES);
        let (mut operand, after) = split_word(rest, "").ok_or(if is_quoted { "a closing quote" } else { "a value" })?;
        let is_ordered = !matches!(operator, Operator::Equal | Operator::NotEqual | Operator::Contains);
        let needs_number = !matches!(source, Source::Part(_) | Source::Header(_));
        let time = TimeValue::parse(&operand).filter(|_| operator != Operator::Contains);
        if let Some(TimeValue::Instant(nanos)) = time.filter(|_| source == Source::Timestamp) {
            operand = (nanos / 1_000_000).to_string();
            is_quoted = false;
        }
        if needs_number && (is_quoted || !is_number(&operand)) {
            return Err(if source == Source::Timestamp {
                "a number or a date"
            } else {
                "a number"
            });
        }
        // `> 1,000` would otherwise silently compare text.
        if is_ordered && !is_quoted && !is_number(&operand) && time.is_none() {
            return Err("a number such as 1000.5, a date, or text in quotes,");
        }
        *rest = after.trim_start();
        Ok(Self {
            binary_forms: if path.is_empty() && !is_ordered {
                binary_forms(&operand)
            } else {
                Vec::new()
            },
            operand: if operator == Operator::Contains {
                operand.to_lowercase()
            } else {
                operand
            },
            source,
            path,
            operator,
            is_quoted,
            time,
        })
    }

    pub(crate) fn reads(&self, part: RecordPart) -> bool {
        self.source == Source::Part(part)
    }

    pub(crate) fn matches(&self, record: &RecordView<'_>) -> bool {
        let matches_number = |number: i64| self.compare(Some(&number.to_string()));
        let is_found = match &self.source {
            Source::Part(part) => self.matches_field(record.field(*part)),
            Source::Header(name) => {
                let mut headers = record.headers.iter().filter(|header| header.key == name.as_bytes());
                self.matches_bytes(headers.next().and_then(|header| header.value), &[])
                    || headers.any(|header| self.matches_bytes(header.value, &[]))
            }
            Source::Partition => matches_number(record.partition.into()),
            Source::Offset => matches_number(record.offset),
            Source::Timestamp => matches_number(record.timestamp),
        };
        is_found != (self.operator == Operator::NotEqual)
    }

    /// Fails if the schema has a number, a boolean or a time where the operand is something else.
    pub(crate) fn check_type(&self, record: &RecordView<'_>) -> Result<(), String> {
        let Source::Part(part) = self.source else { return Ok(()) };
        if self.operator == Operator::Contains || self.operand == "null" || !self.binary_forms.is_empty() {
            return Ok(());
        }
        let field = record.field(part);
        let expected = match self.find_protobuf_field(field) {
            Some(found) => self.check_protobuf_type(&found),
            None => self.check_avro_type(field),
        };
        let operand = &self.operand;
        expected.map_or(Ok(()), |expected| {
            Err(format!(
                "The filter cannot match: it compares a field of the {part} with {operand:?}. The schema requires {expected}."
            ))
        })
    }

    /// Returns the expected kind of operand, unless the operand has it.
    fn check_protobuf_type(&self, found: &FieldPath) -> Option<&'static str> {
        let Some((type_name, depth)) = found.time_type else {
            return found.find_mismatch(&self.operand);
        };
        let expected = if type_name == "Duration" {
            time_value::DURATION
        } else {
            time_value::DATE
        };
        if depth < found.names.len() {
            return Some("a comparison of the whole duration or timestamp, such as > 1.5s or > 2027-01-03");
        }
        (self.time.map(TimeValue::describe_kind) != Some(expected)).then_some(expected)
    }

    /// Like [`Self::check_protobuf_type`].
    fn check_avro_type(&self, field: &Field<'_>) -> Option<&'static str> {
        let schema = field.decoded.as_ref()?.decoder.as_ref()?.schema();
        if !schema.has_fixed_types() || schema.is_raw_bytes() {
            return None;
        }
        let has = |content, test: &dyn Fn(&str) -> bool| any_in(content, &self.path, &|json| json.is_some_and(test));
        if has(field.content(), &is_boolean) && !is_boolean(&self.operand) {
            return Some("true or false");
        }
        if self.operand.parse::<f64>().is_ok() || !has(field.content(), &is_number) {
            return None;
        }
        let kind_of = |json: &str| TimeValue::parse(&unquote(json)).map(TimeValue::describe_kind);
        let expected = Cell::new(has(field.dated_content(), &|json| json.starts_with('"')).then_some(time_value::DATE));
        has(field.dated_content(), &|json| {
            kind_of(json).inspect(|kind| expected.set(Some(kind))).is_some()
        });
        let expected = expected.get().unwrap_or("a number");
        (self.time.map(TimeValue::describe_kind) != Some(expected)).then_some(expected)
    }

    fn find_protobuf_field(&self, field: &Field<'_>) -> Option<FieldPath> {
        let decoded = field.decoded.as_ref()?;
        let message = decoded.schema.as_ref()?.message.as_ref()?;
        let names = self.path.iter().filter_map(|step| match step {
            Step::Member(name) => Some(name.as_str()),
            _ => None,
        });
        decoded
            .decoder
            .as_ref()?
            .schema()
            .find_field(message, &Vec::from_iter(names))
    }

    fn matches_field(&self, field: &Field<'_>) -> bool {
        let mut path = Cow::Borrowed(&self.path[..]);
        if let Some(found) = self.find_protobuf_field(field) {
            let members = path.to_mut().iter_mut().filter(|step| matches!(step, Step::Member(_)));
            members
                .zip(found.names)
                .for_each(|(step, name)| *step = Step::Member(name));
        }
        let has_schema = field.decoded.as_ref().is_some_and(|decoded| decoded.schema.is_some());
        let Some(operand) = self.time.filter(|_| has_schema) else {
            let dated = field.dated_content();
            return self.matches_bytes(field.content(), &path) || dated.is_some() && self.matches_bytes(dated, &path);
        };
        let compare =
            |json: Option<&str>| match json.and_then(|json| TimeValue::parse(&unquote(json))?.compare(operand)) {
                Some(order) => self.accepts(order),
                None => !json.is_some_and(is_number) && self.compare(json),
            };
        any_in(field.dated_content().or(field.content()), &path, &compare)
    }

    fn matches_bytes(&self, bytes: Option<&[u8]>, path: &[Step]) -> bool {
        self.binary_forms.iter().any(|form| Some(&form[..]) == bytes) || any_in(bytes, path, &|json| self.compare(json))
    }

    /// Compares a field with the operand. `!=` tests equality here, because it applies to all elements of an array together.
    fn compare(&self, json: Option<&str>) -> bool {
        let is_null_operand = !self.is_quoted && self.operand == "null";
        let Some(text) = json.filter(|json| *json != "null").map(unquote) else {
            return is_null_operand;
        };
        let order = if !self.is_quoted && is_number(&self.operand) {
            compare_numbers(&text, &self.operand)
        } else {
            (!is_null_operand).then(|| str::cmp(&text, &self.operand))
        };
        if self.operator == Operator::Contains {
            return text.to_lowercase().contains(&self.operand);
        }
        order.is_some_and(|order| self.accepts(order))
    }

    fn accepts(&self, order: Ordering) -> bool {
        match self.operator {
            Operator::Equal | Operator::NotEqual | Operator::Contains => order.is_eq(),
            Operator::Less => order.is_lt(),
            Operator::AtMost => order.is_le(),
            Operator::Greater => order.is_gt(),
            Operator::AtLeast => order.is_ge(),
        }
    }
}

/// Returns whether a value at `path` passes `test`, which receives `None` for a missing field.
fn any_in(bytes: Option<&[u8]>, path: &[Step], test: &dyn Fn(Option<&str>) -> bool) -> bool {
    any_at(bytes.map(String::from_utf8_lossy).as_deref(), path, test)
}

fn any_at(json: Option<&str>, path: &[Step], test: &dyn Fn(Option<&str>) -> bool) -> bool {
    let (Some(json), Some((step, path))) = (json, path.split_first()) else {
        return test(json);
    };
    let child = match step {
        Step::Member(name) => members(json).find(|(member, _)| member == name).map(|(_, value)| value),
        Step::Index(index) => elements(json).nth(*index),
        Step::AnyElement => return elements(json).any(|element| any_at(Some(element), path, test)),
    };
    any_at(child, path, test)
}

fn is_boolean(text: &str) -> bool {
    matches!(text, "true" | "false")
}

fn is_number(text: &str) -> bool {
    text.parse().is_ok_and(f64::is_finite)
}

fn parse_source(rest: &mut &str) -> Option<Source> {
    let (name, mut after) = split_word(rest, NAME_ENDS)?;
    let source = match name.to_ascii_lowercase().as_str() {
        "key" => Source::Part(RecordPart::Key),
        "value" => Source::Part(RecordPart::Value),
        "partition" => Source::Partition,
        "offset" => Source::Offset,
        "timestamp" => Source::Timestamp,
        "header" | "headers" => {
            let name;
            (name, after) = split_word(after.strip_prefix('.')?, SYMBOLS)?;
            Source::Header(name)
        }
        _ => return None,
    };
    *rest = after;
    Some(source)
}

fn parse_step(rest: &mut &str) -> Option<Step> {
    if let Some(after) = rest.strip_prefix('.') {
        let (name, after) = split_word(after, NAME_ENDS)?;
        *rest = after;
        return Some(Step::Member(name));
    }
    let inside = rest.strip_prefix('[')?;
    let (word, after) = split_word(inside, "]")?;
    let step = match word.as_str() {
        _ if inside.starts_with(QUOTES) => Step::Member(word),
        "*" => Step::AnyElement,
        index => Step::Index(index.parse().ok()?),
    };
    *rest = after.strip_prefix(']')?;
    Some(step)
}

/// Splits off quoted text, or a word that ends at whitespace or at one of `ends`.
fn split_word<'a>(text: &'a str, ends: &str) -> Option<(String, &'a str)> {
    let mut characters = text.chars();
    let (word, rest) = match characters.next()? {
        '"' => return split_value(text).map(|(json, rest)| (unquote(json).into_owned(), rest)),
        '\'' => characters.as_str().split_once('\'')?,
        '“' | '„' => characters.as_str().split_once(['”', '“'])?,
        '‘' => characters.as_str().split_once('’')?,
        _ => {
            let end = text.find(|character: char| character.is_whitespace() || ends.contains(character));
            Some(text.split_at(end.unwrap_or(text.len()))).filter(|(word, _)| !word.is_empty())?
        }
    };
    Some((word.to_owned(), rest))
}

/// Phones replace straight quotes with typographic ones.
const QUOTES: [char; 5] = ['"', '\'', '“', '„', '‘'];
const SYMBOLS: &str = "=!<>~";
const NAME_ENDS: &str = "=!<>~.[";
const STEPS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use klamm_records::RecordHeader;

    use super::*;

    #[test]
    fn conditions_select_by_fields() {
        let key = 3990_i64.to_be_bytes();
        let record = RecordView {
            offset: 7,
            key: Field::new(Some(&key)),
            value: Field::new(Some(br#"{"id": 9007199254740993, "a.b": "M\u00fcller Jr", "paid": true, "lines": [{"n": 1.0}, {"n": "12.50"}]}"#)),
            headers: vec![RecordHeader { key: b"app.name", value: Some(b"shop") }],
            ..RecordView::default()
        };
        for (filter, expected) in [
            ("key = 3990 and offset>=7 and header.app.name==shop", true),
            ("key != 3990", false),
            ("value.id = 9007199254740993", true),
            ("value.id = 9007199254740992", false),
            ("value[\"a.b\"] = “Müller Jr” && value.'a.b' ~ MÜLL", true),
            (
                "value.lines[0].n = 1 and value.lines[*].n > 9 and value.paid = true",
                true,
            ),
            ("value.lines[*].n != 1", false),
            ("value.x.y = null and value.x != 1 and header.x = null", true),
            ("value.x < 1", false),
            ("value.paid > 1", false),
        ] {
            let conditions = Condition::parse_all(filter).unwrap();
            assert_eq!(
                conditions.iter().all(|condition| condition.matches(&record)),
                expected,
                "{filter}"
            );
        }
    }

    #[test]
    fn an_invalid_filter_is_explained() {
        for (filter, expected) in [
            ("total > 1", "key, value, header.NAME"),
            ("value.a", "and ~ at its end"),
            ("value.a => 1", "at \"=> 1\""),
            ("value[x] = 1", "[INDEX]"),
            ("value.a = \"b", "a closing quote"),
            ("value.a > 1,000", "a number such as"),
            ("value.a = 1 or key = 2", "at \"or key = 2\""),
            ("timestamp > 'today'", "a number"),
        ] {
            let reason = Condition::parse_all(filter).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
