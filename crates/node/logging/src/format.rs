//! Formats a log entry as one line, either in Kafka's pattern `[%d] %p %m (%c)%n` or as a JSON object.
//!
//! ```text
//! [2026-11-21 08:42:25,588] INFO [KafkaRaftServer nodeId=1] Kafka Server started (kafka.server.KafkaRaftServer)
//! ```
//! Control characters are escaped in both formats, so that text from a client cannot forge a line.

use std::fmt::{self, Write as _};

use jiff::ZonedDateTime;
use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    Json,
}

/// The content of one log line.
pub(super) struct Entry {
    level: Level,
    target: &'static str,
    message: String,
    fields: Vec<(&'static str, FieldValue)>,
}

enum FieldValue {
    /// A string, number or boolean. The text format quotes a string.
    Typed(Value),
    /// The output of a `Display` or `Debug` implementation, which the text format does not quote.
    Formatted(String),
}

impl Format {
    /// Returns the entry's line, including the line break.
    pub(super) fn line(self, entry: &Entry, time: &ZonedDateTime) -> String {
        match self {
            Self::Text => entry.to_text(time),
            Self::Json => entry.to_json(time),
        }
    }
}

impl Entry {
    pub(super) fn new(level: Level, target: &'static str, message: &str) -> Self {
        Self {
            level,
            target,
            message: message.to_owned(),
            fields: Vec::new(),
        }
    }

    pub(super) fn from_event(event: &Event<'_>) -> Self {
        let mut entry = Self::new(*event.metadata().level(), event.metadata().target(), "");
        event.record(&mut entry);
        entry
    }

    fn to_text(&self, time: &ZonedDateTime) -> String {
        let mut line = format!("[{}] {} ", time.strftime("%Y-%m-%d %H:%M:%S,%3f"), self.level);
        push_escaped(&mut line, &self.message);
        // Writing into a String cannot fail.
        for (name, value) in &self.fields {
            let _ = write!(line, " {name}=");
            match value {
                FieldValue::Typed(value) => push_escaped(&mut line, &value.to_string()),
                FieldValue::Formatted(text) => push_escaped(&mut line, text),
            }
        }
        let _ = writeln!(line, " ({})", self.target);
        line
    }

    fn to_json(&self, time: &ZonedDateTime) -> String {
        let mut object = json!({
            "timestamp": time.strftime("%Y-%m-%dT%H:%M:%S.%3f%:z").to_string(),
            "level": self.level.as_str(),
            "logger": self.target,
            "message": self.message,
        });
        let fields = self.fields.iter().map(|(name, value)| match value {
            FieldValue::Typed(value) => ((*name).to_owned(), value.clone()),
            FieldValue::Formatted(text) => ((*name).to_owned(), text.as_str().into()),
        });
        if !self.fields.is_empty() {
            object["fields"] = fields.collect::<Map<_, _>>().into();
        }
        format!("{object}\n")
    }

    fn push_typed(&mut self, field: &Field, value: impl Into<Value>) {
        self.fields.push((field.name(), FieldValue::Typed(value.into())));
    }
}

impl Visit for Entry {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = truncate(format!("{value:?}"));
        match field.name() {
            "message" => self.message = text,
            name => self.fields.push((name, FieldValue::Formatted(text))),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let text = truncate(value.to_owned());
        match field.name() {
            "message" => self.message = text,
            _ => self.push_typed(field, text),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push_typed(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push_typed(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push_typed(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push_typed(field, value);
    }
}

fn truncate(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    text
}

fn push_escaped(line: &mut String, text: &str) {
    for character in text.chars() {
        // Some viewers also break lines at Unicode's line and paragraph separators.
        if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
}

/// The maximum length of a message or a field value.
const TEXT_BYTES_MAX: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jiff::tz::{self, TimeZone};
    use parking_lot::Mutex;
    use tracing::Subscriber;
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

    use super::*;

    struct Capture(Arc<Mutex<Vec<Entry>>>);

    impl<S: Subscriber> Layer<S> for Capture {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.lock().push(Entry::from_event(event));
        }
    }

    fn line(format: Format, log: impl FnOnce()) -> String {
        let entries = Arc::new(Mutex::new(Vec::new()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Capture(entries.clone())), log);
        let time = jiff::Timestamp::from_millisecond(1_005).unwrap();
        format.line(
            &entries.lock()[0],
            &time.to_zoned_datetime(TimeZone::fixed(tz::offset(2))),
        )
    }

    #[test]
    fn an_entry_is_one_line_in_both_formats() {
        let log = || {
            let group = "a\n[forged] \u{1b}[2Jä";
            let peer = "h:1\r";
            tracing::warn!(target: "a.B", %peer, listener = "x\"y", count = 2, is_done = true, "group {group}");
        };
        let text = r#"[1970-01-01 02:00:01,005] WARN group a\n[forged] \u{1b}[2Jä peer=h:1\r listener="x\"y" count=2 is_done=true (a.B)"#;
        assert_eq!(line(Format::Text, log), format!("{text}\n"));
        let json = line(Format::Json, log);
        assert_eq!(json.lines().count(), 1);
        let expected = json!({
            "timestamp": "1970-01-01T02:00:01.005+02:00",
            "level": "WARN",
            "logger": "a.B",
            "message": "group a\n[forged] \u{1b}[2Jä",
            "fields": {"peer": "h:1\r", "listener": "x\"y", "count": 2, "is_done": true},
        });
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), expected);
    }

    #[test]
    fn a_long_message_is_truncated_at_a_character_boundary() {
        let text = truncate("€".repeat(TEXT_BYTES_MAX));
        assert_eq!(text, "€".repeat(TEXT_BYTES_MAX / 3) + "...");
    }
}
