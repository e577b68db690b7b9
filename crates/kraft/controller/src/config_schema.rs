//! The controller's view of configuration keys: their valid values and defaults.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_config::{
    BrokerConfigs, ConfigEntry, ConfigError, ConfigType, DefaultValue, Definition, NodeConfig, Overrides,
    SchemaValidation, Scope, StateTopic, Value, describe_topic, validate_client_metrics, validate_group,
    validate_topic,
};
use klamm_metadata::{ConfigResource, MetadataImage, ResourceType};
use klamm_types::NodeId;

/// The configuration definitions, with this node's static configuration as the source of topic and group defaults.
#[derive(Clone)]
pub struct ConfigSchema {
    node: Arc<NodeConfig>,
}

impl ConfigSchema {
    pub fn new(node: Arc<NodeConfig>) -> Self {
        Self { node }
    }

    /// Returns the static default of a topic configuration: this node's value for the broker key of the same name, or else
    /// the default of that broker key.
    pub(crate) fn static_topic_value(&self, key: &str) -> Option<String> {
        let value = self.node.values().by_name(key).flatten();
        value.map(Value::to_text)
    }

    /// Validates the change of a resource's configuration from `existing` to `requested`.
    pub(crate) fn validate(
        &self,
        resource: &ConfigResource,
        requested: &Overrides,
        existing: &Overrides,
    ) -> Result<(), ConfigError> {
        // Another Kafka version may have stored keys and values that this node would reject.
        let without_stored_errors = || {
            let mut checked = requested.clone();
            checked.retain(|key, value| {
                let is_valid =
                    definition(resource.kind, key).is_some_and(|known| known.parse(Some(value.as_str())).is_ok());
                is_valid || existing.get(key) != Some(&*value)
            });
            checked
        };
        match resource.kind {
            ResourceType::Topic => {
                validate_topic(requested, existing, &self.node)?;
                SchemaValidation::validate(&resource.name, requested, existing, &self.node)?;
                StateTopic::find(&resource.name).map_or(Ok(()), |topic| topic.validate(requested, existing))
            }
            ResourceType::Group => validate_group(&without_stored_errors(), &self.node),
            ResourceType::ClientMetrics => validate_client_metrics(&without_stored_errors()),
            // The broker that forwarded the request has already validated the change, because only that broker knows which
            // settings it can change at runtime.
            ResourceType::Broker | ResourceType::BrokerLogger => Ok(()),
        }
    }

    /// Returns whether the key is list-valued and therefore supports append and subtract.
    pub(crate) fn is_list(kind: ResourceType, key: &str) -> bool {
        definition(kind, key).is_some_and(|definition| definition.config_type == ConfigType::List)
    }

    pub(crate) fn default_text(kind: ResourceType, key: &str) -> Option<&'static str> {
        match definition(kind, key)?.default {
            DefaultValue::Text(text) => Some(text),
            DefaultValue::Null | DefaultValue::Required => None,
        }
    }

    /// Returns the effective configuration of a topic with the overrides `topic_overrides`, sorted by name.
    pub(crate) fn effective_topic_configs(
        &self,
        image: &MetadataImage,
        node: NodeId,
        topic_overrides: &BTreeMap<String, String>,
    ) -> Vec<ConfigEntry> {
        let mut layers = BrokerConfigs::new((*self.node).clone());
        layers.set_kafka_3_behavior(image.features.has_kafka_3_level());
        // Values that another node accepted but this node considers invalid are treated as unset.
        let default = ConfigResource::default_broker();
        let own = ConfigResource::broker(node);
        layers.set_all_overrides(&broker_settings(image, &default), &broker_settings(image, &own));
        describe_topic(&layers, topic_overrides)
    }

    /// Like [`Self::effective_topic_configs`], but returns only the values by key.
    pub(crate) fn effective_topic_values(&self, image: &MetadataImage, topic_overrides: &Overrides) -> Overrides {
        let entries = self.effective_topic_configs(image, self.node.node_id(), topic_overrides);
        entries
            .into_iter()
            .filter_map(|entry| Some((entry.name, entry.value?)))
            .collect()
    }
}

/// Returns a broker's dynamic configs without visiting the state of mirrors. That state has one name per topic, and this
/// function runs for each new topic.
fn broker_settings(image: &MetadataImage, resource: &ConfigResource) -> Overrides {
    let Some(configs) = image.configs.resources.get(resource) else {
        return Overrides::new();
    };
    let before = configs.iter().take_while(|(key, _)| key.as_str() < MIRROR_STATE_PREFIX);
    let after = configs.range::<_, String>(format!("{MIRROR_STATE_PREFIX}{}", char::MAX)..);
    before
        .chain(after)
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn definition(kind: ResourceType, key: &str) -> Option<&'static Definition> {
    let scope = match kind {
        ResourceType::Topic => Scope::Topic,
        ResourceType::Broker => Scope::Broker,
        ResourceType::Group => Scope::Group,
        ResourceType::ClientMetrics => Scope::ClientMetrics,
        ResourceType::BrokerLogger => return None,
    };
    scope.find(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_settings_omit_only_the_state_of_mirrors() {
        let keys = ["compression.type", "klamm.mirror.state.closed.1", "log.retention.ms"];
        let configs = keys.iter().map(|key| (key.to_string(), String::new()));
        let resource = ConfigResource::default_broker();
        let mut image = MetadataImage::default();
        image.configs.resources.insert(resource.clone(), configs.collect());
        let kept: Vec<String> = broker_settings(&image, &resource).into_keys().collect();
        assert_eq!(kept, [keys[0], keys[2]]);
    }
}
