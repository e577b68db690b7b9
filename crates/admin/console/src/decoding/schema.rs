//! A schema from the registry, in any of the three formats: its source, and the compiled form that decodes records.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::avro::AvroSchema;
use super::protobuf::ProtobufSchema;
use super::{DecodedPayload, SchemaId};

/// A schema as the registry returns it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SchemaSource {
    pub(super) schema: String,
    /// `AVRO`, `PROTOBUF` or `JSON`. Registries omit the type of an Avro schema.
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

/// A reference to another schema in the registry.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Reference {
    /// The full name of an Avro type, or the path in a Protobuf import.
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) version: i32,
}

/// The source text of each referenced schema, by the name of the reference.
pub(super) type ReferencedSources = std::collections::BTreeMap<String, String>;

pub(super) enum Schema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    /// A JSON Schema. Its records are JSON text and need no schema to be read, so they are not validated against it.
    Json,
}

impl SchemaSource {
    /// Returns the references that are needed to decode records.
    pub(super) fn needed_references(&self) -> &[Reference] {
        let references = self.references.as_deref();
        references
            .filter(|_| self.schema_type.as_deref() != Some("JSON"))
            .unwrap_or_default()
    }

    pub(super) fn compile(&self, referenced: &ReferencedSources) -> Result<Schema, String> {
        match self.schema_type.as_deref().unwrap_or("AVRO") {
            "AVRO" => AvroSchema::compile(&self.schema, referenced).map(Schema::Avro),
            "PROTOBUF" => ProtobufSchema::compile(&self.schema, referenced).map(Schema::Protobuf),
            "JSON" => Ok(Schema::Json),
            other => Err(format!("the schema type {other} is not supported")),
        }
    }
}

impl Schema {
    /// Decodes the bytes that follow the schema ID.
    pub(super) fn decode(&self, id: SchemaId, bytes: &[u8]) -> Result<DecodedPayload, String> {
        let (format, decoded) = match self {
            Self::Avro(schema) => (
                "Avro",
                schema.decode(bytes).map(|content| (schema.name.clone(), content)),
            ),
            Self::Protobuf(schema) => (
                "Protobuf",
                schema.decode(bytes).map(|(name, content)| (Some(name), content)),
            ),
            Self::Json => {
                let checked = serde_json::from_slice::<IgnoredAny>(bytes).map_err(|error| error.to_string());
                ("JSON Schema", checked.map(|_| (None, bytes.to_vec())))
            }
        };
        let (name, content) =
            decoded.map_err(|reason| format!("Cannot decode the {format} data with {id}: {reason}."))?;
        let origin = name.map_or_else(|| id.to_string(), |name| format!("{name}, {id}"));
        Ok(DecodedPayload {
            format,
            origin,
            content,
        })
    }
}

/// Checks the length of a qualified type name. Every nested name repeats it, so a long name would multiply the memory of a
/// compiled schema.
pub(super) fn check_name_length(bytes: usize) -> Result<(), String> {
    if bytes > NAME_BYTES_MAX {
        return Err(format!("a name exceeds {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

const NAME_BYTES_MAX: usize = 1024;
