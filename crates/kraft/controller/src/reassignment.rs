//! Partition reassignment (KIP-455): replica set operations and the completion condition.

use std::collections::BTreeSet;

use klamm_metadata::PartitionRegistration;
use klamm_types::NodeId;

/// Returns the final replicas and ISR if this ISR completes the reassignment.
///
/// All added replicas must be in sync. If the replication factor decreases, all remaining replicas must be in sync, so
/// that completion does not shrink the ISR unnecessarily.
pub(crate) fn completed(
    replicas: &[NodeId],
    removing: &[NodeId],
    adding: &[NodeId],
    isr: &[NodeId],
) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
    if removing.is_empty() && adding.is_empty() {
        return None;
    }
    let replicas = without(replicas, removing);
    let isr = without(isr, removing);
    let leaves_no_replica = !removing.is_empty() && (isr.is_empty() || replicas.is_empty());
    let in_sync = |nodes: &[NodeId]| nodes.iter().all(|node| isr.contains(node));
    let shrinks = adding.len() < removing.len();
    if leaves_no_replica || !in_sync(adding) || (shrinks && !in_sync(&replicas)) {
        return None;
    }
    Some((replicas, isr))
}

/// Returns the elements of `nodes` that are not in `others`, in their original order.
pub(crate) fn without(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    let stays = |node: &&NodeId| !others.contains(node);
    nodes.iter().filter(stays).copied().collect()
}

/// Returns the elements of `nodes` that are not in `others`, in ascending order.
pub(crate) fn difference(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    let mut difference = without(nodes, others);
    difference.sort_unstable();
    difference
}

/// Returns the partition's replication factor, or its target replication factor during a reassignment.
pub(crate) fn replication_factor(partition: &PartitionRegistration) -> usize {
    let all = partition.replicas.iter().chain(&partition.adding_replicas);
    let all: BTreeSet<&NodeId> = all.collect();
    all.iter()
        .filter(|node| !partition.removing_replicas.contains(node))
        .count()
}
