//! Reports the state of the balancing without changing anything: for `klamm balance status`, the console and the metrics.
//!
//! A report is computed from the cluster alone. It is therefore the same whether a command, the continuous balancer or
//! nothing at all is running the moves.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_channels::Cluster;
use klamm_client::ClientError;
use klamm_io::time;
use klamm_planner::safety::{self, Pause, Reservations};
use klamm_planner::{BlockedPartition, Obstacle, Partition, Plan, Reason, ReplicaChange};
use klamm_types::TopicPartition;

use crate::journal::{Journal, RunKey};
use crate::observer::{Observation, Observer};
use crate::progress::ProgressTracker;
use crate::run::STALL_TIME;
use crate::saved_orders;
use crate::settings::Settings;

pub struct Monitor {
    pub observer: Observer,
    progress: ProgressTracker,
}

#[derive(Clone, Debug)]
pub struct Report {
    /// The moves that are still needed after those in progress.
    pub plan: Plan,
    pub moves: Vec<OngoingMove>,
    /// The partitions that should move but cannot at the moment.
    pub blocked: Vec<BlockedPartition>,
    /// The reasons for the planned moves that could start now.
    pub startable: BTreeSet<Reason>,
    pub pause: Option<Pause>,
    /// The run that is alive.
    pub run: Option<RunKey>,
    /// How much longer a cancellation suspends the continuous balancer.
    pub suspension: Option<Duration>,
    /// Whether throttles of the balancer are in place.
    pub has_throttles: bool,
    pub journal: Journal,
    /// The shortest interval between reports that keeps their cost low.
    pub(crate) interval_min: Duration,
    /// Whether a running broker still has the cordon of a finished decommissioning.
    pub(crate) has_obsolete_cordon: bool,
    /// Whether the journal has a replica order that no longer needs to be restored.
    pub(crate) has_obsolete_order: bool,
}

#[derive(Clone, Debug)]
pub struct OngoingMove {
    pub partition: TopicPartition,
    /// The change, such as `1,2,3 -> 4,2,3`.
    pub description: String,
    /// Whether the balancer started the move.
    pub is_own: bool,
    pub total_bytes: u64,
    pub remaining_bytes: u64,
    /// The reason why the move is stalled, or `None` if it makes progress.
    pub obstacle: Option<Obstacle>,
}

impl Monitor {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            observer: Observer::new(cluster),
            progress: ProgressTracker::default(),
        }
    }

    /// Returns a report for a caller that reports periodically. Stalls are detected by comparing with the earlier reports.
    pub async fn report(&mut self, settings: &Settings) -> Result<Report, ClientError> {
        let observation = self.observer.observe_all(&settings.continuous_options()).await?;
        Ok(self.describe(&observation, settings, STALL_TIME).await)
    }

    /// Returns a single report. If partitions are moving, it watches them for `window` to find those that are stalled.
    pub async fn report_once(&mut self, settings: &Settings, window: Duration) -> Result<Report, ClientError> {
        let options = settings.continuous_options();
        let mut observation = self.observer.observe_all(&options).await?;
        if observation.snapshot.partitions.iter().any(Partition::is_moving) {
            self.progress.update(self.observer.cluster.now(), &observation.snapshot);
            time::sleep(window).await;
            observation = self.observer.observe_all(&options).await?;
        }
        Ok(self.describe(&observation, settings, window).await)
    }

    async fn describe(&mut self, observation: &Observation, settings: &Settings, patience: Duration) -> Report {
        let cluster = &self.observer.cluster;
        let snapshot = &*observation.snapshot;
        let journal = &observation.journal;
        self.progress.update(cluster.now(), snapshot);
        let mut moves = Vec::new();
        for partition in &snapshot.partitions {
            if partition.is_moving() {
                let obstacle = self.progress.explain(cluster, observation, partition, patience).await;
                moves.push(to_ongoing_move(observation, partition, obstacle));
            }
        }
        let mut plan = observation.plan(cluster, &settings.continuous_options()).await;
        let mut blocked = std::mem::take(&mut plan.blocked);
        blocked.retain(|blocked| !matches!(blocked.obstacle, Obstacle::AlreadyMoving | Obstacle::NoOtherLeader));
        let mut reservations = Reservations::of_ongoing_moves(snapshot);
        let mut startable = BTreeSet::new();
        for planned in &plan.moves {
            match safety::admit(
                snapshot,
                planned,
                &mut reservations,
                settings.options.disk_limit_percent,
            ) {
                Ok(()) => drop(startable.insert(planned.reason)),
                Err(obstacle) => blocked.push(BlockedPartition {
                    partition: planned.partition.clone(),
                    reason: planned.reason,
                    obstacle,
                }),
            }
        }
        let pause = safety::check_brokers_down(snapshot, settings.down_brokers_percent_max);
        let is_up = |id: i32| snapshot.broker(id).is_some_and(|broker| broker.is_up());
        Report {
            pause: pause.or_else(|| safety::check_offline_partitions(snapshot)),
            run: journal.live_run(cluster.wall_ms()),
            suspension: journal.suspension(cluster.wall_ms()),
            has_throttles: observation.has_own_throttles(),
            interval_min: observation.full_interval_min(),
            has_obsolete_cordon: journal.obsolete_cordons().any(|(broker, _)| is_up(broker)),
            has_obsolete_order: journal
                .entries()
                .any(|entry| saved_orders::is_obsolete(entry, snapshot)),
            journal: journal.clone(),
            plan,
            moves,
            blocked,
            startable,
        }
    }
}

