//! Runs the controller, which is active while this node leads the quorum and a standby otherwise.
//!
//! The active controller processes all queued requests in order and passes their records to the quorum as one batch. It
//! continues on top of the uncommitted state while the batch is replicated. A response is sent once everything that the
//! request saw is committed. Losing leadership rolls back the uncommitted records.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use klamm_controller::{
    Activation, Connectivity, ConnectivityChange, Controller, ControllerCall, ControllerConfig, ControllerRequest,
    ControllerResponse, RequestContext,
};
use klamm_io::metrics::Counter;
use klamm_io::{Clock, Io, Monotonic, SteadyClock, TaskKind, Tasks, time, watch};
use klamm_machine::Machine;
use klamm_protocol::MetadataRecord;
use klamm_raft::LeaderAndEpoch;
use klamm_types::{LeaderEpoch, NodeId, Offset};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, info};

use crate::crash_check::has_exited;
use crate::election_wait;
use crate::error::QuorumError;
use crate::failover_log::FailoverLog;
use crate::handle::{Append, QuorumHandle};
use crate::metadata_reader::{CommittedData, MetadataReader};
use crate::metrics::{ElectionGauges, UNCLEAN_ELECTIONS, count_unclean_elections};
use crate::records::metadata_batch::encode_record;
use crate::registration_log::RegistrationLog;
use crate::status::QuorumStatus;

/// A handle to this node's controller. Clones share it.
#[derive(Clone, Debug)]
pub struct ControllerHandle {
    calls: mpsc::Sender<Call>,
    clock: Arc<dyn Clock>,
    elections_deadline: Arc<Mutex<Option<Monotonic>>>,
}

/// The reason why a request produced no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControllerError {
    /// This node is not the active controller, or lost leadership before the result was committed.
    #[error("this node is not the active controller")]
    NotController,
    /// The client's timeout expired while the request was queued.
    #[error("the request timed out in the controller's queue")]
    TimedOut,
    /// The request's records cannot be encoded or applied. The cause is either a bug or a request value that no record can
    /// hold.
    #[error("the request produced metadata records that cannot be encoded or applied")]
    InvalidRecords,
}

type CallResult = Result<ControllerResponse, ControllerError>;
type ReplySender = oneshot::Sender<CallResult>;

#[derive(Debug)]
struct Call {
    request: ControllerRequest,
    /// The client's deadline.
    deadline: Option<Monotonic>,
    reply: ReplySender,
}

impl From<ConnectivityChange> for Call {
    fn from(change: ConnectivityChange) -> Self {
        Self {
            request: ControllerRequest::new(0, ControllerCall::ConnectivityChange(change)),
            deadline: None,
            reply: oneshot::channel().0,
        }
    }
}

struct Driver {
    io: Io,
    quorum: QuorumHandle,
    status: watch::Receiver<QuorumStatus>,
    reader: MetadataReader,
    controller: Controller,
    config: ControllerConfig,
    activation: Activation,
    calls: mpsc::Receiver<Call>,
    own_calls: mpsc::WeakSender<Call>,
    active: Option<ActiveState>,
    /// The last other leader that this node has followed.
    predecessor: LeaderAndEpoch,
    /// The hold (a pause for a voter change) that the controller has acknowledged. No requests are processed while it is
    /// set.
    hold: Option<u64>,
    /// All records below this offset are replayed and committed.
    committed: Offset,
    registration_log: RegistrationLog,
    failover_log: FailoverLog,
    clock: SteadyClock,
    election_gauges: ElectionGauges,
    elections_deadline: Arc<Mutex<Option<Monotonic>>>,
    unclean_elections: Counter,
}

/// The state that only an active controller has.
struct ActiveState {
    epoch: LeaderEpoch,
    /// The offset of the next record.
    next_offset: Offset,
    /// The end offsets of the uncommitted batches.
    in_flight: VecDeque<Offset>,
    /// Pending responses, ordered by the offset that must be committed first.
    waiting: VecDeque<PendingResponse>,
    /// Nodes that have refused a connection from the quorum.
    unreachable: Arc<BTreeSet<NodeId>>,
}

struct PendingResponse {
    end: Offset,
    response: ControllerResponse,
    /// The channel for the response, or `None` for the driver's internal requests.
    reply: Option<ReplySender>,
}

