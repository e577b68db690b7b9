//! Applies and validates dynamic broker configuration (KIP-226). The order of precedence is per-broker overrides,
//! cluster-wide defaults, the properties file, and built-in defaults.

use std::collections::BTreeSet;

use crate::definition::{Definition, Key, UpdateMode};
use crate::dynamic_listeners::{self, LIMIT_KEYS, is_security_key};
use crate::error::{ConfigError, ConfigErrors};
use crate::keys::{self, Scope};
use crate::no_effect_keys::NO_EFFECT_KEYS;
use crate::node::NodeConfig;
use crate::properties::Properties;
use crate::thread_counts::listener_count_changes;
use crate::topic::{Overrides, ensure_local_retention_within_total, substitute};
use crate::validator::Validator;
use crate::value::split_list;

/// A broker's static and dynamic configuration layers.
#[derive(Clone, Debug)]
pub struct BrokerConfigs {
    node: NodeConfig,
    default: Overrides,
    broker: Overrides,
    /// The cluster-wide defaults in the metadata log, including those that are skipped.
    stored_default: Overrides,
    /// The per-broker overrides in the metadata log, including those that are skipped.
    stored_broker: Overrides,
    current: NodeConfig,
    /// One message for each skipped override that concerns security or contains a config provider variable.
    security_errors: Vec<String>,
    /// The config providers that are named in the stored overrides.
    dynamic_providers: Vec<String>,
}

