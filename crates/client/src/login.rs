//! Logs a connection in by SASL: before its first request, and again before the server takes it for over (KIP-368).
//!
//! The task that writes requests does it, between two of them, so that no other request comes between the tokens. Answers
//! to earlier requests may still be due.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use klamm_io::net::WriteHalf;
use klamm_io::{Io, Monotonic, Part, time};
use klamm_oauth::TokenSource;
use klamm_protocol::Request;
use klamm_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use klamm_sasl::{ClientSasl, ContextError, Mechanism};
use klamm_types::ErrorCode;
use tokio::sync::{mpsc, oneshot};

use crate::connection::{Pending, decode, encode};
use crate::{ClientError, ClientSecurity};

pub(crate) struct Login {
    io: Io,
    sasl: ClientSasl,
    tokens: Option<TokenSource>,
    /// As it is connected to, for GSSAPI.
    host: String,
    client_id: String,
    correlation: i32,
    /// When it is time; none after a login for ever.
    due: Option<Monotonic>,
    /// From when on the server hears another handshake; none before the first login.
    heard_from: Option<Monotonic>,
}

/// The way of a request to the server and of its response back.
pub(crate) struct Line<'a> {
    pub(crate) write: &'a mut WriteHalf,
    pub(crate) unanswered: &'a mpsc::Sender<Pending>,
    /// Set while the login waits for a third party, whose silence is not the server's.
    pub(crate) lacks_credentials: &'a AtomicBool,
}

impl Login {
    /// Due at once; none where there is no SASL.
    pub(crate) fn new(io: &Io, security: &ClientSecurity, (host, client_id): (&str, &str)) -> Option<Self> {
        Some(Self {
            io: io.clone(),
            sasl: security.sasl.clone()?,
            tokens: security.tokens.clone(),
            host: host.to_owned(),
            client_id: client_id.to_owned(),
            correlation: 0,
            due: Some(Monotonic::default()),
            heard_from: None,
        })
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some_and(|due| due <= self.io.clock.monotonic())
    }

    /// An error without a reason says that the connection broke meanwhile.
    ///
    /// After a session of about a second or less it waits first, for up to a second. The session may end meanwhile: a server
    /// takes a handshake then as well.
    pub(crate) async fn log_in(&mut self, mut line: Line<'_>) -> Result<(), Option<ClientError>> {
        if let Some(heard_from) = self.heard_from {
            time::sleep_until(&*self.io.clock, heard_from).await;
        }
        line.lacks_credentials.store(true, Ordering::Relaxed);
        // First, for a provider may take longer than a server waits between two requests.
        if let Some(tokens) = &self.tokens {
            let token = tokens.token().await.map_err(|error| {
                let code = ErrorCode::SASL_AUTHENTICATION_FAILED;
                let message = format!("There is no token to log in with: {error}");
                Some(ClientError::Authentication { code, message })
            })?;
            self.sasl = self.sasl.with_token(token.value, token.extensions);
        }
        self.shake_hands(&mut line).await?;
        let mut random = [0; 24];
        self.io.random.fill(&mut random);
        let (sasl, host) = (self.sasl.clone(), self.host.clone());
        let begin = move || {
            sasl.begin(klamm_sasl::nonce(random), |kerberos| {
                klamm_gssapi::initiate(kerberos, &host)
            })
        };
        line.lacks_credentials.store(true, Ordering::Relaxed);
        let begun = self.compute(begin).await;
        let (mut exchange, mut token) = begun.map_err(|error| own_failure(error, &self.host))?;
        loop {
            let request = SaslAuthenticateRequest {
                auth_bytes: Bytes::from(token),
                ..SaslAuthenticateRequest::default()
            };
            let response = self.ask(&request, &mut line).await?;
            if response.error_code != 0 {
                return Err(Some(ClientError::Authentication {
                    code: ErrorCode(response.error_code),
                    message: response.error_message.unwrap_or_default(),
                }));
            }
            let challenge = response.auth_bytes;
            let (taken_by, next) = self
                .compute(move || {
                    let next = exchange.take(&challenge);
                    (exchange, next)
                })
                .await;
            exchange = taken_by;
            match next {
                Ok(Some(next)) => token = next,
                Ok(None) => {
                    self.due = self.next_due(response.session_lifetime_ms);
                    return Ok(());
                }
                Err(reason) => {
                    let code = ErrorCode::SASL_AUTHENTICATION_FAILED;
                    let message = format!("{reason} (a token received from the Kafka Broker)");
                    return Err(Some(ClientError::Authentication { code, message }));
                }
            }
        }
    }

