//! Client-side TLS, used by tools and between nodes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use klamm_io::{Clock, Io};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, client::Resumption};

use crate::error::TlsError;
use crate::identity::Keys;
use crate::replacement::{Replacement, rejection_reason};
use crate::settings::SslSettings;
use crate::store::Stores;
use crate::suites::TlsParameters;
use crate::validation::Purpose;
use crate::verifier::ServerVerifier;

/// A client's TLS identity and trust settings, shared between clones.
#[derive(Clone, Debug)]
pub struct ClientTls(Arc<ArcSwap<Snapshot>>);

/// One loaded version of the settings and stores.
#[derive(Debug)]
struct Snapshot {
    settings: SslSettings,
    config: Arc<ClientConfig>,
    stores: Stores,
}

impl ClientTls {
    pub fn load(io: &Io, settings: &SslSettings) -> Result<Self, TlsError> {
        let loaded = Snapshot::new(io, settings, Stores::load(io, settings, true)?)?;
        Ok(Self(Arc::new(ArcSwap::from_pointee(loaded))))
    }

    /// Returns the configuration for the next connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.0.load().config.clone()
    }

    /// Returns the reason why a peer with the same trust store would reject this client's certificate for `purpose`, or
    /// `None` if the peer would accept the certificate.
    pub(crate) fn self_rejection_reason(&self, io: &Io, purpose: Purpose) -> Option<String> {
        let loaded = self.0.load();
        rejection_reason(&loaded.stores, &loaded.stores, purpose, io.clock.wall())
    }

    /// Reloads the stores for new connections. As on listeners, an incompatible key store is not applied, because other
    /// nodes would no longer recognize this node.
    pub(crate) fn reload(&self, io: &Io, settings: &SslSettings) -> Result<(), TlsError> {
        let old = self.0.load();
        let new = Snapshot::new(io, settings, Stores::load(io, settings, true)?)?;
        let replacement = Replacement {
            old: &old.stores,
            new: &new.stores,
            settings,
            now: io.clock.wall(),
        };
        let (stores, checked) = replacement.resolve();
        // Replace the configuration only if it changed, because the current configuration holds the cache of resumable
        // sessions.
        if old.stores != stores || old.settings != *settings {
            self.0.store(Arc::new(Snapshot::new(io, settings, stores)?));
        }
        checked
    }
}

impl Snapshot {
    fn new(io: &Io, settings: &SslSettings, stores: Stores) -> Result<Self, TlsError> {
        Ok(Self {
            config: Arc::new(client_config(io, settings, &stores)?),
            settings: settings.clone(),
            stores,
        })
    }
}

fn client_config(io: &Io, settings: &SslSettings, stores: &Stores) -> Result<ClientConfig, TlsError> {
    let parameters = TlsParameters::new(settings, &io.environment, Purpose::Client)?;
    parameters.log_warnings();
    let algorithm = settings
        .get_raw("ssl.endpoint.identification.algorithm")
        .unwrap_or("https");
    let checks_host = match algorithm.to_ascii_lowercase().as_str() {
        "" => false,
        "https" | "ldap" | "ldaps" => true,
        _ => {
            return Err(TlsError::new(format!(
                "Invalid value {algorithm} for configuration {}: use https, or an empty value to disable host name \
                 verification",
                settings.name("ssl.endpoint.identification.algorithm")
            )));
        }
    };
    let verifier = ServerVerifier {
        anchors: stores.required_anchors()?,
        checks_host,
    };
    let builder =
        ClientConfig::builder_with_details(parameters.provider.clone(), Arc::new(WallClock(io.clock.clone())))
            .with_protocol_versions(&parameters.versions)
            .map_err(|error| settings.error(&error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &stores.keys {
        Some(store) => builder.with_client_cert_resolver(Arc::new(Keys::new(store)?)),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
    Ok(config)
}

/// The time source for certificate validity checks.
#[derive(Debug)]
pub(crate) struct WallClock(pub(crate) Arc<dyn Clock>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        let ms = u64::try_from(self.0.wall().0).ok()?;
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_millis(ms)))
    }
}

/// The size of the session cache, which allows abbreviated handshakes with known servers.
const SESSIONS_MAX: usize = 64;