/// TLS store keys, which can be updated only with a listener prefix.
pub(crate) const STORE_KEYS: [&str; 10] = [
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// The keys that Kafka's authorizer reads from the properties file. Kafka treats a dynamic update of these keys like an
/// update of an unknown key, and only stores the value.
const AUTHORIZER_KEYS: [&str; 2] = ["allow.everyone.if.no.acl.found", "super.users"];

/// The keys that set the size of a thread pool. A single dynamic update can at most double or halve the size.
const THREAD_POOLS: [Key<i32>; 9] = [
    keys::BACKGROUND_THREADS,
    keys::NUM_IO_THREADS,
    keys::NUM_NETWORK_THREADS,
    keys::NUM_RECOVERY_THREADS_PER_DATA_DIR,
    keys::NUM_REPLICA_FETCHERS,
    keys::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE,
    keys::REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE,
    keys::REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE,
    keys::REMOTE_LOG_READER_THREADS,
];

/// Groups of synonyms in order of precedence: a later key applies only if the earlier ones are unset.
const SYNONYMS: [&[&str]; 4] = [
    &["log.roll.ms", "log.roll.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
    &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
];

impl BrokerConfigs {
    pub fn new(node: NodeConfig) -> Self {
        Self {
            current: node.clone(),
            node,
            default: Overrides::new(),
            broker: Overrides::new(),
            stored_default: Overrides::new(),
            stored_broker: Overrides::new(),
            security_errors: Vec::new(),
            dynamic_providers: Vec::new(),
        }
    }

    /// Selects the defaults of Kafka 3.x or the current ones. See [`NodeConfig::has_kafka_3_behavior`].
    pub fn set_kafka_3_behavior(&mut self, is_enabled: bool) {
        self.node.set_kafka_3_behavior(is_enabled);
        self.current.set_kafka_3_behavior(is_enabled);
    }

    /// Returns the effective configuration.
    pub fn current(&self) -> &NodeConfig {
        &self.current
    }

    /// Returns the static configuration.
    pub fn node(&self) -> &NodeConfig {
        &self.node
    }

    /// Returns the cluster-wide defaults.
    pub fn default_overrides(&self) -> &Overrides {
        &self.default
    }

    /// Returns the per-broker overrides.
    pub fn broker_overrides(&self) -> &Overrides {
        &self.broker
    }

    /// Returns one message for each skipped override that concerns security or contains a config provider variable. A
    /// broker must not start unless this list is empty.
    pub fn security_errors(&self) -> &[String] {
        &self.security_errors
    }

    /// Applies this broker's overrides from the metadata log. Invalid overrides are skipped, because another node may
    /// have validated them by different rules. Returns a warning for each override that is skipped or has no effect.
    pub fn set_broker_overrides(&mut self, overrides: &Overrides) -> Vec<String> {
        let (valid, mut warnings) = self.filter_valid(overrides, true);
        self.broker = valid;
        self.stored_broker.clone_from(overrides);
        self.security_errors.clear();
        self.dynamic_providers = provider_names([&self.default, &self.broker]);
        warnings.extend(self.apply());
        warnings.extend(self.ineffective_overrides());
        warnings
    }

    /// Applies the cluster-wide defaults and the per-broker overrides together, because a setting in one layer may be
    /// valid only in combination with a setting in the other.
    pub fn set_all_overrides(&mut self, default: &Overrides, broker: &Overrides) -> Vec<String> {
        let (valid, mut warnings) = self.filter_valid(default, false);
        self.default = valid;
        self.stored_default.clone_from(default);
        warnings.extend(self.set_broker_overrides(broker));
        warnings
    }

    /// Validates `overrides` as a replacement for the per-broker overrides or the cluster-wide defaults.
    pub fn validate(&self, overrides: &Overrides, per_broker: bool) -> Result<(), ConfigError> {
        let overrides = &self.applicable_overrides(overrides, per_broker);
        validate_broker(overrides, per_broker)?;
        let (default, broker) = if per_broker {
            (&self.default, overrides)
        } else {
            (overrides, &self.broker)
        };
        let new = self.merge_layers(default, broker).map_err(ConfigErrors::into_first)?;
        let stored = if per_broker { &self.broker } else { &self.default };
        for (name, value) in overrides
            .iter()
            .filter(|(name, value)| stored.get(*name) != Some(value))
        {
            check_new_value(name, value, &new)?;
        }
        self.ensure_reconfigurable(&new).map_err(|error| {
            // The odd wording matches Kafka, which passes an exception in place of the value. Tools print this message.
            ConfigError::new(format!(
                "Invalid value org.apache.kafka.common.config.ConfigException: {error} for configuration Invalid \
                 dynamic configuration"
            ))
        })
    }

    /// Returns the configuration that this broker would have if `overrides` replaced its current per-broker overrides.
    pub fn with_broker_overrides(&self, overrides: &Overrides) -> Result<NodeConfig, ConfigErrors> {
        self.merge_layers(&self.default, &self.applicable_overrides(overrides, true))
    }

    /// Returns `requested` with each unchanged value as this node applies it, so that a stored value that is invalid here does not
    /// block other changes. A change to security settings keeps the skipped ones, because it may put them into effect.
    fn applicable_overrides(&self, requested: &Overrides, per_broker: bool) -> Overrides {
        let (stored, applied) = if per_broker {
            (&self.stored_broker, &self.broker)
        } else {
            (&self.stored_default, &self.default)
        };
        let is_changed = |name: &String| requested.get(name) != stored.get(name);
        let changes_security = requested
            .keys()
            .chain(stored.keys())
            .any(|name| is_changed(name) && is_security_key(name));
        let (permitted, _) = self.filter_valid(requested, per_broker);
        let applicable = requested.keys().filter_map(|name| {
            let source = if is_changed(name) {
                requested
            } else if changes_security && is_security_key(name) {
                &permitted
            } else {
                applied
            };
            Some((name.clone(), source.get(name)?.clone()))
        });
        applicable.collect()
    }

    fn apply(&mut self) -> Vec<String> {
        match self.merge_layers(&self.default, &self.broker) {
            Ok(current) => {
                self.current = current;
                Vec::new()
            }
            Err(_) => self.apply_each(),
        }
    }

    /// Applies the overrides one by one and skips each override that is invalid on this node. Another node may have
    /// accepted the override because that node has a different properties file, or a class that is not available here.
    fn apply_each(&mut self) -> Vec<String> {
        self.current = self.node.clone();
        let mut default = self.default.clone();
        default.retain(|name, _| !name.starts_with(keys::MIRROR_STATE_PREFIX));
        self.default
            .retain(|name, _| name.starts_with(keys::MIRROR_STATE_PREFIX));
        let mut broker = std::mem::take(&mut self.broker);
        // Try the security keys as a group first, because listeners, protocols and mechanisms often depend on each other.
        let mut security = broker.clone();
        security.retain(|name, _| is_security_key(name));
        if let Ok(current) = self.merge_layers(&self.default, &security) {
            broker.retain(|name, _| !is_security_key(name));
            (self.broker, self.current) = (security, current);
        }
        let settings = [(false, default), (true, broker)]
            .into_iter()
            .flat_map(|(per_broker, settings)| {
                let settings = settings.into_iter();
                settings.map(move |(name, value)| (per_broker, name, value))
            });
        let mut pending: Vec<(bool, String, String)> = settings.collect();
        loop {
            let count = pending.len();
            let mut warnings = Vec::new();
            self.security_errors.clear();
            pending.retain(|(per_broker, name, value)| {
                self.layer(*per_broker).insert(name.clone(), value.clone());
                let Err(errors) = self
                    .merge_layers(&self.default, &self.broker)
                    .map(|current| self.current = current)
                else {
                    return false;
                };
                self.layer(*per_broker).remove(name);
                warnings.push(format!("Dynamic config {name} will be ignored: {errors}"));
                // Skipping an override that contains a config provider variable also counts as a security error, because
                // Kafka would resolve the variable. Without the override, a retention time could fall back to a shorter
                // value.
                if is_security_key(name) || has_variable(value) {
                    self.security_errors.push(format!("{name}: {errors}"));
                }
                true
            });
            // Retry the rejected overrides as long as each pass applies at least one, because some settings are valid only
            // in combination with other settings.
            if pending.is_empty() || pending.len() == count {
                return warnings;
            }
        }
    }

    /// Returns a warning for each valid override that does not change this node's behavior.
    fn ineffective_overrides(&self) -> Vec<String> {
        let is_new = |warning: &&String| !self.node.warnings().contains(warning);
        let mut warnings: Vec<String> = self.current.warnings().iter().filter(is_new).cloned().collect();
        // The disk pool grows, but never shrinks.
        let recovery = keys::NUM_RECOVERY_THREADS_PER_DATA_DIR;
        let is_reporter_changed = self.node.reporter_listener() != self.current.reporter_listener();
        for name in self.default.keys().chain(self.broker.keys()) {
            let is_file_only = AUTHORIZER_KEYS.contains(&name.as_str())
                || name.starts_with(keys::CONFIG_PROVIDERS.name())
                || (name == keys::METRIC_REPORTERS.name() && is_reporter_changed)
                || (name == recovery.name() && self.current.get(recovery) < self.node.get(recovery));
            let base = listener_base_name(name).unwrap_or(name);
            if is_file_only {
                warnings.push(format!(
                    "Dynamic config {name} has no effect; set it in the properties file"
                ));
            } else if NO_EFFECT_KEYS.contains(&base) {
                warnings.push(format!("Dynamic config {name} has no effect in Klamm"));
            }
        }
        warnings.extend(dynamic_listeners::ignored_for_static_listeners(
            &self.node,
            &self.current,
        ));
        warnings
    }

    /// Removes the overrides that Kafka also ignores, and the overrides that the operator has excluded.
    fn filter_valid(&self, overrides: &Overrides, per_broker: bool) -> (Overrides, Vec<String>) {
        let ignored = self.node.get(keys::KLAMM_IGNORED_DYNAMIC_CONFIGS);
        let mut valid = Overrides::new();
        let mut warnings = Vec::new();
        for (name, value) in overrides {
            let reason = if ignored.contains(name) {
                format!("it is listed in {}", keys::KLAMM_IGNORED_DYNAMIC_CONFIGS.name())
            } else if let Some(error) = validate_type(name, value).err().filter(|_| !has_variable(value)) {
                if let Some(nearest) = substitute(name, value) {
                    valid.insert(name.clone(), nearest.to_owned());
                    warnings.push(format!("Dynamic config {name} is applied as {nearest}: {error}"));
                    continue;
                }
                error.to_string()
            } else if is_static(name) {
                "it cannot change while the broker runs".to_owned()
            } else if STORE_KEYS.contains(&name.as_str()) {
                "it can only be set for a listener".to_owned()
            } else if !per_broker && is_per_broker(name) {
                "it can only be set for one broker".to_owned()
            } else {
                valid.insert(name.clone(), value.clone());
                continue;
            };
            warnings.push(format!("Dynamic config {name} will be ignored: {reason}"));
        }
        (valid, warnings)
    }

    fn layer(&mut self, per_broker: bool) -> &mut Overrides {
        if per_broker {
            &mut self.broker
        } else {
            &mut self.default
        }
    }

    fn merge_layers(&self, default: &Overrides, broker: &Overrides) -> Result<NodeConfig, ConfigErrors> {
        self.validate_variables([default, broker])
            .map_err(|error| ConfigErrors(vec![error]))?;
        let mut properties = self.node.properties().clone();
        override_properties(&mut properties, default);
        override_properties(&mut properties, broker);
        clamp_assignment_intervals(&mut properties);
        let mut merged = NodeConfig::from_properties(&properties, &[])?;
        merged.set_kafka_3_behavior(self.node.has_kafka_3_behavior());
        Ok(merged)
    }

    /// Rejects config provider variables that would not be resolved, because their literal text could become a password.
    fn validate_variables(&self, layers: [&Overrides; 2]) -> Result<(), ConfigError> {
        let from_file = self.node.get(keys::CONFIG_PROVIDERS);
        let from_layers = provider_names(layers);
        for provider in from_file.iter().chain(&from_layers).chain(&self.dynamic_providers) {
            let variable = format!("${{{provider}:");
            let is_resolved = |name: &str| is_secret_key(name) && from_file.contains(provider);
            let mut settings = layers.into_iter().flatten();
            if let Some((name, _)) = settings.find(|(name, value)| value.contains(&variable) && !is_resolved(name)) {
                return Err(ConfigError::new(format!(
                    "Cannot resolve the variable in {name}: a dynamic config can use a config provider only for a \
                     password, and only if the properties file defines the provider"
                )));
            }
        }
        Ok(())
    }

    fn ensure_reconfigurable(&self, new: &NodeConfig) -> Result<(), ConfigError> {
        dynamic_listeners::validate_change(&self.current, new)?;
        let pools = THREAD_POOLS.map(|key| (key.name().to_owned(), self.current.get(key), new.get(key)));
        for (name, current, requested) in pools.into_iter().chain(listener_count_changes(&self.current, new)) {
            let reason = if requested == current {
                continue;
            } else if requested < current / 2 {
                format!("value should be at least half the current value {current}")
            } else if i64::from(requested) > i64::from(current) * 2 {
                format!("value should not be greater than double the current value {current}")
            } else {
                continue;
            };
            return Err(ConfigError::new(format!(
                "Dynamic thread count update validation failed for {name}={requested}, {reason}"
            )));
        }
        let ms = new.log_retention_ms();
        let bytes = new.get(keys::LOG_RETENTION_BYTES);
        ensure_local_retention_within_total(
            "log.local.retention.ms",
            new.get(keys::LOG_LOCAL_RETENTION_MS),
            "log.retention.ms",
            ms,
        )?;
        let local_bytes = new.get(keys::LOG_LOCAL_RETENTION_BYTES);
        ensure_local_retention_within_total("log.local.retention.bytes", local_bytes, "log.retention.bytes", bytes)
    }
}

/// Returns the definition of a key that can be updated dynamically.
fn dynamic_definition(name: &str) -> Option<&'static Definition> {
    let broker_key = Scope::Broker
        .find(name)
        .filter(|definition| definition.update_mode != UpdateMode::ReadOnly);
    broker_key.or_else(|| {
        keys::quota::BROKER
            .iter()
            .copied()
            .find(|definition| definition.name == name)
    })
}

/// Returns whether DescribeConfigs reports a broker key as read-only.
pub(crate) fn is_read_only(name: &str) -> bool {
    dynamic_definition(name).is_none()
}

/// Returns `<key>` from `listener.name.<listener>.<key>`.
pub(crate) fn listener_base_name(name: &str) -> Option<&str> {
    name.strip_prefix("listener.name.")?
        .split_once('.')
        .map(|(_, base)| base)
}

/// Returns the synonyms of a broker key in order of precedence, including the key itself.
pub(crate) fn broker_key_synonyms(name: &str) -> Vec<&str> {
    // `log.flush.scheduler.interval.ms` is a synonym of `log.flush.interval.ms`, but the reverse is not true.
    let synonyms = SYNONYMS.iter().find(|synonyms| synonyms.contains(&name));
    if let Some(synonyms) = synonyms.filter(|_| name != "log.flush.scheduler.interval.ms") {
        return synonyms.to_vec();
    }
    match listener_base_name(name) {
        Some(base) => vec![name, mechanism_key(base).unwrap_or(base)],
        None => vec![name],
    }
}

/// Returns the SASL key at the end of `base`, for keys that take both a listener prefix and a SASL mechanism prefix.
/// Returns `None` for any other key.
fn mechanism_key(base: &str) -> Option<&'static str> {
    let keys = [
        "sasl.jaas.config",
        "sasl.login.callback.handler.class",
        "sasl.login.class",
        "sasl.server.callback.handler.class",
        "connections.max.reauth.ms",
    ];
    keys.into_iter().find(|key| base.ends_with(key))
}

