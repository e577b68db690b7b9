//! Starts combined nodes and injects one fault at a time. Each node has a host name, a network namespace, a data disk and
//! a metadata disk.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::delay::{DelayedLink, delay_all_links};
use super::fault::{Fault, Target};
use super::name_server::{NameServer, host_name};
use super::sandbox::EXIT_WITH_PARENT;
use super::saturation;
use super::workers::Workers;
use crate::node::{DEFAULT_VALUE, DiskFreeze, Implementation, Member, Role};
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::namespaces::{Namespaces, TEST, address};

pub(super) const NODES: i32 = 3;
pub(super) const BROKER_PORT: u16 = 9092;
pub(super) const CONTROLLER_PORT: u16 = 9093;
/// The topic that every experiment writes to. Each node is the preferred leader of one partition.
pub(super) const TOPIC: &str = "experiment";
pub(super) const REPLICAS: [[i32; 3]; 3] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
const FLAP_INTERVAL: Duration = Duration::from_secs(3);
const ZONES_ONE_WAY_DELAY: Duration = Duration::from_millis(1);
/// The delay of a slow network in each direction.
const SLOW_NETWORK_DELAY: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a full ISR after a fault. It is long because a node that fails repeatedly is readmitted with a backoff.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// The settings that other cases change and that affect failover.
const DEFAULT_SETTINGS: [(&str, &str); 4] = [
    ("broker.session.timeout.ms", DEFAULT_VALUE),
    ("broker.heartbeat.interval.ms", DEFAULT_VALUE),
    ("auto.leader.rebalance.enable", DEFAULT_VALUE),
    ("num.network.threads", DEFAULT_VALUE),
];

pub(super) struct Injector {
    pub(super) cluster: ReplicatedCluster,
    name_server: NameServer,
    zone_links: Vec<DelayedLink>,
    pub(super) network: Namespaces,
    fault_count: u32,
}

/// The resources that sustain a fault. They never outlive [`Injector::run_fault`], so disks thaw before nodes are killed.
#[derive(Default)]
struct ActiveFault {
    frozen_disks: Vec<DiskFreeze>,
    delayed_links: Vec<DelayedLink>,
    load: Workers,
}

impl Injector {
    /// Starts three nodes and creates [`TOPIC`]. The process must be in the sandbox.
    pub(super) fn start(
        directory: &Path,
        implementations: [Implementation; 3],
        extra: &[(&str, &str)],
    ) -> Result<Self> {
        let mut injector = Self::start_nodes(directory, &implementations, &[], extra)?;
        injector.cluster.create_topic(TOPIC, &REPLICAS)?;
        injector.cluster.wait_for_full_isr()?;
        injector.cluster.elect_preferred()?;
        Ok(injector)
    }

    /// Starts up to three nodes without a topic. `launcher` is a command line prefix that runs in each node's mount namespace.
    pub(super) fn start_nodes(
        directory: &Path,
        implementations: &[Implementation],
        launcher: &[&str],
        extra: &[(&str, &str)],
    ) -> Result<Self> {
        let network = Namespaces::create(NODES)?;
        let name_server = NameServer::start()?;
        let nodes = (1..).zip(implementations).map(|(id, implementation)| {
            let role = Role::Combined {
                controller_port: CONTROLLER_PORT,
            };
            let enter_network = network.launcher(id);
            let enter_network = enter_network.each_ref().map(String::as_str);
            Member::new(*implementation, role, id, BROKER_PORT, directory)
                .on_host(address(id))
                .with_host_name(host_name(id))
                .with_launcher(&[launcher, &enter_network, &EXIT_WITH_PARENT].concat())
                .on_machine_with_two_disks()
        });
        let cluster = ReplicatedCluster::start(nodes.collect::<Result<_>>()?, &[&DEFAULT_SETTINGS, extra].concat())?;
        // The test wrote the properties files without syncing them.
        cluster.nodes.iter().try_for_each(Member::sync_disk)?;
        Ok(Self {
            cluster,
            name_server,
            zone_links: Vec::new(),
            network,
            fault_count: 0,
        })
    }

    /// Adds the round trip between availability zones to all links, so that a producer has several requests in flight.
    pub(super) fn spread_across_zones(&mut self) -> Result<()> {
        self.zone_links = delay_all_links(&self.network, ZONES_ONE_WAY_DELAY)?;
        Ok(())
    }

