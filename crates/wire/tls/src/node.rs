//! The TLS configuration of a node: for its listeners, and as a client of other brokers and controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use klamm_config::{NodeConfig, Properties, SecurityProtocol};
use klamm_io::Io;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::client::ClientTls;
use crate::error::TlsError;
use crate::listener::ListenerTls;
use crate::settings::SslSettings;
use crate::store::STORE_BYTES_MAX;
use crate::validation::Purpose;

/// A node's TLS configuration, shared between clones. Empty if no listener uses TLS.
#[derive(Clone, Debug, Default)]
pub struct NodeTls(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    listeners: BTreeMap<String, ListenerTls>,
    /// The listeners whose clients authenticate by other means than a certificate.
    with_sasl: BTreeSet<String>,
    /// Client configurations by target listener.
    clients: BTreeMap<String, ClientTls>,
    /// The properties at startup. Only [`STORE_KEYS`] can change later.
    properties: Properties,
    reload_state: Mutex<ReloadState>,
}

#[derive(Debug, Default)]
struct ReloadState {
    /// The properties that currently specify the stores.
    properties: Properties,
    /// The digest of the store files at the last check.
    last_digest: Option<[u8; 32]>,
    /// The last logged error for each combination of listener and described consequence. It is kept so that a persistent
    /// error is logged only once.
    logged_errors: BTreeMap<(String, &'static str), TlsError>,
}

impl NodeTls {
    /// Reads every store that the configuration names.
    pub fn load(io: &Io, config: &NodeConfig) -> Result<Self, TlsError> {
        Self::load_selected(io, config, &|_| true)
    }

    /// Like [`Self::load`], but only for the listener names that `is_selected` accepts.
    pub fn load_selected(io: &Io, config: &NodeConfig, is_selected: &dyn Fn(&str) -> bool) -> Result<Self, TlsError> {
        let properties = config.properties();
        let mut inner = Inner {
            reload_state: Mutex::new(ReloadState {
                properties: properties.clone(),
                // Compute the digest before opening the stores, so that the first check for changes detects a file that is
                // replaced during loading.
                last_digest: Some(digest_stores(io, properties)),
                ..ReloadState::default()
            }),
            properties: properties.clone(),
            ..Inner::default()
        };
        let listener_error = |listener: &str, error: TlsError| TlsError::new(format!("Listener {listener}: {error}"));
        let bound = config.listeners().bound().iter();
        let kafka_listeners = bound
            .filter(|endpoint| endpoint.security_protocol.has_tls())
            .map(|endpoint| (endpoint.listener.as_str(), endpoint.security_protocol.has_sasl()));
        // HTTP clients authenticate with passwords or tokens, so their listeners are treated like SASL listeners.
        let https_names: Vec<&str> = config.https_listener_names();
        let all = kafka_listeners.chain(https_names.into_iter().map(|name| (name, true)));
        for (listener, has_sasl) in all.filter(|(listener, _)| is_selected(listener)) {
            if has_sasl {
                inner.with_sasl.insert(listener.to_owned());
            }
            let settings = inner.settings(properties, listener);
            let loaded = ListenerTls::load(io, &settings).map_err(|error| listener_error(listener, error))?;
            inner.listeners.insert(listener.to_owned(), loaded);
        }
        for listener in client_listeners(config).into_iter().filter(|name| is_selected(name)) {
            let settings = SslSettings::for_listener(properties, &listener);
            let loaded = ClientTls::load(io, &settings).map_err(|error| listener_error(&listener, error))?;
            inner.clients.insert(listener, loaded);
        }
        let tls = Self(Arc::new(inner));
        for warning in tls.certificate_warnings(io, config) {
            tracing::warn!(target: "kafka.network.SocketServer", "{warning}");
        }
        Ok(tls)
    }

