//! Reads Avro's binary encoding, either to validate it or to print it as JSON.
//!
//! `bytes` and `fixed` are printed as Base64, a decimal or a UUID as a string, and dates as the stored numbers or as text. A
//! union is printed as its value, or as `{"branch": value}` if two of its branches have the same JSON type.

use prost::encoding::decode_varint;

use super::logical::{DURATION_UNITS, LogicalType};
use super::model::{AvroSchema, Kind, Primitive, Type, TypeId};
use super::value_error::ValueResult;
use crate::decimal::format_decimal;
use crate::limits::{PAYLOAD_DEPTH_MAX, too_deep};
use crate::{Guid, JsonWriter, WriteResult};

/// Reads a payload that consists of exactly one value. Without `output`, a valid payload causes no allocation.
pub(super) fn read(
    schema: &AvroSchema,
    bytes: &[u8],
    output: Option<&mut JsonWriter>,
    prints_dates: bool,
) -> Result<(), String> {
    let root = &schema[schema.root];
    if matches!(root.kind, Kind::Primitive(Primitive::Bytes)) {
        // Confluent's serializers omit the length of a top-level decimal as they do for plain bytes, and Avro's libraries write it.
        if schema.is_raw_bytes() || !has_length_prefix(bytes) {
            return output.map_or(Ok(()), |output| print_bytes(bytes, root, output));
        }
        if output.is_some() && fits_precision(root, bytes) {
            return Err("the first byte of this decimal is either its length or a part of its value".to_owned());
        }
    }
    let mut decoder = Decoder {
        schema,
        input: Input(bytes),
        output,
        prints_dates,
        values_left: VALUES_PER_BYTE_MAX.saturating_mul(bytes.len() + 32),
    };
    decoder.read_value(schema.root, 0).map_err(|error| error.to_string())?;
    match decoder.input.0.len() {
        0 => Ok(()),
        left => Err(format!(
            "the value ends after {} of {} bytes",
            bytes.len() - left,
            bytes.len()
        )),
    }
}

struct Decoder<'a> {
    schema: &'a AvroSchema,
    input: Input<'a>,
    output: Option<&'a mut JsonWriter>,
    prints_dates: bool,
    values_left: usize,
}

/// The bytes that have not been read yet.
struct Input<'a>(&'a [u8]);

