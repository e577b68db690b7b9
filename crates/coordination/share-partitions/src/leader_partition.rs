//! A share partition: the delivery state of one share group in a partition that this broker leads.
//!
//! Requests update the state directly, under a short lock. A background task first loads the state from the share
//! coordinator, then persists changes one write at a time and expires acquisition locks. The partition is removed when
//! that task exits.

mod verification;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_coordinator_runtime::ShareStateError;
use klamm_io::{Clock, Monotonic, time};
use klamm_replica::{Event, Events, ParkGuard, Partition, PartitionError, WaitQueue, Wake};
use klamm_share::{
    AcknowledgementBatch, AcquireRequest, AcquiredRecords, DeadLetters, OffsetRange, ShareError, SharePartition,
    SharePartitionKey, ShareResponse, StateWrite, WriteId,
};
use klamm_types::Offset;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::loading::load;
use crate::log_read::{BatchesRead, ReadLimits};
use crate::manager::Shared;
use crate::metrics::GroupMetrics;
use crate::settings::ShareSettings;
use crate::state_check::StateCheck;

/// An error of a share partition operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SharePartitionError {
    #[error(transparent)]
    Log(Arc<PartitionError>),
    #[error(transparent)]
    State(#[from] ShareStateError),
    #[error("{}", .0.message)]
    Rejected(ShareError),
    /// No member of the group has fetched the partition from this broker.
    #[error("the share partition is not loaded on this broker")]
    NotLoaded,
}

#[derive(Debug)]
pub(crate) struct LeaderPartition {
    pub(crate) key: SharePartitionKey,
    pub(crate) log: Arc<Partition>,
    stage: Mutex<Stage>,
    /// Whether the partition is closing because no member reads it. The partition closes once its state and all dead-letter
    /// records are written.
    is_closing: AtomicBool,
    /// Wakes the partition's background task.
    work: Notify,
    /// The fetches that wait for records. One fetch is woken whenever a record becomes available.
    pub(crate) waiting: Arc<WaitQueue>,
    /// The share sessions in which the partition is idle. All are woken when a record that is already in the log becomes
    /// available.
    pub(crate) idle_sessions: Arc<WaitQueue>,
    _log_subscription: ParkGuard,
    pub(crate) metrics: GroupMetrics,
}

#[derive(Debug)]
enum Stage {
    /// The state is being read from the coordinator.
    Loading,
    Open(Box<OpenState>),
    Closed(Option<SharePartitionError>),
}

#[derive(Debug)]
struct OpenState {
    partition: SharePartition,
    settings: ShareSettings,
    /// The acknowledgement requests that wait for a state write to the share coordinator.
    pending_acknowledgements: Vec<(WriteId, oneshot::Sender<Result<(), SharePartitionError>>)>,
    check: StateCheck,
    /// The time at which the background task's timer next expires.
    timer_deadline: Option<Duration>,
    /// The number of records whose acquisition lock expired.
    lock_timeouts: u64,
}

/// The metric values of an open share partition.
pub(crate) struct PartitionStats {
    pub(crate) records: i64,
    pub(crate) batches: usize,
    pub(crate) lock_timeouts: u64,
}

/// The work for the next iteration of the partition's background task.
struct PendingWork {
    write: Option<StateWrite>,
    /// The time at which the next acquisition lock expires.
    deadline: Option<Duration>,
    dead_letters: Vec<DeadLetters>,
}

/// The result of an attempt to acquire records.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Empty,
    Acquired(AcquiredPart),
    /// The log must be read on a disk thread, starting at this offset.
    Cold(Offset, ReadLimits),
    /// The partition closed after its last member left, so the fetch must reopen it.
    Closed,
}

/// The records that a member has acquired, and their location in the log.
#[derive(Debug)]
pub(crate) struct AcquiredPart {
    pub(crate) region: Option<klamm_log::FileRegion>,
    pub(crate) records: Vec<AcquiredRecords>,
}

