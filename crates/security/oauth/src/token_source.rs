//! Supplies the token that this process authenticates with. A background task fetches it and refreshes it before it
//! expires.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{Password, Properties, keys};
use klamm_io::{Io, Random, TaskKind, time, watch};
use klamm_sasl::is_valid_extension;
use tokio::sync::oneshot;

use crate::error::OAuthError;
use crate::msk_iam::{AwsCredentials, MskSigner};
use crate::retriever::Retriever;
use crate::settings::Settings;
use crate::unsecured::object;

/// A handle to the current token, shared between clones. The refresh task runs until the last clone is dropped.
#[derive(Clone, Debug)]
pub struct TokenSource(Arc<Supplier>);

#[derive(Debug)]
enum Supplier {
    Refreshed {
        state: watch::Receiver<TokenState>,
        /// Dropping this sender stops the refresh task.
        _stop: oneshot::Sender<()>,
    },
    MskIam(Box<MskSigner>),
    Unconfigured(OAuthError),
}

/// A token and its SASL extensions, which a client sends to authenticate.
#[derive(Clone, Debug)]
pub struct Token {
    pub value: Password,
    pub extensions: BTreeMap<String, Password>,
    expires_at_ms: i64,
}

#[derive(Debug)]
enum TokenState {
    Fetching,
    Ready(Token),
    Failed(OAuthError),
}

#[derive(Debug)]
struct TokenFetcher {
    io: Io,
    retriever: Retriever,
    extensions: BTreeMap<String, Password>,
    window: RefreshWindow,
}

/// The `sasl.login.refresh.*` settings, which determine when a token is refreshed.
#[derive(Clone, Copy, Debug)]
struct RefreshWindow {
    factor: f64,
    jitter: f64,
    min_period_ms: i64,
    buffer_ms: i64,
}

impl TokenSource {
    /// Starts a token source for connections to `listener` on other nodes. `options` are the login module options.
    pub fn for_node(
        io: &Io,
        properties: &Properties,
        listener: &str,
        options: &BTreeMap<String, Password>,
    ) -> Result<Self, OAuthError> {
        let settings = Settings::for_listener(properties, listener);
        let url = keys::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL;
        if options.is_empty() && settings.text(url)?.is_none() {
            // As in Kafka, a missing token does not prevent startup, because the only broker of a cluster never connects to
            // this listener.
            let reason = format!(
                "no token is configured: set {} to the token endpoint of your identity provider",
                url.name()
            );
            tracing::warn!(target: LOGGER, listener, "cannot authenticate to other nodes, because {reason}");
            return Ok(Self(Arc::new(Supplier::Unconfigured(OAuthError::new(reason)))));
        }
        Self::start(io, &settings, options)
    }

    /// Starts a token source from a client's properties.
    pub fn for_client(
        io: &Io,
        properties: &Properties,
        options: &BTreeMap<String, Password>,
    ) -> Result<Self, OAuthError> {
        Self::start(io, &Settings::for_client(properties), options)
    }

    /// Creates a token source for IAM authentication to Amazon MSK. It loads the credentials for each token.
    pub fn for_msk_iam<F>(io: &Io, region: &str, load_credentials: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<AwsCredentials, String>> + Send + 'static,
    {
        Self(Arc::new(Supplier::MskIam(Box::new(MskSigner {
            io: io.clone(),
            region: region.to_owned(),
            load_credentials: Box::new(move || Box::pin(load_credentials())),
        }))))
    }

    fn start(io: &Io, settings: &Settings<'_>, options: &BTreeMap<String, Password>) -> Result<Self, OAuthError> {
        let retriever = Retriever::load(io, settings, options)?;
        let prefix = match retriever {
            Retriever::Unsecured(_) => "unsecuredLoginExtension_",
            Retriever::File(_) | Retriever::Endpoint { .. } => "extension_",
        };
        let to_extension =
            |(name, value): (&String, &Password)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone()));
        let extensions: BTreeMap<String, Password> = options.iter().filter_map(to_extension).collect();
        if let Some((name, _)) = extensions
            .iter()
            .find(|(name, value)| !is_valid_extension(name, value.value()))
        {
            return Err(OAuthError::new(format!(
                "Extension name {name}, or its value, is invalid"
            )));
        }
        let fetcher = TokenFetcher {
            io: io.clone(),
            retriever,
            extensions,
            window: RefreshWindow::load(settings)?,
        };
        let (sender, state) = watch::channel(TokenState::Fetching);
        let (stop, stopped) = oneshot::channel();
        io.tasks.spawn(TaskKind::OAuth, async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = fetcher.run(sender) => {}
            }
        });
        Ok(Self(Arc::new(Supplier::Refreshed { state, _stop: stop })))
    }

    /// Returns the current token. Waits only until the first fetch has finished.
    pub async fn token(&self) -> Result<Token, OAuthError> {
        let mut state = match &*self.0 {
            Supplier::Refreshed { state, .. } => state.clone(),
            Supplier::MskIam(signer) => {
                let (value, expires_at_ms) = signer.generate_token().await?;
                return Ok(Token {
                    value,
                    extensions: BTreeMap::new(),
                    expires_at_ms,
                });
            }
            Supplier::Unconfigured(error) => return Err(error.clone()),
        };
        // If the refresh task has exited, use the last state that it published.
        let _ = state.wait_for(|state| !matches!(state, TokenState::Fetching)).await;
        match &*state.borrow() {
            TokenState::Ready(token) => Ok(token.clone()),
            TokenState::Failed(error) => Err(error.clone()),
            TokenState::Fetching => Err(OAuthError::new("the process is stopping")),
        }
    }
}

