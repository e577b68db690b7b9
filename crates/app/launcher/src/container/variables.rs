//! Classifies the `KAFKA_*` variables of a container that set no configuration key.

use klamm_config::{Scope, is_node_key};

/// Returns whether Kubernetes has defined the variable for a Service whose name starts with `kafka`.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let port = name.rsplit_once("_PORT_").and_then(|(_, rest)| rest.split_once('_'));
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.ends_with("_PORT") && is_address
        || port.is_some_and(|(number, _)| number.parse::<u16>().is_ok())
}

/// Returns the known key that `key` is probably a misspelling of, or `None` if `key` is known or resembles no key.
pub(super) fn correct_spelling(key: &str) -> Option<&'static str> {
    if is_node_key(key) {
        return None;
    }
    let names = Scope::Broker.definitions().keys();
    let (edits, name) = names.map(|name| (strsim::osa_distance(key, name), *name)).min()?;
    (edits <= EDITS_MAX).then_some(name)
}

/// Returns the name of the variable that sets `key`.
pub(super) fn variable_name(key: &str) -> String {
    let name = key.replace('_', "__").replace('-', "___").replace('.', "_");
    format!("KAFKA_{}", name.to_uppercase())
}

const EDITS_MAX: usize = 2;

#[cfg(test)]
mod tests {
    use klamm_config::property_key;

    use super::*;

    #[test]
    fn the_variables_of_kubernetes_services_are_recognized() {
        for (name, value, expected) in [
            ("KAFKA_PORT", "tcp://10.0.0.1:9092", true),
            ("KAFKA_UI_PORT", "tcp://10.0.0.2:80", true),
            ("KAFKA_PORT_9092_TCP", "tcp://10.0.0.1:9092", true),
            ("KAFKA_PORT_9092_TCP_PORT", "9092", true),
            ("KAFKA_SERVICE_HOST", "10.0.0.1", true),
            ("KAFKA_SERVICE_PORT", "9092", true),
            ("KAFKA_SERVICE_PORT_CLIENTS", "9092", true),
            ("KAFKA_PORT", "9092", false),
            ("KAFKA_SASL_KERBEROS_SERVICE_NAME", "kafka", false),
            ("KAFKA_LISTENERS", "tcp://:9092", false),
        ] {
            assert_eq!(is_service_link(name, value), expected, "{name}={value}");
        }
    }

    #[test]
    fn every_key_has_a_variable_that_sets_it() {
        for key in Scope::Broker.definitions().keys().copied().chain(["a_b-c.d"]) {
            let name = variable_name(key);
            assert_eq!(property_key(&name), Some(key.to_lowercase()), "{name}");
            assert!(!is_service_link(&name, "1"), "{name}");
        }
    }

    #[test]
    fn only_unknown_keys_are_corrected() {
        for (key, expected) in [
            ("advertized.listener", Some("advertised.listeners")),
            ("nodeid", Some("node.id")),
            ("log.dir", None),
            ("super.users", None),
            ("confluent.support.metrics.enable", None),
        ] {
            assert_eq!(correct_spelling(key), expected, "{key}");
        }
    }
}
