//! The keys that verify client tokens on one listener. A background task refreshes them from a file or an endpoint.
//!
//! If a refresh fails or yields only unreadable keys, the current keys stay in use. A token with an unknown key triggers an
//! immediate refresh, but these refreshes are limited to one every few seconds.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::{decode_valid_text, keys};
use klamm_http_client::HttpClient;
use klamm_io::{Io, OpenMode, TaskKind, time};
use klamm_tls::SslSettings;
use tokio::sync::Notify;

use crate::allowlist::allowed_location;
use crate::error::OAuthError;
use crate::http::ProviderClient;
use crate::key_set::KeySet;
use crate::location::Location;
use crate::settings::Settings;

#[derive(Debug)]
pub(crate) struct VerificationKeys {
    current: ArcSwap<KeySet>,
    refresh_requested: Notify,
}

/// The source of the keys.
#[derive(Debug)]
struct KeySource {
    io: Io,
    location: Endpoint,
    /// The interval between periodic refreshes.
    refresh: Duration,
    /// The minimum interval between any two refreshes.
    refresh_min: Duration,
    /// The keys that the last read skipped. Each is logged once, not at every refresh.
    skipped: Vec<String>,
}

#[derive(Debug)]
enum Endpoint {
    File(Arc<Path>),
    Http(Box<ProviderClient>),
}

impl VerificationKeys {
    /// Loads the initial keys, without which no client could authenticate. `tls` holds the settings for an `https` URL.
    pub(crate) async fn start(io: &Io, settings: &Settings<'_>, tls: SslSettings) -> Result<Arc<Self>, OAuthError> {
        let mut source = KeySource::new(io, settings, tls)?;
        let failed = |error| OAuthError::new(format!("{}: {error}", keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL.name()));
        let initial = source.read().await.map_err(failed)?;
        if initial.key_count() == 0 {
            tracing::warn!(target: LOGGER, "the JWKS has no usable key; all tokens are rejected until it has one");
        }
        let keys = Arc::new(Self {
            current: ArcSwap::from_pointee(initial),
            refresh_requested: Notify::new(),
        });
        io.tasks.spawn(TaskKind::OAuth, keys.clone().refresh(source));
        Ok(keys)
    }

    pub(crate) fn current(&self) -> Arc<KeySet> {
        self.current.load_full()
    }

    /// Requests an early refresh, because a token names an unknown key.
    pub(crate) fn request_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    async fn refresh(self: Arc<Self>, mut source: KeySource) {
        loop {
            time::sleep(source.refresh_min).await;
            // Ignore the result: the keys are refreshed both when the interval expires and when a token requests an unknown
            // key.
            let _ = time::timeout(
                source.refresh.saturating_sub(source.refresh_min),
                self.refresh_requested.notified(),
            )
            .await;
            match source.read().await {
                // Keep the current keys if all new keys are unreadable. In contrast, an empty key set revokes all keys, as
                // in Kafka.
                Ok(keys) if keys.key_count() == 0 && !keys.skipped.is_empty() => {
                    tracing::warn!(target: LOGGER, "the JWKS has no usable key; the previous keys stay in use");
                }
                Ok(keys) => {
                    tracing::debug!(target: LOGGER, keys = keys.key_count(), "OAuth JWKS refresh complete");
                    self.current.store(Arc::new(keys));
                }
                Err(error) => tracing::warn!(
                    target: LOGGER,
                    %error,
                    "OAuth JWKS refresh encountered an error; not updating local JWKS cache"
                ),
            }
        }
    }
}

impl KeySource {
    fn new(io: &Io, settings: &Settings<'_>, tls: SslSettings) -> Result<Self, OAuthError> {
        let key = keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL;
        let refresh = settings.duration(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS)?;
        let (location, refresh, refresh_min) = match allowed_location(io, key.name(), &settings.required(key)?)? {
            Location::File(path) => (Endpoint::File(path.into()), FILE_REFRESH, FILE_REFRESH_MIN),
            Location::Http(_) if refresh.is_zero() => {
                let name = keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS.name();
                return Err(OAuthError::new(format!("{name} value must be positive")));
            }
            Location::Http(uri) => {
                let client = ProviderClient {
                    http: HttpClient::new(io, uri, tls, TIMEOUT),
                    backoff: settings.duration(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS)?,
                    backoff_max: settings.duration(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS)?,
                };
                (Endpoint::Http(Box::new(client)), refresh, HTTP_REFRESH_MIN.min(refresh))
            }
        };
        Ok(Self {
            io: io.clone(),
            location,
            refresh,
            refresh_min,
            skipped: Vec::new(),
        })
    }

    async fn read(&mut self) -> Result<KeySet, OAuthError> {
        let (text, source_name) = match &self.location {
            Endpoint::File(path) => (
                read_text(&self.io, path).await?.into_bytes(),
                path.display().to_string(),
            ),
            Endpoint::Http(client) => (client.fetch(None).await?.to_vec(), client.http.endpoint()),
        };
        let keys = KeySet::parse(&text).map_err(|reason| OAuthError::new(format!("{source_name}: {reason}")))?;
        for key in keys.skipped.iter().filter(|key| !self.skipped.contains(key)) {
            tracing::warn!(target: LOGGER, source = source_name, "ignoring JWKS {key}");
        }
        self.skipped.clone_from(&keys.skipped);
        Ok(keys)
    }
}

/// Returns the trimmed text of a configured file, which has a size limit.
pub(crate) async fn read_text(io: &Io, path: &Arc<Path>) -> Result<String, OAuthError> {
    let disk = io.disk.clone();
    let file = path.clone();
    let read = io.disk_threads.run(move || {
        let length = disk.open(&file, OpenMode::Read)?.len()?;
        if length > FILE_BYTES_MAX {
            Err(std::io::Error::from(std::io::ErrorKind::FileTooLarge))
        } else {
            disk.read(&file)
        }
    });
    let bytes = (read.await).map_err(|error| OAuthError::new(format!("Cannot read {}: {error}", path.display())))?;
    let text = decode_valid_text(&bytes);
    let text = text.ok_or_else(|| OAuthError::new(format!("{}: the content is not UTF-8", path.display())))?;
    Ok(text.trim().to_owned())
}

const LOGGER: &str = "org.apache.kafka.common.security.oauthbearer.internals.secured.RefreshingHttpsJwks";
/// The refresh interval for a key set in a file.
const FILE_REFRESH: Duration = Duration::from_secs(30);
const FILE_REFRESH_MIN: Duration = Duration::from_secs(1);
const HTTP_REFRESH_MIN: Duration = Duration::from_secs(10);
/// The request timeout. Kafka has no configuration key for it.
const TIMEOUT: Duration = Duration::from_secs(20);
const FILE_BYTES_MAX: u64 = 1024 * 1024;
