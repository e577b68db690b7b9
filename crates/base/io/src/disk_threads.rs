//! Thread pools for slow work: cold reads, fsync, recovery, compaction, and decompression of client data. A network
//! thread never blocks on this work.
//!
//! Several kinds of work have their own pool:
//! - Cold reads run at low priority, so that a consumer of old data does not take CPU time from the network threads.
//! - Searches through many cold files also run at low priority, separately so that they do not delay reads.
//! - CPU-bound jobs never queue behind disk I/O.
//! - Quorum I/O never queues behind a log recovery, which can take minutes, longer than the other voters wait.
//! - Remote calls through blocking libraries use a pool that starts with the first such call.
//!
//! The queues are bounded: the submitter waits when one is full, which provides backpressure. In the simulator only one
//! job runs at a time, so that the seed determines the order.

use std::any::Any;
use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Semaphore, oneshot};

use crate::blocking::{Blocking, assert_may_use_disk};
use crate::metrics::{Collect, Metric, Metrics, Sample};
use crate::platform::lower_priority;
use crate::real::allocator::release_free_memory;
use crate::real::thread::spawn;

/// A handle to the thread pools. The threads exit when the last handle is dropped and their queue is empty.
#[derive(Clone, Debug)]
pub struct DiskThreads(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Pool {
        jobs: Arc<Pool>,
        quorum: Arc<Pool>,
        cold_reads: Arc<Pool>,
        searches: Arc<Pool>,
        compute: Arc<Pool>,
        remote_calls: Arc<RemoteCallPool>,
    },
    Inline,
    #[cfg(feature = "sim")]
    Sim(crate::sim::SimJobs),
}

impl DiskThreads {
    /// Starts the thread pools. Each pool has at least one thread and a queue that holds `queue` jobs.
    ///
    /// The general pool has `threads` threads, and the cold read pool has the same number up to [`COLD_READ_THREADS_MAX`].
    /// The compute pool has one thread per CPU, the quorum pool has [`QUORUM_THREADS`], and the search pool has
    /// [`SEARCH_THREADS`].
    pub fn start(threads: usize, queue: usize) -> io::Result<Self> {
        let cpu_count = crate::real::cpu_count::available_cores();
        Ok(Self(Kind::Pool {
            jobs: Pool::start("klamm-disk", threads, queue, false)?,
            quorum: Pool::start("klamm-quorum", QUORUM_THREADS, queue, false)?,
            cold_reads: Pool::start("klamm-cold", threads.min(COLD_READ_THREADS_MAX), queue, true)?,
            searches: Pool::start("klamm-search", SEARCH_THREADS, queue, true)?,
            compute: Pool::start("klamm-compute", cpu_count, queue, false)?,
            remote_calls: Arc::default(),
        }))
    }

    /// Creates an instance that runs every job immediately on the submitting thread.
    pub fn inline() -> Self {
        Self(Kind::Inline)
    }

    /// Creates an instance that runs some jobs immediately and others after a short delay, chosen by `random`.
    #[cfg(feature = "sim")]
    pub fn simulated(random: crate::sim::SimRandom, disk: crate::sim::SimDisk) -> Self {
        Self(Kind::Sim(crate::sim::SimJobs::new(random, disk)))
    }

