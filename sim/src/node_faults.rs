//! The faults of the registry and mirror runs. They lose no acknowledged record if the nodes flush every write. Network
//! faults affect only the nodes, so clients still reach a replaced leader.

use std::net::IpAddr;
use std::time::Duration;

use klamm_io::sim::{SimNet, SimRandom};
use klamm_io::{Random, time};

use crate::cluster::Cluster;
use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::world::World;

/// Injects one fault, and returns when it is over.
pub(crate) async fn inject(world: &World, cluster: &mut Cluster, net: &SimNet, random: &SimRandom) {
    let ips: Vec<IpAddr> = cluster.nodes.iter().map(|node| node.host.ip).collect();
    let node = cluster.pick(random);
    let others: Vec<IpAddr> = ips.iter().copied().filter(|ip| *ip != ips[node]).collect();
    let trace = |fault: &str| {
        world
            .verdict
            .trace(|| format!("{} is {fault}", world.swarm.members[node].host))
    };
    match random.below(if others.is_empty() { 3 } else { 7 }) {
        0 | 1 => {
            let nodes = if random.one_in(4) {
                Vec::from_iter(0..ips.len())
            } else {
                vec![node]
            };
            let stop_kind = if random.one_in(2) {
                StopKind::Kill
            } else {
                StopKind::PowerLoss
            };
            stop(world, cluster, &nodes, stop_kind).await;
            run_for(world, cluster, random.below(3000)).await;
            start(world, cluster, &nodes).await;
        }
        2 => {
            trace("paused");
            cluster.nodes[node].host.pause();
            run_for(world, cluster, random.below(3000)).await;
            cluster.nodes[node].host.resume();
        }
        3 | 4 => {
            trace("isolated");
            world.counters.hit(Coverage::NodeIsolated);
            net.partition(&[ips[node]], &others);
            run_for(world, cluster, random.between(1000, 9000)).await;
        }
        _ => {
            trace("delayed");
            world.counters.hit(Coverage::NodeDelayed);
            net.block(ips[node], others[random.below(others.len() as u64) as usize]);
            run_for(world, cluster, random.between(100, 4000)).await;
        }
    }
    net.heal();
}

pub(crate) async fn start(world: &World, cluster: &mut Cluster, nodes: &[usize]) {
    if let Err(reason) = cluster.start(nodes, Duration::ZERO, &world.random).await {
        world
            .verdict
            .report("recovery", format!("the node does not start: {reason}"));
    }
}

/// Stops nodes, after adding their metrics to the coverage.
pub(crate) async fn stop(world: &World, cluster: &mut Cluster, nodes: &[usize], stop_kind: StopKind) {
    for node in nodes {
        let count = |name: &str| cluster.nodes[*node].counter(&format!("klamm_schema_registry_{name}_total"));
        world
            .counters
            .add(Coverage::SchemaWriteConflict, count("write_conflicts"));
        world
            .counters
            .add(Coverage::SchemasReloaded, count("loads").saturating_sub(1));
    }
    cluster.stop(nodes, || stop_kind).await;
}

pub(crate) async fn run_for(world: &World, cluster: &Cluster, duration_ms: u64) {
    if let Ok(reason) = time::timeout(Duration::from_millis(duration_ms), cluster.failed()).await {
        world
            .verdict
            .report("liveness", format!("a node stopped itself: {reason}"));
    }
}
