//! Broker registration and heartbeats (KIP-631), like Kafka's `BrokerLifecycleManager`, whose log lines scripts wait for.
//!
//! ```text
//! NOT_RUNNING ─ STARTING ─ registered, caught up ─ RECOVERY ─ logs open, unfenced ─ RUNNING
//!                                     SHUTTING_DOWN ─ leads nothing ─ PENDING_CONTROLLED_SHUTDOWN ─┘
//! ```
//! At most one request is in flight. Where Kafka polls, this module waits for the event itself, so a broker with
//! nothing to recover is running a few round trips after its controller.

mod config;
mod directories;
mod error;
mod first_image;
mod heartbeat;
mod registration;
mod registration_failure;
mod state;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::ClientError;
use klamm_healing::BrokerHealth;
use klamm_io::{Backoff, Io, LogRateLimiter, Monotonic, TaskKind, Tasks, time, watch};
use klamm_metadata::{FEATURES, METADATA_VERSION, VersionRange};
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_quorum::{MetadataUpdate, PublishedImage};
use klamm_raft::LeaderAndEpoch;
use klamm_types::{BrokerEpoch, ErrorCode, Uuid};
use tokio::sync::mpsc;
use tracing::{debug, error, info, warn};

use self::directories::FailedDirectories;
use self::registration_failure::RegistrationFailure;
use crate::controller_channel::ControllerChannel;
use crate::{BrokerSession, broker_registration_tracker};

pub use config::{AdvertisedListener, BrokerLifecycleConfig};
pub use error::BrokerLifecycleError;
pub use first_image::wait_for_first_image;
pub use state::{BrokerState, BrokerStatus};

/// A handle to the lifecycle task. Clones share it.
#[derive(Clone, Debug)]
pub struct BrokerLifecycle {
    commands: mpsc::Sender<Command>,
    status: watch::Receiver<BrokerStatus>,
    session: BrokerSession,
}

#[derive(Clone, Copy, Debug)]
enum Command {
    ReadyToUnfence,
    ReportHealth,
    BeginControlledShutdown,
}

/// The result of the in-flight request.
enum Response {
    Registration(Result<BrokerRegistrationResponse, ClientError>),
    /// A heartbeat's result, and the failed directories that the heartbeat reported.
    Heartbeat(Result<BrokerHeartbeatResponse, ClientError>, Vec<Uuid>),
}

type InFlightRequest = Pin<Box<dyn Future<Output = Response> + Send>>;

struct Lifecycle {
    io: Io,
    config: BrokerLifecycleConfig,
    channel: ControllerChannel,
    status: watch::Sender<BrokerStatus>,
    state: BrokerState,
    epoch: Option<BrokerEpoch>,
    /// Whether the controller has an up-to-date registration of this broker.
    is_registered: bool,
    metadata: Arc<PublishedImage>,
    metadata_updated_at: Monotonic,
    supports_cordoned_directories: bool,
    /// Returns the directory IDs of `cordoned.log.dirs`, which may change while the broker runs.
    cordoned_directories: Box<dyn Fn() -> Vec<Uuid> + Send + Sync>,
    /// The cordoned directories at the time of the last request.
    sent_cordoned: Vec<Uuid>,
    /// Resigns the leadership of all partitions that this broker leads.
    resign_leadership: Arc<dyn Fn() + Send + Sync>,
    is_ready_to_unfence: bool,
    offline: FailedDirectories,
    request: Option<InFlightRequest>,
    /// The send times of the in-flight request and of the last successful heartbeat.
    sent_at: Monotonic,
    acknowledged_at: Option<Monotonic>,
    /// When to send the next request, if none is in flight.
    next_send_at: Monotonic,
    /// Whether the next request must be sent immediately, because the broker's state changed while a request was in flight.
    is_urgent: bool,
    is_handover_pending: bool,
    registration_deadline: Monotonic,
    /// The reason why the broker is not registered yet.
    registration_failure: RegistrationFailure,
    /// The backoff between heartbeats during controlled shutdown. It doubles each time.
    shutdown_backoff: Backoff,
    stale_metadata_warnings: LogRateLimiter,
}

