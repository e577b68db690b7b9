//! Encodes JSON as a message. The input follows Protobuf's JSON mapping, or spells out the fields of a well-known type.
//!
//! Equal input gives equal bytes, which partitioning and compaction need for keys. prost-reflect cannot do that,
//! because it writes maps in a random order.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use super::decoder::UNKNOWN_FIELDS_KEY;
use super::linker::has_presence;
use super::well_known::{
    find_packed_type, has_special_form, parse_scaled, parse_string_form, select_field, well_known_name,
};
use crate::json_text::{Json, Object};
use crate::limits::{MESSAGE_DEPTH_MAX, too_deep};

pub(super) fn encode_message(descriptor: &MessageDescriptor, json: &Json) -> Result<Vec<u8>, String> {
    encode_nested(descriptor, json, descriptor.full_name(), 0)
}

/// Decodes standard or URL-safe Base64, with or without padding.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=');
    STANDARD_NO_PAD
        .decode(text)
        .or_else(|_| URL_SAFE_NO_PAD.decode(text))
        .ok()
}

/// Encodes a message in any of its JSON forms. `place` names it in errors.
fn encode_nested(descriptor: &MessageDescriptor, json: &Json, place: &str, depth: usize) -> Result<Vec<u8>, String> {
    if let Some(name) = select_field(descriptor, json) {
        return encode_fields(descriptor, vec![(name, json)], depth);
    }
    let fields = match json {
        Json::Object(members) if well_known_name(descriptor) == "Any" && members.contains_key("@type") => {
            Some(pack_any(descriptor, members, place, depth + 1)?)
        }
        Json::Object(members) => return encode_fields(descriptor, list_members(members), depth),
        Json::String(text) | Json::Number(text) => parse_string_form(descriptor, text),
        _ => None,
    };
    let fields = fields.ok_or_else(|| mismatch(place, descriptor.full_name(), json))?;
    encode_fields(
        descriptor,
        fields.iter().map(|(name, value)| (*name, value)).collect(),
        depth,
    )
}

/// Converts the JSON form of an `Any` to its fields.
fn pack_any(
    any: &MessageDescriptor,
    members: &Object,
    place: &str,
    depth: usize,
) -> Result<Vec<(&'static str, Json)>, String> {
    let url = members.get("@type").and_then(Json::as_str).unwrap_or_default();
    let descriptor = find_packed_type(any, url)?;
    let mut members = list_members(members);
    members.retain(|(name, _)| *name != "@type");
    let bytes = match members.as_slice() {
        [("value", value)] if has_special_form(&descriptor) => encode_nested(&descriptor, value, place, depth)?,
        _ => encode_fields(&descriptor, members, depth)?,
    };
    Ok(vec![
        ("type_url", Json::String(url.to_owned())),
        ("value", Json::String(STANDARD.encode(bytes))),
    ])
}

fn encode_fields(descriptor: &MessageDescriptor, members: Vec<(&str, &Json)>, depth: usize) -> Result<Vec<u8>, String> {
    if depth >= MESSAGE_DEPTH_MAX {
        return Err(too_deep(MESSAGE_DEPTH_MAX));
    }
    let message = descriptor.full_name();
    let mut fields = BTreeMap::new();
    let mut oneofs = BTreeMap::new();
    for (name, json) in members {
        if name == UNKNOWN_FIELDS_KEY {
            return Err(format!(
                "the values of the unknown fields of {message} are missing; remove '{name}' to omit them"
            ));
        }
        let field = descriptor
            .get_field_by_json_name(name)
            .or_else(|| descriptor.get_field_by_name(name));
        let field = field.ok_or_else(|| format!("{message} has no field '{name:.100}'"))?;
        if *json == Json::Null && (field.cardinality() == Cardinality::Repeated || !can_be_null(&field.kind())) {
            continue;
        }
        if let Some(oneof) = field.containing_oneof()
            && let Some(other) = oneofs.insert(oneof.name().to_owned(), name)
        {
            return Err(format!(
                "the oneof {} cannot have both '{other}' and '{name}'",
                oneof.full_name()
            ));
        }
        if let Some((field, _)) = fields.insert(field.number(), (field, json)) {
            return Err(format!("{} is set twice", field.full_name()));
        }
    }
    let mut bytes = Vec::new();
    for (field, json) in fields.values() {
        write_field(&mut bytes, field, json, depth + 1)?;
    }
    Ok(bytes)
}

