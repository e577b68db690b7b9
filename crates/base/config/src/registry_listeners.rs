//! Checks the settings of the schema registry, and derives how its clients authenticate from the broker's listeners.

use crate::error::ConfigError;
use crate::http_listeners::is_loopback;
use crate::keys;
use crate::listeners::Endpoint;
use crate::node::NodeConfig;

/// The schema registry's listener name, as in `listener.name.registry.ssl.keystore.location`.
pub const REGISTRY_LISTENER: &str = "REGISTRY";

/// The header with which a broker's registry names its cluster in every response to `/v1/metadata/id`, even before authentication.
pub const REGISTRY_CLUSTER_ID_HEADER: &str = "klamm-cluster-id";

/// Whether the clients of the schema registry must authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistryAuthentication {
    /// The broker is not secured. Credentials are ignored, so that an application can keep its production settings in tests.
    Disabled,
    /// Credentials are verified, and a request without them comes from `User:ANONYMOUS`.
    Optional,
    Required,
}

impl RegistryAuthentication {
    /// Evaluates `klamm.schema.registry.authentication`. One secured listener makes the broker secured, because its other
    /// listeners may be protected by a firewall that does not cover the registry.
    pub fn of(config: &NodeConfig) -> Self {
        let mut endpoints = config.listeners().bound_for_brokers();
        let is_secured = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty()
            || endpoints.any(|endpoint| authenticates_clients(config, endpoint));
        match config.get(keys::KLAMM_SCHEMA_REGISTRY_AUTHENTICATION).as_str() {
            "optional" => Self::Optional,
            "auto" if !is_secured => Self::Disabled,
            _ => Self::Required,
        }
    }
}

/// Returns the names of the listeners whose PLAIN passwords and OAuth tokens the schema registry accepts. By default, that
/// excludes a dedicated inter-broker listener, whose credentials are not meant for clients.
pub fn registry_sasl_listeners(config: &NodeConfig) -> Vec<&str> {
    let endpoints = config.listeners().bound_for_brokers();
    let with_sasl = endpoints.filter(|endpoint| endpoint.security_protocol.has_sasl());
    let mut names: Vec<&str> = with_sasl.map(|endpoint| endpoint.listener.as_str()).collect();
    let selected = config.get(keys::KLAMM_SCHEMA_REGISTRY_SASL_LISTENER_NAMES);
    if !selected.is_empty() {
        names.retain(|name| selected.iter().any(|selected| selected.eq_ignore_ascii_case(name)));
    } else if names.len() > 1 {
        names.retain(|name| *name != config.listeners().inter_broker().0);
    }
    names
}

/// Returns an error if the schema registry's settings are invalid.
pub(crate) fn error(config: &NodeConfig) -> Option<ConfigError> {
    let topic = config.get(keys::KLAMM_SCHEMA_REGISTRY_TOPIC);
    let message = if klamm_types::validate_topic_name(&topic).is_err() {
        "klamm.schema.registry.topic must be a valid topic name."
    } else if config.get(keys::KLAMM_SCHEMA_REGISTRY_GROUP_ID).is_empty() {
        "klamm.schema.registry.group.id must not be empty."
    } else if !config
        .get(keys::KLAMM_SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_ORIGIN)
        .iter()
        .all(|origin| is_origin(origin))
    {
        "klamm.schema.registry.access.control.allow.origin accepts only * and origins without a path, such as \
         https://ui.example.com:8000."
    } else if config.registry_listeners().is_empty() {
        return None;
    } else if config.https_listener_names().contains(&REGISTRY_LISTENER)
        && config.listeners().protocol_of(REGISTRY_LISTENER).is_some()
    {
        "The listener name REGISTRY is reserved for the TLS settings of klamm.schema.registry.listeners. Rename the Kafka \
         listener."
    } else if registry_sasl_listeners(config).len() < config.get(keys::KLAMM_SCHEMA_REGISTRY_SASL_LISTENER_NAMES).len()
    {
        "klamm.schema.registry.sasl.listener.names accepts only the names of this broker's SASL listeners."
    } else {
        return None;
    };
    Some(ConfigError::new(message))
}