    /// Runs `job` on a disk thread. A panic in the job propagates to the caller. Dropping the returned future cancels a
    /// job that is not yet queued; a queued job runs to completion.
    pub async fn run<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match &self.0 {
            Kind::Pool { jobs, .. } => downcast(jobs.run(erase(job)).await),
            Kind::Inline => job(),
            #[cfg(feature = "sim")]
            Kind::Sim(jobs) => jobs.run(job).await,
        }
    }

    /// Like [`Self::run`], for a job that waits for other jobs or their locks.
    pub async fn run_blocking<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce(Blocking) -> T + Send + 'static,
    {
        self.run(move || job(Blocking::TOKEN)).await
    }

    /// Like [`Self::run`], for the metadata log, whose jobs must not queue behind other work.
    pub async fn run_for_quorum<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match &self.0 {
            Kind::Pool { quorum, .. } => downcast(quorum.run(erase(job)).await),
            #[cfg(feature = "sim")]
            Kind::Sim(jobs) => jobs.run_concurrently(job).await,
            _ => self.run(job).await,
        }
    }

    /// Like [`Self::run`], for a CPU-bound job. It may append to the page cache, but must not sync.
    pub async fn compute<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match &self.0 {
            Kind::Pool { compute, .. } => downcast(compute.run(erase(job)).await),
            _ => self.run(job).await,
        }
    }

    /// Like [`Self::run`], for reading files that may not be in the page cache. The job runs at low priority and delays
    /// only other cold reads.
    pub async fn read_cold<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match &self.0 {
            Kind::Pool { cold_reads, .. } => downcast(cold_reads.run(erase(job)).await),
            #[cfg(feature = "sim")]
            Kind::Sim(jobs) => jobs.run_concurrently(job).await,
            _ => self.run(job).await,
        }
    }

    /// Like [`Self::read_cold`], for a job that waits for other jobs or their locks.
    pub async fn read_cold_blocking<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce(Blocking) -> T + Send + 'static,
    {
        self.read_cold(move || job(Blocking::TOKEN)).await
    }

    /// Like [`Self::run`], for a job that scans many cold files. It delays only other searches. If the caller is
    /// cancelled before the job starts, the job is skipped, because the caller will retry.
    pub async fn search<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Kind::Pool { searches, .. } = &self.0 else {
            return self.run(job).await;
        };
        let caller = Arc::new(());
        let waiting = Arc::downgrade(&caller);
        let job = move || waiting.upgrade().map(|_| job());
        let found: Option<T> = downcast(searches.run(erase(job)).await);
        drop(caller);
        found.expect("a search is skipped only if its caller was cancelled")
    }

    /// Like [`Self::run`], for a blocking library call that contacts another machine. The job can delay only other remote
    /// calls.
    pub async fn run_remote_call<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Kind::Pool { remote_calls, jobs, .. } = &self.0 else {
            return self.run(job).await;
        };
        let start = || Pool::start("klamm-caller", REMOTE_CALL_THREADS, REMOTE_CALLS_QUEUED_MAX, false).ok();
        // Fall back to the general pool if no more threads can be created.
        let pool = remote_calls.0.get_or_init(start).as_ref().unwrap_or(jobs);
        downcast(pool.run(erase(job)).await)
    }

    /// Runs `jobs` in parallel, each as with [`Self::run_blocking`], and returns their results in the same order.
    pub async fn run_all<T, F>(&self, jobs: impl IntoIterator<Item = F>) -> Vec<T>
    where
        T: Send + 'static,
        F: FnOnce(Blocking) -> T + Send + 'static,
    {
        let mut values = Vec::new();
        let Kind::Pool { jobs: pool, .. } = &self.0 else {
            for job in jobs {
                values.push(self.run_blocking(job).await);
            }
            return values;
        };
        let mut submitted = Vec::new();
        for job in jobs {
            submitted.push(pool.submit(erase(move || job(Blocking::TOKEN))).await);
        }
        for job in submitted {
            values.push(downcast(job.join().await));
        }
        values
    }

    /// Runs `work` on the calling thread, exempt from the debug assertion that a request thread never syncs.
    pub fn allow_inline_sync<T>(work: impl FnOnce() -> T) -> T {
        let was_allowed = IS_INLINE_SYNC_ALLOWED.replace(true);
        let result = work();
        IS_INLINE_SYNC_ALLOWED.set(was_allowed);
        result
    }

    /// Adds threads to the pools that access log directories, if they have queued jobs but have started none since the
    /// previous call. Call it periodically while a disk hangs. A pool gains at most [`SPARE_THREADS_MAX`] threads, and keeps them.
    pub fn grow_if_blocked(&self) -> io::Result<()> {
        if let Kind::Pool {
            jobs,
            cold_reads,
            searches,
            compute,
            ..
        } = &self.0
        {
            for pool in [jobs, cold_reads, searches, compute] {
                pool.grow_if_blocked()?;
            }
        }
        Ok(())
    }

    /// Starts threads until the general pool has `count` of them. The pool never shrinks.
    pub fn grow(&self, count: usize) -> io::Result<()> {
        if let Kind::Pool { jobs, .. } = &self.0 {
            let mut threads = jobs.threads.lock();
            while *threads < count.min(jobs.capacity) {
                jobs.start_thread(*threads)?;
                *threads += 1;
            }
        }
        Ok(())
    }

    pub(crate) fn has_threads(&self) -> bool {
        matches!(self.0, Kind::Pool { .. })
    }

    /// Returns the number of jobs that the general pool runs in parallel.
    pub fn threads(&self) -> usize {
        match &self.0 {
            Kind::Pool { jobs, .. } => *jobs.threads.lock(),
            _ => 1,
        }
    }

    /// Returns the number of queued or running jobs.
    pub fn job_count(&self) -> usize {
        match &self.0 {
            Kind::Pool {
                jobs,
                quorum,
                cold_reads,
                searches,
                compute,
                remote_calls,
            } => {
                let pools = [jobs, quorum, cold_reads, searches, compute].into_iter();
                pools.chain(remote_calls.pool()).map(|pool| pool.job_count()).sum()
            }
            _ => 0,
        }
    }

    /// Registers the job count metrics of the pools.
    pub fn register_metrics(&self, metrics: &Metrics) {
        if let Kind::Pool {
            jobs,
            quorum,
            cold_reads,
            searches,
            compute,
            remote_calls,
        } = &self.0
        {
            metrics.register(remote_calls);
            for pool in [jobs, quorum, cold_reads, searches, compute] {
                metrics.register(pool);
            }
        }
    }
}

