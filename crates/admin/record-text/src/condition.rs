//! Conditions on the fields of a record, such as `value.lines[*].price >= 10 and header.source = shop`.
//!
//! A missing field counts as `null`. An operand without quotes is compared as a number if it is one, and otherwise as text.
//! In data with a schema, a date is compared as an instant.

use std::cmp::Ordering;

use klamm_registry_client::RecordPart;
use klamm_schema::{SchemaType, parse_date_nanos, to_camel_case};

use crate::filter::binary_forms;
use crate::json_text::{compare_numbers, elements, members, split_value, unquote};
use crate::{Field, RecordView};

#[derive(Debug)]
pub(crate) struct Condition {
    source: Source,
    path: Vec<Step>,
    operator: Operator,
    operand: String,
    is_quoted: bool,
    /// The operand in nanoseconds since 1970, if it is a date.
    date_nanos: Option<i128>,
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

#[derive(Debug)]
enum Step {
    /// A name, and the name that Protobuf's JSON has for such a field.
    Member(String, String),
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

impl Step {
    fn member(name: String) -> Self {
        let json_name = to_camel_case(&name);
        Self::Member(name, json_name)
    }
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
        let date_nanos = parse_date_nanos(&operand).filter(|_| operator != Operator::Contains);
        if let Some(nanos) = date_nanos.filter(|_| source == Source::Timestamp) {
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
        if is_ordered && !is_quoted && !is_number(&operand) && date_nanos.is_none() {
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
            date_nanos,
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
                self.matches_bytes(headers.next().and_then(|header| header.value), false)
                    || headers.any(|header| self.matches_bytes(header.value, false))
            }
            Source::Partition => matches_number(record.partition.into()),
            Source::Offset => matches_number(record.offset),
            Source::Timestamp => matches_number(record.timestamp),
        };
        is_found != (self.operator == Operator::NotEqual)
    }

    /// Fails if the schema has a number or a boolean where the operand is neither.
    pub(crate) fn check_type(&self, record: &RecordView<'_>) -> Result<(), String> {
        let Source::Part(part) = self.source else { return Ok(()) };
        let field = record.field(part);
        let has_fixed_types = field
            .decoded
            .as_ref()
            .is_some_and(|decoded| decoded.has_fixed_types && !decoded.is_raw);
        let fits_any_type =
            self.operator == Operator::Contains || self.operand == "null" || !self.binary_forms.is_empty();
        if !has_fixed_types || fits_any_type {
            return Ok(());
        }
        let has =
            |content, test: &dyn Fn(&str) -> bool| any_in(content, &self.path, false, &|json| json.is_some_and(test));
        let operand = &self.operand;
        let expected = if has(field.content(), &is_boolean) && !is_boolean(operand) {
            "true or false"
        } else if operand.parse::<f64>().is_ok() || !has(field.content(), &is_number) {
            return Ok(());
        } else if !has(field.dated_content(), &|json| json.starts_with('"')) {
            "a number"
        } else if self.date_nanos.is_none() && operand.parse::<jiff::civil::Time>().is_err() {
            "a date, such as 2027-01-03 or 2027-01-03T08:00+01:00"
        } else {
            return Ok(());
        };
        Err(format!(
            "The filter cannot match: it compares a field of the {part} with {operand:?}. The schema requires {expected}."
        ))
    }

    fn matches_field(&self, field: &Field<'_>) -> bool {
        let has_schema = field.decoded.as_ref().is_some_and(|decoded| decoded.schema.is_some());
        let is_protobuf = field
            .decoded
            .as_ref()
            .is_some_and(|decoded| decoded.format == SchemaType::Protobuf.title());
        let Some(operand) = self.date_nanos.filter(|_| has_schema) else {
            return self.matches_bytes(field.content(), is_protobuf)
                || field
                    .dated_content()
                    .is_some_and(|dated| self.matches_bytes(Some(dated), false));
        };
        any_in(
            field.dated_content().or(field.content()),
            &self.path,
            is_protobuf,
            &|json| match json.and_then(|json| parse_date_nanos(&unquote(json))) {
                Some(nanos) => self.accepts(nanos.cmp(&operand)),
                None => !json.is_some_and(is_number) && self.compare(json),
            },
        )
    }

    fn matches_bytes(&self, bytes: Option<&[u8]>, is_protobuf: bool) -> bool {
        self.binary_forms.iter().any(|form| Some(&form[..]) == bytes)
            || any_in(bytes, &self.path, is_protobuf, &|json| self.compare(json))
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
fn any_in(bytes: Option<&[u8]>, path: &[Step], is_protobuf: bool, test: &dyn Fn(Option<&str>) -> bool) -> bool {
    any_at(bytes.map(String::from_utf8_lossy).as_deref(), path, is_protobuf, test)
}

fn any_at(json: Option<&str>, path: &[Step], is_protobuf: bool, test: &dyn Fn(Option<&str>) -> bool) -> bool {
    let (Some(json), Some((step, path))) = (json, path.split_first()) else {
        return test(json);
    };
    let child = match step {
        Step::Member(name, json_name) => {
            let find = |name: &str| members(json).find(|(member, _)| member == name).map(|(_, value)| value);
            find(name).or_else(|| (is_protobuf && name != json_name).then(|| find(json_name))?)
        }
        Step::Index(index) => elements(json).nth(*index),
        Step::AnyElement => return elements(json).any(|element| any_at(Some(element), path, is_protobuf, test)),
    };
    any_at(child, path, is_protobuf, test)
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
        return Some(Step::member(name));
    }
    let inside = rest.strip_prefix('[')?;
    let (word, after) = split_word(inside, "]")?;
    let step = match word.as_str() {
        _ if inside.starts_with(QUOTES) => Step::member(word),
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