/// Returns a warning for a setting that is valid but probably unintended.
pub(crate) fn warning(config: &NodeConfig) -> Option<String> {
    if !config.is_broker() && !config.get(keys::KLAMM_SCHEMA_REGISTRY_LISTENERS).is_empty() {
        return Some(
            "klamm.schema.registry.listeners has no effect here: only brokers serve the schema registry.".to_owned(),
        );
    }
    let mut endpoints = config.registry_listeners().iter();
    let exposed = &endpoints
        .find(|endpoint| !endpoint.has_tls && !is_loopback(&endpoint.address.host))?
        .address;
    (RegistryAuthentication::of(config) != RegistryAuthentication::Disabled).then(|| {
        format!(
            "Passwords and tokens for the schema registry at {exposed} are sent unencrypted. Unless the registry is behind a \
             TLS proxy, set https://{exposed} in klamm.schema.registry.listeners."
        )
    })
}

fn is_origin(text: &str) -> bool {
    text == "*"
        || text
            .split_once("://")
            .is_some_and(|(_, host)| !host.is_empty() && !host.contains(['/', '*']))
}

fn authenticates_clients(config: &NodeConfig, endpoint: &Endpoint) -> bool {
    let key = keys::SSL_CLIENT_AUTH.name();
    let prefixed = format!("listener.name.{}.{key}", endpoint.listener.to_lowercase());
    let client_auth = config.properties().get(&prefixed).or(config.properties().get(key));
    let needs_certificate = client_auth.is_some_and(|value| value.trim().eq_ignore_ascii_case("required"));
    endpoint.security_protocol.has_sasl() || endpoint.security_protocol.has_tls() && needs_certificate
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Properties;

    /// Asserts that the mode, the SASL listeners and the warning, or else the error, contain `expected`. `~` in `extra` stands
    /// for the prefix of the registry's keys.
    fn check([internal, external]: [&str; 2], extra: &str, expected: &str) {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
             listeners=INTERNAL://:1,EXTERNAL://:2,CONTROLLER://:3\ncontroller.quorum.voters=1@localhost:3\n\
             listener.security.protocol.map=INTERNAL:{internal},EXTERNAL:{external},CONTROLLER:PLAINTEXT\n\
             inter.broker.listener.name=INTERNAL\n~listeners=:8081\n{extra}"
        );
        let properties = Properties::parse_text(&text.replace('~', "klamm.schema.registry.")).unwrap();
        let outcome = match NodeConfig::from_properties(&properties, &[]) {
            Ok(config) => {
                let mode = RegistryAuthentication::of(&config);
                format!("{mode:?} {:?} {:?}", registry_sasl_listeners(&config), warning(&config))
            }
            Err(errors) => errors.to_string(),
        };
        assert!(outcome.contains(expected), "{extra}\n{outcome}");
    }

    const OPEN: [&str; 2] = ["PLAINTEXT", "SSL"];
    const SASL: [&str; 2] = ["SASL_PLAINTEXT", "SASL_SSL"];

    #[test]
    fn a_secured_broker_requires_authentication() {
        const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        check(OPEN, "~listeners=0.0.0.0:8081", "Disabled [] None");
        check(OPEN, AUTHORIZER, "Required [] None");
        check(OPEN, "listener.name.external.ssl.client.auth=required", "Required");
        check(OPEN, "~authentication=required", "Required");
        check(SASL, "", r#"Required ["EXTERNAL"] None"#);
        check(["SASL_SSL", "PLAINTEXT"], "", r#"Required ["INTERNAL"]"#);
        check(SASL, "~sasl.listener.names=internal", r#"Required ["INTERNAL"]"#);
        check(SASL, "~authentication=optional", "Optional");
    }

    #[test]
    fn mistakes_are_reported() {
        check(SASL, "~listeners=0.0.0.0:8081", "are sent unencrypted");
        check(SASL, "~sasl.listener.names=CONTROLLER", "accepts only the names");
        check(OPEN, "~listeners=8081", "in the form host:port");
        check(OPEN, "~topic=a b", "valid topic name");
        check(OPEN, "~access.control.allow.origin=http://a/", "without a path");
        check(OPEN, "~compatibility.level=fully", "FULL_TRANSITIVE");
        check(OPEN, "~group.id=", "must not be empty");
        check(["SSL", "SSL,REGISTRY:SSL"], "~listeners=https://:1", "is reserved");
        check(
            OPEN,
            "process.roles=controller\nlisteners=CONTROLLER://:3",
            "only brokers serve",
        );
    }
}
