//! The configuration of a node: `server.properties` and `--override` pairs, parsed, completed and checked as Kafka does.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_types::NodeId;

use crate::classes;
use crate::cruise_control::CruiseControlConfig;
use crate::definition::Key;
use crate::error::{ConfigError, ConfigErrors};
use crate::http_listeners::{self, HttpEndpoint, parse_endpoints, parse_metrics_listeners};
use crate::ignored_keys;
use crate::keys::{self, Scope};
use crate::listeners::{Listeners, RawListenerConfig};
use crate::node_rules;
use crate::properties::Properties;
use crate::quorum_voters::{HostPort, parse_bootstrap_servers, parse_voters};
use crate::registry_listeners;
use crate::secrets;
use crate::strimzi::StrimziPlugins;
use crate::topic_policy::{self, TopicPolicy};
use crate::value::ConfigValue;
use crate::values::ConfigValues;

/// The complete, validated configuration of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeConfig {
    properties: Properties,
    values: ConfigValues,
    listeners: Listeners,
    voters: BTreeMap<NodeId, HostPort>,
    bootstrap_servers: Vec<HostPort>,
    metrics_listeners: Vec<HostPort>,
    console_listeners: Vec<HttpEndpoint>,
    registry_listeners: Vec<HttpEndpoint>,
    strimzi: StrimziPlugins,
    warnings: Vec<String>,
    has_kafka_3_behavior: bool,
}

impl NodeConfig {
    /// Parses a node's properties. `overrides` (`--override key=value`) take precedence.
    pub fn from_properties(properties: &Properties, overrides: &[(String, String)]) -> Result<Self, ConfigErrors> {
        Self::parse(properties, overrides).map_err(|mut errors| {
            for error in &mut errors.0 {
                *error = secrets::hide_provided_values(error, properties);
            }
            // A byte-order mark hides the first key, which may be the cause of the errors.
            let first = properties.iter().next();
            let message = first.and_then(|property| ignored_keys::byte_order_mark_message(&property.key));
            errors.0.extend(message.map(ConfigError::new));
            errors
        })
    }

