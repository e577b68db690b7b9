//! Kerberos security contexts. This is the only crate that calls the system's Kerberos library, and it does so only
//! with the `library` feature.
//!
//! The exchange itself is in `klamm-sasl`. Context calls read files, and a client's calls wait for the key distribution
//! center (KDC), so run them on a thread that may block. The library locates its keytab and ticket cache through the
//! environment, so call [`prepare`] before opening anything.

mod error;
#[cfg(any(test, feature = "library"))]
mod failure;
mod keytab;
#[cfg(feature = "library")]
mod library;
#[cfg(not(feature = "library"))]
#[path = "no_library.rs"]
mod library;
mod process;

pub use error::GssapiError;
pub use library::{accept, default_realm, initiate};
pub use process::{check_built_in, check_for_next_start, prepare};
