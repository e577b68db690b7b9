//! A JSON value that preserves the order of keys and the spelling of numbers.
//!
//! A schema's GUID is a hash of its stored text, so that text must equal the output of Jackson, the JSON library of Confluent's
//! registry. `serde_json::Value` cannot produce it, because it reads `1.50` as `1.5`. Here `serde_json` checks the syntax and
//! decodes the strings, and the tree is built from the checked text.

use std::fmt::{self, Write};

use indexmap::IndexMap;
use serde::de::IgnoredAny;

/// A JSON value. `Display` prints it compactly, with Jackson's escapes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// The number as it was written.
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Object),
}

/// The members of an object. A repeated key keeps its first position and its last value.
pub(crate) type Object = IndexMap<String, Json>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("invalid JSON: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("invalid JSON: the text is empty")]
    Empty,
    #[error("the JSON text is nested more than {0} levels deep")]
    TooDeep(usize),
    #[error("invalid JSON: there is text after the value")]
    TrailingText,
    #[error("the member {0:.100?} occurs twice; remove one")]
    Repeated(String),
}

impl Json {
    /// Parses the first value in `text`, after any byte order mark. Also returns the remaining text, without leading whitespace.
    pub(crate) fn parse_prefix(text: &str, depth_max: usize) -> Result<(Self, &str), JsonError> {
        Self::parse(text, depth_max, true)
    }

    /// Parses the text of a payload. A repeated member is an error, because parsers differ in which value they keep.
    pub(crate) fn parse_payload(text: &str, depth_max: usize) -> Result<Self, String> {
        let parsed = Self::parse(text, depth_max, false);
        let whole = parsed.and_then(|(value, rest)| rest.is_empty().then_some(value).ok_or(JsonError::TrailingText));
        whole.map_err(|error| error.to_string())
    }

    fn parse(text: &str, depth_max: usize, allows_repeated: bool) -> Result<(Self, &str), JsonError> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
        values.next().ok_or(JsonError::Empty)??;
        let mut builder = TreeBuilder {
            rest: text,
            depth_max,
            allows_repeated,
        };
        let value = builder.read_value(0)?;
        Ok((value, builder.rest.trim_ascii_start()))
    }

    /// Returns a member, or `None` if it is absent or this is not an object.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.as_object()?.get(key)
    }

    pub(crate) fn as_number(&self) -> Option<&str> {
        match self {
            Self::Number(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn as_array(&self) -> Option<&[Self]> {
        match self {
            Self::Array(items) => Some(items),
            _ => None,
        }
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        match self {
            Self::Object(members) => Some(members),
            _ => None,
        }
    }

    /// Sorts the keys at every level by UTF-16 code units, which is Java's order of strings.
    pub(crate) fn sort_keys(&mut self) {
        self.visit_mut(&mut |value| {
            if let Self::Object(members) = value {
                members.sort_by(|left, _, right, _| left.encode_utf16().cmp(right.encode_utf16()));
            }
        });
    }

    /// Calls `visit` on this value and then on every value inside it.
    pub(crate) fn visit_mut(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        visit(self);
        match self {
            Self::Array(items) => items.iter_mut().for_each(|item| item.visit_mut(visit)),
            Self::Object(members) => members.values_mut().for_each(|member| member.visit_mut(visit)),
            _ => {}
        }
    }
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl fmt::Display for Json {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = |index| if index == 0 { "" } else { "," };
        match self {
            Self::Null => output.write_str("null"),
            Self::Bool(value) => write!(output, "{value}"),
            Self::Number(text) => output.write_str(text),
            Self::String(text) => Quoted(text).fmt(output),
            Self::Array(items) => {
                output.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(output, "{}{item}", separator(index))?;
                }
                output.write_char(']')
            }
            Self::Object(members) => {
                output.write_char('{')?;
                for (index, (key, value)) in members.iter().enumerate() {
                    write!(output, "{}{}:{value}", separator(index), Quoted(key))?;
                }
                output.write_char('}')
            }
        }
    }
}

/// Prints a JSON string. Unlike `serde_json`, Jackson writes hexadecimal escapes in uppercase.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        output.write_char('"')?;
        for character in self.0.chars() {
            match character {
                '"' | '\\' => write!(output, "\\{character}"),
                '\u{8}' => output.write_str("\\b"),
                '\t' => output.write_str("\\t"),
                '\n' => output.write_str("\\n"),
                '\u{c}' => output.write_str("\\f"),
                '\r' => output.write_str("\\r"),
                _ if character < ' ' => write!(output, "\\u{:04X}", u32::from(character)),
                _ => output.write_char(character),
            }?;
        }
        output.write_char('"')
    }
}

/// Builds the tree from text that is known to be valid, so commas and colons count as whitespace.
struct TreeBuilder<'a> {
    rest: &'a str,
    depth_max: usize,
    allows_repeated: bool,
}

impl TreeBuilder<'_> {
    fn read_value(&mut self, depth: usize) -> Result<Json, JsonError> {
        if depth > self.depth_max {
            return Err(JsonError::TooDeep(self.depth_max));
        }
        if self.skip_token('[') {
            let mut items = Vec::new();
            while !self.skip_token(']') {
                items.push(self.read_value(depth + 1)?);
            }
            return Ok(Json::Array(items));
        }
        if self.skip_token('{') {
            let mut members = Object::new();
            while !self.skip_token('}') {
                let name = self.read_string()?;
                if !self.allows_repeated && members.contains_key(&name) {
                    return Err(JsonError::Repeated(name));
                }
                members.insert(name, self.read_value(depth + 1)?);
            }
            return Ok(Json::Object(members));
        }
        if self.rest.starts_with('"') {
            return self.read_string().map(Json::String);
        }
        let is_delimiter =
            |character: char| !character.is_ascii_alphanumeric() && !matches!(character, '+' | '-' | '.');
        let (token, rest) = self
            .rest
            .split_at(self.rest.find(is_delimiter).unwrap_or(self.rest.len()));
        self.rest = rest;
        match token {
            "" => Err(JsonError::Empty),
            "null" => Ok(Json::Null),
            "true" | "false" => Ok(Json::Bool(token == "true")),
            _ => Ok(Json::Number(token.to_owned())),
        }
    }

    fn read_string(&mut self) -> Result<String, JsonError> {
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter();
        let string = strings.next().ok_or(JsonError::Empty)??;
        self.rest = self.rest.get(strings.byte_offset()..).unwrap_or_default();
        Ok(string)
    }

    /// Advances to the next token, and past it if it is `token`.
    fn skip_token(&mut self, token: char) -> bool {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r', ',', ':']);
        let after = self.rest.strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }
}

/// Replaces `/* */` and `//` comments with spaces, which keeps the positions in error messages. Avro allows such comments.
pub(crate) fn blank_comments(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(['"', '/']) {
        let (before, token) = rest.split_at(start);
        let length = if token.starts_with("//") {
            Some(token.find(['\n', '\r']).unwrap_or(token.len()))
        } else if let Some(comment) = token.strip_prefix("/*") {
            comment.find("*/").map(|end| end + "/**/".len())
        } else {
            let mut strings = serde_json::Deserializer::from_str(token).into_iter::<IgnoredAny>();
            strings.next().and_then(Result::ok).map(|_| strings.byte_offset())
        };
        // The parser reports a malformed token.
        let Some((token, after)) = length.and_then(|length| token.split_at_checked(length)) else {
            break;
        };
        output.push_str(before);
        if token.starts_with('"') {
            output.push_str(token);
        } else {
            output.extend(token.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        }
        rest = after;
    }
    output + rest
}
