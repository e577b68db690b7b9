//! A partition's queue of writes, which its log directory's writer threads run in order (decision 36).
//!
//! A write runs on the thread that receives it if the queue is empty, the log is free and the disk is quick. Otherwise it is
//! queued, and its caller waits for the [`PendingWrite`]. The callers limit the queue: each waits before it submits more, and a
//! write that its caller has abandoned is dropped.
//!
//! A queue moves to the threads for syncs when its next write may be as slow as one, so that rolls cannot occupy all writer threads.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;

use klamm_io::{Blocking, WriteKind};
use klamm_log::AppendSize;
use klamm_types::LeaderEpoch;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::log_slot::{Access, BorrowedLog, LogSlot, ReturnedLog};
use super::{Partition, PartitionError, ReplicaState, StateGuard};
use crate::directories::disk::disk_guard::Writer;
use crate::partition::waiting::{Event, Wake};

/// The result of a write, or of another operation that needs the log itself. Dropping it cancels a write that has not started.
#[derive(Debug)]
#[must_use]
pub struct PendingWrite<T>(Progress<T>);

#[derive(Debug)]
enum Progress<T> {
    Done(Option<Result<T, PartitionError>>),
    Queued {
        result: oneshot::Receiver<JobResult<T>>,
        partition: Arc<Partition>,
        /// The leader epoch in which a leader's write was submitted. The write fails as soon as that leadership ends.
        leader_epoch: Option<LeaderEpoch>,
    },
}

type JobResult<T> = thread::Result<Result<T, PartitionError>>;

/// The jobs that have not started. The list exists from the first queued job until the writer thread finds it empty.
#[derive(Default)]
pub(super) struct WriteQueue(Option<Box<QueuedJobs>>);

#[derive(Default)]
struct QueuedJobs(VecDeque<Box<dyn Job>>);

trait Job: Send {
    fn is_abandoned(&self) -> bool;
    fn size(&self) -> Option<AppendSize>;
    fn run(self: Box<Self>, blocking: Blocking, partition: &Partition);
}

struct QueuedJob<F, T> {
    work: F,
    /// The size of the append, or `None` if the job appends nothing.
    size: Option<AppendSize>,
    /// The channel to the caller, or `None` if the job runs although no caller waits for it.
    result: Option<oneshot::Sender<JobResult<T>>>,
}

/// The right to append: the partition's locked state, with the log in its slot unless it is offline.
pub(super) struct AppendTurn<'a> {
    partition: &'a Partition,
    pub(super) state: StateGuard<'a>,
    /// Whether the append creates or renames files, which can take as long as a sync.
    changes_files: bool,
}

impl<T> PendingWrite<T> {
    pub(super) fn done(result: Result<T, PartitionError>) -> Self {
        Self(Progress::Done(Some(result)))
    }

    /// Returns whether the operation was left to a writer thread.
    pub fn is_queued(&self) -> bool {
        matches!(self.0, Progress::Queued { .. })
    }

    /// Returns the result if it is known. Once it has returned the result, it must not be called again.
    pub fn try_result(&mut self) -> Option<Result<T, PartitionError>> {
        let (result, partition, leader_epoch) = match &mut self.0 {
            Progress::Done(result) => return Some(result.take().expect("the result was already taken")),
            Progress::Queued {
                result,
                partition,
                leader_epoch,
            } => (result, partition, *leader_epoch),
        };
        match result.try_recv() {
            Ok(result) => Some(result.unwrap_or_else(|panic| resume_unwind(panic))),
            Err(TryRecvError::Closed) => Some(Err(PartitionError::Offline)),
            Err(TryRecvError::Empty) => partition.state.lock().check_led_since(leader_epoch?).err().map(Err),
        }
    }

    /// Waits for the result, however long the disk takes. A leader's write fails early only if the leader changes or the log
    /// goes offline, and may then be in the log anyway.
    pub async fn result(mut self) -> Result<T, PartitionError> {
        let mut role_change = None;
        if let Progress::Queued { partition, .. } = &self.0 {
            let wake = Wake::new();
            role_change = Some((partition.park(&wake, Event::Role.into()), wake));
        }
        loop {
            if let Some(result) = self.try_result() {
                return result;
            }
            let (Progress::Queued { result, .. }, Some((_, wake))) = (&mut self.0, &role_change) else {
                unreachable!("only a queued write has no result");
            };
            tokio::select! {
                biased;
                result = result => {
                    let result = result.unwrap_or(Ok(Err(PartitionError::Offline)));
                    return result.unwrap_or_else(|panic| resume_unwind(panic));
                }
                () = wake.woken() => {}
            }
        }
    }
}

