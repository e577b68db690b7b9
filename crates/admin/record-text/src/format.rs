//! The formats of keys and values that need no schema. Numbers are big-endian, as in Kafka's serializers.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_schema::{Guid, JsonWriter};

use crate::raw_protobuf;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Like `Text`, except that data with a schema ID and the records of internal topics are decoded.
    #[default]
    Auto,
    Text,
    Hex,
    Base64,
    Int16,
    Int32,
    Int64,
    Float,
    Double,
    /// 16 bytes. Kafka's `UUIDSerializer` writes text instead, which this format also reads.
    Uuid,
    /// Protobuf without a schema, which can only be decoded.
    Protobuf,
}

impl Format {
    pub const ALL: [Self; 11] = [
        Self::Auto,
        Self::Text,
        Self::Hex,
        Self::Base64,
        Self::Int16,
        Self::Int32,
        Self::Int64,
        Self::Float,
        Self::Double,
        Self::Uuid,
        Self::Protobuf,
    ];
    pub const FIXED_SIZE: [Self; 6] = [
        Self::Int16,
        Self::Int32,
        Self::Int64,
        Self::Float,
        Self::Double,
        Self::Uuid,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Text => "text",
            Self::Hex => "hex",
            Self::Base64 => "base64",
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float => "float",
            Self::Double => "double",
            Self::Uuid => "uuid",
            Self::Protobuf => "protobuf",
        }
    }

    /// Converts bytes to JSON text of at most `bytes_max` bytes. The error is a lowercase clause.
    pub fn decode(self, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut json = JsonWriter::new(bytes_max);
        match self {
            Self::Auto | Self::Text => json.string(str::from_utf8(bytes).map_err(|_| "it is not valid UTF-8")?),
            Self::Hex => json.string(&const_hex::encode(bytes)),
            Self::Base64 => json.bytes(bytes),
            Self::Int16 => json.literal(i16::from_be_bytes(to_array(bytes)?)),
            Self::Int32 => json.literal(i32::from_be_bytes(to_array(bytes)?)),
            Self::Int64 => json.literal(i64::from_be_bytes(to_array(bytes)?)),
            Self::Float => json.float(f32::from_be_bytes(to_array(bytes)?)),
            Self::Double => json.float(f64::from_be_bytes(to_array(bytes)?)),
            Self::Uuid => {
                let from_text = str::from_utf8(bytes).ok().and_then(Guid::parse);
                json.string(&from_text.map_or_else(|| to_array(bytes).map(Guid), Ok)?.to_string())
            }
            Self::Protobuf => raw_protobuf::decode(bytes, &mut json),
        }?;
        Ok(json.into_bytes())
    }

    /// Converts text to bytes. The error is a lowercase clause.
    pub fn encode(self, text: &str) -> Result<Vec<u8>, String> {
        let word = text.trim();
        // A number that is too large would otherwise become infinity.
        let has_digits = || word.contains(|character: char| character.is_ascii_digit());
        let (bytes, expected): (Option<Vec<u8>>, _) = match self {
            Self::Auto | Self::Text => return Ok(text.into()),
            Self::Protobuf => return Err("Protobuf cannot be encoded without a schema".to_owned()),
            Self::Hex => (from_hex(word), "an even number of hex digits"),
            Self::Base64 => (STANDARD.decode(word).ok(), "Base64"),
            Self::Int16 => (
                word.parse().ok().map(|n: i16| n.to_be_bytes().into()),
                "a 16-bit integer",
            ),
            Self::Int32 => (
                word.parse().ok().map(|n: i32| n.to_be_bytes().into()),
                "a 32-bit integer",
            ),
            Self::Int64 => (
                word.parse().ok().map(|n: i64| n.to_be_bytes().into()),
                "a 64-bit integer",
            ),
            Self::Float => {
                let number = word.parse().ok().filter(|n: &f32| n.is_finite() || !has_digits());
                (number.map(|n| n.to_be_bytes().into()), "a 32-bit number such as 1.5")
            }
            Self::Double => {
                let number = word.parse().ok().filter(|n: &f64| n.is_finite() || !has_digits());
                (number.map(|n| n.to_be_bytes().into()), "a 64-bit number such as 1.5")
            }
            Self::Uuid => (Guid::parse(word).map(|uuid| uuid.0.into()), "a UUID with four hyphens"),
        };
        bytes.ok_or_else(|| format!("it is not {expected}"))
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let format = Self::ALL
            .into_iter()
            .find(|format| format.name().eq_ignore_ascii_case(name));
        format.ok_or_else(|| {
            format!(
                "the format {name:?} is unknown; use one of {}",
                Self::ALL.map(Self::name).join(", ")
            )
        })
    }
}

fn to_array<const N: usize>(bytes: &[u8]) -> Result<[u8; N], String> {
    bytes.try_into().map_err(|_| format!("its size is not {N} bytes"))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    const_hex::decode(text.split_whitespace().collect::<String>()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_convert_in_both_directions() {
        for (format, text, hex) in [
            (Format::Int16, "-32768", "8000"),
            (Format::Int32, "3990", "00000f96"),
            (Format::Int64, "9223372036854775807", "7fffffffffffffff"),
            (Format::Float, "0.1", "3dcccccd"),
            (Format::Double, "-Infinity", "fff0000000000000"),
            (Format::Base64, "AP8=", "00ff"),
            (
                Format::Uuid,
                "123e4567-e89b-12d3-a456-426614174000",
                "123e4567e89b12d3a456426614174000",
            ),
        ] {
            let bytes = from_hex(hex).unwrap();
            assert_eq!(format.encode(text).unwrap(), bytes);
            assert_eq!(
                String::from_utf8(format.decode(&bytes, 100).unwrap())
                    .unwrap()
                    .trim_matches('"'),
                text
            );
        }
        for (format, text) in [
            (Format::Int16, "32768"),
            (Format::Int64, "1,000"),
            (Format::Float, "1e39"),
            (Format::Double, "1,5"),
            (Format::Hex, "+f"),
            (Format::Hex, "abc"),
        ] {
            assert!(format.encode(text).is_err(), "{text}");
        }
    }
}
