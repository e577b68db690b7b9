//! The continuous balancer, which runs on the active controller.
//!
//! It keeps no state of its own, so after a failover the new active controller resumes from what the cluster shows. With
//! `klamm.balancer.mode=off` it sends no request unless an operator's command has left work in the journal: it then keeps
//! leaders off brokers in maintenance, reports the metrics, and removes the throttles of an interrupted command.
//!
//! A dedicated controller may have no credentials for the brokers, or may run Apache Kafka. While the active controller is not
//! a broker, the Klamm broker with the lowest ID therefore also does the work of mode `off`.

use std::sync::Arc;
use std::time::Duration;

use klamm_channels::Cluster;
use klamm_client::ClientError;
use klamm_config::NodeConfig;
use klamm_io::{Io, LogRateLimiter, TaskKind, time, watch};
use klamm_metadata::ConfigResource;
use klamm_planner::{ByteSize, Options, Reason, Scope};
use klamm_quorum::{MetadataCache, QuorumStatus};
use klamm_types::NodeId;

use crate::errors::combine_errors;
use crate::journal::{Entry, Journal, RunHolder};
use crate::metrics::BalancerMetrics;
use crate::monitor::{Monitor, Report};
use crate::observer::is_klamm_broker;
use crate::run::{Run, RunRequest, RunState, RunStatus};
use crate::settings::{BalancerMode, Settings};

/// The dependencies of the continuous balancer.
pub struct ServiceParts {
    pub io: Io,
    pub cluster: Cluster,
    pub metadata: MetadataCache,
    pub quorum: watch::Receiver<QuorumStatus>,
    /// Returns the node's current configuration.
    pub config: Box<dyn Fn() -> Arc<NodeConfig> + Send + Sync>,
}

struct Service {
    parts: ServiceParts,
    metrics: BalancerMetrics,
    errors: LogRateLimiter,
    stalls: LogRateLimiter,
}

/// The reaction to a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Balance,
    /// Finishes the moves in progress and removes the throttles, without starting a move.
    CleanUp,
    /// Removes the throttles that a cancellation had to leave.
    FinishCancellation,
    /// Moves leaders off the brokers in maintenance, and restores the saved replica orders afterwards.
    MoveLeaders,
}

/// Starts the continuous balancer. It gets its own thread when it is first needed, because observing a large cluster would
/// otherwise delay the controller.
pub fn start_service(parts: ServiceParts) {
    let io = parts.io.clone();
    let service = Service {
        metrics: BalancerMetrics::new(&io.metrics),
        errors: LogRateLimiter::new(),
        stalls: LogRateLimiter::new(),
        parts,
    };
    let tasks = io.tasks.child("balancer");
    tasks.clone().spawn(TaskKind::Balancer, async move {
        while !service.is_needed() {
            time::sleep(service.settings().check_interval.min(SETTINGS_POLL_INTERVAL)).await;
        }
        let thread = io
            .network_threads("klamm-balancer", 1, tasks)
            .map_err(|error| format!("cannot start the balancer: {error}"))?;
        thread.spawn(0, TaskKind::Balancer, |_| service.run()).join().await;
        Ok::<(), String>(())
    });
}

impl Service {
    fn is_active_controller(&self) -> bool {
        self.parts.quorum.borrow().is_leader
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings::of_node(&(self.parts.config)());
        if !self.is_active_controller() {
            settings.mode = BalancerMode::Off;
        }
        Settings {
            options: settings.continuous_options(),
            ..settings
        }
    }

    fn is_needed(&self) -> bool {
        let config = (self.parts.config)();
        let published = self.parts.metadata.load();
        let resource = ConfigResource::default_broker();
        let journal = Journal::from_keys(published.image.configs.for_resource(&resource).map(|(key, _)| key));
        let is_active = |broker: &i32| published.image.cluster.is_active(NodeId(*broker));
        let has_work = journal.entries().any(|entry| match entry {
            Entry::Run(_) | Entry::Order(_) => true,
            Entry::Cordon { broker, .. } | Entry::Throttle { broker, .. } | Entry::Maintenance(broker) => {
                is_active(broker)
            }
            // The moves that could not be cancelled have left their throttles.
            Entry::Cancelled(_) => journal.suspension(self.parts.cluster.wall_ms()).is_none(),
            Entry::Heartbeat(_) | Entry::Drain(_) | Entry::Leaving { .. } => false,
        });
        if self.is_active_controller() {
            return config.connects_to_brokers() && (has_work || Settings::of_node(&config).mode != BalancerMode::Off);
        }
        let controller = self.parts.quorum.borrow().leader.leader;
        let is_dedicated = controller.is_some_and(|id| published.image.cluster.broker(id).is_none());
        let is_left_to_run =
            journal.live_run(self.parts.cluster.wall_ms()).is_some() && journal.in_maintenance().next().is_none();
        has_work && !is_left_to_run && is_dedicated && config.is_broker() && is_active(&config.node_id().0)
    }

