//! Plans the moves that give every partition of a topic the same number of replicas. No replica changes its broker.

use std::cmp::Reverse;

use crate::obstacle::{BlockedPartition, Obstacle};
use crate::options::Options;
use crate::placement::{Placement, Slot};
use crate::plan::{Plan, Reason};
use crate::planning::finish;
use crate::snapshot::Snapshot;

pub(crate) fn plan_replication_factor(snapshot: &Snapshot, options: &Options, topic: &str, factor: usize) -> Plan {
    let mut placement = Placement::new(snapshot, options);
    let mut blocked = Vec::new();
    for (index, partition) in snapshot.partitions.iter().enumerate() {
        if *partition.name.topic == *topic
            && let Err(obstacle) = resize(&mut placement, index, factor)
        {
            blocked.push(BlockedPartition {
                partition: partition.name.clone(),
                reason: Reason::Requested,
                obstacle,
            });
        }
    }
    finish(&placement, blocked, Vec::new())
}

fn resize(placement: &mut Placement<'_>, partition: usize, factor: usize) -> Result<(), Obstacle> {
    let observed = &placement.snapshot.partitions[partition];
    let count = observed.replicas.len();
    if observed.is_moving() {
        return Err(Obstacle::AlreadyMoving);
    }
    if count == factor {
        return Ok(());
    }
    if observed.leader.is_none() {
        return Err(Obstacle::NoLeader);
    }
    if count < factor && observed.depends_on_min_isr_cap() {
        return Err(Obstacle::MinIsrAboveReplicas { replicas: count });
    }
    for _ in factor..count {
        let broker = choose_removal(placement, partition);
        placement.remove_slot(partition, broker);
    }
    for _ in count..factor {
        let slot = choose_addition(placement, partition, factor)?;
        placement.add_slot(partition, slot);
    }
    // Only now does the partition get a move, so that a partial result is never executed.
    let placed = &mut placement.partitions[partition];
    placed.replica_reason = Some(Reason::Requested);
    placed.leader_reason = (factor < count).then_some(Reason::Requested);
    Ok(())
}

/// Prefers a replica that is out of sync, then one that shares its rack, and then a follower on the fullest broker.
fn choose_removal(placement: &Placement<'_>, partition: usize) -> usize {
    let leader = placement.snapshot.partitions[partition].leader;
    let rank = |broker: &usize| {
        let replica = placement.original(partition, *broker);
        (
            replica.is_none_or(|replica| !replica.is_in_sync),
            !placement.brokers[*broker].is_assignable,
            placement.rack_neighbors(partition, *broker, *broker),
            replica.map(|replica| replica.broker) != leader,
            placement.target_rank(partition, *broker),
            Reverse(*broker),
        )
    };
    let brokers = placement.partitions[partition].slots.iter().map(|slot| slot.broker);
    brokers
        .max_by_key(rank)
        .expect("the partition has more replicas than the factor")
}

/// Prefers the rack with the fewest replicas of the partition, and then the emptiest broker.
fn choose_addition(placement: &Placement<'_>, partition: usize, factor: usize) -> Result<Slot, Obstacle> {
    let options = placement.options;
    let open = placement.open_brokers.iter().copied();
    let candidates = open.filter(|broker| placement.slot(partition, *broker).is_none());
    let neighbors = |broker: usize| placement.rack_neighbors(partition, broker, broker);
    let neighbors_min = candidates.clone().map(neighbors).min();
    let neighbors_min = neighbors_min.ok_or(Obstacle::TooFewBrokers { replicas: factor })?;
    let limit_percent = options.disk_limit_percent;
    let bytes = placement.partitions[partition].copy_bytes;
    let fitting = candidates
        .filter(|broker| options.allows_fewer_racks || neighbors(*broker) == neighbors_min)
        .filter_map(|broker| Some((broker, placement.choose_directory(partition, broker, limit_percent)?)));
    let best = fitting.min_by_key(|(broker, _)| {
        let risk = (neighbors(*broker), placement.brokers[*broker].has_failed_directory);
        (risk, placement.target_rank(partition, *broker))
    });
    let (broker, directory) = best.ok_or(Obstacle::NoSpace { bytes, limit_percent })?;
    Ok(Slot {
        broker,
        directory: Some(directory),
        bytes,
    })
}
