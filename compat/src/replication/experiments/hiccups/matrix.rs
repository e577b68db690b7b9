//! The cells of the hiccup matrix, and the reactions that each fault permits.

use std::fmt;
use std::time::Duration;

use self::Disks::{AllData, VictimData, VictimDataAndMetadata};
use self::Hiccup::{
    DistantReplica, Elections, Freeze, FreezeAndKill, Kills, Pause, Reassignments, RollingRestarts, SaturatedDisk,
    ShortPauses, StalledProducers, UnstalledElections,
};
use self::Layout::{OneNode, ThreeNodes, Zones, ZonesWithKafka, ZonesWithPrevious};

/// All cells. A cell that restarts a node comes last, because the cells of a layout can share a cluster.
pub(super) const CELLS: [Cell; 36] = [
    Cell::new(OneNode, Freeze(VictimData, SHORT_FREEZE)),
    Cell::new(OneNode, Freeze(VictimData, LONG_FREEZE)),
    Cell::new(OneNode, Freeze(VictimDataAndMetadata, SHORT_FREEZE)),
    Cell::new(OneNode, SaturatedDisk),
    Cell::new(OneNode, ShortPauses),
    Cell::new(OneNode, Pause(seconds(5))),
    Cell::new(OneNode, StalledProducers),
    Cell::new(ThreeNodes, Freeze(VictimData, SHORT_FREEZE)),
    Cell::new(ThreeNodes, Freeze(VictimData, seconds(7))),
    Cell::new(ThreeNodes, Freeze(VictimData, seconds(20))),
    Cell::new(ThreeNodes, Freeze(VictimDataAndMetadata, seconds(20))),
    Cell::new(ThreeNodes, Freeze(AllData, SHORT_FREEZE)),
    Cell::new(ThreeNodes, Freeze(AllData, LONG_FREEZE)),
    Cell::new(ThreeNodes, SaturatedDisk),
    Cell::new(ThreeNodes, ShortPauses),
    Cell::new(ThreeNodes, Pause(seconds(3))),
    Cell::new(ThreeNodes, Pause(seconds(5))),
    Cell::new(ThreeNodes, Pause(seconds(8))),
    Cell::new(ThreeNodes, StalledProducers),
    Cell::new(ThreeNodes, Elections),
    Cell::new(ThreeNodes, DistantReplica),
    Cell::new(ThreeNodes, RollingRestarts),
    Cell::new(ThreeNodes, FreezeAndKill),
    Cell::new(Zones, UnstalledElections),
    Cell::new(Zones, Elections),
    Cell::new(Zones, Reassignments),
    Cell::new(Zones, RollingRestarts),
    Cell::new(Zones, Kills),
    Cell::new(ZonesWithKafka, Elections),
    Cell::new(ZonesWithKafka, Reassignments),
    Cell::new(ZonesWithKafka, RollingRestarts),
    Cell::new(ZonesWithKafka, Kills),
    Cell::new(ZonesWithPrevious, Elections),
    Cell::new(ZonesWithPrevious, Reassignments),
    Cell::new(ZonesWithPrevious, RollingRestarts),
    Cell::new(ZonesWithPrevious, Kills),
];

/// The cells of a run with `--short`.
pub(super) const SHORT_CELLS: [Cell; 6] = [
    Cell::new(OneNode, Freeze(VictimDataAndMetadata, SHORT_FREEZE)),
    Cell::new(OneNode, ShortPauses),
    Cell::new(ThreeNodes, Pause(seconds(5))),
    Cell::new(ThreeNodes, Elections),
    Cell::new(ThreeNodes, RollingRestarts),
    Cell::new(ThreeNodes, FreezeAndKill),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) layout: Layout,
    pub(super) hiccup: Hiccup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    OneNode,
    ThreeNodes,
    /// Three nodes with a round trip of 2 ms between them.
    Zones,
    /// Like `Zones`, but the last node runs Apache Kafka.
    ZonesWithKafka,
    /// Like `Zones`, but the last node runs the previous release.
    ZonesWithPrevious,
}

