//! The names of subjects. `:.eu:orders-value` is the subject of the values of the topic `orders`, in the context `.eu`.

use std::fmt;

use klamm_schema::{KEY_SCHEMA_ID_HEADER, VALUE_SCHEMA_ID_HEADER};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The key or the value of a record. It displays as `key` or `value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// Returns the subject that `TopicNameStrategy` uses.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{self}")
    }

    /// Returns the name of the header that can hold the schema ID.
    pub fn header_name(self) -> &'static [u8] {
        match self {
            Self::Key => KEY_SCHEMA_ID_HEADER.as_bytes(),
            Self::Value => VALUE_SCHEMA_ID_HEADER.as_bytes(),
        }
    }
}

impl fmt::Display for RecordPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}

/// Splits a subject into its context prefix, such as `:.eu:`, and its name. The prefix of an unqualified subject is empty.
pub fn split_context(subject: &str) -> (&str, &str) {
    let qualified = subject.strip_prefix(":.").and_then(|rest| rest.split_once(':'));
    subject.split_at(qualified.map_or(0, |(_, name)| subject.len() - name.len()))
}

/// Encodes a subject for a path segment or a query value.
pub fn encode_subject(subject: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(subject, RESERVED).to_string()
}