    fn parse(properties: &Properties, overrides: &[(String, String)]) -> Result<Self, ConfigErrors> {
        let mut properties = properties.clone();
        for (key, value) in overrides {
            properties.set(key.clone(), value.clone());
        }
        reject_zookeeper(&properties).map_err(|error| ConfigErrors(vec![error]))?;
        secrets::reject_embedded_secrets(&properties).map_err(|error| ConfigErrors(vec![error]))?;
        populate_node_id(&mut properties);
        let tiering = keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name();
        if properties.contains(keys::KLAMM_REMOTE_STORAGE_URL.name()) && !properties.contains(tiering) {
            properties.set(tiering, "true");
        }
        let values = ConfigValues::parse(Scope::Broker, |definition| properties.get(definition.name))?;
        let into_errors = |error: ConfigError| ConfigErrors(vec![error]);
        let voters = parse_voters(&values.get(keys::CONTROLLER_QUORUM_VOTERS)).map_err(into_errors)?;
        let bootstrap_servers =
            parse_bootstrap_servers(&values.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS)).map_err(into_errors)?;
        let metrics_listeners =
            parse_metrics_listeners(&values.get(keys::KLAMM_METRICS_LISTENERS)).map_err(into_errors)?;
        let endpoints = |key: Key<Vec<String>>| parse_endpoints(key.name(), &values.get(key)).map_err(into_errors);
        let console_listeners = endpoints(keys::KLAMM_CONSOLE_LISTENERS)?;
        let registry_listeners = endpoints(keys::KLAMM_SCHEMA_REGISTRY_LISTENERS)?;
        let listeners = parse_listeners(&properties, &values, &voters).map_err(into_errors)?;
        let strimzi = StrimziPlugins::parse(&properties).map_err(into_errors)?;
        let mut config = Self {
            properties,
            values,
            listeners,
            voters,
            bootstrap_servers,
            metrics_listeners,
            console_listeners,
            registry_listeners,
            strimzi,
            warnings: Vec::new(),
            has_kafka_3_behavior: false,
        };
        let mut errors = classes::unknown_classes(&config.properties);
        errors.extend(ignored_keys::unknown_algorithms(&config.properties));
        errors.extend(classes::duplicate_assignors(&config));
        errors.extend(node_rules::rule_violations(&config));
        errors.extend(TopicPolicy::new(&config).err());
        errors.extend(config.strimzi_agent_listeners().err());
        errors.extend(http_listeners::console_login_error(&config));
        errors.extend(crate::console_url::error(&config));
        errors.extend(crate::console_users::errors(&config));
        errors.extend(http_listeners::schema_registry_error(&config));
        errors.extend(registry_listeners::error(&config));
        if !errors.is_empty() {
            return Err(ConfigErrors(errors));
        }
        config.warnings = config.find_warnings();
        Ok(config)
    }

    /// The value of a broker key.
    pub fn get<T: ConfigValue>(&self, key: Key<T>) -> T {
        self.values.get(key)
    }

    /// Returns the value of a broker key in milliseconds as a duration. A negative value yields zero.
    pub fn duration<T: ConfigValue + Into<i64>>(&self, key: Key<T>) -> Duration {
        Duration::from_millis(u64::try_from(self.get(key).into()).unwrap_or(0))
    }

    /// Returns the size of a buffer in bytes, where a negative value means no limit. If `key` is not set, the size is
    /// limited to `default_bytes_max`, which callers derive from the memory limit of the node's cgroup.
    pub fn buffer_bytes(&self, key: Key<i64>, default_bytes_max: Option<u64>) -> i64 {
        let bytes = self.get(key);
        let bytes_max = default_bytes_max.and_then(|bytes| i64::try_from(bytes).ok());
        match bytes_max.filter(|_| !self.properties.contains(key.name())) {
            Some(bytes_max) if bytes < 0 || bytes > bytes_max => bytes_max,
            _ => bytes,
        }
    }

    /// Returns the time after which an internal connection closes if its TCP packets are not acknowledged. Returns `None` if
    /// self-healing is disabled, or if the operator has set `request_timeout`, the Kafka timeout of that connection.
    pub fn dead_peer_timeout(&self, request_timeout: Key<i32>) -> Option<Duration> {
        let applies = self.get(keys::KLAMM_SELF_HEALING_ENABLE) && !self.properties.contains(request_timeout.name());
        applies.then_some(DEAD_PEER_TIMEOUT)
    }

    pub fn values(&self) -> &ConfigValues {
        &self.values
    }

    /// Returns the configured properties in file order. `broker.id` and `node.id` each default to the other.
    pub fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Returns the warnings to log at startup. Warnings do not prevent the node from running.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns whether the cluster's `metadata.version` is below 4.0, so that clients may rely on the rules of Kafka 3.x.
    pub fn has_kafka_3_behavior(&self) -> bool {
        self.has_kafka_3_behavior
    }

    pub(crate) fn set_kafka_3_behavior(&mut self, is_enabled: bool) {
        if std::mem::replace(&mut self.has_kafka_3_behavior, is_enabled) == is_enabled {
            return;
        }
        let node = &*self;
        let values = ConfigValues::parse(Scope::Broker, |definition| {
            let configured = node.properties.get(definition.name);
            configured.or_else(|| crate::kafka_3::broker_default(node, definition.name))
        });
        match values {
            Ok(values) => self.values = values,
            Err(errors) => panic!("validated broker configs failed to parse: {errors}"),
        }
    }

    pub fn node_id(&self) -> NodeId {
        NodeId(self.get(keys::NODE_ID))
    }

    pub fn is_broker(&self) -> bool {
        self.get(keys::PROCESS_ROLES).iter().any(|role| role == "broker")
    }

    /// Returns whether this node connects to the inter-broker listener. A controller-only node connects to it only to send
    /// audit events and to run the balancer.
    pub fn connects_to_brokers(&self) -> bool {
        self.is_broker() || self.get(keys::KLAMM_AUDIT_TOPIC_ENABLE) || self.get(keys::KLAMM_BALANCER_MODE) != "off"
    }

    pub fn is_controller(&self) -> bool {
        self.get(keys::PROCESS_ROLES).iter().any(|role| role == "controller")
    }

    pub fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    /// Returns the static voters. The map is empty if the quorum stores its voters in the metadata log (KIP-853).
    pub fn voters(&self) -> &BTreeMap<NodeId, HostPort> {
        &self.voters
    }

    pub fn bootstrap_servers(&self) -> &[HostPort] {
        &self.bootstrap_servers
    }

    /// Returns the addresses that serve metrics over HTTP. Empty unless `klamm.metrics.listeners` is set.
    pub fn metrics_listeners(&self) -> &[HostPort] {
        &self.metrics_listeners
    }

    /// Returns the addresses in `klamm.console.listeners`. Empty unless this node is a broker.
    pub fn console_listeners(&self) -> &[HttpEndpoint] {
        if self.is_broker() { &self.console_listeners } else { &[] }
    }

    /// Returns the addresses in `klamm.schema.registry.listeners`. Empty unless this node is a broker.
    pub fn registry_listeners(&self) -> &[HttpEndpoint] {
        if self.is_broker() {
            &self.registry_listeners
        } else {
            &[]
        }
    }

    /// Returns the listener names of the console and the schema registry, if they use TLS.
    pub fn https_listener_names(&self) -> Vec<&'static str> {
        let services = [
            (crate::CONSOLE_LISTENER, self.console_listeners()),
            (crate::REGISTRY_LISTENER, self.registry_listeners()),
        ];
        let with_tls = services
            .into_iter()
            .filter(|(_, endpoints)| endpoints.iter().any(|endpoint| endpoint.has_tls));
        with_tls.map(|(name, _)| name).collect()
    }

    pub fn strimzi(&self) -> &StrimziPlugins {
        &self.strimzi
    }

    /// Returns the address of Strimzi's metrics reporter, or `None` if the reporter or its listener is disabled.
    pub fn reporter_listener(&self) -> Option<&HostPort> {
        self.strimzi.metrics_reporter.as_ref()?.listener.as_ref()
    }

    /// Returns the addresses of Strimzi's agent: first the one for the pod's probes, then the one for the operator.
    pub fn strimzi_agent_listeners(&self) -> Result<[HostPort; 2], ConfigError> {
        let parse = |key: Key<String>| http_listeners::parse_address(key.name(), &self.get(key));
        Ok([
            parse(keys::KLAMM_STRIMZI_AGENT_PROBE_LISTENER)?,
            parse(keys::KLAMM_STRIMZI_AGENT_OPERATOR_LISTENER)?,
        ])
    }

    /// Returns whether metrics are served: on a dedicated listener, through the console, or for Strimzi's reporter.
    pub fn serves_metrics(&self) -> bool {
        !self.metrics_listeners.is_empty() || !self.console_listeners().is_empty() || self.reporter_listener().is_some()
    }

    /// Returns whether anything reads the metrics that cost time on the request path.
    pub fn measures_requests(&self) -> bool {
        self.serves_metrics() || CruiseControlConfig::of(self).is_some()
    }

    /// Returns `log.dirs`, or `log.dir` if that is unset. The result is never empty.
    pub fn log_dirs(&self) -> Vec<String> {
        self.get(keys::LOG_DIRS).unwrap_or_else(|| self.get(keys::LOG_DIR))
    }

    /// Returns `metadata.log.dir`, or the first log directory if that key is unset.
    pub fn metadata_log_dir(&self) -> String {
        self.get(keys::METADATA_LOG_DIR)
            .unwrap_or_else(|| self.log_dirs().swap_remove(0))
    }

    /// Returns the cordoned log directories, in which no new partitions are placed (KIP-1066).
    pub fn cordoned_log_dirs(&self) -> Vec<String> {
        let cordoned = self.get(keys::CORDONED_LOG_DIRS);
        if cordoned.iter().any(|dir| dir == "*") {
            self.log_dirs()
        } else {
            cordoned
        }
    }

    /// Returns `log.roll.ms`, falling back to `log.roll.hours`.
    pub fn log_roll_ms(&self) -> i64 {
        self.get(keys::LOG_ROLL_MS)
            .unwrap_or_else(|| i64::from(self.get(keys::LOG_ROLL_HOURS)) * HOUR_MS)
    }

    /// Returns `log.roll.jitter.ms`, falling back to `log.roll.jitter.hours`.
    pub fn log_roll_jitter_ms(&self) -> i64 {
        self.get(keys::LOG_ROLL_JITTER_MS)
            .unwrap_or_else(|| i64::from(self.get(keys::LOG_ROLL_JITTER_HOURS)) * HOUR_MS)
    }

    /// Returns `log.retention.ms`, falling back to `log.retention.minutes` and then to `log.retention.hours`. Negative
    /// values become -1 (unlimited).
    pub fn log_retention_ms(&self) -> i64 {
        let minutes = || {
            self.get(keys::LOG_RETENTION_MINUTES)
                .map(|minutes| i64::from(minutes) * MINUTE_MS)
        };
        let hours = || i64::from(self.get(keys::LOG_RETENTION_HOURS)) * HOUR_MS;
        let retention_ms = self.get(keys::LOG_RETENTION_MS).or_else(minutes).unwrap_or_else(hours);
        if retention_ms < 0 { -1 } else { retention_ms }
    }

    /// Returns `log.flush.interval.ms`, falling back to `log.flush.scheduler.interval.ms`.
    pub fn log_flush_interval_ms(&self) -> i64 {
        self.get(keys::LOG_FLUSH_INTERVAL_MS)
            .unwrap_or_else(|| self.get(keys::LOG_FLUSH_SCHEDULER_INTERVAL_MS))
    }

    /// Returns the connection limit of each host in `max.connections.per.ip.overrides`.
    pub fn max_connections_per_ip_overrides(&self) -> BTreeMap<String, i32> {
        node_rules::connection_overrides(self).unwrap_or_default()
    }

    fn find_warnings(&self) -> Vec<String> {
        let mut warnings = ignored_keys::node_warnings(self);
        warnings.extend(node_rules::warnings(self));
        warnings.extend(topic_policy::warning(self));
        warnings.extend(http_listeners::warning(self));
        warnings.extend(crate::console_users::warnings(self));
        warnings.extend(registry_listeners::warning(self));
        warnings
    }
}

