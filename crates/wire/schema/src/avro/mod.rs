//! Avro schemas and payloads. Where Avro's Java library differs from the specification, this module follows the library,
//! because Confluent's registry uses it.

mod decoder;
mod defaults;
mod encoder;
mod logical;
mod model;
mod parser;
mod printer;
mod resolution;
mod value_error;
mod violations;

use std::borrow::Cow;

use self::encoder::Form;
use self::model::{Kind, Primitive};
use self::printer::Style;
use crate::format::Format;
use crate::wire_format::Payload;
use crate::{Budget, EncodedPayload, Incompatibility, JsonWriter, ResolvedReference, SchemaError, Strictness};

pub(crate) use model::AvroSchema;

impl AvroSchema {
    /// Returns whether the schema is `bytes`, whose values Confluent's serializers write without a length.
    pub(crate) fn is_raw_bytes(&self) -> bool {
        self.is_bytes() && self[self.root].logical.is_none()
    }

    pub(crate) fn is_bytes(&self) -> bool {
        matches!(self[self.root].kind, Kind::Primitive(Primitive::Bytes))
    }

    pub(crate) fn has_fixed_types(&self) -> bool {
        let mut kinds = self.types.iter().map(|node| &node.kind);
        !kinds.any(|kind| matches!(kind, Kind::Union(branches) if decoder::has_alternatives(self, branches)))
    }

    pub(crate) fn decode_with_dates(&self, bytes: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        self.types.iter().find_map(model::Type::date_type)?;
        let mut output = JsonWriter::new(bytes_max);
        decoder::read(self, bytes, Some(&mut output), true).ok()?;
        Some(output.into_bytes())
    }

    pub(crate) fn find_violations(&self) -> Result<Vec<String>, SchemaError> {
        violations::find_violations(self, &mut Budget::default())
    }

    pub(crate) fn encode_avro_json(&self, json: &str) -> Result<EncodedPayload, String> {
        Ok(EncodedPayload {
            indexes: Vec::new(),
            bytes: encoder::encode(self, json, Form::Specification)?,
        })
    }
}

impl Format for AvroSchema {
    fn parse(text: &str, references: &[ResolvedReference<'_>], strictness: Strictness) -> Result<Self, SchemaError> {
        parser::parse(text, references, strictness)
    }

    fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        resolution::check(self, writer, budget)
    }

    fn stored_text(&self) -> Result<String, SchemaError> {
        printer::print(self, Style::Stored)
    }

    fn normalized_text(&self) -> Result<String, SchemaError> {
        printer::print(self, Style::Normalized)
    }

    fn formatted_text(&self, format: &str) -> Result<Option<String>, SchemaError> {
        (format == "resolved")
            .then(|| printer::print(self, Style::Resolved))
            .transpose()
    }

    fn name(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(&self[self.root].identity.as_ref()?.full_name))
    }

    fn validate(&self, payload: Payload<'_>) -> Result<(), String> {
        decoder::read(self, payload.bytes, None, false)
    }

    fn decode(&self, payload: Payload<'_>, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut output = JsonWriter::new(bytes_max);
        decoder::read(self, payload.bytes, Some(&mut output), false)?;
        Ok(output.into_bytes())
    }

    fn encode(&self, json: &str, _message_name: Option<&str>) -> Result<EncodedPayload, String> {
        Ok(EncodedPayload {
            indexes: Vec::new(),
            bytes: encoder::encode(self, json, Form::Printed)?,
        })
    }

    fn weight(&self, text_bytes: usize) -> usize {
        // Full names are counted separately, because the text spells an inherited namespace only once.
        let identities = self.types.iter().filter_map(|node| node.identity.as_ref());
        let names = identities.flat_map(|identity| identity.aliases.iter().chain([&identity.full_name]));
        size_of_val(&*self.types) + names.map(String::len).sum::<usize>() + 12 * text_bytes
    }
}