impl ControllerHandle {
    /// Starts the controller on a thread of its own. A decision about a million partitions takes longer than the quorum's
    /// fetch timeout. If it blocked the quorum's task, each new leader would lose its leadership over the same decision.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(
        io: &Io,
        quorum: QuorumHandle,
        config: ControllerConfig,
        activation: Activation,
    ) -> std::io::Result<Self> {
        let thread = Arc::new(io.network_threads("klamm-control", 1, io.tasks.child("controller"))?);
        quorum.attach_controller();
        let (calls_in, calls) = mpsc::channel(CALLS_MAX);
        io.metrics.queue("controller", &calls_in);
        let driver = Driver {
            io: io.clone(),
            status: quorum.watch(),
            reader: MetadataReader::new(quorum.clone()),
            controller: Controller::new(config.clone(), Default::default()),
            quorum,
            config,
            activation,
            calls,
            own_calls: calls_in.downgrade(),
            active: None,
            predecessor: LeaderAndEpoch::default(),
            hold: None,
            committed: Offset::ZERO,
            registration_log: RegistrationLog::default(),
            failover_log: FailoverLog::new(&io.metrics),
            clock: SteadyClock::new(&*io.clock),
            election_gauges: ElectionGauges::new(&io.metrics),
            elections_deadline: Arc::default(),
            unclean_elections: io.metrics.counter(&UNCLEAN_ELECTIONS, Vec::new()),
        };
        let elections_deadline = driver.elections_deadline.clone();
        let own_thread = thread.clone();
        thread.spawn(0, TaskKind::Controller, |scope| async move {
            // The thread stops when this task ends.
            let _own_thread = own_thread;
            driver.run(&scope).await
        });
        Ok(Self {
            calls: calls_in,
            elections_deadline,
            clock: io.clock.clone(),
        })
    }

    /// Submits a request and waits until its result is committed. Also waits while the queue is full.
    pub async fn call(&self, request: ControllerRequest) -> Result<ControllerResponse, ControllerError> {
        match request.call {
            ControllerCall::ElectLeaders(_) => Box::pin(election_wait::elect(self, &*self.clock, request)).await,
            _ => self.submit(request, self.clock.monotonic()).await,
        }
    }

    pub(crate) async fn submit(&self, request: ControllerRequest, received_at: Monotonic) -> CallResult {
        let (reply, receiver) = oneshot::channel();
        let deadline = request.call.client_timeout().map(|timeout| received_at.plus(timeout));
        let sent = self
            .calls
            .send(Call {
                request,
                deadline,
                reply,
            })
            .await;
        sent.map_err(|_| ControllerError::NotController)?;
        receiver.await.unwrap_or(Err(ControllerError::NotController))
    }

    /// Returns the time until the last election that waits for logs takes place, or `None` if no election waits.
    pub fn election_wait(&self) -> Option<Duration> {
        let deadline = (*self.elections_deadline.lock())?;
        Some(deadline.since(self.clock.monotonic()))
    }

    /// Reports a change in a node's connections. If the queue is full the report is dropped, and the controller relies
    /// on the session timeout.
    pub fn report_connectivity(&self, change: ConnectivityChange) {
        // Fetches continue while the controller is blocked, and must not fill its queue.
        if change.connectivity == Connectivity::Fetching && self.calls.capacity() < CALLS_MAX / 2 {
            return;
        }
        let _ = self.calls.try_send(change.into());
    }
}

impl Driver {
    async fn run(mut self, scope: &Tasks) -> Result<(), QuorumError> {
        loop {
            self.election_gauges.update(&self.controller);
            let elections_deadline = self.controller.delayed_elections_deadline();
            *self.elections_deadline.lock() = elections_deadline.map(|due| self.clock.monotonic_at(due));
            let can_decide = self.can_decide();
            let deadline = self.deadline();
            let clock = self.io.clock.clone();
            tokio::select! {
                biased;
                changed = self.status.changed() => match changed {
                    Ok(()) => self.on_status()?,
                    Err(_) => break,
                },
                committed = self.reader.next(), if self.active.is_none() => match committed? {
                    Some(committed) => self.replay(committed)?,
                    None => break,
                },
                Some(call) = self.calls.recv(), if can_decide => self.on_calls(call)?,
                () = sleep_until(&*clock, deadline), if can_decide && deadline.is_some() => self.on_deadline()?,
                () = scope.cancelled() => break,
            }
        }
        self.step_down();
        Ok(())
    }

