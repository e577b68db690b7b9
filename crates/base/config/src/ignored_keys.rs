//! Reports the keys of a node or client that Klamm does not act on.
//!
//! A key that selects a security implementation other than the JVM's own is an error. Any other key is named in a
//! warning. Values are never printed in warnings, because a misspelled key may hold a password.

use crate::classes::unknown_classes;
use crate::cruise_control::CruiseControlConfig;
use crate::error::ConfigError;
use crate::keys::{self, Scope};
use crate::no_effect_keys::NO_EFFECT_KEYS;
use crate::node::NodeConfig;
use crate::properties::Properties;
use crate::secrets::{has_printable_key, unprintable_keys_warning};
use crate::value::java_trim;

/// Keys that apply only to a JVM.
pub(crate) const JAVA_KEYS: [&str; 8] = [
    "remote.log.metadata.manager.class.path",
    "remote.log.storage.manager.class.path",
    "security.providers",
    "ssl.engine.factory.class",
    "ssl.keymanager.algorithm",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Returns one error for each key that names a TLS provider or algorithm which is not part of the JDK. Such a provider
/// may enforce a policy, such as FIPS or SPIFFE, that Klamm would not.
pub(crate) fn unknown_algorithms(properties: &Properties) -> Vec<ConfigError> {
    let errors = properties.iter().filter_map(|property| {
        let key = without_listener_prefix(&property.key);
        let (_, standard) = STANDARD_ALGORITHMS.iter().find(|(name, _)| *name == key)?;
        let value = java_trim(&property.value);
        let is_standard = value.is_empty() || standard.iter().any(|name| name.eq_ignore_ascii_case(value));
        let reason = "Klamm loads no Java security providers, and ignoring this one could weaken security. Remove the key \
                      to use the built-in TLS implementation.";
        (!is_standard).then(|| ConfigError::invalid(&property.key, value, reason))
    });
    errors.collect()
}

/// Returns the warnings about a node's unknown and ineffective keys.
pub(crate) fn node_warnings(config: &NodeConfig) -> Vec<String> {
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let mut warnings = CruiseControlConfig::warnings(config.properties());
    let mut no_effect_keys = Vec::new();
    let mut unprintable = Vec::new();
    for property in config.properties().iter() {
        let name = property.key.as_str();
        let key = without_listener_prefix(&property.key);
        let definition = Scope::Broker.find(key);
        if let Some(warning) = byte_order_mark_message(name) {
            warnings.push(warning);
        } else if JAVA_KEYS.contains(&key) {
            warnings.push(format!(
                "The configuration '{name}' applies only to a JVM and has no effect."
            ));
        } else if name == crate::kafka_3::LOG_TIMESTAMP_DIFFERENCE {
            warnings.push(format!(
                "The configuration '{name}' applies only below metadata.version 4.0."
            ));
        } else if config.strimzi().has_key(name) {
            continue;
        } else if let Some(definition) = definition {
            // Kafka's CSV reporter passes validation, but is not implemented.
            let is_csv_reporter =
                key == "kafka.metrics.reporters" && property.value.contains("KafkaCSVMetricsReporter");
            let has_no_effect = NO_EFFECT_KEYS.contains(&key) || is_csv_reporter;
            if has_no_effect && definition.parse(Some(&property.value)) != definition.parse(None) {
                no_effect_keys.push(name);
            }
        } else if is_tiered_storage_key(config, name) {
            // Tiered storage reports the keys under its prefixes that it does not use.
        } else if !has_printable_key(property) {
            unprintable.push(property);
        } else if !is_node_key(name) || (!has_authorizer && AUTHORIZER_KEYS.contains(&name)) {
            warnings.push(format!(
                "The configuration '{name}' was supplied but isn't a known config."
            ));
        }
    }
    warnings.extend(unprintable_keys_warning(&unprintable));
    if !no_effect_keys.is_empty() {
        warnings.push(format!(
            "These configurations have no effect on Klamm: {}",
            no_effect_keys.join(", ")
        ));
    }
    warnings
}

/// Returns whether `name` configures the remote storage manager or the remote log metadata manager of this node.
fn is_tiered_storage_key(config: &NodeConfig, name: &str) -> bool {
    let prefixes = [
        keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX,
        keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX,
    ];
    config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) && prefixes.iter().any(|key| name.starts_with(&config.get(*key)))
}

/// Explains the effect of a byte-order mark if `key` starts with one. Kafka reads the mark as a part of the first key.
pub(crate) fn byte_order_mark_message(key: &str) -> Option<String> {
    if UTF_16_MARKS.iter().any(|mark| key.starts_with(mark)) {
        let message = "The properties file starts with a UTF-16 byte-order mark, so none of its keys can be read, as in Kafka. \
                       Save the file as UTF-8 without the mark.";
        return Some(message.to_owned());
    }
    let name = key.strip_prefix(BYTE_ORDER_MARK)?;
    let ignored_key = if name.starts_with(['#', '!']) { "#" } else { name };
    Some(format!(
        "The properties file starts with a byte-order mark, so its first line ('{ignored_key}') is ignored, as in Kafka. \
         Save the file without the mark."
    ))
}

