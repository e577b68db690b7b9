//! The properties of a fixture's nodes.

use std::path::Path;

use anyhow::{bail, ensure};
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
    if has_authorizer(&overrides) {
        authorize_nodes(&mut overrides, nodes_count)?;
    }
    Ok(overrides)
}

/// Makes the anonymous user of the nodes' own listeners a super user. Fails if that would lift the test's limits on its clients.
fn authorize_nodes(overrides: &mut Properties, nodes_count: u16) -> anyhow::Result<()> {
    let users = overrides.get("super.users").unwrap_or_default().to_owned();
    if users.split(';').any(|user| user.trim() == ANONYMOUS) {
        return Ok(());
    }
    let allows_everyone = overrides.get("allow.everyone.if.no.acl.found");
    let has_limits = !users.is_empty() || allows_everyone.is_some();
    if has_limits && !overrides.contains("listener.security.protocol.map") {
        // Only a single node can start by the rule for resources without ACLs.
        ensure!(
            nodes_count == 1 && allows_everyone == Some("true"),
            "the nodes must be super users, and are {ANONYMOUS} like the clients. To test ACLs, let the clients authenticate \
             with listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT. Otherwise add {ANONYMOUS} to super.users."
        );
    } else {
        overrides.set("super.users", format!("{users};{ANONYMOUS}").trim_start_matches(';'));
    }
    Ok(())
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
const ANONYMOUS: &str = "User:ANONYMOUS";
const INTERNAL_LISTENER: &str = "FIXTURE";
