//! The progress of a run, for progress bars, logs and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_planner::safety::Pause;
use klamm_planner::{Note, Obstacle, Snapshot};
use klamm_types::TopicPartition;

use super::mover::Mover;
use super::queue::MoveQueue;
use crate::journal::RunHolder;

/// The outcome of one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Moves have started or ended.
    Advancing,
    /// Moves are in progress, or the next plan is due shortly.
    Copying,
    /// No move is in progress, and none can start. [`RunStatus`] has the reasons.
    Waiting,
    /// The step failed with this message, and the next one may succeed.
    Retrying(String),
    /// Another run holds the lease.
    Displaced(RunHolder),
    /// Another run has taken the lease from a run with a fixed assignment, which must not undo that run's work.
    Superseded,
    Finished,
    /// The partitions in [`RunStatus::waiting`] cannot move unless the operator changes the cluster.
    Impossible,
    Cancelled,
}

#[derive(Clone, Debug, Default)]
pub struct RunStatus {
    pub completed_moves: usize,
    /// The size of the completed copies.
    pub completed_bytes: u64,
    pub active_moves: usize,
    /// The bytes that the active moves have copied so far.
    pub active_bytes: u64,
    pub queued_moves: usize,
    /// The bytes that the active and the queued moves have yet to copy.
    pub remaining_bytes: u64,
    /// The current copy rate per broker in bytes per second.
    pub throttle: u64,
    pub pause: Option<Pause>,
    /// The note about the broker for which the soft goals wait.
    pub deferral: Option<Note>,
    /// The notes of the last plan.
    pub notes: Vec<Note>,
    /// Whether the run waits until the brokers have deleted the files of the replicas that left a full disk.
    pub awaits_deletion: bool,
    /// The number of optional moves in the last plan that the run no longer attempts.
    pub skipped_moves: usize,
    /// The partitions whose move cannot start, or cannot be cancelled.
    pub waiting: BTreeMap<TopicPartition, Obstacle>,
    /// The active moves that make no progress.
    pub stalled: BTreeMap<TopicPartition, Obstacle>,
    pub cancelled: BTreeSet<TopicPartition>,
    /// The brokers that were down at the end of the run, and therefore still have the balancer's throttle rate.
    pub throttled_brokers: BTreeSet<i32>,
    /// The target broker and the size of each copy in progress.
    pub(super) active_copies: Vec<(i32, u64)>,
}

impl RunState {
    /// Returns the time to wait before the next step, or `None` if the run is over.
    pub fn delay(&self) -> Option<Duration> {
        match self {
            Self::Advancing => Some(Duration::from_millis(250)),
            Self::Copying | Self::Waiting | Self::Retrying(_) => Some(Duration::from_secs(1)),
            Self::Displaced(_) => Some(Duration::from_secs(2)),
            Self::Superseded | Self::Finished | Self::Impossible | Self::Cancelled => None,
        }
    }
}

impl RunStatus {
    pub(super) fn has_reason_to_wait(&self) -> bool {
        self.pause.is_some() || self.deferral.is_some() || !self.waiting.is_empty()
    }

    pub(super) fn record_completed(&mut self, moves: usize, bytes: u64) {
        self.completed_moves += moves;
        self.completed_bytes += bytes;
    }

    pub(super) fn update_moves(&mut self, mover: &Mover, queue: &MoveQueue, snapshot: &Snapshot) {
        (self.active_moves, self.queued_moves) = (mover.active.len(), queue.len());
        (self.active_bytes, self.remaining_bytes) = (0, queue.bytes());
        self.throttle = mover.pace.rate();
        self.active_copies.clear();
        for (name, moving) in &mover.active {
            let Some(partition) = snapshot.partition(name) else {
                continue;
            };
            self.active_copies
                .extend(moving.targets().map(|broker| (broker, partition.copy_bytes())));
            let total = partition.copy_bytes() * moving.targets().count() as u64;
            // A move that this step has started is not in the snapshot yet.
            let remaining = if partition.is_moving() {
                partition.remaining_bytes()
            } else {
                total
            };
            self.active_bytes += total.saturating_sub(remaining);
            self.remaining_bytes += remaining;
        }
    }
}
