//! Converts JSON to Avro's binary encoding.
//!
//! The caller selects the [`Form`], because a string such as `"abcd"` is valid for `bytes` in each of them. A missing field
//! takes its default.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use num_bigint::{BigInt, Sign};
use prost::encoding::encode_varint;

use super::decoder::{fits_precision, format_number, has_length_prefix, is_ambiguous};
use super::logical::{DURATION_UNITS, LogicalType};
use super::model::{AvroSchema, Fields, Kind, Primitive, Type, TypeId};
use super::value_error::{ValueError, ValueResult};
use crate::decimal::parse_decimal;
use crate::json_text::{Json, Object};
use crate::limits::{PAYLOAD_DEPTH_MAX, STEPS_MAX, too_deep};
use crate::{Budget, Guid};

pub(super) fn encode(schema: &AvroSchema, text: &str, form: Form) -> Result<Vec<u8>, String> {
    let value = Json::parse_payload(text, 2 * PAYLOAD_DEPTH_MAX + 1)?;
    let mut encoder = Encoder {
        schema,
        output: Vec::new(),
        progress: 0,
        has_two_readings: None,
        budget: Budget::new(STEPS_MAX + 4 * text.len()),
    };
    let result = encoder.write_value(schema.root, &value, form, 0);
    result.map(|()| encoder.output).map_err(|error| error.to_string())
}

/// Returns whether a text could be valid both with and without the names of branches, and mean different values.
fn has_two_readings(schema: &AvroSchema) -> bool {
    let mut seen = vec![false; schema.types.len()];
    let mut pending = vec![schema.root];
    while let Some(id) = pending.pop() {
        match &schema[id].kind {
            _ if std::mem::replace(&mut seen[id], true) => {}
            Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_) => return true,
            Kind::Union(branches) if branches.iter().any(|id| may_look_named(schema, *id, branches)) => return true,
            Kind::Union(branches) => pending.extend(branches),
            Kind::Record { fields, .. } => pending.extend(fields.values().map(|field| field.type_id)),
            Kind::Array(inner) | Kind::Map(inner) => pending.push(*inner),
            Kind::Primitive(_) | Kind::Enum { .. } => {}
        }
    }
    false
}

/// Returns whether a value of the branch `id` can be an object whose only member has the name of a branch.
fn may_look_named(schema: &AvroSchema, id: TypeId, branches: &[TypeId]) -> bool {
    match &schema[id].kind {
        Kind::Map(_) => true,
        Kind::Record { fields, .. } => branches.iter().any(|other| fields.contains_key(schema[*other].name())),
        _ => false,
    }
}

/// A way to represent Avro values in JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The output of the decoder. A union names its branch only if the value fits several.
    Printed,
    /// Avro's JSON encoding: a union names its branch, and each character of a string is one byte of `bytes`.
    Specification,
    /// The default of a field, which is like `Specification` without the names of branches.
    Default,
}

struct Encoder<'a> {
    schema: &'a AvroSchema,
    output: Vec<u8>,
    /// The number of values visited, without those of abandoned attempts.
    progress: usize,
    /// The cached result of [`has_two_readings`]. Without two readings, any union may name its branch.
    has_two_readings: Option<bool>,
    /// Limits the attempts for nested unions and the expansion of nested defaults, both of which can be exponential.
    budget: Budget,
}

