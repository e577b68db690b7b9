//! The task that drives a [`Raft`]: feeds it events, performs its effects in order and publishes its status.
//!
//! Each event is completed, including its disk effects, before the next is handled. Queued appends are written together
//! and share one sync.
//!
//! The controller and the publisher read the log through [`crate::MetadataReader`] once the task has published the high
//! watermark. The task delivers no records itself, so a slow reader delays no other.

mod disk_jobs;
mod effects;
mod raft_metrics;
#[cfg(test)]
mod tests;
mod voter_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use klamm_io::{BoxFuture, Io, LogRateLimiter, Monotonic, TaskKind, Tasks, time, watch};
use klamm_raft::message::Request;
use klamm_raft::{CommitPoint, Effects, Event, Raft, RaftStart, RequestId, RoleName};
use klamm_types::{LeaderEpoch, NodeId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use self::raft_metrics::RaftMetrics;
use self::voter_changes::DeferredVoterChanges;
use crate::config::QuorumConfig;
use crate::error::QuorumError;
use crate::handle::{Append, Command, ControllerMessage, QuorumHandle, ReplyWithBytes};
use crate::metadata_log::MetadataLog;
use crate::peers::{Payload, PeerResponse, Peers};
use crate::quorum_state_store::QuorumStateStore;
use crate::records::metadata_batch::encode_batches;
use crate::status::{QuorumProgress, QuorumStatus};

/// The state of this node's quorum and its metadata log.
pub struct Quorum {
    io: Io,
    raft: Raft,
    log: Arc<Mutex<MetadataLog>>,
    log_dir: PathBuf,
    /// The last commit point that was passed to the log.
    stored_commit: Option<CommitPoint>,
    state_store: QuorumStateStore,
    peers: Peers,
    pending_replies: BTreeMap<RequestId, oneshot::Sender<ReplyWithBytes>>,
    next_request: u64,
    commands: mpsc::Receiver<Command>,
    controller_messages: mpsc::Receiver<ControllerMessage>,
    responses: mpsc::Receiver<PeerResponse>,
    deferred: DeferredVoterChanges,
    /// Nodes that have refused a connection in `unreachable_epoch`.
    unreachable: Arc<BTreeSet<NodeId>>,
    unreachable_epoch: LeaderEpoch,
    /// The most recent error from contacting another node. It is set only while no leader is known.
    last_peer_error: Option<Arc<str>>,
    /// Set once this node begins to shut down.
    handover: Option<Handover>,
    status: watch::Sender<QuorumStatus>,
    /// The task scope, which is cancelled when this node must stop.
    scope: Tasks,
    disk_full_log: LogRateLimiter,
    metrics: Arc<RaftMetrics>,
}

/// A stopping node's time-limited wait for a new leader.
struct Handover {
    until: Monotonic,
    waiting: Vec<oneshot::Sender<()>>,
}

impl Quorum {
    /// Opens the log, resumes the persisted role and starts the quorum task. When this returns, a single voter is the
    /// leader and has committed the first record of its epoch.
    pub fn start(io: &Io, config: QuorumConfig) -> BoxFuture<'_, Result<QuorumHandle, QuorumError>> {
        Box::pin(Self::open_and_spawn(io, config))
    }

    async fn open_and_spawn(io: &Io, mut config: QuorumConfig) -> Result<QuorumHandle, QuorumError> {
        config.raft.seed = io.random.next_u64();
        let scope = io.tasks.child("quorum");
        let opened = io.disk_threads.run({
            let io = io.clone();
            let config = config.clone();
            move || open(&io, &config)
        });
        let (log, state_store, start) = opened.await?;
        let mut effects = Effects::new();
        let log_dir = log.dir().to_owned();
        let log = Arc::new(Mutex::new(log));
        let metrics = RaftMetrics::register(io, &config.raft);
        let raft = Raft::start(config.raft.clone(), start, now_ms(io), &mut effects)?;
        let (commands_in, commands) = mpsc::channel(COMMANDS_MAX);
        io.metrics.queue("quorum", &commands_in);
        let (controller_messages_in, controller_messages) = mpsc::channel(CONTROLLER_MESSAGES_MAX);
        io.metrics.queue("quorum-controller", &controller_messages_in);
        let has_controller = Arc::new(AtomicBool::new(false));
        let (status, status_out) = watch::channel(build_status(&raft, now_ms(io), None, None));
        let (peers, responses) = Peers::new(io, &scope, &config, log.clone(), &status.borrow());
        let handle = QuorumHandle {
            commands: commands_in,
            controller_messages: controller_messages_in,
            has_controller: has_controller.clone(),
            status: status_out,
            log: log.clone(),
            snapshots: Arc::default(),
            io: io.clone(),
        };
        let mut quorum = Self {
            io: io.clone(),
            raft,
            log,
            log_dir,
            stored_commit: None,
            state_store,
            peers,
            pending_replies: BTreeMap::new(),
            next_request: 0,
            commands,
            controller_messages,
            responses,
            deferred: DeferredVoterChanges::new(has_controller),
            unreachable: Arc::default(),
            unreachable_epoch: LeaderEpoch::default(),
            last_peer_error: None,
            handover: None,
            status,
            scope: scope.clone(),
            disk_full_log: LogRateLimiter::new(),
            metrics,
        };
        quorum.apply_effects(effects, &Payload::Empty).await?;
        scope.spawn(TaskKind::Quorum, async move {
            match quorum.run().await {
                // The node is stopping, and the unwritten data was never acknowledged.
                Err(error) if error.is_shortage() => Ok(()),
                result => result,
            }
        });
        Ok(handle)
    }

    async fn run(mut self) -> Result<(), QuorumError> {
        let scope = self.scope.clone();
        let mut cleaning = time::interval(CLEANING_INTERVAL);
        let clock = self.io.clock.clone();
        loop {
            self.release_unless_leading().await?;
            let handover_deadline = self.poll_handover();
            let deadline = self.raft.next_deadline().map(at_ms);
            // Also wake up at the fetch deadline. On an observer, the fetch timeout causes no Raft event, but it changes
            // the quorum status, which determines the node's readiness.
            let fetch_deadline = self
                .raft
                .fetch_deadline()
                .filter(|_| self.status.borrow().has_live_leader)
                .map(at_ms);
            tokio::select! {
                biased;
                () = scope.cancelled() => break,
                Some(response) = self.responses.recv() => self.on_response(response).await?,
                Some(message) = self.controller_messages.recv() => self.on_controller_messages(message).await?,
                Some(command) = self.commands.recv() => self.on_command(command).await?,
                () = sleep_until(&*clock, deadline), if deadline.is_some() => self.handle(Event::Tick).await?,
                () = sleep_until(&*clock, fetch_deadline), if fetch_deadline.is_some() => self.publish(),
                () = sleep_until(&*clock, handover_deadline), if handover_deadline.is_some() => {}
                () = cleaning.tick() => self.clean().await?,
            }
        }
        self.stop().await
    }

    /// Notifies the voters that they need another leader. Returns the deadline of the handover.
    async fn start_handover(&mut self, reply: Option<oneshot::Sender<()>>) -> Result<Monotonic, QuorumError> {
        let until = self.io.clock.monotonic().plus(SUCCESSOR_WAIT_MAX);
        let waiting = Vec::new();
        let handover = self.handover.get_or_insert(Handover { until, waiting });
        handover.waiting.extend(reply);
        let until = handover.until;
        self.handle(Event::Shutdown).await?;
        Ok(until)
    }

    /// Completes the handover if there is a new leader or the deadline has passed. Otherwise returns the deadline.
    fn poll_handover(&mut self) -> Option<Monotonic> {
        let handover = self.handover.as_mut();
        let handover = handover.filter(|handover| !handover.waiting.is_empty())?;
        if !self.raft.may_stop() && self.io.clock.monotonic() < handover.until {
            return Some(handover.until);
        }
        for reply in handover.waiting.drain(..) {
            // Ignore a send error, because the caller may have stopped waiting.
            let _ = reply.send(());
        }
        None
    }

    /// Closes the log after waiting briefly for a new leader, unless the handover already took place.
    async fn stop(mut self) -> Result<(), QuorumError> {
        let end = self.start_handover(None).await?;
        self.release_unless_leading().await?;
        let clock = self.io.clock.clone();
        while !self.raft.may_stop() && self.raft.next_deadline().is_some() {
            tokio::select! {
                biased;
                Some(response) = self.responses.recv() => self.on_response(response).await?,
                Some(message) = self.controller_messages.recv() => self.on_controller_messages(message).await?,
                Some(command) = self.commands.recv() => self.on_command(command).await?,
                () = time::sleep_until(&*clock, end) => break,
            }
        }
        let log = self.log.clone();
        self.io.disk_threads.run(move || log.lock().close()).await
    }

    async fn on_response(&mut self, mut response: PeerResponse) -> Result<(), QuorumError> {
        // The leader of an earlier epoch may lack records that were committed after the request was sent.
        if let Some((epoch, error)) = response.fatal.take()
            && epoch == self.raft.epoch()
        {
            return Err(*error);
        }
        if let Some((node, is_reachable)) = response.reachability {
            self.record_reachability(node, is_reachable);
        }
        if let Some(last_peer_error) = &response.peer_error {
            self.last_peer_error = Some(last_peer_error.as_str().into());
        }
        match self.defer_response(response) {
            Some(response) => self.handle_with(response.event, response.payload).await,
            None => Ok(()),
        }
    }

    fn record_reachability(&mut self, node: NodeId, is_reachable: bool) {
        self.reset_unreachable_in_new_epoch();
        let nodes = &mut self.unreachable;
        if is_reachable == nodes.contains(&node) {
            let nodes = Arc::make_mut(nodes);
            let _ = if is_reachable {
                nodes.remove(&node)
            } else {
                nodes.insert(node)
            };
        }
    }

    /// Clears the set of unreachable nodes when a new epoch starts, because those nodes may have restarted since they were
    /// last contacted.
    fn reset_unreachable_in_new_epoch(&mut self) {
        if self.unreachable_epoch != self.raft.epoch() {
            self.unreachable_epoch = self.raft.epoch();
            self.unreachable = Arc::default();
        }
    }

    /// Writes all queued batches together, then handles queued commands, so that a busy controller cannot starve them.
    async fn on_controller_messages(&mut self, first: ControllerMessage) -> Result<(), QuorumError> {
        let mut batches = Vec::new();
        let mut next = Some(first);
        while let Some(message) = next {
            match message {
                ControllerMessage::Append(append) => match self.accept(append) {
                    Some(accepted) => batches.extend(accepted),
                    None => {
                        // Accepted batches must be written before the next event.
                        self.append(std::mem::take(&mut batches)).await?;
                        let epoch = self.raft.epoch();
                        self.handle(Event::Resign { epoch }).await?;
                    }
                },
                ControllerMessage::HoldAcknowledged(hold) => {
                    self.append(std::mem::take(&mut batches)).await?;
                    self.on_hold_acknowledged(hold).await?;
                }
            }
            next = self.controller_messages.try_recv().ok();
        }
        self.append(batches).await?;
        for _ in 0..COMMANDS_MAX {
            let Ok(command) = self.commands.try_recv() else { break };
            self.on_command(command).await?;
        }
        Ok(())
    }

    async fn on_command(&mut self, command: Command) -> Result<(), QuorumError> {
        match self.defer_command(command) {
            Some(command) => self.execute_command(command).await,
            None => Ok(()),
        }
    }

    async fn execute_command(&mut self, command: Command) -> Result<(), QuorumError> {
        match command {
            Command::VotersBefore(end, reply) => {
                let voters = self.raft.membership().voters_before(end).cloned();
                // Ignore a send error, because the caller may have stopped waiting.
                let _ = reply.send((self.raft.membership().kraft_version_before(end), voters));
            }
            Command::SnapshotTaken(id, size_bytes) => {
                // Register the snapshot with the log and with Raft in one step, because the log must not start at a
                // snapshot that is unknown to Raft.
                if self.with_log(move |log| log.add_snapshot(id, size_bytes)).await? {
                    self.handle(Event::SnapshotTaken { id, size_bytes }).await?;
                }
            }
            Command::Request(cluster_id, request, reply) => {
                if let Request::Fetch(fetch) = &request {
                    // A Fetch request proves that its sender is running, so mark the sender as reachable. This node may not
                    // have contacted the sender since the sender last refused a connection.
                    self.record_reachability(fetch.replica.id, true);
                }
                let id = RequestId(self.next_request);
                self.next_request += 1;
                self.pending_replies.insert(id, reply);
                self.handle(Event::Request {
                    id,
                    cluster_id,
                    request,
                })
                .await?;
            }
            Command::UpgradeKRaftVersion {
                version,
                validate_only,
                reply,
            } => {
                let mut effects = Effects::new();
                let epoch = self.raft.epoch();
                let now = now_ms(&self.io);
                let upgraded = self
                    .raft
                    .upgrade_kraft_version(now, epoch, version, validate_only, &mut effects);
                self.apply_effects(effects, &Payload::Empty).await?;
                // Ignore a send error, because the caller may have stopped waiting.
                let _ = reply.send(upgraded);
            }
            Command::Handover(reply) => {
                self.start_handover(Some(reply)).await?;
            }
            Command::Progress(reply) => {
                // Ignore a send error, because the caller may have stopped waiting.
                let _ = reply.send(QuorumProgress {
                    voters: self.raft.voters_progress(),
                    observers: self.raft.observers_progress(),
                    now_ms: now_ms(&self.io),
                });
            }
        }
        Ok(())
    }

    /// Returns the batches of an append. An oversized append is split and is then not atomic, as in Kafka.
    ///
    /// The list is empty if this node no longer leads the append's epoch; the controller learns of that from the status.
    /// Returns `None` if another record was appended first, so that the append's offsets are wrong. Pausing the controller
    /// during voter changes normally prevents this.
    fn accept(&mut self, append: Append) -> Option<Vec<Vec<u8>>> {
        let Append {
            epoch,
            base_offset,
            records,
        } = append;
        let is_leader = self.raft.is_leader() && self.raft.epoch() == epoch;
        if is_leader && self.raft.log().end().offset != base_offset {
            warn!(
                epoch = epoch.0,
                "resigning leadership: the voter set changed while the controller was generating records"
            );
            return None;
        }
        match self.raft.propose(epoch, records.len()) {
            Ok(_) => {
                self.metrics.record_append(records.len(), self.raft.log().end().offset);
                Some(encode_batches(base_offset, epoch, self.io.clock.wall(), &records))
            }
            Err(_) => Some(Vec::new()),
        }
    }

    /// Writes batches, lets them be fetched, syncs once, and raises the high watermark.
    async fn append(&mut self, batches: Vec<Vec<u8>>) -> Result<(), QuorumError> {
        if batches.is_empty() {
            return Ok(());
        }
        let epoch = self.raft.epoch();
        self.with_log(move |log| log.append(&batches, epoch)).await?;
        // Let the followers fetch the batches now, so that they sync in parallel with this node.
        if self.raft.membership().voters().len() > 1 {
            self.handle(Event::Appended).await?;
        }
        let end = self.with_log(|log| log.flush()).await?;
        self.handle(Event::Flushed { end }).await
    }

    async fn handle(&mut self, event: Event) -> Result<(), QuorumError> {
        self.handle_with(event, Payload::Empty).await
    }

    async fn handle_with(&mut self, event: Event, payload: Payload) -> Result<(), QuorumError> {
        let mut effects = Effects::new();
        self.raft.handle(now_ms(&self.io), event, &mut effects);
        self.apply_effects(effects, &payload).await
    }

    /// Performs the effects and their follow-up events, then publishes the status and stores the high watermark.
    async fn apply_effects(&mut self, effects: Effects, payload: &Payload) -> Result<(), QuorumError> {
        let next = self.perform(effects, payload).await?;
        self.handle_follow_ups(next).await?;
        self.publish();
        if let Some(point) = self.raft.log().commit_point()
            && self.stored_commit.replace(point) != Some(point)
        {
            self.with_log(move |log| log.record_commit(point)).await?;
        }
        Ok(())
    }

    /// Handles follow-up events until there are none left.
    async fn handle_follow_ups(&mut self, mut next: Option<Event>) -> Result<(), QuorumError> {
        while let Some(event) = next {
            let mut effects = Effects::new();
            self.raft.handle(now_ms(&self.io), event, &mut effects);
            next = self.perform(effects, &Payload::Empty).await?;
        }
        Ok(())
    }

    fn publish(&mut self) {
        self.metrics.record_state(&self.raft);
        self.reset_unreachable_in_new_epoch();
        let mut status = build_status(
            &self.raft,
            now_ms(&self.io),
            self.deferred.hold(),
            Some(&self.status.borrow()),
        );
        status.unreachable = self.unreachable.clone();
        if status.leader.leader.is_some() {
            self.last_peer_error = None;
        }
        status.last_peer_error = self.last_peer_error.clone();
        if !Arc::ptr_eq(&self.status.borrow().voters, &status.voters) {
            let voters: Vec<String> = status.voters.ids().iter().map(ToString::to_string).collect();
            info!(voters = voters.join(","), "the voter set of the quorum has changed");
        }
        self.status.send_if_modified(|published| {
            published.contacted_at = status.contacted_at;
            let has_changed = *published != status;
            *published = status;
            has_changed
        });
    }

    /// Deletes the segments and snapshots that retention no longer keeps.
    async fn clean(&mut self) -> Result<(), QuorumError> {
        let Some(high_watermark) = self.raft.log().high_watermark() else {
            return Ok(());
        };
        let now = self.io.clock.wall();
        let start = self.with_log(move |log| log.clean(now, high_watermark)).await?;
        if start > self.raft.log().start() {
            self.handle(Event::LogStartAdvanced { start }).await?;
        }
        Ok(())
    }

    /// Runs a job on the metadata log. If the disk is full, the job restarts from the beginning, so at most one step of the
    /// job may need disk space.
    async fn with_log<T: Send + 'static>(
        &self,
        job: impl Fn(&mut MetadataLog) -> Result<T, QuorumError> + Send + Sync + 'static,
    ) -> Result<T, QuorumError> {
        let log = self.log.clone();
        self.run_disk_job(move || job(&mut log.lock())).await
    }
}