    /// Returns whether the controller may take requests from its queue. A standby always takes requests, in order to reject
    /// them. An active controller leaves requests queued while too many batches are in flight or a voter change is pending.
    fn can_decide(&self) -> bool {
        self.in_flight() < IN_FLIGHT_MAX && self.hold.is_none()
    }

    fn in_flight(&self) -> usize {
        self.active.as_ref().map_or(0, |active| active.in_flight.len())
    }

    fn deadline(&self) -> Option<Monotonic> {
        self.active.as_ref()?;
        self.controller.next_deadline().map(|due| self.clock.monotonic_at(due))
    }

    fn on_status(&mut self) -> Result<(), QuorumError> {
        let status = self.status.borrow_and_update().clone();
        if status.leader.leader.is_some_and(|id| id != self.config.node_id) {
            self.predecessor = status.leader;
        }
        match &self.active {
            Some(active) if !status.is_leader || status.leader.epoch != active.epoch => self.step_down(),
            Some(_) => {
                self.skip_control_records(status.end.offset);
                self.commit(status.high_watermark);
                self.report_unreachable(&status)?;
            }
            None => self.activate_if_caught_up(&status)?,
        }
        if let Some(hold) = status.hold.filter(|hold| self.hold != Some(*hold)) {
            self.decide_before_hold()?;
            self.quorum.acknowledge_hold(hold);
        }
        self.hold = status.hold;
        Ok(())
    }

    /// Processes one round of queued requests before the controller pauses for a voter change, so that repeated voter
    /// changes cannot starve client requests.
    fn decide_before_hold(&mut self) -> Result<(), QuorumError> {
        if self.in_flight() >= IN_FLIGHT_MAX {
            return Ok(());
        }
        if self.deadline().is_some_and(|due| due <= self.io.clock.monotonic()) {
            self.on_deadline()?;
        }
        match self.calls.try_recv() {
            Ok(call) => self.on_calls(call),
            Err(_) => Ok(()),
        }
    }

    /// Advances the next offset past the control records that the quorum appended for a voter change.
    fn skip_control_records(&mut self, end: Offset) {
        if let Some(active) = &mut self.active {
            active.next_offset = active.next_offset.max(end);
        }
    }

    fn commit(&mut self, high_watermark: Option<Offset>) {
        let (Some(active), Some(high_watermark)) = (&mut self.active, high_watermark) else {
            return;
        };
        let committed = self.committed;
        let next = active.next_offset;
        assert!(
            (committed..=next).contains(&high_watermark),
            "the high watermark {high_watermark} is outside the range from committed offset {committed} to next offset {next}"
        );
        self.committed = high_watermark;
        self.controller.commit(high_watermark);
        while active.in_flight.front().is_some_and(|end| *end <= high_watermark) {
            active.in_flight.pop_front();
        }
        active.send_responses(high_watermark);
    }

    /// Applies records written by another controller, or by this one in an earlier epoch.
    fn replay(&mut self, committed: CommittedData) -> Result<(), QuorumError> {
        match committed {
            CommittedData::Snapshot(id, snapshot) => {
                self.controller = Controller::new(self.config.clone(), snapshot.image.clone());
                self.committed = id.offset;
            }
            CommittedData::Batches(batches) => {
                for batch in batches {
                    self.controller.set_append_time(batch.timestamp);
                    for (offset, record) in (batch.base_offset.0..).map(Offset).zip(&batch.records) {
                        self.controller.replay(offset, record);
                    }
                    self.controller.commit(batch.next_offset);
                    self.committed = batch.next_offset;
                }
                check_fault(&self.controller)?;
            }
        }
        let status = self.status.borrow().clone();
        self.activate_if_caught_up(&status)
    }

    /// Becomes the active controller if this node leads and has replayed the whole log.
    fn activate_if_caught_up(&mut self, status: &QuorumStatus) -> Result<(), QuorumError> {
        // A hold (a requested pause for a voter change) blocks activation only after this controller has acknowledged it.
        // Until then, the deferred voter change waits for the records that activation produces.
        let is_held = status.hold.is_some() && status.hold == self.hold;
        if self.active.is_some() || !status.is_leader || is_held || self.committed != status.end.offset {
            return Ok(());
        }
        info!(epoch = status.leader.epoch.0, "becoming the active controller");
        self.active = Some(ActiveState {
            epoch: status.leader.epoch,
            next_offset: status.end.offset,
            in_flight: VecDeque::new(),
            waiting: VecDeque::new(),
            unreachable: Arc::default(),
        });
        let call = ControllerCall::Activate(self.activation.clone());
        self.decide_internal(call)?;
        let predecessor = std::mem::take(&mut self.predecessor);
        let has_consent = status.combined_consent.is_given_by(predecessor);
        if let Some(node) = predecessor.leader.filter(|_| has_consent) {
            let connectivity = Connectivity::Replaced;
            let change = ConnectivityChange { node, connectivity };
            self.decide_internal(ControllerCall::ConnectivityChange(change))?;
        }
        self.report_unreachable(status)
    }

