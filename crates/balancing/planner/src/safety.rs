//! The rules that decide whether moves may start or be cancelled. An executor checks them against a fresh snapshot,
//! because the cluster changes while a plan runs.

use std::collections::BTreeMap;
use std::fmt;

use klamm_types::TopicPartition;

use crate::obstacle::Obstacle;
use crate::plan::{Move, Reason};
use crate::snapshot::{Partition, ReplicaChange, Snapshot};

/// A state of the cluster in which no move starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pause {
    OfflinePartitions { count: usize, first: TopicPartition },
    BrokersDown { brokers: Vec<i32>, total: usize },
}

/// The disk space that moves still need, by broker and log directory.
#[derive(Clone, Debug, Default)]
pub struct Reservations(BTreeMap<(i32, usize), u64>);

/// Returns the pause for partitions without a leader. Copying would slow down the recovery that they wait for.
pub fn check_offline_partitions(snapshot: &Snapshot) -> Option<Pause> {
    let mut offline = snapshot
        .partitions
        .iter()
        .filter(|partition| partition.leader.is_none());
    let first = offline.next()?.name.clone();
    Some(Pause::OfflinePartitions {
        count: offline.count() + 1,
        first,
    })
}

/// Returns a pause if several brokers, and more than `percent_max` of all brokers, are down. That is more likely an outage
/// than a loss of machines, and replacing their replicas would overload the remaining brokers. Brokers that are being
/// decommissioned or have no replicas do not count.
pub fn check_brokers_down(snapshot: &Snapshot, percent_max: u8) -> Option<Pause> {
    let relevant = snapshot.brokers.iter().filter(|broker| !broker.is_leaving);
    let (up, down): (Vec<_>, Vec<_>) = relevant.partition(|broker| broker.is_up());
    let mut brokers: Vec<i32> = down.iter().map(|broker| broker.id).collect();
    brokers.retain(|id| {
        snapshot
            .partitions
            .iter()
            .any(|partition| partition.replica(*id).is_some())
    });
    let total = up.len() + brokers.len();
    let is_outage = brokers.len() > 1 && brokers.len() * 100 > total * usize::from(percent_max);
    is_outage.then_some(Pause::BrokersDown { brokers, total })
}

/// Checks that a move may start now, and reserves its disk space if it may.
pub fn admit(
    snapshot: &Snapshot,
    planned: &Move,
    reservations: &mut Reservations,
    limit_percent: u8,
) -> Result<(), Obstacle> {
    let partition = snapshot
        .partition(&planned.partition)
        .ok_or(Obstacle::UnknownPartition)?;
    if partition.is_moving() {
        return Err(Obstacle::AlreadyMoving);
    }
    if !partition
        .replicas
        .iter()
        .map(|replica| replica.broker)
        .eq(planned.from.iter().copied())
    {
        return Err(Obstacle::Outdated);
    }
    let leader = partition.leader.ok_or(Obstacle::NoLeader)?;
    if !snapshot.broker(leader).is_some_and(|broker| broker.is_up()) {
        return Err(Obstacle::BrokerDown { broker: leader });
    }
    let is_closed = |id: &&i32| !snapshot.broker(**id).is_some_and(|broker| broker.is_assignable());
    if let Some(broker) = planned.to.iter().find(is_closed).filter(|_| planned.from != planned.to) {
        return Err(Obstacle::BrokerClosed { broker: *broker });
    }
    check_failed_replicas(snapshot, partition, planned)?;
    check_isr(partition, planned)?;
    let mut needed = Vec::new();
    for copy in &planned.copies {
        let broker = snapshot.broker(copy.target).filter(|broker| broker.is_up());
        let broker = broker.ok_or(Obstacle::BrokerDown { broker: copy.target })?;
        if copy.source != copy.target && !broker.accepts_replicas() {
            return Err(Obstacle::BrokerClosed { broker: broker.id });
        }
        let path = || copy.directory.clone();
        let index = broker
            .directory_index(&copy.directory)
            .filter(|index| broker.directories[*index].accepts_replicas());
        let index = index.ok_or_else(|| Obstacle::DirectoryClosed {
            broker: broker.id,
            path: path(),
        })?;
        let bytes = partition
            .replica(broker.id)
            .map_or(partition.copy_bytes(), |replica| replica.bytes);
        if !broker.directories[index].has_space(reservations.bytes(broker.id, index) + bytes, limit_percent) {
            return Err(Obstacle::DiskFull {
                broker: broker.id,
                path: path(),
                limit_percent,
            });
        }
        needed.push((broker.id, index, bytes));
    }
    for (broker, directory, bytes) in needed {
        reservations.add(broker, directory, bytes);
    }
    Ok(())
}

/// Checks that no replica has failed or recovered since the plan in a way that makes the move impossible or needless.
fn check_failed_replicas(snapshot: &Snapshot, partition: &Partition, planned: &Move) -> Result<(), Obstacle> {
    let failed = || partition.replicas.iter().filter(|replica| snapshot.has_failed(replica));
    let is_impossible = failed().any(|replica| planned.copies.iter().any(|copy| copy.target == replica.broker));
    let is_needless = planned.reason == Reason::FailedReplica && failed().next().is_none();
    if is_impossible || is_needless {
        return Err(Obstacle::Outdated);
    }
    Ok(())
}

