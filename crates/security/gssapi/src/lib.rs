//! Kerberos security contexts. They use the system's Kerberos library, which `klamm-io` loads on first use.
//!
//! The exchange itself is in `klamm-sasl`. Context calls read files, and a client's calls wait for the key distribution
//! center (KDC), so run them on a thread that may block. The library locates its keytab and ticket cache through the
//! environment, so call [`prepare`] before opening anything.

mod error;
mod failure;
mod keytab;
mod library;
mod process;

pub use error::GssapiError;
pub use library::{accept, check_library, default_realm, initiate};
pub use process::{check_for_next_start, prepare};
