//! Picks the next fault to inject from the kinds that the swarm enables.

use std::time::Duration;

use klamm_io::Random;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimRandom};

use crate::durability::StopKind;
use crate::network_faults::NetworkFault;
use crate::swarm::Faults;

#[derive(Clone, Debug)]
pub enum FaultEvent {
    /// The node stops immediately or after `after_changes` disk changes, and restarts after `draw_downtime`.
    Crash {
        stop_kind: StopKind,
        after_changes: Option<u64>,
        downtime: Duration,
    },
    /// Some or all nodes crash at the same time.
    SeveralCrash { is_all: bool, downtime: Duration },
    /// All nodes, or those in the node's rack, lose power at the same time.
    PowerCut { is_all: bool, downtime: Duration },
    /// The node's process is paused.
    Pause { duration: Duration },
    /// The node's process is paused briefly, while leaders move between the other brokers.
    LeaderMove { duration: Duration },
    /// The network between nodes is partitioned.
    NodePartition { shape: PartitionShape, duration: Duration },
    /// The network is impaired without being partitioned.
    Network { fault: NetworkFault, duration: Duration },
    /// The node is killed once the duration `after` has passed since a topic's deletion and recreation started.
    Recreation { after: Duration },
    /// One of several log directories is missing or full until the node's next restart.
    DirectoryUnavailable { is_full: bool },
    /// The node is killed, and restarts with a stale copy of some partitions in another log directory.
    StaleCopy,
    /// A disk operation fails.
    Disk(Fault),
    /// The disk has only `bytes_left` bytes of free space.
    DiskFull { bytes_left: u64 },
    /// A write to one log directory does not return for a while.
    HungDisk { is_all: bool, duration: Duration },
    /// The connections of the client with this index are reset.
    Reset { client: u64 },
    /// The network between the node and one client is partitioned.
    Partition { client: u64, duration: Duration },
    /// The node's wall clock jumps by the given number of milliseconds.
    ClockStep { milliseconds: i64 },
    /// The node's wall clock is wrong by hours for a while, and is then corrected.
    WrongClock { milliseconds: i64, duration: Duration },
    /// Several nodes stop one after another, the files of one are corrupted, and they restart in another order.
    Damage,
    /// Every write to one of several log directories fails until the broker is restarted.
    DirectoryFailure { duration: Duration },
    /// Packets are lost, which TCP turns into long and irregular delays.
    PacketLoss { duration: Duration },
}

/// The shape of a network partition, relative to one chosen node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionShape {
    /// The node is disconnected from all others.
    Isolated,
    /// The node can send but not receive.
    NoInbound,
    /// The node can receive but not send.
    NoOutbound,
    /// The other nodes form two halves, and only the chosen node reaches both.
    Bridge,
    Halves,
    /// The node is disconnected from one other node.
    Pair,
}

/// Picks a random fault of an enabled kind.
pub fn draw(random: &SimRandom, faults: &Faults) -> FaultEvent {
    if faults.damage && !random.one_in(3) {
        return FaultEvent::Damage;
    }
    let kinds: Vec<fn(&SimRandom, &Faults) -> FaultEvent> = [
        (faults.kill, kill as fn(&SimRandom, &Faults) -> FaultEvent),
        (faults.power_loss, power_loss),
        (faults.clean_stop, clean_stop),
        (faults.several_crash, several_crash),
        (faults.power_loss && faults.is_cluster, power_cut),
        (faults.pause, pause),
        (faults.leader_move, leader_move),
        (faults.leader_move, leader_move),
        (faults.leader_move, leader_move),
        (faults.cut, node_partition),
        (faults.cut, node_partition),
        (faults.cut, network_fault),
        (faults.recreation, recreation),
        (faults.directory_away, directory_away),
        (faults.old_copy, old_copy),
        (faults.disk_full, disk_full),
        (faults.hang, hung_disk),
        (faults.write_error, write_error),
        (faults.sync_error, sync_error),
        (faults.reset, reset),
        (faults.partition, partition),
        (faults.clock_step, clock_step),
        (faults.clock_step, wrong_clock),
        (faults.directory_failure, directory_failure),
        (faults.packet_loss, packet_loss),
    ]
    .into_iter()
    .filter_map(|(is_allowed, kind)| is_allowed.then_some(kind))
    .collect();
    kinds[random.below(kinds.len() as u64) as usize](random, faults)
}

fn kill(random: &SimRandom, faults: &Faults) -> FaultEvent {
    FaultEvent::Crash {
        stop_kind: StopKind::Kill,
        after_changes: faults.in_operations.then(|| random.below(CHANGES_MAX)),
        downtime: draw_downtime(random, faults),
    }
}

fn power_loss(random: &SimRandom, faults: &Faults) -> FaultEvent {
    FaultEvent::Crash {
        stop_kind: StopKind::PowerLoss,
        after_changes: faults.in_operations.then(|| random.below(CHANGES_MAX)),
        downtime: draw_downtime(random, faults),
    }
}

