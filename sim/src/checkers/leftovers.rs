//! Checks that set-aside records go with their topic, and that only a permitted loss sets committed records aside.

use std::path::Path;
use std::time::Duration;

use klamm_io::{Disk, time};
use klamm_types::Uuid;

use crate::cluster::Cluster;
use crate::history::PartitionKey;
use crate::server::Server;
use crate::world::World;

pub async fn check(world: &World, cluster: &Cluster) {
    let before = find(world, cluster);
    if !before.is_empty() {
        time::sleep(CLEANUP_TIME).await;
        if let Some(leftover) = find(world, cluster)
            .into_iter()
            .find(|leftover| before.contains(leftover))
        {
            world.verdict.report("leftovers", leftover);
        }
    }
}

fn find(world: &World, cluster: &Cluster) -> Vec<String> {
    let mut found = Vec::new();
    for server in cluster.nodes.iter().filter(|server| server.is_up()) {
        let entries = world
            .swarm
            .log_dirs
            .iter()
            .flat_map(|dir| server.disk().list(Path::new(dir)).unwrap_or_default());
        for name in entries.map(|entry| entry.name) {
            if let Some(reason) = objection(world, server, &name) {
                found.push(format!("node {} has {name}, although {reason}", server.id()));
            }
        }
    }
    found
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