/// Checks that the completion of a move leaves enough in-sync replicas. A reassignment completes only when its new
/// replicas are in sync. A move that removes no in-sync replica is always allowed, because it can only enlarge the ISR.
fn check_isr(partition: &Partition, planned: &Move) -> Result<(), Obstacle> {
    let in_sync = || partition.replicas.iter().filter(|replica| replica.is_in_sync);
    if planned.copies.is_empty() && planned.from.len() == planned.to.len() {
        let can_lead = in_sync().any(|replica| Some(&replica.broker) == planned.to.first());
        return if can_lead {
            Ok(())
        } else {
            Err(Obstacle::NoInSyncLeader)
        };
    }
    if planned.added_brokers().next().is_some() && partition.depends_on_min_isr_cap() {
        return Err(Obstacle::MinIsrAboveReplicas {
            replicas: planned.from.len(),
        });
    }
    let kept = in_sync().filter(|replica| planned.to.contains(&replica.broker)).count();
    let after = kept + planned.added_brokers().count();
    let min = partition.min_isr.min(planned.to.len());
    if kept < in_sync().count() && after < min {
        return Err(Obstacle::MinIsr { in_sync: after, min });
    }
    Ok(())
}

/// Checks that the partition's reassignment can be cancelled. Cancelling removes the new replicas from the ISR, which must
/// neither shrink it below the minimum nor empty it: an empty ISR would need an unclean election.
pub fn check_cancellation(partition: &Partition) -> Result<(), Obstacle> {
    let original = || {
        partition
            .replicas
            .iter()
            .filter(|replica| replica.change != ReplicaChange::Adding)
    };
    let in_sync = original().filter(|replica| replica.is_in_sync).count();
    let min = partition.min_isr.min(original().count()).max(1);
    let removes_in_sync_replica = partition.adding_replicas().any(|replica| replica.is_in_sync);
    if in_sync == 0 || (removes_in_sync_replica && in_sync < min) {
        return Err(Obstacle::MinIsr { in_sync, min });
    }
    Ok(())
}

/// Returns the condition that keeps an ongoing move from completing, or `None` if the snapshot shows no such condition.
/// `limit_percent` is the disk usage at which a target counts as full.
pub fn diagnose(snapshot: &Snapshot, partition: &Partition, limit_percent: u8) -> Option<Obstacle> {
    let Some(leader) = partition.leader else {
        return Some(Obstacle::NoLeader);
    };
    let added = partition.adding_replicas().map(|replica| (replica, replica.directory));
    let futures = partition
        .replicas
        .iter()
        .filter_map(|replica| Some((replica, Some(replica.future?.directory))));
    let of_target = added.chain(futures).find_map(|(replica, directory)| {
        let Some(broker) = snapshot.broker(replica.broker).filter(|broker| broker.is_up()) else {
            return Some(Obstacle::BrokerDown { broker: replica.broker });
        };
        if replica.is_offline {
            let failed = broker.directories.iter().find(|directory| directory.is_offline)?;
            return Some(Obstacle::DirectoryClosed {
                broker: broker.id,
                path: failed.path.clone(),
            });
        }
        let directory = &broker.directories[directory?];
        let is_full = !directory.has_space(0, limit_percent);
        is_full.then(|| Obstacle::DiskFull {
            broker: broker.id,
            path: directory.path.clone(),
            limit_percent,
        })
    });
    let is_leader_up = snapshot.broker(leader).is_some_and(|broker| broker.is_up());
    of_target.or((!is_leader_up).then_some(Obstacle::BrokerDown { broker: leader }))
}

impl Reservations {
    /// Reserves the bytes that all ongoing moves in the snapshot have yet to copy, regardless of who started them. A new
    /// replica that its broker has not created yet is reserved on every log directory of that broker.
    pub fn of_ongoing_moves(snapshot: &Snapshot) -> Self {
        let mut reservations = Self::default();
        for partition in snapshot.partitions.iter().filter(|partition| partition.is_moving()) {
            for replica in partition.adding_replicas() {
                let count = snapshot
                    .broker(replica.broker)
                    .map_or(0, |broker| broker.directories.len());
                for directory in replica.directory.map_or(0..count, |directory| directory..directory + 1) {
                    reservations.add(
                        replica.broker,
                        directory,
                        partition.copy_bytes().saturating_sub(replica.bytes),
                    );
                }
            }
            for replica in &partition.replicas {
                if let Some(future) = replica.future {
                    reservations.add(
                        replica.broker,
                        future.directory,
                        replica.bytes.saturating_sub(future.bytes),
                    );
                }
            }
        }
        reservations
    }

    pub(crate) fn bytes(&self, broker: i32, directory: usize) -> u64 {
        self.0.get(&(broker, directory)).copied().unwrap_or(0)
    }

    fn add(&mut self, broker: i32, directory: usize, bytes: u64) {
        *self.0.entry((broker, directory)).or_default() += bytes;
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OfflinePartitions { count: 1, first } => write!(f, "partition {first} is offline"),
            Self::OfflinePartitions { count, first } => write!(f, "{count} partitions are offline, including {first}"),
            Self::BrokersDown { brokers, total } => {
                let ids: Vec<String> = brokers.iter().map(i32::to_string).collect();
                write!(f, "{} of {total} brokers are down: {}", ids.len(), ids.join(", "))
            }
        }
    }
}
