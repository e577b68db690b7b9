//! Writes decoded records as JSON text, with limits on size and nesting.
//!
//! A few bytes of Avro or Protobuf can describe billions of values, so the limits apply while the text is written. The text
//! has a space after each colon and comma, as the message list shows it, so that text copied from that list can be searched.

use std::fmt::{Display, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::render::is_bidi_control;

#[derive(Default)]
pub(super) struct JsonWriter {
    text: String,
    depth: usize,
    needs_comma: bool,
    /// The number of values that the decoder visited without writing them. Each counts as one byte of output.
    skipped: usize,
}

/// The result of a write. The error names the limit that was exceeded.
pub(super) type WriteResult = Result<(), String>;

impl JsonWriter {
    /// Writes a number, a boolean or `null`.
    pub(super) fn literal(&mut self, literal: impl Display) -> WriteResult {
        self.start_value();
        let _ = write!(self.text, "{literal}");
        self.check_size()
    }

    /// Writes a floating-point number. JSON has no literals for infinity and NaN, so they become strings.
    pub(super) fn float<T: Copy + Into<f64> + std::fmt::Debug>(&mut self, number: T) -> WriteResult {
        match number.into() {
            f64::INFINITY => self.string("Infinity"),
            f64::NEG_INFINITY => self.string("-Infinity"),
            wide if wide.is_nan() => self.string("NaN"),
            _ => self.literal(format_args!("{number:?}")),
        }
    }

    /// Writes a string. Characters that are invisible or change the direction of the text are escaped.
    pub(super) fn string(&mut self, text: &str) -> WriteResult {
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
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> WriteResult {
        self.string(&STANDARD.encode(bytes))
    }

    pub(super) fn key(&mut self, key: &str) -> WriteResult {
        self.string(key)?;
        self.text.push_str(": ");
        self.needs_comma = false;
        Ok(())
    }

    /// Starts an object or array with `bracket`.
    pub(super) fn open(&mut self, bracket: char) -> WriteResult {
        if self.depth == DEPTH_MAX {
            return Err(too_deep());
        }
        self.literal(bracket)?;
        (self.depth, self.needs_comma) = (self.depth + 1, false);
        Ok(())
    }

    pub(super) fn close(&mut self, bracket: char) -> WriteResult {
        self.text.push(bracket);
        (self.depth, self.needs_comma) = (self.depth - 1, true);
        self.check_size()
    }

    /// Counts a value that is not written, so that the size limit also limits the decoder's time.
    pub(super) fn skip(&mut self) -> WriteResult {
        self.skipped += 1;
        self.check_size()
    }

    pub(super) fn value(&mut self, value: &Value) -> WriteResult {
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

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.text.into_bytes()
    }

    fn start_value(&mut self) {
        if std::mem::replace(&mut self.needs_comma, true) {
            self.text.push_str(", ");
        }
    }

    fn check_size(&self) -> WriteResult {
        if self.text.len() + self.skipped > BYTES_MAX {
            return Err(format!("the decoded text exceeds {} MiB", BYTES_MAX >> 20));
        }
        Ok(())
    }
}

pub(super) fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}

pub(super) const DEPTH_MAX: usize = 64;
const BYTES_MAX: usize = 4 << 20;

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