    /// Agrees on the mechanism.
    async fn shake_hands(&mut self, line: &mut Line<'_>) -> Result<(), Option<ClientError>> {
        let mechanism = self.sasl.mechanism.name();
        let handshake = SaslHandshakeRequest {
            mechanism: mechanism.to_owned(),
        };
        let response = self.ask(&handshake, line).await?;
        let code = ErrorCode(response.error_code);
        if code != ErrorCode::NONE {
            return Err(Some(refused(code, mechanism, &response.mechanisms)));
        }
        // From the answer, for the handshake may have waited behind a fetch. The first login does not count.
        let now = self.io.clock.monotonic();
        self.heard_from = Some(self.heard_from.map_or(now, |_| now.plus(RENEWAL_INTERVAL_MIN)));
        Ok(())
    }

    /// With GSSAPI a library does it, which may ask a key distribution centre and wait.
    async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        match self.sasl.mechanism {
            Mechanism::Gssapi => self.io.disk_threads.call_out(job).await,
            Mechanism::Plain | Mechanism::Scram(_) | Mechanism::OAuthBearer => job(),
        }
    }

    async fn ask<R: Request>(&mut self, request: &R, line: &mut Line<'_>) -> Result<R::Response, Option<ClientError>> {
        line.lacks_credentials.store(false, Ordering::Relaxed);
        self.correlation = (self.correlation + 1) & i32::MAX;
        let frame = encode(&self.client_id, request, VERSION, self.correlation)?;
        let (reply, response) = oneshot::channel();
        let pending = Pending {
            correlation: self.correlation,
            reply,
        };
        if line.unanswered.send(pending).await.is_err() || line.write.send(&[Part::Bytes(&frame)]).await.is_err() {
            return Err(None);
        }
        let Ok(response) = response.await else {
            return Err(None);
        };
        decode::<R>(&response, VERSION).map_err(|error| Some(ClientError::Decode { api: R::KEY, error }))
    }

    /// After 85 to 95 % of the session's life, so that many connections do not come at once.
    fn next_due(&self, lifetime_ms: i64) -> Option<Monotonic> {
        let lifetime_ms = u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0)?;
        let percent = 85 + self.io.random.below(11);
        let wait = Duration::from_millis(lifetime_ms.saturating_mul(percent) / 100);
        Some(self.io.clock.monotonic().plus(wait))
    }
}

fn own_failure(error: ContextError, host: &str) -> Option<ClientError> {
    let code = ErrorCode::SASL_AUTHENTICATION_FAILED;
    Some(match error.is_transient {
        true => ClientError::Disconnected {
            endpoint: host.to_owned(),
            reason: format!("the login cannot begin: {error}"),
        },
        false => ClientError::Authentication {
            code,
            message: format!("The login cannot begin: {error}"),
        },
    })
}

/// In the words of Kafka's clients.
fn refused(code: ErrorCode, mechanism: &str, enabled: &[String]) -> ClientError {
    let enabled = enabled.join(", ");
    let message = match code {
        ErrorCode::UNSUPPORTED_SASL_MECHANISM => {
            format!("Client SASL mechanism '{mechanism}' not enabled in the server, enabled mechanisms are [{enabled}]")
        }
        ErrorCode::ILLEGAL_SASL_STATE if enabled.is_empty() => format!(
            "Unexpected handshake request with client mechanism {mechanism}, enabled mechanisms are []: the listener has no \
             SASL, so this side's security protocol must be PLAINTEXT or SSL"
        ),
        ErrorCode::ILLEGAL_SASL_STATE => format!(
            "Unexpected handshake request with client mechanism {mechanism}, enabled mechanisms are [{enabled}]"
        ),
        code => {
            format!("Unknown error code {code}, client mechanism is {mechanism}, enabled mechanisms are [{enabled}]")
        }
    };
    ClientError::Authentication { code, message }
}

/// Of both requests: the first with SaslAuthenticate, and with the life of a session.
const VERSION: i16 = 1;
/// A server refuses a renewal within a second of the last (KIP-368), as if it had no SASL. Its clock may be a little slower.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(1010);