/// Checks the security keys and plugins of a tool's client configuration, and returns the warnings to print.
pub fn check_client_properties(properties: &Properties) -> Result<Vec<String>, ConfigError> {
    let is_security = |key: &str| {
        ["sasl.", "ssl.", "security."]
            .iter()
            .any(|prefix| key.starts_with(prefix))
    };
    let security = properties.iter().filter(|property| is_security(&property.key));
    let security: Properties = security
        .filter(|property| !MSK_IAM_HANDLERS.contains(&java_trim(&property.value)))
        .map(|property| (property.key.clone(), property.value.clone()))
        .collect();
    let protocol = security.get("security.protocol").map(java_trim);
    if protocol.is_some_and(|protocol| !protocol.eq_ignore_ascii_case("PLAINTEXT"))
        && let Some(error) = (unknown_classes(&security)
            .into_iter()
            .chain(unknown_algorithms(&security)))
        .next()
    {
        return Err(error);
    }
    let mut warnings = Vec::new();
    // Skip this warning for a node's properties file, which is the input of `metadata-quorum add-controller`. The security
    // keys in that file configure the node's listeners, not the tool's connection.
    if protocol.is_none() && !security.is_empty() && !properties.contains("process.roles") {
        warnings.push("security.protocol is not set, so the connection uses neither TLS nor SASL.".to_owned());
    }
    for key in CLIENT_PLUGIN_KEYS {
        if properties
            .get(key)
            .is_some_and(|classes| !java_trim(classes).is_empty())
        {
            warnings.push(format!(
                "The configuration '{key}' has no effect, because Klamm loads no Java classes."
            ));
        }
    }
    Ok(warnings)
}

/// The callback handlers of AWS's library for MSK, which Klamm's clients implement.
pub const MSK_IAM_HANDLERS: [&str; 2] = [
    "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
    "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler",
];

/// Returns whether a node recognizes the key, with or without a listener prefix.
pub fn is_node_key(name: &str) -> bool {
    let key = without_listener_prefix(name);
    Scope::Broker.find(key).is_some()
        || Scope::Quota.find(key).is_some()
        || key == URL_ENCODING_KEY
        || name.starts_with("config.providers.")
        || name.starts_with(keys::BALANCER_STATE_PREFIX)
        || name.starts_with(keys::MIRROR_STATE_PREFIX)
        || CruiseControlConfig::KEYS.contains(&name)
        || AUTHORIZER_KEYS.contains(&name)
}

/// Removes the prefix `listener.name.NAME.` from `key`, along with any SASL mechanism name that follows the prefix.
fn without_listener_prefix(key: &str) -> &str {
    let Some(mut rest) = key.strip_prefix("listener.name.") else {
        return key;
    };
    while let Some((_, suffix)) = rest.split_once('.') {
        if Scope::Broker.find(suffix).is_some() || suffix == URL_ENCODING_KEY {
            return suffix;
        }
        rest = suffix;
    }
    key
}

/// The JDK's own providers and algorithms, whose behavior Klamm implements.
const STANDARD_ALGORITHMS: [(&str, &[&str]); 4] = [
    (
        "ssl.keymanager.algorithm",
        &["SunX509", "NewSunX509", "PKIX", "IbmX509"],
    ),
    ("ssl.provider", &["SunJSSE", "IBMJSSE2"]),
    (
        "ssl.secure.random.implementation",
        &[
            "DRBG",
            "NativePRNG",
            "NativePRNGBlocking",
            "NativePRNGNonBlocking",
            "SHA1PRNG",
        ],
    ),
    (
        "ssl.trustmanager.algorithm",
        &["PKIX", "SunPKIX", "SunX509", "X509", "X.509", "IbmPKIX", "IbmX509"],
    ),
];

const CLIENT_PLUGIN_KEYS: [&str; 2] = ["interceptor.classes", "metric.reporters"];
/// Keys that Kafka's authorizer reads directly, so they are absent from Kafka's table of node keys.
pub(crate) const AUTHORIZER_KEYS: [&str; 2] = ["super.users", "allow.everyone.if.no.acl.found"];
/// A client key that also applies to a node's own token requests.
const URL_ENCODING_KEY: &str = "sasl.oauthbearer.header.urlencode";
/// The UTF-8 byte-order mark, decoded as ISO 8859-1.
const BYTE_ORDER_MARK: &str = "\u{ef}\u{bb}\u{bf}";
/// The little-endian and big-endian UTF-16 byte-order marks, decoded as ISO 8859-1.
const UTF_16_MARKS: [&str; 2] = ["\u{ff}\u{fe}", "\u{fe}\u{ff}"];
