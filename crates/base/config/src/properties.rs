//! Reads and writes the `.properties` format of `java.util.Properties`. Each line is `key=value`, `key: value` or `key
//! value`, in ISO 8859-1 with `\uXXXX` escapes. A trailing backslash continues a line, and `#` or `!` starts a comment
//! line.
//!
//! A key that appears more than once keeps the position of its first appearance and takes the value of its last appearance.

use std::fmt::Write as _;

/// Keys and values with the lines they came from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    entries: Vec<Property>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    pub key: String,
    pub value: String,
    /// The 1-based line on which the entry starts, or 0 if it did not come from a file.
    pub line: u32,
    /// The configured text, if a config provider has substituted a variable in it.
    pub(crate) unresolved: Option<String>,
}

/// A syntax error that Java would also reject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct PropertiesError {
    pub line: u32,
    pub reason: &'static str,
}

impl Properties {
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the contents of a properties file.
    pub fn parse(bytes: &[u8]) -> Result<Self, PropertiesError> {
        Self::from_lines(LogicalLines::new(bytes, |line| {
            line.iter().map(|byte| char::from(*byte)).collect()
        }))
    }

    /// Like [`Self::parse`], but a byte-order mark selects the encoding. Java would make the mark part of the first key.
    pub fn parse_client_file(bytes: &[u8]) -> Result<Self, PropertiesError> {
        // `encoding_rs` cannot decode the default, because its ISO 8859-1 is Windows-1252, which differs from 0x80 to 0x9F.
        match encoding_rs::Encoding::for_bom(bytes) {
            Some(_) => Self::parse_text(&crate::decode_text(bytes)),
            None => Self::parse(bytes),
        }
    }

    /// Parses text that is already decoded, as Java does when it loads from a `Reader`.
    pub fn parse_text(text: &str) -> Result<Self, PropertiesError> {
        Self::from_lines(LogicalLines::new(text.as_bytes(), |line| {
            String::from_utf8_lossy(line).into_owned()
        }))
    }

    fn from_lines(lines: LogicalLines<'_>) -> Result<Self, PropertiesError> {
        let mut properties = Self::new();
        for (line, text) in lines {
            let (key, value) = split_key(&text);
            let unescape = |text| unescape(text).map_err(|reason| PropertiesError { line, reason });
            properties.put(Property {
                key: unescape(key)?,
                value: unescape(value)?,
                line,
                unresolved: None,
            });
        }
        Ok(properties)
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries
            .iter()
            .find(|entry| entry.key == key)
            .map(|entry| entry.value.as_str())
    }

    pub fn contains(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Sets a key that does not come from a file.
    pub fn set(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.put(Property {
            key: key.into(),
            value: value.into(),
            line: 0,
            unresolved: None,
        });
    }

    /// Replaces the value of `property` with the result of substituting its config provider variables.
    pub(crate) fn set_resolved(&mut self, property: &Property, value: String) {
        self.put(Property {
            key: property.key.clone(),
            value,
            line: property.line,
            unresolved: Some(property.value.clone()),
        });
    }

    pub fn remove(&mut self, key: &str) {
        self.entries.retain(|entry| entry.key != key);
    }

    /// Adds the properties of `other`, replacing the values of keys that are already set.
    pub fn extend(&mut self, other: &Self) {
        for entry in &other.entries {
            self.put(entry.clone());
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Property> {
        self.entries.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn put(&mut self, property: Property) {
        match self.entries.iter_mut().find(|entry| entry.key == property.key) {
            Some(entry) => *entry = property,
            None => self.entries.push(property),
        }
    }

    /// Serializes the properties, one key per line, in a form that [`Properties::parse`] reads back.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for entry in &self.entries {
            escape(&entry.key, true, &mut text);
            text.push('=');
            escape(&entry.value, false, &mut text);
            text.push('\n');
        }
        text
    }
}

impl FromIterator<(String, String)> for Properties {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Self {
        let mut properties = Self::new();
        for (key, value) in pairs {
            properties.set(key, value);
        }
        properties
    }
}

/// An iterator over logical lines: natural lines joined at backslash continuations, without comments and blank lines.
/// In ISO 8859-1, each byte decodes to the code point with the same value.
struct LogicalLines<'a> {
    rest: &'a [u8],
    line: u32,
    /// Decodes all or part of a line. Line terminators, whitespace and backslashes are single bytes in either encoding.
    decode: fn(&[u8]) -> String,
}

impl<'a> LogicalLines<'a> {
    fn new(bytes: &'a [u8], decode: fn(&[u8]) -> String) -> Self {
        Self {
            rest: bytes,
            line: 0,
            decode,
        }
    }

    /// Returns the next natural line without its terminator (`\n`, `\r` or `\r\n`).
    fn natural_line(&mut self) -> Option<&'a [u8]> {
        if self.rest.is_empty() {
            return None;
        }
        self.line += 1;
        let end = self
            .rest
            .iter()
            .position(|byte| matches!(byte, b'\n' | b'\r'))
            .unwrap_or(self.rest.len());
        let (line, after) = self.rest.split_at(end);
        self.rest = after.strip_prefix(b"\r\n").or(after.get(1..)).unwrap_or_default();
        Some(line)
    }
}

