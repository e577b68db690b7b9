//! Decodes the keys and values of a page, with the schemas that its visitor may use.
//!
//! Decoding has two steps. [`RecordDecoder::detect`] only inspects a record, and [`RecordDecoder::decode`] does the work, so
//! that a page decodes only the records that it shows or searches. Records and schemas are untrusted: their size and
//! nesting, the size of the output, and the time per page are limited. A failure is a reason that the page shows with the
//! raw bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::{Io, Monotonic, time};
use klamm_record_text::{DecodedPayload, EncodedPayload, RecordFilter, RecordView, TopicFormats};
use klamm_registry_client::PayloadDecoder;
use klamm_schema::SchemaId;
use klamm_schema::limits::JSON_BYTES_MAX;

use crate::cluster::schemas::SchemaRegistry;
use crate::visitor::Visitor;

pub(crate) use klamm_registry_client::RecordPart;

/// Decodes the records of one topic for one page.
pub(crate) struct RecordDecoder<'a> {
    io: &'a Io,
    registry: Option<&'a SchemaRegistry>,
    visitor: &'a Visitor,
    topic: String,
    formats: TopicFormats,
    /// The schemas that this page has looked up, so that it waits at most once for each of them.
    schemas: BTreeMap<(SchemaId, RecordPart), Result<PayloadDecoder, String>>,
    deadline: Monotonic,
    yielded_at: Monotonic,
}

/// The keys and values that a search could not decode, and therefore compared as raw bytes.
#[derive(Debug, Default)]
pub(crate) struct UndecodedPayloads {
    pub(crate) count: u64,
    pub(crate) first_reason: Option<String>,
}

impl<'a> RecordDecoder<'a> {
    /// Creates a decoder for a page that reads records for at most `read_time`.
    pub(crate) fn new(
        io: &'a Io,
        registry: Option<&'a SchemaRegistry>,
        visitor: &'a Visitor,
        topic: &str,
        formats: TopicFormats,
        read_time: Duration,
    ) -> Self {
        let now = io.clock.monotonic();
        Self {
            io,
            registry,
            visitor,
            topic: topic.to_owned(),
            formats,
            schemas: BTreeMap::new(),
            deadline: now.plus(read_time + TIME_MAX),
            yielded_at: now,
        }
    }

    /// Returns the record's key or value if it has a known format, or the reason why it is not decoded.
    pub(crate) fn detect<'r>(
        &self,
        record: &RecordView<'r>,
        part: RecordPart,
    ) -> Option<Result<EncodedPayload<'r>, String>> {
        let encoded = self
            .formats
            .detect(record, part)
            .filter(|encoded| self.registry.is_some() || encoded.schema_id().is_none())?;
        if encoded.size_bytes() > INPUT_BYTES_MAX {
            return Some(Err(format!(
                "Keys and values above {} MiB are not decoded.",
                INPUT_BYTES_MAX >> 20
            )));
        }
        Some(Ok(encoded))
    }

    /// Applies a filter, after decoding the parts that it reads. Fails if the filter cannot match the type of a field.
    pub(crate) async fn matches(
        &mut self,
        filter: &RecordFilter,
        record: &mut RecordView<'_>,
        undecoded: &mut UndecodedPayloads,
    ) -> Result<bool, String> {
        if filter.reads(RecordPart::Key) {
            self.decode_part(record, RecordPart::Key, undecoded).await;
        }
        if filter.reads(RecordPart::Value) && filter.accepts_key(&record.key) {
            self.decode_part(record, RecordPart::Value, undecoded).await;
        }
        filter.check_types(record)?;
        Ok(filter.matches(record))
    }

    /// Adds the decoded form of a key or value to `record`, or counts the failure.
    pub(crate) async fn decode_part(
        &mut self,
        record: &mut RecordView<'_>,
        part: RecordPart,
        undecoded: &mut UndecodedPayloads,
    ) {
        let Some(encoded) = self.detect(record, part) else {
            return;
        };
        let decoding = async { self.decode(&encoded?).await };
        match decoding.await {
            Ok(decoded) => record.set_decoded(part, decoded),
            Err(reason) => {
                undecoded.count += 1;
                undecoded.first_reason.get_or_insert(reason);
            }
        }
    }

    /// Decodes a key or value. The error is one sentence or two for the user.
    pub(crate) async fn decode(&mut self, encoded: &EncodedPayload<'_>) -> Result<DecodedPayload, String> {
        let now = self.io.clock.monotonic();
        if now >= self.deadline {
            return Err(TIME_IS_UP.to_owned());
        }
        if now.since(self.yielded_at) >= TURN_MAX {
            // All pages share the console's thread.
            time::yield_now().await;
            self.yielded_at = self.io.clock.monotonic();
        }
        let schema = match encoded.schema_id() {
            Some(id) => Some(self.decoder(id, encoded.part).await?),
            None => None,
        };
        encoded.decode(schema.as_ref(), &self.topic, JSON_BYTES_MAX)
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

const INPUT_BYTES_MAX: usize = 1 << 20;
/// The time for schema lookups and decoding, in addition to the time for which a page reads records.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(5);
const TIME_IS_UP: &str = "This page reached its time limit for decoding and for requests to the schema registry.";
/// The time after which a decoder lets the other pages run.
const TURN_MAX: Duration = Duration::from_millis(10);
/// The maximum number of distinct schema IDs per page. Binary data can start with a zero byte by chance, and each such
/// record would cause another request to the registry.
const PAGE_SCHEMAS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use klamm_io::sim;
    use klamm_record_text::Field;

    use super::*;

    #[test]
    fn decoding_stops_at_the_time_limit_of_the_page() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let visitor = Visitor::default();
            let record = RecordView {
                topic: "__transaction_state",
                key: Field::new(Some(b"\0\0\0\x01t")),
                ..RecordView::default()
            };
            let mut decoder = RecordDecoder::new(
                &io,
                None,
                &visitor,
                record.topic,
                TopicFormats::default(),
                Duration::from_secs(2),
            );
            let key = decoder.detect(&record, RecordPart::Key).unwrap().unwrap();
            time::sleep(Duration::from_millis(6900)).await;
            assert_eq!(
                decoder.decode(&key).await.unwrap().content,
                br#"{"transactionalId": "t"}"#
            );
            time::sleep(Duration::from_millis(200)).await;
            assert_eq!(decoder.decode(&key).await.unwrap_err(), TIME_IS_UP);
        });
    }
}
