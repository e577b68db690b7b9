//! Writes a message in Protobuf's JSON mapping. A field that cannot be unset is shown with its default value, and Confluent's
//! `Decimal` as its digits. A well-known type whose JSON form cannot represent its fields is shown with those fields.

use prost_reflect::{DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};

use super::linker::{UNDECLARED_ZERO, has_presence};
use super::validator::{RequiredFields, validate_message};
use super::well_known::{
    find_packed_type, format_as_string, has_special_form, is_json_container, is_wrapper, well_known_name,
};
use crate::json_writer::check_decoded_size;
use crate::limits::JSON_BYTES_MAX;
use crate::{JsonWriter, WriteResult};

/// Converts a message to JSON, even if it lacks a required field. The work is limited in proportion to `bytes_max`.
pub(super) fn print_message(descriptor: MessageDescriptor, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut printer = Printer {
        writer: JsonWriter::new(bytes_max),
        cost: 0,
        cost_max: bytes_max.max(JSON_BYTES_MAX),
        is_within_any: false,
    };
    let message = decode_message(descriptor, bytes, &mut printer.cost, printer.cost_max)?;
    printer.write_message(&message)?;
    Ok(printer.writer.into_bytes())
}

/// Decodes a message, and adds its `cost`, which estimates its memory.
pub(super) fn decode_message(
    descriptor: MessageDescriptor,
    bytes: &[u8],
    cost: &mut usize,
    cost_max: usize,
) -> Result<DynamicMessage, String> {
    *cost += validate_message(&descriptor, bytes, &RequiredFields::new())?;
    check_decoded_size(*cost, cost_max)?;
    DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())
}

struct Printer {
    writer: JsonWriter,
    /// The cost of all decoded messages, including those in an `Any`.
    cost: usize,
    cost_max: usize,
    /// An `Any` within another stays packed, because each level copies the bytes of all inner ones.
    is_within_any: bool,
}

impl Printer {
    fn write_message(&mut self, message: &DynamicMessage) -> WriteResult {
        let descriptor = message.descriptor();
        if message.unknown_fields().next().is_none() {
            if let Some(text) = format_as_string(message) {
                return self.writer.string(&text);
            }
            if let Some(field) = descriptor
                .get_field_by_name("value")
                .filter(|_| is_wrapper(&descriptor))
            {
                return self.write_value(&message.get_field(&field), &field.kind());
            }
            if let Some((url, packed)) = self.unpack(message) {
                return self.write_any(&url, &packed);
            }
        }
        if is_json_container(&descriptor) {
            let field = message.fields().next().map(|(field, _)| field);
            return match field
                .or_else(|| descriptor.get_field(1))
                .filter(|field| field.name() != "null_value")
            {
                Some(field) if message.has_field(&field) || !has_presence(&field) => {
                    self.write_value(&message.get_field(&field), &field.kind())
                }
                _ => self.writer.literal("null"),
            };
        }
        self.writer.open('{')?;
        self.write_fields(message)?;
        self.writer.close('}')
    }

    /// Returns the type URL and the content of an `Any` whose type the schema has.
    fn unpack(&mut self, message: &DynamicMessage) -> Option<(String, DynamicMessage)> {
        let any = Some(message.descriptor()).filter(|any| well_known_name(any) == "Any" && !self.is_within_any)?;
        let url = message.get_field_by_name("type_url")?.as_str()?.to_owned();
        let descriptor = find_packed_type(&any, &url).ok()?;
        let value = message.get_field_by_name("value")?;
        let packed = decode_message(descriptor, value.as_bytes()?, &mut self.cost, self.cost_max).ok()?;
        // Unpacking would drop the values of unknown fields.
        let is_known = packed.unknown_fields().next().is_none();
        is_known.then_some((url, packed))
    }

    fn write_any(&mut self, url: &str, packed: &DynamicMessage) -> WriteResult {
        self.is_within_any = true;
        self.writer.open('{')?;
        self.writer.key("@type")?;
        self.writer.string(url)?;
        if has_special_form(&packed.descriptor()) {
            self.writer.key("value")?;
            self.write_message(packed)?;
        } else {
            self.write_fields(packed)?;
        }
        self.is_within_any = false;
        self.writer.close('}')
    }

    fn write_fields(&mut self, message: &DynamicMessage) -> WriteResult {
        for field in message.descriptor().fields() {
            if has_presence(&field) && !message.has_field(&field) {
                self.writer.skip()?;
            } else {
                self.writer.key(field.json_name())?;
                self.write_value(&message.get_field(&field), &field.kind())?;
            }
        }
        if message.unknown_fields().next().is_none() {
            return Ok(());
        }
        self.writer.key(UNKNOWN_FIELDS_KEY)?;
        self.writer.open('[')?;
        for field in message.unknown_fields() {
            self.writer.literal(field.number())?;
        }
        self.writer.close(']')
    }

    fn write_value(&mut self, value: &Value, kind: &Kind) -> WriteResult {
        let writer = &mut self.writer;
        match value {
            Value::Bool(value) => writer.literal(value),
            Value::I32(value) => writer.literal(value),
            Value::U32(value) => writer.literal(value),
            // Many JSON parsers round a number above 2^53.
            Value::I64(value) => writer.literal(format_args!("\"{value}\"")),
            Value::U64(value) => writer.literal(format_args!("\"{value}\"")),
            Value::F32(value) => writer.float(*value),
            Value::F64(value) => writer.float(*value),
            Value::String(value) => writer.string(value),
            Value::Bytes(value) => writer.bytes(value),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|values| values.get_value(*number)) {
                Some(named) if named.name() != UNDECLARED_ZERO => writer.string(named.name()),
                _ => writer.literal(number),
            },
            Value::Message(message) => self.write_message(message),
            Value::List(items) => {
                writer.open('[')?;
                items.iter().try_for_each(|item| self.write_value(item, kind))?;
                self.writer.close(']')
            }
            Value::Map(entries) => {
                let value_kind = kind.as_message().map(|entry| entry.map_entry_value_field().kind());
                let mut entries: Vec<_> = entries.iter().collect();
                entries.sort_by_key(|(key, _)| *key);
                writer.open('{')?;
                for (key, value) in entries {
                    self.writer.key(&key_text(key))?;
                    self.write_value(value, value_kind.as_ref().unwrap_or(kind))?;
                }
                self.writer.close('}')
            }
        }
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}

pub(super) const UNKNOWN_FIELDS_KEY: &str = "(unknown field numbers)";