impl Encoder<'_> {
    fn write_value(&mut self, id: TypeId, value: &Json, form: Form, depth: usize) -> ValueResult {
        if depth > PAYLOAD_DEPTH_MAX {
            return Err(too_deep(PAYLOAD_DEPTH_MAX).into());
        }
        self.spend(value.as_str().or(value.as_number()).map_or(0, str::len))?;
        self.progress += 1;
        let node = &self.schema[id];
        match (&node.kind, value) {
            (Kind::Union(branches), _) => self.write_union(branches, value, form, depth),
            (Kind::Record { fields, .. }, Json::Object(members)) => self.write_record(fields, members, form, depth),
            (Kind::Array(id), Json::Array(items)) => {
                self.write_block(items.iter().enumerate(), |encoder, (index, item)| {
                    encoder
                        .write_value(*id, item, form, depth + 1)
                        .map_err(|error| error.within(index))
                })
            }
            (Kind::Map(id), Json::Object(members)) => self.write_block(members.iter(), |encoder, (key, member)| {
                encoder.spend(key.len())?;
                put_bytes(&mut encoder.output, key.as_bytes());
                encoder
                    .write_value(*id, member, form, depth + 1)
                    .map_err(|error| error.within(key))
            }),
            _ => {
                let start = self.output.len();
                self.write_scalar(node, value, form)
                    .ok_or_else(|| describe_expected(node, form))?;
                self.spend(self.output.len() - start)
            }
        }
    }

    /// Returns `None` if the value does not have the type.
    fn write_scalar(&mut self, node: &Type, value: &Json, form: Form) -> Option<()> {
        let output = &mut self.output;
        match (&node.kind, value) {
            (Kind::Primitive(Primitive::Null), Json::Null) => {}
            (Kind::Primitive(Primitive::Boolean), Json::Bool(flag)) => output.push(u8::from(*flag)),
            (Kind::Primitive(Primitive::Int | Primitive::Long), Json::String(text)) if form == Form::Printed => {
                put_long(output, node.date_type()?.parse(text)?);
            }
            (Kind::Primitive(Primitive::Int), _) => put_long(output, i32::try_from(parse_integer(value)?).ok()?.into()),
            (Kind::Primitive(Primitive::Long), _) => put_long(output, parse_integer(value)?),
            (Kind::Primitive(Primitive::Float), _) => output.extend(parse_float::<f32>(value)?.to_le_bytes()),
            (Kind::Primitive(Primitive::Double), _) => output.extend(parse_float::<f64>(value)?.to_le_bytes()),
            (Kind::Primitive(Primitive::String), Json::String(text)) => put_bytes(output, text.as_bytes()),
            // Confluent's deserializers expect top-level bytes without a length.
            (Kind::Primitive(Primitive::Bytes), _) if std::ptr::eq(node, &self.schema[self.schema.root]) => {
                *output = parse_bytes(node, value, form)?;
                // A leading sign byte keeps the decimal's value, and cannot be mistaken for a length.
                if matches!(node.logical, Some(LogicalType::Decimal { .. })) && has_length_prefix(output) {
                    output.insert(0, if output[0] < 0x80 { 0 } else { 0xff });
                }
            }
            (Kind::Primitive(Primitive::Bytes), _) => put_bytes(output, &parse_bytes(node, value, form)?),
            (Kind::Fixed(size), _) => {
                output.extend(parse_bytes(node, value, form).filter(|bytes| bytes.len() == *size)?)
            }
            (Kind::Enum { symbols, .. }, Json::String(symbol)) => {
                put_long(output, symbols.get_index_of(symbol)? as i64)
            }
            _ => return None,
        }
        Some(())
    }

    fn write_record(&mut self, fields: &Fields, members: &Object, form: Form, depth: usize) -> ValueResult {
        for name in members.keys().filter(|_| form != Form::Default) {
            self.spend(name.len())?;
            if !fields.contains_key(name) {
                return Err(ValueError::from("unknown field").within(name));
            }
        }
        for (name, field) in fields {
            let written = match (members.get(name), &field.default) {
                (Some(member), _) => self.write_value(field.type_id, member, form, depth + 1),
                (None, Some(default)) => self.write_value(field.type_id, default, Form::Default, depth + 1),
                (None, None) => Err("missing field without a default".into()),
            };
            written.map_err(|error| error.within(name))?;
        }
        Ok(())
    }

    fn write_union(&mut self, branches: &[TypeId], value: &Json, form: Form, depth: usize) -> ValueResult {
        self.spend(branches.len())?;
        let schema = self.schema;
        let needs_name = form == Form::Specification;
        let is_ambiguous = form == Form::Printed && is_ambiguous(schema, branches);
        let wrapper = value
            .as_object()
            .filter(|members| form != Form::Default && members.len() == 1);
        if let Some((name, inner)) = wrapper.and_then(Object::first)
            && let Some((index, id)) = (0..).zip(branches).find(|(_, id)| schema[**id].name() == name)
            && (needs_name || is_ambiguous || !*self.has_two_readings.get_or_insert_with(|| has_two_readings(schema)))
        {
            self.progress += 1;
            put_long(&mut self.output, index);
            return self.write_value(*id, inner, form, depth);
        }
        let is_null = *value == Json::Null;
        let candidates = (0..)
            .zip(branches)
            .filter(|(_, id)| (schema[**id].name() == "null") == is_null && (is_null || !needs_name));
        // In an unambiguous union, the decoder prints a number only for a numeric branch, although a decimal accepts one too.
        let mut candidates: Vec<_> = candidates.collect();
        // Likewise, a date takes text only if no other branch does.
        let is_text = value.as_str().is_some();
        candidates.sort_by_key(|(_, id)| (is_text && schema[**id].date_type().is_some(), is_decimal(&schema[**id])));
        self.write_branch(&candidates, is_ambiguous, value, form, depth)
    }

    fn write_block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        write_item: impl Fn(&mut Self, T) -> ValueResult,
    ) -> ValueResult {
        if items.len() > 0 {
            put_long(&mut self.output, items.len() as i64);
        }
        items.try_for_each(|item| write_item(self, item))?;
        self.output.push(0);
        Ok(())
    }

    /// Writes the first branch that fits, which must be the only one if `is_exclusive` is set. If none fits, it returns the
    /// error of the branch that made the most progress.
    fn write_branch(
        &mut self,
        branches: &[(i64, &TypeId)],
        is_exclusive: bool,
        value: &Json,
        form: Form,
        depth: usize,
    ) -> ValueResult {
        let start = self.progress;
        let mut furthest = start;
        let mut best_error = None;
        let mut written = None;
        for (index, id) in branches {
            let length = self.output.len();
            self.progress = start;
            put_long(&mut self.output, *index);
            let name = self.schema[**id].name();
            match (self.write_value(**id, value, form, depth), written) {
                (Ok(()), _) if !is_exclusive => return Ok(()),
                (Ok(()), None) => (written, furthest) = (Some(name), self.progress.max(furthest)),
                (Ok(()), Some(first)) => {
                    let remedy = format!("write {{\"{first}\": …}} or {{\"{name}\": …}}");
                    return Err(format!("the value fits two branches of its union; {remedy}").into());
                }
                (Err(error), _) => {
                    self.output.truncate(length);
                    self.spend(FAILED_ATTEMPT_BYTES)?;
                    if self.progress > furthest {
                        (furthest, best_error) = (self.progress, Some(error));
                    }
                }
            }
        }
        self.progress = furthest;
        match written {
            Some(_) => Ok(()),
            None => Err(best_error.unwrap_or_else(|| "the union has no branch for the value".into())),
        }
    }

    /// Counts one step, and more for the `bytes` that the step processes.
    fn spend(&mut self, bytes: usize) -> ValueResult {
        self.budget
            .spend(1 + bytes / 8)
            .map_err(|_| "the value is too complex to encode".into())
    }
}

