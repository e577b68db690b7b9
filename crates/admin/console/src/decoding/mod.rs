//! Decodes keys and values as JSON text: Avro, Protobuf and JSON Schema through a schema registry, and the records of
//! Kafka's internal topics.
//!
//! Decoding has two steps. [`RecordDecoder::detect`] only inspects a record, and [`RecordDecoder::decode`] does the work, so
//! that a page decodes only the records that it shows or searches. Records and schemas are untrusted: their size and
//! nesting, the size of the output, and the time per page are limited. A failure is a reason that the page shows with the
//! raw bytes.

mod internal;
mod json_escapes;

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::{Io, Monotonic, time};
use klamm_records::Record;
use klamm_registry_client::PayloadDecoder;
use klamm_schema::limits::JSON_BYTES_MAX;
use klamm_schema::{Envelope, SchemaId};

use self::internal::InternalTopic;
use crate::cluster::schemas::SchemaRegistry;
use crate::visitor::Visitor;

pub(crate) use json_escapes::unescape_json;
pub(crate) use klamm_registry_client::RecordPart;

/// Decodes the records of one topic for one page.
pub(crate) struct RecordDecoder<'a> {
    io: &'a Io,
    registry: Option<&'a SchemaRegistry>,
    visitor: &'a Visitor,
    topic: String,
    internal_topic: Option<InternalTopic>,
    /// The schemas that this page has looked up, so that it waits at most once for each of them.
    schemas: BTreeMap<(SchemaId, RecordPart), Result<PayloadDecoder, String>>,
    deadline: Monotonic,
    yielded_at: Monotonic,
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
    Registered {
        id: SchemaId,
        part: RecordPart,
        /// The number of leading bytes that followed the ID in a header, or `None` if the ID was a prefix.
        header_bytes: Option<usize>,
    },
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
    pub(crate) schema: Option<SchemaLink>,
    /// JSON text, except for the Avro type `bytes`, whose content is not encoded.
    pub(crate) content: Vec<u8>,
}

/// The ID and the subject with which the console finds the page of a record's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SchemaLink {
    pub(crate) id: SchemaId,
    pub(crate) subject: String,
}

impl<'a> RecordDecoder<'a> {
    /// Creates a decoder for a page that reads records for at most `read_time`.
    pub(crate) fn new(
        io: &'a Io,
        registry: Option<&'a SchemaRegistry>,
        visitor: &'a Visitor,
        topic: &str,
        read_time: Duration,
    ) -> Self {
        let now = io.clock.monotonic();
        Self {
            io,
            registry,
            visitor,
            topic: topic.to_owned(),
            internal_topic: InternalTopic::from_name(topic),
            schemas: BTreeMap::new(),
            deadline: now.plus(read_time + TIME_MAX),
            yielded_at: now,
        }
    }

    /// Returns a copy of the record's key or value if it has a known format.
    pub(crate) fn detect(&self, record: &Record<'_>, part: RecordPart) -> Option<EncodedPayload> {
        let payload = match part {
            RecordPart::Key => record.key?,
            RecordPart::Value => record.value?,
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
                let header = headers.filter(|header| header.key == part.header_name()).last();
                let envelope = Envelope::parse(header.and_then(|header| header.value), payload)?;
                let format = Format::Registered {
                    id: envelope.id,
                    part,
                    header_bytes: envelope.header_rest.map(<[u8]>::len),
                };
                (format, [envelope.header_rest.unwrap_or_default(), envelope.body])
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
            Format::Registered { id, part, header_bytes } => {
                let (header_rest, body) = bytes.split_at(header_bytes.unwrap_or(0));
                let header_rest = header_bytes.map(|_| header_rest);
                self.decode_registered(&Envelope { id, header_rest, body }, part).await
            }
            Format::InternalKey(topic) => topic.decode_key(bytes),
            Format::InternalValue(topic, record_type) => topic.decode_value(record_type, bytes),
        }
    }

    async fn decode_registered(&mut self, envelope: &Envelope<'_>, part: RecordPart) -> Result<DecodedPayload, String> {
        let id = envelope.id;
        let decoder = self.decoder(id, part).await?;
        let schema = decoder.schema();
        let format = schema.schema_type().title();
        let content = if schema.is_raw_bytes() {
            Ok(envelope.body.to_vec())
        } else {
            decoder.decode(envelope, JSON_BYTES_MAX)
        };
        let content = content.map_err(|error| format!("Cannot decode the {format} data with {id}: {error}."))?;
        let name = schema.record_name(envelope).ok().flatten();
        Ok(DecodedPayload {
            format,
            origin: name.map_or_else(|| id.to_string(), |name| format!("{name}, {id}")),
            schema: Some(SchemaLink {
                id,
                subject: part.subject(&self.topic),
            }),
            content,
        })
    }

    async fn decoder(&mut self, id: SchemaId, part: RecordPart) -> Result<PayloadDecoder, String> {
        if let Some(known) = self.schemas.get(&(id, part)) {
            return known.clone();
        }
        let registry = self.registry.filter(|_| self.schemas.len() < PAGE_SCHEMAS_MAX);
        let registry = registry.ok_or_else(|| format!("One page looks up at most {PAGE_SCHEMAS_MAX} schemas."))?;
        let time_left = self.deadline.since(self.io.clock.monotonic());
        let subject = part.subject(&self.topic);
        let found = time::timeout(time_left, Box::pin(registry.decoder(self.visitor, id, &subject))).await;
        let found = found.unwrap_or_else(|_| Err(TIME_IS_UP.to_owned()));
        self.schemas.insert((id, part), found.clone());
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
            let visitor = Visitor::default();
            let mut decoder = RecordDecoder::new(&io, None, &visitor, "__transaction_state", Duration::from_secs(2));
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
