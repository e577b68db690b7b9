//! Reads the `ssl.*` config keys of one listener or client. Listener-prefixed config keys take precedence.

use std::collections::BTreeMap;

use klamm_config::Properties;

use crate::error::TlsError;

/// The configured `ssl.*` values. They may be secrets and are never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SslSettings {
    /// The listener prefix `listener.name.<name>.`, or an empty string for a client.
    prefix: String,
    /// Maps each config key, without the listener prefix, to its value and to whether it was set with the prefix.
    values: BTreeMap<String, (String, bool)>,
    /// `Some` if these are a broker's settings for the inter-broker listener.
    pub(crate) inter_broker: Option<InterBroker>,
    /// Whether a key store file without a private key counts as no key store, instead of being an error.
    pub(crate) is_key_optional: bool,
}

/// Describes how brokers use their certificate on inter-broker connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct InterBroker {
    /// Whether brokers also present their certificate as a client certificate.
    pub(crate) is_mutual: bool,
}

impl SslSettings {
    /// Returns the settings without a listener prefix, as for a client.
    pub fn new(properties: &Properties) -> Self {
        Self::with_prefix(properties, String::new())
    }

    pub fn for_listener(properties: &Properties, listener: &str) -> Self {
        let mut settings = Self::with_prefix(properties, format!("listener.name.{}.", listener.to_lowercase()));
        if is_inter_broker(properties, listener) {
            // A SASL listener ignores `ssl.client.auth` unless it has the listener prefix.
            let client_auth = settings.values.get("ssl.client.auth");
            let is_mutual = client_auth.is_some_and(|(value, is_prefixed)| {
                value.trim() != "none" && (*is_prefixed || !has_sasl(properties, listener))
            });
            settings.inter_broker = Some(InterBroker { is_mutual });
        }
        settings
    }

    fn with_prefix(properties: &Properties, prefix: String) -> Self {
        let mut values = BTreeMap::new();
        let is_ssl_key = |key: &str| key.starts_with("ssl.");
        for property in properties.iter().filter(|property| is_ssl_key(&property.key)) {
            values.insert(property.key.clone(), (property.value.clone(), false));
        }
        if !prefix.is_empty() {
            for property in properties.iter() {
                if let Some(key) = property.key.strip_prefix(&prefix).filter(|key| is_ssl_key(key)) {
                    values.insert(key.to_owned(), (property.value.clone(), true));
                }
            }
        }
        Self {
            prefix,
            values,
            inter_broker: None,
            is_key_optional: false,
        }
    }

    /// Allows the key store file to hold no private key, in which case a client presents no certificate.
    pub fn with_optional_key(mut self) -> Self {
        self.is_key_optional = true;
        self
    }

    /// Drops `key` unless it was set with this listener's prefix.
    pub(crate) fn without_unprefixed(mut self, key: &str) -> Self {
        self.values.retain(|name, (_, is_prefixed)| name != key || *is_prefixed);
        self
    }

    /// Returns the value of a config key. An empty value yields `None`, because a properties file unsets a key by leaving
    /// it empty.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.get_raw(key).filter(|value| !value.is_empty())
    }

    pub(crate) fn get_raw(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(|(value, _)| value.trim())
    }

    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the key as it is written in the file, or with the listener prefix if it is unset.
    pub(crate) fn name(&self, key: &str) -> String {
        match self.values.get(key) {
            Some((_, false)) => key.to_owned(),
            _ => format!("{}{key}", self.prefix),
        }
    }

    /// Creates an error that concerns several keys, with a hint about the listener prefix.
    pub(crate) fn error(&self, message: &str) -> TlsError {
        if self.prefix.is_empty() {
            return TlsError::new(message);
        }
        TlsError::new(format!(
            "{message} (use the prefix {} for this listener only)",
            self.prefix
        ))
    }
}

fn is_inter_broker(properties: &Properties, listener: &str) -> bool {
    let value = |key| properties.get(key).map(str::trim).filter(|value| !value.is_empty());
    let name = value("inter.broker.listener.name").or_else(|| value("security.inter.broker.protocol"));
    value("process.roles").is_some_and(|roles| roles.contains("broker"))
        && name.unwrap_or("PLAINTEXT").eq_ignore_ascii_case(listener)
}

fn has_sasl(properties: &Properties, listener: &str) -> bool {
    let map = properties.get("listener.security.protocol.map").unwrap_or_default();
    let mut pairs = map.split(',').filter_map(|pair| pair.split_once(':'));
    let mapped = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
    mapped
        .map_or(listener, |(_, protocol)| protocol.trim())
        .eq_ignore_ascii_case("SASL_SSL")
}

impl std::fmt::Debug for SslSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}
