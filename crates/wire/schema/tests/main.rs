//! The integration tests of the schema formats.

mod avro;
mod json_schema;
mod mutations;
mod properties;
mod protobuf;
mod recordings;
mod round_trips;