impl OpenState {
    fn new(partition: SharePartition, settings: ShareSettings, check: StateCheck) -> Self {
        Self {
            partition,
            settings,
            pending_acknowledgements: Vec::new(),
            check,
            timer_deadline: None,
            lock_timeouts: 0,
        }
    }

    fn can_acquire(&self) -> bool {
        !self.check.blocks_delivery() && self.partition.can_acquire()
    }

    /// Releases the records whose acquisition lock has expired, and returns the time at which the next lock expires.
    fn expire(&mut self, clock: &dyn Clock) -> Option<Duration> {
        let released = self.partition.expire(elapsed(clock));
        self.lock_timeouts += u64::try_from(released).unwrap_or(0);
        self.timer_deadline = self.partition.next_deadline();
        self.timer_deadline
    }
}

impl AcquiredPart {
    /// Returns whether the records can be sent without disk I/O.
    pub(crate) fn is_cached(&self) -> bool {
        self.region.as_ref().is_none_or(klamm_log::FileRegion::is_ready)
    }
}

type StateResult = Result<ShareResponse, ShareStateError>;
type InFlightWrite<'a> = Pin<Box<dyn Future<Output = StateResult> + Send + 'a>>;

impl LeaderPartition {
    pub(crate) fn new(key: SharePartitionKey, log: Arc<Partition>, metrics: GroupMetrics) -> Self {
        let waiting = Arc::default();
        Self {
            metrics,
            _log_subscription: log.wait_queue().park_queue(&waiting, Events::OF_CONSUMER),
            key,
            log,
            stage: Mutex::new(Stage::Loading),
            is_closing: AtomicBool::new(false),
            work: Notify::new(),
            waiting,
            idle_sessions: Arc::default(),
        }
    }

    /// Tries to acquire records for a member, without disk I/O.
    pub(crate) fn try_acquire(
        &self,
        clock: &dyn Clock,
        request: &AcquireRequest<'_>,
        bytes: u32,
        min_one_message: bool,
    ) -> Result<AcquireOutcome, SharePartitionError> {
        loop {
            let (from, limits) = match &*self.stage.lock() {
                Stage::Loading => return Ok(AcquireOutcome::Empty),
                Stage::Closed(Some(error)) => return Err(error.clone()),
                Stage::Closed(None) => return Ok(AcquireOutcome::Closed),
                Stage::Open(open) if self.is_closing() || !open.can_acquire() => return Ok(AcquireOutcome::Empty),
                Stage::Open(open) => (
                    open.partition.next_fetch_offset(),
                    ReadLimits {
                        bytes,
                        min_one_message,
                        new_from: open.partition.end_offset(),
                        new_count: i64::from(request.records_max),
                        isolation: open.settings.isolation,
                    },
                ),
            };
            if self.log.is_cold(from, limits.isolation) {
                return Ok(AcquireOutcome::Cold(from, limits));
            }
            let read = match BatchesRead::find(&self.log, from, limits) {
                Ok(read) => read,
                Err(error) => {
                    if self.handle_read_error(error)? {
                        // Retry the read, because the log start offset has advanced.
                        continue;
                    }
                    return Ok(AcquireOutcome::Empty);
                }
            };
            let Some(read) = read else {
                return Ok(AcquireOutcome::Empty);
            };
            match self.acquire(clock, request, &read) {
                Some(part) if part.records.is_empty() => {}
                Some(part) => return Ok(AcquireOutcome::Acquired(part)),
                None => return Ok(AcquireOutcome::Empty),
            }
        }
    }

    /// Handles a log read error and returns whether the read should be retried.
    pub(crate) fn handle_read_error(&self, error: PartitionError) -> Result<bool, SharePartitionError> {
        match error {
            PartitionError::OffsetOutOfRange { requested, start, .. } if requested < start => {
                self.move_start(start);
                Ok(true)
            }
            // The log was truncated; wait for it to grow again.
            PartitionError::OffsetOutOfRange { .. } => Ok(false),
            error => Err(SharePartitionError::Log(Arc::new(error))),
        }
    }