impl Pool {
    fn start(name: &'static str, threads: usize, queue: usize, is_low_priority: bool) -> io::Result<Arc<Self>> {
        let threads = threads.max(1);
        let queue = queue.max(1);
        let pool = Arc::new(Self {
            name,
            shared: Arc::default(),
            is_low_priority,
            free_slots: Arc::new(Semaphore::new(threads + queue)),
            capacity: threads + queue,
            threads: Mutex::new(threads),
        });
        for index in 0..threads {
            pool.start_thread(index)?;
        }
        Ok(pool)
    }

    fn grow_if_blocked(&self) -> io::Result<()> {
        let mut queue = self.shared.queue.lock();
        if std::mem::take(&mut queue.has_started_job) {
            return Ok(());
        }
        let added = queue.spare_threads..(queue.spare_threads + queue.jobs.len()).min(SPARE_THREADS_MAX);
        queue.spare_threads = added.end;
        drop(queue);
        for spare in added {
            self.start_thread(*self.threads.lock() + spare)?;
        }
        Ok(())
    }

    fn start_thread(&self, index: usize) -> io::Result<()> {
        let name = self.name;
        let shared = self.shared.clone();
        let is_low_priority = self.is_low_priority;
        let work = move || {
            if is_low_priority {
                lower_priority();
            }
            shared.run_jobs();
        };
        spawn(format!("{name}-{index}"), work)?;
        Ok(())
    }

    async fn run(&self, job: ErasedJob) -> ErasedValue {
        self.submit(job).await.join().await
    }

    /// Queues `job`, waiting for a free slot if the queue is full.
    async fn submit(&self, job: ErasedJob) -> JobHandle {
        let permit = Arc::clone(&self.free_slots).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        self.shared.push(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(job));
            drop(permit);
            // Ignore a send error, which means that the caller was cancelled and dropped the receiver.
            let _ = sender.send(result);
        }));
        JobHandle(receiver)
    }

    fn job_count(&self) -> usize {
        self.capacity.saturating_sub(self.free_slots.available_permits())
    }
}

impl RemoteCallPool {
    fn pool(&self) -> Option<&Arc<Pool>> {
        self.0.get().and_then(Option::as_ref)
    }
}

impl Collect for RemoteCallPool {
    fn collect(&self, samples: &mut Vec<Sample>) {
        if let Some(pool) = self.pool() {
            pool.collect(samples);
        }
    }
}

impl Collect for Pool {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let threads = || vec![("threads", self.name.to_owned())];
        samples.push(Sample::count(&DISK_JOBS, threads(), self.job_count()));
        samples.push(Sample::count(&DISK_JOBS_MAX, threads(), self.capacity));
    }
}

static DISK_JOBS: Metric = Metric {
    name: "klamm_disk_jobs",
    mbean: None,
    help: "Queued and running disk jobs",
};
static DISK_JOBS_MAX: Metric = Metric {
    name: "klamm_disk_jobs_max",
    mbean: None,
    help: "Capacity of the disk job queue; submitters block when it is full",
};

#[derive(Debug)]
struct Pool {
    name: &'static str,
    shared: Arc<JobQueue>,
    is_low_priority: bool,
    free_slots: Arc<Semaphore>,
    capacity: usize,
    /// The number of threads, without spares.
    threads: Mutex<usize>,
}

/// The lazily started pool for remote calls. Holds `None` if the pool could not be started.
#[derive(Debug, Default)]
struct RemoteCallPool(OnceLock<Option<Arc<Pool>>>);

/// A job without its type, so that the code that queues it and returns its value is compiled once.
type ErasedJob = Box<dyn FnOnce() -> ErasedValue + Send>;
type ErasedValue = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> ErasedJob {
    Box::new(move || Box::new(job()))
}

fn downcast<T: 'static>(value: ErasedValue) -> T {
    *value
        .downcast()
        .expect("a job must return the type that its submitter awaits")
}

