//! What comes before the first request of a connection with TLS: the handshake, and who the client is.
//!
//! A peer has a limited time for it, and until then costs little: a session begins with its first byte.

use std::time::Duration;

use klamm_audit::Login;
use klamm_io::{Stream, Tasks, time};
use klamm_tls::ListenerTls;

use crate::audit::Audit;
use crate::authenticator::LoginError;
use crate::client::Client;
use crate::dispatch::TLS;
use crate::principal::Principal;
use crate::strangers::{Repetition, Strangers};

/// A connection that has not come to its first request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unauthenticated {
    #[error("the node is stopping")]
    Stopping,
    #[error("no handshake within {} seconds", HANDSHAKE_MAX.as_secs())]
    TooSlow,
    /// The connection broke, or the peer has ended it.
    #[error(transparent)]
    Io(std::io::Error),
    /// The peers do not come to terms, for a reason of TLS.
    #[error("{}", klamm_tls::explain(.0))]
    Tls(std::io::Error),
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error("no rule of ssl.principal.mapping.rules fits {0}")]
    NoRule(String),
}

/// Waits for the first byte. Until then a connection keeps no room for its handshake.
pub(crate) async fn begin(stream: &mut Stream, tasks: &Tasks) -> Result<(), Unauthenticated> {
    tokio::select! {
        biased;
        () = tasks.cancelled() => Err(Unauthenticated::Stopping),
        ready = time::timeout(HANDSHAKE_MAX, stream.readable()) => match ready {
            Ok(ready) => ready.map_err(Unauthenticated::Io),
            Err(_) => Err(Unauthenticated::TooSlow),
        },
    }
}

/// Secures a connection, and tells who the client is if that has shown a certificate and has no other way to say it.
pub(crate) async fn shake_hands(
    stream: Stream,
    (tls, has_sasl): (&ListenerTls, bool),
    tasks: &Tasks,
) -> Result<(Stream, Option<Principal>), Unauthenticated> {
    let greeted = tokio::select! {
        biased;
        () = tasks.cancelled() => return Err(Unauthenticated::Stopping),
        greeted = time::timeout(HANDSHAKE_MAX, stream.accept_tls(tls.config())) => greeted,
    };
    let stream = match greeted {
        Err(_) => return Err(Unauthenticated::TooSlow),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => return Err(Unauthenticated::Tls(error)),
        Ok(Err(error)) => return Err(Unauthenticated::Io(error)),
        Ok(Ok(stream)) => stream,
    };
    let Some(certificate) = stream.peer_certificate().filter(|_| !has_sasl) else {
        return Ok((stream, None));
    };
    // Whoever has not logged in is a super user where nodes know each other as that.
    let principal = tls.principal(certificate).map(Principal::user);
    let Some(principal) = principal.filter(|principal| !principal.is_anonymous()) else {
        let subject = klamm_tls::subject_of(certificate).unwrap_or_default();
        return Err(Unauthenticated::NoRule(subject));
    };
    Ok((stream, Some(principal)))
}

impl Unauthenticated {
    /// Tells of it as Kafka's `Selector` does.
    pub(crate) fn tell(&self, client: &Client, strangers: &Strangers, audit: &Audit) {
        let peer = client.peer;
        if let Self::Tls(_) | Self::NoRule(_) = self {
            let login = Login {
                mechanism: TLS,
                is_renewal: false,
                failure: Some(&self.to_string()),
            };
            audit.note_login(client, None, &login);
        }
        match self {
            // Who only connects, as scanners and load balancers do, could fill the log.
            Self::Stopping | Self::Io(_) | Self::TooSlow => {
                tracing::debug!(%peer, reason = %self, "connection ended");
            }
            Self::Tls(error) => {
                let reason = self.to_string();
                let repetition = strangers.note(peer, klamm_tls::advice(error).unwrap_or(&reason));
                tell_of_failure(client, ("", "SSL handshake failed"), Some(&reason), repetition);
            }
            Self::Login(error) => tell_of_login(error, client, "", strangers),
            Self::NoRule(_) => strangers.tell(peer, self),
        }
    }
}

/// A login that failed; `again` is `re-` if the client had logged in before.
pub(crate) fn tell_of_login(error: &LoginError, client: &Client, again: &str, strangers: &Strangers) {
    match error {
        LoginError::Denied { sentence, reason } => {
            let reason = reason.as_deref();
            let repetition = strangers.note(client.peer, reason.unwrap_or(sentence));
            tell_of_failure(client, (again, sentence), reason, repetition);
        }
        LoginError::Unexpected(_) => strangers.tell(client.peer, error),
    }
}

fn tell_of_failure(client: &Client, (again, sentence): (&str, &str), reason: Option<&str>, repetition: Repetition) {
    let Client { host, peer, .. } = client;
    let (listener, count) = (&*client.listener, repetition.count);
    let line = format_args!("Failed {again}authentication with {host} (channelId={peer}) ({sentence})");
    if repetition.is_told {
        tracing::info!(target: SELECTOR, listener, reason, count, "{line}");
    } else {
        tracing::debug!(target: SELECTOR, listener, reason, count, "{line}");
    }
}

const SELECTOR: &str = "org.apache.kafka.common.network.Selector";
/// Clients give a server ten to thirty seconds.
const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
