//! Checks that faults leave nothing for an operator: set-aside records go with their topic, only a permitted loss sets committed
//! records aside, a plain restart creates no stray directory, and no alert about a broker's connections stays.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use klamm_io::{Disk, time};
use klamm_types::Uuid;

use crate::cluster::Cluster;
use crate::durability::Tick;
use crate::history::PartitionKey;
use crate::server::Server;
use crate::world::World;

/// The stray directories at one moment. Kafka also leaves one if a replica is removed while its broker is down.
pub struct Strays {
    names: BTreeSet<String>,
    at: Tick,
}

pub fn strays(world: &World, cluster: &Cluster) -> Strays {
    let names = cluster.nodes.iter().flat_map(|server| list(world, server));
    Strays {
        names: names.filter(|name| name.ends_with(STRAY)).collect(),
        at: world.history.call(),
    }
}

/// `strays` are those from before the last restarts.
pub async fn check(world: &World, cluster: &Cluster, strays: &Strays) {
    let mut leftovers = find(world, cluster, strays);
    for _ in 0..CHECKS_MAX {
        if leftovers.is_empty() {
            return;
        }
        time::sleep(CLEANUP_TIME).await;
        let remaining = find(world, cluster, strays);
        leftovers.retain(|leftover| remaining.contains(leftover));
    }
    if let Some(leftover) = leftovers.pop() {
        world.verdict.report("leftovers", leftover);
    }
}

fn find(world: &World, cluster: &Cluster, strays: &Strays) -> Vec<String> {
    let mut found = Vec::new();
    for server in cluster.nodes.iter().filter(|server| server.is_up()) {
        let id = server.id();
        for name in list(world, server) {
            let is_new_stray = name.ends_with(STRAY) && !strays.names.contains(&name);
            if is_new_stray && is_assigned_since(world, server, &name, strays.at) == Some(true) {
                found.push(format!("node {id} has {name} after a plain restart"));
            } else if let Some(reason) = objection(world, server, &name) {
                found.push(format!("node {id} has {name}, although {reason}"));
            }
        }
        let alerts = ALERTS.iter().filter(|gauge| server.has_positive_metric(gauge));
        found.extend(alerts.map(|gauge| format!("node {id} still reports {gauge}")));
    }
    found
}

/// Returns whether the broker has had a replica of the stray's partition without interruption. During a restart, the clients
/// delete topics, and they and the balancer can remove a replica and add it again.
fn is_assigned_since(world: &World, server: &Server, stray: &str, since: Tick) -> Option<bool> {
    let (topic, partition) = stray.rsplit_once('.')?.0.rsplit_once('-')?;
    let published = server.metadata()?;
    let topic = published
        .image
        .topics
        .get_by_name(topic)
        .filter(|topic| !topic.name.starts_with("churn-"))?;
    let key = PartitionKey {
        topic: topic.id,
        partition: partition.parse().ok()?,
    };
    Some(world.history.is_replica_since(key, server.id(), since))
}

fn list(world: &World, server: &Server) -> Vec<String> {
    let directories = world.swarm.log_dirs.iter();
    let entries = directories.flat_map(|dir| server.disk().list(Path::new(dir)).unwrap_or_default());
    entries.map(|entry| entry.name).collect()
}

/// Returns `None` for any file that may stay.
fn objection(world: &World, server: &Server, name: &str) -> Option<&'static str> {
    let mut parts = name.strip_suffix(".log")?.rsplit('.');
    let kind = parts.next()?;
    let topic: Uuid = parts.nth(1)?.parse().ok()?;
    let partition: i32 = parts.next()?.rsplit_once('-')?.1.parse().ok()?;
    if server.metadata()?.image.topics.get(topic).is_none() {
        return Some("its topic was deleted");
    }
    let key = PartitionKey { topic, partition };
    let is_known = world.history.lock().partitions.contains_key(&key);
    (kind == "committed" && is_known && !world.history.may_have_lost_since(key, 0)).then_some("no fault permits a loss")
}

/// The interval at which a broker checks its files, and a margin.
const CLEANUP_TIME: Duration = Duration::from_secs(15);
/// The alerts fire after a minute at the earliest.
const CHECKS_MAX: usize = 3;
const STRAY: &str = "-stray";
const ALERTS: [&str; 3] = [
    "klamm_broker_isolated",
    "klamm_broker_unreachable",
    "klamm_replica_excluded_followers",
];
