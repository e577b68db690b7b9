//! Formats distinguished names like Java's `X500Principal.getName()` (RFC 2253). This text is a client's principal, so
//! ACLs must match it.

use bcder::Tag;
use num_bigint::BigUint;

use crate::asn1::{Element, Malformed};

/// Formats a distinguished name with its components in reverse order, as RFC 2253 specifies.
pub(crate) fn to_text(name: &Element) -> Result<String, Malformed> {
    let mut parts = Vec::new();
    for component in name.children().iter().rev() {
        if component.tag != Tag::SET {
            return Err(Malformed);
        }
        let texts: Result<Vec<String>, Malformed> = component.children().iter().map(attribute).collect();
        parts.push(texts?.join("+"));
    }
    Ok(parts.join(","))
}

/// Returns the last common name (CN) in a distinguished name, if there is any.
pub(crate) fn common_name(name: &Element) -> Option<String> {
    let mut attributes = name.children().iter().rev().flat_map(Element::children);
    let found = attributes.find(|attribute| attribute.child(0).and_then(Element::bytes) == Ok(COMMON_NAME))?;
    let value = found.child(1).ok().filter(|value| STRING_TAGS.contains(&value.tag))?;
    let bytes = value.bytes().ok()?;
    Some(if value.tag == Tag::BMP_STRING {
        bmp_text(bytes)
    } else {
        String::from_utf8_lossy(bytes).into_owned()
    })
}

/// Decodes a BMPString.
pub(crate) fn bmp_text(bytes: &[u8]) -> String {
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
    String::from_utf16_lossy(&units)
}

fn attribute(attribute: &Element) -> Result<String, Malformed> {
    let object_id = attribute.child(0)?.bytes()?;
    let value = attribute.child(1)?;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == object_id);
    let name = match keyword {
        // Java decodes all string types as UTF-8 here, even those with another encoding.
        Some((_, keyword)) if STRING_TAGS.contains(&value.tag) => {
            return Ok(format!(
                "{keyword}={}",
                escaped(&String::from_utf8_lossy(value.bytes()?))
            ));
        }
        Some((_, keyword)) => (*keyword).to_owned(),
        None => dotted_oid(object_id)?,
    };
    Ok(format!("{name}=#{}", const_hex::encode(value.to_der())))
}

/// Formats an object identifier whose arcs may exceed 64 bits.
fn dotted_oid(object_id: &[u8]) -> Result<String, Malformed> {
    if object_id.len() > OBJECT_ID_BYTES_MAX || object_id.last().is_none_or(|last| last & 0x80 != 0) {
        return Err(Malformed);
    }
    let mut arcs = Vec::new();
    for digits in object_id.split_inclusive(|byte| byte & 0x80 == 0) {
        let mut arc = digits
            .iter()
            .fold(BigUint::ZERO, |arc, byte| (arc << 7u8) + (byte & 0x7f));
        if arcs.is_empty() {
            let first = (&arc / 40u8).min(2u8.into());
            arc -= &first * 40u8;
            arcs.push(first.to_string());
        }
        arcs.push(arc.to_string());
    }
    Ok(arcs.join("."))
}

fn escaped(text: &str) -> String {
    let is_blank = |c: char| matches!(c, ' ' | '\r');
    let lead = text.len() - text.trim_start_matches(is_blank).len();
    let trail = text.trim_end_matches(is_blank).len();
    let mut escaped = String::with_capacity(text.len());
    for (position, c) in text.char_indices() {
        match c {
            '\0' => escaped.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => escaped.extend(['\\', c]),
            _ if position < lead || position >= trail => escaped.extend(['\\', c]),
            _ => escaped.push(c),
        }
    }
    escaped
}

const OBJECT_ID_BYTES_MAX: usize = 256;
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// The attribute keywords of RFC 2253. Java prints all other attribute types as dotted OIDs.
const KEYWORDS: [(&[u8], &str); 9] = [
    (COMMON_NAME, "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];

/// The string types that Java prints as text.
const STRING_TAGS: [Tag; 6] = [
    Tag::UTF8_STRING,
    Tag::PRINTABLE_STRING,
    Tag::TELETEX_STRING,
    Tag::IA5_STRING,
    Tag::GENERAL_STRING,
    Tag::BMP_STRING,
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has a hex-encoded DER name and the result of `new X500Principal(der).getName()` on OpenJDK 17.
    const JAVA_NAMES: &str = include_str!("../tests/golden/distinguished-names.tsv");

    #[test]
    fn names_are_formatted_as_in_java() {
        let mut count = 0;
        for line in JAVA_NAMES.lines() {
            let (hex, expected) = line.split_once('\t').unwrap();
            let der = const_hex::decode(hex).unwrap();
            let name = Element::parse(&der).unwrap();
            // The fixture uses symbols for line breaks, which Java leaves unescaped.
            let expected = expected.replace('␍', "\r").replace('␊', "\n");
            assert_eq!(to_text(&name).unwrap(), expected, "{hex}");
            count += 1;
        }
        assert_eq!(count, 113);
    }

    #[test]
    fn a_malformed_name_is_an_error() {
        for name in [&[0x30, 2, 0x30, 0][..], &[0x30, 4, 0x31, 2, 0x30, 0]] {
            assert_eq!(to_text(&Element::parse(name).unwrap()), Err(Malformed), "{name:02x?}");
        }
    }

    #[test]
    fn object_identifiers_are_formatted_with_dots() {
        assert_eq!(dotted_oid(&[0x88, 0x37, 3]).unwrap(), "2.999.3");
        let large = [&[0x69, 0x82][..], &[0x80; 8], &[0]].concat();
        assert_eq!(dotted_oid(&large).unwrap(), "2.25.18446744073709551616");
        assert_eq!(dotted_oid(&[0x55, 0x84]), Err(Malformed));
    }
}
