//! The properties of a fixture's nodes.

use std::path::Path;

use anyhow::bail;
use klamm_config::{Properties, keys};

use super::node::FixtureNode;
use crate::dev::development_defaults;
use crate::dev_overrides::{SERVER_ONLY_KEYS, find_obstacle, has_authorizer};

/// Validates the settings of a test. `KAFKA_*` variables do not apply, because they are meant for the application.
pub(super) fn read_overrides(pairs: &[(String, String)], nodes_count: u16) -> anyhow::Result<Properties> {
    let mut overrides = Properties::new();
    for (key, value) in pairs {
        let obstacle = match key.as_str() {
            "config.providers" => None,
            "advertised.listeners" | "log.dirs" | "metadata.log.dir" if nodes_count == 1 => None,
            key if OWN_KEYS.contains(&key) || SERVER_ONLY_KEYS.contains(&key) => {
                Some("the fixture chooses the ports, the directories and the quorum. Remove the setting.".to_owned())
            }
            key if key.ends_with(".replication.factor")
                && value.parse().is_ok_and(|factor: u16| factor > nodes_count) =>
            {
                Some(format!(
                    "{value} exceeds the number of nodes, which is {nodes_count}. Remove the setting."
                ))
            }
            _ => find_obstacle(key, nodes_count),
        };
        if let Some(reason) = obstacle {
            bail!("cannot override {key}: {reason}");
        }
        overrides.set(key, value);
    }
    // The nodes are anonymous to each other. Only a single node can start by the rule for resources without ACLs.
    let restricts_anonymous_clients = nodes_count == 1
        && overrides.get("allow.everyone.if.no.acl.found") == Some("true")
        && !overrides.contains("listener.security.protocol.map");
    if has_authorizer(&overrides) && !restricts_anonymous_clients {
        let users = format!("{};User:ANONYMOUS", overrides.get("super.users").unwrap_or_default());
        overrides.set("super.users", users.trim_start_matches(';'));
    }
    Ok(overrides)
}

/// Returns the properties of `node`, which is one of `nodes`.
pub(super) fn build_properties(
    node: &FixtureNode,
    nodes: &[FixtureNode],
    data_dir: &Path,
    overrides: &Properties,
) -> Properties {
    let voter = |node: &FixtureNode| format!("{}@{}", node.id, node.controller.endpoint);
    let client = format!("PLAINTEXT://{}", node.client.endpoint);
    let internal = format!("{INTERNAL_LISTENER}://{}", node.internal.endpoint);
    let controller = format!("CONTROLLER://{}", node.controller.endpoint);
    let mut properties = development_defaults(nodes.len());
    for (key, value) in [
        ("process.roles", "broker,controller".to_owned()),
        ("node.id", node.id.to_string()),
        ("listeners", format!("{client},{internal},{controller}")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        (
            "controller.quorum.voters",
            Vec::from_iter(nodes.iter().map(voter)).join(","),
        ),
        ("log.dirs", data_dir.display().to_string()),
        (
            keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name(),
            node.registry.endpoint.to_string(),
        ),
        // Kafka's 50 partitions would take most of the startup time.
        ("offsets.topic.num.partitions", "1".to_owned()),
        ("share.coordinator.state.topic.num.partitions", "1".to_owned()),
        ("transaction.state.log.num.partitions", "1".to_owned()),
    ] {
        properties.set(key, value);
    }
    if !overrides.contains("security.inter.broker.protocol") {
        properties.set("inter.broker.listener.name", INTERNAL_LISTENER);
    }
    properties.extend(overrides);
    add_listener_entry(&mut properties, "advertised.listeners", &client);
    add_listener_entry(&mut properties, "advertised.listeners", &internal);
    for name in ["PLAINTEXT", INTERNAL_LISTENER, "CONTROLLER"] {
        let entry = format!("{name}:PLAINTEXT");
        add_listener_entry(&mut properties, "listener.security.protocol.map", &entry);
    }
    properties
}

/// Appends an entry of the form `LISTENER:…` to a list, unless the test has set one for that listener.
fn add_listener_entry(properties: &mut Properties, key: &str, entry: &str) {
    let listener = |entry: &str| entry.trim().split(':').next().map(str::to_uppercase);
    let list = properties.get(key).unwrap_or_default();
    let mut entries = Vec::from_iter(list.split(',').filter(|entry| !entry.trim().is_empty()));
    if !entries.iter().any(|other| listener(other) == listener(entry)) {
        entries.push(entry);
        properties.set(key, entries.join(","));
    }
}

const OWN_KEYS: [&str; 6] = [
    "advertised.listeners",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "port",
];
const INTERNAL_LISTENER: &str = "FIXTURE";
