//! Builds DescribeConfigs entries: each key with its value, its source and its synonyms in order of precedence (KIP-226).

use crate::definition::{DefaultValue, Definition};
use crate::dynamic::{BrokerConfigs, broker_key_synonyms, is_read_only};
use crate::error::ConfigErrors;
use crate::group::{GroupConfig, group_broker_synonym};
use crate::keys::{Scope, quota};
use crate::secrets::has_printable_key;
use crate::topic::{Overrides, TopicConfig, broker_synonyms};
use crate::value::{ConfigType, Value};
use crate::values::ConfigValues;

/// One entry of a DescribeConfigs response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    pub name: String,
    /// The value as text, or `None` if it is null or sensitive.
    pub value: Option<String>,
    pub source: ConfigSource,
    pub is_sensitive: bool,
    pub is_read_only: bool,
    /// The key's type, or `None` for an unknown key.
    pub config_type: Option<ConfigType>,
    pub documentation: Option<&'static str>,
    /// The synonyms of the key, in order of precedence. The first synonym supplies the entry's value.
    pub synonyms: Vec<ConfigSynonym>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    pub name: String,
    pub value: Option<String>,
    pub source: ConfigSource,
}

/// The source of a value. The discriminants are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    DynamicBrokerLogger = 6,
    ClientMetrics = 7,
    Group = 8,
}

impl ConfigSource {
    pub fn code(self) -> i8 {
        self as i8
    }

    /// Returns the name that the tools print.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "DYNAMIC_TOPIC_CONFIG",
            Self::DynamicBroker => "DYNAMIC_BROKER_CONFIG",
            Self::DynamicDefaultBroker => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::StaticBroker => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::DynamicBrokerLogger => "DYNAMIC_BROKER_LOGGER_CONFIG",
            Self::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
            Self::Group => "DYNAMIC_GROUP_CONFIG",
        }
    }
}

impl ConfigEntry {
    /// Returns the `is_default` flag, which version 0 of the protocol has instead of the source.
    pub fn is_default(&self) -> bool {
        self.source == ConfigSource::Default
    }

    /// Returns the protocol's `config_type` code, or 0 if the type is unknown.
    pub fn config_type_code(&self) -> i8 {
        self.config_type.map_or(0, ConfigType::code)
    }
}

/// Returns all DescribeConfigs entries of a topic with the given `overrides`, with the values that are in effect.
pub fn describe_topic(configs: &BrokerConfigs, overrides: &Overrides) -> Vec<ConfigEntry> {
    let (config, _) = TopicConfig::resolve_lenient(overrides, configs.current());
    let synonyms_for = |name: &str| match broker_synonyms(name) {
        [first, ..] => layered_synonyms(configs, first, Scope::Topic.find(name)),
        [] => Vec::new(),
    };
    let mut entries = describe_resource(
        Scope::Topic,
        config.values(),
        overrides,
        ConfigSource::Topic,
        synonyms_for,
    );
    // Omit the stored keys of other Kafka versions, because a tool that copies the configuration could not set them.
    entries.retain(|entry| entry.config_type.is_some());
    entries
}

/// Returns all DescribeConfigs entries of a group with the given `overrides`.
pub fn describe_group(configs: &BrokerConfigs, overrides: &Overrides) -> Result<Vec<ConfigEntry>, ConfigErrors> {
    let config = GroupConfig::parse(overrides, configs.current())?;
    let synonyms_for = |name: &str| {
        let definition = Scope::Group.find(name);
        match (group_broker_synonym(name), definition) {
            (Some(broker_name), _) => layered_synonyms(configs, broker_name, definition),
            (None, Some(definition)) => default_synonym(definition).into_iter().collect(),
            (None, None) => Vec::new(),
        }
    };
    Ok(describe_resource(
        Scope::Group,
        config.values(),
        overrides,
        ConfigSource::Group,
        synonyms_for,
    ))
}

/// Returns all DescribeConfigs entries of a client metrics subscription with the given `overrides`.
pub fn describe_client_metrics(overrides: &Overrides) -> Result<Vec<ConfigEntry>, ConfigErrors> {
    let values = crate::client_metrics::client_metrics_values(overrides)?;
    let source = ConfigSource::ClientMetrics;
    Ok(describe_resource(
        Scope::ClientMetrics,
        &values,
        overrides,
        source,
        |_| Vec::new(),
    ))
}

/// Returns all DescribeConfigs entries of this broker.
pub fn describe_broker(configs: &BrokerConfigs) -> Vec<ConfigEntry> {
    let current = configs.current();
    let mut entries = Vec::new();
    for (name, value) in current.values().iter() {
        let is_internal = Scope::Broker
            .find(name)
            .is_some_and(|definition| definition.is_internal);
        if !is_internal {
            entries.push(broker_entry(configs, name, value.map(Value::to_text), true));
        }
    }
    // Add unknown keys, listener-prefixed keys, and internal keys that are set.
    for property in current.properties().iter() {
        let is_listed = Scope::Broker
            .find(&property.key)
            .is_some_and(|definition| !definition.is_internal);
        // The name of a dynamic config is always listed, so that it can be deleted.
        if !is_listed && (property.line == 0 || has_printable_key(property)) {
            entries.push(broker_entry(configs, &property.key, Some(property.value.clone()), true));
        }
    }
    sorted(entries)
}

/// Returns the DescribeConfigs entries of the cluster-wide broker defaults. Only keys that have a cluster-wide default set
/// are included.
pub fn describe_default_broker(configs: &BrokerConfigs) -> Vec<ConfigEntry> {
    let overrides = configs.default_overrides();
    overrides
        .iter()
        .map(|(name, value)| broker_entry(configs, name, Some(value.clone()), false))
        .collect()
}

