//! The planner's input: the brokers, log directories and partitions of a cluster at one point in time.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_types::TopicPartition;

/// The state of a cluster, or of all its brokers and some of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The brokers, sorted by ID. The list includes every broker that a replica names, even if it is not registered.
    pub brokers: Vec<Broker>,
    /// The partitions, sorted by name.
    pub partitions: Vec<Partition>,
    /// The replica orders that a maintenance has changed, and that are restored when it has ended.
    pub saved_orders: BTreeMap<TopicPartition, Vec<i32>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub rack: Option<String>,
    pub state: BrokerState,
    /// How long the broker has been fenced or unregistered.
    pub down_for: Duration,
    /// How long the broker has been up with [failed replicas](Snapshot::has_failed).
    pub degraded_for: Duration,
    /// Whether the broker is being decommissioned.
    pub is_leaving: bool,
    pub is_in_maintenance: bool,
    /// The log directories. The list is empty unless the broker is up.
    pub directories: Vec<Directory>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrokerState {
    #[default]
    Up,
    /// The broker is not fenced, but did not respond.
    Unreachable,
    Fenced,
    /// Replicas are assigned to the broker, but it has no registration.
    Unregistered,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    pub path: String,
    /// The size of the file system, or `None` if the broker does not report it.
    pub space: Option<DirectorySpace>,
    pub is_offline: bool,
    pub is_cordoned: bool,
    /// Whether the directory is being decommissioned.
    pub is_leaving: bool,
    /// The size of the replicas that have recently moved away, and whose files may still count as used.
    pub deleted_bytes: u64,
}

/// The total and the used bytes of a file system. The used bytes include files that do not belong to the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectorySpace {
    pub total: u64,
    pub used: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub name: TopicPartition,
    /// The replicas with the preferred leader first, including those that a reassignment is adding or removing.
    pub replicas: Vec<Replica>,
    pub leader: Option<i32>,
    /// The topic's `min.insync.replicas`.
    pub min_isr: usize,
    /// The bytes per second that clients produce and consume, or 0 if the rate is unknown.
    pub traffic: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    pub broker: i32,
    /// The index into [`Broker::directories`], or `None` if the broker did not report the replica.
    pub directory: Option<usize>,
    /// The size of the local log. Segments that exist only in remote storage do not count.
    pub bytes: u64,
    pub is_in_sync: bool,
    /// Whether the replica's broker is fenced or its log directory has failed.
    pub is_offline: bool,
    pub change: ReplicaChange,
    pub future: Option<FutureReplica>,
}

/// The role of a replica in an ongoing reassignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaChange {
    #[default]
    None,
    Adding,
    Removing,
}

/// The copy of a replica that is moving to another log directory of its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FutureReplica {
    pub directory: usize,
    pub bytes: u64,
}

impl Snapshot {
    pub fn broker(&self, id: i32) -> Option<&Broker> {
        self.brokers.get(self.broker_index(id)?)
    }

    pub(crate) fn broker_index(&self, id: i32) -> Option<usize> {
        self.brokers.binary_search_by_key(&id, |broker| broker.id).ok()
    }

    pub fn partition(&self, name: &TopicPartition) -> Option<&Partition> {
        let index = self.partitions.binary_search_by(|partition| partition.name.cmp(name));
        self.partitions.get(index.ok()?)
    }

    /// Returns whether a replica is offline although its broker is up. Such a replica cannot move within its broker. A broker
    /// stops reporting the replicas of a failed log directory before the metadata lists them as offline.
    pub fn has_failed(&self, replica: &Replica) -> bool {
        let is_missing = replica.directory.is_none() && replica.change != ReplicaChange::Adding;
        let is_cause = |broker: &Broker| broker.is_up() && (replica.is_offline || broker.has_failed_directory());
        (replica.is_offline || is_missing) && self.broker(replica.broker).is_some_and(is_cause)
    }

    /// Counts the failed replicas of each broker that has any.
    pub fn count_failed_replicas(&self) -> BTreeMap<i32, usize> {
        let mut counts = BTreeMap::new();
        let replicas = self.partitions.iter().flat_map(|partition| &partition.replicas);
        for replica in replicas.filter(|replica| self.has_failed(replica)) {
            *counts.entry(replica.broker).or_default() += 1;
        }
        counts
    }

    /// Counts the replicas that are assigned to a broker.
    pub fn replicas_on(&self, broker: i32) -> usize {
        let partitions = self.partitions.iter();
        partitions
            .filter(|partition| partition.replica(broker).is_some())
            .count()
    }
}

impl Broker {
    pub fn is_up(&self) -> bool {
        self.state == BrokerState::Up
    }

    /// Returns whether the controller considers the broker down.
    pub fn is_down(&self) -> bool {
        matches!(self.state, BrokerState::Fenced | BrokerState::Unregistered)
    }

    /// Returns whether the broker has been down for `timeout`. A registered broker in maintenance is expected to return.
    pub fn is_dead(&self, timeout: Option<Duration>) -> bool {
        let is_expected = self.is_in_maintenance && self.state == BrokerState::Fenced;
        self.is_down() && !is_expected && timeout.is_some_and(|timeout| self.down_for >= timeout)
    }

    pub fn has_failed_directory(&self) -> bool {
        self.directories.iter().any(|directory| directory.is_offline)
    }

