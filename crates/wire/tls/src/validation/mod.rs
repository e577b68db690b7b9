//! Decides whether a peer's certificate chain is trusted, with the rules of Java's PKIX trust manager.
//!
//! [`TrustAnchors::verify`] selects a certification path, verifies its signatures with AWS-LC, validates it with
//! `pkix-path` (RFC 5280), and checks the key usage of the peer's certificate.

mod constraints;
pub(crate) mod host_name;
mod path;
pub(crate) mod pss;
pub(crate) mod signature;
pub(crate) mod usage;

use std::sync::Arc;

pub(crate) use path::TrustAnchors;
use rustls::{CertificateError, OtherError};
pub(crate) use usage::Purpose;

use crate::asn1::Malformed;

/// A reason to reject a chain for which rustls has no error variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Rejection(pub(crate) &'static str);

fn rejection(reason: &'static str) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Rejection(reason))))
}

impl From<Malformed> for CertificateError {
    fn from(_: Malformed) -> Self {
        Self::BadEncoding
    }
}