    /// Reports how this node's connections to newly unreachable nodes ended, because a former controller's broker has none to close.
    fn report_unreachable(&mut self, status: &QuorumStatus) -> Result<(), QuorumError> {
        let Some(active) = &mut self.active else {
            return Ok(());
        };
        let previous = std::mem::replace(&mut active.unreachable, status.unreachable.clone());
        for &node in status.unreachable.difference(&previous) {
            if !self.controller.has_heartbeat_from(node) {
                let connectivity = status.close_times.connectivity(&self.io, node);
                let change = ConnectivityChange { node, connectivity };
                self.decide_internal(ControllerCall::ConnectivityChange(change))?;
            }
        }
        Ok(())
    }

    /// Probes a broker that has disconnected without consent to early failover, and reports if it has exited.
    fn check_exit(&self, call: &ControllerCall) {
        if let ControllerCall::ConnectivityChange(ConnectivityChange { node, connectivity }) = *call
            && connectivity == Connectivity::Disconnected
            && self.active.is_some()
            && let Some(broker) = self.controller.broker_without_consent(node).cloned()
            && let Some(calls) = self.own_calls.upgrade()
        {
            let io = self.io.clone();
            self.io.tasks.spawn(TaskKind::Client, async move {
                if has_exited(&io, &broker).await {
                    let connectivity = Connectivity::Exited;
                    // An error means that the node stops.
                    let _ = calls.send(ConnectivityChange { node, connectivity }.into()).await;
                }
            });
        }
    }

    fn on_deadline(&mut self) -> Result<(), QuorumError> {
        self.decide_internal(ControllerCall::Deadline)
    }

    fn decide_internal(&mut self, call: ControllerCall) -> Result<(), QuorumError> {
        let context = RequestContext::new(0);
        let mut records = Vec::new();
        self.decide(ControllerRequest { context, call }, None, &mut records)?;
        self.append(records);
        Ok(())
    }

    /// Processes queued requests until the queue is empty or the batch is full.
    fn on_calls(&mut self, first: Call) -> Result<(), QuorumError> {
        let mut records = Vec::new();
        let mut next = Some(first);
        let mut decided = 0;
        while let Some(Call {
            request,
            deadline,
            reply,
        }) = next
        {
            // Reject a request whose deadline has passed. The client has already seen the request fail, so it must not take
            // effect now.
            if deadline.is_some_and(|deadline| deadline <= self.io.clock.monotonic()) {
                // Ignore a send error, because the caller may have stopped waiting for the response.
                let _ = reply.send(Err(ControllerError::TimedOut));
            } else {
                self.decide(request, Some(reply), &mut records)?;
            }
            decided += 1;
            let has_capacity = decided < CALLS_PER_BATCH_MAX && records.len() < RECORDS_PER_BATCH_MAX;
            next = if has_capacity { self.calls.try_recv().ok() } else { None };
        }
        self.append(records);
        Ok(())
    }