    /// Returns whether the broker may become the preferred leader of a partition.
    pub fn accepts_leaders(&self) -> bool {
        self.is_up() && !self.is_leaving && !self.is_in_maintenance
    }

    pub fn accepts_replicas(&self) -> bool {
        self.accepts_leaders() && self.directories.iter().any(Directory::accepts_replicas)
    }

    /// Returns whether all online log directories are cordoned.
    pub fn is_cordoned(&self) -> bool {
        let mut online = self
            .directories
            .iter()
            .filter(|directory| !directory.is_offline)
            .peekable();
        online.peek().is_some() && online.all(|directory| directory.is_cordoned)
    }

    /// Returns whether the target of a reassignment may name this broker. Since Kafka 4.4, the controller rejects a
    /// cordoned broker even if it already has the replica.
    pub fn is_assignable(&self) -> bool {
        self.state != BrokerState::Unregistered && !self.is_leaving && !self.is_cordoned()
    }

    pub fn directory_index(&self, path: &str) -> Option<usize> {
        let is_same = |directory: &Directory| directory.path.trim_end_matches('/') == path.trim_end_matches('/');
        self.directories.iter().position(is_same)
    }

    /// Returns the broker's state as one word or phrase.
    pub fn state_label(&self) -> &'static str {
        match self.state {
            BrokerState::Unreachable => "unreachable",
            BrokerState::Fenced => "fenced",
            BrokerState::Unregistered => "unregistered",
            BrokerState::Up if self.is_leaving => "decommissioning",
            BrokerState::Up if self.is_in_maintenance => "maintenance",
            BrokerState::Up if self.is_cordoned() => "cordoned",
            BrokerState::Up => "up",
        }
    }
}

impl Directory {
    pub fn accepts_replicas(&self) -> bool {
        !self.is_offline && !self.is_cordoned && !self.is_leaving
    }

    /// Returns whether the disk usage stays at or below `percent` after `bytes` are added. A disk of unknown size always
    /// has space.
    pub fn has_space(&self, bytes: u64, percent: u8) -> bool {
        self.space
            .is_none_or(|space| space.used.saturating_add(bytes) <= space.bytes_at(percent))
    }
}

impl DirectorySpace {
    /// Returns the used bytes at which the disk is `percent` full.
    pub fn bytes_at(self, percent: u8) -> u64 {
        u64::try_from(u128::from(self.total) * u128::from(percent) / 100).unwrap_or(u64::MAX)
    }

    /// Returns the disk usage in percent, rounded up.
    pub fn used_percent(self) -> u64 {
        let percent = (u128::from(self.used) * 100).div_ceil(u128::from(self.total.max(1)));
        u64::try_from(percent).unwrap_or(u64::MAX)
    }
}

impl Partition {
    pub fn replica(&self, broker: i32) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.broker == broker)
    }

    pub fn adding_replicas(&self) -> impl Iterator<Item = &Replica> {
        let replicas = self.replicas.iter();
        replicas.filter(|replica| replica.change == ReplicaChange::Adding)
    }

    pub fn is_reassigning(&self) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.change != ReplicaChange::None)
    }

    /// Returns whether a broker can move its replica to another log directory, which requires that the name of the future
    /// replica's directory, `<topic>-<partition>.<32 hex digits>-future`, is a valid file name.
    pub(crate) fn can_change_directory(&self) -> bool {
        const SUFFIX_LENGTH: usize = 40;
        const FILE_NAME_LENGTH_MAX: usize = 255;
        self.name.to_string().len() + SUFFIX_LENGTH <= FILE_NAME_LENGTH_MAX
    }

    /// Returns the number by which the ongoing reassignment raises the replication factor.
    pub fn replication_factor_change(&self) -> isize {
        let count = |change: ReplicaChange| self.replicas.iter().filter(|replica| replica.change == change).count();
        count(ReplicaChange::Adding).cast_signed() - count(ReplicaChange::Removing).cast_signed()
    }

    /// Returns whether a replica is moving to another broker or to another log directory.
    pub fn is_moving(&self) -> bool {
        self.is_reassigning() || self.replicas.iter().any(|replica| replica.future.is_some())
    }

    /// Returns whether adding a replica would make the partition reject writes with acks=all. Kafka caps
    /// `min.insync.replicas` at the number of replicas, so a new replica raises the minimum before it is in sync.
    pub fn depends_on_min_isr_cap(&self) -> bool {
        self.min_isr > self.replicas.len() && self.replicas.iter().all(|replica| replica.is_in_sync)
    }

    /// Returns the bytes that a new replica must copy. A new replica copies the leader's log, whose size can differ
    /// greatly from that of a follower if the topic is compacted.
    pub fn copy_bytes(&self) -> u64 {
        let leader = self.leader.and_then(|leader| self.replica(leader));
        match leader.filter(|leader| leader.directory.is_some()) {
            Some(leader) => leader.bytes,
            None => self.replicas.iter().map(|replica| replica.bytes).max().unwrap_or(0),
        }
    }

    /// Returns the bytes that the ongoing moves of this partition have yet to copy.
    pub fn remaining_bytes(&self) -> u64 {
        let copy_bytes = self.copy_bytes();
        let added = self
            .adding_replicas()
            .map(|replica| copy_bytes.saturating_sub(replica.bytes));
        let replicas = self.replicas.iter();
        let futures = replicas.filter_map(|replica| Some(replica.bytes.saturating_sub(replica.future?.bytes)));
        added.chain(futures).sum()
    }
}