impl<T: Send + 'static> PendingWrite<T> {
    /// Queues `work`, which may block. The caller must not hold the partition's lock.
    pub(super) fn queue(
        partition: &Arc<Partition>,
        leader_epoch: Option<LeaderEpoch>,
        size: Option<AppendSize>,
        work: impl FnOnce(Blocking, &Partition) -> Result<T, PartitionError> + Send + 'static,
    ) -> Self {
        let (sender, result) = oneshot::channel();
        let job = QueuedJob {
            work,
            size,
            result: Some(sender),
        };
        WriteQueue::push(partition, Box::new(job));
        Self(Progress::Queued {
            result,
            partition: partition.clone(),
            leader_epoch,
        })
    }

    /// Runs `work`, which must make no system call, once the earlier writes have finished. It receives the locked state, with
    /// the log in its slot unless it is offline.
    pub(super) fn in_memory(
        partition: &Arc<Partition>,
        work: impl FnOnce(&Partition, StateGuard<'_>) -> Result<T, PartitionError> + Send + 'static,
    ) -> Self {
        let state = partition.state.lock();
        if !state.has_writes() {
            return Self::done(work(partition, state));
        }
        let leader_epoch = state.role.is_leader().then(|| state.role.epoch());
        drop(state);
        Self::queue(partition, leader_epoch, None, |blocking, partition| {
            work(partition, partition.wait_for_log(blocking))
        })
    }
}

impl WriteQueue {
    pub(super) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |jobs| jobs.0.len())
    }

    /// Queues `work` for which no caller waits.
    pub(super) fn push_detached(partition: &Arc<Partition>, work: impl FnOnce(Blocking, &Partition) + Send + 'static) {
        let work = |blocking, partition: &Partition| {
            work(blocking, partition);
            Ok(())
        };
        Self::push(
            partition,
            Box::new(QueuedJob {
                work,
                size: None,
                result: None,
            }),
        );
    }

    fn push(partition: &Arc<Partition>, job: Box<dyn Job>) {
        let mut state = partition.state.lock();
        let was_active = state.writes.is_active();
        let jobs = &mut state.writes.0.get_or_insert_default().0;
        if jobs.len() == jobs.capacity() {
            // Clients time out and retry for as long as a disk hangs, so remove their old writes before the queue grows.
            jobs.retain(|job| !job.is_abandoned());
            jobs.reserve(jobs.len());
        }
        jobs.push_back(job);
        state.skip_tracking();
        let kind = next_kind(&state);
        drop(state);
        if !was_active {
            Self::schedule(partition.clone(), kind);
        }
    }

    fn schedule(partition: Arc<Partition>, kind: WriteKind) {
        let disk = Arc::clone(&partition.disk());
        disk.writers().spawn(kind, move |blocking| {
            let next = Self::run_turn(blocking, &partition, kind);
            partition.waiting.wake(Event::QueuedWrites);
            if let Some(kind) = next {
                Self::schedule(partition, kind);
            }
        });
    }

    /// Runs the oldest jobs on a thread for `kind`, and returns the threads for the remaining ones. If none remains, it lets
    /// writes run on their own threads again.
    fn run_turn(blocking: Blocking, partition: &Partition, kind: WriteKind) -> Option<WriteKind> {
        for _ in 0..JOBS_PER_TURN_MAX {
            let mut state = partition.state.lock();
            if kind == WriteKind::Buffered && state.writes.len() > 0 {
                // Only the log itself shows whether an append rolls it.
                while state.is_log_borrowed() && !state.slot.is_rewriting() {
                    LogSlot::wait_briefly(&mut state, &partition.log_returned);
                }
                if next_kind(&state) == WriteKind::Syncing {
                    return Some(WriteKind::Syncing);
                }
            }
            let jobs = state.writes.0.as_mut().expect("only one writer thread may run a queue");
            let job = jobs.0.pop_front();
            if job.is_none() {
                state.writes.0 = None;
            }
            state.skip_tracking();
            drop(state);
            job?.run(blocking, partition);
        }
        Some(WriteKind::Buffered)
    }
}

