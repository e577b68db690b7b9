//! The planner's output: the moves with their reasons, and the load of each broker and disk before and after them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use klamm_types::TopicPartition;

use crate::ByteSize;
use crate::obstacle::BlockedPartition;
use crate::snapshot::DirectorySpace;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The moves, the most urgent first. A partition has at most one move.
    pub moves: Vec<Move>,
    /// The partitions that must move but cannot.
    pub blocked: Vec<BlockedPartition>,
    pub notes: Vec<Note>,
    /// The brokers, in the order of the snapshot.
    pub brokers: Vec<BrokerSummary>,
}

/// The change to one partition. A move without copies changes only the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub partition: TopicPartition,
    /// The current replicas, the preferred leader first.
    pub from: Vec<i32>,
    /// The new replicas, the preferred leader first.
    pub to: Vec<i32>,
    pub copies: Vec<ReplicaCopy>,
    pub reason: Reason,
}

/// A replica that is copied to another broker or, if `source` equals `target`, to another log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaCopy {
    /// The broker whose replica is replaced, or the leader if the copy is an additional replica.
    pub source: i32,
    pub target: i32,
    /// The path of the log directory on the target broker.
    pub directory: String,
    pub bytes: u64,
}

/// The reason for a move. The variants are ordered by urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    DeadBroker,
    FailedReplica,
    DiskFull,
    Maintenance,
    MaintenanceEnd,
    Decommission,
    Racks,
    Requested,
    TopicReplicas,
    Replicas,
    DiskUsage,
    Leaders,
    Traffic,
    PreferredLeader,
}

