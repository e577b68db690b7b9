//! Delays the packets between two nodes with VDE's `wirefilter`, because some kernels lack netem.
//!
//! The nodes' routes move from their veth link to two tap devices, which a hub and the filter connect.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use klamm_testkit::{Process, wait_while};
use tempfile::TempDir;

use super::injector::{Injector, NODES, next_node};
use crate::replication::namespaces::{Namespaces, TEST};

const DISTANT_ONE_WAY_DELAY: Duration = Duration::from_millis(150);
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct DelayedLink {
    directions: [(i32, i32); 2],
    taps: [String; 2],
    /// The filter and the hub. Each removes its tap device when it exits.
    _processes: [Process; 2],
    _sockets: TempDir,
}

impl DelayedLink {
    /// Delays the packets by `delay` in each direction.
    pub(super) fn create(network: &Namespaces, one: i32, other: i32, delay: Duration) -> Result<Self> {
        let sockets = tempfile::tempdir()?;
        let socket = sockets.path().join("hub").display().to_string();
        let directions = [(one, other), (other, one)];
        let delay_ms = delay.as_millis().to_string();
        let taps = directions.map(|(from, to)| format!("tap{from}to{to}-{delay_ms}"));
        let exists = |tap: &str| network.run(TEST, &format!("ip link show {tap}")).is_ok();
        let hub = start("vde_switch", &["--hub", "--tap", &taps[0], "--sock", &socket], || {
            sockets.path().join("hub/ctl").exists() && exists(&taps[0])
        })?;
        let plugs = format!("{socket}:tap://{}", taps[1]);
        let filter = start("wirefilter", &["-v", &plugs, "-d", &delay_ms], || exists(&taps[1]))?;
        for ((from, _), tap) in directions.into_iter().zip(&taps) {
            network.run(TEST, &format!("ip link set {tap} netns {}", network.process(from)))?;
            network.run(from, &format!("ip link set {tap} up"))?;
        }
        let link = Self {
            directions,
            taps,
            _processes: [filter, hub],
            _sockets: sockets,
        };
        link.take_routes(network)?;
        Ok(link)
    }

    pub(super) fn take_routes(&self, network: &Namespaces) -> Result<()> {
        let mut routes = self.directions.into_iter().zip(&self.taps);
        routes.try_for_each(|((from, to), tap)| network.route(from, to, tap))
    }

    /// Moves the routes back to the veth link.
    pub(super) fn remove(self, network: &Namespaces) -> Result<()> {
        for (from, to) in self.directions {
            network.route(from, to, &format!("to{to}"))?;
        }
        Ok(())
    }
}

/// Delays the packets between all nodes by `delay` in each direction.
pub(super) fn delay_all_links(network: &Namespaces, delay: Duration) -> Result<Vec<DelayedLink>> {
    let links = (1..=NODES).map(|id| DelayedLink::create(network, id, next_node(id), delay));
    links.collect()
}

/// Restarts a node at a round trip of 300 ms from the two others. A delay that rises on established connections is a different fault.
pub(super) fn move_away(injector: &mut Injector, node: i32) -> Result<Vec<DelayedLink>> {
    injector.cluster.node_mut(node)?.stop()?;
    let peers = [next_node(node), next_node(next_node(node))].into_iter();
    let links = peers.map(|peer| DelayedLink::create(&injector.network, node, peer, DISTANT_ONE_WAY_DELAY));
    let links = links.collect::<Result<_>>()?;
    injector.cluster.node_mut(node)?.start()?;
    Ok(links)
}

/// Starts a VDE program, which runs until its stdin closes.
fn start(program: &str, arguments: &[&str], is_ready: impl Fn() -> bool) -> Result<Process> {
    let mut command = Command::new(program);
    let process = Process::spawn(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()))?;
    wait_while(START_TIMEOUT, POLL_INTERVAL, || {
        Ok((!is_ready()).then(|| format!("{program} did not create its tap device")))
    })?;
    Ok(process)
}
