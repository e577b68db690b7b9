//! Checks that a leader which was replaced during a long pause acknowledges none of the writes that waited for it. It would
//! truncate those records as soon as it learns of its successor.

use super::partition_history::PartitionHistory;
use crate::durability::{Acks, Tick};
use crate::history::{Observation, Operation};

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    let is_leader_ack =
        |operation: &&&Operation| matches!(operation.observation, Observation::Acked { acks: Acks::Leader, .. });
    let mut acknowledged = history.operations.iter().filter(is_leader_ack);
    let stale = acknowledged.find(|operation| {
        let mut pauses = history.state.long_pauses.iter();
        pauses.any(|(node, pause)| {
            *node == operation.node && pause.contains(&operation.call) && was_replaced(history, operation, pause.end)
        })
    })?;
    Some(format!(
        "node {} acknowledged {:?} after a pause in which another replica became the leader",
        stale.node, stale.observation
    ))
}

/// Returns whether another node was the leader when the operation's node resumed, and still when it responded.
fn was_replaced(history: &PartitionHistory<'_>, operation: &Operation, resumed_at: Tick) -> bool {
    let registrations = history
        .state
        .registered
        .get(&history.key)
        .map_or(&[][..], Vec::as_slice);
    let known = &registrations[..registrations.partition_point(|registration| registration.at <= operation.returned)];
    let Some(first) = known.iter().rposition(|registration| registration.at < resumed_at) else {
        return false;
    };
    // If voters stop, the node serves as in any outage of the quorum.
    let has_stops = history
        .state
        .stops
        .iter()
        .any(|stop| (resumed_at..operation.returned).contains(&stop.at));
    let mut leaders = known[first..].iter().map(|registration| registration.leader);
    !has_stops && leaders.all(|leader| leader != operation.node && leader.0 >= 0)
}
