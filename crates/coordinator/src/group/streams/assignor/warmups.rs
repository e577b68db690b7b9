//! Warm-up tasks (KIP-441, KIP-1071): a task with state stays where it is active until its next member has read the changelog.
//!
//! The assignor says where tasks belong. A move that would stop a task for a long restoration is put off here: the next member gets a
//! copy to fill, tells with its heartbeats how far that is, and once it is close the group is assigned anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{MemberSpec, SubtopologySpec, copies, former_active};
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
    standbys: usize,
    targets: &mut [Tasks],
) {
    if limits.count_max == 0 {
        return;
    }
    let mut moves = cold_moves(members, subtopologies, limits.lag_max, targets);
    if moves.is_empty() {
        return;
    }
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
    keep_standbys(members, subtopologies, standbys, targets);
}

/// The standbys that are furthest stay beside the new ones, which have nothing yet. The assignment that ends the last warm-up lets them go.
fn keep_standbys(
    members: &[MemberSpec<'_>],
    subtopologies: &[SubtopologySpec<'_>],
    standbys: usize,
    targets: &mut [Tasks],
) {
    // By process and task, whether it is there as a standby.
    let mut placed: BTreeMap<(&Arc<str>, TaskId), bool> = BTreeMap::new();
    for (member, target) in members.iter().zip(targets.iter()) {
        let others = target.active.iter().chain(&target.warmup).map(|task| (task, false));
        let all = others.chain(target.standby.iter().map(|task| (task, true)));
        placed.extend(all.map(|(task, is_standby)| ((member.process_id, task.clone()), is_standby)));
    }
    let has_state = has_state(subtopologies);
    for (task, holders) in copies(members).into_iter().filter(|(task, _)| has_state(task)) {
        let mut left = standbys;
        for holder in holders {
            let member = &members[holder];
            if left == 0 || !member.assigned.standby.contains(task) {
                continue;
            }
            let is_standby = placed.entry((member.process_id, task.clone())).or_insert_with(|| {
                targets[holder].standby.insert(task.clone());
                true
            });
            left -= usize::from(*is_standby);
        }
    }
}

/// Those of tasks with state to another process that has no warm copy.
fn cold_moves(
    members: &[MemberSpec<'_>],
    subtopologies: &[SubtopologySpec<'_>],
    lag_max: i64,
    targets: &[Tasks],
) -> Vec<Move> {
    let mut warm = BTreeSet::new();
    for member in members {
        warm.extend(warm_copies(member, lag_max).map(|task| (member.process_id, task)));
    }
    let (keepers, has_state) = (keepers(members, lag_max), has_state(subtopologies));
    // A member that tells no offsets, as those of Kafka 4.3, gets its tasks at once. But a new coordinator has yet to hear from any,
    // and knows only from the last assignment that they were waiting.
    let were_waiting = members
        .iter()
        .filter_map(|member| member.target)
        .any(|target| !target.warmup.is_empty());
    let mut moves = Vec::new();
    for (to, (member, target)) in members.iter().zip(targets).enumerate() {
        if member.task_offsets.is_none() && !were_waiting {
            continue;
        }
        let is_cold = |task: &&TaskId| has_state(task) && !warm.contains(&(member.process_id, task));
        for task in target.active.iter().filter(is_cold) {
            if let Some(&from) = keepers.get(task)
                && members[from].process_id != member.process_id
            {
                let task = task.clone();
                moves.push(Move { task, from, to });
            }
        }
    }
    moves
}

/// Who can run a task meanwhile: the member that the last assignment gave it to, be it there yet or not. If that one has gone, who
/// has not given it up yet, or else one with a warm copy.
fn keepers<'a>(members: &[MemberSpec<'a>], lag_max: i64) -> BTreeMap<&'a TaskId, usize> {
    let mut keepers = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        keepers.extend(warm_copies(member, lag_max).map(|task| (task, index)));
    }
    for (index, member) in members.iter().enumerate() {
        keepers.extend(member.revoking.active.keys().map(|task| (task, index)));
    }
    keepers.extend(former_active(members));
    for (index, member) in members.iter().enumerate() {
        let given = member.target.into_iter().flat_map(|target| &target.active);
        keepers.extend(given.map(|task| (task, index)));
    }
    keepers
}

fn warm_copies<'a>(member: &MemberSpec<'a>, lag_max: i64) -> impl Iterator<Item = &'a TaskId> {
    let offsets = member.task_offsets.into_iter();
    offsets.flat_map(move |offsets| offsets.warm(lag_max))
}

/// Whether there is such a task, with state.
fn has_state(subtopologies: &[SubtopologySpec<'_>]) -> impl Fn(&TaskId) -> bool {
    let stateful = subtopologies.iter().filter(|subtopology| subtopology.is_stateful);
    let counts: BTreeMap<_, _> = stateful
        .map(|subtopology| (subtopology.id, subtopology.task_count))
        .collect();
    move |task| {
        let count = counts.get(&task.subtopology_id);
        count.is_some_and(|count| usize::try_from(task.partition).is_ok_and(|partition| partition < *count))
    }
}
