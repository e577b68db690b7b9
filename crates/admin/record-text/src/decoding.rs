//! Decodes keys and values as JSON text: by a selected [`Format`], as records of an internal topic, or with their schema.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_registry_client::{PayloadDecoder, RecordPart};
use klamm_schema::limits::JSON_BYTES_MAX;
use klamm_schema::{Envelope, SchemaId, SchemaType};

use crate::internal::InternalTopic;
use crate::json_text::{unquote, write_compact_json};
use crate::{Format, RecordView};

/// The formats that a user has selected for the keys and the values of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicFormats {
    pub key: Format,
    pub value: Format,
}

/// A key or value in a known format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedPayload<'a> {
    pub part: RecordPart,
    encoding: Encoding,
    /// The value of the schema ID header.
    header: Option<Cow<'a, [u8]>>,
    bytes: Cow<'a, [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Selected(Format),
    Registered(SchemaId),
    InternalKey(InternalTopic),
    /// A value of an internal topic, with the record type from its key.
    InternalValue(InternalTopic, i16),
}

#[derive(Clone, Debug, Default)]
pub struct DecodedPayload {
    /// A short name, such as `Avro`, `int64` or `OffsetCommitValue`.
    pub format: &'static str,
    /// The type and schema, such as `shop.Invoice, schema ID 3`.
    pub origin: String,
    pub schema: Option<SchemaLink>,
    /// JSON text, unless `is_raw` is set.
    pub content: Vec<u8>,
    /// Like `content`, but with dates and timestamps as text, or `None` if the schema has none.
    pub dated_content: Option<Vec<u8>>,
    /// The decoder of `schema`.
    pub(crate) decoder: Option<PayloadDecoder>,
    /// Whether the schema is the Avro type `bytes`, whose content is not encoded.
    pub is_raw: bool,
}

/// The schema of a decoded key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaLink {
    pub id: SchemaId,
    pub subject: String,
    /// The full name of the Protobuf message. The other formats have one type per schema.
    pub message: Option<String>,
}

impl TopicFormats {
    pub fn of(self, part: RecordPart) -> Format {
        match part {
            RecordPart::Key => self.key,
            RecordPart::Value => self.value,
        }
    }

    /// Returns the record's key or value if it has a known format.
    pub fn detect<'a>(self, record: &RecordView<'a>, part: RecordPart) -> Option<EncodedPayload<'a>> {
        let bytes = record.field(part).bytes?;
        let mut header = None;
        let encoding = match (self.of(part), InternalTopic::from_name(record.topic)) {
            (Format::Text, _) => return None,
            (Format::Auto, Some(topic)) if part == RecordPart::Key => Encoding::InternalKey(topic),
            (Format::Auto, Some(topic)) => {
                Encoding::InternalValue(topic, i16::from_be_bytes(*record.key.bytes?.first_chunk()?))
            }
            (Format::Auto, None) => {
                header = record.schema_header(part);
                Encoding::Registered(Envelope::parse(header, bytes)?.id)
            }
            (format, _) => Encoding::Selected(format),
        };
        Some(EncodedPayload {
            part,
            encoding,
            header: header.map(Cow::Borrowed),
            bytes: Cow::Borrowed(bytes),
        })
    }
}

impl EncodedPayload<'_> {
    /// Returns the schema that [`Self::decode`] needs, if any.
    pub fn schema_id(&self) -> Option<SchemaId> {
        match self.encoding {
            Encoding::Registered(id) => Some(id),
            _ => None,
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.bytes.len() + self.header.as_ref().map_or(0, |header| header.len())
    }

    pub fn into_owned(self) -> EncodedPayload<'static> {
        EncodedPayload {
            part: self.part,
            encoding: self.encoding,
            header: self.header.map(|header| header.into_owned().into()),
            bytes: self.bytes.into_owned().into(),
        }
    }

    /// Decodes the payload to at most `bytes_max` bytes. The error is a sentence for the user.
    pub fn decode(
        &self,
        decoder: Option<&PayloadDecoder>,
        topic: &str,
        bytes_max: usize,
    ) -> Result<DecodedPayload, String> {
        let id = match self.encoding {
            Encoding::Registered(id) => id,
            Encoding::InternalKey(topic) => return topic.decode_key(&self.bytes),
            Encoding::InternalValue(topic, record_type) => return topic.decode_value(record_type, &self.bytes),
            Encoding::Selected(format) => {
                let content = format.decode(&self.bytes, bytes_max);
                return Ok(DecodedPayload {
                    format: format.name(),
                    content: content
                        .map_err(|reason| format!("Cannot decode the {} as {}: {reason}.", self.part, format.name()))?,
                    ..DecodedPayload::default()
                });
            }
        };
        let (Some(decoder), Some(envelope)) = (decoder, Envelope::parse(self.header.as_deref(), &self.bytes)) else {
            return Err(format!("No schema registry is available for {id}."));
        };
        let schema = decoder.schema();
        let format = schema.schema_type().title();
        let is_raw = schema.is_raw_bytes();
        let content = if is_raw {
            Ok(envelope.body.to_vec())
        } else {
            decoder.decode(&envelope, bytes_max)
        };
        let content = content.map_err(|error| format!("Cannot decode the {format} data with {id}: {error}."))?;
        let name = schema.record_name(&envelope).ok().flatten();
        Ok(DecodedPayload {
            format,
            origin: name
                .as_ref()
                .map_or_else(|| id.to_string(), |name| format!("{name}, {id}")),
            schema: Some(SchemaLink {
                id,
                subject: self.part.subject(topic),
                message: name
                    .filter(|_| schema.schema_type() == SchemaType::Protobuf)
                    .map(String::from),
            }),
            content,
            dated_content: schema.decode_with_dates(&envelope, bytes_max),
            decoder: Some(decoder.clone()),
            is_raw,
        })
    }
}

impl DecodedPayload {
    /// Returns the content that `json` would have after a round trip through this payload's schema.
    pub(crate) fn normalize(&self, json: &str) -> Option<Vec<u8>> {
        let (schema, link) = (self.decoder.as_ref()?.schema(), self.schema.as_ref()?);
        let bytes = schema.encode(json, link.message.as_deref()).ok()?.with_prefix(1);
        schema.decode(&Envelope::parse(None, &bytes)?, JSON_BYTES_MAX).ok()
    }

    /// Appends the content as JSON on one line.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        if self.is_raw {
            out.extend_from_slice(format!("\"{}\"", STANDARD.encode(&self.content)).as_bytes());
        } else {
            write_compact_json(&self.content, out);
        }
    }

    /// Like [`Self::to_text`], but with dates and timestamps as text.
    pub fn to_dated_text(&self) -> String {
        let Some(content) = &self.dated_content else {
            return self.to_text();
        };
        let mut json = Vec::with_capacity(content.len());
        write_compact_json(content, &mut json);
        String::from_utf8(json).unwrap_or_default()
    }

    /// Returns the text that the format's encoder accepts: JSON for a schema, and otherwise a string without its quotes.
    pub fn to_text(&self) -> String {
        let mut json = Vec::with_capacity(self.content.len());
        self.write_json(&mut json);
        let json = String::from_utf8(json).unwrap_or_default();
        if self.schema.is_some() {
            json
        } else {
            unquote(&json).into_owned()
        }
    }
}
