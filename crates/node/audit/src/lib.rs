//! Audit events for authentications, denials and changes, as JSON in the OCSF 1.3.0 schema (<https://schema.ocsf.io/1.3.0>).
//!
//! [`EventBuilder`] builds an [`Event`], [`changes`] derives the changes from a request and its response, and [`Deduplicator`]
//! keeps repeated events from filling the disk. Events never contain secrets, because every field is listed explicitly.
//! The caller decides where and when events are written.

mod changes;
mod deduplicator;
mod event;
mod truncate;

pub use changes::{Activity, BROKER_LOGGER, Change, changes, is_change};
pub use deduplicator::{Deduplicator, Disposition};
pub use event::{Authentication, Client, Denial, Event, EventBuilder, RegistryChange};