/// A temporary fault. Among three nodes, its victim is not the active controller. Except in elections and reassignments, it leads a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hiccup {
    /// Writes to these disks block for this time.
    Freeze(Disks, Duration),
    /// Writes to all data disks block for 12 s, and the victim is killed when they resume.
    FreezeAndKill,
    /// Other writers saturate the victim's disks.
    SaturatedDisk,
    /// The victim is repeatedly stopped for 0.7 s while it handles bulk load.
    ShortPauses,
    /// The victim is stopped once for this time.
    Pause(Duration),
    /// A round trip between the victim and the other nodes takes 300 ms.
    DistantReplica,
    /// The nodes have a memory limit, and many connections to the victim stall in the middle of a large request.
    StalledProducers,
    /// Preferred elections move some partitions while the victim, a follower, is stopped for 0.3 s.
    Elections,
    /// Preferred elections move some partitions while all nodes run.
    UnstalledElections,
    /// A reassignment replaces a partition's leader with the last node, while the victim, its only follower, is stopped for 1.5 s.
    Reassignments,
    /// All nodes restart in turn, and become the preferred leaders again.
    RollingRestarts,
    /// All nodes are killed and started in turn, and become the preferred leaders again.
    Kills,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    VictimData,
    /// Both disks of the victim, as in a snapshot of its whole machine.
    VictimDataAndMetadata,
    AllData,
}

/// The largest change of the partitions that a fault justifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reaction {
    /// All leaders and ISRs stay, because no other replica would do better.
    Wait,
    /// The victim may leave ISRs as a follower. A leader change would cost more records than the fault does.
    ShrinkIsr,
    /// The victim may also be replaced as a leader.
    ReplaceLeader,
    /// Any node may be replaced as a leader and leave ISRs.
    ReplaceAll,
}

impl Cell {
    const fn new(layout: Layout, hiccup: Hiccup) -> Self {
        Self { layout, hiccup }
    }

    pub(super) fn permitted_reaction(self) -> Reaction {
        match (self.layout, self.hiccup) {
            (OneNode, _) | (_, Freeze(AllData, _) | DistantReplica | StalledProducers) => Reaction::Wait,
            (_, Freeze(..) | Pause(_) | SaturatedDisk | ShortPauses) => Reaction::ShrinkIsr,
            (_, FreezeAndKill) => Reaction::ReplaceLeader,
            (_, Elections | UnstalledElections | Reassignments | RollingRestarts | Kills) => Reaction::ReplaceAll,
        }
    }

    /// Returns the cell whose outcome with Apache Kafka is the reference for this one.
    pub(super) fn reference(self) -> Self {
        match self.layout {
            ZonesWithKafka | ZonesWithPrevious => Self::new(Zones, self.hiccup),
            OneNode | ThreeNodes | Zones => self,
        }
    }
}

impl Layout {
    pub(super) fn node_count(self) -> usize {
        if self == OneNode { 1 } else { 3 }
    }

    pub(super) fn has_zones(self) -> bool {
        matches!(self, Zones | ZonesWithKafka | ZonesWithPrevious)
    }

    /// Returns the values of `min.insync.replicas`. Each has its own topic.
    pub(super) fn min_insync_replicas(self) -> &'static [u8] {
        if self == OneNode { &[1] } else { &[1, 2] }
    }
}

impl Hiccup {
    /// Returns whether every partition must accept writes while the fault lasts.
    pub(super) fn requires_progress(self) -> bool {
        matches!(self, DistantReplica | StalledProducers)
    }

    /// Returns whether the fault is a series of leader changes, whose total cost is compared with Apache Kafka's.
    pub(super) fn is_series(self) -> bool {
        matches!(
            self,
            Elections | UnstalledElections | Reassignments | RollingRestarts | Kills
        )
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.layout {
            OneNode => "one-node.",
            ThreeNodes => "three-nodes.",
            Zones => "zones.",
            ZonesWithKafka => "zones-with-kafka.",
            ZonesWithPrevious => "zones-with-previous.",
        })?;
        match self.hiccup {
            Freeze(VictimData, length) => write!(f, "freeze-data-disk-{length:?}"),
            Freeze(VictimDataAndMetadata, length) => write!(f, "freeze-both-disks-{length:?}"),
            Freeze(AllData, length) => write!(f, "freeze-all-data-disks-{length:?}"),
            FreezeAndKill => f.write_str("freeze-and-kill"),
            SaturatedDisk => f.write_str("saturated-disk"),
            ShortPauses => f.write_str("short-pauses"),
            Pause(length) => write!(f, "pause-{length:?}"),
            DistantReplica => f.write_str("distant-replica"),
            StalledProducers => f.write_str("stalled-producers"),
            Elections => f.write_str("elections"),
            UnstalledElections => f.write_str("unstalled-elections"),
            Reassignments => f.write_str("reassignments"),
            RollingRestarts => f.write_str("rolling-restarts"),
            Kills => f.write_str("kills"),
        }
    }
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const SHORT_FREEZE: Duration = seconds(2);
const LONG_FREEZE: Duration = seconds(8);
