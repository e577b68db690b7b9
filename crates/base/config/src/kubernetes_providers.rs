//! The config providers that read Kubernetes objects: Strimzi's providers for Secrets and ConfigMaps, and Klamm's provider
//! for the labels of Nodes.
//!
//! A variable has the form `${provider:namespace/name:key}`, where the namespace is optional and the key is a glob. If the
//! key matches nothing, Strimzi's providers substitute an empty string. Klamm reports an error instead, because an empty
//! value unsets a key, and an unset trust store means the system's certificate authorities.

use std::collections::BTreeMap;
use std::fmt;

use globset::{Glob, GlobSet};

use crate::config_providers::ProviderSource;
use crate::error::ConfigError;

/// The name of an object in the Kubernetes API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KubernetesObject {
    kind: KubernetesKind,
    namespace: Option<String>,
    name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KubernetesKind {
    Secret,
    ConfigMap,
    Node,
}

/// One configured provider. It reads each object once, so that a key and its certificate come from the same version.
pub(crate) struct KubernetesProvider {
    kind: KubernetesKind,
    /// The text between the values of several keys that match one glob.
    separator: String,
    objects: BTreeMap<KubernetesObject, BTreeMap<String, String>>,
}

impl KubernetesObject {
    /// Parses `namespace/name` or `name`. Only valid Kubernetes names are accepted, so they are safe to use in a URL.
    pub fn parse(kind: KubernetesKind, path: &str) -> Result<Self, ConfigError> {
        let (namespace, name) = path
            .split_once('/')
            .map_or((None, path), |(namespace, name)| (Some(namespace), name));
        let is_namespace_valid = namespace.is_none_or(|namespace| kind != KubernetesKind::Node && is_name(namespace));
        if is_namespace_valid && is_name(name) {
            return Ok(Self {
                kind,
                namespace: namespace.map(str::to_owned),
                name: name.to_owned(),
            });
        }
        Err(ConfigError::new(match kind {
            KubernetesKind::Node => format!("Invalid path {path}. It has to be the name of a Kubernetes Node."),
            KubernetesKind::Secret | KubernetesKind::ConfigMap => {
                format!("Invalid path {path}. It has to be <namespace>/<name>, or <name> for the pod's namespace.")
            }
        }))
    }

    pub fn kind(&self) -> KubernetesKind {
        self.kind
    }

    /// Returns the namespace, or `None` for the pod's own namespace and for a Node.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for KubernetesObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{:?} {namespace}/{}", self.kind, self.name),
            None => write!(f, "{:?} {}", self.kind, self.name),
        }
    }
}

impl KubernetesProvider {
    /// Returns the provider with this class name, or `None` if the class is not a Kubernetes provider.
    pub(crate) fn new(class: &str, separator: Option<&str>) -> Option<Self> {
        let kind = match class {
            "io.strimzi.kafka.KubernetesSecretConfigProvider" => KubernetesKind::Secret,
            "io.strimzi.kafka.KubernetesConfigMapConfigProvider" => KubernetesKind::ConfigMap,
            "klamm.KubernetesNodeConfigProvider" => KubernetesKind::Node,
            _ => return None,
        };
        Some(Self {
            kind,
            separator: separator.unwrap_or("\n").to_owned(),
            objects: BTreeMap::new(),
        })
    }

    /// Returns the values whose keys match the glob `key`, in the order of their keys.
    pub(crate) fn look_up(
        &mut self,
        source: &dyn ProviderSource,
        path: &str,
        key: &str,
    ) -> Result<String, ConfigError> {
        let object = KubernetesObject::parse(self.kind, path)?;
        // In Java's globs, only `!` negates a class. `^` is a literal, which no Kubernetes key contains.
        let glob = Glob::new(&key.replace("[^", "[")).and_then(|glob| GlobSet::new([glob]));
        let glob =
            glob.map_err(|_| ConfigError::new(format!("The key {key} of {object} is not a valid glob pattern")))?;
        if !self.objects.contains_key(&object) {
            let values = source.kubernetes_values(&object);
            let values = values.map_err(|reason| ConfigError::new(format!("Cannot read {object}: {reason}")))?;
            self.objects.insert(object.clone(), values);
        }
        let mut matching = Vec::new();
        for (name, value) in self.objects.get(&object).into_iter().flatten() {
            if glob.is_match(name) {
                matching.push(value.as_str());
            }
        }
        if matching.is_empty() {
            let noun = if self.kind == KubernetesKind::Node {
                "label"
            } else {
                "key"
            };
            return Err(ConfigError::new(format!("{object} has no {noun} {key}")));
        }
        Ok(matching.join(&self.separator))
    }
}