    /// Returns whether no active broker with a lower ID runs this service.
    async fn is_first_klamm_broker(&self) -> bool {
        let brokers = self.parts.metadata.load().image.cluster.brokers.clone();
        let own_id = (self.parts.config)().node_id();
        let lower: Vec<i32> = brokers
            .values()
            .filter(|broker| broker.id < own_id && broker.is_active())
            .map(|broker| broker.id.0)
            .collect();
        for broker in lower {
            if is_klamm_broker(&self.parts.cluster, broker).await {
                return false;
            }
        }
        true
    }

    /// Runs the checks, and restarts them whenever this node gains or loses the leadership of the quorum.
    async fn run(self) {
        let mut quorum = self.parts.quorum.clone();
        let own_term = |status: &QuorumStatus| status.is_leader.then_some(status.leader);
        loop {
            let term = own_term(&quorum.borrow());
            let has_quorum_stopped = tokio::select! {
                biased;
                changed = quorum.wait_for(|status| own_term(status) != term) => changed.is_err(),
                () = Box::pin(self.check_periodically()) => false,
            };
            self.metrics.clear();
            // The last status of a stopped quorum may still name this node as the leader.
            if has_quorum_stopped {
                return;
            }
        }
    }

    async fn check_periodically(&self) {
        let mut monitor = Monitor::new(self.parts.cluster.clone());
        let mut was_unbalanced = false;
        let mut advice = String::new();
        loop {
            let mut interval_min = Duration::ZERO;
            if self.is_needed() && (self.is_active_controller() || self.is_first_klamm_broker().await) {
                match self.check(&mut monitor, &mut was_unbalanced, &mut advice).await {
                    Ok(interval) => interval_min = interval,
                    Err(error) => self.report_error(&error.to_string()),
                }
            } else {
                // The downtimes that the monitor has measured become invalid while it does not watch the brokers.
                monitor = Monitor::new(self.parts.cluster.clone());
                self.metrics.clear();
            }
            let checked_at = self.parts.cluster.now();
            while let Some(rest) = self
                .settings()
                .check_interval
                .max(interval_min)
                .checked_sub(self.parts.cluster.now().since(checked_at))
            {
                time::sleep(rest.clamp(Duration::from_millis(1), SETTINGS_POLL_INTERVAL)).await;
            }
        }
    }

    /// Runs one check and the run that it calls for. Returns the shortest interval until the next check.
    async fn check(
        &self,
        monitor: &mut Monitor,
        was_unbalanced: &mut bool,
        advice: &mut String,
    ) -> Result<Duration, ClientError> {
        let settings = self.settings();
        let report = monitor.report(&settings).await?;
        let is_controller = self.is_active_controller();
        if is_controller {
            self.metrics.record_report(&report);
        }
        let new_advice = if settings.mode == BalancerMode::Advise {
            describe_advice(&report)
        } else {
            String::new()
        };
        if new_advice != *advice && !new_advice.is_empty() {
            let moves = report.plan.moves.len();
            let size = ByteSize(report.plan.bytes());
            tracing::info!(moves, %size, reasons = new_advice, "the cluster is not balanced; run klamm balance apply");
        }
        *advice = new_advice;
        let action = choose_action(&report, settings.mode, is_controller, *was_unbalanced);
        *was_unbalanced = action.is_none() && has_optional_moves(&report);
        let interval_min = report.interval_min;
        if action == Some(Action::Balance) && report.plan.moves.is_empty() {
            tracing::info!(moves = report.own_moves().count(), "resuming the balancer's moves");
        } else if action == Some(Action::Balance) {
            let moves = report.plan.moves.len();
            let size = ByteSize(report.plan.bytes());
            tracing::info!(moves, %size, reasons = describe_advice(&report), "balancing the cluster");
        }
        drop(report);
        if let Some(action) = action {
            self.execute(monitor, action).await?;
        }
        Ok(interval_min)
    }

