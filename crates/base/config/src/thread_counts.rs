//! Derives the sizes of a node's thread pools from its cores and from Kafka's thread settings.

use crate::dynamic_listeners::listener_prefix;
use crate::error::ConfigError;
use crate::keys;
use crate::listeners::Endpoint;
use crate::node::NodeConfig;

/// The sizes of a node's thread pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadCounts {
    /// The threads that handle the requests of a broker or of a dedicated controller.
    pub network: usize,
    /// The threads of the controller listeners of a combined node.
    pub controller_network: usize,
    pub tls_handshake: usize,
    /// The threads of the coordinator workers. 0 on a small host, where the workers share the broker's background thread.
    pub coordinator: usize,
}

impl ThreadCounts {
    pub fn new(config: &NodeConfig, cpu_count: usize) -> Self {
        let endpoints: Vec<&Endpoint> = if config.is_broker() {
            config.listeners().bound_for_brokers().collect()
        } else {
            config.listeners().bound_for_controllers().collect()
        };
        let network: usize = endpoints
            .iter()
            .map(|endpoint| to_count(listener_threads(config, endpoint)))
            .sum();
        // A network thread does the work of both of Kafka's pools. Most properties files repeat Kafka's defaults, so only a
        // lower total is taken as a limit.
        let total = network + to_count(config.get(keys::NUM_IO_THREADS));
        let is_lowered = total < endpoints.len() * DEFAULT_NETWORK_THREADS + DEFAULT_IO_THREADS;
        let coordinator = to_count(config.get(keys::GROUP_COORDINATOR_THREADS))
            + to_count(config.get(keys::SHARE_COORDINATOR_THREADS));
        let coordinator = coordinator.max((cpu_count / 2).min(DERIVED_COORDINATOR_THREADS_MAX));
        Self {
            network: if is_lowered { total.min(cpu_count) } else { cpu_count },
            controller_network: cpu_count.div_ceil(4),
            tls_handshake: network.max(cpu_count / 4).min(cpu_count),
            coordinator: if cpu_count > 2 { coordinator.min(cpu_count) } else { 0 },
        }
    }

    /// Returns the number of disk threads, which depends on the log directories and not on the cores.
    pub fn disk(config: &NodeConfig) -> usize {
        let directories = if config.is_broker() { config.log_dirs().len() } else { 0 };
        let recovery = directories * to_count(config.get(keys::NUM_RECOVERY_THREADS_PER_DATA_DIR));
        // The writeback of each log directory can occupy one thread.
        recovery.clamp(DISK_THREADS_MIN, DISK_THREADS_MAX) + directories
    }
}

/// Returns the number of network threads that Kafka would start for a listener.
fn listener_threads(config: &NodeConfig, endpoint: &Endpoint) -> i32 {
    let specific = config
        .properties()
        .get(&listener_key(endpoint))
        .and_then(|value| value.trim().parse::<i32>().ok());
    specific.unwrap_or_else(|| config.get(keys::NUM_NETWORK_THREADS))
}

fn listener_key(endpoint: &Endpoint) -> String {
    listener_prefix(&endpoint.listener) + keys::NUM_NETWORK_THREADS.name()
}

/// Returns an error for each listener whose own thread count is invalid.
pub(crate) fn invalid_listener_counts(config: &NodeConfig) -> Vec<ConfigError> {
    let check = |name: String| {
        let value = config.properties().get(&name)?;
        let is_valid = matches!(value.trim().parse::<i32>(), Ok(1..));
        (!is_valid).then(|| ConfigError::invalid(&name, value, "Value must be a number of at least 1"))
    };
    config
        .listeners()
        .bound()
        .iter()
        .map(listener_key)
        .filter_map(check)
        .collect()
}

/// Returns the key, the current thread count and the requested one of each listener that is in both configurations.
pub(crate) fn listener_count_changes(current: &NodeConfig, new: &NodeConfig) -> Vec<(String, i32, i32)> {
    let mut changes = Vec::new();
    for endpoint in new.listeners().bound() {
        if current
            .listeners()
            .bound()
            .iter()
            .any(|old| old.listener == endpoint.listener)
        {
            changes.push((
                listener_key(endpoint),
                listener_threads(current, endpoint),
                listener_threads(new, endpoint),
            ));
        }
    }
    changes
}

fn to_count(value: i32) -> usize {
    usize::try_from(value).unwrap_or(1)
}

const DEFAULT_NETWORK_THREADS: usize = 3;
const DEFAULT_IO_THREADS: usize = 8;
/// One of three brokers leads about this many of the 50 partitions of a coordinator's topic.
const DERIVED_COORDINATOR_THREADS_MAX: usize = 16;
/// The minimum number of disk threads, chosen so that uncached reads and syncs do not wait for each other.
const DISK_THREADS_MIN: usize = 4;
const DISK_THREADS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::Properties;

    fn config(lines: &str) -> NodeConfig {
        try_config(lines).unwrap()
    }

    fn try_config(lines: &str) -> Result<NodeConfig, crate::ConfigErrors> {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
             listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n{lines}"
        );
        NodeConfig::from_properties(&Properties::parse_text(&text).unwrap(), &[])
    }

    #[test]
    fn threads_follow_the_cores_and_the_settings() {
        for (lines, cpu_count, expected) in [
            ("", 1, [1, 1, 1, 0]),
            ("", 2, [2, 1, 2, 0]),
            ("", 64, [64, 16, 16, 16]),
            ("num.network.threads=3\nnum.io.threads=8", 16, [16, 4, 4, 8]),
            ("num.network.threads=1\nnum.io.threads=2", 16, [3, 4, 4, 8]),
            (
                "listener.name.plaintext.num.network.threads=6\nnum.io.threads=2",
                16,
                [8, 4, 6, 8],
            ),
            (
                "num.network.threads=32\ngroup.coordinator.threads=12",
                16,
                [16, 4, 16, 13],
            ),
        ] {
            let counts = ThreadCounts::new(&config(lines), cpu_count);
            let actual = [
                counts.network,
                counts.controller_network,
                counts.tls_handshake,
                counts.coordinator,
            ];
            assert_eq!(actual, expected, "{cpu_count} cores, {lines}");
        }
    }

    #[test]
    fn recovery_threads_are_per_directory() {
        assert_eq!(ThreadCounts::disk(&config("")), 5);
        assert_eq!(
            ThreadCounts::disk(&config("log.dirs=/a,/b,/c\nnum.recovery.threads.per.data.dir=4")),
            15
        );
    }

    #[test]
    fn the_thread_count_of_a_listener_must_be_a_positive_number() {
        for value in ["abc", "0", "-1"] {
            assert!(try_config(&format!("listener.name.plaintext.num.network.threads={value}")).is_err());
        }
    }
}
