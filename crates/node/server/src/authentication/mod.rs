//! Authentication of a connection before its first request: the TLS handshake, then SASL, and later re-authentication.

mod authenticator;
mod delegation_tokens;
mod error;
mod kerberos;
mod password_verifier;
mod sasl_listener;
mod sasl_session;
mod tls_handshake;

pub(crate) use crate::request::FailureLog;
pub(crate) use delegation_tokens::TokenCredentials;
pub(crate) use error::{AuthenticationError, HandshakeError, log_authentication_error};
pub use password_verifier::{PasswordVerifier, StoredPassword};
pub(crate) use sasl_listener::SaslListener;
pub(crate) use sasl_session::{FrameKind, SaslSession, authenticate_sasl};
pub(crate) use tls_handshake::{TlsAcceptor, wait_for_first_byte};
