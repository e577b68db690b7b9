//! Writes a decoded message as JSON, with the field names of the schema.
//!
//! An enum value is shown by name, `bytes` as Base64, a `Timestamp` in RFC 3339 format, Confluent's `Decimal` as its digits and a
//! `Struct` as the JSON that it represents. A field that cannot be unset is shown with its default value.

use prost_reflect::{DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};

use super::linker::{UNDECLARED_ZERO, has_presence};
use super::validator::{RequiredFields, validate_message};
use super::well_known::{format_as_string, is_json_container};
use crate::json_writer::check_decoded_size;
use crate::limits::JSON_BYTES_MAX;
use crate::{JsonWriter, WriteResult};

/// Decodes a message, even if it lacks a required field. The work is limited in proportion to `text_bytes_max`.
pub(super) fn decode_message(
    descriptor: MessageDescriptor,
    bytes: &[u8],
    text_bytes_max: usize,
) -> Result<DynamicMessage, String> {
    let cost = validate_message(&descriptor, bytes, &RequiredFields::new())?;
    check_decoded_size(cost, text_bytes_max.max(JSON_BYTES_MAX))?;
    DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())
}

pub(super) fn write_message(writer: &mut JsonWriter, message: &DynamicMessage) -> WriteResult {
    let descriptor = message.descriptor();
    let has_unknown_fields = message.unknown_fields().next().is_some();
    if !has_unknown_fields && let Some(text) = format_as_string(message) {
        return writer.string(&text);
    }
    if is_json_container(&descriptor) {
        let field = message
            .fields()
            .next()
            .map(|(field, _)| field)
            .or_else(|| descriptor.get_field(1));
        return match field.filter(|field| field.name() != "null_value") {
            Some(field) if message.has_field(&field) || !has_presence(&field) => {
                write_value(writer, &message.get_field(&field), &field.kind())
            }
            _ => writer.literal("null"),
        };
    }
    writer.open('{')?;
    for field in descriptor.fields() {
        if has_presence(&field) && !message.has_field(&field) {
            writer.skip()?;
        } else {
            writer.key(field.name())?;
            write_value(writer, &message.get_field(&field), &field.kind())?;
        }
    }
    if has_unknown_fields {
        writer.key(UNKNOWN_FIELDS_KEY)?;
        writer.open('[')?;
        message
            .unknown_fields()
            .try_for_each(|field| writer.literal(field.number()))?;
        writer.close(']')?;
    }
    writer.close('}')
}

fn write_value(writer: &mut JsonWriter, value: &Value, kind: &Kind) -> WriteResult {
    match value {
        Value::Bool(value) => writer.literal(value),
        Value::I32(value) => writer.literal(value),
        Value::I64(value) => writer.literal(value),
        Value::U32(value) => writer.literal(value),
        Value::U64(value) => writer.literal(value),
        Value::F32(value) => writer.float(*value),
        Value::F64(value) => writer.float(*value),
        Value::String(value) => writer.string(value),
        Value::Bytes(value) => writer.bytes(value),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|values| values.get_value(*number)) {
            Some(named) if named.name() != UNDECLARED_ZERO => writer.string(named.name()),
            _ => writer.literal(number),
        },
        Value::Message(message) => write_message(writer, message),
        Value::List(items) => {
            writer.open('[')?;
            items.iter().try_for_each(|item| write_value(writer, item, kind))?;
            writer.close(']')
        }
        Value::Map(entries) => {
            let value_kind = kind.as_message().map(|entry| entry.map_entry_value_field().kind());
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            writer.open('{')?;
            for (key, value) in entries {
                writer.key(&key_text(key))?;
                write_value(writer, value, value_kind.as_ref().unwrap_or(kind))?;
            }
            writer.close('}')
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