/// Reads everything from disk that is needed to start Raft.
fn open(io: &Io, config: &QuorumConfig) -> Result<(MetadataLog, QuorumStateStore, RaftStart), QuorumError> {
    crate::recovery::check_finished(&*io.disk, &config.metadata_dir)?;
    let may_vote = config.raft.can_become_voter;
    let mut log = MetadataLog::open(io, &config.metadata_dir, config.log, may_vote)?;
    // Sync the log, because a killed process may have left unsynced data that Raft treats as durable from now on.
    log.mark_durable()?;
    let mut state_store = QuorumStateStore::new(io.disk.clone(), log.dir());
    if config.has_state_backup {
        state_store.enable_backup(log.view().end().epoch)?;
    }
    let mut start = RaftStart {
        election: state_store.read()?,
        log: log.view(),
        commit_points: log.commit_points(),
        ..Default::default()
    };
    log.replay_control(&mut start)?;
    Ok((log, state_store, start))
}

/// Builds the status, sharing unchanged allocations with `previous`.
fn build_status(raft: &Raft, now_ms: u64, hold: Option<u64>, previous: Option<&QuorumStatus>) -> QuorumStatus {
    let voters = previous.filter(|previous| *previous.voters == *raft.membership().voters());
    let endpoints = previous.filter(|previous| *previous.leader_endpoints == raft.leader_endpoints());
    QuorumStatus {
        leader: raft.leader_and_epoch(),
        leader_endpoints: endpoints.map_or_else(
            || Arc::new(raft.leader_endpoints().to_vec()),
            |previous| previous.leader_endpoints.clone(),
        ),
        is_leader: raft.is_leader(),
        has_resigned: raft.role() == RoleName::Resigned,
        has_live_leader: raft.has_live_leader(now_ms),
        contacted_at: raft.contacted_at().map(at_ms),
        high_watermark: raft.log().high_watermark(),
        reported_high_watermark: raft.log().reported_high_watermark(),
        end: raft.log().end(),
        kraft_version: raft.membership().kraft_version(),
        voters: voters.map_or_else(
            || Arc::new(raft.membership().voters().clone()),
            |previous| previous.voters.clone(),
        ),
        unreachable: Arc::default(),
        close_times: previous
            .map(|previous| previous.close_times.clone())
            .unwrap_or_default(),
        combined_consent: previous
            .map(|previous| previous.combined_consent.clone())
            .unwrap_or_default(),
        last_peer_error: None,
        hold,
        disk_blocked_since: None,
        has_disk_shortage: false,
    }
}