    /// Returns a warning for each inter-broker or controller certificate that this node's own trust store rejects. A
    /// rejection is not an error, because other nodes can have different trust stores.
    pub fn certificate_warnings(&self, io: &Io, config: &NodeConfig) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, client) in &self.0.clients {
            let mut settings = SslSettings::for_listener(config.properties(), name);
            if config
                .listeners()
                .protocol_of(name)
                .is_some_and(SecurityProtocol::has_sasl)
            {
                settings = settings.without_unprefixed("ssl.client.auth");
            }
            let is_mutual = settings.get("ssl.client.auth").is_some_and(|value| value != "none");
            let is_server = self.0.listeners.contains_key(name);
            let purposes = [
                is_server.then_some(Purpose::Server),
                is_mutual.then_some(Purpose::Client),
            ];
            if let Some(reason) = purposes
                .into_iter()
                .flatten()
                .find_map(|purpose| client.self_rejection_reason(io, purpose))
            {
                warnings.push(format!(
                    "Listener {name}: this node's certificate is rejected by its own trust store. Nodes with the same trust \
                     store would report: {reason}"
                ));
            }
        }
        warnings
    }

    /// Returns whether this node uses TLS at all.
    pub fn is_used(&self) -> bool {
        !self.0.listeners.is_empty() || !self.0.clients.is_empty()
    }

    /// Returns a listener's configuration, or `None` if it does not use TLS.
    pub fn listener(&self, name: &str) -> Option<&ListenerTls> {
        self.0.listeners.get(name)
    }

    pub fn listeners(&self) -> impl Iterator<Item = (&str, &ListenerTls)> {
        self.0.listeners.iter().map(|(name, tls)| (name.as_str(), tls))
    }

    /// Returns the configuration for connecting to `listener` on other nodes, or `None` if it does not use TLS.
    pub fn client(&self, listener: &str) -> Option<ClientTls> {
        self.0.clients.get(listener).cloned()
    }

    /// Checks whether `properties` could be applied to each listener that has a key in `changed`.
    pub fn check(&self, io: &Io, properties: &Properties, changed: &BTreeSet<&str>) -> Result<(), TlsError> {
        let properties = self.0.with_store_keys_from(properties);
        for (name, listener) in &self.0.listeners {
            let prefix = format!("listener.name.{}.", name.to_lowercase());
            if changed.iter().any(|key| key.starts_with(&prefix)) {
                let checked = listener.check(io, &self.0.settings(&properties, name));
                checked.map_err(|error| TlsError::new(format!("Listener {name}: {error}")))?;
            }
        }
        Ok(())
    }

    /// Calls [`Self::reload`] if a store file has changed since the last check. Unchanged stores are not reopened,
    /// because opening a password-protected store takes thousands of hash iterations.
    pub fn reload_replaced(&self, io: &Io) {
        let is_replaced = {
            let mut reload_state = self.0.reload_state.lock();
            let digest = Some(digest_stores(io, &reload_state.properties));
            std::mem::replace(&mut reload_state.last_digest, digest) != digest
        };
        if is_replaced {
            self.reload(io, None);
        }
    }

    /// Reloads the key stores and trust stores. If `properties` is given, its store settings apply from now on and its
    /// other settings are ignored. If a store is unusable, the error is logged and the current store stays in use. This
    /// call may block on disk I/O.
    pub fn reload(&self, io: &Io, properties: Option<Properties>) {
        // Hold the lock throughout, or an older reload could overwrite a newer one.
        let mut reload_state = self.0.reload_state.lock();
        let ReloadState {
            properties: current,
            last_digest,
            logged_errors,
        } = &mut *reload_state;
        if let Some(properties) = properties {
            *current = self.0.with_store_keys_from(&properties);
        }
        for (name, listener) in &self.0.listeners {
            let result = listener.reload(io, &self.0.settings(current, name));
            if let Some(renewal) = log_new_error(
                name,
                "cannot reload the TLS stores; keeping the current certificate",
                logged_errors,
                result,
            )
            .flatten()
            {
                tracing::info!(
                    target: "kafka.network.SocketServer",
                    listener = name,
                    old_expiry = renewal.old_expiry,
                    new_expiry = renewal.new_expiry,
                    "reloaded the TLS stores; new connections use them"
                );
            }
        }
        for (name, client) in &self.0.clients {
            let result = client.reload(io, &SslSettings::for_listener(current, name));
            log_new_error(
                name,
                "cannot reload the TLS stores for outgoing connections; keeping the current ones",
                logged_errors,
                result,
            );
        }
        if !logged_errors.is_empty() {
            // Clear the digest so that the next check retries the reload. A key store that is rejected now may be accepted
            // once the current certificates have expired.
            *last_digest = None;
        }
    }
}

