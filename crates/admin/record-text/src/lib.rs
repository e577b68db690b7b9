//! Records as text, for the console and the tools.
//!
//! [`TopicFormats`] finds the keys and values that can be decoded, [`RecordFilter`] selects records, and [`write_json_record`]
//! and [`JsonRecord`] convert them to JSON and back without loss.
//! [`TopicSample`] and [`TopicSchema`] find the partition and the encoding for a new record. [`units`] parses times, durations and sizes.

mod condition;
mod decoding;
mod filter;
mod format;
mod internal;
mod json_escapes;
mod json_record;
mod json_text;
mod key_forms;
mod key_occurrences;
mod key_placement;
mod plain_text;
mod raw_protobuf;
mod record_view;
mod time_value;
mod topic_sample;
mod topic_schema;
pub mod units;

pub use decoding::{DecodedPayload, EncodedPayload, SchemaLink, TopicFormats};
pub use filter::{RecordFilter, SearchScope, parse_partitions};
pub use format::Format;
pub use json_escapes::unescape_json;
pub use json_record::{JsonField, JsonRecord, write_json_record};
pub use json_text::write_compact_json;
pub use key_forms::{KeyForms, KeyOrigin};
pub use key_occurrences::{KeyOccurrences, NoSingleKey, StoredKey};
pub use key_placement::{KeyHash, KeyPlacement};
pub use plain_text::{as_text, escape_text};
pub use record_view::{Field, RecordView};
pub use topic_sample::{SampleDepth, SampledTopic, TopicSample};
pub use topic_schema::TopicSchema;
