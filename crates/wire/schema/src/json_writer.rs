//! Writes decoded records as JSON text, with limits on size and nesting.
//!
//! A few bytes of Avro or Protobuf can describe billions of values, so the limits apply while the text is written. The text
//! has a space after each colon and comma, as the console shows it, so that text copied from a page can be searched.

use std::fmt::{Display, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::limits::{JSON_BYTES_MAX, PAYLOAD_DEPTH_MAX, too_deep};

pub struct JsonWriter {
    text: String,
    bytes_max: usize,
    depth: usize,
    needs_comma: bool,
    /// The number of values that the decoder visited without writing them. Each counts as one byte of output.
    skipped: usize,
}

/// The result of a write. The error names the limit that was exceeded.
pub type WriteResult = Result<(), String>;

impl JsonWriter {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            text: String::new(),
            bytes_max,
            depth: 0,
            needs_comma: false,
            skipped: 0,
        }
    }

    /// Writes a number, a boolean or `null`.
    pub fn literal(&mut self, literal: impl Display) -> WriteResult {
        self.start_value();
        let _ = write!(self.text, "{literal}");
        self.check_size()
    }

    /// Writes a floating-point number. JSON has no literals for infinity and NaN, so they become strings.
    pub fn float<T: Copy + Into<f64> + std::fmt::Debug>(&mut self, number: T) -> WriteResult {
        match number.into() {
            f64::INFINITY => self.string("Infinity"),
            f64::NEG_INFINITY => self.string("-Infinity"),
            wide if wide.is_nan() => self.string("NaN"),
            _ => self.literal(format_args!("{number:?}")),
        }
    }

    /// Writes a string. Characters that are invisible or change the direction of the text are escaped.
    pub fn string(&mut self, text: &str) -> WriteResult {
        self.start_value();
        self.text.push('"');
        for character in text.chars() {
            match character {
                '"' | '\\' => self.text.extend(['\\', character]),
                '\n' => self.text.push_str("\\n"),
                '\t' => self.text.push_str("\\t"),
                _ if character.is_control() || is_bidi_control(character) => {
                    let _ = write!(self.text, "\\u{:04x}", u32::from(character));
                }
                _ => self.text.push(character),
            }
        }
        self.text.push('"');
        self.check_size()
    }

    /// Writes bytes as a Base64 string.
    pub fn bytes(&mut self, bytes: &[u8]) -> WriteResult {
        self.string(&STANDARD.encode(bytes))
    }

    pub fn key(&mut self, key: &str) -> WriteResult {
        self.string(key)?;
        self.text.push_str(": ");
        self.needs_comma = false;
        Ok(())
    }

    /// Starts an object or array with `bracket`.
    pub fn open(&mut self, bracket: char) -> WriteResult {
        if self.depth == PAYLOAD_DEPTH_MAX {
            return Err(too_deep(PAYLOAD_DEPTH_MAX));
        }
        self.literal(bracket)?;
        self.depth += 1;
        self.needs_comma = false;
        Ok(())
    }

    pub fn close(&mut self, bracket: char) -> WriteResult {
        self.text.push(bracket);
        self.depth -= 1;
        self.needs_comma = true;
        self.check_size()
    }

    /// Counts a value that is not written, so that the size limit also limits the decoder's time.
    pub fn skip(&mut self) -> WriteResult {
        self.skipped += 1;
        self.check_size()
    }

    pub fn value(&mut self, value: &Value) -> WriteResult {
        match value {
            Value::String(text) => self.string(text),
            Value::Array(items) => {
                self.open('[')?;
                items.iter().try_for_each(|item| self.value(item))?;
                self.close(']')
            }
            Value::Object(fields) => {
                self.open('{')?;
                for (key, field) in fields {
                    self.key(key)?;
                    self.value(field)?;
                }
                self.close('}')
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => self.literal(value),
        }
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.text.into_bytes()
    }

    fn start_value(&mut self) {
        if std::mem::replace(&mut self.needs_comma, true) {
            self.text.push_str(", ");
        }
    }

    fn check_size(&self) -> WriteResult {
        check_decoded_size(self.text.len() + self.skipped, self.bytes_max)
    }
}

impl Default for JsonWriter {
    fn default() -> Self {
        Self::new(JSON_BYTES_MAX)
    }
}

pub(crate) fn check_decoded_size(bytes: usize, bytes_max: usize) -> WriteResult {
    if bytes <= bytes_max {
        Ok(())
    } else if bytes_max.is_multiple_of(1 << 20) {
        Err(format!("the decoded text exceeds {} MiB", bytes_max >> 20))
    } else {
        Err(format!("the decoded text exceeds {bytes_max} bytes"))
    }
}

/// Returns whether a character changes the direction of the text that follows it.
pub fn is_bidi_control(character: char) -> bool {
    matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_output_is_valid_json_without_invisible_characters() {
        let value = json!({"a\"\\": [1, {}, [], null, "\0\n\u{7f}\u{202e}é"], "b": {"c": true}});
        let mut writer = JsonWriter::default();
        writer.value(&value).unwrap();
        let expected = r#"{"a\"\\": [1, {}, [], null, "\u0000\n\u007f\u202eé"], "b": {"c": true}}"#;
        assert_eq!(writer.text, expected);
        assert_eq!(serde_json::from_str::<Value>(expected).unwrap(), value);

        let mut writer = JsonWriter::default();
        for number in [0.1, 1e30, f32::NAN, f32::NEG_INFINITY] {
            writer.float(number).unwrap();
        }
        assert_eq!(writer.text, r#"0.1, 1e30, "NaN", "-Infinity""#);
    }
}