impl Iterator for LogicalLines<'_> {
    type Item = (u32, String);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let mut natural = trim_start(self.natural_line()?);
            if matches!(natural.first(), None | Some(b'#' | b'!')) {
                continue;
            }
            let first_line = self.line;
            let mut text = String::new();
            loop {
                let is_continued = natural.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1;
                let length = natural.len() - usize::from(is_continued);
                text.push_str(&(self.decode)(natural.get(..length).unwrap_or_default()));
                // A continuation line is never treated as a comment. A backslash at the end of the file is dropped, because
                // no line follows.
                match is_continued.then(|| self.natural_line()).flatten() {
                    Some(line) => natural = trim_start(line),
                    None => break,
                }
            }
            if !text.is_empty() {
                return Some((first_line, text));
            }
        }
    }
}

fn trim_start(line: &[u8]) -> &[u8] {
    let blanks = line.iter().take_while(|byte| is_blank(char::from(**byte))).count();
    line.get(blanks..).unwrap_or_default()
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Splits a line at the first unescaped `=`, `:` or whitespace. One `=` or `:` may follow the whitespace.
fn split_key(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let mut key_end = line.len();
    for (index, c) in line.char_indices() {
        if !is_escaped && (c == '=' || c == ':' || is_blank(c)) {
            key_end = index;
            break;
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    let (key, rest) = line.split_at_checked(key_end).unwrap_or((line, ""));
    let rest = rest.trim_start_matches(is_blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(is_blank))
}

/// Resolves escape sequences. `\uXXXX` is a UTF-16 code unit: surrogate pairs are combined and lone surrogates replaced.
fn unescape(text: &str) -> Result<String, &'static str> {
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let c = match c {
            '\\' => match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some('u') => {
                    units.push(unicode_escape(&mut chars).ok_or("Malformed \\uxxxx encoding.")?);
                    continue;
                }
                Some(other) => other,
                None => break,
            },
            plain => plain,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    Ok(String::from_utf16_lossy(&units))
}

fn unicode_escape(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    let mut unit: u16 = 0;
    for _ in 0..4 {
        let digit = chars.next()?.to_digit(16)?;
        unit = unit << 4 | u16::try_from(digit).ok()?;
    }
    Some(unit)
}

fn escape(text: &str, is_key: bool, out: &mut String) {
    for (index, c) in text.chars().enumerate() {
        match c {
            ' ' if is_key || index == 0 => out.push_str("\\ "),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\x0c' => out.push_str("\\f"),
            '\\' => out.push_str("\\\\"),
            '=' | ':' | '#' | '!' if is_key => {
                out.push('\\');
                out.push(c);
            }
            ' '..='~' => out.push(c),
            _ => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    // Writing into a String cannot fail.
                    let _ = write!(out, "\\u{unit:04X}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_as_in_java() {
        let check = |text: &[u8], expected: &[(&str, &str)]| {
            let parsed = Properties::parse(text).unwrap();
            let parsed: Vec<(&str, &str)> = parsed.iter().map(|e| (e.key.as_str(), e.value.as_str())).collect();
            assert_eq!(parsed, expected, "{}", text.escape_ascii());
        };
        check(b"", &[]);
        check(b"a=b", &[("a", "b")]);
        check(b"a = b ", &[("a", "b ")]);
        check(b"a:b\nc d\ne\t:\tf", &[("a", "b"), ("c", "d"), ("e", "f")]);
        check(b"a==b\na2= =b", &[("a", "=b"), ("a2", "=b")]);
        check(b"# c\n  ! c\n\n a=1\r\nb=2\rc=3", &[("a", "1"), ("b", "2"), ("c", "3")]);
        check(b"a=1,\\\n   2,\\\r\n#3", &[("a", "1,2,#3")]);
        check(b"a=1\\", &[("a", "1")]);
        check(b"a=c:\\\\\nb=2", &[("a", "c:\\"), ("b", "2")]);
        check(b"a\\ b\\=c=\\t\\x", &[("a b=c", "\tx")]);
        check(b"key", &[("key", "")]);
        check(b"a=1\nb=2\na=3", &[("a", "3"), ("b", "2")]);
        check(b"a=\xe4\x80", &[("a", "\u{e4}\u{80}")]);
        check(b"a=\\u00e4\\uD83D\\uDE00", &[("a", "\u{e4}\u{1f600}")]);
        check(b"\\\n\\\na=1", &[("a", "1")]);
        check(b"=x", &[("", "x")]);
    }

    #[test]
    fn decoded_text_keeps_non_ascii_characters() {
        let parsed = Properties::parse_text("a=\u{e4}\u{1f600}\\\n  \\u00e4\\\u{fc}").unwrap();
        assert_eq!(parsed.get("a"), Some("\u{e4}\u{1f600}\u{e4}\u{fc}"));
    }

    #[test]
    fn lines_are_counted_and_bad_escapes_rejected() {
        let parsed = Properties::parse(b"\n#\na=1\\\n2\nb=3\n").unwrap();
        let lines: Vec<(&str, u32)> = parsed.iter().map(|entry| (entry.key.as_str(), entry.line)).collect();
        assert_eq!(lines, [("a", 3), ("b", 5)]);
        let error = Properties::parse(b"a=1\nb=\\u12g4").unwrap_err();
        assert_eq!(error.to_string(), "line 2: Malformed \\uxxxx encoding.");
        assert!(Properties::parse(b"b=\\u12").is_err());
    }

    #[test]
    fn serialized_properties_parse_to_the_same_values() {
        let mut properties = Properties::new();
        properties.set("a b:=#", "  x=y\\z\n\u{e4}\u{1f600} ");
        properties.set("c", "");
        let parsed = Properties::parse(properties.to_text().as_bytes()).unwrap();
        let pairs = |from: &Properties| {
            from.iter()
                .map(|e| (e.key.clone(), e.value.clone()))
                .collect::<Vec<_>>()
        };
        assert_eq!(pairs(&parsed), pairs(&properties));
    }
}
