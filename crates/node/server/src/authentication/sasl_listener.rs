//! The SASL settings of a listener, and the limits for the frames of its unauthenticated clients.

use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_oauth::TokenValidator;
use klamm_sasl::{ListenerSasl, Mechanism};

use super::delegation_tokens::TokenCredentials;
use super::error::AuthenticationError;
use super::kerberos::KerberosAuthenticator;
use crate::quota::MemoryPool;
use crate::request::InvalidFrame;

/// The SASL settings and shared state of one listener.
#[derive(Clone, Debug)]
pub(crate) struct SaslListener {
    pub(crate) sasl: Arc<ListenerSasl>,
    pub(crate) tokens: Arc<TokenCredentials>,
    /// The token validator, which is present if the listener offers OAUTHBEARER.
    pub(crate) validator: Option<TokenValidator>,
    /// The Kerberos authenticator, which is present if the listener offers GSSAPI.
    pub(crate) kerberos: Option<KerberosAuthenticator>,
    pub(super) io: Io,
    /// The delay after a failed authentication (`connection.failed.authentication.delay.ms`), which slows down password
    /// guessing.
    pub(crate) failure_delay: Duration,
    /// The pool for large frames from all unauthenticated clients.
    pub(super) memory: MemoryPool,
}

impl SaslListener {
    pub(crate) fn new(
        io: &Io,
        config: &NodeConfig,
        sasl: Arc<ListenerSasl>,
        validator: Option<TokenValidator>,
        tokens: Arc<TokenCredentials>,
        memory: MemoryPool,
    ) -> Self {
        let mechanism_settings = sasl.mechanism_config(Mechanism::Gssapi.name());
        let kerberos = mechanism_settings.and_then(|mechanism_settings| mechanism_settings.kerberos.clone());
        Self {
            sasl,
            tokens,
            validator,
            kerberos: kerberos.map(|(authentication, names)| KerberosAuthenticator::new(io, authentication, names)),
            io: io.clone(),
            failure_delay: config.duration(keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS),
            memory,
        }
    }

    /// Generates a random nonce for one authentication.
    pub(crate) fn nonce(&self) -> String {
        let mut random = [0; 24];
        self.io.random.fill(&mut random);
        klamm_sasl::nonce(random)
    }

    /// Creates the node's memory pool for authentication frames.
    pub(crate) fn memory(io: &Io) -> MemoryPool {
        MemoryPool::new(POOL_BYTES, &io.clock)
    }

    pub(super) fn check_length(&self, length: i32) -> Result<usize, AuthenticationError> {
        let length_in_bounds = usize::try_from(length)
            .ok()
            .filter(|length| *length <= self.sasl.token_bytes_max);
        length_in_bounds.ok_or_else(|| invalid_length(length, self.sasl.token_bytes_max))
    }
}

/// Builds the error for an invalid frame size. The size bytes may actually be the start of a message in another protocol.
fn invalid_length(length: i32, bytes_max: usize) -> AuthenticationError {
    let frame = InvalidFrame { length };
    AuthenticationError::Denied {
        message: "Failing SASL authentication due to invalid receive size".to_owned(),
        reason: Some(match frame.diagnose_protocol() {
            Some(message) => message.to_owned(),
            None => format!("{frame} (sasl.server.max.receive.size is {bytes_max})"),
        }),
    }
}

const POOL_BYTES: i64 = 16 * 1024 * 1024;
