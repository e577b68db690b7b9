//! The rules for dynamic configs that concern listeners and their security.

use std::collections::BTreeMap;

use crate::definition::UpdateMode;
use crate::dynamic::{STORE_KEYS, listener_base_name};
use crate::error::ConfigError;
use crate::keys::{self, Scope};
use crate::listeners::Endpoint;
use crate::node::NodeConfig;

/// The connection limits of a listener, for which a dynamic update takes effect immediately. With a listener prefix, these
/// keys can also be set as a cluster-wide default.
pub(crate) const LIMIT_KEYS: [&str; 4] = [
    "max.connection.creation.rate",
    "max.connections",
    "num.network.threads",
    "ssl.max.net.write.buffer.bytes",
];

/// Returns whether ignoring a broker key could admit a client that the operator meant to reject.
pub fn is_security_key(name: &str) -> bool {
    let base = listener_base_name(name).unwrap_or(name);
    let exact_names = [
        "connections.max.reauth.ms",
        "listener.security.protocol.map",
        "listeners",
        "principal.builder.class",
        "security.providers",
    ];
    let is_mechanism_key = base != name && (base.contains(".sasl.") || base.ends_with(".connections.max.reauth.ms"));
    let is_tls_key = base.starts_with("ssl.") && !LIMIT_KEYS.contains(&base);
    exact_names.contains(&base) || is_tls_key || base.starts_with("sasl.") || is_mechanism_key
}

/// Returns the security settings that a listener reads only when it is opened, both the listener-specific settings and the
/// settings that all listeners share. Key stores and trust stores are left out, because they are reloaded at runtime.
pub fn fixed_security_settings<'a>(config: &'a NodeConfig, listener: &str) -> BTreeMap<&'a str, &'a str> {
    let prefix = listener_prefix(listener);
    let is_fixed = |name: &str| {
        let base = name.strip_prefix(&prefix).unwrap_or(name);
        let is_other_listener = base.starts_with("listener");
        is_security_key(name) && !is_other_listener && !STORE_KEYS.contains(&base)
    };
    let properties = config.properties().iter().filter(|property| is_fixed(&property.key));
    properties
        .map(|property| (property.key.as_str(), property.value.as_str()))
        .collect()
}

/// Checks a change as Kafka's `DynamicListenerConfig` does. Kafka runs these checks only if an unprefixed listener key
/// changes, so a change to prefixed keys alone is accepted.
pub(crate) fn validate_change(old: &NodeConfig, new: &NodeConfig) -> Result<(), ConfigError> {
    let names = old.properties().iter().chain(new.properties().iter());
    let mut listener_keys = names.map(|property| &property.key).filter(|name| is_listener_key(name));
    if listener_keys.all(|name| old.properties().get(name) == new.properties().get(name)) {
        return Ok(());
    }
    let advertised = old.listeners().advertised_for_brokers();
    let bound = new.listeners().bound();
    let find = |name: &str| bound.iter().find(|endpoint| endpoint.listener == name);
    if advertised.iter().any(|endpoint| find(&endpoint.listener).is_none()) {
        return Err(ConfigError::new(format!(
            "Advertised listeners '{}' must be a subset of listeners '{}'",
            scala_set(advertised),
            scala_set(bound)
        )));
    }
    for before in old.listeners().bound() {
        let name = &before.listener;
        let Some(after) = find(name) else {
            continue;
        };
        if immutable_settings(old, name) != immutable_settings(new, name) {
            return Err(ConfigError::new(format!(
                "Configs cannot be updated dynamically for existing listener ListenerName({name}), restart broker or \
                 create a new listener for update"
            )));
        }
        if before.security_protocol != after.security_protocol {
            return Err(ConfigError::new(format!(
                "Security protocol cannot be updated for existing listener ListenerName({name})"
            )));
        }
    }
    Ok(())
}

/// Returns a warning for each controller or HTTP listener whose settings in `effective` differ from those in the
/// properties file. These listeners ignore dynamic configs.
pub(crate) fn ignored_for_static_listeners(file: &NodeConfig, effective: &NodeConfig) -> Vec<String> {
    let listeners = file.listeners();
    let console = (!file.console_listeners().is_empty()).then_some(crate::CONSOLE_LISTENER);
    let registry = file
        .registry_listeners()
        .iter()
        .any(|endpoint| endpoint.has_tls)
        .then_some(crate::REGISTRY_LISTENER);
    let names = listeners
        .controller_names()
        .iter()
        .map(String::as_str)
        .chain(console)
        .chain(registry);
    let mut warnings = Vec::new();
    for name in names {
        let endpoint = |config: &NodeConfig| {
            let mut bound = config.listeners().bound().iter();
            bound.find(|endpoint| endpoint.listener == name).cloned()
        };
        let is_secured = listeners.protocol_of(name) != Some(crate::SecurityProtocol::Plaintext);
        let from_file = fixed_security_settings(file, name);
        let mut ignored = fixed_security_settings(effective, name);
        ignored.retain(|key, value| is_secured && from_file.get(key) != Some(&*value));
        let mut ignored: Vec<&str> = ignored.into_keys().collect();
        if endpoint(file) != endpoint(effective) {
            ignored.push(keys::LISTENERS.name());
        }
        if !ignored.is_empty() {
            warnings.push(format!(
                "Dynamic configs [{}] have no effect on listener {name}; set them in the properties file",
                ignored.join(", ")
            ));
        }
    }
    warnings
}

/// Returns whether Kafka validates the listeners when the key `name` changes.
fn is_listener_key(name: &str) -> bool {
    let definition = Scope::Broker.find(name);
    let is_per_broker = definition.is_some_and(|definition| definition.update_mode == UpdateMode::PerBroker);
    LIMIT_KEYS.contains(&name) || is_per_broker && is_security_key(name)
}

/// Returns the listener-prefixed settings that must stay unchanged in an update that changes the listeners.
fn immutable_settings<'a>(config: &'a NodeConfig, listener: &str) -> BTreeMap<&'a str, &'a str> {
    let prefix = listener_prefix(listener);
    let prefixed = config.properties().iter().filter_map(|property| {
        let base = property.key.strip_prefix(&prefix)?;
        Some((base, property.value.as_str()))
    });
    prefixed
        .filter(|(base, _)| !STORE_KEYS.contains(base) && !LIMIT_KEYS.contains(base))
        .collect()
}

pub(crate) fn listener_prefix(listener: &str) -> String {
    format!("listener.name.{}.", listener.to_lowercase())
}

/// Formats listener names as Kafka prints a set of them.
fn scala_set(endpoints: &[Endpoint]) -> String {
    let names = endpoints
        .iter()
        .map(|endpoint| format!("ListenerName({})", endpoint.listener));
    format!("Set({})", names.collect::<Vec<_>>().join(", "))
}