impl Decoder<'_> {
    fn read_value(&mut self, id: TypeId, depth: usize) -> ValueResult {
        if depth > PAYLOAD_DEPTH_MAX {
            return Err(too_deep(PAYLOAD_DEPTH_MAX).into());
        }
        self.values_left = self
            .values_left
            .checked_sub(1)
            .ok_or("the data has too many values for its size")?;
        let node = &self.schema[id];
        match &node.kind {
            Kind::Primitive(primitive) => self.read_primitive(*primitive, node),
            Kind::Fixed(size) => {
                let bytes = self.input.take(*size)?;
                self.print(|output| print_bytes(bytes, node, output))
            }
            Kind::Enum { symbols, .. } => {
                let symbol = self.input.select("enum index", |index| symbols.get_index(index))?;
                self.print(|output| output.string(symbol))
            }
            Kind::Union(branches) => self.read_union(branches, depth),
            Kind::Array(items) => self.read_blocks(['[', ']'], |decoder, index| {
                decoder
                    .read_value(*items, depth + 1)
                    .map_err(|error| error.within(index))
            }),
            Kind::Map(values) => self.read_blocks(['{', '}'], |decoder, _| {
                let key = decoder.input.read_string()?;
                decoder.read_member(key, *values, depth + 1)
            }),
            Kind::Record { fields, .. } => {
                self.print(|output| output.open('{'))?;
                for (name, field) in fields {
                    self.read_member(name, field.type_id, depth + 1)?;
                }
                self.print(|output| output.close('}'))
            }
        }
    }

    fn read_primitive(&mut self, primitive: Primitive, node: &Type) -> ValueResult {
        match primitive {
            Primitive::Null => self.print(|output| output.literal("null")),
            Primitive::Boolean => match self.input.take_array()? {
                [byte @ (0 | 1)] => self.print(|output| output.literal(byte == 1)),
                _ => Err("a boolean is neither 0 nor 1".into()),
            },
            Primitive::Int => {
                let number = i32::try_from(self.input.read_long()?).map_err(|_| "an int exceeds 32 bits")?;
                self.print_integer(number.into(), node)
            }
            Primitive::Long => {
                let number = self.input.read_long()?;
                self.print_integer(number, node)
            }
            Primitive::Float => {
                let number = f32::from_le_bytes(self.input.take_array()?);
                self.print(|output| output.float(number))
            }
            Primitive::Double => {
                let number = f64::from_le_bytes(self.input.take_array()?);
                self.print(|output| output.float(number))
            }
            Primitive::Bytes => {
                let bytes = self.input.read_bytes()?;
                self.print(|output| print_bytes(bytes, node, output))
            }
            Primitive::String => {
                let text = self.input.read_string()?;
                self.print(|output| output.string(text))
            }
        }
    }

    fn print_integer(&mut self, number: i64, node: &Type) -> ValueResult {
        let date_type = node.date_type().filter(|_| self.prints_dates);
        match date_type.map(|date_type| date_type.format(number)) {
            Some(text) => self.print(|output| output.string(&text)),
            None => self.print(|output| output.literal(number)),
        }
    }

    fn read_union(&mut self, branches: &[TypeId], depth: usize) -> ValueResult {
        let id = *self.input.select("union discriminant", |index| branches.get(index))?;
        let branch = &self.schema[id];
        if self.output.is_none() || branch.name() == "null" || !is_ambiguous(self.schema, branches) {
            // As text, the date could be encoded again as another branch.
            if self.prints_dates && branch.date_type().is_some() && has_alternatives(self.schema, branches) {
                let number = self.input.read_long()?;
                return self.print(|output| output.literal(number));
            }
            return self.read_value(id, depth);
        }
        self.print(|output| output.open('{'))?;
        self.read_member(branch.name(), id, depth)?;
        self.print(|output| output.close('}'))
    }

    fn read_member(&mut self, key: &str, id: TypeId, depth: usize) -> ValueResult {
        self.print(|output| output.key(key))?;
        self.read_value(id, depth).map_err(|error| error.within(key))
    }

    /// Calls `read_item` with the index of each item of an array or map. A negative count is followed by the block's size.
    fn read_blocks(
        &mut self,
        [open, close]: [char; 2],
        read_item: impl Fn(&mut Self, usize) -> ValueResult,
    ) -> ValueResult {
        self.print(|output| output.open(open))?;
        let mut index = 0;
        loop {
            let count = self.input.read_long()?;
            if count == 0 {
                return self.print(|output| output.close(close));
            }
            let size = (count < 0).then(|| self.input.read_length()).transpose()?;
            let bytes_before = self.input.0.len();
            for _ in 0..count.unsigned_abs() {
                read_item(self, index)?;
                index += 1;
            }
            if size.is_some_and(|size| size != bytes_before - self.input.0.len()) {
                return Err("a block does not have its declared size".into());
            }
        }
    }

    fn print(&mut self, write: impl FnOnce(&mut JsonWriter) -> WriteResult) -> ValueResult {
        Ok(self.output.as_deref_mut().map_or(Ok(()), write)?)
    }
}

impl<'a> Input<'a> {
    fn select<T>(&mut self, noun: &str, get: impl FnOnce(usize) -> Option<T>) -> ValueResult<T> {
        let index = self.read_long()?;
        let choice = usize::try_from(index).ok().and_then(get);
        choice.ok_or_else(|| format!("the {noun} {index} is out of range").into())
    }

    fn read_long(&mut self) -> ValueResult<i64> {
        let zigzag = decode_varint(&mut self.0).map_err(|_| "a number is incomplete or too long")?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn read_length(&mut self) -> ValueResult<usize> {
        usize::try_from(self.read_long()?).map_err(|_| "a length is negative".into())
    }

    fn read_string(&mut self) -> ValueResult<&'a str> {
        str::from_utf8(self.read_bytes()?).map_err(|_| "a string is not valid UTF-8".into())
    }

