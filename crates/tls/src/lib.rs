//! Key stores, and the TLS of listeners and clients as the `ssl.*` keys describe it.
//!
//! [`NodeTls`] holds what a node needs, [`ListenerTls`] what one listener shows and demands, [`ClientTls`] what a client
//! does. Each holds a configuration of rustls that is exchanged as a whole: connections keep the one they began with.
//! Stores are read through [`klamm_io::Disk`], whatever their kind, into the same entries. No secret is ever shown.

mod advice;
mod certificate;
mod client;
mod compatible;
mod der;
mod distinguished_name;
mod encryption;
mod error;
mod identity;
mod jks;
mod listener;
mod node;
mod old_certificate;
mod pem;
mod pkcs12;
mod principal_mapping;
mod settings;
mod signing_key;
mod store;
mod suites;

pub use advice::{advice, explain};
pub use certificate::{Certificate, subject_of};
pub use client::ClientTls;
pub use error::TlsError;
pub use listener::ListenerTls;
pub use node::NodeTls;
pub use principal_mapping::PrincipalMapping;
pub use settings::SslSettings;
pub use signing_key::SigningKey;
