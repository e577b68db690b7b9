//! HTTP/1.1 over `klamm-io` connections, for identity providers, schema registries, Kubernetes and object stores.
//!
//! [`Origin`] opens a connection, directly or through a [`Proxy`]. [`HttpClient`] sends one request on such a connection.
//! Retries, redirects and connection reuse are left to the caller, because each service has its own rules for them.

mod client;
mod origin;
mod proxy;

pub use client::{Form, HttpClient};
pub use origin::Origin;
pub use proxy::Proxy;

/// The `User-Agent` header, without which some firewalls reject a request.
pub const USER_AGENT_VALUE: &str = concat!("Klamm/", env!("CARGO_PKG_VERSION"));
