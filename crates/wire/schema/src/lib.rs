//! Avro, Protobuf and JSON Schema: parsing, printing, compatibility rules and payloads.
//!
//! [`Schema`] hides the three formats, and [`Envelope`] finds the schema ID of a record. The crate does no I/O, so the caller
//! supplies the text of every referenced schema. Schemas and payloads are untrusted, and [`limits`] applies to all of them.

mod avro;
mod compatibility;
mod dates;
mod decimal;
mod error;
mod format;
mod json_schema;
mod json_text;
mod json_writer;
pub mod limits;
mod protobuf;
mod schema;
mod wire_format;

pub use compatibility::{Budget, Incompatibility};
pub use dates::parse_date_nanos;
pub use error::{PayloadError, SchemaError};
pub use format::{ResolvedReference, SchemaType, Strictness};
pub use json_writer::{JsonWriter, WriteResult, is_bidi_control};
pub use protobuf::FieldPath;
pub use schema::Schema;
pub use wire_format::{EncodedPayload, Envelope, Guid, KEY_SCHEMA_ID_HEADER, SchemaId, VALUE_SCHEMA_ID_HEADER};
