//! Network faults during which all nodes stay reachable: slow DNS, and a firewall that drops established connections.

use std::time::Duration;

use klamm_io::sim::SimNet;

use crate::coverage::Coverage;
use crate::scenario::Scenario;

#[derive(Clone, Copy, Debug)]
pub enum NetworkFault {
    /// Every name lookup of a node takes this long.
    SlowLookups(Duration),
    /// The existing connections between one node and the others deliver nothing.
    ForgottenConnections,
}

/// Injects the fault and lets the nodes run for `duration`.
pub(crate) async fn inject(
    scenario: &mut Scenario,
    fault: NetworkFault,
    node: usize,
    duration: Duration,
    net: &SimNet,
) {
    let ips: Vec<_> = scenario.cluster.nodes.iter().map(|node| node.host.ip).collect();
    let others = ips.iter().filter(|ip| **ip != ips[node]);
    match fault {
        NetworkFault::SlowLookups(delay) => {
            scenario.world.counters.hit(Coverage::LookupsDelayed);
            ips.iter().for_each(|ip| net.set_lookup_delay(*ip, delay));
            // Only new connections need a lookup.
            others.for_each(|other| net.reset(ips[node], *other));
        }
        NetworkFault::ForgottenConnections => {
            scenario.world.counters.hit(Coverage::ConnectionsForgotten);
            others.for_each(|other| net.forget_connections(ips[node], *other));
        }
    }
    scenario.run_for(duration).await;
    ips.iter().for_each(|ip| net.set_lookup_delay(*ip, Duration::ZERO));
}
