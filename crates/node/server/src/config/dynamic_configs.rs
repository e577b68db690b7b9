//! This node's current configuration (KIP-226). Per-broker dynamic configs override cluster-wide dynamic configs, which
//! override the properties file. The configuration is updated as the metadata changes. Readers take a snapshot, which they
//! may keep indefinitely.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use klamm_config::{BrokerConfigs, NodeConfig, Overrides, keys, overridden_file_settings};
use klamm_metadata::{ConfigResource, MetadataDelta, MetadataImage, ResourceType};
use klamm_types::NodeId;
use parking_lot::Mutex;

/// The layered configuration of a node.
#[derive(Debug)]
pub struct DynamicConfigs {
    node_id: NodeId,
    layers: ArcSwap<BrokerConfigs>,
    /// The result of merging the layers.
    effective: ArcSwap<NodeConfig>,
    /// The warnings that have already been logged about the current overrides.
    warnings: Mutex<BTreeSet<String>>,
}

impl DynamicConfigs {
    /// Creates a configuration that equals the properties file until the first dynamic change is applied.
    pub fn new(file: Arc<NodeConfig>) -> Arc<Self> {
        Arc::new(Self {
            node_id: file.node_id(),
            layers: ArcSwap::from_pointee(BrokerConfigs::new((*file).clone())),
            effective: ArcSwap::new(file),
            warnings: Mutex::default(),
        })
    }

    /// Applies a metadata delta. Calls must be sequential. Returns the new configuration if it changed, so that the
    /// caller can notify its users.
    pub fn apply(&self, delta: &MetadataDelta, image: &MetadataImage) -> Option<Arc<NodeConfig>> {
        let this_broker = ConfigResource::broker(self.node_id);
        let default = ConfigResource::default_broker();
        let mut changed = delta.changed_configs();
        if delta.base().features.has_kafka_3_level() != image.features.has_kafka_3_level() {
            return Some(self.load(image));
        }
        let has_new_defaults = || settings(delta.base(), &default).ne(settings(image, &default));
        // Setting a broker's own config to the same value reloads its key store.
        if !changed.any(|resource| *resource == this_broker || (*resource == default && has_new_defaults())) {
            return None;
        }
        let previous = self.node();
        let config = self.load(image);
        // Applying a configuration visits every partition, and the balancer changes its keys every few seconds.
        (!has_only_balancer_changes(&previous, &config)).then_some(config)
    }

    /// Applies the overrides in `image` and returns the effective configuration. Logs each warning only when it is new.
    pub fn load(&self, image: &MetadataImage) -> Arc<NodeConfig> {
        let this_broker = ConfigResource::broker(self.node_id);
        let default = ConfigResource::default_broker();
        let mut layers = BrokerConfigs::clone(&self.layers.load());
        layers.set_kafka_3_behavior(image.features.has_kafka_3_level());
        let warnings = layers.set_all_overrides(&overrides(image, &default), &overrides(image, &this_broker));
        let mut warnings: BTreeSet<String> = warnings.into_iter().collect();
        warnings.extend(overridden_file_settings(&layers));
        warnings.extend(untyped_config_warnings(image));
        let mut logged = self.warnings.lock();
        for warning in warnings.difference(&logged) {
            tracing::warn!(target: "kafka.server.DynamicBrokerConfig", "{warning}");
        }
        *logged = warnings;
        let effective = Arc::new(layers.current().clone());
        self.layers.store(Arc::new(layers));
        self.effective.store(effective.clone());
        effective
    }

    /// Returns one message for each stored override that concerns security and cannot be applied.
    pub fn security_errors(&self) -> Vec<String> {
        self.layers.load().security_errors().to_vec()
    }

    pub(crate) fn layers(&self) -> Arc<BrokerConfigs> {
        self.layers.load_full()
    }

    /// Returns the current effective configuration.
    pub fn node(&self) -> Arc<NodeConfig> {
        self.effective.load_full()
    }
}

/// Returns a warning for each config that has lost its resource type and has not been set again.
fn untyped_config_warnings(image: &MetadataImage) -> impl Iterator<Item = String> {
    let is_missing = move |(name, key): &&(String, String)| {
        let kinds = [ResourceType::Group, ResourceType::ClientMetrics];
        kinds
            .iter()
            .all(|kind| image.configs.get(&ConfigResource::new(*kind, name), key).is_none())
    };
    image.configs.untyped.iter().filter(is_missing).map(|(name, key)| {
        format!(
            "Dynamic config {key} of '{name}' will be ignored: its resource type is unknown. Kafka 3.x does not preserve the \
             configs of groups and client metrics subscriptions in its snapshots; set it again with kafka-configs.sh"
        )
    })
}

