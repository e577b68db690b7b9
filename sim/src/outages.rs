//! Faults that require several nodes: simultaneous crashes, process pauses and network partitions.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_io::sim::Simulation;
use klamm_io::time;

use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::nemesis::PartitionShape;
use crate::scenario::Scenario;
use crate::swarm::SILENCE_TIMEOUT;

impl Scenario {
    /// Crashes some or all nodes at the same time, and restarts them together.
    pub(crate) async fn crash_several(&mut self, is_all: bool, has_power_losses: bool, downtime: Duration) {
        let count = self.cluster.nodes.len();
        let random = self.random.clone();
        let indexes: Vec<usize> = (0..count).filter(|_| is_all || random.one_in(2)).collect();
        let stop_kind = || {
            if has_power_losses && random.one_in(2) {
                StopKind::PowerLoss
            } else {
                StopKind::Kill
            }
        };
        self.world.counters.hit(if indexes.len() == count {
            Coverage::AllCrashed
        } else {
            Coverage::SeveralCrashed
        });
        self.cluster.stop(&indexes, stop_kind).await;
        time::sleep(downtime).await;
        self.start(&indexes).await;
    }

    /// Pauses a node's process with its connections open, then resumes it.
    pub(crate) async fn pause(&mut self, node: usize, duration: Duration) {
        self.world.counters.hit(Coverage::Paused);
        self.cluster.nodes[node].host.pause();
        let id = self.cluster.nodes[node].id();
        let from_ms = self.world.verdict.now_ms();
        // Timers have millisecond resolution, so the pause may last one millisecond longer.
        let to_ms = from_ms + duration.as_millis() as u64 + 1;
        self.world.history.record_pause(id, from_ms..=to_ms);
        let since = self.world.history.call();
        // A broker that has taken writes without `acks=all` behaves like Kafka's, which acknowledges them after any pause.
        let is_replaced_early = duration >= SILENCE_TIMEOUT && !self.world.has_mixed_acks.swap(true, Ordering::Relaxed);
        self.run_for(duration).await;
        if is_replaced_early {
            self.world.history.record_long_pause(id, since);
        }
        self.cluster.nodes[node].host.resume();
    }

    /// Partitions the network between nodes for `duration`. Clients can still reach all nodes.
    pub(crate) async fn partition_nodes(
        &mut self,
        shape: PartitionShape,
        node: usize,
        duration: Duration,
        simulation: &Simulation,
    ) {
        self.world.counters.hit(Coverage::NodesPartitioned);
        let ips: Vec<IpAddr> = self.cluster.nodes.iter().map(|node| node.host.ip).collect();
        let chosen = ips[node];
        let others: Vec<IpAddr> = ips.iter().copied().filter(|ip| *ip != chosen).collect();
        let (some, rest) = others.split_at(others.len() / 2);
        let net = &simulation.net;
        match shape {
            PartitionShape::Isolated => net.partition(&[chosen], &others),
            PartitionShape::NoInbound => others.iter().for_each(|other| net.block(*other, chosen)),
            PartitionShape::NoOutbound => others.iter().for_each(|other| net.block(chosen, *other)),
            PartitionShape::Bridge => net.partition(some, rest),
            PartitionShape::Halves => {
                net.partition(some, rest);
                net.partition(&[chosen], rest);
            }
            PartitionShape::Pair => net.partition(&[chosen], &others[..1]),
        }
        self.run_for(duration).await;
        net.heal();
    }
}
