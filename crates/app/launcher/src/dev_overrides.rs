//! The broker settings of `klamm dev`, from `KAFKA_*` variables and from `--override`, which takes precedence.

use anyhow::bail;
use klamm_config::{Environment, Properties, is_node_key, property_key};
use klamm_config_loader::LocalSource;
use klamm_io::{ProcessEnvironment, RealDisk};

use crate::container::variables::{correct_spelling, is_service_link};

/// Returns the settings for all nodes. Notices go to standard error, because the log is usually in a file.
pub(crate) fn read(overrides: &[(String, String)], nodes_count: u16) -> anyhow::Result<Properties> {
    let environment = &ProcessEnvironment::real();
    let mut variables = Vec::new();
    for (name, value) in environment
        .variables()
        .filter(|(name, value)| !is_service_link(name, value))
    {
        // A shell also has variables for clients and scripts, such as KAFKA_HOME.
        let Some(key) = property_key(name).filter(|key| is_node_key(key) || correct_spelling(key).is_some()) else {
            continue;
        };
        if let Some(reason) = find_obstacle(&key, nodes_count) {
            eprintln!("Ignoring {name}: {reason}");
        } else {
            eprintln!("Using {name} from the environment.");
            variables.push((name.to_owned(), value.to_owned()));
        }
    }
    let parsed = Environment::parse(
        variables,
        &LocalSource {
            disk: &RealDisk,
            environment,
        },
    )?;
    parsed.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    let mut properties = parsed.properties;
    // The parser derives listeners on all interfaces from the advertised ones.
    properties.remove("listeners");
    for (key, value) in overrides {
        if let Some(reason) = find_obstacle(key, nodes_count) {
            bail!("cannot override {key}: {reason}");
        }
        properties.set(key, value);
    }
    if has_authorizer(&properties) {
        add_authorizer_defaults(&mut properties);
    }
    Ok(properties)
}

/// Makes the anonymous user a super user if an authorizer would otherwise deny the node's own requests to its controller.
/// Returns whether it did.
fn permit_own_requests(properties: &mut Properties) -> bool {
    let is_needed = has_authorizer(properties)
        && !properties.contains("super.users")
        && !properties.contains("allow.everyone.if.no.acl.found");
    if is_needed {
        properties.set("super.users", "User:ANONYMOUS");
    }
    is_needed
}

pub(crate) fn has_authorizer(properties: &Properties) -> bool {
    let class = properties.get("authorizer.class.name");
    class.is_some_and(|class| !class.trim().is_empty())
}

/// Adds the settings without which a node with an authorizer does not start.
fn add_authorizer_defaults(properties: &mut Properties) {
    if permit_own_requests(properties) {
        eprintln!("Using super.users=User:ANONYMOUS, so ACLs do not restrict clients that do not authenticate.");
    }
    if !properties
        .iter()
        .any(|property| property.key.starts_with("klamm.console."))
    {
        eprintln!("The console is off, because an authorizer requires a login. To use it, set klamm.console.users.");
        properties.set("klamm.console.listeners", "");
    }
}

/// Returns the reason why a key cannot be set, with the remedy.
pub(crate) fn find_obstacle(key: &str, nodes_count: u16) -> Option<String> {
    // A topic's setting, or a container's variable.
    let related = [Some(format!("log.{key}")), property_key(key)].into_iter().flatten();
    let related = related.filter(|_| !is_node_key(key)).find(|other| is_node_key(other));
    if let Some(intended) = related.or_else(|| correct_spelling(key).map(String::from)) {
        return Some(format!("it is not a broker setting. Did you mean {intended}?"));
    }
    let reason = match key {
        "log.dir" | "log.dirs" | "metadata.log.dir" => "use --data-dir.",
        "listeners" => "use --listen.",
        "advertised.listeners" if nodes_count > 1 => "use --listen.",
        _ if SERVER_ONLY_KEYS.contains(&key) => "klamm dev does not support it; use klamm server.",
        _ if is_node_key(key) => return None,
        _ => "it is not a broker setting.",
    };
    Some(reason.to_owned())
}

pub(crate) const SERVER_ONLY_KEYS: [&str; 8] = [
    "broker.id",
    "config.providers",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "node.id",
    "process.roles",
    "zookeeper.connect",
];
