//! A borrowed record, together with the decoded forms of its key and value.

use klamm_records::{Record, RecordHeader};
use klamm_registry_client::RecordPart;
use klamm_schema::Envelope;

use crate::DecodedPayload;

#[derive(Debug, Default)]
pub struct RecordView<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Field<'a>,
    pub value: Field<'a>,
    pub headers: Vec<RecordHeader<'a>>,
}

/// A key or a value.
#[derive(Debug, Default)]
pub struct Field<'a> {
    pub bytes: Option<&'a [u8]>,
    pub decoded: Option<Box<DecodedPayload>>,
}

impl<'a> RecordView<'a> {
    pub fn new(topic: &'a str, partition: i32, record: &Record<'a>) -> Self {
        Self {
            topic,
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: Field::new(record.key),
            value: Field::new(record.value),
            headers: record.headers.iter().take(HEADERS_MAX).collect(),
        }
    }

    pub fn field(&self, part: RecordPart) -> &Field<'a> {
        match part {
            RecordPart::Key => &self.key,
            RecordPart::Value => &self.value,
        }
    }

    /// Returns the value of the header that can hold the schema ID of `part`.
    pub fn schema_header(&self, part: RecordPart) -> Option<&'a [u8]> {
        self.headers
            .iter()
            .rfind(|header| header.key == part.header_name())?
            .value
    }

    /// Finds the schema ID in the header or the prefix of the key or value.
    pub fn envelope(&self, part: RecordPart) -> Option<Envelope<'a>> {
        Envelope::parse(self.schema_header(part), self.field(part).bytes?)
    }

    pub fn set_decoded(&mut self, part: RecordPart, decoded: DecodedPayload) {
        match part {
            RecordPart::Key => self.key.decoded = Some(Box::new(decoded)),
            RecordPart::Value => self.value.decoded = Some(Box::new(decoded)),
        }
    }
}

impl<'a> Field<'a> {
    pub fn new(bytes: Option<&'a [u8]>) -> Self {
        Self { bytes, decoded: None }
    }

    /// Returns the decoded form with dates as text, if the schema has dates.
    pub fn dated_content(&self) -> Option<&[u8]> {
        self.decoded.as_ref()?.dated_content.as_deref()
    }

    /// Returns the decoded form, or else the raw bytes.
    pub fn content(&self) -> Option<&[u8]> {
        self.decoded.as_ref().map(|decoded| &decoded.content[..]).or(self.bytes)
    }
}

/// A header can take two bytes in a record but takes 32 in a view, so a search ignores the headers after this number.
const HEADERS_MAX: usize = 100_000;
