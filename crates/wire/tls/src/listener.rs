//! The TLS configuration of one listener: its certificate, client authentication and principal mapping.

use std::sync::Arc;

use arc_swap::ArcSwap;
use klamm_io::Io;
use klamm_types::Timestamp;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};

use crate::certificate::subject_of;
use crate::client::WallClock;
use crate::error::TlsError;
use crate::identity::Keys;
use crate::principal_mapping::PrincipalMapping;
use crate::replacement::Replacement;
use crate::settings::SslSettings;
use crate::store::Stores;
use crate::suites::TlsParameters;
use crate::validation::Purpose;
use crate::verifier::ClientVerifier;

/// A listener's reloadable TLS configuration, shared between clones.
#[derive(Clone)]
pub struct ListenerTls(Arc<ArcSwap<Snapshot>>);

/// One loaded version of the settings and stores.
struct Snapshot {
    settings: SslSettings,
    config: Arc<ServerConfig>,
    stores: Stores,
    mapping: PrincipalMapping,
    /// The earliest expiry time among the key store's certificates.
    expiry: (Timestamp, String),
}

/// The old and new certificate expiry times after a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Renewal {
    pub(crate) old_expiry: String,
    pub(crate) new_expiry: String,
}

impl ListenerTls {
    pub fn load(io: &Io, settings: &SslSettings) -> Result<Self, TlsError> {
        let loaded = Snapshot::read(io, settings)?;
        Ok(Self(Arc::new(ArcSwap::from_pointee(loaded))))
    }

    /// Returns the configuration for the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.load().config.clone()
    }

    /// Returns the expiry time of the listener's certificate.
    pub fn expiry(&self) -> Timestamp {
        self.0.load().expiry.0
    }

    /// Maps a DER certificate to its principal name. Returns `None` if no rule matches, in which case the client is
    /// rejected.
    pub fn principal(&self, certificate: &[u8]) -> Option<String> {
        self.0.load().mapping.apply(&subject_of(certificate)?)
    }

    /// Checks whether `settings` could replace the listener's current settings.
    pub fn check(&self, io: &Io, settings: &SslSettings) -> Result<(), TlsError> {
        self.0
            .load()
            .replacement(io, &Snapshot::read(io, settings)?)
            .check_dynamic()
    }

    /// Reloads the stores that `settings` specify. Returns `None` if nothing changed. If only one of the key store and the
    /// trust store is rejected, this returns an error but may still replace the other store.
    pub(crate) fn reload(&self, io: &Io, settings: &SslSettings) -> Result<Option<Renewal>, TlsError> {
        let old = self.0.load();
        let (stores, checked) = old.replacement(io, &Snapshot::read(io, settings)?).resolve();
        if old.stores == stores && old.settings == *settings {
            return checked.map(|()| None);
        }
        let next = Snapshot::new(io, settings, stores)?;
        let renewal = Renewal {
            old_expiry: old.expiry.1.clone(),
            new_expiry: next.expiry.1.clone(),
        };
        self.0.store(Arc::new(next));
        checked.map(|()| Some(renewal))
    }
}

impl std::fmt::Debug for ListenerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ListenerTls").field(&self.0.load().settings).finish()
    }
}

impl Snapshot {
    fn read(io: &Io, settings: &SslSettings) -> Result<Self, TlsError> {
        let needs_trust = client_auth(settings)? != ClientAuth::None || settings.inter_broker.is_some();
        let is_blank = settings.get_raw("ssl.truststore.location") == Some("");
        if is_blank
            && client_auth(settings)? != ClientAuth::None
            && settings.get("ssl.truststore.certificates").is_none()
        {
            // Reject a blank trust store location, which may come from an unset template variable. Falling back to the
            // default trust store would admit clients with a certificate from any public CA.
            return Err(settings.error(
                "The trust store location is empty. Set ssl.truststore.location, or remove it to use the default trust store",
            ));
        }
        Self::new(io, settings, Stores::load(io, settings, needs_trust)?)
    }

    fn new(io: &Io, settings: &SslSettings, stores: Stores) -> Result<Self, TlsError> {
        let keys = stores.keys.as_ref().ok_or_else(|| {
            settings.error(
                "A listener with TLS needs a key and its certificate: set ssl.keystore.location, and ssl.keystore.type=PEM or \
                 ssl.keystore.password",
            )
        })?;
        let mapping = settings.get_raw("ssl.principal.mapping.rules").unwrap_or("DEFAULT");
        Ok(Self {
            config: Arc::new(server_config(io, settings, Keys::new(keys)?, &stores)?),
            settings: settings.clone(),
            mapping: PrincipalMapping::parse(mapping)?,
            expiry: keys.expiry().unwrap_or((Timestamp(0), "unknown".to_owned())),
            stores,
        })
    }

    fn replacement<'a>(&'a self, io: &Io, next: &'a Self) -> Replacement<'a> {
        Replacement {
            old: &self.stores,
            new: &next.stores,
            settings: &next.settings,
            now: io.clock.wall(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientAuth {
    None,
    Requested,
    Required,
}

fn client_auth(settings: &SslSettings) -> Result<ClientAuth, TlsError> {
    match settings.get_raw("ssl.client.auth").unwrap_or("none") {
        "none" => Ok(ClientAuth::None),
        "requested" => Ok(ClientAuth::Requested),
        "required" => Ok(ClientAuth::Required),
        // Reject an unknown value, so that a listener that admits every client is not mistaken for a protected one.
        value => Err(TlsError::new(format!(
            "Invalid value {value} for configuration {}: String must be one of: required, requested, none",
            settings.name("ssl.client.auth")
        ))),
    }
}

fn server_config(io: &Io, settings: &SslSettings, keys: Keys, stores: &Stores) -> Result<ServerConfig, TlsError> {
    let failed = |error: rustls::Error| settings.error(&error.to_string());
    let parameters = TlsParameters::new(settings, &io.environment, Purpose::Server)?;
    parameters.log_warnings();
    if !keys.algorithms().any(|algorithm| parameters.supports_key(algorithm)) {
        return Err(settings.error(
            "None of the supported cipher suites in ssl.cipher.suites is for the type of key in the key store: RSA keys \
             need TLS_ECDHE_RSA suites, and other keys TLS_ECDHE_ECDSA",
        ));
    }
    let client_auth = client_auth(settings)?;
    let clients: Arc<dyn ClientCertVerifier> = match client_auth {
        ClientAuth::None => Arc::new(NoClientAuth),
        _ => Arc::new(ClientVerifier::new(
            stores.required_anchors()?,
            client_auth == ClientAuth::Required,
        )),
    };
    let mut config =
        ServerConfig::builder_with_details(parameters.provider.clone(), Arc::new(WallClock(io.clock.clone())))
            .with_protocol_versions(&parameters.versions)
            .map_err(failed)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(keys));
    if client_auth == ClientAuth::None {
        // Session tickets allow resumption without server-side state.
        config.ticketer = Ticketer::new().map_err(failed)?;
    } else {
        // Disable resumption, because a ticket would remain valid after the client's certificate expires.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}