fn now_ms(io: &Io) -> u64 {
    io.clock.monotonic().0 / NANOS_PER_MS
}

/// Converts a time in milliseconds to a monotonic time.
fn at_ms(ms: u64) -> Monotonic {
    Monotonic(ms.saturating_mul(NANOS_PER_MS))
}

async fn sleep_until(clock: &dyn klamm_io::Clock, deadline: Option<Monotonic>) {
    if let Some(deadline) = deadline {
        time::sleep_until(clock, deadline).await;
    }
}

const NANOS_PER_MS: u64 = 1_000_000;
/// Capacity of the command queue.
const COMMANDS_MAX: usize = 64;
/// The capacity of the controller's message queue. The queue must hold the controller's in-flight batches, plus the extra
/// batches and the acknowledgement that the controller sends when it pauses for a voter change.
const CONTROLLER_MESSAGES_MAX: usize = 16;
const _: () = assert!(CONTROLLER_MESSAGES_MAX > crate::controller::IN_FLIGHT_MAX);
/// The interval of retention checks, as in Kafka.
const CLEANING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a stopping leader waits for its successor.
const SUCCESSOR_WAIT_MAX: Duration = Duration::from_secs(2);
const _: () = assert!(SUCCESSOR_WAIT_MAX.as_millis() < crate::handle::HANDOVER_WAIT_MAX.as_millis());
