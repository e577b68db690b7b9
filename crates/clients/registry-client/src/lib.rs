//! The schema registry client of the console and the tools.
//!
//! [`RegistryClient`] speaks Confluent's REST API over a [`Transport`], which is usually an [`HttpTransport`].
//! [`SchemaCache`] supplies the [`PayloadDecoder`] that converts a record to JSON, and a [`PayloadEncoder`] converts JSON to
//! a record.

mod cache;
mod client;
mod endpoint;
mod error;
mod http_transport;
mod payload;
mod references;
mod subject;
#[cfg(test)]
mod testing;

pub use cache::SchemaCache;
pub use client::{Reference, RegisteredSchema, RegistryClient, SubjectVersion, Transport};
pub use endpoint::{Endpoints, URL_KEY};
pub use error::{ErrorKind, RegistryError};
pub use http_transport::{HttpOptions, HttpTransport};
pub use hyper::Method;
pub use payload::{PayloadDecoder, PayloadEncoder};
pub use subject::{RecordPart, encode_subject, split_context};
