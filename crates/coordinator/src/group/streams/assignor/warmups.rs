//! Warm-up tasks (KIP-441, KIP-1071): a task with state stays where it is active until its next member has read the changelog.
//!
//! The assignor says where tasks belong. A move that would stop a task for a long restoration is put off here: the next member gets a
//! copy to fill, tells with its heartbeats how far that is, and once it is close the group is assigned anew.

use std::collections::BTreeSet;

use super::{MemberSpec, SubtopologySpec, former_active};
use crate::group::streams::tasks::{TaskId, Tasks};

/// `streams.num.warmup.replicas` and `streams.acceptable.recovery.lag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::group::streams) struct WarmupLimits {
    /// Copies that are filled at once, in the whole group; with 0 no move is put off.
    pub(in crate::group::streams) count_max: usize,
    /// Records that a copy may lack when its task becomes active there.
    pub(in crate::group::streams) lag_max: i64,
}

/// Of an active task; members are told by their places.
struct Move {
    task: TaskId,
    from: usize,
    to: usize,
}

/// Takes the moves out of `targets` that come too early. Both lists are by member, in the same order.
pub(in crate::group::streams) fn put_off_cold_moves(
    members: &[MemberSpec<'_>],
    subtopologies: &[SubtopologySpec<'_>],
    limits: WarmupLimits,
    targets: &mut [Tasks],
) {
    if limits.count_max == 0 {
        return;
    }
    let mut moves = cold_moves(members, subtopologies, limits.lag_max, targets);
    // A process has a task once, and those of the owners were to have a standby.
    let staying: BTreeSet<_> = moves
        .iter()
        .map(|one| (members[one.from].process_id, &one.task))
        .collect();
    for (member, target) in members.iter().zip(targets.iter_mut()) {
        target
            .standby
            .retain(|task| !staying.contains(&(member.process_id, task)));
    }
    // What is being filled already goes on.
    moves.sort_by_key(|one| !members[one.to].assigned.warmup.contains(&one.task));
    for (place, Move { task, from, to }) in moves.into_iter().enumerate() {
        targets[to].active.remove(&task);
        if place < limits.count_max {
            targets[to].warmup.insert(task.clone());
        } else if members[to].assigned.standby.contains(&task) {
            targets[to].standby.insert(task.clone());
        }
        targets[from].active.insert(task);
    }
}

/// Those of tasks with state to another process that has no warm copy. A member that tells no offsets, as those of Kafka 4.3,
/// would never be known to have one: it gets its tasks at once.
fn cold_moves(
    members: &[MemberSpec<'_>],
    subtopologies: &[SubtopologySpec<'_>],
    lag_max: i64,
    targets: &[Tasks],
) -> Vec<Move> {
    let stateful = subtopologies.iter().filter(|subtopology| subtopology.is_stateful);
    let stateful: BTreeSet<_> = stateful.map(|subtopology| subtopology.id).collect();
    let mut warm = BTreeSet::new();
    for member in members {
        let tasks = member
            .task_offsets
            .into_iter()
            .flat_map(|offsets| offsets.warm(lag_max));
        warm.extend(tasks.map(|task| (member.process_id, task)));
    }
    let owners = former_active(members);
    let mut moves = Vec::new();
    for (to, (member, target)) in members.iter().zip(targets).enumerate() {
        // A new coordinator has yet to hear from those that are warming up.
        let tells_offsets = member.task_offsets.is_some() || !member.assigned.warmup.is_empty();
        let is_cold = |task: &&TaskId| {
            let has_state = stateful.contains(&task.subtopology_id);
            has_state && tells_offsets && !warm.contains(&(member.process_id, task))
        };
        for task in target.active.iter().filter(is_cold) {
            if let Some(&from) = owners.get(task)
                && members[from].process_id != member.process_id
            {
                let task = task.clone();
                moves.push(Move { task, from, to });
            }
        }
    }
    moves
}