    fn decide(
        &mut self,
        mut request: ControllerRequest,
        reply: Option<ReplySender>,
        records: &mut Vec<Vec<u8>>,
    ) -> Result<(), QuorumError> {
        self.check_exit(&request.call);
        let Some(active) = &mut self.active else {
            if let Some(reply) = reply {
                // Ignore a send error, because the caller may have stopped waiting for the response.
                let _ = reply.send(Err(ControllerError::NotController));
            }
            return Ok(());
        };
        request.context.next_offset = active.next_offset;
        {
            let status = self.status.borrow();
            request.context.kraft_version = status.kraft_version.level();
            request.context.voters = status.voters.ids();
        }
        request.context.seed = self.io.random.next_u64();
        request.context.wall_time = self.io.clock.wall();
        let now = self.clock.now(&*self.io.clock);
        let is_deadline = matches!(request.call, ControllerCall::Deadline);
        let outcome = self.controller.decide(now, request);
        if is_deadline && outcome.events.is_empty() {
            FailoverLog::log_session_timeout(&outcome.records);
        }
        self.failover_log.log(&outcome.events);
        self.registration_log.log(&outcome.events, self.io.clock.monotonic());
        let written = replay_decided(&mut self.controller, active.next_offset, &outcome.records);
        match (written, reply) {
            (Ok(encoded), reply) => {
                self.unclean_elections.add(count_unclean_elections(&outcome.records));
                active.next_offset += i64::try_from(encoded.len()).unwrap_or(i64::MAX);
                active.waiting.push_back(PendingResponse {
                    end: active.next_offset,
                    response: outcome.response,
                    reply,
                });
                records.extend(encoded);
                Ok(())
            }
            // Fail only the request, not the controller task. Otherwise the client's retries would crash one controller
            // after another.
            (Err(error), Some(reply)) => {
                error!(%error, "rejecting a request whose metadata records cannot be encoded or applied");
                // Ignore a send error, because the caller may have stopped waiting for the response.
                let _ = reply.send(Err(ControllerError::InvalidRecords));
                Ok(())
            }
            (Err(error), None) => Err(error),
        }
    }

    /// Passes the records to the quorum and sends the responses that depend on no uncommitted record.
    fn append(&mut self, records: Vec<Vec<u8>>) {
        let Some(active) = &mut self.active else {
            return;
        };
        if !records.is_empty() {
            let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
            active.in_flight.push_back(active.next_offset);
            let append = Append {
                epoch: active.epoch,
                base_offset: active.next_offset - count,
                records,
            };
            if !self.quorum.append(append) {
                // The quorum task has exited, and its error stops the node.
                self.step_down();
                return;
            }
        }
        active.send_responses(self.committed);
    }

    /// Rolls back the uncommitted records and fails the requests that wait for them.
    fn step_down(&mut self) {
        let Some(active) = self.active.take() else {
            return;
        };
        info!(epoch = active.epoch.0, "no longer the active controller");
        for waiting in active.waiting {
            if let Some(reply) = waiting.reply {
                // Ignore a send error, because the caller may have stopped waiting for the response.
                let _ = reply.send(Err(ControllerError::NotController));
            }
        }
        self.controller.roll_back_to(self.committed);
        self.controller.resign();
        self.reader.seek(self.committed);
    }
}

impl ActiveState {
    fn send_responses(&mut self, committed: Offset) {
        while self.waiting.front().is_some_and(|waiting| waiting.end <= committed) {
            if let Some(PendingResponse {
                response,
                reply: Some(reply),
                ..
            }) = self.waiting.pop_front()
            {
                // Ignore a send error, because the caller may have stopped waiting for the response.
                let _ = reply.send(Ok(response));
            }
        }
    }
}

/// Applies the records to the controller and returns them encoded. On error, none is applied.
fn replay_decided(
    controller: &mut Controller,
    base_offset: Offset,
    records: &[MetadataRecord],
) -> Result<Vec<Vec<u8>>, QuorumError> {
    let version = controller.image().metadata_version();
    let encoded = records.iter().map(|record| encode_record(record, version));
    let encoded = encoded.collect::<Result<Vec<_>, _>>()?;
    for (offset, record) in (base_offset.0..).map(Offset).zip(records) {
        controller.replay(offset, record);
    }
    let applied = check_fault(controller);
    if applied.is_err() {
        controller.roll_back_to(base_offset);
    }
    applied.map(|()| encoded)
}

fn check_fault(controller: &Controller) -> Result<(), QuorumError> {
    match controller.fault() {
        Some((offset, reason)) => Err(QuorumError::Replay {
            offset: *offset,
            reason: reason.to_string(),
        }),
        None => Ok(()),
    }
}

async fn sleep_until(clock: &dyn Clock, deadline: Option<Monotonic>) {
    if let Some(deadline) = deadline {
        time::sleep_until(clock, deadline).await;
    }
}

/// Capacity of the request queue; callers wait when it is full.
const CALLS_MAX: usize = 1024;
/// The maximum number of requests whose records form one append.
const CALLS_PER_BATCH_MAX: usize = 256;
/// No further request is added to a batch that has this many records.
const RECORDS_PER_BATCH_MAX: usize = 10_000;
/// The maximum number of uncommitted batches. Must be below the capacity of the quorum's queue.
pub(crate) const IN_FLIGHT_MAX: usize = 8;