    /// Acquires the available records in the batches of `read`. If those batches have no available records, the result
    /// depends on the next fetch offset. If that offset advanced, returns an empty part so that the caller reads again.
    /// Otherwise returns `None`.
    pub(crate) fn acquire(
        &self,
        clock: &dyn Clock,
        request: &AcquireRequest<'_>,
        read: &BatchesRead,
    ) -> Option<AcquiredPart> {
        let mut stage = self.stage.lock();
        let Stage::Open(open) = &mut *stage else {
            return None;
        };
        let before = open.partition.next_fetch_offset();
        let records = open.partition.acquire(elapsed(clock), request, &read.as_log_read());
        if records.is_empty() && open.partition.next_fetch_offset() == before {
            return None;
        }
        let deadline = open.partition.next_deadline();
        let is_timer_late = deadline.is_some_and(|deadline| open.timer_deadline.is_none_or(|timer| timer > deadline));
        // Schedule a write to persist the skipped records, because no acknowledgement will trigger a write for them.
        if records.is_empty() {
            open.partition.schedule_write();
        }
        drop(stage);
        if is_timer_late || records.is_empty() {
            self.work.notify_one();
        }
        let region = read.region_of(&records);
        Some(AcquiredPart { region, records })
    }

    /// Applies a member's acknowledgements. Returns a receiver that completes once they are persisted, or `None` if no
    /// write is needed.
    pub(crate) fn acknowledge(
        &self,
        clock: &dyn Clock,
        member: &str,
        batches: &[AcknowledgementBatch<'_>],
    ) -> Result<Option<oneshot::Receiver<Result<(), SharePartitionError>>>, SharePartitionError> {
        let mut stage = self.stage.lock();
        let open = match &mut *stage {
            Stage::Open(open) => open,
            Stage::Closed(Some(error)) => return Err(error.clone()),
            Stage::Loading | Stage::Closed(None) => return Err(SharePartitionError::NotLoaded),
        };
        let written = open.partition.acknowledge(elapsed(clock), member, batches);
        let Some(write) = written.map_err(SharePartitionError::Rejected)? else {
            return Ok(None);
        };
        let (reply, receiver) = oneshot::channel();
        open.pending_acknowledgements.push((write, reply));
        drop(stage);
        self.work.notify_one();
        Ok(Some(receiver))
    }

    /// Releases the records of a member whose session has ended.
    pub(crate) fn release(&self, member: &str) {
        if let Stage::Open(open) = &mut *self.stage.lock()
            && open.partition.release(member).is_some()
        {
            self.work.notify_one();
        }
    }

    /// Starts closing the partition because no member reads it any more.
    pub(crate) fn close(&self) {
        self.is_closing.store(true, Ordering::Release);
        self.work.notify_one();
    }

    /// Records the start of a fetch and cancels a pending [`close`](Self::close). Returns `false` if the partition has
    /// already closed.
    pub(crate) fn resume(&self, now: Monotonic, is_new: bool, wait_max: Duration) -> bool {
        let mut stage = self.stage.lock();
        let was_closing = self.is_closing() && self.is_closing.swap(false, Ordering::AcqRel);
        if let Stage::Open(open) = &mut *stage
            && open.check.start_fetch(now, is_new || was_closing, wait_max)
        {
            self.work.notify_one();
        }
        !matches!(*stage, Stage::Closed(None))
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Returns whether the partition closed without an error, in which case a fetch reopens it.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Closed(None))
    }

    pub(crate) fn configure(&self, settings: ShareSettings) {
        if let Stage::Open(open) = &mut *self.stage.lock()
            && open.settings != settings
        {
            open.partition.configure(settings.partition);
            open.settings = settings;
        }
        // Wake a waiting fetch, because the new configuration may have raised the limit on in-flight records.
        self.wake_waiting_fetch();
    }

