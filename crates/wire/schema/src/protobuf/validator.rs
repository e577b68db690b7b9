//! Checks a payload in one pass, without building its values.
//!
//! Wire types, lengths, UTF-8 and required fields are checked. Unknown fields and enum numbers are valid, as they are for every
//! Protobuf parser. If a payload splits a nested message into several parts, each part must have the required fields.

use std::collections::{BTreeMap, BTreeSet};

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use crate::limits::{MESSAGE_DEPTH_MAX, too_deep};

/// The required fields by the full name of their message.
pub(super) type RequiredFields = BTreeMap<String, Vec<FieldDescriptor>>;

/// Checks a message, and returns the cost of decoding it, in units that are comparable to bytes of JSON.
pub(super) fn validate_message(
    descriptor: &MessageDescriptor,
    mut bytes: &[u8],
    required: &RequiredFields,
) -> Result<usize, String> {
    let mut validator = Validator {
        required,
        depth: 0,
        cost: 0,
        failed_field: None,
    };
    match (
        validator.check_message(Some(descriptor), &mut bytes, None),
        validator.failed_field,
    ) {
        (Ok(()), _) => Ok(validator.cost),
        (Err(reason), Some(field)) => Err(format!("field {}: {reason}", field.full_name())),
        (Err(reason), None) => Err(reason),
    }
}

struct Validator<'a> {
    required: &'a RequiredFields,
    depth: usize,
    cost: usize,
    /// The innermost field that contains the error.
    failed_field: Option<FieldDescriptor>,
}

impl Validator<'_> {
    /// Consumes a message up to the end of `bytes`, or up to the end of `group`. An unknown group has no descriptor.
    fn check_message(
        &mut self,
        descriptor: Option<&MessageDescriptor>,
        bytes: &mut &[u8],
        group: Option<u32>,
    ) -> Result<(), String> {
        if self.depth == MESSAGE_DEPTH_MAX {
            return Err(too_deep(MESSAGE_DEPTH_MAX));
        }
        self.depth += 1;
        self.cost += MESSAGE_COST;
        let mut present = BTreeSet::new();
        while group.is_some() || !bytes.is_empty() {
            let (number, wire_type) = decode_key(bytes).map_err(|_| "a field tag is malformed")?;
            if wire_type == WireType::EndGroup && group == Some(number) {
                break;
            }
            let Some(field) = descriptor.and_then(|descriptor| descriptor.get_field(number)) else {
                self.read_value(number, wire_type, bytes)?;
                continue;
            };
            if field.cardinality() == Cardinality::Required {
                present.insert(number);
            }
            if let Err(reason) = self.check_field(&field, wire_type, bytes) {
                self.failed_field.get_or_insert(field);
                return Err(reason);
            }
        }
        self.depth -= 1;
        let required = descriptor.and_then(|descriptor| self.required.get(descriptor.full_name()));
        match required
            .into_iter()
            .flatten()
            .find(|field| !present.contains(&field.number()))
        {
            Some(missing) => Err(format!("the required field {} is missing", missing.full_name())),
            None => Ok(()),
        }
    }

    fn check_field(&mut self, field: &FieldDescriptor, wire_type: WireType, bytes: &mut &[u8]) -> Result<(), String> {
        // For each member of a oneof, the decoder clears all others.
        self.cost += field.containing_oneof().map_or(0, |oneof| oneof.fields().len() / 8);
        let kind = field.kind();
        // A group that was registered in a descriptor is stored as a message field.
        if let (Kind::Message(message), WireType::StartGroup) = (&kind, wire_type) {
            return self.check_message(Some(message), bytes, Some(field.number()));
        }
        let expected = if field.is_group() {
            WireType::StartGroup
        } else {
            kind.wire_type()
        };
        let is_packed =
            wire_type != expected && wire_type == WireType::LengthDelimited && field.is_list() && !field.is_group();
        if wire_type != expected && !is_packed {
            return Err(format!(
                "the wire type is {}, but the schema requires {}",
                wire_type as u8, expected as u8
            ));
        }
        let mut content = self.read_value(field.number(), wire_type, bytes)?;
        while is_packed && !content.is_empty() {
            self.read_value(field.number(), expected, &mut content)?;
        }
        match &kind {
            Kind::Message(message) => self.check_message(Some(message), &mut content, None),
            Kind::String if std::str::from_utf8(content).is_err() => Err("the string is not valid UTF-8".to_owned()),
            _ => Ok(()),
        }
    }

    /// Consumes a value and returns its content, which is empty for a varint or group.
    fn read_value<'b>(&mut self, number: u32, wire_type: WireType, bytes: &mut &'b [u8]) -> Result<&'b [u8], String> {
        self.cost += VALUE_COST;
        let length = match wire_type {
            WireType::Varint => decode_varint(bytes).map(|_| 0).map_err(|_| "a varint is malformed")?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => decode_varint(bytes).map_err(|_| "a length is malformed")?,
            WireType::StartGroup => self.check_message(None, bytes, Some(number)).map(|()| 0)?,
            WireType::EndGroup => return Err(format!("group {number} is closed without being open")),
        };
        let content = usize::try_from(length)
            .ok()
            .and_then(|length| bytes.split_off(..length));
        content.ok_or_else(|| "the payload is truncated".to_owned())
    }
}

const VALUE_COST: usize = 3;
const MESSAGE_COST: usize = 16;
