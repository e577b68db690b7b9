//! The server side of a SASL exchange, from the first token to an authenticated user.

use std::collections::BTreeMap;

use klamm_config::Password;

use crate::delegation_token::DelegationTokenCredential;
use crate::kerberos::{ContextError, KerberosServer, KerberosStep, SecurityContext};
use crate::mechanism::Mechanism;
use crate::oauthbearer::{BearerRejection, BearerServer, BearerStep, BearerToken};
use crate::plain;
use crate::scram::{ScramCredential, ScramMechanism, ScramServer};

/// The server side of one SASL exchange. The exchange accepts only as many tokens as the mechanism defines, and rejects all
/// tokens after a failure.
#[derive(Debug)]
pub struct ServerExchange(ExchangeState);

#[derive(Debug)]
enum ExchangeState {
    Plain,
    Scram(ScramServer),
    Bearer(BearerServer),
    /// `None` before the first token.
    Kerberos(Option<KerberosServer>),
}

/// The result of processing a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A challenge for the client, which responds with the next token.
    Challenge(Vec<u8>),
    /// The client is authenticated as `user`. The final token must still be sent to it.
    Done { token: Vec<u8>, user: String },
}

/// An authentication failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeError {
    /// A message that can be sent to the client.
    Disclosed(String),
    /// A reason that must not be sent to the client, for example because it reveals which users exist.
    Undisclosed(String),
}

/// The reason for rejecting a client that needs [`ServerExchange::allow_repeated_nonce`].
pub const REPEATED_NONCE: &str = "the client repeats its SCRAM nonce; upgrade its librdkafka to 2.6.1 or later";

impl ServerExchange {
    /// Starts an exchange. `nonce` is a single-use value for SCRAM: see [`crate::nonce`].
    pub fn new(mechanism: Mechanism, nonce: String) -> Self {
        Self(match mechanism {
            Mechanism::Plain => ExchangeState::Plain,
            Mechanism::Scram(mechanism) => ExchangeState::Scram(ScramServer::new(mechanism, nonce)),
            Mechanism::OAuthBearer => ExchangeState::Bearer(BearerServer::default()),
            Mechanism::Gssapi => ExchangeState::Kerberos(None),
        })
    }

    /// Accepts the final SCRAM message of librdkafka before 2.6.1, which repeats the client's nonce, as Kafka 3.9 does. The
    /// message must still contain the server's whole nonce, so it cannot be replayed.
    pub fn allow_repeated_nonce(&mut self) {
        if let ExchangeState::Scram(server) = &mut self.0 {
            server.allows_repeated_nonce = true;
        }
    }

    /// Processes a PLAIN or SCRAM token. `users` are the PLAIN users, `scram` looks up a user's SCRAM credential, and
    /// `delegated` looks up a delegation token by ID.
    pub fn evaluate(
        &mut self,
        token: &[u8],
        users: &BTreeMap<String, Password>,
        scram: impl FnOnce(ScramMechanism, &str) -> Option<ScramCredential>,
        delegated: impl FnOnce(ScramMechanism, &str) -> Option<DelegationTokenCredential>,
    ) -> Result<Step, ExchangeError> {
        match &mut self.0 {
            ExchangeState::Plain => plain::check(token, users).map(|user| Step::Done {
                token: Vec::new(),
                user,
            }),
            ExchangeState::Scram(server) => server.evaluate(token, scram, delegated),
            ExchangeState::Bearer(_) | ExchangeState::Kerberos(_) => {
                Err(ExchangeError::Undisclosed(OTHER_MECHANISM.to_owned()))
            }
        }
    }

    /// Returns the expiry time of the client's delegation token, or `None` if it uses none.
    pub fn token_expires_at_ms(&self) -> Option<i64> {
        match &self.0 {
            ExchangeState::Scram(server) => server.token_expires_at_ms(),
            ExchangeState::Plain | ExchangeState::Bearer(_) | ExchangeState::Kerberos(_) => None,
        }
    }

    /// Processes an OAUTHBEARER message. `validate` validates the token and returns its user.
    pub fn evaluate_bearer(
        &mut self,
        message: &[u8],
        validate: impl FnOnce(&str) -> Result<BearerToken, BearerRejection>,
    ) -> Result<BearerStep, ExchangeError> {
        match &mut self.0 {
            ExchangeState::Bearer(server) => server.evaluate(message, validate),
            ExchangeState::Plain | ExchangeState::Scram(_) | ExchangeState::Kerberos(_) => {
                Err(ExchangeError::Undisclosed(OTHER_MECHANISM.to_owned()))
            }
        }
    }

    /// Processes a GSSAPI token, which may block. `context` is called for the first token.
    pub fn evaluate_kerberos(
        &mut self,
        token: &[u8],
        context: impl FnOnce() -> Box<dyn SecurityContext>,
    ) -> Result<KerberosStep, ContextError> {
        match &mut self.0 {
            ExchangeState::Kerberos(server) => server
                .get_or_insert_with(|| KerberosServer::new(context()))
                .evaluate(token),
            ExchangeState::Plain | ExchangeState::Scram(_) | ExchangeState::Bearer(_) => Err(ContextError {
                reason: OTHER_MECHANISM.to_owned(),
                is_transient: false,
            }),
        }
    }
}

const OTHER_MECHANISM: &str = "the exchange was started with another mechanism";
