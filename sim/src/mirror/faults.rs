//! The faults of a mirror run, in both clusters and between them.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use klamm_io::Random;
use klamm_io::sim::NetBehavior;
use klamm_types::{NodeId, PartitionId};

use super::plan::{Plan, Topic};
use super::site::Site;
use super::{eventually, slow_swap};
use crate::cluster::Cluster;
use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::node_faults;
use crate::operator::{choose, sleep_between};

/// The nodes of a site.
pub(super) struct Nodes<'a> {
    site: &'a Site,
    cluster: Cluster,
}

/// Injects faults for the plan's duration, and returns when all replicas are in sync again.
pub(super) async fn run(plan: &Plan, source: &mut Nodes<'_>, destination: &mut Nodes<'_>) -> Result<()> {
    let site = source.site;
    let until_ms = site.world.verdict.now_ms() + plan.duration.as_millis() as u64;
    site.simulation.net.set_behavior(plan.source.net.behaviour());
    let between = disconnect_clusters(site, source.addresses(), destination.addresses(), until_ms);
    let nodes = source.cluster.nodes.iter();
    let disks = Vec::from_iter(nodes.map(|node| (node.id(), node.disk().clone())));
    let swap = async {
        match plan.slow_swap {
            Some(swap) => slow_swap::run(site, swap, &disks, until_ms).await,
            None => Ok(()),
        }
    };
    let at_source = async {
        if plan.topics.contains(&Topic::Unclean) {
            let window = async || {
                sleep_between(&site.world.random, 500, 2500).await;
                Ok(())
            };
            source.elect_uncleanly(window).await?;
        }
        source.inject_until(until_ms).await;
        anyhow::Ok(())
    };
    let (injected, (), (), swapped) = tokio::join!(
        Box::pin(at_source),
        Box::pin(destination.inject_until(until_ms)),
        between,
        Box::pin(swap)
    );
    injected.and(swapped)?;
    site.world.verdict.trace(|| "the faults stop".to_owned());
    site.simulation.net.set_behavior(NetBehavior::default());
    source.wait_until_in_sync().await?;
    destination.wait_until_in_sync().await
}

impl<'a> Nodes<'a> {
    pub(super) fn new(site: &'a Site) -> Result<Self> {
        Cluster::new(&site.simulation, &site.world).map(|cluster| Self { site, cluster })
    }

    /// Starts all nodes that are down.
    pub(super) async fn start(&mut self) -> Result<()> {
        let nodes = &self.cluster.nodes;
        let down = Vec::from_iter((0..nodes.len()).filter(|node| !nodes[*node].is_up()));
        self.start_nodes(&down).await
    }

    pub(super) async fn stop(&mut self, stop_kind: StopKind) {
        let all = Vec::from_iter(0..self.cluster.nodes.len());
        self.cluster.stop(&all, || stop_kind).await;
    }

    /// Kills the leader of a topic's partition 0.
    pub(super) async fn kill_leader(&mut self, topic: &str) -> Result<()> {
        let leader = self.leader(topic)?;
        self.cluster.stop(&[leader], || StopKind::Kill).await;
        Ok(())
    }

    /// Truncates partition 0 of [`Topic::Unclean`] by the records that it receives during `window`.
    pub(super) async fn elect_uncleanly(&mut self, window: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
        let name = Topic::Unclean.name();
        self.wait_until_in_sync().await?;
        let partition = self.site.topic(name)?.partitions[&PartitionId(0)].clone();
        let follower = partition.replicas.iter().find(|id| **id != partition.leader);
        let follower = self.index_of(*follower.context("the partition has no follower")?)?;
        self.cluster.stop(&[follower], || StopKind::Clean).await;
        window().await?;
        eventually("find the leader", async || self.kill_leader(name).await).await?;
        self.start_nodes(&[follower]).await?;
        eventually("elect uncleanly", async || {
            ensure!(self.leader(name)? == follower, "the leader is unchanged");
            Ok(())
        })
        .await?;
        self.site.world.counters.hit(Coverage::UncleanElection);
        self.start().await
    }

    /// Injects one fault after a delay of up to `delay_ms_max`.
    pub(super) async fn inject(&mut self, delay_ms_max: u64) {
        let world = &self.site.world;
        node_faults::run_for(world, &self.cluster, world.random.below(delay_ms_max)).await;
        Box::pin(node_faults::inject(
            world,
            &mut self.cluster,
            &self.site.simulation.net,
            &world.random,
        ))
        .await;
    }

    pub(super) async fn wait_until_in_sync(&self) -> Result<()> {
        eventually("replicate", async || match self.cluster.out_of_sync() {
            Some(partition) => bail!("the {} has {partition:?}", self.site.name),
            None => Ok(()),
        })
        .await
    }

    async fn inject_until(&mut self, until_ms: u64) {
        while self.site.world.verdict.now_ms() + INTERVAL_MS_MAX / 2 < until_ms {
            self.inject(INTERVAL_MS_MAX).await;
        }
    }

    async fn start_nodes(&mut self, nodes: &[usize]) -> Result<()> {
        let started = self.cluster.start(nodes, Duration::ZERO, &self.site.world.random).await;
        started.map_err(anyhow::Error::msg).context("the node does not start")
    }

    fn leader(&self, topic: &str) -> Result<usize> {
        self.index_of(self.site.topic(topic)?.partitions[&PartitionId(0)].leader)
    }

    fn index_of(&self, id: NodeId) -> Result<usize> {
        let index = self.cluster.nodes.iter().position(|node| node.id() == id);
        index.with_context(|| format!("node {id} does not exist"))
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.cluster.nodes.iter().map(|node| node.host.ip).collect()
    }
}

async fn disconnect_clusters(site: &Site, sources: Vec<IpAddr>, destinations: Vec<IpAddr>, until_ms: u64) {
    let net = &site.simulation.net;
    let random = site.simulation.random.fork("faults between the clusters");
    while site.world.verdict.now_ms() + INTERVAL_MS_MAX < until_ms {
        sleep_between(&random, 0, INTERVAL_MS_MAX).await;
        let source = choose(&random, &sources);
        let destination = choose(&random, &destinations);
        match random.below(4) {
            0 => net.partition(&sources, &destinations),
            1 => net.block(source, destination),
            2 => net.refuse(destination, source),
            _ => net.reset(source, destination),
        }
        site.world
            .verdict
            .trace(|| "the network between the clusters fails".to_owned());
        site.world.counters.hit(Coverage::SourceUnreachable);
        sleep_between(&random, 100, 4000).await;
        net.heal();
    }
}

const INTERVAL_MS_MAX: u64 = 5000;