/// Validates the names and values of per-broker or cluster-wide overrides. The checks do not depend on this broker's
/// configuration, so they also apply to a broker of another version.
pub fn validate_broker(overrides: &Overrides, per_broker: bool) -> Result<(), ConfigError> {
    let reject = |names: Vec<&str>, message: &str| match names.as_slice() {
        [] => Ok(()),
        names => Err(ConfigError::new(format!("{message}: [{}]", names.join(", ")))),
    };
    // Config names are logged and described, so the lines of a private key must not be stored as names.
    if overrides.keys().any(|name| name.starts_with("-----END")) {
        return Err(ConfigError::new(
            "The lines of a PEM text were sent as config names. In a properties file, end each line of the value except the last \
             with a backslash.",
        ));
    }
    reject(
        names_matching(overrides, is_static),
        "Cannot update these configs dynamically",
    )?;
    reject(
        names_matching(overrides, |name| STORE_KEYS.contains(&name)),
        "These security configs can be dynamically updated only per-listener using the listener prefix",
    )?;
    for (name, value) in overrides {
        validate_type(name, value)?;
    }
    if per_broker {
        return Ok(());
    }
    reject(
        names_matching(overrides, is_per_broker),
        "Cannot update these configs at default cluster level, broker id must be specified",
    )
}