impl fmt::Debug for WriteQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteQueue").field("len", &self.len()).finish()
    }
}

impl<F, T> Job for QueuedJob<F, T>
where
    F: FnOnce(Blocking, &Partition) -> Result<T, PartitionError> + Send,
    T: Send,
{
    fn is_abandoned(&self) -> bool {
        self.result.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn size(&self) -> Option<AppendSize> {
        self.size
    }

    fn run(self: Box<Self>, blocking: Blocking, partition: &Partition) {
        if self.is_abandoned() {
            return;
        }
        let Self { work, result, .. } = *self;
        let outcome = catch_unwind(AssertUnwindSafe(|| work(blocking, partition)));
        if let Some(result) = result {
            // Ignore a send error, which means that the caller has stopped waiting.
            let _ = result.send(outcome);
        }
    }
}

impl<'a> AppendTurn<'a> {
    /// Takes the turn if the calling thread may run the append: it overtakes no other write, needs no new segment, and the
    /// disk is quick. Otherwise the caller must queue the append.
    pub(super) fn try_take(partition: &'a Partition, state: StateGuard<'a>, size: &AppendSize) -> Option<Self> {
        let may_run = !state.writes.is_active() && state.slot.is_free() && state.disk.is_quick() && fits(&state, size);
        may_run.then_some(Self {
            partition,
            state,
            changes_files: false,
        })
    }

    /// Waits for the turn.
    pub(super) fn wait(blocking: Blocking, partition: &'a Partition, size: &AppendSize) -> Self {
        let state = partition.wait_for_log(blocking);
        Self {
            partition,
            changes_files: !fits(&state, size),
            state,
        }
    }

    /// Runs `append` on the log without the partition's lock, if the disk has space for `bytes`. Also returns the time in
    /// milliseconds for which the disk throttles the writer.
    pub(super) fn write<T>(
        self,
        bytes: usize,
        writer: Writer,
        append: impl FnOnce(&mut klamm_log::PartitionLog) -> T,
    ) -> Result<(ReturnedLog<'a>, T, u32), PartitionError> {
        let Self {
            partition,
            state,
            changes_files,
        } = self;
        let disk = partition.disk();
        let mut log = BorrowedLog::take(partition, state, Access::Extend).ok_or(PartitionError::Offline)?;
        let throttle_ms = disk.admit(bytes, writer).ok_or(PartitionError::DiskFull)?;
        let first = log.log_end_offset();
        let result = if changes_files {
            disk.health().track_sync(|| append(&mut log))
        } else {
            disk.health().track(|| append(&mut log))
        };
        let (end, now) = (log.log_end_offset(), log.segments().active_modified());
        let mut state = log.give_back();
        if let Some(now) = now.filter(|_| end > first) {
            let is_late = matches!(&state.role, super::Role::Follower(follower) if !follower.is_in_isr());
            state.arrivals.record(first, end, now, is_late);
        }
        partition.disk_work.queue(partition, &state);
        Ok((state, result, throttle_ms.max(disk.backlog().throttle_ms())))
    }
}

/// Returns the threads for the oldest queued job. Waiting for a truncation or a swap means waiting for its syncs.
fn next_kind(state: &ReplicaState) -> WriteKind {
    let size = state.writes.0.as_ref().and_then(|jobs| jobs.0.front()?.size());
    if state.slot.is_rewriting() || size.is_some_and(|size| may_sync(state, &size)) {
        WriteKind::Syncing
    } else {
        WriteKind::Buffered
    }
}

pub(super) fn may_sync(state: &ReplicaState, size: &AppendSize) -> bool {
    state.slot.log().is_some_and(|log| log.append_may_sync(size))
}

fn fits(state: &ReplicaState, size: &AppendSize) -> bool {
    state.slot.log().is_none_or(|log| log.fits_active_segment(size))
}

/// The number of jobs after which a writer thread turns to other partitions.
const JOBS_PER_TURN_MAX: usize = 64;
