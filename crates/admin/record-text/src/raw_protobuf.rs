//! Decodes Protobuf without a schema, as a JSON object whose keys are field numbers.
//!
//! The encoding does not record types, so they are guessed. A varint is a signed integer, and a fixed-size field is a
//! floating-point number if its magnitude is plausible. A length-delimited field is text, else a message, else hex.

use klamm_schema::{JsonWriter, WriteResult};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::as_text;

enum WireValue<'a> {
    Varint(i64),
    Fixed32(u32),
    Fixed64(u64),
    Bytes(&'a [u8]),
}

pub(crate) fn decode(bytes: &[u8], json: &mut JsonWriter) -> WriteResult {
    // No message starts with a zero byte, so this is a schema ID and the index of the schema's first message.
    let bytes = if let [0, _, _, _, _, 0, message @ ..] = bytes {
        message
    } else {
        bytes
    };
    write_message(
        parse(bytes).ok_or("it is not a Protobuf message, or it uses groups")?,
        0,
        json,
    )
}

fn parse(mut bytes: &[u8]) -> Option<Vec<(u32, WireValue<'_>)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let value = match wire_type {
            WireType::Varint => WireValue::Varint(decode_varint(&mut bytes).ok()? as i64),
            WireType::ThirtyTwoBit => WireValue::Fixed32(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?)),
            WireType::SixtyFourBit => WireValue::Fixed64(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                WireValue::Bytes(bytes.split_off(..length)?)
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.push((number, value));
    }
    Some(fields)
}

fn write_message(mut fields: Vec<(u32, WireValue<'_>)>, depth: usize, json: &mut JsonWriter) -> WriteResult {
    fields.sort_by_key(|(number, _)| *number);
    json.open('{')?;
    for repeated in fields.chunk_by(|a, b| a.0 == b.0) {
        json.key(&repeated[0].0.to_string())?;
        if let [(_, value)] = repeated {
            write_value(value, depth, json)?;
        } else {
            json.open('[')?;
            repeated
                .iter()
                .try_for_each(|(_, value)| write_value(value, depth, json))?;
            json.close(']')?;
        }
    }
    json.close('}')
}

fn write_value(value: &WireValue<'_>, depth: usize, json: &mut JsonWriter) -> WriteResult {
    let is_plausible = |number: f64| (1e-9..1e15).contains(&number.abs());
    match *value {
        WireValue::Varint(number) => json.literal(number),
        WireValue::Fixed32(bits) if is_plausible(f32::from_bits(bits).into()) => json.float(f32::from_bits(bits)),
        WireValue::Fixed64(bits) if is_plausible(f64::from_bits(bits)) => json.float(f64::from_bits(bits)),
        WireValue::Fixed32(bits) => json.literal(bits),
        WireValue::Fixed64(bits) => json.literal(bits),
        WireValue::Bytes(bytes) => {
            let text = as_text(bytes);
            // A message whose first field is a string starts with the byte of a line feed.
            let may_be_message = depth < DEPTH_MAX && text.is_none_or(|text| text.starts_with('\n'));
            match (may_be_message.then(|| parse(bytes)).flatten(), text) {
                (Some(fields), _) => write_message(fields, depth + 1, json),
                (None, Some(text)) => json.string(text),
                (None, None) => json.string(&const_hex::encode_prefixed(bytes)),
            }
        }
    }
}

/// Each level scans its bytes again, so the depth also limits the time.
const DEPTH_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use crate::Format;

    #[test]
    fn fields_are_shown_by_number() {
        let decode = |bytes: &[u8]| {
            Format::Protobuf
                .decode(bytes, 1000)
                .map(|json| String::from_utf8(json).unwrap())
        };
        assert_eq!(
            decode(b"\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01\x08\x02\x25\0\0\xc0\x3f\x2a\x01\xff").unwrap(),
            r#"{"1": [150, 2], "2": "hi", "3": {"1": 1}, "4": 1.5, "5": "0xff"}"#
        );
        assert_eq!(decode(b"\0\0\0\0\x07\0\x08\x01").unwrap(), r#"{"1": 1}"#);
        for corrupt in [&b"\x08"[..], b"\x12\xff\xff\xff\xff\x0f", b"\0\0", b"\x25\0"] {
            assert!(decode(corrupt).is_err(), "{corrupt:?}");
        }
    }
}
