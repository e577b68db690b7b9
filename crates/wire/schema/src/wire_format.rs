//! The schema ID that Confluent's serializers write before a key or value, or into a record header.
//!
//! ```text
//! prefix:  0, ID (4 bytes, big-endian), Protobuf message indexes, payload
//! header:  0, ID or 1, GUID (16 bytes), then Protobuf message indexes
//! ```
//!
//! The message indexes are a count and a path through the nested messages, all zigzag varints. A count of 0 stands for the
//! path `[0]`. Parsing does not allocate, because a broker does it for every record of a validated topic.

use std::fmt;

use prost::encoding::{decode_varint, encode_varint};

use crate::SchemaType;
use crate::limits::DEPTH_MAX;

/// A key or value with its schema ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    pub id: SchemaId,
    /// The bytes after the ID in the header, or `None` if the ID was a prefix.
    pub header_rest: Option<&'a [u8]>,
    /// The key or value, without the five bytes of a prefix.
    pub body: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Number(i32),
    Guid(Guid),
}

/// The hash that identifies a schema in every registry. It displays like a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guid(pub [u8; 16]);

/// A serialized key or value that has no schema ID yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedPayload {
    /// The path to the Protobuf message. It is empty for the other formats.
    pub indexes: Vec<usize>,
    pub bytes: Vec<u8>,
}

/// The content of an [`Envelope`], once the type of its schema is known.
#[derive(Clone, Copy)]
pub(crate) struct Payload<'a> {
    /// Well-formed message indexes, without their count.
    indexes: &'a [u8],
    pub(crate) bytes: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Finds the schema ID of a key or value. `header` is the value of the record's last schema ID header for that part.
    /// As in deserializers, a header takes precedence even if it is malformed.
    #[inline]
    pub fn parse(header: Option<&'a [u8]>, data: &'a [u8]) -> Option<Self> {
        let Some(header) = header else {
            let (id, body) = SchemaId::from_prefix(data)?;
            return Some(Self {
                id,
                header_rest: None,
                body,
            });
        };
        let (id, rest) = SchemaId::from_header(header)?;
        Some(Self {
            id,
            header_rest: Some(rest),
            body: data,
        })
    }

    /// Returns the encoded Protobuf message indexes with their count, or `None` if they are malformed.
    pub fn message_indexes(&self) -> Option<&'a [u8]> {
        let bytes = self.header_rest.unwrap_or(self.body);
        let (_, rest) = split_indexes(bytes)?;
        bytes.get(..bytes.len() - rest.len())
    }

    /// Separates the message indexes from the payload. Returns `None` if they are malformed.
    pub(crate) fn payload(&self, schema_type: SchemaType) -> Option<Payload<'a>> {
        let (indexes, bytes) = match (schema_type, self.header_rest) {
            (SchemaType::Protobuf, None) => split_indexes(self.body)?,
            (SchemaType::Protobuf, Some(rest)) => (split_indexes(rest)?.0, self.body),
            _ => (&[][..], self.body),
        };
        Some(Payload { indexes, bytes })
    }
}

impl SchemaId {
    /// Splits the schema ID from the start of a key or value. Registries assign only positive IDs, so a small 64-bit
    /// number, which starts with five zero bytes, is not mistaken for a prefix.
    #[inline]
    pub fn from_prefix(data: &[u8]) -> Option<(Self, &[u8])> {
        let (number, rest) = data.strip_prefix(&[0])?.split_first_chunk()?;
        let number = i32::from_be_bytes(*number);
        (number > 0).then_some((Self::Number(number), rest))
    }

    /// Splits the schema ID from the value of a schema ID header.
    #[inline]
    pub fn from_header(header: &[u8]) -> Option<(Self, &[u8])> {
        let Some(versioned) = header.strip_prefix(&[1]) else {
            return Self::from_prefix(header);
        };
        let (guid, rest) = versioned.split_first_chunk()?;
        Some((Self::Guid(Guid(*guid)), rest))
    }
}

impl Guid {
    /// Parses the hyphenated form, in either case.
    pub fn parse(text: &str) -> Option<Self> {
        if !text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
            return None;
        }
        let mut digits = text.chars().filter(|character| *character != '-');
        let number = digits.try_fold(0, |number: u128, digit| {
            Some(number << 4 | u128::from(digit.to_digit(16)?))
        })?;
        Some(Self(number.to_be_bytes()))
    }
}

