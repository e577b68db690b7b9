//! Spreads the replicas of each partition over the racks as evenly as the brokers allow.
//!
//! The goal is relative, so a cluster with fewer racks than replicas is balanced like any other.

use std::cmp::Reverse;

use crate::placement::Placement;
use crate::plan::{Note, Reason};

/// Repairs all partitions. Returns a note instead if only some brokers have a rack: such a cluster is usually in the middle
/// of a configuration change, and its racks do not describe the real failure domains yet.
pub(crate) fn repair_racks(placement: &mut Placement<'_>) -> Option<Note> {
    let brokers = || placement.snapshot.brokers.iter().filter(|broker| !broker.is_down());
    if brokers().all(|broker| broker.rack.is_none()) {
        return None;
    }
    if let Some(broker) = brokers().find(|broker| broker.rack.is_none()) {
        return Some(Note::MissingRack { broker: broker.id });
    }
    for partition in 0..placement.partitions.len() {
        while let Some((source, target, directory)) = find_repair(placement, partition) {
            placement.relocate(partition, source, target, directory, Reason::Racks);
        }
    }
    None
}

/// Returns the source broker, the target broker and the log directory of a move that improves the partition's rack
/// diversity, or `None` if there is no such move.
fn find_repair(placement: &Placement<'_>, partition: usize) -> Option<(usize, usize, usize)> {
    let neighbors = |broker: usize, source: usize| placement.rack_neighbors(partition, broker, source);
    let brokers = placement.partitions[partition].slots.iter().map(|slot| slot.broker);
    let brokers = brokers.filter(|broker| !placement.snapshot.brokers[*broker].is_in_maintenance);
    // Prefer a replica that the plan already copies, and then the broker with the most replicas.
    let source = brokers.max_by_key(|broker| {
        let is_copied = placement.original(partition, *broker).is_none();
        (
            neighbors(*broker, *broker),
            is_copied,
            placement.target_rank(partition, *broker),
            Reverse(*broker),
        )
    })?;
    let crowding = neighbors(source, source);
    if crowding == 0 || !placement.is_balanceable(partition) {
        return None;
    }
    let brokers = placement.open_brokers.iter().copied();
    let better = brokers.filter(|broker| neighbors(*broker, source) < crowding);
    let targets = better.filter_map(|broker| Some((broker, placement.optional_target(partition, source, broker)?)));
    let best =
        targets.min_by_key(|(broker, _)| (neighbors(*broker, source), placement.target_rank(partition, *broker)));
    best.map(|(target, directory)| (source, target, directory))
}