fn write_field(bytes: &mut Vec<u8>, field: &FieldDescriptor, json: &Json, depth: usize) -> Result<(), String> {
    let kind = field.kind();
    if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
        for (key, value) in json
            .as_object()
            .ok_or_else(|| mismatch(field.full_name(), "an object", json))?
        {
            let mut content = Vec::new();
            for (part, json) in entry.fields().zip([&Json::String(key.clone()), value]) {
                write_tagged(&mut content, &part, &encode_value(&part, json, depth + 1)?);
            }
            write_tagged(bytes, field, &content);
        }
    } else if field.is_list() {
        let mut packed = Vec::new();
        for item in json
            .as_array()
            .ok_or_else(|| mismatch(field.full_name(), "an array", json))?
        {
            let content = encode_value(field, item, depth)?;
            if field.is_packed() {
                packed.extend(content);
            } else {
                write_tagged(bytes, field, &content);
            }
        }
        if !packed.is_empty() {
            write_tagged(bytes, field, &packed);
        }
    } else {
        let content = encode_value(field, json, depth)?;
        let is_zero = kind.wire_type() != WireType::LengthDelimited && content.iter().all(|byte| *byte == 0);
        if has_presence(field) || !(is_zero || content.is_empty()) {
            write_tagged(bytes, field, &content);
        }
    }
    Ok(())
}

fn write_tagged(bytes: &mut Vec<u8>, field: &FieldDescriptor, content: &[u8]) {
    let wire_type = if field.is_group() {
        WireType::StartGroup
    } else if field.is_packed() {
        WireType::LengthDelimited
    } else {
        field.kind().wire_type()
    };
    encode_key(field.number(), wire_type, bytes);
    if wire_type == WireType::LengthDelimited {
        encode_varint(content.len() as u64, bytes);
    }
    bytes.extend(content);
    if field.is_group() {
        encode_key(field.number(), WireType::EndGroup, bytes);
    }
}

/// Encodes one value, without its tag and length.
fn encode_value(field: &FieldDescriptor, json: &Json, depth: usize) -> Result<Vec<u8>, String> {
    let kind = field.kind();
    let content = match (&kind, json) {
        (Kind::Message(message), _) => return encode_nested(message, json, field.full_name(), depth),
        (Kind::String, _) => json.as_str().map(|text| text.as_bytes().to_vec()),
        (Kind::Bytes, _) => json.as_str().and_then(decode_base64),
        (Kind::Bool, Json::Bool(value)) => Some(vec![u8::from(*value)]),
        (_, Json::Null) if can_be_null(&kind) => Some(vec![0]),
        (_, Json::Number(text) | Json::String(text)) => encode_number(&kind, text),
        _ => None,
    };
    content.ok_or_else(|| match kind {
        Kind::Enum(_) => mismatch(field.full_name(), "a constant of its enum", json),
        Kind::Bytes => mismatch(field.full_name(), "a Base64 string", json),
        _ => mismatch(field.full_name(), &format!("{kind:?}"), json),
    })
}

fn encode_number(kind: &Kind, text: &str) -> Option<Vec<u8>> {
    let integer = || text.parse().ok().or_else(|| parse_scaled(text, 0));
    let int32 = || i32::try_from(integer()?).ok().map(i64::from);
    let int64 = || i64::try_from(integer()?).ok();
    let zigzag = |number: i64| ((number << 1) ^ (number >> 63)) as u64;
    let is_special = matches!(text, "NaN" | "Infinity" | "-Infinity");
    let bits = match kind {
        Kind::Double => text
            .parse::<f64>()
            .ok()
            .filter(|float| float.is_finite() || is_special)?
            .to_bits(),
        Kind::Float => text
            .parse::<f32>()
            .ok()
            .filter(|float| float.is_finite() || is_special)?
            .to_bits()
            .into(),
        Kind::Int32 | Kind::Sfixed32 => int32()? as u64,
        Kind::Int64 | Kind::Sfixed64 => int64()? as u64,
        Kind::Uint32 | Kind::Fixed32 => u32::try_from(integer()?).ok()?.into(),
        Kind::Uint64 | Kind::Fixed64 => u64::try_from(integer()?).ok()?,
        Kind::Sint32 => zigzag(int32()?),
        Kind::Sint64 => zigzag(int64()?),
        Kind::Bool => text.parse::<bool>().ok()?.into(),
        Kind::Enum(constants) => constants
            .get_value_by_name(text)
            .map(|constant| i64::from(constant.number()))
            .or_else(int32)? as u64,
        Kind::String | Kind::Bytes | Kind::Message(_) => return None,
    };
    let mut bytes = Vec::new();
    match kind.wire_type() {
        WireType::ThirtyTwoBit => bytes.extend((bits as u32).to_le_bytes()),
        WireType::SixtyFourBit => bytes.extend(bits.to_le_bytes()),
        _ => encode_varint(bits, &mut bytes),
    }
    Some(bytes)
}

/// Returns whether `null` is a value of the type. Otherwise it leaves the field unset.
fn can_be_null(kind: &Kind) -> bool {
    match kind {
        Kind::Message(message) => well_known_name(message) == "Value",
        Kind::Enum(constants) => constants
            .parent_message()
            .is_some_and(|wrapper| well_known_name(&wrapper) == "NullValue"),
        _ => false,
    }
}

fn list_members(members: &Object) -> Vec<(&str, &Json)> {
    members.iter().map(|(name, value)| (name.as_str(), value)).collect()
}

fn mismatch(place: &str, expected: &str, found: &Json) -> String {
    format!("{place}: expected {expected}, but found {:.60}", found.to_string())
}
