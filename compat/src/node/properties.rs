//! The `server.properties` that both implementations read.

use std::collections::BTreeMap;

use klamm_testkit::properties_text;

use super::Node;
use crate::external_tools::apache_kafka;

/// Properties that extend or override those common to all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Properties {
    extra: BTreeMap<String, String>,
    /// Listeners in addition to the default ones.
    pub(super) listeners: Vec<&'static str>,
    /// Whether the node is a static voter in `controller.quorum.voters` (`kraft.version` 0).
    has_static_voter: bool,
}

impl Properties {
    pub(crate) fn with(mut self, key: &str, value: &str) -> Self {
        self.extra.insert(key.to_owned(), value.to_owned());
        self
    }

    pub(crate) fn with_all(self, entries: &[(&str, impl AsRef<str>)]) -> Self {
        entries
            .iter()
            .fold(self, |all, (key, value)| all.with(key, value.as_ref()))
    }

    /// Adds a client listener that is named after its security protocol. Scenarios read the listener's address from the
    /// environment variable with the same name.
    pub(crate) fn with_listener(mut self, protocol: &'static str) -> Self {
        self.listeners.push(protocol);
        self
    }

    pub(crate) fn with_static_voter(mut self) -> Self {
        self.has_static_voter = true;
        self
    }

    pub(super) fn uses_static_voter(&self) -> bool {
        self.has_static_voter || !apache_kafka::has_dynamic_quorum()
    }

    /// Returns the content of the file. Listeners bind only to the loopback address.
    pub(crate) fn text(&self, node: &Node) -> String {
        let mut listeners = format!(
            "PLAINTEXT://{},CONTROLLER://{}",
            node.bootstrap(),
            node.bootstrap_controller()
        );
        let mut protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned();
        for (protocol, address) in &node.extra_listeners {
            listeners += &format!(",{protocol}://{address}");
            protocols += &format!(",{protocol}:{protocol}");
        }
        let mut all = BTreeMap::from(COMMON_PROPERTIES.map(|(key, value)| (key.to_owned(), value.to_owned())));
        all.insert("listeners".to_owned(), listeners.clone());
        // Earlier releases reject an advertised controller listener, and advertise the others by default.
        if apache_kafka::has_dynamic_quorum() {
            all.insert("advertised.listeners".to_owned(), listeners);
        }
        all.insert("listener.security.protocol.map".to_owned(), protocols);
        let (key, controllers) = if self.uses_static_voter() {
            ("controller.quorum.voters", format!("1@{}", node.bootstrap_controller()))
        } else {
            ("controller.quorum.bootstrap.servers", node.bootstrap_controller())
        };
        all.insert(key.to_owned(), controllers);
        all.insert("log.dirs".to_owned(), node.log_directory().display().to_string());
        all.extend(self.extra.clone());
        properties_text(all)
    }
}

/// The properties common to all nodes.
pub(super) const COMMON_PROPERTIES: [(&str, &str); 10] = [
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("controller.listener.names", "CONTROLLER"),
    ("inter.broker.listener.name", "PLAINTEXT"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("num.network.threads", "2"),
];
