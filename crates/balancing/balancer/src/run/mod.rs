//! Executes plans until the cluster meets the goals. The caller drives a [`Run`] by calling [`Run::step`] in a loop.
//!
//! Each step observes the cluster, follows the moves in progress, and starts the next moves that pass the safety rules. A
//! step may fail or be dropped at any point: the next step, or a later run, continues from what the cluster shows.

mod lease;
mod mover;
mod queue;
mod requests;
mod rounds;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::ClientError;
use klamm_planner::safety::{self, Reservations};
use klamm_planner::{BlockedPartition, Goal, Move, Obstacle, Options, Plan, Scope, Snapshot, Target};
use klamm_types::TopicPartition;

use self::lease::{Lease, LeaseState};
use self::mover::Mover;
use self::queue::MoveQueue;
use self::rounds::Rounds;
use crate::decommission::lift_obsolete_cordons;
use crate::errors::is_transient;
use crate::journal::{Entry, Journal, RunHolder};
use crate::observer::{Observation, Observer};
use crate::saved_orders;
use crate::settings::Settings;

pub use status::{RunState, RunStatus};

/// The work of a run.
#[derive(Clone, Debug)]
pub struct RunRequest {
    pub holder: RunHolder,
    /// The limits, and in [`Settings::options`] the goals.
    pub settings: Settings,
    /// The placement to reach instead of the goals.
    pub target: Option<Target>,
    /// Whether moves start although partitions are offline.
    pub ignores_offline: bool,
}

pub struct Run<'o> {
    observer: &'o mut Observer,
    request: RunRequest,
    phase: Phase,
    mover: Mover,
    queue: MoveQueue,
    rounds: Rounds,
    /// The moves of other clients at the last plan. They are observed too, because they take disk space.
    foreign_moves: Vec<TopicPartition>,
    status: RunStatus,
}

enum Phase {
    Starting,
    /// The run moves replicas. A run that only moves leaders needs no lease, so that it never waits for a long drain.
    Working(Option<Lease>),
    /// The run starts no further moves, and ends when those in progress have ended.
    WindingDown(Option<Lease>),
    /// Another run has taken the lease. This run takes it back when that one has ended.
    Displaced(Lease),
    /// The run must stop the run that holds the lease, and then cancel the balancer's moves.
    Revoking,
    /// The run cancels the balancer's moves, and has done so this many times.
    Cancelling(u32),
}

impl<'o> Run<'o> {
    pub fn new(observer: &'o mut Observer, request: RunRequest) -> Self {
        Self {
            mover: Mover::new(observer.cluster.clone(), request.settings.throttle),
            observer,
            request,
            phase: Phase::Starting,
            queue: MoveQueue::default(),
            rounds: Rounds::new(),
            foreign_moves: Vec::new(),
            status: RunStatus::default(),
        }
    }

    /// Creates a run that stops any other run, cancels the balancer's moves and removes its throttles.
    pub fn cancellation(observer: &'o mut Observer, request: RunRequest) -> Self {
        Self {
            phase: Phase::Revoking,
            ..Self::new(observer, request)
        }
    }

    /// Creates a run that removes the throttles which a cancellation had to leave, and does not end its suspension.
    pub(crate) fn after_cancellation(observer: &'o mut Observer, request: RunRequest) -> Self {
        Self {
            phase: Phase::Cancelling(0),
            ..Self::new(observer, request)
        }
    }

    pub fn status(&self) -> &RunStatus {
        &self.status
    }

    /// Applies changed limits to the moves that are in progress and to the next plan.
    pub fn set_settings(&mut self, settings: Settings) {
        self.mover.pace.set_rate_max(settings.throttle);
        self.request.settings = settings;
    }

    /// Starts no further moves. The run ends when the moves in progress have ended.
    pub fn wind_down(&mut self) {
        self.queue = MoveQueue::default();
        if let Phase::Working(lease) = self.phase {
            self.phase = Phase::WindingDown(lease);
        }
    }

