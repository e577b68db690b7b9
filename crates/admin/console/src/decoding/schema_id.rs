//! The schema ID that Confluent's serializers write before a key or value, or into a record header.
//!
//! ```text
//! prefix:  0, ID (4 bytes, big-endian), Protobuf message indexes, payload
//! header:  0, ID or 1, GUID (16 bytes), then Protobuf message indexes
//! ```

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaId {
    Number(i32),
    Guid(u128),
}

impl SchemaId {
    /// Splits the schema ID from the start of a key or value. Registries assign only positive IDs, so a small 64-bit
    /// number, which starts with five zero bytes, is not mistaken for a prefix.
    pub(crate) fn from_prefix(payload: &[u8]) -> Option<(Self, &[u8])> {
        let (number, rest) = payload.strip_prefix(&[0])?.split_first_chunk()?;
        let number = i32::from_be_bytes(*number);
        (number > 0).then_some((Self::Number(number), rest))
    }

    /// Splits the schema ID from the value of a `__key_schema_id` or `__value_schema_id` header.
    pub(super) fn from_header(header: &[u8]) -> Option<(Self, &[u8])> {
        let Some(versioned) = header.strip_prefix(&[1]) else {
            return Self::from_prefix(header);
        };
        let (guid, rest) = versioned.split_first_chunk()?;
        Some((Self::Guid(u128::from_be_bytes(*guid)), rest))
    }

    /// Returns the path of the schema in the registry's REST API.
    pub(super) fn path(self) -> String {
        match self {
            Self::Number(number) => format!("/schemas/ids/{number}"),
            Self::Guid(guid) => format!("/schemas/guids/{}", hyphenate(guid)),
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "schema ID {number}"),
            Self::Guid(guid) => write!(f, "schema GUID {}", hyphenate(*guid)),
        }
    }
}

fn hyphenate(guid: u128) -> String {
    let mut digits = format!("{guid:032x}");
    for position in [20, 16, 12, 8] {
        digits.insert(position, '-');
    }
    digits
}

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
        let (id, _) = SchemaId::from_header(&[1; 17]).unwrap();
        assert_eq!(id.path(), "/schemas/guids/01010101-0101-0101-0101-010101010101");
        assert_eq!(SchemaId::from_header(&[1; 16]), None);
    }
}
