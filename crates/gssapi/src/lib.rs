//! Logins by Kerberos: the only crate that calls the system's library for it, and only in a build with the feature `library`.
//!
//! How a login goes is said in `klamm-sasl`; here are the security contexts on which it goes. Their calls read files, and those
//! of a client wait for a key distribution centre: they belong on a thread that may wait. The library has its key table and its
//! tickets from the environment, so [`prepare`] is called before anything is opened.

mod error;
#[cfg(feature = "library")]
mod library;
#[cfg(not(feature = "library"))]
#[path = "no_library.rs"]
mod library;
mod process;
#[cfg(any(test, feature = "library"))]
mod refusal;

pub use error::GssapiError;
pub use library::{accept, initiate, own_realm};
pub use process::prepare;
