//! Decodes keys and values as JSON text: Avro, Protobuf and JSON Schema through a schema registry, and the records of
//! Kafka's internal topics.
//!
//! Decoding has two steps. [`RecordDecoder::detect`] only inspects a record, and [`RecordDecoder::decode`] does the work, so
//! that a page decodes only the records that it shows or searches. Records and schemas are untrusted: their size and
//! nesting, the size of the output, and the time per page are limited. A failure is a reason that the page shows with the
//! raw bytes.

mod avro;
mod avro_binary;
mod decimal;
pub mod fuzzing;
mod internal;
mod json_escapes;
mod json_writer;
mod protobuf;
mod registry;
mod schema;
mod schema_cache;
mod schema_id;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Io, Monotonic, time};
use klamm_records::Record;

use self::internal::InternalTopic;
use self::schema::Schema;

pub(crate) use json_escapes::unescape_json;
pub(crate) use registry::SchemaRegistry;
pub(crate) use schema_id::SchemaId;

/// Decodes the records of one topic for one page.
pub(crate) struct RecordDecoder<'a> {
    io: &'a Io,
    registry: Option<&'a SchemaRegistry>,
    /// Whether an error may name the registry's URLs, which are part of the broker's configuration.
    pub(crate) shows_registry_urls: bool,
    internal_topic: Option<InternalTopic>,
    /// The schemas that this page has looked up, so that it waits at most once for each of them.
    schemas: BTreeMap<SchemaId, Result<Arc<Schema>, String>>,
    deadline: Monotonic,
    yielded_at: Monotonic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordPart {
    Key,
    Value,
}

/// A key or value in a known format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedPayload {
    format: Format,
    /// The bytes after the schema ID, or `None` if there are too many to decode.
    bytes: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Registered(SchemaId),
    InternalKey(InternalTopic),
    /// A value of an internal topic, with the record type from its key.
    InternalValue(InternalTopic, i16),
}

/// A decoded key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DecodedPayload {
    /// A short name, such as `Avro` or `OffsetCommitValue`.
    pub(crate) format: &'static str,
    /// The type and schema, such as `shop.Invoice, schema ID 3`.
    pub(crate) origin: String,
    /// JSON text, except for the Avro type `bytes`, whose content is not encoded.
    pub(crate) content: Vec<u8>,
}

impl<'a> RecordDecoder<'a> {
    /// Creates a decoder for a page that reads records for at most `read_time`.
    pub(crate) fn new(io: &'a Io, registry: Option<&'a SchemaRegistry>, topic: &str, read_time: Duration) -> Self {
        let now = io.clock.monotonic();
        Self {
            io,
            registry,
            shows_registry_urls: false,
            internal_topic: InternalTopic::from_name(topic),
            schemas: BTreeMap::new(),
            deadline: now.plus(read_time + TIME_MAX),
            yielded_at: now,
        }
    }

    /// Returns a copy of the record's key or value if it has a known format.
    pub(crate) fn detect(&self, record: &Record<'_>, part: RecordPart) -> Option<EncodedPayload> {
        let (payload, header_name) = match part {
            RecordPart::Key => (record.key?, "__key_schema_id"),
            RecordPart::Value => (record.value?, "__value_schema_id"),
        };
        let (format, pieces): (Format, [&[u8]; 2]) = match (self.internal_topic, part) {
            (Some(topic), RecordPart::Key) => (Format::InternalKey(topic), [&[], payload]),
            (Some(topic), RecordPart::Value) => {
                let record_type = i16::from_be_bytes(*record.key?.first_chunk()?);
                (Format::InternalValue(topic, record_type), [&[], payload])
            }
            (None, _) => {
                self.registry?;
                let headers = record.headers.iter();
                let header = headers.filter(|header| header.key == header_name.as_bytes()).last();
                match header.and_then(|header| SchemaId::from_header(header.value?)) {
                    // In a header, the schema ID is followed by the Protobuf message indexes, if there are any.
                    Some((id, indexes)) => (Format::Registered(id), [indexes, payload]),
                    None => SchemaId::from_prefix(payload).map(|(id, rest)| (Format::Registered(id), [&[], rest]))?,
                }
            }
        };
        let bytes = (pieces[0].len() + pieces[1].len() <= INPUT_BYTES_MAX).then(|| pieces.concat());
        Some(EncodedPayload { format, bytes })
    }

    /// Decodes a key or value. The error is one sentence or two for the user.
    pub(crate) async fn decode(&mut self, encoded: &EncodedPayload) -> Result<DecodedPayload, String> {
        let too_large = || format!("Keys and values above {} MiB are not decoded.", INPUT_BYTES_MAX >> 20);
        let bytes = encoded.bytes.as_deref().ok_or_else(too_large)?;
        let now = self.io.clock.monotonic();
        if now >= self.deadline {
            return Err(TIME_IS_UP.to_owned());
        }
        if now.since(self.yielded_at) >= TURN_MAX {
            // All pages share the console's thread.
            time::yield_now().await;
            self.yielded_at = self.io.clock.monotonic();
        }
        match encoded.format {
            Format::Registered(id) => self.schema(id).await?.decode(id, bytes),
            Format::InternalKey(topic) => topic.decode_key(bytes),
            Format::InternalValue(topic, record_type) => topic.decode_value(record_type, bytes),
        }
    }

    async fn schema(&mut self, id: SchemaId) -> Result<Arc<Schema>, String> {
        if let Some(known) = self.schemas.get(&id) {
            return known.clone();
        }
        let registry = self.registry.filter(|_| self.schemas.len() < PAGE_SCHEMAS_MAX);
        let registry = registry.ok_or_else(|| format!("One page looks up at most {PAGE_SCHEMAS_MAX} schemas."))?;
        let time_left = self.deadline.since(self.io.clock.monotonic());
        let found = time::timeout(time_left, registry.schema(id, self.shows_registry_urls)).await;
        let found = found.unwrap_or_else(|_| Err(TIME_IS_UP.to_owned()));
        self.schemas.insert(id, found.clone());
        found
    }
}

impl EncodedPayload {
    /// Returns the number of bytes that this value holds in memory.
    pub(crate) fn size(&self) -> usize {
        self.bytes.as_ref().map_or(0, Vec::len)
    }
}

const INPUT_BYTES_MAX: usize = 1 << 20;
/// The time for schema lookups and decoding, in addition to the time for which a page reads records.
const TIME_MAX: Duration = Duration::from_secs(5);
const TIME_IS_UP: &str = "This page reached its time limit for decoding and for requests to the schema registry.";
/// The time after which a decoder lets the other pages run.
const TURN_MAX: Duration = Duration::from_millis(10);
/// The maximum number of distinct schema IDs per page. Binary data can start with a zero byte by chance, and each such
/// record would cause another request to the registry.
const PAGE_SCHEMAS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn decoding_stops_at_the_time_limit_of_the_page() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let mut decoder = RecordDecoder::new(&io, None, "__transaction_state", Duration::from_secs(2));
            let key = EncodedPayload {
                format: Format::InternalKey(InternalTopic::Transactions),
                bytes: Some(b"\0\0\0\x01t".to_vec()),
            };
            time::sleep(Duration::from_millis(6900)).await;
            assert_eq!(
                decoder.decode(&key).await.unwrap().content,
                br#"{"transactionalId": "t"}"#
            );
            time::sleep(Duration::from_millis(200)).await;
            assert_eq!(decoder.decode(&key).await, Err(TIME_IS_UP.to_owned()));
        });
    }
}