fn is_name(text: &str) -> bool {
    let is_alphanumeric = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    text.starts_with(is_alphanumeric)
        && text
            .chars()
            .all(|character| is_alphanumeric(character) || matches!(character, '.' | '-'))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;

    use super::*;
    use crate::Properties;
    use crate::config_providers::resolve;

    #[derive(Default)]
    struct FakeApi {
        request_count: Cell<usize>,
    }

    impl ProviderSource for FakeApi {
        fn file(&self, _: &Path) -> std::io::Result<Option<Vec<u8>>> {
            Ok(None)
        }

        fn exists(&self, _: &Path) -> bool {
            false
        }

        fn variable(&self, _: &str) -> Option<String> {
            None
        }

        fn system_property(&self, _: &str) -> Option<&str> {
            None
        }

        fn kubernetes_values(&self, object: &KubernetesObject) -> Result<BTreeMap<String, String>, String> {
            self.request_count.set(self.request_count.get() + 1);
            let values: &[(&str, &str)] = match object.to_string().as_str() {
                "Secret kafka/ca" => &[("b.crt", "B"), ("a.crt", "A"), ("a-crt", "dash"), ("a.key", "K")],
                "ConfigMap limits" => &[("low", "1"), ("lower", "0")],
                "Node worker-1" => &[("topology.kubernetes.io/zone", "zone-a")],
                _ => return Err("it does not exist".to_owned()),
            };
            Ok(values.iter().map(|&(key, value)| (key.into(), value.into())).collect())
        }
    }

    /// Resolves `value` and returns the number of requests to the API.
    #[track_caller]
    fn check(value: &str, expected: Result<&str, &str>) -> usize {
        let providers = "config.providers=secrets,maps,nodes\n\
            config.providers.secrets.class=io.strimzi.kafka.KubernetesSecretConfigProvider\n\
            config.providers.maps.class=io.strimzi.kafka.KubernetesConfigMapConfigProvider\n\
            config.providers.maps.param.separator=,\n\
            config.providers.nodes.class=klamm.KubernetesNodeConfigProvider";
        let mut properties = Properties::parse_text(providers).unwrap();
        let api = FakeApi::default();
        properties.set("key", value);
        let resolved = resolve(&properties, &api);
        let actual = resolved
            .as_ref()
            .map(|resolved| resolved.properties.get("key").unwrap());
        assert_eq!(actual.map_err(ConfigError::message), expected);
        api.request_count.get()
    }

    #[test]
    fn keys_are_globs_and_each_object_is_read_once() {
        assert_eq!(check("plain", Ok("plain")), 0);
        assert_eq!(check("${secrets:kafka/ca:a.crt}${secrets:kafka/ca:a.key}", Ok("AK")), 1);
        check("${secrets:kafka/ca:*.crt}", Ok("A\nB"));
        check("${secrets:kafka/ca:a?crt}", Ok("dash\nA"));
        check("${secrets:kafka/ca:[!a].crt}", Ok("B"));
        check("${secrets:kafka/ca:[^a].crt}", Ok("A"));
        check("${secrets:kafka/ca:[a-b].crt}", Ok("A\nB"));
        check("${maps:limits:low*}", Ok("1,0"));
        check("${nodes:worker-1:topology.kubernetes.io/zone}", Ok("zone-a"));
    }

    #[test]
    fn a_missing_object_or_key_is_an_error() {
        check("${secrets:kafka/ca:c.crt}", Err("Secret kafka/ca has no key c.crt"));
        check("${nodes:worker-1:rack}", Err("Node worker-1 has no label rack"));
        check("${secrets:ca:a}", Err("Cannot read Secret ca: it does not exist"));
        check(
            "${secrets:kafka/ca:[a}",
            Err("The key [a of Secret kafka/ca is not a valid glob pattern"),
        );
    }

    #[test]
    fn an_invalid_name_never_reaches_the_api() {
        for path in ["../ca", "kafka/..", "a/b/c", "Kafka/ca", "ca?watch", "/ca", ""] {
            let message =
                format!("Invalid path {path}. It has to be <namespace>/<name>, or <name> for the pod's namespace.");
            assert_eq!(check(&format!("${{secrets:{path}:a}}"), Err(&message)), 0);
        }
        check(
            "${nodes:a/b:c}",
            Err("Invalid path a/b. It has to be the name of a Kubernetes Node."),
        );
    }
}
