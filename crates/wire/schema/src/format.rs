//! The schema formats, and the interface that each of them implements.

use std::borrow::Cow;
use std::fmt;

use crate::wire_format::Payload;
use crate::{Budget, EncodedPayload, Incompatibility, SchemaError};

/// The format of a schema. Requests and records without a `schemaType` mean Avro.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    #[default]
    Avro,
    Json,
    Protobuf,
}

/// The checks that a parser applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// All checks, for the registration of a new schema.
    Strict,
    /// Only the checks needed to use the schema, because another registry may have stored it under weaker rules.
    Lenient,
}

/// A schema that another schema references, directly or indirectly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedReference<'a> {
    /// The path of a Protobuf import, or the target of a `$ref`. In Avro, the name is arbitrary.
    pub name: &'a str,
    pub text: &'a str,
}

impl SchemaType {
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    /// Parses the value of `schemaType`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|schema_type| schema_type.name() == name)
    }

    /// Returns the value of `schemaType`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }

    /// Returns the name for use in sentences.
    pub fn title(self) -> &'static str {
        match self {
            Self::Avro => "Avro",
            Self::Json => "JSON Schema",
            Self::Protobuf => "Protobuf",
        }
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A parsed schema of one format. [`Schema`](crate::Schema) documents the methods. It also removes byte order marks, and
/// checks the size and the number of references.
pub(crate) trait Format: Send + Sync {
    fn parse(text: &str, references: &[ResolvedReference<'_>], strictness: Strictness) -> Result<Self, SchemaError>
    where
        Self: Sized;

    fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError>
    where
        Self: Sized;

    fn stored_text(&self) -> Result<String, SchemaError>;

    fn normalized_text(&self) -> Result<String, SchemaError>;

    fn formatted_text(&self, _format: &str) -> Result<Option<String>, SchemaError> {
        Ok(None)
    }

    fn name(&self) -> Option<Cow<'_, str>>;

    fn record_name(&self, _payload: Payload<'_>) -> Result<Option<Cow<'_, str>>, String> {
        Ok(self.name())
    }

    fn validate(&self, payload: Payload<'_>) -> Result<(), String>;

    fn decode(&self, payload: Payload<'_>, bytes_max: usize) -> Result<Vec<u8>, String>;

    fn encode(&self, json: &str, message_name: Option<&str>) -> Result<EncodedPayload, String>;

    /// Estimates the memory in bytes, given the total size of the parsed texts.
    fn weight(&self, text_bytes: usize) -> usize;
}