impl Inner {
    /// Returns the startup configuration with the store keys of `properties`. As in Kafka, an open listener
    /// keeps its client authentication and principal mapping.
    fn with_store_keys_from(&self, properties: &Properties) -> Properties {
        let mut next = Properties::new();
        for property in self.properties.iter().filter(|property| !is_store_key(&property.key)) {
            next.set(&property.key, &property.value);
        }
        for property in properties.iter().filter(|property| is_store_key(&property.key)) {
            next.set(&property.key, &property.value);
        }
        next
    }

    /// Returns a listener's settings. As in Kafka, a SASL listener requests client certificates only if its own
    /// listener-prefixed `ssl.client.auth` is set.
    fn settings(&self, properties: &Properties, listener: &str) -> SslSettings {
        let settings = SslSettings::for_listener(properties, listener);
        if self.with_sasl.contains(listener) {
            settings.without_unprefixed("ssl.client.auth")
        } else {
            settings
        }
    }
}

/// Returns whether a key, with or without a listener prefix, is one of [`STORE_KEYS`].
fn is_store_key(key: &str) -> bool {
    let has_prefix = |prefix: &str| prefix.is_empty() || prefix.starts_with("listener.name.") && prefix.ends_with('.');
    STORE_KEYS
        .iter()
        .any(|store| key.strip_suffix(store).is_some_and(has_prefix))
}

/// Hashes all store files. An unreadable file counts as empty; the error is reported when the store is opened.
fn digest_stores(io: &Io, properties: &Properties) -> [u8; 32] {
    let is_location = |key: &str| key.ends_with("ssl.keystore.location") || key.ends_with("ssl.truststore.location");
    let mut digest = Sha256::new();
    for location in properties.iter().filter(|property| is_location(&property.key)) {
        let bytes = io.disk.read_small(Path::new(location.value.trim()), STORE_BYTES_MAX);
        let bytes = bytes.unwrap_or_default();
        digest.update(Sha256::digest(&bytes));
    }
    digest.finalize().into()
}

/// Converts a reload result to an `Option`. An error is logged only if it differs from the previous one.
fn log_new_error<T>(
    listener: &str,
    consequence: &'static str,
    logged_errors: &mut BTreeMap<(String, &'static str), TlsError>,
    result: Result<T, TlsError>,
) -> Option<T> {
    let key = (listener.to_owned(), consequence);
    match result {
        Ok(result) => {
            logged_errors.remove(&key);
            Some(result)
        }
        Err(error) => {
            if logged_errors.get(&key) != Some(&error) {
                tracing::error!(target: "kafka.network.SocketServer", listener, %error, "{consequence}");
                logged_errors.insert(key, error);
            }
            None
        }
    }
}

/// Returns the names of the listeners on other nodes to which this node connects with TLS.
fn client_listeners(config: &NodeConfig) -> Vec<String> {
    let listeners = config.listeners();
    let mut names = Vec::new();
    if config.connects_to_brokers() {
        names.push(listeners.inter_broker().0.to_owned());
    }
    names.extend(listeners.controller_names().first().cloned());
    let has_tls = |name: &String| listeners.protocol_of(name).is_some_and(SecurityProtocol::has_tls);
    names.into_iter().filter(has_tls).collect()
}

/// Kafka's `SslConfigs.RECONFIGURABLE_CONFIGS`, plus the keys that allow DN and SAN changes.
const STORE_KEYS: [&str; 12] = [
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.keystore.type",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.key.password",
    "ssl.keystore.key",
    "ssl.keystore.certificate.chain",
    "ssl.truststore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
];