impl TokenFetcher {
    async fn run(self, state: watch::Sender<TokenState>) {
        loop {
            let fetched = self.fetch().await;
            let now_ms = self.io.clock.wall().0;
            let delay = match fetched {
                Ok((token, issued_at_ms)) => {
                    let delay =
                        self.window
                            .refresh_delay(now_ms, issued_at_ms, token.expires_at_ms, self.io.random.as_ref());
                    tracing::debug!(target: LOGGER, refresh_in = ?delay, "obtained a token");
                    state.send_replace(TokenState::Ready(token));
                    delay
                }
                Err(error) => {
                    tracing::warn!(target: LOGGER, %error, "cannot obtain a token from the identity provider; retrying");
                    let is_valid = matches!(&*state.borrow(), TokenState::Ready(token) if token.expires_at_ms > now_ms);
                    if !is_valid {
                        state.send_replace(TokenState::Failed(error));
                    }
                    RETRY_BACKOFF
                }
            };
            time::sleep(delay).await;
        }
    }

    /// Fetches a token and returns it with its issue time. The client reads only the token's timestamps and leaves
    /// validation to the server.
    async fn fetch(&self) -> Result<(Token, Option<i64>), OAuthError> {
        let token = self.retriever.retrieve(&self.io).await?;
        let claims = token.split('.').nth(1).and_then(object);
        let milliseconds = |name: &str| {
            let seconds = claims.as_ref()?.get(name)?.as_f64()?;
            // The cast saturates, but only far outside the range of real timestamps.
            Some((seconds * 1000.0) as i64)
        };
        let expires_at_ms = milliseconds("exp");
        let expires_at_ms = expires_at_ms.ok_or_else(|| {
            OAuthError::new("Could not validate the access token: it is not a JWT with an \"exp\" claim")
        })?;
        let token = Token {
            value: Password::new(&token),
            extensions: self.extensions.clone(),
            expires_at_ms,
        };
        Ok((token, milliseconds("iat")))
    }
}

impl RefreshWindow {
    fn load(settings: &Settings<'_>) -> Result<Self, OAuthError> {
        let seconds = |key| settings.get(key).map(|seconds: i16| i64::from(seconds) * 1000);
        Ok(Self {
            factor: settings.get(keys::SASL_LOGIN_REFRESH_WINDOW_FACTOR)?,
            jitter: settings.get(keys::SASL_LOGIN_REFRESH_WINDOW_JITTER)?,
            min_period_ms: seconds(keys::SASL_LOGIN_REFRESH_MIN_PERIOD_SECONDS)?,
            buffer_ms: seconds(keys::SASL_LOGIN_REFRESH_BUFFER_SECONDS)?,
        })
    }

    /// Returns the delay until the next refresh (`ExpiringCredentialRefreshingLogin.refreshMs`).
    fn refresh_delay(
        self,
        now_ms: i64,
        issued_at_ms: Option<i64>,
        expires_at_ms: i64,
        random: &dyn Random,
    ) -> Duration {
        if now_ms >= expires_at_ms {
            return RETRY_BACKOFF;
        }
        let fraction = self.factor + self.jitter * random.below(1000) as f64 / 1000.0;
        let fraction_of = |ms: i64| (ms as f64 * fraction) as i64;
        let remaining_ms = expires_at_ms.saturating_sub(now_ms);
        let delay_ms = if self.min_period_ms + self.buffer_ms > remaining_ms {
            fraction_of(remaining_ms)
        } else {
            let start_ms = issued_at_ms.unwrap_or(now_ms);
            let proposed = start_ms.saturating_add(fraction_of(expires_at_ms.saturating_sub(start_ms)));
            let delay_ms = proposed.saturating_sub(now_ms).min(remaining_ms - self.buffer_ms);
            delay_ms.max(self.min_period_ms)
        };
        Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0)).max(REFRESH_DELAY_MIN)
    }
}

const LOGGER: &str =
    "org.apache.kafka.common.security.oauthbearer.internals.expiring.ExpiringCredentialRefreshingLogin";
/// The delay before the next fetch if a fetch failed or returned an expired token.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);
/// The minimum delay between fetches, because a file may hold an old token for a while.
const REFRESH_DELAY_MIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_io::sim::SimRandom;

    use super::*;

    #[test]
    fn a_token_is_refreshed_ahead_of_its_expiry() {
        let window = RefreshWindow {
            factor: 0.8,
            jitter: 0.0,
            min_period_ms: 60_000,
            buffer_ms: 300_000,
        };
        let check = |issued_at: Option<i64>, expires_at: i64, expected: u64| {
            let issued_at = issued_at.map(|seconds| seconds * 1000);
            let delay = window.refresh_delay(1_000_000, issued_at, expires_at * 1000, &SimRandom::new(1));
            assert_eq!(delay, Duration::from_secs(expected), "{issued_at:?} to {expires_at}");
        };
        // A token that is valid for an hour is refreshed after 80% of its lifetime.
        check(Some(1000), 4600, 2880);
        check(None, 4600, 2880);
        // The refresh is moved earlier so that the configured buffer time remains before the token expires, but the delay
        // is never shorter than the minimum refresh period.
        check(Some(1000), 2000, 700);
        check(Some(0), 1400, 100);
        check(Some(-9000), 1400, 60);
        // If the token's remaining lifetime is shorter than the buffer time plus the minimum refresh period, both settings
        // are ignored.
        check(Some(1000), 1100, 80);
        check(Some(1000), 1001, 1);
        check(Some(0), 999, 10);
    }
}
