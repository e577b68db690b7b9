//! Runs the work for which single partitions wait, while their fetcher continues with the others (decision 36).
//!
//! A partition has at most one job in a fetcher, and is not fetched until that job has finished. Each job is a task on the
//! fetcher's thread. One group commit covers many partitions.
//!
//! A fetcher can wait long for a dead leader before it takes an outcome, so an outcome must not keep other fetchers from the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{BoxFuture, Monotonic, TaskKind, Tasks};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Fetchers;
use super::pause::PauseReason;
use super::record_memory::RecordMemory;
use super::session::{Replica, ReplicaMap};
use crate::partition::Partition;

pub(super) struct Jobs {
    fetchers: Arc<Fetchers>,
    scope: Tasks,
    running: ReplicaMap<RunningJob>,
    finished: Arc<FinishedJobs>,
    /// Queued appends have their own limit, so that they do not wait for the memory of rolls.
    append_memory: RecordMemory,
    sync_memory: RecordMemory,
    /// The partitions for the next group commit.
    unsynced: Vec<(Replica, Arc<Partition>)>,
    /// The number of fetches so far.
    round: u64,
    grace: Option<Grace>,
    /// When a job last started or finished.
    changed_at: Monotonic,
}

/// The result of processing one partition of a fetch response, or of a job.
pub(super) enum Outcome {
    Done,
    /// All local records are now committed, and the next fetch is unchanged.
    Committed,
    /// The partition must back off before it is fetched again.
    BackOff,
    Job(Job),
}

pub(super) struct Job {
    pub(super) reason: PauseReason,
    /// The size of the fetched records that `work` owns.
    pub(super) record_bytes: usize,
    /// Has no effect until it is polled.
    pub(super) work: BoxFuture<'static, Outcome>,
}

struct RunningJob {
    reason: PauseReason,
    record_bytes: usize,
    round: u64,
}

#[derive(Default)]
struct FinishedJobs {
    outcomes: Mutex<Vec<(Replica, Outcome)>>,
    has_outcomes: Notify,
}

/// The short wait for the jobs that have started since the last fetch. Most finish within it, and their partitions then neither
/// leave the session nor miss a round trip.
struct Grace {
    started_at: Monotonic,
    duration: Duration,
    job_count: usize,
}