    /// Returns the metric values, or `None` unless the partition is open.
    pub(crate) fn stats(&self) -> Option<PartitionStats> {
        match &*self.stage.lock() {
            Stage::Open(open) => Some(PartitionStats {
                records: open.partition.records_in_flight(),
                batches: open.partition.batches_in_flight(),
                lock_timeouts: open.lock_timeouts,
            }),
            Stage::Loading | Stage::Closed(_) => None,
        }
    }

    /// Returns whether the partition may have records that a member can acquire.
    pub(crate) fn has_available(&self) -> bool {
        self.available_bytes(1) > 0
    }

    /// Wakes a waiting fetch if records can be acquired.
    fn wake_waiting_fetch(&self) {
        if !(self.waiting.is_empty() && self.idle_sessions.is_empty()) && self.has_available() {
            self.waiting.wake_first();
            self.idle_sessions.wake(Event::HighWatermark);
        }
    }

    /// Returns the number of bytes that a member could acquire, up to `bytes`. Returns `usize::MAX` if the data is not
    /// cached or the partition is closed, so that the fetch does not wait.
    pub(crate) fn available_bytes(&self, bytes: u32) -> usize {
        let (from, isolation) = match &*self.stage.lock() {
            Stage::Open(open) if !self.is_closing() && open.can_acquire() => {
                (open.partition.next_fetch_offset(), open.settings.isolation)
            }
            Stage::Closed(_) => return usize::MAX,
            Stage::Open(_) | Stage::Loading => return 0,
        };
        if self.log.is_cold(from, isolation) {
            return usize::MAX;
        }
        self.log.visible_bytes(from, bytes, isolation)
    }

    /// Loads the partition and runs its background task. The task exits when this broker loses leadership, when the
    /// coordinator rejects a write or has a different state, or when no member reads the partition any more.
    pub(crate) async fn load_and_run(
        &self,
        shared: &Shared,
        send_to_dead_letter_queue: impl Fn(DeadLetters),
    ) -> Result<(), SharePartitionError> {
        let clock = &*shared.io.clock;
        let start_time = clock.monotonic();
        let (partition, settings, check) = load(shared, &self.key, &self.log).await?;
        shared.metrics.load_ms.record(millis_since(clock, start_time));
        shared.with_settings(&self.key.group, |latest| {
            let mut open = OpenState::new(partition, latest.unwrap_or(settings), check);
            open.partition.configure(open.settings.partition);
            *self.stage.lock() = Stage::Open(open.into());
        });
        self.wake_waiting_fetch();
        self.run(shared, send_to_dead_letter_queue).await
    }

    /// Closes the partition when its task exits, and fails the waiting requests.
    pub(crate) fn on_task_exit(&self, error: Option<SharePartitionError>) {
        let before = std::mem::replace(&mut *self.stage.lock(), Stage::Closed(error.clone()));
        if let Stage::Open(open) = before {
            let error = error.unwrap_or(SharePartitionError::NotLoaded);
            for (_, reply) in open.pending_acknowledgements {
                // Ignore a send error: the request may have stopped waiting.
                let _ = reply.send(Err(error.clone()));
            }
        }
        self.waiting.wake(Event::Role);
        self.idle_sessions.wake(Event::Role);
    }