/// Returns whether a key's value is never shown, which applies to passwords and unknown keys.
pub fn is_hidden(scope: Scope, name: &str) -> bool {
    let definition = match scope {
        Scope::Broker => broker_definition(name),
        Scope::Topic | Scope::Group | Scope::ClientMetrics | Scope::Quota => scope.find(name),
    };
    definition.is_none_or(Definition::is_sensitive)
}

fn broker_entry(configs: &BrokerConfigs, name: &str, value: Option<String>, per_broker: bool) -> ConfigEntry {
    let definition = broker_definition(name);
    let is_sensitive = is_hidden(Scope::Broker, name);
    let mut synonyms = layered_synonyms(configs, name, definition);
    if !per_broker {
        synonyms.retain(|synonym| synonym.source == ConfigSource::DynamicDefaultBroker);
    }
    ConfigEntry {
        name: name.to_owned(),
        value: value.filter(|_| !is_sensitive),
        source: synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source),
        is_sensitive,
        is_read_only: is_read_only(name),
        config_type: definition.map(|definition| definition.config_type),
        documentation: definition
            .filter(|definition| definition.name == name)
            .map(|known| known.documentation),
        synonyms,
    }
}

/// Returns the definition of a broker key, a broker quota, or the base key of a listener-prefixed key.
fn broker_definition(name: &str) -> Option<&'static Definition> {
    let find_quota = || quota::BROKER.iter().copied().find(|definition| definition.name == name);
    let find_synonym = || {
        broker_key_synonyms(name)
            .into_iter()
            .find_map(|synonym| Scope::Broker.find(synonym))
    };
    Scope::Broker.find(name).or_else(find_quota).or_else(find_synonym)
}

/// Returns an entry for each broker configuration layer that sets `name` or one of its synonyms. Entries before the first
/// occurrence of `name` itself are omitted. For example, if the file sets a time in hours and the equivalent key in
/// milliseconds is unset, the value in hours is not reported for that key.
fn layered_synonyms(configs: &BrokerConfigs, name: &str, definition: Option<&Definition>) -> Vec<ConfigSynonym> {
    let is_sensitive = definition.is_none_or(Definition::is_sensitive);
    let names = broker_key_synonyms(name);
    let mut found = Vec::new();
    let mut add = |source: ConfigSource, look_up: &dyn Fn(&str) -> Option<String>| {
        for synonym in &names {
            if let Some(text) = look_up(synonym) {
                let value = (!is_sensitive).then_some(text);
                found.push(ConfigSynonym {
                    name: (*synonym).to_owned(),
                    value,
                    source,
                });
            }
        }
    };
    add(ConfigSource::DynamicBroker, &|name| {
        configs.broker_overrides().get(name).cloned()
    });
    add(ConfigSource::DynamicDefaultBroker, &|name| {
        configs.default_overrides().get(name).cloned()
    });
    add(ConfigSource::StaticBroker, &|name| {
        configs.node().properties().get(name).map(str::to_owned)
    });
    add(ConfigSource::Default, &|name| {
        let old_default = crate::kafka_3::broker_default(configs.current(), name).map(str::to_owned);
        old_default.or_else(|| default_text(Scope::Broker.find(name)?))
    });
    let first = found
        .iter()
        .position(|synonym| synonym.name == name)
        .unwrap_or(found.len());
    found.split_off(first)
}

fn default_text(definition: &Definition) -> Option<String> {
    match definition.default {
        DefaultValue::Text(text) => Some(text.to_owned()),
        DefaultValue::Null | DefaultValue::Required => None,
    }
}

fn default_synonym(definition: &Definition) -> Option<ConfigSynonym> {
    let value = default_text(definition)?;
    Some(ConfigSynonym {
        name: definition.name.to_owned(),
        value: Some(value),
        source: ConfigSource::Default,
    })
}

/// Returns the DescribeConfigs entries of a resource. The resource's own `overrides` are reported with the config source
/// `source`.
fn describe_resource(
    scope: Scope,
    values: &ConfigValues,
    overrides: &Overrides,
    source: ConfigSource,
    synonyms_for: impl Fn(&str) -> Vec<ConfigSynonym>,
) -> Vec<ConfigEntry> {
    let entry = |name: &str, definition: Option<&Definition>, text: Option<String>| {
        let is_sensitive = definition.is_none_or(Definition::is_sensitive);
        let value = text.filter(|_| !is_sensitive);
        let mut synonyms = synonyms_for(name);
        if overrides.contains_key(name) {
            synonyms.insert(
                0,
                ConfigSynonym {
                    name: name.to_owned(),
                    value: value.clone(),
                    source,
                },
            );
        }
        ConfigEntry {
            name: name.to_owned(),
            value,
            source: synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source),
            is_sensitive,
            is_read_only: false,
            config_type: definition.map(|definition| definition.config_type),
            documentation: definition.map(|definition| definition.documentation),
            synonyms,
        }
    };
    let mut entries = Vec::new();
    for (name, value) in values.iter() {
        let definition = scope.find(name);
        let is_internal = definition.is_some_and(|definition| definition.is_internal);
        if !is_internal || overrides.contains_key(name) {
            entries.push(entry(name, definition, value.map(Value::to_text)));
        }
    }
    for (name, value) in overrides.iter().filter(|(name, _)| scope.find(name).is_none()) {
        entries.push(entry(name, None, Some(value.clone())));
    }
    sorted(entries)
}

fn sorted(mut entries: Vec<ConfigEntry>) -> Vec<ConfigEntry> {
    entries.sort_by(|left, right| left.name.cmp(&right.name));
    entries
}
