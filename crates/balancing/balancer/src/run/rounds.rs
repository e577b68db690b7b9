//! Decides when a run plans again, and what a plan means for the run.
//!
//! A plan is outdated as soon as it is made: partitions grow, topics appear and brokers fail. A run therefore plans again
//! periodically, whenever a broker or a log directory changes its state, and at the end to confirm that nothing is left.

use std::time::Duration;

use klamm_io::{Backoff, Monotonic};
use klamm_planner::{BlockedPartition, Broker, BrokerState, Note, Obstacle, Options, Plan, Reason, Scope, Snapshot};

use crate::observer::Observation;

pub(super) struct Rounds {
    /// The earliest time of the next plan once the run is idle, and the latest time while moves are in progress.
    idle_deadline: Monotonic,
    busy_deadline: Monotonic,
    /// The brokers at the time of the last plan, or `None` if the next step must plan.
    brokers: Option<Vec<BrokerCondition>>,
    /// The delay between plans that lead to no move.
    backoff: Backoff,
    /// The number of plans that had only optional moves and were made while the run was idle.
    optional_rounds: usize,
    /// The number of consecutive plans that found the request impossible.
    impossible_rounds: usize,
}

/// The properties of a broker on which a plan depends, apart from its load.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BrokerCondition {
    id: i32,
    state: &'static str,
    open_directories: usize,
    leaving_directories: usize,
}

impl Rounds {
    pub(super) fn new() -> Self {
        Self {
            idle_deadline: Monotonic::default(),
            busy_deadline: Monotonic::default(),
            brokers: None,
            backoff: Backoff::without_jitter(IDLE_DELAY_MIN, IDLE_DELAY_MAX),
            optional_rounds: 0,
            impossible_rounds: 0,
        }
    }

    pub(super) fn is_due(&self, now: Monotonic, is_idle: bool) -> bool {
        self.brokers.is_none()
            || now
                >= if is_idle {
                    self.idle_deadline
                } else {
                    self.busy_deadline
                }
    }

    /// Drops a plan's optional moves if the run has planned such moves for too many rounds, so that a run on a cluster that
    /// keeps changing still ends. A paused run attempts no moves, so its plans do not count. Returns the number of dropped
    /// moves.
    pub(super) fn limit_optional_moves(&mut self, plan: &mut Plan, is_idle: bool, is_paused: bool) -> usize {
        let count = plan.moves.len();
        let has_only_optional_moves =
            !plan.moves.is_empty() && plan.moves.iter().all(|planned| !planned.reason.is_required());
        self.optional_rounds += usize::from(is_idle && !is_paused && has_only_optional_moves);
        if self.optional_rounds > OPTIONAL_ROUNDS_MAX {
            plan.moves.retain(|planned| planned.reason.is_required());
        }
        count - plan.moves.len()
    }

    /// Returns whether enough consecutive plans have found the request impossible. One plan is not enough: a broker whose
    /// metadata lags still lists the removed replica of a completed move, which looks like a higher replication factor.
    pub(super) fn confirm_impossible(&mut self, is_impossible: bool) -> bool {
        self.impossible_rounds = if is_impossible { self.impossible_rounds + 1 } else { 0 };
        self.impossible_rounds >= IMPOSSIBLE_ROUNDS_MIN
    }

    /// Records that the run has planned, and schedules the next plan.
    pub(super) fn record(&mut self, now: Monotonic, observation: &Observation, options: &Options) {
        let cost = observation.full_interval_min();
        self.idle_deadline = now.plus(self.backoff.next_delay().max(cost / IDLE_COST_DIVISOR));
        self.busy_deadline = now.plus(BUSY_INTERVAL.max(cost));
        self.brokers = Some(conditions(&observation.snapshot, options));
    }

    /// Records that a move started or ended, so that the next plan follows without a delay once the run is idle.
    pub(super) fn record_progress(&mut self) {
        self.backoff = Backoff::without_jitter(IDLE_DELAY_MIN, IDLE_DELAY_MAX);
        self.idle_deadline = Monotonic::default();
    }

    /// Returns whether the brokers are as they were at the last plan. If not, the next step plans.
    pub(super) fn check_brokers(&mut self, snapshot: &Snapshot, options: &Options) -> bool {
        self.brokers
            .take_if(|brokers| *brokers != conditions(snapshot, options));
        self.brokers.is_some()
    }
}