    async fn run(
        &self,
        shared: &Shared,
        send_to_dead_letter_queue: impl Fn(DeadLetters),
    ) -> Result<(), SharePartitionError> {
        let clock = &*shared.io.clock;
        let persister = &shared.persister;
        let metrics = &shared.metrics;
        let wake = Wake::new();
        let _parked = self.log.park(&wake, Events::of(&[Event::Role, Event::Start]));
        let mut epoch = self.log.status().leader_epoch;
        let mut writing: Option<InFlightWrite<'_>> = None;
        loop {
            // If the leader epoch has advanced by more than one, another broker may have led the partition in the meantime.
            let status = self.log.status();
            if !status.is_leader || status.leader_epoch.0 - epoch.0 > 1 {
                return Err(SharePartitionError::Log(Arc::new(PartitionError::NotLeader)));
            }
            epoch = status.leader_epoch;
            if writing.is_none() && !self.is_current(clock, persister).await {
                return Ok(());
            }
            shared.apply_config_changes();
            let Some(PendingWork {
                write,
                deadline,
                dead_letters,
            }) = self.collect_work(clock, writing.is_some())
            else {
                return Ok(());
            };
            dead_letters.into_iter().for_each(&send_to_dead_letter_queue);
            if let Some(write) = write {
                let start_time = clock.monotonic();
                writing = Some(Box::pin(async move {
                    let result = self.write(clock, persister, write).await;
                    metrics.write_ms.record(millis_since(clock, start_time));
                    result
                }));
            }
            let written = async {
                match &mut writing {
                    Some(writing) => writing.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                result = written => {
                    writing = None;
                    self.on_write_result(result)?;
                }
                () = self.work.notified() => {}
                () = wake.woken() => {}
                () = sleep_until_deadline(clock, deadline) => {}
            }
        }
    }

    /// Expires acquisition locks and collects the pending work. Returns `None` if all changes are written and no member
    /// reads the partition.
    fn collect_work(&self, clock: &dyn Clock, is_writing: bool) -> Option<PendingWork> {
        if let Some(start) = self.log.log_start_offset() {
            self.move_start(start);
        }
        let mut stage = self.stage.lock();
        let Stage::Open(open) = &mut *stage else {
            return None;
        };
        let deadline = open.expire(clock);
        let write = open.partition.take_write();
        if self.is_closing() && write.is_none() && !is_writing && !open.partition.is_archiving() {
            // Close the partition while still holding the lock. Otherwise a member could resume and acquire records that no
            // task tracks.
            *stage = Stage::Closed(None);
            return None;
        }
        let work = PendingWork {
            write,
            deadline,
            dead_letters: open.partition.take_dead_letters(),
        };
        drop(stage);
        self.wake_waiting_fetch();
        Some(work)
    }

    fn on_write_result(&self, write_result: StateResult) -> Result<(), SharePartitionError> {
        let mut stage = self.stage.lock();
        let Stage::Open(open) = &mut *stage else {
            return Ok(());
        };
        // If the coordinator rejected the write, the state was reset or another leader has taken over, so the cached state
        // is invalid.
        if let Err(error @ ShareStateError::Rejected { .. }) = write_result {
            return Err(error.into());
        }
        let write = open.partition.complete_write(write_result.is_ok());
        let completed = open
            .pending_acknowledgements
            .extract_if(.., |(id, _)| *id <= write)
            .collect::<Vec<_>>();
        drop(stage);
        let result = write_result.map(drop).map_err(SharePartitionError::from);
        for (_, reply) in completed {
            // Ignore a send error: the request may have stopped waiting.
            let _ = reply.send(result.clone());
        }
        Ok(())
    }

    /// Completes the archiving of records whose dead-letter write has succeeded or been abandoned.
    pub(crate) fn finish_archiving(&self, range: OffsetRange) {
        if let Stage::Open(open) = &mut *self.stage.lock() {
            open.partition.complete_archiving(range);
        }
        self.work.notify_one();
    }

    fn move_start(&self, start: Offset) {
        if let Stage::Open(open) = &mut *self.stage.lock()
            && start > open.partition.start_offset()
        {
            open.partition.move_log_start(start);
            open.partition.schedule_write();
            self.work.notify_one();
        }
    }
}

pub(crate) fn millis_since(clock: &dyn Clock, start_time: Monotonic) -> u64 {
    u64::try_from(clock.monotonic().since(start_time).as_millis()).unwrap_or(u64::MAX)
}

/// Returns the time since the process started. Share partitions measure lock expiry on this clock.
fn elapsed(clock: &dyn Clock) -> Duration {
    clock.monotonic().since(Monotonic::default())
}

/// Waits until [`elapsed`] reaches `deadline`, or forever if there is none.
async fn sleep_until_deadline(clock: &dyn Clock, deadline: Option<Duration>) {
    match deadline {
        Some(deadline) => time::sleep_until(clock, Monotonic::default().plus(deadline)).await,
        None => std::future::pending().await,
    }
}