fn names_matching(overrides: &Overrides, predicate: impl Fn(&str) -> bool) -> Vec<&str> {
    overrides
        .keys()
        .map(String::as_str)
        .filter(|name| predicate(name))
        .collect()
}

fn is_static(name: &str) -> bool {
    Scope::Broker.find(name).is_some() && dynamic_definition(name).is_none()
}

fn is_per_broker(name: &str) -> bool {
    match listener_base_name(name) {
        Some(base) => !LIMIT_KEYS.contains(&base),
        None => dynamic_definition(name).is_some_and(|definition| definition.update_mode == UpdateMode::PerBroker),
    }
}

/// Validates the value of a dynamic key. Unknown keys are accepted because they may be intended for a plugin.
fn validate_type(name: &str, value: &str) -> Result<(), ConfigError> {
    match dynamic_definition(listener_base_name(name).unwrap_or(name)) {
        Some(definition) => definition.parse(Some(value)).map(drop),
        None => Ok(()),
    }
}

/// Returns whether a broker key holds a password or a private key. These keys are the only dynamic configs that may contain
/// config provider variables, because the values of all other keys appear in responses and error messages.
pub fn is_secret_key(name: &str) -> bool {
    let base = listener_base_name(name).unwrap_or(name);
    let definition = Scope::Broker.find(mechanism_key(base).unwrap_or(base));
    definition.is_some_and(Definition::is_sensitive)
}

