//! Decodes text files as editors, spreadsheets and PowerShell save them: UTF-8, or UTF-16 with a byte-order mark.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Returns the text without its byte-order mark. Malformed bytes become U+FFFD, as in Java.
pub fn decode_text(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Like [`decode_text`], but returns `None` if any bytes are malformed.
pub fn decode_valid_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    (!is_malformed).then_some(text)
}