    /// Returns the active controller if the fault is defined for it, and otherwise the two other nodes.
    pub(super) fn default_target(&mut self, fault: Fault) -> Result<Target> {
        let controller = self.cluster.wait_for_controller()?;
        let victim = if fault.targets_controller() {
            controller
        } else {
            next_node(controller)
        };
        Ok(Target {
            victim,
            peer: next_node(victim),
        })
    }

    /// Injects a fault, polls `is_done` with the fault's start time until it returns `true`, and repairs the fault. A killed
    /// node is launched again, but may not be ready yet.
    pub(super) fn run_fault(
        &mut self,
        fault: Fault,
        target: Target,
        mut is_done: impl FnMut(&ReplicatedCluster, Instant) -> Result<bool>,
    ) -> Result<()> {
        self.fault_count += 1;
        let rules = fault.firewall_rules(target, self.fault_count);
        self.set_firewall(&rules)?;
        let active = self.inject(fault, target.victim)?;
        let started = Instant::now();
        let mut flap_count = 0;
        while !is_done(&self.cluster, started)? {
            self.cluster.nodes.iter_mut().try_for_each(Member::check_alive)?;
            if fault == Fault::FlappingLink && started.elapsed() >= FLAP_INTERVAL * (flap_count + 1) {
                flap_count += 1;
                self.set_firewall(if flap_count % 2 == 1 { &[] } else { &rules })?;
            }
            thread::sleep(POLL_INTERVAL);
        }
        self.repair(fault, target.victim, active)
    }

    /// Waits until all replicas are in sync.
    pub(super) fn wait_for_recovery(&mut self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            self.cluster.nodes.iter_mut().try_for_each(Member::check_alive)?;
            match self.cluster.wait_for_full_isr() {
                Err(e) if Instant::now() < deadline => println!("  the cluster has not recovered yet: {e:#}"),
                result => return result,
            }
        }
    }

    fn inject(&mut self, fault: Fault, victim: i32) -> Result<ActiveFault> {
        self.name_server.set_slow(fault == Fault::SlowLookups);
        let mut active = ActiveFault::default();
        let node = self.cluster.node_mut(victim)?;
        match fault {
            Fault::SlowLookups | Fault::Kill => node.kill()?,
            Fault::HungDataDisk => active.frozen_disks = node.freeze_disks(1)?,
            Fault::HungDisks => active.frozen_disks = node.freeze_disks(2)?,
            Fault::FrozenProcess | Fault::FrozenController => node.freeze()?,
            Fault::PowerLoss => {
                node.freeze()?;
                node.lose_power()?;
            }
            Fault::SaturatedCpu => saturation::saturate_cpus(&mut active.load)?,
            Fault::SaturatedDisk => saturation::saturate_disks(&mut active.load, node)?,
            Fault::SlowNetwork => active.delayed_links = delay_all_links(&self.network, SLOW_NETWORK_DELAY)?,
            // The other faults consist of firewall rules only.
            _ => {}
        }
        Ok(active)
    }

    fn repair(&mut self, fault: Fault, victim: i32, mut active: ActiveFault) -> Result<()> {
        active.frozen_disks.clear();
        active.load.stop()?;
        for link in active.delayed_links {
            link.remove(&self.network)?;
        }
        for link in &self.zone_links {
            link.take_routes(&self.network)?;
        }
        self.name_server.set_slow(false);
        self.set_firewall(&[])?;
        let node = self.cluster.node_mut(victim)?;
        if fault == Fault::PowerLoss {
            node.restore_power()?;
        }
        if node.is_running() {
            node.resume()
        } else {
            node.launch()
        }
    }

    /// Replaces the rules of every namespace. A node's connections to itself are exempt.
    fn set_firewall(&self, rules: &[String]) -> Result<()> {
        let chain = "chain input { type filter hook input priority 0; iifname lo accept";
        let rules = rules.join("\n");
        let script =
            format!("add table ip faults; delete table ip faults; table ip faults {{ {chain}\n{rules}\n}}\n}}");
        (TEST..=NODES).try_for_each(|node| self.network.run_words(node, &["nft", &script]))
    }
}

pub(super) fn next_node(id: i32) -> i32 {
    id % NODES + 1
}

/// Returns [`REPLICAS`] without the nodes that the cluster lacks.
pub(super) fn preferred_replicas(cluster: &ReplicatedCluster) -> Vec<Vec<i32>> {
    let exists = |id: &i32| cluster.nodes.iter().any(|node| node.id == *id);
    let partitions = REPLICAS.iter();
    partitions
        .map(|ids| ids.iter().copied().filter(exists).collect())
        .collect()
}