/// Returns the conditions of the brokers that are up or dead. A partial observation does not list all other brokers.
fn conditions(snapshot: &Snapshot, options: &Options) -> Vec<BrokerCondition> {
    let is_dead = |broker: &Broker| broker.state == BrokerState::Fenced && broker.is_dead(options.dead_after);
    let relevant = snapshot
        .brokers
        .iter()
        .filter(|broker| broker.is_up() || is_dead(broker));
    let conditions = relevant.map(|broker| BrokerCondition {
        id: broker.id,
        state: broker.state_label(),
        open_directories: broker
            .directories
            .iter()
            .filter(|directory| directory.accepts_replicas())
            .count(),
        leaving_directories: broker
            .directories
            .iter()
            .filter(|directory| directory.is_leaving)
            .count(),
    });
    conditions.collect()
}

/// Returns whether a run with `scope` must wait for a blocked partition or fail because of it. Leaders in maintenance
/// concern only a run for leaders, and a partition without another replica can never leave a broker in maintenance.
pub(super) fn is_outstanding(blocked: &BlockedPartition, scope: Scope) -> bool {
    (blocked.reason == Reason::Maintenance) == (scope == Scope::Leaders) && blocked.obstacle != Obstacle::NoOtherLeader
}

/// Returns whether a broker is temporarily absent. An obstacle that looks permanent may then go away by itself.
pub(super) fn has_absent_broker(snapshot: &Snapshot, scope: Scope) -> bool {
    snapshot
        .brokers
        .iter()
        .filter(|broker| !broker.is_leaving)
        .any(|broker| {
            matches!(broker.state, BrokerState::Fenced | BrokerState::Unreachable)
                || (broker.is_in_maintenance && scope != Scope::Leaders)
        })
}

/// Returns whether a disk is above the limit although replicas have just left it. The run waits until their files are
/// deleted, because the next run would not know about them and would relieve the disk again.
pub(super) fn awaits_deletion(snapshot: &Snapshot, limit_percent: u8) -> bool {
    let brokers = snapshot.brokers.iter().filter(|broker| !broker.is_leaving);
    brokers
        .flat_map(|broker| &broker.directories)
        .any(|directory| directory.deleted_bytes > 0 && !directory.has_space(0, limit_percent))
}

/// Returns whether a note reports missing disk space on a broker that is about to free some.
pub(super) fn expects_space(snapshot: &Snapshot, note: &Note) -> bool {
    let is_freeing = |broker: &Broker| broker.directories.iter().any(|directory| directory.deleted_bytes > 0);
    matches!(note, Note::NoSpace { broker, .. } if snapshot.broker(*broker).is_some_and(is_freeing))
}

/// Returns the note about the broker for which the soft goals wait.
pub(super) fn find_deferral(plan: &Plan) -> Option<&Note> {
    plan.notes.iter().find(|note| matches!(note, Note::Deferred { .. }))
}

const IDLE_DELAY_MIN: Duration = Duration::from_secs(1);
const IDLE_DELAY_MAX: Duration = Duration::from_secs(10);
const BUSY_INTERVAL: Duration = Duration::from_secs(60);
/// An idle run may plan this many times more often than the cost of a full observation suggests.
const IDLE_COST_DIVISOR: u32 = 10;
const OPTIONAL_ROUNDS_MAX: usize = 8;
const IMPOSSIBLE_ROUNDS_MIN: usize = 3;

#[cfg(test)]
mod tests {
    use klamm_planner::Move;
    use klamm_types::TopicPartition;

    use super::*;

    #[test]
    fn optional_moves_are_dropped_after_eight_attempts_but_not_during_a_pause() {
        let mut rounds = Rounds::new();
        let mut count_dropped = |is_paused: bool| {
            let planned = Move {
                partition: TopicPartition::new("t", 0),
                from: vec![1, 2],
                to: vec![2, 1],
                copies: Vec::new(),
                reason: Reason::Leaders,
            };
            let mut plan = Plan {
                moves: vec![planned],
                ..Plan::default()
            };
            rounds.limit_optional_moves(&mut plan, true, is_paused)
        };
        assert_eq!([true; 20].map(&mut count_dropped), [0; 20]);
        assert_eq!([false; 9].map(&mut count_dropped), [0, 0, 0, 0, 0, 0, 0, 0, 1]);
    }

    #[test]
    fn a_request_is_impossible_only_after_three_consecutive_plans() {
        let mut rounds = Rounds::new();
        let confirmed = [true, true, false, true, true, true].map(|found| rounds.confirm_impossible(found));
        assert_eq!(confirmed, [false, false, false, false, false, true]);
    }
}