    fn read_bytes(&mut self) -> ValueResult<&'a [u8]> {
        let length = self.read_length()?;
        self.take(length)
    }

    fn take_array<const N: usize>(&mut self) -> ValueResult<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED.into())
    }

    fn take(&mut self, length: usize) -> ValueResult<&'a [u8]> {
        Ok(self.0.split_off(..length).ok_or(TRUNCATED)?)
    }
}

/// Returns whether `bytes` consists of a positive length and exactly that many bytes.
pub(super) fn has_length_prefix(mut bytes: &[u8]) -> bool {
    decode_varint(&mut bytes).is_ok_and(|zigzag| zigzag > 0 && zigzag == 2 * bytes.len() as u64)
}

/// Returns whether a union has several branches apart from `null`.
pub(super) fn has_alternatives(schema: &AvroSchema, branches: &[TypeId]) -> bool {
    branches.iter().filter(|id| schema[**id].name() != "null").count() > 1
}

/// Returns whether two branches of a union are printed as the same JSON type.
pub(super) fn is_ambiguous(schema: &AvroSchema, branches: &[TypeId]) -> bool {
    let [null, boolean, number, string, array, object] = std::array::from_fn(|bit| 1_u8 << bit);
    let mut seen = 0;
    branches.iter().any(|id| {
        let json_types = match schema[*id].kind {
            Kind::Primitive(Primitive::Null) => null,
            Kind::Primitive(Primitive::Boolean) => boolean,
            Kind::Primitive(Primitive::Int | Primitive::Long) => number,
            // Infinity and NaN are printed as strings.
            Kind::Primitive(Primitive::Float | Primitive::Double) => number | string,
            Kind::Array(_) => array,
            Kind::Map(_) | Kind::Record { .. } => object,
            _ if schema[*id].logical == Some(LogicalType::Duration) => object,
            _ => string,
        };
        let overlaps = seen & json_types != 0;
        seen |= json_types;
        overlaps
    })
}

/// Formats bytes as a number. Returns `None` unless the type is a decimal and the bytes are valid and within the limits.
pub(super) fn format_number(bytes: &[u8], node: &Type) -> Option<String> {
    match node.logical? {
        LogicalType::Decimal { scale, .. } => format_decimal(bytes, scale.into()),
        LogicalType::BigDecimal => {
            let mut input = Input(bytes);
            let unscaled = input.read_bytes().ok()?;
            let scale = input.read_long().ok().filter(|_| input.0.is_empty())?;
            let plain = format_decimal(unscaled, scale)?;
            // Only an exponent preserves a negative scale.
            Some(if scale < 0 {
                format!("{}E+{}", format_decimal(unscaled, 0)?, -scale)
            } else {
                plain
            })
        }
        LogicalType::Duration | LogicalType::Date(_) | LogicalType::Uuid => None,
    }
}

/// Returns whether `bytes` is a valid decimal with no more digits than its type allows.
pub(super) fn fits_precision(node: &Type, bytes: &[u8]) -> bool {
    let Some(number) = format_number(bytes, node).filter(|_| !bytes.is_empty()) else {
        return false;
    };
    let digits = number
        .trim_start_matches(['-', '0', '.'])
        .bytes()
        .filter(u8::is_ascii_digit)
        .count();
    !matches!(node.logical, Some(LogicalType::Decimal { precision, .. }) if digits > precision as usize)
}

fn print_bytes(bytes: &[u8], node: &Type, output: &mut JsonWriter) -> WriteResult {
    if node.logical == Some(LogicalType::Duration) {
        output.open('{')?;
        for (unit, count) in DURATION_UNITS.iter().zip(bytes.as_chunks::<4>().0) {
            output.key(unit)?;
            output.literal(u32::from_le_bytes(*count))?;
        }
        return output.close('}');
    }
    let uuid = bytes
        .try_into()
        .ok()
        .filter(|_| node.logical == Some(LogicalType::Uuid));
    match format_number(bytes, node).or_else(|| uuid.map(|uuid| Guid(uuid).to_string())) {
        Some(text) => output.string(&text),
        None => output.bytes(bytes),
    }
}

/// Keeps the work proportional to the payload. Nulls and records occupy no bytes, so a few bytes can describe billions of them.
const VALUES_PER_BYTE_MAX: usize = 32;
const TRUNCATED: &str = "the data ends within a value";