impl Jobs {
    pub(super) fn new(fetchers: &Arc<Fetchers>, scope: Tasks) -> Self {
        Self {
            fetchers: fetchers.clone(),
            scope,
            running: ReplicaMap::default(),
            finished: Arc::default(),
            append_memory: RecordMemory::default(),
            sync_memory: RecordMemory::default(),
            unsynced: Vec::new(),
            round: 0,
            grace: None,
            changed_at: Monotonic::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn reason_of(&self, replica: Replica) -> Option<PauseReason> {
        self.running.get(&replica).map(|job| job.reason)
    }

    /// Starts a job, or drops it if its records exceed the memory limit. It then counts as done when memory is available.
    pub(super) fn start(&mut self, replica: Replica, job: Job) {
        let bytes_max = self
            .fetchers
            .context
            .config()
            .get(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES);
        let memory = self.memory_for(job.reason);
        if !memory.reserve(replica, job.record_bytes, bytes_max.unsigned_abs() as usize) {
            return self.register(replica, PauseReason::Memory, 0);
        }
        self.register(replica, job.reason, job.record_bytes);
        self.spawn(async move { vec![(replica, job.work.await)] });
    }

    /// Includes the partition in the next call of [`Self::start_group_commit`].
    pub(super) fn request_group_commit(&mut self, replica: Replica, partition: Arc<Partition>) {
        self.register(replica, PauseReason::GroupCommit, 0);
        self.unsynced.push((replica, partition));
    }

    pub(super) fn start_group_commit(&mut self) {
        if !self.unsynced.is_empty() {
            let unsynced = std::mem::take(&mut self.unsynced);
            self.spawn(commit_to_disk(self.fetchers.clone(), unsynced));
        }
    }

    /// Returns the jobs that have finished since the last call.
    pub(super) fn take_finished(&mut self) -> Vec<(Replica, PauseReason, Outcome)> {
        let mut finished = Vec::new();
        if self.is_empty() {
            return finished;
        }
        let outcomes = std::mem::take(&mut *self.finished.outcomes.lock());
        for (replica, outcome) in outcomes {
            let job = self.unregister(replica);
            finished.push((replica, job.reason, outcome));
            for resumed in self.memory_for(job.reason).release(job.record_bytes) {
                finished.push((resumed, self.unregister(resumed).reason, Outcome::Done));
            }
        }
        finished
    }

    /// Waits until a job has finished, or may have.
    pub(super) async fn wait(&self) {
        self.finished.has_outcomes.notified().await;
    }

    /// Returns the time until which the next fetch should wait for the jobs that have just started.
    pub(super) fn grace_end(&self) -> Option<Monotonic> {
        let grace = self.grace.as_ref().filter(|grace| grace.job_count > 0)?;
        Some(grace.started_at.plus(grace.duration)).filter(|end| *end > self.now())
    }

    pub(super) fn record_fetch(&mut self) {
        self.round += 1;
        self.grace = None;
    }

    /// Returns the limit of `max_wait_ms`. A partition rejoins the session only with a request, so the fetches are short while a
    /// job may finish. The limit grows with the time without progress, which keeps the requests few during a hang.
    pub(super) fn wait_ms_max(&self) -> i32 {
        if self.is_empty() {
            return i32::MAX;
        }
        let wait = self.now().since(self.changed_at) / WAIT_DIVISOR;
        i32::try_from(wait.as_millis()).unwrap_or(i32::MAX).max(1)
    }

    fn register(&mut self, replica: Replica, reason: PauseReason, record_bytes: usize) {
        let job = RunningJob {
            reason,
            record_bytes,
            round: self.round,
        };
        let previous = self.running.insert(replica, job);
        assert!(previous.is_none(), "a partition must not have two jobs in one fetcher");
        self.fetchers.queued_bytes.fetch_add(record_bytes, Ordering::Relaxed);
        self.changed_at = self.now();
        let grace = self.grace.get_or_insert(Grace {
            started_at: self.changed_at,
            duration: GRACE,
            job_count: 0,
        });
        grace.job_count += 1;
        if reason == PauseReason::GroupCommit {
            grace.duration = GROUP_COMMIT_GRACE;
        }
    }

    fn unregister(&mut self, replica: Replica) -> RunningJob {
        let job = self.running.swap_remove(&replica);
        let job = job.expect("a job must finish only once");
        self.fetchers
            .queued_bytes
            .fetch_sub(job.record_bytes, Ordering::Relaxed);
        self.changed_at = self.now();
        if let Some(grace) = self.grace.as_mut().filter(|_| job.round == self.round) {
            grace.job_count -= 1;
        }
        job
    }

    fn memory_for(&mut self, reason: PauseReason) -> &mut RecordMemory {
        if reason == PauseReason::QueuedWrite {
            &mut self.append_memory
        } else {
            &mut self.sync_memory
        }
    }

    fn spawn(&self, work: impl Future<Output = Vec<(Replica, Outcome)>> + Send + 'static) {
        let scope = self.scope.clone();
        let finished = self.finished.clone();
        self.scope.spawn(TaskKind::ReplicaFetcher, async move {
            tokio::select! {
                biased;
                () = scope.cancelled() => {}
                outcomes = work => {
                    finished.outcomes.lock().extend(outcomes);
                    finished.has_outcomes.notify_one();
                }
            }
        });
    }

    fn now(&self) -> Monotonic {
        self.fetchers.context.io.clock.monotonic()
    }
}

/// Syncs the records that must be on disk before a fetch acknowledges them. A partition whose sync fails, for example because no
/// file descriptor is free, backs off.
async fn commit_to_disk(fetchers: Arc<Fetchers>, unsynced: Vec<(Replica, Arc<Partition>)>) -> Vec<(Replica, Outcome)> {
    let partitions = unsynced.iter().map(|(_, partition)| partition.clone()).collect();
    let are_synced = fetchers.flusher.commit_to_disk(partitions).await;
    let outcome = |partition: &Partition| {
        if !are_synced && partition.owes_group_commit() {
            Outcome::BackOff
        } else {
            Outcome::Done
        }
    };
    unsynced
        .iter()
        .map(|(replica, partition)| (*replica, outcome(partition)))
        .collect()
}

const GRACE: Duration = Duration::from_millis(2);
/// With `flush.messages=1`, every fetch needs a sync, and a missed round trip would halve the throughput. Kafka's fetcher waits for
/// that sync without a limit.
const GROUP_COMMIT_GRACE: Duration = Duration::from_millis(50);
/// A partition resumes late by at most this fraction of its job's duration.
const WAIT_DIVISOR: u32 = 16;
