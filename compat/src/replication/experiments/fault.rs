//! The faults that experiments inject, and their firewall rules.

use std::fmt;

use super::injector::{BROKER_PORT, CONTROLLER_PORT};
use crate::replication::namespaces::{TEST, address};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Fault {
    /// Every node's name lookups take 5 s, and the active controller is killed
    SlowLookups,
    /// Writes to a node's data disk block
    HungDataDisk,
    /// Writes to a node's data disk and metadata disk block
    HungDisks,
    /// Connections to a node are dropped, while its own connections work
    InboundDropped,
    /// The other nodes' connections to a broker's port are reset
    PeersRejected,
    /// Packets above 1,400 bytes between a node and the other nodes are lost
    LargePacketsLost,
    /// All packets between two nodes are lost
    BrokenLink,
    /// A firewall drops a node's established connections with the other nodes, and allows new ones
    FirewallStateLost,
    /// A node loses 30 percent of its packets in each direction
    PacketLoss,
    /// A node's link alternates between 3 s down and 3 s up
    FlappingLink,
    /// All packets of a node are lost
    LostHost,
    /// A node receives SIGSTOP
    FrozenProcess,
    /// All packets of the active controller are lost
    LostController,
    /// The active controller receives SIGSTOP
    FrozenController,
    /// A node can reach clients, but no other node
    Isolation,
    /// A node receives SIGKILL
    Kill,
    /// A node disappears from the network and loses its unsynced writes
    PowerLoss,
    /// Four busy threads per core compete with all nodes
    SaturatedCpu,
    /// Other writers saturate a node's disks
    SaturatedDisk,
    /// All links between nodes have 50 ms of delay and 1 percent loss in each direction
    SlowNetwork,
}

impl Fault {
    pub(super) const GRAY_FAILURES: &[Self] = &[
        Self::SlowLookups,
        Self::HungDataDisk,
        Self::HungDisks,
        Self::InboundDropped,
        Self::PeersRejected,
        Self::LargePacketsLost,
        Self::BrokenLink,
        Self::FirewallStateLost,
        Self::PacketLoss,
        Self::FlappingLink,
        Self::LostHost,
        Self::FrozenProcess,
        Self::LostController,
        Self::FrozenController,
    ];
    pub(super) const CLEAN_FAILURES: &[Self] = &[Self::Isolation, Self::Kill, Self::PowerLoss];

    pub(super) fn targets_controller(self) -> bool {
        matches!(self, Self::SlowLookups | Self::LostController | Self::FrozenController)
    }

    pub(super) fn kills_process(self) -> bool {
        matches!(self, Self::SlowLookups | Self::Kill | Self::PowerLoss)
    }

    /// Returns whether writes can resume by chance and stop again during the fault.
    pub(super) fn is_intermittent(self) -> bool {
        matches!(self, Self::PacketLoss | Self::FlappingLink)
    }

    /// Returns the nftables rules for the input hook of every namespace. The receiver drops a packet, because TCP is
    /// notified of a drop at the sender. `mark` must be nonzero and differ from that of every earlier fault.
    pub(super) fn firewall_rules(self, target: Target, mark: u32) -> Vec<String> {
        let [victim, peer, clients] = [target.victim, target.peer, TEST].map(address);
        let all_traffic = |rule: &str| vec![format!("ip saddr {victim} {rule}"), format!("ip daddr {victim} {rule}")];
        let between_nodes = format!("ip saddr != {clients} ip daddr != {clients}");
        let node_traffic = |rule: &str| all_traffic(&format!("{between_nodes} {rule}"));
        match self {
            Self::InboundDropped => vec![format!(
                "ip daddr {victim} tcp dport {{ {BROKER_PORT}, {CONTROLLER_PORT} }} drop"
            )],
            Self::PeersRejected => vec![format!(
                "ip saddr != {clients} ip daddr {victim} tcp dport {BROKER_PORT} reject with tcp reset"
            )],
            Self::LargePacketsLost => node_traffic("ip length > 1400 drop"),
            Self::BrokenLink => vec![format!(
                "ip saddr {{ {victim}, {peer} }} ip daddr {{ {victim}, {peer} }} drop"
            )],
            Self::FirewallStateLost => [
                node_traffic(&format!("tcp flags & syn == syn ct mark set {mark}")),
                node_traffic(&format!("ct mark {mark} accept")),
                node_traffic("drop"),
            ]
            .concat(),
            Self::PacketLoss => all_traffic("numgen random mod 100 < 30 drop"),
            Self::FlappingLink | Self::LostHost | Self::LostController | Self::PowerLoss => all_traffic("drop"),
            Self::Isolation => node_traffic("drop"),
            Self::SlowNetwork => vec![format!("{between_nodes} numgen random mod 100 < 1 drop")],
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&super::value_name(self))
    }
}

/// The nodes that a fault affects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) victim: i32,
    /// The other end of a broken link.
    pub(super) peer: i32,
}