fn describe_expected(node: &Type, form: Form) -> String {
    match (node.logical, &node.kind) {
        (_, Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_)) if form == Form::Specification => {
            format!("expected a valid {} with one character per byte", node.describe())
        }
        (Some(LogicalType::Decimal { precision, scale }), _) => {
            format!("expected a decimal number with precision {precision} and scale {scale}")
        }
        (Some(LogicalType::Date(date_type)), _) if form == Form::Printed => {
            format!("expected {}", date_type.describe())
        }
        (Some(LogicalType::BigDecimal), _) => "expected a decimal".to_owned(),
        (Some(LogicalType::Duration), _) => "expected months, days and milliseconds".to_owned(),
        (Some(LogicalType::Uuid), _) => "expected a UUID".to_owned(),
        (_, Kind::Primitive(Primitive::Bytes)) => "expected bytes in Base64".to_owned(),
        (_, Kind::Fixed(size)) => format!("expected {size} bytes in Base64"),
        _ => format!("expected a value of type {}", node.describe()),
    }
}

fn is_decimal(node: &Type) -> bool {
    matches!(
        node.logical,
        Some(LogicalType::Decimal { .. } | LogicalType::BigDecimal)
    )
}

/// Parses a whole number, which may be written like `1.0` or `1e3`.
fn parse_integer(value: &Json) -> Option<i64> {
    let text = value.as_number()?;
    text.parse().ok().or_else(|| parse_with_scale(text, 0)?.try_into().ok())
}