    /// Ends a run early, which the caller must do after a failed step. Moves in progress continue and keep their throttles
    /// until a later run adopts them. All other throttles are removed.
    pub async fn abandon(&mut self) -> Result<(), ClientError> {
        let Some(lease) = self.lease() else { return Ok(()) };
        let cluster = self.observer.cluster.clone();
        // The lease expires first, so that the balancer service cleans up if one of the following requests fails.
        lease.expire(&cluster, &mut Journal::read(&cluster).await?).await?;
        let mut observation = self.observer.observe_placement().await?;
        if lease.state(&observation.journal) != LeaseState::Held {
            return Ok(());
        }
        // This run may not have adopted the moves of an earlier run yet, and they still need their throttles.
        self.mover.adopt(&observation);
        let elections = self.mover.follow(&observation).await;
        self.status.active_moves = self.mover.active.len();
        self.status.throttled_brokers = self.mover.remove_unused_throttles(&mut observation).await?;
        if self.mover.active.is_empty() {
            lease.release(&cluster, &mut observation.journal).await?;
        }
        elections.map(drop)
    }

    /// Runs one step. A transient error is reported as [`RunState::Retrying`].
    pub async fn step(&mut self) -> Result<RunState, ClientError> {
        let outcome = match self.phase {
            Phase::Starting | Phase::Displaced(_) => Box::pin(self.acquire()).await,
            Phase::Working(_) | Phase::WindingDown(_) => Box::pin(self.work()).await,
            Phase::Revoking | Phase::Cancelling(_) => Box::pin(self.cancel()).await,
        };
        match outcome {
            Err(error) if is_transient(&error) => Ok(RunState::Retrying(error.to_string())),
            outcome => outcome,
        }
    }

    async fn acquire(&mut self) -> Result<RunState, ClientError> {
        let cluster = &self.observer.cluster;
        if self.options().scope == Scope::Leaders {
            self.phase = Phase::Working(None);
            return Ok(RunState::Advancing);
        }
        let mut journal = Journal::read(cluster).await?;
        let is_displaced = matches!(self.phase, Phase::Displaced(_));
        let is_controller = self.request.holder == RunHolder::Controller;
        let is_cancelled = if is_displaced {
            journal.cancelled_at().is_some()
        } else {
            is_controller && journal.suspension(cluster.wall_ms()).is_some()
        };
        if is_cancelled {
            return Ok(RunState::Cancelled);
        }
        // An operator's command displaces any run, but the continuous balancer never displaces a command.
        let is_own = matches!(&self.phase, Phase::Displaced(lease) if lease.state(&journal) == LeaseState::Held);
        if is_displaced && !is_own && self.request.target.is_some() {
            return Ok(RunState::Superseded);
        }
        let other = journal.live_run(cluster.wall_ms()).filter(|_| !is_own);
        if let Some(other) = other.filter(|other| is_displaced || (is_controller && other.holder == RunHolder::Tool)) {
            return Ok(RunState::Displaced(other.holder));
        }
        let lease = Lease::acquire(cluster, &mut journal, self.request.holder, self.options().scope).await?;
        self.phase = Phase::Working(Some(lease));
        Ok(RunState::Advancing)
    }

    fn options(&self) -> &Options {
        &self.request.settings.options
    }

    fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.mover.active.is_empty()
    }

    fn lease(&self) -> Option<Lease> {
        match self.phase {
            Phase::Working(lease) | Phase::WindingDown(lease) => lease,
            _ => None,
        }
    }

    async fn work(&mut self) -> Result<RunState, ClientError> {
        let cluster = self.observer.cluster.clone();
        let is_planning = self.rounds.is_due(cluster.now(), self.is_idle());
        let mut selected = self
            .queue
            .select(&self.status.active_copies, self.request.settings.moves_per_broker);
        let mut observation = if is_planning {
            self.observer.observe_all(&self.request.settings.options).await?
        } else {
            let watched = self.watched_partitions(&selected);
            self.observer.observe_partitions(&watched).await?
        };
        if let Phase::Working(Some(lease)) | Phase::WindingDown(Some(lease)) = &mut self.phase {
            match (lease.state(&observation.journal), *lease) {
                (LeaseState::Held, _) => lease.renew(&cluster, &mut observation.journal).await?,
                (state, lost) => return Ok(self.lose_lease(state, lost)),
            }
            self.mover.adopt(&observation);
            lift_obsolete_cordons(&cluster, &observation.snapshot, &mut observation.journal).await?;
        }
        let ended = self.mover.follow(&observation).await?;
        self.status.record_completed(ended.completed, ended.bytes);
        self.mover.cancel_hopeless(&observation.snapshot).await?;
        if is_planning && let Some(end) = self.replan(&observation).await {
            return self.finish(&mut observation, end).await;
        }
        // A move never starts in the step that planned it. It must pass the safety rules against a second observation.
        if is_planning
            || !self
                .rounds
                .check_brokers(&observation.snapshot, &self.request.settings.options)
        {
            selected.clear();
        }
        let has_started = self.start_moves(&mut observation, &selected).await?;
        self.status
            .update_moves(&self.mover, &self.queue, &observation.snapshot);
        self.status.stalled = self.find_stalled(&observation).await;
        let has_advanced = has_started || (ended.completed > 0 && !is_planning);
        if has_advanced {
            self.rounds.record_progress();
        }
        Ok(
            if has_advanced || ((is_planning || !selected.is_empty()) && !self.queue.is_empty()) {
                RunState::Advancing
            } else if self.is_idle() && self.status.has_reason_to_wait() {
                RunState::Waiting
            } else {
                RunState::Copying
            },
        )
    }

    fn watched_partitions(&self, selected: &[usize]) -> BTreeSet<TopicPartition> {
        let candidates = selected.iter().map(|position| &self.queue.get(*position).partition);
        candidates
            .chain(self.mover.active.keys())
            .chain(&self.foreign_moves)
            .cloned()
            .collect()
    }

    /// Starts the selected moves that are safe. Returns whether a reassignment or a copy started: a rejected move or a mere
    /// election is no progress, or the run would plan it again without any delay.
    async fn start_moves(&mut self, observation: &mut Observation, selected: &[usize]) -> Result<bool, ClientError> {
        let mut moves = self.admit(&observation.snapshot, selected);
        if self.request.target.is_none() {
            saved_orders::save(&self.observer.cluster, observation, self.options(), &moves).await?;
        }
        let rejected = if self.lease().is_some() {
            self.mover.start(observation, &moves).await?
        } else {
            self.mover.submit(&observation.snapshot, &moves).await?
        };
        moves.retain(|planned| !rejected.contains_key(&planned.partition));
        self.status.waiting.extend(rejected);
        self.status
            .record_completed(moves.iter().filter(|planned| planned.copies.is_empty()).count(), 0);
        Ok(moves
            .iter()
            .any(|planned| planned.from != planned.to || !planned.copies.is_empty()))
    }

    fn lose_lease(&mut self, state: LeaseState, lease: Lease) -> RunState {
        self.queue = MoveQueue::default();
        self.rounds = Rounds::new();
        if state == LeaseState::Cancelled {
            // This run may have started moves after the cancelling command looked for them, so it cancels them itself.
            self.phase = Phase::Cancelling(0);
        } else {
            self.phase = Phase::Displaced(lease);
            self.mover = Mover::new(self.observer.cluster.clone(), self.request.settings.throttle);
        }
        RunState::Advancing
    }

    /// Replaces the queue with a new plan. Returns the final state if the run is over.
    async fn replan(&mut self, observation: &Observation) -> Option<RunState> {
        let cluster = &self.observer.cluster;
        let snapshot = &*observation.snapshot;
        let is_idle = self.is_idle();
        let options = Options {
            is_continuation: !self.queue.is_empty(),
            ..self.options().clone()
        };
        let mut plan = match (&self.phase, &self.request.target) {
            (Phase::WindingDown(_), _) => Plan::default(),
            (_, Some(target)) => target.plan(snapshot, &options),
            (_, None) => observation.plan(cluster, &options).await,
        };
        self.rounds.record(cluster.now(), observation, &options);
        plan.blocked.retain(|blocked| {
            // The partition of a deleted topic needs no move any more.
            blocked.obstacle != Obstacle::UnknownPartition
                && rounds::is_outstanding(blocked, options.scope)
                && !self.mover.active.contains_key(&blocked.partition)
        });
        // Leader changes copy nothing, and an outage is no reason to keep leaders on a broker in maintenance.
        let offline = safety::check_offline_partitions(snapshot).filter(|_| !self.request.ignores_offline);
        let pause = safety::check_brokers_down(snapshot, self.request.settings.down_brokers_percent_max).or(offline);
        self.status.pause = pause.filter(|_| options.scope != Scope::Leaders && !plan.moves.is_empty());
        let is_paused = self.status.pause.is_some();
        self.status.skipped_moves = self.rounds.limit_optional_moves(&mut plan, is_idle, is_paused);
        self.status.deferral = rounds::find_deferral(&plan)
            .filter(|_| options.scope == Scope::Cluster)
            .cloned();
        self.status.waiting = plan
            .blocked
            .iter()
            .map(|blocked| (blocked.partition.clone(), blocked.obstacle.clone()))
            .collect();
        let foreign = snapshot
            .partitions
            .iter()
            .filter(|partition| partition.is_moving() && !self.mover.active.contains_key(&partition.name));
        self.foreign_moves = foreign
            .map(|partition| partition.name.clone())
            .take(FOREIGN_MOVES_MAX)
            .collect();
        let is_over = plan.moves.is_empty() && self.mover.active.is_empty();
        self.queue = MoveQueue::new(if is_paused { Vec::new() } else { plan.moves });
        self.status.notes = plan.notes;
        self.find_end(snapshot, &plan.blocked, is_over)
    }

    /// Returns the final state if the run is over. `has_no_moves` is whether no move is planned or in progress.
    fn find_end(&mut self, snapshot: &Snapshot, blocked: &[BlockedPartition], has_no_moves: bool) -> Option<RunState> {
        let is_final = |obstacle: &Obstacle| {
            obstacle.is_permanent() || (self.request.ignores_offline && *obstacle == Obstacle::NoLeader)
        };
        let is_impossible = has_no_moves
            && !blocked.is_empty()
            && blocked.iter().all(|blocked| is_final(&blocked.obstacle))
            && !rounds::has_absent_broker(snapshot, self.options().scope);
        let relieves_disks = self.options().scope == Scope::Cluster && self.options().has(Goal::Capacity);
        let expects_space = self
            .status
            .notes
            .iter()
            .any(|note| rounds::expects_space(snapshot, note))
            || (relieves_disks && rounds::awaits_deletion(snapshot, self.options().disk_limit_percent));
        self.status.awaits_deletion = has_no_moves && expects_space;
        if self.rounds.confirm_impossible(is_impossible) {
            return Some(RunState::Impossible);
        }
        let is_waiting = !blocked.is_empty() || self.status.deferral.is_some() || self.status.awaits_deletion;
        (has_no_moves && !is_waiting).then_some(RunState::Finished)
    }

    /// Takes the selected moves from the queue, and returns those that are safe to start. The next plan brings back the
    /// others if they are still needed.
    fn admit(&mut self, snapshot: &Snapshot, selected: &[usize]) -> Vec<Move> {
        let mut reservations = Reservations::of_ongoing_moves(snapshot);
        let mut moves = self.queue.take(selected);
        let limit_percent = self.options().disk_limit_percent;
        moves.retain(
            |planned| match safety::admit(snapshot, planned, &mut reservations, limit_percent) {
                Ok(()) => true,
                Err(Obstacle::Outdated | Obstacle::UnknownPartition) => false,
                Err(obstacle) => {
                    self.status.waiting.insert(planned.partition.clone(), obstacle);
                    false
                }
            },
        );
        moves
    }

    async fn find_stalled(&self, observation: &Observation) -> BTreeMap<TopicPartition, Obstacle> {
        let mut stalled = BTreeMap::new();
        for partition in self.mover.partitions(&observation.snapshot).collect::<Vec<_>>() {
            let obstacle = self
                .mover
                .progress
                .explain(&self.observer.cluster, observation, partition, STALL_TIME)
                .await;
            stalled.extend(obstacle.map(|obstacle| (partition.name.clone(), obstacle)));
        }
        stalled
    }

    /// Removes the throttles and releases the lease.
    async fn finish(&mut self, observation: &mut Observation, end: RunState) -> Result<RunState, ClientError> {
        self.status
            .update_moves(&self.mover, &self.queue, &observation.snapshot);
        self.status.stalled.clear();
        let cluster = &self.observer.cluster;
        let is_obsolete = |entry: &Entry| saved_orders::is_obsolete(entry, &observation.snapshot);
        observation.journal.update(cluster, is_obsolete, &[]).await?;
        let Some(lease) = self.lease() else { return Ok(end) };
        self.status.throttled_brokers = self.mover.remove_unused_throttles(observation).await?;
        // An empty log directory needs no further attention, whereas an empty broker must still be unregistered.
        let has_drained =
            end == RunState::Finished && self.request.target.is_none() && matches!(self.phase, Phase::Working(_));
        let snapshot = &observation.snapshot;
        let is_emptied = |entry: &Entry| matches!(entry, Entry::Leaving { broker, directory: Some(path) } if has_drained && is_leaving_directory(snapshot, *broker, path));
        observation.journal.update(cluster, is_emptied, &[]).await?;
        lease.release(cluster, &mut observation.journal).await?;
        Ok(end)
    }

    async fn cancel(&mut self) -> Result<RunState, ClientError> {
        let cluster = self.observer.cluster.clone();
        if matches!(self.phase, Phase::Revoking) {
            lease::revoke(&cluster, &mut Journal::read(&cluster).await?).await?;
            self.phase = Phase::Cancelling(0);
        }
        let mut observation = self.observer.observe_placement().await?;
        if observation.journal.cancelled_at().is_none() {
            // A new run has started and adopted the moves.
            return Ok(RunState::Cancelled);
        }
        self.mover.adopt(&observation);
        self.mover.follow(&observation).await?;
        let snapshot = observation.snapshot.clone();
        let partitions: Vec<_> = self
            .mover
            .partitions(&snapshot)
            .filter(|partition| partition.is_moving())
            .collect();
        self.status.waiting = self.mover.cancel(&snapshot, &partitions).await?;
        let mut cancelled: BTreeSet<TopicPartition> =
            partitions.iter().map(|partition| partition.name.clone()).collect();
        cancelled.retain(|name| !self.status.waiting.contains_key(name));
        if let Phase::Cancelling(attempts @ ..CANCELLATIONS_MAX) = self.phase
            && !cancelled.is_empty()
        {
            self.phase = Phase::Cancelling(attempts + 1);
            self.status.cancelled.extend(cancelled);
            return Ok(RunState::Advancing);
        }
        self.status.throttled_brokers = self.mover.remove_unused_throttles(&mut observation).await?;
        Ok(RunState::Cancelled)
    }
}

fn is_leaving_directory(snapshot: &Snapshot, broker: i32, path: &str) -> bool {
    let directories = snapshot.broker(broker).map_or(&[][..], |broker| &broker.directories);
    directories
        .iter()
        .any(|directory| directory.is_leaving && directory.path == path)
}

/// The time without progress after which a move counts as stalled.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(60);
/// The number of times that a cancellation is repeated for moves that still appear in the next observation.
const CANCELLATIONS_MAX: u32 = 20;
const FOREIGN_MOVES_MAX: usize = 1000;