/// Picks a random downtime for a node. The range is wide enough that the other nodes detect some outages and miss others.
fn draw_downtime(random: &SimRandom, faults: &Faults) -> Duration {
    if faults.is_cluster && random.one_in(2) {
        Duration::from_millis(random.between(1, 9000))
    } else {
        Duration::ZERO
    }
}

fn several_crash(random: &SimRandom, faults: &Faults) -> FaultEvent {
    FaultEvent::SeveralCrash {
        is_all: random.one_in(2),
        downtime: draw_downtime(random, faults),
    }
}

fn power_cut(random: &SimRandom, faults: &Faults) -> FaultEvent {
    FaultEvent::PowerCut {
        is_all: !random.one_in(3),
        downtime: draw_downtime(random, faults),
    }
}

fn pause(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::Pause {
        duration: Duration::from_millis(random.between(100, 12_000)),
    }
}

fn leader_move(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::LeaderMove {
        duration: Duration::from_millis(random.between(500, 2000)),
    }
}

fn node_partition(random: &SimRandom, _: &Faults) -> FaultEvent {
    let shapes = [
        PartitionShape::Isolated,
        PartitionShape::NoInbound,
        PartitionShape::NoOutbound,
        PartitionShape::Bridge,
        PartitionShape::Halves,
        PartitionShape::Pair,
    ];
    FaultEvent::NodePartition {
        shape: shapes[random.below(shapes.len() as u64) as usize],
        duration: Duration::from_millis(random.between(100, 12_000)),
    }
}

fn network_fault(random: &SimRandom, _: &Faults) -> FaultEvent {
    let fault = if random.one_in(2) {
        NetworkFault::SlowLookups(Duration::from_millis(random.between(50, 5000)))
    } else {
        NetworkFault::ForgottenConnections
    };
    FaultEvent::Network {
        fault,
        duration: Duration::from_millis(random.between(5000, 10_000)),
    }
}

fn clean_stop(random: &SimRandom, faults: &Faults) -> FaultEvent {
    FaultEvent::Crash {
        stop_kind: StopKind::Clean,
        after_changes: None,
        downtime: draw_downtime(random, faults),
    }
}

fn recreation(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::Recreation {
        after: Duration::from_micros(random.below(30_000)),
    }
}

fn directory_away(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::DirectoryUnavailable {
        is_full: random.one_in(2),
    }
}

fn old_copy(_: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::StaleCopy
}

fn disk_full(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::DiskFull {
        bytes_left: random.below(20_000),
    }
}

fn hung_disk(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::HungDisk {
        is_all: random.one_in(4),
        duration: Duration::from_millis(random.between(1000, 12_000)),
    }
}

fn write_error(random: &SimRandom, _: &Faults) -> FaultEvent {
    let kinds = [FaultKind::Io, FaultKind::TornWrite, FaultKind::NoSpace];
    FaultEvent::Disk(Fault {
        op: Some(DiskOp::Write),
        path_contains: draw_path(random),
        after: random.below(20),
        times: 1,
        kind: kinds[random.below(3) as usize],
    })
}

fn sync_error(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::Disk(Fault {
        op: Some(DiskOp::Sync),
        path_contains: draw_path(random),
        after: random.below(5),
        times: 1,
        kind: FaultKind::Io,
    })
}

fn reset(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::Reset {
        client: random.next_u64(),
    }
}

fn partition(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::Partition {
        client: random.next_u64(),
        duration: Duration::from_millis(random.between(50, 3000)),
    }
}

fn clock_step(random: &SimRandom, _: &Faults) -> FaultEvent {
    let milliseconds = random.between(1, 300_000) as i64;
    FaultEvent::ClockStep {
        milliseconds: if random.one_in(2) { milliseconds } else { -milliseconds },
    }
}

fn wrong_clock(random: &SimRandom, _: &Faults) -> FaultEvent {
    let milliseconds = random.between(1, 6) as i64 * 3_600_000 + 60_000;
    FaultEvent::WrongClock {
        milliseconds: if random.one_in(2) { milliseconds } else { -milliseconds },
        duration: Duration::from_millis(random.between(500, 5000)),
    }
}

fn directory_failure(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::DirectoryFailure {
        duration: Duration::from_millis(random.between(500, 8000)),
    }
}

fn packet_loss(random: &SimRandom, _: &Faults) -> FaultEvent {
    FaultEvent::PacketLoss {
        duration: Duration::from_millis(random.between(500, 5000)),
    }
}

fn draw_path(random: &SimRandom) -> String {
    PATH_FRAGMENTS[random.below(PATH_FRAGMENTS.len() as u64) as usize].to_owned()
}

const PATH_FRAGMENTS: [&str; 8] = [
    "",
    "",
    "stable-",
    "__cluster_metadata",
    ".log",
    "index",
    "checkpoint",
    ".snapshot",
];
const CHANGES_MAX: u64 = 60;