fn parse_float<T: std::str::FromStr + Copy + Into<f64>>(value: &Json) -> Option<T> {
    match value.as_str() {
        Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
        _ => value
            .as_number()?
            .parse()
            .ok()
            .filter(|number: &T| (*number).into().is_finite()),
    }
}

/// Returns the content of a `bytes` or `fixed`.
fn parse_bytes(node: &Type, value: &Json, form: Form) -> Option<Vec<u8>> {
    let is_duration = node.logical == Some(LogicalType::Duration);
    match value {
        Json::Object(members) if is_duration && members.len() == DURATION_UNITS.len() => {
            let parse_unit = |unit: &&str| {
                u32::try_from(parse_integer(members.get(*unit)?)?)
                    .ok()
                    .map(u32::to_le_bytes)
            };
            DURATION_UNITS
                .iter()
                .map(parse_unit)
                .collect::<Option<Vec<_>>>()
                .map(Vec::into_flattened)
        }
        Json::Number(text) => encode_decimal(node, text),
        Json::String(text) if form == Form::Printed && is_decimal(node) && parse_decimal(text).is_some() => {
            encode_decimal(node, text)
        }
        Json::String(text) if form == Form::Printed && node.logical == Some(LogicalType::Uuid) => Guid::parse(text)
            .map(|uuid| uuid.0.into())
            .or_else(|| STANDARD.decode(text).ok()),
        Json::String(text) if form == Form::Printed => STANDARD
            .decode(text)
            .ok()
            .filter(|bytes| !is_duration && format_number(bytes, node).is_none()),
        Json::String(text) => {
            let bytes: Vec<u8> = text
                .chars()
                .map(|character| character.try_into().ok())
                .collect::<Option<_>>()?;
            (form == Form::Default || !is_decimal(node) || fits_precision(node, &bytes)).then_some(bytes)
        }
        _ => None,
    }
}

fn encode_decimal(node: &Type, text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match node.logical? {
        LogicalType::Decimal { scale, .. } => {
            let unscaled = parse_with_scale(text, scale.into())?;
            let significant = unscaled.to_signed_bytes_be();
            if let Kind::Fixed(size) = node.kind {
                let padding = size
                    .checked_sub(significant.len())
                    .filter(|padding| *padding <= PADDING_MAX)?;
                bytes.resize(padding, if unscaled.sign() == Sign::Minus { 0xff } else { 0 });
            }
            bytes.extend(significant);
        }
        LogicalType::BigDecimal => {
            let (unscaled, scale) = parse_decimal(text)?;
            put_bytes(&mut bytes, &unscaled.to_signed_bytes_be());
            put_long(&mut bytes, scale);
        }
        LogicalType::Duration | LogicalType::Date(_) | LogicalType::Uuid => return None,
    }
    fits_precision(node, &bytes).then_some(bytes)
}

/// Returns the unscaled value of a number for the given scale, or `None` if it would have to be rounded.
fn parse_with_scale(text: &str, scale: i64) -> Option<BigInt> {
    let (unscaled, written_scale) = parse_decimal(text)?;
    let places = Some(scale.abs_diff(written_scale)).filter(|places| *places <= PADDING_MAX as u64)?;
    let factor = BigInt::from(10).pow(places as u32);
    if written_scale <= scale {
        return Some(unscaled * factor);
    }
    ((&unscaled % &factor).sign() == Sign::NoSign).then(|| unscaled / factor)
}

fn put_long(output: &mut Vec<u8>, number: i64) {
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), output);
}

fn put_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    put_long(output, bytes.len() as i64);
    output.extend(bytes);
}

/// The maximum number of zeros or sign bytes that a schema can add to a decimal.
const PADDING_MAX: usize = 1000;
/// The cost of building an error, expressed as a number of bytes.
const FAILED_ATTEMPT_BYTES: usize = 128;