/// A job that is queued or running.
struct JobHandle(oneshot::Receiver<thread::Result<ErasedValue>>);

impl JobHandle {
    async fn join(self) -> ErasedValue {
        match self.0.await {
            Ok(Ok(value)) => value,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => unreachable!("a queued job always runs: the pool outlives the handle borrowed by its submitter"),
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.close();
    }
}

pub(crate) type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    closed: bool,
    /// Whether a job has started since the last check for blocked threads.
    has_started_job: bool,
    /// The threads that were started on demand.
    spare_threads: usize,
    running_jobs: usize,
}

#[derive(Default)]
pub(crate) struct JobQueue {
    queue: Mutex<Queue>,
    wake: Condvar,
}

impl JobQueue {
    fn push(&self, job: Job) {
        self.queue.lock().jobs.push_back(job);
        self.wake.notify_one();
    }

    /// Like [`Self::push`], but starts another thread if all are busy. If no thread exists and none can be started, the
    /// caller runs the jobs.
    pub(crate) fn push_and_grow(self: &Arc<Self>, job: Job, name: &str, threads_max: usize) {
        let mut queue = self.queue.lock();
        queue.jobs.push_back(job);
        let index = queue.spare_threads;
        if queue.running_jobs + queue.jobs.len() > index && index < threads_max {
            let shared = self.clone();
            queue.spare_threads += usize::from(spawn(format!("{name}-{index}"), move || shared.run_jobs()).is_ok());
        }
        let stranded = (queue.spare_threads == 0).then(|| std::mem::take(&mut queue.jobs));
        drop(queue);
        self.wake.notify_one();
        stranded.into_iter().flatten().for_each(DiskThreads::allow_inline_sync);
    }

    /// Lets the threads exit once the queue is empty.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.wake.notify_all();
    }

    fn run_jobs(&self) {
        let mut queue = self.queue.lock();
        loop {
            let mut has_released = false;
            let job = loop {
                if let Some(job) = queue.jobs.pop_front() {
                    queue.has_started_job = true;
                    break job;
                }
                if queue.closed {
                    return;
                }
                if has_released {
                    self.wake.wait(&mut queue);
                } else if self.wake.wait_for(&mut queue, RELEASE_DELAY).timed_out() {
                    MutexGuard::unlocked(&mut queue, release_free_memory);
                    has_released = true;
                }
            };
            queue.running_jobs += 1;
            MutexGuard::unlocked(&mut queue, job);
            queue.running_jobs -= 1;
        }
    }
}

impl std::fmt::Debug for JobQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobQueue")
            .field("queued", &self.queue.lock().jobs.len())
            .finish()
    }
}

/// In a debug build, panics on a request thread, where a sync would stall all of the thread's connections.
pub(crate) fn debug_assert_may_sync() {
    assert_may_use_disk();
    debug_assert!(
        IS_INLINE_SYNC_ALLOWED.get() || !is_request_thread(),
        "a request thread must not sync; run this work on a disk thread"
    );
}

fn is_request_thread() -> bool {
    thread::current()
        .name()
        .is_some_and(|name| name.starts_with("klamm-net-"))
}

/// The maximum number of threads that replace the blocked threads of one pool. Each maintenance task can block one.
const SPARE_THREADS_MAX: usize = 32;

thread_local! {
    static IS_INLINE_SYNC_ALLOWED: Cell<bool> = const { Cell::new(false) };
}

/// The number of quorum threads: one writes the metadata log and one reads committed records.
const QUORUM_THREADS: usize = 2;
/// The number of search threads. The number is small because a single search can saturate a disk.
const SEARCH_THREADS: usize = 2;
/// The number of threads for remote calls. It is small because results are cached, so calls are rare.
const REMOTE_CALL_THREADS: usize = 4;
const REMOTE_CALLS_QUEUED_MAX: usize = 64;
/// The maximum number of cold read threads, enough to saturate a disk.
const COLD_READ_THREADS_MAX: usize = 4;
/// How long a thread must be idle before it releases the memory that its jobs have freed.
const RELEASE_DELAY: Duration = Duration::from_millis(1500);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_grown_pool_runs_more_jobs_in_parallel() {
        let pool = DiskThreads::start(1, 8).unwrap();
        pool.grow(2).unwrap();
        pool.grow(1).unwrap();
        assert_eq!(pool.threads(), 2);
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        let waiting = pool.run(move || receiver.recv_timeout(Duration::from_secs(60)).is_ok());
        let sending = pool.run(move || sender.send(()).is_ok());
        assert_eq!(tokio::join!(waiting, sending), (true, true));
    }
}
