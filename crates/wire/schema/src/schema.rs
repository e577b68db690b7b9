//! A parsed schema in any of the three formats.

use std::borrow::Cow;
use std::fmt;

use crate::avro::AvroSchema;
use crate::format::Format;
use crate::json_schema::JsonSchema;
use crate::limits::{INCOMPATIBILITIES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use crate::protobuf::ProtobufSchema;
use crate::wire_format::Payload;
use crate::{
    Budget, EncodedPayload, Envelope, Incompatibility, PayloadError, ResolvedReference, SchemaError, SchemaType,
    Strictness,
};

/// A parsed schema with everything that it references. Threads can share it.
pub struct Schema {
    parsed: Parsed,
    text_bytes: usize,
}

enum Parsed {
    Avro(Box<AvroSchema>),
    Json(Box<JsonSchema>),
    Protobuf(Box<ProtobufSchema>),
}

impl Schema {
    /// Parses `text`. `references` lists all direct and indirect references, each after the schemas that it depends on.
    pub fn parse(
        schema_type: SchemaType,
        text: &str,
        references: &[ResolvedReference<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        if references.len() > REFERENCES_MAX {
            return Err(format!("it has more than {REFERENCES_MAX} direct and indirect references").into());
        }
        let text_bytes = text.len() + references.iter().map(|reference| reference.text.len()).sum::<usize>();
        if text_bytes > SCHEMA_BYTES_MAX {
            return Err(SchemaError::TooLarge);
        }
        let text = strip_byte_order_mark(text);
        let mut references = references.to_vec();
        for reference in &mut references {
            reference.text = strip_byte_order_mark(reference.text);
        }
        let parsed = match schema_type {
            SchemaType::Avro => Parsed::Avro(Box::new(Format::parse(text, &references, strictness)?)),
            SchemaType::Json => Parsed::Json(Box::new(Format::parse(text, &references, strictness)?)),
            SchemaType::Protobuf => Parsed::Protobuf(Box::new(Format::parse(text, &references, strictness)?)),
        };
        Ok(Self { parsed, text_bytes })
    }

    pub fn schema_type(&self) -> SchemaType {
        match self.parsed {
            Parsed::Avro(_) => SchemaType::Avro,
            Parsed::Json(_) => SchemaType::Json,
            Parsed::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// Prints the text that Confluent's registry stores for this schema.
    pub fn stored_text(&self) -> Result<String, SchemaError> {
        self.format().stored_text()
    }

    /// Prints the text that Confluent's registry stores with `normalize=true`.
    pub fn normalized_text(&self) -> Result<String, SchemaError> {
        self.format().normalized_text()
    }

    /// Prints the schema for the REST API's `format` parameter: `resolved` for Avro, or `serialized` for Protobuf. Returns
    /// `None` if the value does not apply to this type of schema.
    pub fn formatted_text(&self, format: &str) -> Result<Option<String>, SchemaError> {
        self.format().formatted_text(&format.to_ascii_lowercase())
    }

    /// Returns the reasons why this schema cannot read the data of `writer`. BACKWARD is `new.check_reads(old, ..)`.
    pub fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        let mut found = match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.check_reads(writer, budget)?,
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.check_reads(writer, budget)?,
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.check_reads(writer, budget)?,
            _ => vec![Incompatibility {
                rule: "SCHEMA_TYPE_CHANGED",
                path: String::new(),
                description: format!(
                    "the reader's schema type is {}, but the writer's is {}",
                    self.schema_type(),
                    writer.schema_type()
                ),
            }],
        };
        found.truncate(INCOMPATIBILITIES_MAX);
        Ok(found)
    }

    /// Returns the full name of the top-level Avro type or of the first Protobuf message, or the `title` of a JSON Schema.
    pub fn name(&self) -> Option<Cow<'_, str>> {
        self.format().name()
    }

    /// Returns the name that `RecordNameStrategy` uses: [`Self::name`], or the Protobuf message that the envelope selects.
    pub fn record_name(&self, envelope: &Envelope<'_>) -> Result<Option<Cow<'_, str>>, PayloadError> {
        self.format().record_name(self.payload(envelope)?).map_err(PayloadError)
    }

    /// Returns every name that [`Self::record_name`] can return.
    pub fn record_names(&self) -> Vec<String> {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.message_names(),
            _ => Vec::from_iter(self.name().map(Cow::into_owned)),
        }
    }

    /// Describes the invalid names, unions and defaults of an Avro schema that was parsed leniently.
    pub fn find_avro_violations(&self) -> Result<Vec<String>, SchemaError> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.find_violations(),
            _ => Ok(Vec::new()),
        }
    }

    /// Checks that a payload conforms to this schema, without converting it.
    pub fn validate(&self, envelope: &Envelope<'_>) -> Result<(), PayloadError> {
        self.format().validate(self.payload(envelope)?).map_err(PayloadError)
    }

    /// Converts a payload to JSON text of at most `bytes_max` bytes.
    pub fn decode(&self, envelope: &Envelope<'_>, bytes_max: usize) -> Result<Vec<u8>, PayloadError> {
        self.format()
            .decode(self.payload(envelope)?, bytes_max)
            .map_err(PayloadError)
    }

    /// Like [`Self::decode`], but writes Avro's dates and timestamps as text. Returns `None` if the schema has none, or if the
    /// payload cannot be decoded.
    pub fn decode_with_dates(&self, envelope: &Envelope<'_>, bytes_max: usize) -> Option<Vec<u8>> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.decode_with_dates(envelope.body, bytes_max),
            _ => None,
        }
    }

    /// Returns whether a field that is a number or a boolean in one payload has that type, or is null, in all of them.
    pub fn has_fixed_types(&self) -> bool {
        matches!(&self.parsed, Parsed::Avro(schema) if schema.has_fixed_types())
    }

    /// Returns whether this is the Avro type `bytes`, whose payloads are readable without decoding.
    pub fn is_raw_bytes(&self) -> bool {
        matches!(&self.parsed, Parsed::Avro(schema) if schema.is_raw_bytes())
    }

    /// Returns whether producers write equal values as equal bytes, which a key needs. JSON has many spellings, and a top-level
    /// Avro decimal is written with or without its length.
    pub fn has_one_encoding(&self) -> bool {
        match &self.parsed {
            Parsed::Avro(schema) => !schema.is_bytes() || schema.is_raw_bytes(),
            _ => self.schema_type() == SchemaType::Protobuf,
        }
    }

    /// Follows the names of nested fields from a Protobuf message. Returns `None` for the other formats.
    pub fn find_field(&self, message: &str, names: &[&str]) -> Option<crate::FieldPath> {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.find_field(message, names),
            _ => None,
        }
    }

    /// Converts JSON text to a payload. `message_name` is the full name of a Protobuf message, by default the first one.
    pub fn encode(&self, json: &str, message_name: Option<&str>) -> Result<EncodedPayload, PayloadError> {
        self.format()
            .encode(strip_byte_order_mark(json), message_name)
            .map_err(PayloadError)
    }

    /// Converts text in Avro's JSON encoding to a payload. Each character of a string for `bytes` or a decimal is one byte.
    pub fn encode_avro_json(&self, json: &str) -> Result<EncodedPayload, PayloadError> {
        let Parsed::Avro(schema) = &self.parsed else {
            return Err(PayloadError("Avro's JSON encoding needs an Avro schema".to_owned()));
        };
        schema
            .encode_avro_json(strip_byte_order_mark(json))
            .map_err(PayloadError)
    }

    /// Estimates the memory of this schema in bytes, for the limits of caches.
    pub fn weight(&self) -> usize {
        self.format().weight(self.text_bytes)
    }

    fn payload<'a>(&self, envelope: &Envelope<'a>) -> Result<Payload<'a>, PayloadError> {
        let payload = envelope.payload(self.schema_type());
        payload.ok_or_else(|| PayloadError("the message indexes are malformed".to_owned()))
    }

    fn format(&self) -> &dyn Format {
        match &self.parsed {
            Parsed::Avro(schema) => &**schema,
            Parsed::Json(schema) => &**schema,
            Parsed::Protobuf(schema) => &**schema,
        }
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema")
            .field(&self.schema_type())
            .field(&self.name())
            .finish()
    }
}

fn strip_byte_order_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}
