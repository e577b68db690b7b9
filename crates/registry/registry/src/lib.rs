//! The state, records and rules of the schema registry.
//!
//! [`RegistryState`] is the result of replaying the `_schemas` topic. [`Request::parse`] and [`decide`] turn an HTTP request into a
//! response and the records to append. They never change the state, so every node derives it from the log alone.
//!
//! The crate maintains two invariants:
//! - An ID never means two schemas. A marker record outlives each permanently deleted ID.
//! - Compaction does not change the state, once [`RegistryState::due_records`] are appended.

mod access;
mod api;
mod batch;
mod content;
mod error;
mod record;
mod request;
mod response;
mod rule_set;
mod settings;
mod source;
mod state;
mod subject;

pub use access::{Access, Unrestricted};
pub use api::{Decision, decide};
pub use content::{Content, Metadata, Reference};
pub use error::{ApiError, RecordProblem, code};
pub use record::{RECORD_BYTES_MAX, Record, ReservedId, SchemaValue, TOPIC};
pub use request::{HttpRequest, REQUEST_BYTES_MAX, Request};
pub use response::Response;
pub use settings::{Config, Level, Mode};
pub use source::SchemaSource;
pub use state::{RegistryState, Restoration, Statistics};
pub use subject::{qualify_subject, split_subject};