    /// Executes a run until it ends or has to wait. The next check then decides again.
    async fn execute(&self, monitor: &mut Monitor, action: Action) -> Result<(), ClientError> {
        let settings = || match (action, self.settings()) {
            (Action::MoveLeaders, settings) => {
                let options = Options {
                    scope: Scope::Leaders,
                    goals: Vec::new(),
                    ..settings.options.clone()
                };
                Settings { options, ..settings }
            }
            (_, settings) => settings,
        };
        let request = RunRequest {
            holder: RunHolder::Controller,
            settings: settings(),
            target: None,
            ignores_offline: false,
        };
        let create = if action == Action::FinishCancellation {
            Run::after_cancellation
        } else {
            Run::new
        };
        let mut run = create(&mut monitor.observer, request);
        let mut completed = 0;
        loop {
            let settings = settings();
            if action == Action::CleanUp || (action == Action::Balance && settings.mode != BalancerMode::Auto) {
                run.wind_down();
            }
            run.set_settings(settings);
            let state = match run.step().await {
                Ok(state) => state,
                Err(error) => {
                    let cleanup = run.abandon().await;
                    return combine_errors([error].into_iter().chain(cleanup.err()).collect());
                }
            };
            if self.is_active_controller() {
                self.record(run.status(), &mut completed);
            }
            match (&state, state.delay()) {
                (RunState::Waiting, _) => return run.abandon().await,
                (RunState::Displaced(_), _) | (_, None) => {
                    tracing::info!(completed, ?state, "the balancer's run has ended");
                    return Ok(());
                }
                (RunState::Retrying(error), _) => self.report_error(error),
                _ => {}
            }
            time::sleep(state.delay().unwrap_or_default()).await;
        }
    }

    fn record(&self, status: &RunStatus, completed: &mut usize) {
        self.metrics.record_run(status);
        self.metrics
            .completed
            .add((status.completed_moves - std::mem::replace(completed, status.completed_moves)) as u64);
        if let Some((partition, reason)) = status.stalled.first_key_value()
            && self.stalls.is_due(self.parts.cluster.now())
        {
            let stalled = status.stalled.len();
            tracing::warn!(stalled, %partition, %reason, "moves are stalled; klamm balance status lists them");
        }
    }

    fn report_error(&self, error: &str) {
        self.metrics.errors.add(1);
        if self.errors.is_due(self.parts.cluster.now()) {
            tracing::warn!(error, "the balancer cannot query or change the cluster; retrying");
        }
    }
}

/// Decides how to react to a report. Optional moves start only if the previous check also found some, so that brokers
/// which start one after another, or a short burst of traffic, do not cause moves that would be undone.
fn choose_action(report: &Report, mode: BalancerMode, is_controller: bool, was_unbalanced: bool) -> Option<Action> {
    let is_free = report.suspension.is_none()
        && report
            .run
            .is_none_or(|run| is_controller && run.holder == RunHolder::Controller);
    let was_interrupted = report.journal.run().is_some();
    let has_required_moves = report.startable.iter().any(|reason| reason.is_required());
    let has_moves = has_required_moves || (has_optional_moves(report) && (was_unbalanced || was_interrupted));
    let has_own_moves = report.own_moves().next().is_some();
    let has_leader_moves = [Reason::Maintenance, Reason::MaintenanceEnd]
        .iter()
        .any(|reason| report.startable.contains(reason));
    if is_free && mode == BalancerMode::Auto && (has_own_moves || (has_moves && report.pause.is_none())) {
        Some(Action::Balance)
    } else if has_leader_moves {
        Some(Action::MoveLeaders)
    } else if report.suspension.is_some() && report.has_throttles && !has_own_moves {
        Some(Action::FinishCancellation)
    } else {
        let was_cancelled = report.journal.cancelled_at().is_some();
        let has_leftovers = was_interrupted
            || was_cancelled
            || report.has_throttles
            || report.has_obsolete_cordon
            || report.has_obsolete_order;
        // Moves in progress keep their throttles, and the checks go on in the meantime.
        (is_free && has_leftovers && !has_own_moves).then_some(Action::CleanUp)
    }
}

/// Returns whether optional moves could start. Elections alone do not count, because `auto.leader.rebalance.enable`
/// decides whether the controller holds them.
fn has_optional_moves(report: &Report) -> bool {
    report
        .startable
        .iter()
        .any(|reason| !reason.is_required() && *reason != Reason::PreferredLeader)
}

/// Lists the reasons for the moves that could start.
fn describe_advice(report: &Report) -> String {
    let reasons = report
        .startable
        .iter()
        .filter(|reason| **reason != Reason::PreferredLeader);
    reasons.map(|reason| reason.name()).collect::<Vec<_>>().join(", ")
}

/// The longest time until a changed setting takes effect.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(5);
