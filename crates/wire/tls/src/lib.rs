//! Key stores and TLS for listeners and clients, configured by the `ssl.*` keys.
//!
//! [`NodeTls`] holds the configuration of a node, [`ListenerTls`] of one listener and [`ClientTls`] of a client. Each
//! holds a rustls configuration that is replaced atomically; existing connections keep the one they started with.
//! Stores of every type are read through [`klamm_io::Disk`] into the same entry type. Secrets are never printed.

mod advice;
mod asn1;
mod certificate;
mod client;
mod distinguished_name;
mod error;
pub mod fuzzing;
mod identity;
mod listener;
mod node;
mod principal_mapping;
mod replacement;
mod settings;
mod signing_key;
mod store;
mod suites;
mod validation;
mod verifier;

pub use advice::{advice, explain};
pub use certificate::{Certificate, subject_of, thumbprints};
pub use client::ClientTls;
pub use error::TlsError;
pub use listener::ListenerTls;
pub use node::NodeTls;
pub use principal_mapping::PrincipalMapping;
pub use settings::SslSettings;
pub use signing_key::SigningKey;