impl BrokerLifecycle {
    /// Starts the lifecycle task. `updates` delivers all metadata changes, `offline` delivers the failed log directories,
    /// and `cordoned` returns the currently cordoned log directories.
    pub fn start(
        io: &Io,
        config: BrokerLifecycleConfig,
        channel: ControllerChannel,
        updates: mpsc::Receiver<MetadataUpdate>,
        offline: watch::Receiver<Vec<Uuid>>,
        cordoned: impl Fn() -> Vec<Uuid> + Send + Sync + 'static,
        resign_leadership: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let scope = io.tasks.child("broker-lifecycle");
        let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
        io.metrics.queue("broker-lifecycle", &command_sender);
        let first = BrokerStatus {
            state: BrokerState::Starting,
            epoch: None,
        };
        let (status, status_receiver) = watch::channel(first);
        let now = io.clock.monotonic();
        let session = config.session.clone();
        let lifecycle = Lifecycle {
            io: io.clone(),
            registration_deadline: now.plus(config.registration_timeout),
            registration_failure: RegistrationFailure::new(now),
            shutdown_backoff: Backoff::without_jitter(SHUTDOWN_BACKOFF_MIN, config.heartbeat_interval),
            config,
            channel,
            status,
            state: BrokerState::Starting,
            epoch: None,
            is_registered: false,
            metadata: Arc::default(),
            metadata_updated_at: now,
            supports_cordoned_directories: false,
            cordoned_directories: Box::new(cordoned),
            sent_cordoned: Vec::new(),
            resign_leadership: Arc::new(resign_leadership),
            is_ready_to_unfence: false,
            offline: FailedDirectories::default(),
            request: None,
            sent_at: now,
            acknowledged_at: None,
            next_send_at: now,
            is_urgent: false,
            is_handover_pending: false,
            stale_metadata_warnings: LogRateLimiter::new(),
        };
        let cancelled = scope.clone();
        scope.spawn(TaskKind::BrokerLifecycle, async move {
            lifecycle.run(commands, updates, offline, &cancelled).await
        });
        Self {
            commands: command_sender,
            status: status_receiver,
            session,
        }
    }

    pub fn session(&self) -> &BrokerSession {
        &self.session
    }

    /// Publishes the broker's health, and sends a heartbeat immediately if the controller must learn of a new fault.
    pub fn set_health(&self, health: BrokerHealth) {
        let before = self.session.health();
        self.session.set_health(health);
        let is_newly_impaired = health.impairment().is_some() && before.impairment().is_none();
        if is_newly_impaired || (health.has_stalled_disk && !before.has_stalled_disk) {
            // If the queue is full, the next regular heartbeat reports the fault.
            let _ = self.commands.try_send(Command::ReportHealth);
        }
    }

    pub fn status(&self) -> BrokerStatus {
        *self.status.borrow()
    }

    /// Returns a receiver for changes of the broker's status. The receiver may skip intermediate values.
    pub fn watch(&self) -> watch::Receiver<BrokerStatus> {
        self.status.clone()
    }

    /// Waits until the broker's metadata contains its own registration. Returns `false` if the broker stops first.
    pub async fn wait_until_caught_up(&self) -> bool {
        self.wait_for_state(BrokerState::Recovery).await
    }

    /// Reports that logs and listeners are open, and waits to be unfenced. Returns `false` if the broker stops first.
    pub async fn unfence(&self) -> bool {
        // Ignore a send error: if the task has exited, the status reports that the broker has stopped.
        let _ = self.commands.send(Command::ReadyToUnfence).await;
        self.wait_for_state(BrokerState::Running).await
    }