impl EncodedPayload {
    /// Returns the complete key or value, with `id` as its prefix.
    pub fn with_prefix(&self, id: i32) -> Vec<u8> {
        let mut data = self.header(SchemaId::Number(id));
        data.extend(&self.bytes);
        data
    }

    /// Returns the value of the schema ID header. The key or value is then [`Self::bytes`].
    pub fn header(&self, id: SchemaId) -> Vec<u8> {
        let mut header = match id {
            SchemaId::Number(number) => [&[0][..], &number.to_be_bytes()].concat(),
            SchemaId::Guid(guid) => [&[1][..], &guid.0].concat(),
        };
        match self.indexes.as_slice() {
            [] => {}
            [0] => header.push(0),
            path => {
                for number in [path.len()].iter().chain(path) {
                    encode_varint((*number as u64) << 1, &mut header);
                }
            }
        }
        header
    }
}

impl Payload<'_> {
    /// Returns the path to the Protobuf message, which has at least one index.
    pub(crate) fn indexes(self) -> impl Iterator<Item = usize> + Clone {
        let mut rest = self.indexes;
        std::iter::from_fn(move || read_index(&mut rest))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "schema ID {number}"),
            Self::Guid(guid) => write!(f, "schema GUID {guid}"),
        }
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = *b"00000000-0000-0000-0000-000000000000";
        let nibbles = self.0.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        for (digit, nibble) in text.iter_mut().filter(|digit| **digit != b'-').zip(nibbles) {
            *digit = b"0123456789abcdef"[usize::from(nibble)];
        }
        f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

fn split_indexes(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let count = read_index(&mut bytes).filter(|count| *count <= DEPTH_MAX)?;
    if count == 0 {
        return Some((&[0], bytes));
    }
    let mut rest = bytes;
    for _ in 0..count {
        read_index(&mut rest)?;
    }
    bytes.split_at_checked(bytes.len() - rest.len())
}

fn read_index(bytes: &mut &[u8]) -> Option<usize> {
    // `decode_varint` allocates its error, so the regular end of the indexes must not reach it.
    bytes.first()?;
    let zigzag = decode_varint(bytes).ok().filter(|zigzag| zigzag % 2 == 0)?;
    usize::try_from(zigzag / 2).ok()
}

pub const KEY_SCHEMA_ID_HEADER: &str = "__key_schema_id";
pub const VALUE_SCHEMA_ID_HEADER: &str = "__value_schema_id";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zero_byte_and_a_positive_id_are_a_prefix() {
        assert_eq!(
            SchemaId::from_prefix(b"\0\0\0\x01\x02x"),
            Some((SchemaId::Number(258), &b"x"[..]))
        );
        for other in [
            &b""[..],
            b"\0\0\0\x01",
            b"text!",
            b"\0\xff\0\0\0",
            &42_i64.to_be_bytes(),
            &[1; 17],
        ] {
            assert_eq!(SchemaId::from_prefix(other), None, "{other:?}");
        }
        assert_eq!(Envelope::parse(Some(&[1; 16]), b"\0\0\0\0\x01"), None);
    }

    #[test]
    fn a_guid_has_the_form_of_a_uuid() {
        let text = "0f524ea1-b91e-7317-3d93-8ade36c1db32";
        assert_eq!(Guid::parse(&text.to_uppercase()).unwrap().to_string(), text);
        for other in [text.replace('-', ""), text.replace('0', "+"), text.replace("0f", "é")] {
            assert_eq!(Guid::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn message_indexes_follow_the_id_in_a_prefix_or_a_header() {
        for (indexes, expected) in [(vec![0], &[0][..]), (vec![1, 0, 64], &[6, 2, 0, 0x80, 1])] {
            let encoded = EncodedPayload {
                indexes,
                bytes: vec![9],
            };
            let prefixed = encoded.with_prefix(7);
            assert_eq!(prefixed, [&[0, 0, 0, 0, 7], expected, &[9]].concat());
            let header = encoded.header(SchemaId::Guid(Guid([3; 16])));
            for envelope in [Envelope::parse(None, &prefixed), Envelope::parse(Some(&header), &[9])] {
                let payload = envelope.unwrap().payload(SchemaType::Protobuf).unwrap();
                assert_eq!(payload.indexes().collect::<Vec<_>>(), encoded.indexes);
                assert_eq!(payload.bytes, [9]);
            }
        }
        for malformed in [&[][..], &[1], &[4, 0], &[2, 1], &[0x80]] {
            assert_eq!(split_indexes(malformed), None, "{malformed:?}");
        }
    }
}
