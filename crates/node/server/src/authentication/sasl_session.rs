//! SASL authentication before a connection's first request, and re-authentication before its session expires (KIP-368).
//!
//! An unauthenticated client can use only a little memory: its frames have a lower size limit, memory is allocated as bytes
//! arrive, and very large frames share a small pool. An attacker can exhaust that pool by declaring large frames, so the
//! frames of normal clients must be small enough to bypass the pool.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Monotonic, Stream, Tasks, time};
use klamm_protocol::ApiKey;

use super::authenticator::{AuthenticatedUser, Authenticator};
use super::error::{AuthenticationError, HandshakeError};
use super::sasl_listener::SaslListener;
use crate::authorization::Principal;
use crate::dispatch::Apis;
use crate::request::{Client, ResponseBuffer};

/// The SASL session of an authenticated client.
#[derive(Debug)]
pub(crate) struct SaslSession {
    listener: Arc<SaslListener>,
    authenticated: AuthenticatedUser,
    expires_at: Option<Monotonic>,
    /// When the client last started re-authenticating.
    reauthenticated_at: Option<Monotonic>,
    reauthentication: Option<Authenticator>,
}

/// How the SASL session classified a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// Part of a re-authentication.
    Reauthentication,
    /// An ordinary request.
    Request,
    /// A request sent after the session expired.
    Expired,
}

/// Authenticates a client, with a timeout.
pub(crate) async fn authenticate_sasl(
    stream: &mut Stream,
    listener: &Arc<SaslListener>,
    apis: &Apis,
    client: &Client,
    tasks: &Tasks,
) -> Result<SaslSession, HandshakeError> {
    let authenticated = tokio::select! {
        biased;
        () = tasks.cancelled() => return Err(HandshakeError::Stopping),
        authenticated = time::timeout(AUTHENTICATION_TIMEOUT, authenticate(stream, listener, apis, client)) => authenticated,
    };
    let authenticated = authenticated.map_err(|_| HandshakeError::TimedOut)??;
    Ok(SaslSession::new(listener.clone(), authenticated))
}

async fn authenticate(
    stream: &mut Stream,
    listener: &Arc<SaslListener>,
    apis: &Apis,
    client: &Client,
) -> Result<AuthenticatedUser, HandshakeError> {
    let mut authenticator = Authenticator::new(listener.clone(), None);
    let mut out = ResponseBuffer::default();
    loop {
        let step = match read_frame(stream, listener).await? {
            Ok(mut frame) => Box::pin(authenticator.process(apis, client, &mut frame, &mut out)).await,
            Err(error) => Err(error),
        };
        if matches!(step, Err(AuthenticationError::Denied { .. })) {
            time::sleep(listener.failure_delay).await;
        }
        if !out.is_empty() {
            apis.count_errors(&mut out, None);
            stream.send(&out.parts()).await.map_err(HandshakeError::Io)?;
            out.clear();
        }
        if let Some(authenticated) = step.map_err(HandshakeError::Authentication)? {
            return Ok(authenticated);
        }
    }
}

/// Reads exactly one frame, because the following bytes may be the connection's first request.
async fn read_frame(
    stream: &mut Stream,
    listener: &SaslListener,
) -> Result<Result<Vec<u8>, AuthenticationError>, HandshakeError> {
    let mut length = [0; 4];
    read_exact(stream, &mut length).await?;
    let length = match listener.check_length(i32::from_be_bytes(length)) {
        Ok(length) => length,
        Err(error) => return Ok(Err(error)),
    };
    let _reservation = if length > UNPOOLED_FRAME_BYTES_MAX {
        Some(listener.memory.reserve(length).await)
    } else {
        None
    };
    let mut frame = Vec::new();
    while frame.len() < length {
        let start = frame.len();
        // Grow the frame buffer to at most twice the number of bytes received so far.
        frame.resize((2 * start).clamp(SMALL_FRAME_BYTES.min(length), length), 0);
        read_exact(stream, frame.get_mut(start..).unwrap_or_default()).await?;
    }
    Ok(Ok(frame))
}

async fn read_exact(stream: &mut Stream, mut space: &mut [u8]) -> Result<(), HandshakeError> {
    while !space.is_empty() {
        match stream.read_buf(&mut space).await {
            Ok(0) => return Err(HandshakeError::Io(std::io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => {}
            Err(error) => return Err(HandshakeError::Io(error)),
        }
    }
    Ok(())
}

impl SaslSession {
    fn new(listener: Arc<SaslListener>, authenticated: AuthenticatedUser) -> Self {
        let mut session = Self {
            listener,
            authenticated,
            expires_at: None,
            reauthenticated_at: None,
            reauthentication: None,
        };
        session.reset_expiry();
        session
    }

    fn reset_expiry(&mut self) {
        let now = self.listener.io.clock.monotonic();
        self.expires_at = self.authenticated.lifetime.map(|lifetime| now.plus(lifetime));
    }

    pub(crate) fn principal(&self) -> Principal {
        let user = self.authenticated.user.clone();
        if self.authenticated.has_token {
            Principal::with_token(user)
        } else {
            Principal::user(user)
        }
    }

    pub(crate) fn failure_delay(&self) -> Duration {
        self.listener.failure_delay
    }

    /// Checks a frame for re-authentication or session expiry before it is handled as a request.
    pub(crate) async fn process(
        &mut self,
        apis: &Apis,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<FrameKind, AuthenticationError> {
        let Some(expires_at) = self.expires_at else {
            return Ok(FrameKind::Request);
        };
        let reauthentication = match &mut self.reauthentication {
            Some(reauthentication) => reauthentication,
            None => {
                let now = self.listener.io.clock.monotonic();
                let is_too_soon = self
                    .reauthenticated_at
                    .is_some_and(|at| now.since(at) < REAUTHENTICATION_INTERVAL_MIN);
                if !frame.starts_with(&SASL_HANDSHAKE) || is_too_soon {
                    return Ok(if now > expires_at {
                        FrameKind::Expired
                    } else {
                        FrameKind::Request
                    });
                }
                self.reauthenticated_at = Some(now);
                let reauthentication = Authenticator::new(self.listener.clone(), Some(self.authenticated.clone()));
                self.reauthentication.insert(reauthentication)
            }
        };
        self.listener
            .check_length(i32::try_from(frame.len()).unwrap_or(i32::MAX))?;
        if let Some(authenticated) = reauthentication.process(apis, client, frame, out).await? {
            self.authenticated = authenticated;
            self.reauthentication = None;
            self.reset_expiry();
        }
        Ok(FrameKind::Reauthentication)
    }
}

/// The first two bytes (the API key) of a SaslHandshake request.
const SASL_HANDSHAKE: [u8; 2] = (ApiKey::SaslHandshake as i16).to_be_bytes();
/// The time limit of a SASL exchange. Clients abandon a connection attempt after ten to thirty seconds.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time between two re-authentication attempts of a client (KIP-368).
const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The initial size of a frame's buffer, which is large enough for user names, passwords and SCRAM proofs.
const SMALL_FRAME_BYTES: usize = 4 * 1024;
/// Frames up to this size do not reserve memory from the shared pool. The size is enough for the tokens of identity
/// providers, because those tokens must fit in an HTTP header.
const UNPOOLED_FRAME_BYTES_MAX: usize = 32 * 1024;