    /// Asks the controller to move leadership away and waits until the broker may stop. The caller applies a timeout.
    pub async fn controlled_shutdown(&self) {
        let _ = self.commands.send(Command::BeginControlledShutdown).await;
        let mut status = self.status.clone();
        // The controlled shutdown also counts as complete if the lifecycle task has exited.
        let _ = status
            .wait_for(|status| status.state == BrokerState::ShuttingDown)
            .await;
    }

    async fn wait_for_state(&self, target: BrokerState) -> bool {
        let mut status = self.status.clone();
        let reached = status.wait_for(|status| status.state >= target).await;
        reached.is_ok() && status.borrow().state < BrokerState::PendingControlledShutdown
    }
}

impl Lifecycle {
    async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        mut updates: mpsc::Receiver<MetadataUpdate>,
        mut offline: watch::Receiver<Vec<Uuid>>,
        scope: &Tasks,
    ) -> Result<(), BrokerLifecycleError> {
        self.on_offline(&offline.borrow_and_update().clone());
        let channel = self.channel.clone();
        let mut controller = LeaderAndEpoch::default();
        while self.state != BrokerState::ShuttingDown {
            let now = self.io.clock.monotonic();
            self.check_deadlines(now)?;
            if self.request.is_none() && self.next_send_at <= now {
                self.request = Some(self.start_request());
                self.sent_at = now;
                self.sent_cordoned = self.reportable_cordoned_directories().unwrap_or_default();
            }
            let wake_at = self.next_deadline();
            tokio::select! {
                biased;
                () = scope.cancelled() => break,
                Some(command) = commands.recv() => self.on_command(command),
                Ok(()) = offline.changed() => {
                    let failed = offline.borrow_and_update().clone();
                    self.on_offline(&failed);
                }
                Some(update) = updates.recv() => self.on_metadata(&update),
                result = await_response(&mut self.request) => self.on_response(result),
                // Send a request immediately, because a new controller has this broker's registration but not its heartbeat
                // state.
                () = channel.wait_for_new_controller(&mut controller) => self.send_now(),
                () = self.config.log_mailbox.wait_for_reports() => self.send_now(),
                () = self.config.session.early_failover().wait_for_withdrawal() => self.send_now(),
                () = time::sleep_until(&*self.io.clock, wake_at) => {}
            }
        }
        if self.state != BrokerState::ShuttingDown {
            self.shut_down();
        }
        Ok(())
    }

    fn check_deadlines(&mut self, now: Monotonic) -> Result<(), BrokerLifecycleError> {
        if self.epoch.is_none() && now >= self.registration_deadline {
            let reason = self.registration_failure.reason(&self.channel);
            return Err(BrokerLifecycleError::RegistrationTimeout(reason));
        }
        if self.epoch.is_none() && self.registration_failure.is_due(now) {
            let reason = self.registration_failure.reason(&self.channel);
            warn!(target: TARGET, "{} This broker is not registered yet: {reason}", self.prefix());
        }
        self.offline.check(now)
    }

    fn next_deadline(&self) -> Monotonic {
        let register = self
            .registration_deadline
            .min(self.registration_failure.next_warning_at());
        let register = self.epoch.is_none().then_some(register);
        let send_at = self.request.is_none().then_some(self.next_send_at);
        let directories = self.offline.next_deadline().into_iter();
        let all = directories.chain(register).chain(send_at);
        all.min().unwrap_or(Monotonic(u64::MAX))
    }

    fn start_request(&self) -> InFlightRequest {
        let channel = self.channel.clone();
        match self.epoch.filter(|_| self.is_registered) {
            None => {
                let request = self.build_registration();
                debug!(target: TARGET, "{} Sending broker registration", self.prefix());
                Box::pin(async move {
                    let is_not_controller =
                        |r: &BrokerRegistrationResponse| ErrorCode(r.error_code) == ErrorCode::NOT_CONTROLLER;
                    Response::Registration(channel.send(&request, is_not_controller).await)
                })
            }
            Some(epoch) => {
                let is_running = self.state == BrokerState::Running;
                let is_impaired = self.config.session.health().impairment().is_some();
                let request = self.build_heartbeat(epoch, is_impaired);
                let fallback = self.build_fallback(&request);
                let resign_leadership = self.resign_leadership.clone();
                Box::pin(async move {
                    let is_not_controller =
                        |r: &BrokerHeartbeatResponse| ErrorCode(r.error_code) == ErrorCode::NOT_CONTROLLER;
                    let result = channel
                        .send_with_fallback(&request, fallback.as_ref(), is_not_controller)
                        .await;
                    // A fenced broker has lost its leaderships, even if its metadata does not show that yet. It can be
                    // elected again only after the next heartbeat.
                    if is_running && result.as_ref().is_ok_and(is_fenced) {
                        resign_leadership();
                    }
                    Response::Heartbeat(result, request.offline_log_dirs)
                })
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        match (command, self.state) {
            (Command::ReportHealth, _) => self.send_now(),
            (Command::ReadyToUnfence, _) => {
                self.is_ready_to_unfence = true;
                self.send_now();
            }
            (Command::BeginControlledShutdown, BrokerState::PendingControlledShutdown) => info!(
                target: TARGET,
                "{} Attempted to enter pending controlled shutdown state, but we are already in that state.",
                self.prefix()
            ),
            (Command::BeginControlledShutdown, BrokerState::Running) => {
                info!(target: TARGET, "{} Beginning controlled shutdown.", self.prefix());
                self.transition_to(BrokerState::PendingControlledShutdown);
                self.send_now();
            }
            (Command::BeginControlledShutdown, state) => {
                info!(
                    target: TARGET,
                    "{} Skipping controlled shutdown because we are in state {}.", self.prefix(), state.name()
                );
                self.shut_down();
            }
        }
    }

    fn on_offline(&mut self, failed: &[Uuid]) {
        let until = self.io.clock.monotonic().plus(self.config.directory_failure_timeout);
        self.offline.add(failed, until);
        if self.epoch.is_some() && !failed.is_empty() {
            self.send_now();
        }
    }

    fn on_metadata(&mut self, update: &MetadataUpdate) {
        let id = self.config.node_id;
        let published = &update.published;
        self.metadata = published.clone();
        self.metadata_updated_at = self.io.clock.monotonic();
        self.supports_cordoned_directories = published.image.metadata_version().supports_cordoned_log_dirs();
        let version = published.image.features.metadata_version;
        self.offline.set_version(version, self.config.directories.len());
        // The broker epoch is the offset of the registration. From that offset on, the broker counts as caught up.
        let has_caught_up = self.epoch.is_some_and(|epoch| published.last_offset.0 >= epoch.0);
        if self.state == BrokerState::Starting && has_caught_up {
            self.send_now();
        }
        let is_urgent = broker_registration_tracker::has_entered_controlled_shutdown(&update.delta)
            || broker_registration_tracker::may_change_cordoned_directories(id, &update.delta);
        let expects_queries = self.is_ready_to_unfence && broker_registration_tracker::may_need_logs(&update.delta);
        if (self.state == BrokerState::Running && is_urgent) || expects_queries {
            self.send_now();
        }
        if self.is_registered && broker_registration_tracker::needs_refresh(id, &update.delta) {
            info!(
                target: "org.apache.kafka.image.publisher.BrokerRegistrationTracker",
                "[BrokerRegistrationTracker id={}] Current directory set is empty, but MV supports JBOD. Resending broker \
                 registration.",
                id
            );
            self.is_registered = false;
            self.send_now();
        }
        // Ignore an unregistration record that precedes this broker's registration, because it concerns an earlier
        // incarnation.
        if self.is_registered && has_caught_up && broker_registration_tracker::is_unregistered(id, &update.delta) {
            self.on_unregistered();
        }
    }

    /// Registers again, or shuts down if a controlled shutdown is pending. Unregistration is meant for decommissioned
    /// brokers. Kafka instead rejects an unregistered broker until it restarts, which leaves the broker's partitions
    /// under-replicated.
    fn on_unregistered(&mut self) {
        let prefix = self.prefix();
        let id = self.config.node_id;
        if self.state == BrokerState::PendingControlledShutdown {
            info!(target: TARGET, "{prefix} Broker {id} has been unregistered; shutting down without waiting for the \
                controlled shutdown.");
            return self.shut_down();
        }
        warn!(
            target: TARGET,
            "{prefix} Broker {id} was unregistered while running; registering again. Stop a broker before unregistering it."
        );
        self.is_registered = false;
        self.send_now();
    }

    fn on_response(&mut self, result: Response) {
        self.request = None;
        let succeeded = match result {
            Response::Registration(result) => self.on_registration(result),
            Response::Heartbeat(result, reported) => self.on_heartbeat(result, &reported),
        };
        // Send the next heartbeat immediately if the cordoned directories have changed. Another task applies configuration
        // changes, so the directories may have changed after the last request was built.
        self.is_urgent |= self.reportable_cordoned_directories().unwrap_or_default() != self.sent_cordoned;
        let delay = if succeeded && std::mem::take(&mut self.is_urgent) {
            Duration::ZERO
        } else if succeeded && self.state == BrokerState::PendingControlledShutdown {
            self.shutdown_backoff.next_delay()
        } else {
            // Never retry immediately after a failure.
            self.is_urgent = false;
            self.take_heartbeat_delay(succeeded)
        };
        self.next_send_at = self.io.clock.monotonic().plus(delay);
    }

    fn on_registration(&mut self, result: Result<BrokerRegistrationResponse, ClientError>) -> bool {
        let prefix = self.prefix();
        let id = self.config.node_id;
        match result {
            Ok(response) if response.error_code == 0 => {
                let epoch = BrokerEpoch(response.broker_epoch);
                info!(target: TARGET, "{prefix} Successfully registered broker {id} with broker epoch {epoch}");
                self.epoch = Some(epoch);
                self.is_registered = true;
                self.is_urgent = true;
                self.transition_to(self.state);
                true
            }
            Ok(response) => {
                let code = ErrorCode(response.error_code);
                info!(
                    target: TARGET,
                    "{prefix} Unable to register broker {id} because the controller returned error {code}"
                );
                self.registration_failure.on_rejection(id, code);
                false
            }
            Err(ClientError::Timeout(reason)) => {
                info!(
                    target: TARGET, reason,
                    "{prefix} Unable to register the broker because the RPC got timed out before it could be sent."
                );
                self.registration_failure.on_failure(reason);
                false
            }
            Err(reason) => {
                error!(target: TARGET, "{prefix} Unable to register broker {id}: {reason}");
                self.registration_failure.on_failure(reason.to_string());
                false
            }
        }
    }

    fn on_heartbeat(&mut self, result: Result<BrokerHeartbeatResponse, ClientError>, reported: &[Uuid]) -> bool {
        let prefix = self.prefix();
        let id = self.config.node_id;
        match result {
            Ok(response) if response.error_code == 0 => {
                self.offline.mark_reported(reported);
                let acknowledged_at = self.acknowledged_at.replace(self.sent_at);
                if let Some(acknowledged_at) = acknowledged_at.filter(|_| !is_fenced(&response)) {
                    self.config.session.renew(acknowledged_at);
                }
                self.read_tagged_fields(&response);
                self.advance(&response);
                true
            }
            Ok(response) => {
                let code = ErrorCode(response.error_code);
                warn!(target: TARGET, "{prefix} Broker {id} sent a heartbeat request but received error {code}.");
                if code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED {
                    self.channel.reconnect();
                }
                false
            }
            Err(ClientError::Timeout(reason)) => {
                info!(
                    target: TARGET, reason,
                    "{prefix} Unable to send a heartbeat because the RPC got timed out before it could be sent."
                );
                false
            }
            Err(reason) => {
                error!(target: TARGET, "{prefix} Unable to send broker heartbeat for {id}: {reason}");
                false
            }
        }
    }

    fn advance(&mut self, response: &BrokerHeartbeatResponse) {
        let prefix = self.prefix();
        match self.state {
            BrokerState::Starting if response.is_caught_up => {
                info!(
                    target: TARGET,
                    "{prefix} The broker has caught up. Transitioning from STARTING to RECOVERY."
                );
                self.transition_to(BrokerState::Recovery);
                self.is_urgent |= self.is_ready_to_unfence;
            }
            BrokerState::Starting => debug!(
                target: TARGET,
                "{prefix} The broker is STARTING. Still waiting to catch up with cluster metadata."
            ),
            BrokerState::Recovery if !response.is_fenced => {
                info!(
                    target: TARGET,
                    "{prefix} The broker has been unfenced. Transitioning from RECOVERY to RUNNING."
                );
                self.transition_to(BrokerState::Running);
            }
            BrokerState::Recovery => info!(target: TARGET, "{prefix} The broker is in RECOVERY."),
            BrokerState::PendingControlledShutdown if response.should_shut_down => {
                info!(target: TARGET, "{prefix} The controller has asked us to exit controlled shutdown.");
                self.shut_down();
            }
            BrokerState::PendingControlledShutdown => info!(
                target: TARGET,
                "{prefix} The broker is in PENDING_CONTROLLED_SHUTDOWN state, still waiting for the active controller."
            ),
            BrokerState::NotRunning | BrokerState::Running | BrokerState::ShuttingDown => {}
        }
    }

    fn send_now(&mut self) {
        if self.request.is_some() {
            self.is_urgent = true;
        } else {
            self.next_send_at = self.io.clock.monotonic();
        }
    }

    fn shut_down(&mut self) {
        info!(
            target: TARGET,
            "{} Transitioning from {} to SHUTTING_DOWN.", self.prefix(), self.state.name()
        );
        self.transition_to(BrokerState::ShuttingDown);
    }

    fn transition_to(&mut self, state: BrokerState) {
        self.state = state;
        let epoch = self.epoch;
        self.status.send_replace(BrokerStatus { state, epoch });
    }

    fn prefix(&self) -> String {
        format!("[BrokerLifecycleManager id={}]", self.config.node_id)
    }
}

fn is_fenced(response: &BrokerHeartbeatResponse) -> bool {
    response.error_code == 0 && response.is_fenced
}

/// Waits for the in-flight request. Never completes if there is none.
async fn await_response(request: &mut Option<InFlightRequest>) -> Response {
    match request {
        Some(request) => request.await,
        None => std::future::pending().await,
    }
}

/// Returns every feature that this build supports at a level above 0, including `metadata.version`.
pub(crate) fn supported_features() -> impl Iterator<Item = (&'static str, VersionRange)> {
    let names = std::iter::once(METADATA_VERSION).chain(FEATURES.iter().map(|feature| feature.name));
    names
        .map(|name| (name, VersionRange::supported(name)))
        .filter(|(_, range)| range.max > 0)
}

/// The name of Kafka's logger for the broker lifecycle. Klamm uses the same name because operators' alerts match on it.
const TARGET: &str = "org.apache.kafka.server.BrokerLifecycleManager";
const COMMANDS_MAX: usize = 8;
/// The initial heartbeat backoff during controlled shutdown. It is short because most shutdowns need only one more
/// heartbeat once the other brokers have acknowledged the leader changes.
const SHUTDOWN_BACKOFF_MIN: Duration = Duration::from_millis(50);

#[cfg(test)]
pub(crate) mod tests;