/// A condition that limits the plan without concerning one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The soft goals wait for a broker that is down or in maintenance, because its absence distorts every mean.
    Deferred {
        broker: i32,
        state: &'static str,
    },
    DiskStaysFull {
        broker: i32,
        path: String,
        limit_percent: u8,
    },
    /// The goals would copy replicas to a broker if its disks had space. `other_bytes` of those disks are not replicas.
    NoSpace {
        broker: i32,
        target_percent: u8,
        other_bytes: u64,
    },
    /// A running broker has offline replicas. `is_due` is whether the plan tries to replace them.
    FailedReplicas {
        broker: i32,
        count: usize,
        is_due: bool,
    },
    FailedDirectory {
        broker: i32,
        path: String,
    },
    /// Rack diversity is preserved but not repaired, because this broker has no rack although others do.
    MissingRack {
        broker: i32,
    },
    /// Partitions stay on their brokers, because `min.insync.replicas` exceeds their replication factor.
    MinIsrAboveReplicas {
        count: usize,
        first: TopicPartition,
    },
    /// A broker without replicas is down. It distorts no mean, so the other brokers are balanced without it.
    Down {
        broker: i32,
        state: &'static str,
    },
    /// A broker that is up receives no replicas.
    Closed {
        broker: i32,
        state: &'static str,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerSummary {
    pub id: i32,
    pub rack: Option<String>,
    pub state: &'static str,
    pub before: BrokerLoad,
    pub after: BrokerLoad,
    pub directories: Vec<DirectorySummary>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerLoad {
    pub replicas: usize,
    pub leaders: usize,
    pub bytes: u64,
    /// The client traffic of the partitions that the broker leads, in bytes per second.
    pub traffic: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectorySummary {
    pub path: String,
    /// The disk usage before the plan, or `None` if it is unknown.
    pub before: Option<DirectorySpace>,
    pub after: Option<DirectorySpace>,
}

impl Plan {
    /// Returns the bytes that the moves copy.
    pub fn bytes(&self) -> u64 {
        self.moves.iter().map(Move::bytes).sum()
    }

    /// Counts the replicas that the moves copy.
    pub fn copies_count(&self) -> usize {
        self.moves.iter().map(|planned| planned.copies.len()).sum()
    }

    /// Returns whether the soft goals were skipped because a broker is down or in maintenance.
    pub fn is_deferred(&self) -> bool {
        self.notes.iter().any(|note| matches!(note, Note::Deferred { .. }))
    }

    /// Returns whether a goal cannot be met because the disks are too full.
    pub fn lacks_space(&self) -> bool {
        let mut notes = self.notes.iter();
        notes.any(|note| matches!(note, Note::DiskStaysFull { .. } | Note::NoSpace { .. }))
    }

    /// Returns whether something that the moves do not resolve keeps the cluster from meeting the goals.
    pub fn is_obstructed(&self) -> bool {
        let is_obstacle = |note: &Note| matches!(note, Note::FailedReplicas { is_due: false, .. } | Note::Down { .. });
        !self.blocked.is_empty() || self.is_deferred() || self.lacks_space() || self.notes.iter().any(is_obstacle)
    }

    /// Estimates the duration of the moves if every broker sends and receives `rate` bytes per second. The leaders that
    /// send the data are assumed to be spread evenly over the current replicas.
    pub fn duration_at(&self, rate: u64) -> Duration {
        let mut received = BTreeMap::<i32, u64>::new();
        let mut sent = BTreeMap::<i32, u64>::new();
        for planned in &self.moves {
            for copy in &planned.copies {
                *received.entry(copy.target).or_default() += copy.bytes;
                for broker in planned.from.iter().filter(|_| copy.source != copy.target) {
                    *sent.entry(*broker).or_default() += copy.bytes / planned.from.len() as u64;
                }
            }
        }
        let busiest = received.values().chain(sent.values()).max().copied().unwrap_or(0);
        Duration::from_secs(busiest.div_ceil(rate.max(1)))
    }
}

impl Move {
    pub fn bytes(&self) -> u64 {
        self.copies.iter().map(|copy| copy.bytes).sum()
    }

    /// Returns the brokers that receive a replica which they do not have yet.
    pub fn added_brokers(&self) -> impl Iterator<Item = i32> {
        let copies = self.copies.iter();
        copies.filter(|copy| copy.source != copy.target).map(|copy| copy.target)
    }
}

impl fmt::Display for Move {
    /// Formats the change, without the partition and the reason.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |brokers: &[i32]| brokers.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
        let mut parts = Vec::new();
        if self.from != self.to {
            parts.push(format!("{} -> {}", list(&self.from), list(&self.to)));
        }
        let within_broker = self.copies.iter().filter(|copy| copy.source == copy.target);
        parts.extend(within_broker.map(|copy| format!("to {} on {}", copy.directory, copy.target)));
        match self.to.first() {
            Some(leader) if parts.is_empty() => write!(f, "elect {leader}"),
            _ => f.write_str(&parts.join("; ")),
        }
    }
}

impl Reason {
    /// Returns whether the move is needed by a hard goal or by an explicit request.
    pub fn is_required(self) -> bool {
        self <= Self::Requested
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::DeadBroker => "dead broker",
            Self::FailedReplica => "offline replica",
            Self::DiskFull => "disk above limit",
            Self::Maintenance => "maintenance",
            Self::MaintenanceEnd => "end of maintenance",
            Self::Decommission => "decommission",
            Self::Racks => "rack diversity",
            Self::Requested => "reassignment file",
            Self::TopicReplicas => "replicas per topic",
            Self::Replicas => "replica count",
            Self::DiskUsage => "disk usage",
            Self::Leaders => "leader count",
            Self::Traffic => "traffic",
            Self::PreferredLeader => "preferred leader",
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deferred {
                broker,
                state: "maintenance",
            } => write!(
                f,
                "Balancing waits for broker {broker} (maintenance). Run klamm brokers maintenance {broker} --end."
            ),
            Self::Deferred { broker, state } => write!(
                f,
                "Balancing waits for broker {broker} ({state}). Bring it back into service, or decommission it."
            ),
            Self::Down { broker, state } => write!(
                f,
                "Broker {broker} ({state}) has no replicas and receives none. Start it, or decommission it."
            ),
            Self::DiskStaysFull {
                broker,
                path,
                limit_percent,
            } => write!(
                f,
                "Log directory {path} of broker {broker} stays more than {limit_percent}% full, because no other disk \
                 can take its replicas."
            ),
            Self::NoSpace {
                broker,
                target_percent,
                other_bytes,
            } => write!(
                f,
                "Broker {broker} has too few replicas or too little data, but more would fill a disk above \
                 {target_percent}%. Other files, including any stray replicas, use {}. Free or add disk space, or raise \
                 --disk-limit.",
                ByteSize(*other_bytes)
            ),
            Self::FailedReplicas { broker, count, is_due } => {
                let remedy = if *is_due { "" } else { FAILED_REPLICAS_REMEDY };
                write!(f, "Offline replicas on running broker {broker}: {count}.{remedy}")
            }
            Self::FailedDirectory { broker, path } => write!(
                f,
                "Log directory {path} of broker {broker} has failed. Balancing does not fill the broker until you \
                 replace the disk or remove it from log.dirs."
            ),
            Self::MissingRack { broker } => write!(
                f,
                "Rack diversity is not repaired, because broker {broker} has no broker.rack although other brokers do."
            ),
            Self::MinIsrAboveReplicas { count, first } => write!(
                f,
                "Partitions whose min.insync.replicas exceeds their replication factor are not balanced, because they \
                 would reject acks=all during a move: {first} ({count} in total)."
            ),
            Self::Closed {
                broker,
                state: "cordoned",
            } => write!(
                f,
                "Broker {broker} (cordoned) receives no replicas. To lift the cordon, run klamm configs --alter \
                 --broker {broker} --delete-config cordoned.log.dirs."
            ),
            Self::Closed { broker, state } => write!(f, "Broker {broker} ({state}) receives no replicas."),
        }
    }
}

const FAILED_REPLICAS_REMEDY: &str =
    " Repair the disk and restart the broker, or run klamm balance apply to replace them on other brokers.";