/// Returns whether two configurations differ, but only in throttle rates and in the balancer's state. The readers of these
/// keys take them from the metadata.
fn has_only_balancer_changes(previous: &NodeConfig, next: &NodeConfig) -> bool {
    let previous = previous.properties();
    let next = next.properties();
    let names = previous.iter().chain(next.iter()).map(|property| property.key.as_str());
    let mut changed = names.filter(|name| previous.get(name) != next.get(name)).peekable();
    changed.peek().is_some()
        && changed.all(|name| name.starts_with(keys::BALANCER_STATE_PREFIX) || THROTTLE_RATES.contains(&name))
}

const THROTTLE_RATES: [&str; 3] = [
    keys::quota::LEADER_REPLICATION_THROTTLED_RATE.name(),
    keys::quota::FOLLOWER_REPLICATION_THROTTLED_RATE.name(),
    keys::quota::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND.name(),
];

/// Returns the dynamic configs of one broker, or the cluster-wide defaults.
fn overrides(image: &MetadataImage, resource: &ConfigResource) -> Overrides {
    debug_assert_eq!(resource.kind, ResourceType::Broker);
    let values = settings(image, resource);
    values.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns the dynamic configs without the state of mirrors, which has one name per topic and configures nothing.
fn settings<'a>(image: &'a MetadataImage, resource: &'a ConfigResource) -> impl Iterator<Item = (&'a str, &'a str)> {
    let values = image.configs.for_resource(resource);
    values.filter(|(key, _)| !key.starts_with(keys::MIRROR_STATE_PREFIX))
}

#[cfg(test)]
mod tests {
    use klamm_builders::metadata_records;
    use klamm_config::kafka_3::{LOG_TIMESTAMP_DIFFERENCE, TIMESTAMP_DIFFERENCE};
    use klamm_config::{Properties, TopicConfig};
    use klamm_protocol::MetadataRecord;

    use super::*;

    fn set(name: &str, key: &str, value: Option<&str>) -> MetadataRecord {
        metadata_records::config(4, name, key, value)
    }

    #[test]
    fn per_broker_configs_override_defaults_which_override_the_file() {
        let text = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                    controller.listener.names=CONTROLLER\nlog.retention.ms=5000\n";
        let properties = Properties::parse(text.as_bytes()).unwrap();
        let configs = DynamicConfigs::new(Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap()));
        let mut image = MetadataImage::default();
        let mut check = |record: MetadataRecord, expected: Option<i64>| {
            let mut delta = MetadataDelta::new(image.clone());
            delta.replay(&record).unwrap();
            image = delta.image().clone();
            let changed = configs.apply(&delta, &image);
            assert_eq!(changed.map(|config| config.log_retention_ms()), expected, "{record:?}");
        };
        check(set("", "log.retention.ms", Some("6000")), Some(6000));
        check(set("1", "log.retention.ms", Some("7000")), Some(7000));
        check(set("2", "log.retention.ms", Some("8000")), None);
        check(set("1", "leader.replication.throttled.rate", Some("1000")), None);
        check(set("", "klamm.balancer.state.leaving.4", Some("true")), None);
        check(set("", "klamm.mirror.state.closed.1", Some("true")), None);
        check(set("1", "log.retention.ms", None), Some(6000));
        check(set("", "log.retention.ms", None), Some(5000));
        assert_eq!(configs.node().get(keys::NODE_ID), 1);
    }

    #[test]
    fn the_timestamp_limits_of_kafka_3_apply_until_the_level_is_raised() {
        let text = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                    controller.listener.names=CONTROLLER\n";
        let properties = Properties::parse(text.as_bytes()).unwrap();
        let configs = DynamicConfigs::new(Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap()));
        let level = |feature_level: i16| MetadataRecord::feature_level("metadata.version", feature_level);
        let topics = [
            Overrides::new(),
            Overrides::from([(TIMESTAMP_DIFFERENCE.to_owned(), "5".to_owned())]),
        ];
        let mut image = MetadataImage::default();
        for (record, expected) in [
            (level(21), [i64::MAX, 5]),
            (set("", LOG_TIMESTAMP_DIFFERENCE, Some("invalid")), [i64::MAX, 5]),
            (set("", LOG_TIMESTAMP_DIFFERENCE, Some("7")), [7, 5]),
            (set("", "log.message.timestamp.after.max.ms", Some("9")), [9, 9]),
            (set("", "log.message.timestamp.after.max.ms", None), [7, 5]),
            (level(22), [3_600_000; 2]),
        ] {
            let mut delta = MetadataDelta::new(image);
            delta.replay(&record).unwrap();
            image = delta.image().clone();
            let node = configs.apply(&delta, &image).unwrap();
            let limits = topics.each_ref().map(|overrides| {
                let (topic, _) = TopicConfig::resolve_lenient(overrides, &node);
                topic.get(keys::topic::MESSAGE_TIMESTAMP_AFTER_MAX_MS)
            });
            assert_eq!(limits, expected, "{record:?}");
        }
    }
}
