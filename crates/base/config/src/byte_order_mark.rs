//! Decodes text files in the encodings that editors, spreadsheets and PowerShell save.

/// Decodes text that starts with a UTF-8 or UTF-16 byte-order mark. Returns `None` if there is no mark.
pub fn decode_marked(bytes: &[u8]) -> Option<String> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => Some(String::from_utf8_lossy(text).into_owned()),
        [0xff, 0xfe, text @ ..] => Some(decode_utf16(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => Some(decode_utf16(text, u16::from_be_bytes)),
        _ => None,
    }
}

fn decode_utf16(text: &[u8], to_unit: fn([u8; 2]) -> u16) -> String {
    let units: Vec<u16> = text.as_chunks().0.iter().copied().map(to_unit).collect();
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in ["\u{feff}aé".as_bytes(), b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"] {
            assert_eq!(decode_marked(bytes).as_deref(), Some("aé"), "{bytes:?}");
        }
        assert_eq!(decode_marked(b"a\xe9"), None);
        assert_eq!(decode_marked(b"\xff\xfea").as_deref(), Some(""));
    }
}