fn has_variable(value: &str) -> bool {
    value.contains("${")
}

fn provider_names(layers: [&Overrides; 2]) -> Vec<String> {
    let lists = layers
        .into_iter()
        .filter_map(|layer| layer.get(keys::CONFIG_PROVIDERS.name()));
    lists.flat_map(|names| split_list(names)).collect()
}

/// Applies `overrides` to `properties`. Each override replaces all its synonyms in lower layers, so that a dynamic
/// `log.roll.hours` takes precedence over `log.roll.ms` in the properties file.
fn override_properties(properties: &mut Properties, overrides: &Overrides) {
    for (name, value) in overrides {
        // Mirrors store thousands of names that are no settings, and each insertion into `properties` takes linear time.
        if AUTHORIZER_KEYS.contains(&name.as_str()) || name.starts_with(keys::MIRROR_STATE_PREFIX) {
            continue;
        }
        if listener_base_name(name).is_none() {
            for synonym in broker_key_synonyms(name) {
                properties.remove(synonym);
            }
        }
        properties.set(name.clone(), value.clone());
    }
}

/// Rejects a new override that is a list with duplicates, or an assignment interval outside its limits. If an override with
/// one of these faults is already stored, it is corrected instead of rejected.
fn check_new_value(name: &str, value: &str, config: &NodeConfig) -> Result<(), ConfigError> {
    if dynamic_definition(name).is_some_and(|definition| matches!(definition.validator, Validator::List { .. })) {
        let items = split_list(value);
        if items.iter().collect::<BTreeSet<_>>().len() < items.len() {
            return Err(ConfigError::new(format!(
                "Configuration '{name}' values must not be duplicated."
            )));
        }
    }
    let (Some(prefix), Ok(configured)) = (
        name.strip_suffix(".assignment.interval.ms"),
        value.trim().parse::<f64>(),
    ) else {
        return Ok(());
    };
    let limit = |min_or_max: &str| {
        config
            .values()
            .by_name(&format!("{prefix}.{min_or_max}.assignment.interval.ms"))??
            .as_number()
    };
    let (relation, min_or_max) = match (limit("min"), limit("max")) {
        (Some(min), _) if configured < min => ("greater", "min"),
        (_, Some(max)) if configured > max => ("less", "max"),
        _ => return Ok(()),
    };
    Err(ConfigError::new(format!(
        "{name} must be {relation} than or equal to {prefix}.{min_or_max}.assignment.interval.ms"
    )))
}

/// Clamps assignment intervals to their limits instead of rejecting them.
fn clamp_assignment_intervals(properties: &mut Properties) {
    for kind in ["consumer", "share", "streams"] {
        let limit = |min_or_max: &str| {
            let name = format!("group.{kind}.{min_or_max}.assignment.interval.ms");
            let definition = Scope::Broker.find(&name)?;
            definition.parse(properties.get(&name)).ok()??.as_number()
        };
        let name = format!("group.{kind}.assignment.interval.ms");
        let configured: Option<i32> = properties.get(&name).and_then(|text| text.trim().parse().ok());
        if let (Some(min), Some(max), Some(configured)) = (limit("min"), limit("max"), configured) {
            let clamped = f64::from(configured).max(min).min(max);
            if clamped != f64::from(configured) {
                properties.set(name, format!("{clamped:.0}"));
            }
        }
    }
}
