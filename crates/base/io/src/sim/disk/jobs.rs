//! Runs the disk jobs of a simulated process, and suspends a job in the middle of a slow segment swap.
//!
//! A job normally runs on the submitting task and takes no simulated time. While a slow swap is requested, each job runs
//! on its own thread instead, so that it can stop inside a disk call while the simulation continues.
//!
//! Invariant: the simulation's thread and a job's thread never run concurrently, so the seed still determines the run.
//! The simulation's thread therefore must not wait for a lock of the suspended job. The process's other jobs wait until the
//! swap has finished, as on a saturated disk. Only cold reads and the metadata log continue.

use std::cell::RefCell;
use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::fault::power_off_error;
use super::{DiskOp, SimDisk};
use crate::sim::SimRandom;
use crate::time;

/// The simulated replacement for a process's disk threads.
#[derive(Clone, Debug)]
pub(crate) struct SimJobs {
    random: SimRandom,
    disk: SimDisk,
}

/// The slow swap state of a disk.
#[derive(Clone, Debug, Default)]
pub(super) struct SlowSwap {
    /// The text that the path of the next slow swap contains, and the delay of each of its steps.
    requested: Option<(String, Duration)>,
    /// The incarnation of the process whose job is suspended.
    suspended_in: Option<u64>,
}

/// The simulation's handle to a job's thread. Dropping it finishes the job without further delays.
struct JobThread {
    disk: SimDisk,
    incarnation: u64,
    /// Receives the delay of each suspension, and closes when the job has finished.
    suspensions: Receiver<Duration>,
    resume: Option<Sender<()>>,
    handle: Option<JoinHandle<()>>,
}

/// The job that runs on the current thread.
struct RunningJob {
    incarnation: u64,
    /// The delay of each step, or `None` until the job starts a slow swap.
    step_delay: Option<Duration>,
    suspensions: Sender<Duration>,
    resume: Receiver<()>,
}

impl SimJobs {
    pub(crate) fn new(random: SimRandom, disk: SimDisk) -> Self {
        Self { random, disk }
    }

    /// Runs `job` once no other job is suspended.
    pub(crate) async fn run<T, F>(&self, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.simulate_latency().await;
        while self.disk.is_in_slow_swap() {
            time::sleep(POLL_INTERVAL).await;
        }
        if self.disk.state.lock().slow_swap.requested.is_none() {
            return job();
        }
        let (sender, mut result) = oneshot::channel();
        let thread = JobThread::start(&self.disk, Box::new(move || drop(sender.send(job()))));
        Box::pin(thread.finish()).await;
        result.try_recv().expect("a job that does not panic sends its result")
    }

    /// Runs `job` even if another job is suspended.
    pub(crate) async fn run_concurrently<T>(&self, job: impl FnOnce() -> T) -> T {
        self.simulate_latency().await;
        job()
    }

    /// Delays some jobs, so that jobs complete out of order.
    async fn simulate_latency(&self) {
        if self.random.one_in(4) {
            time::sleep(Duration::from_millis(self.random.between(1, 5))).await;
        }
    }
}

impl SimDisk {
    /// Delays each rename and directory sync of the next segment swap whose path contains `path_part`.
    ///
    /// The simulation deadlocks if a cold read or a write that has waited for a hung disk needs the log during the swap.
    /// Do not combine this fault with hangs, share groups, tiered storage or a mirror's destination.
    pub fn slow_down_next_swap(&self, path_part: &str, step_delay: Duration) {
        self.state.lock().slow_swap.requested = Some((path_part.to_owned(), step_delay));
    }

    /// Withdraws [`Self::slow_down_next_swap`]. A swap that has started stays slow.
    pub fn cancel_slow_swap(&self) {
        self.state.lock().slow_swap.requested = None;
    }

    /// Returns whether a job of the running process is suspended in the middle of a swap.
    pub fn is_in_slow_swap(&self) -> bool {
        let state = self.state.lock();
        state.slow_swap.suspended_in == Some(state.incarnation)
    }

    /// Suspends the calling job if the operation is a step of a slow swap. Fails if the job's process has been killed.
    pub(super) fn delay_swap_step(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        RUNNING_JOB.with_borrow_mut(|job| {
            let Some(job) = job else { return Ok(()) };
            if op == DiskOp::Rename && job.step_delay.is_none() {
                job.step_delay = self.take_slow_swap(&path.to_string_lossy());
            }
            if let (DiskOp::Rename | DiskOp::SyncDir, Some(delay)) = (op, job.step_delay) {
                // Both calls return immediately if the submitter was cancelled.
                let _ = job.suspensions.send(delay);
                let _ = job.resume.recv();
            }
            if job.incarnation == self.state.lock().incarnation {
                Ok(())
            } else {
                Err(power_off_error())
            }
        })
    }

    /// Returns the step delay if renaming `path` starts the requested swap.
    fn take_slow_swap(&self, path: &str) -> Option<Duration> {
        let mut state = self.state.lock();
        let requested = &mut state.slow_swap.requested;
        let started = requested.take_if(|(part, _)| path.ends_with(".cleaned") && path.contains(part.as_str()));
        started.map(|(_, delay)| delay)
    }
}

impl JobThread {
    fn start(disk: &SimDisk, job: Box<dyn FnOnce() + Send>) -> Self {
        let incarnation = disk.state.lock().incarnation;
        let (suspension_sender, suspensions) = mpsc::channel();
        let (resume, resume_receiver) = mpsc::channel();
        let running = RunningJob {
            incarnation,
            step_delay: None,
            suspensions: suspension_sender,
            resume: resume_receiver,
        };
        let runtime = Handle::current();
        let handle = thread::spawn(move || {
            // The job reads the runtime's paused clock.
            let _context = runtime.enter();
            RUNNING_JOB.set(Some(running));
            job();
        });
        Self {
            disk: disk.clone(),
            incarnation,
            suspensions,
            resume: Some(resume),
            handle: Some(handle),
        }
    }

    /// Blocks while the job runs, and sleeps while it is suspended. Propagates a panic of the job.
    async fn finish(mut self) {
        while let Ok(delay) = self.suspensions.recv() {
            self.disk.state.lock().slow_swap.suspended_in = Some(self.incarnation);
            time::sleep(delay).await;
            if let Some(resume) = &self.resume {
                let _ = resume.send(());
            }
        }
        if let Some(Err(panic)) = self.handle.take().map(JoinHandle::join) {
            resume_unwind(panic);
        }
    }
}

impl Drop for JobThread {
    fn drop(&mut self) {
        self.resume = None;
        if let Some(handle) = self.handle.take() {
            // As with a real disk thread, a cancelled submitter does not receive the job's panic.
            let _ = handle.join();
        }
        let mut state = self.disk.state.lock();
        if state.slow_swap.suspended_in == Some(self.incarnation) {
            state.slow_swap.suspended_in = None;
        }
    }
}

thread_local! {
    static RUNNING_JOB: RefCell<Option<RunningJob>> = const { RefCell::new(None) };
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