const MINUTE_MS: i64 = 60 * 1000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// Rejects a ZooKeeper-mode configuration with one clear error instead of a list of missing keys.
fn reject_zookeeper(properties: &Properties) -> Result<(), ConfigError> {
    if properties.contains("process.roles") || !properties.contains("zookeeper.connect") {
        return Ok(());
    }
    Err(ConfigError::new(
        "zookeeper.connect is for versions before Kafka 4.0, which has no ZooKeeper. Migrate an existing \
         cluster to KRaft with Kafka 3.9 first. For a new cluster, set process.roles, node.id, \
         controller.listener.names and controller.quorum.bootstrap.servers instead.",
    ))
}

/// Copies `broker.id` to `node.id`, or the reverse, if only one is set. `broker.id` is the old name.
fn populate_node_id(properties: &mut Properties) {
    let configured = |name: &str| properties.get(name).map(str::to_owned);
    match (configured("broker.id"), configured("node.id")) {
        (None, Some(id)) => properties.set("broker.id", id),
        (Some(id), None) => properties.set("node.id", id),
        _ => {}
    }
}

fn parse_listeners(
    properties: &Properties,
    values: &ConfigValues,
    voters: &BTreeMap<NodeId, HostPort>,
) -> Result<Listeners, ConfigError> {
    Listeners::new(&RawListenerConfig {
        node_id: NodeId(values.get(keys::NODE_ID)),
        listeners: &values.get(keys::LISTENERS),
        advertised: values.get(keys::ADVERTISED_LISTENERS).as_deref(),
        controller_names: &values.get(keys::CONTROLLER_LISTENER_NAMES),
        protocol_map: &values.get(keys::LISTENER_SECURITY_PROTOCOL_MAP),
        is_protocol_map_set: properties.contains(keys::LISTENER_SECURITY_PROTOCOL_MAP.name()),
        inter_broker_name: values.get(keys::INTER_BROKER_LISTENER_NAME).as_deref(),
        inter_broker_protocol: &values.get(keys::SECURITY_INTER_BROKER_PROTOCOL),
        is_inter_broker_protocol_set: properties.contains(keys::SECURITY_INTER_BROKER_PROTOCOL.name()),
        voters,
    })
}

/// Long enough for three keepalive probes.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(4);
