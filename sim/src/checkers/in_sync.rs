//! Checks the replication invariants of partition registrations:
//!
//! - The leader is in the ISR and has its own leader epoch.
//! - Eligible leader replicas exist only while the ISR is below the minimum.
//! - No replica is elected that may lack committed records, unless every replica may.
//! - All nodes agree on the registration.

use crate::registrations::Registration;

/// Returns the invariant that the partition registration `next` violates, if any. `known` is the newest registration whose
/// partition epoch does not exceed that of `next`, and `min` is the minimum ISR size.
pub fn check(
    known: Option<&Registration>,
    next: &Registration,
    min: Option<usize>,
    allows_unclean: bool,
) -> Option<String> {
    let violation = check_state(next, min).or_else(|| check_transition(known?, next, allows_unclean))?;
    Some(format!("{violation}: {next:?} after {known:?}"))
}

fn check_state(next: &Registration, min: Option<usize>) -> Option<&'static str> {
    let has_leader = next.leader.0 >= 0;
    let is_enough = min.is_some_and(|min| next.isr.len() >= min.min(next.replicas.len()));
    if next.isr.union(next.elr) != next.isr.union(next.elr).overlap(next.replicas) {
        return Some("the ISR or ELR contains a node that is not a replica");
    }
    if has_leader && !next.isr.contains(next.leader) {
        return Some("the leader is not in the ISR");
    }
    if !next.isr.overlap(next.elr).is_empty() {
        return Some("a replica is in both the ISR and the ELR");
    }
    (is_enough && !next.elr.is_empty()).then_some("the ELR is not empty although the ISR has its minimum size")
}

fn check_transition(known: &Registration, next: &Registration, allows_unclean: bool) -> Option<&'static str> {
    if known.partition_epoch == next.partition_epoch {
        let is_same = (known.leader, known.leader_epoch, known.isr) == (next.leader, next.leader_epoch, next.isr);
        return (!is_same).then_some("two nodes disagree about one partition epoch");
    }
    if next.leader_epoch < known.leader_epoch {
        return Some("the leader epoch fell");
    }
    if next.leader != known.leader && next.leader_epoch == known.leader_epoch {
        return Some("two leaders have one epoch");
    }
    let follows = next.partition_epoch == known.partition_epoch + 1;
    let is_new_leader = next.leader != known.leader && next.leader.0 >= 0;
    // A reassignment may elect a leader that joins the ISR in the same change.
    let is_reassigned = next.replicas != known.replicas;
    let is_unclean = follows && is_new_leader && !is_reassigned && !known.may_lead().contains(next.leader);
    let has_complete_replica = !known.isr.union(known.elr).is_empty();
    (is_unclean && has_complete_replica && !allows_unclean).then_some("the elected leader may lack committed records")
}