impl Report {
    /// Returns the bytes that the balancer's ongoing moves and the planned moves have yet to copy.
    pub fn remaining_bytes(&self) -> u64 {
        self.own_moves().map(|ongoing| ongoing.remaining_bytes).sum::<u64>() + self.plan.bytes()
    }

    /// Like [`Self::remaining_bytes`], including the moves of other tools.
    pub fn total_remaining_bytes(&self) -> u64 {
        self.moves.iter().map(|ongoing| ongoing.remaining_bytes).sum::<u64>() + self.plan.bytes()
    }

    pub fn own_moves(&self) -> impl Iterator<Item = &OngoingMove> {
        self.moves.iter().filter(|ongoing| ongoing.is_own)
    }

    /// Returns the state in one word: `running`, `paused`, `interrupted`, `blocked`, `unbalanced` or `balanced`.
    pub fn state(&self) -> &'static str {
        let has_work = !self.plan.moves.is_empty() || self.plan.is_deferred();
        match self.run {
            _ if self.pause.is_some() && has_work => "paused",
            Some(_) => "running",
            None if self.own_moves().next().is_some() => "interrupted",
            None if !self.blocked.is_empty() || self.plan.is_deferred() => "blocked",
            None if has_work => "unbalanced",
            None if self.plan.is_obstructed() => "blocked",
            None => "balanced",
        }
    }
}

fn to_ongoing_move(observation: &Observation, partition: &Partition, obstacle: Option<Obstacle>) -> OngoingMove {
    let without = |change: ReplicaChange| {
        let replicas = partition.replicas.iter().filter(|replica| replica.change != change);
        replicas
            .map(|replica| replica.broker.to_string())
            .collect::<Vec<_>>()
            .join(",")
    };
    let mut parts = Vec::new();
    let mut total_bytes = partition.copy_bytes() * partition.adding_replicas().count() as u64;
    if partition.is_reassigning() {
        parts.push(format!(
            "{} -> {}",
            without(ReplicaChange::Adding),
            without(ReplicaChange::Removing)
        ));
    }
    for replica in &partition.replicas {
        if let Some((broker, future)) = observation.snapshot.broker(replica.broker).zip(replica.future) {
            parts.push(format!(
                "to {} on {}",
                broker.directories[future.directory].path, broker.id
            ));
            total_bytes += replica.bytes;
        }
    }
    OngoingMove {
        partition: partition.name.clone(),
        description: parts.join("; "),
        is_own: observation.owns(partition),
        remaining_bytes: partition.remaining_bytes(),
        total_bytes,
        obstacle,
    }
}
