//! Warnings for security settings that are valid but protect nothing or prevent a quorum from forming.

use crate::ignored_keys::JAVA_KEYS;
use crate::keys;
use crate::listeners::SecurityProtocol;
use crate::node::NodeConfig;

/// Warns if controllers depend on ACLs to vote for each other, because ACLs are loaded only after a leader is elected.
pub(crate) fn anonymous_voters(config: &NodeConfig) -> Option<String> {
    let listeners = config.listeners();
    let listener = listeners.controller_names().first()?;
    let is_anonymous = listeners.protocol_of(listener) == Some(SecurityProtocol::Plaintext);
    let voters = config.voters().len().max(config.bootstrap_servers().len());
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let super_users = config.properties().get("super.users").unwrap_or_default();
    let is_super_user = super_users.split(';').any(|user| user.trim() == "User:ANONYMOUS");
    (config.is_controller() && is_anonymous && voters > 1 && has_authorizer && !is_super_user).then(|| {
        format!(
            "Controllers load ACLs only after a leader is elected, and connections on {listener} are unauthenticated, so no leader \
             can be elected after all controllers have stopped. Authenticate them as one of super.users, or add User:ANONYMOUS \
             to super.users."
        )
    })
}

/// Warns once about TLS and SASL keys that no listener uses, because they give a false impression of security.
pub(crate) fn unused_security_keys(config: &NodeConfig) -> Option<String> {
    let listeners = config.listeners();
    let bound_protocols = listeners.bound().iter().map(|endpoint| endpoint.security_protocol);
    // Include the controller listener's protocol, because a broker connects to that listener even though it does not bind
    // it.
    let controller_protocol = listeners
        .controller_names()
        .first()
        .and_then(|name| listeners.protocol_of(name));
    let has_https = !config.https_listener_names().is_empty();
    if has_https
        || bound_protocols
            .chain(controller_protocol)
            .any(|protocol| protocol != SecurityProtocol::Plaintext)
    {
        return None;
    }
    let is_security = |key: &str| {
        if JAVA_KEYS.contains(&key) {
            // A separate warning already reports the keys that apply only to a JVM.
            return false;
        }
        let without_prefix = key.strip_prefix("listener.name.");
        let key = without_prefix
            .and_then(|rest| rest.split_once('.'))
            .map_or(key, |(_, key)| key);
        key.starts_with("ssl.") || key.starts_with("sasl.") || key.contains(".sasl.")
    };
    let keys = config.properties().iter().map(|property| property.key.as_str());
    let keys: Vec<&str> = keys.filter(|key| is_security(key)).collect();
    (!keys.is_empty()).then(|| {
        let keys = keys.join(", ");
        format!("No listener has TLS or SASL, so these configurations have no effect: {keys}")
    })
}
