//! Bundles all I/O dependencies into one value, which `main` or the simulator passes down.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use crate::{
    AddressPolicy, Clock, Disk, DiskThreads, MemoryUsage, Metrics, Net, NetworkThreads, OsRandom, ProcessEnvironment,
    Random, RealDisk, SystemClock, Tasks,
};

/// The I/O environment of one node. Clones share the same environment.
#[derive(Clone, Debug)]
pub struct Io {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    pub random: Arc<dyn Random>,
    pub net: Net,
    /// The node's root scope of tasks; subsystems take a [`Tasks::child`].
    pub tasks: Tasks,
    pub disk_threads: DiskThreads,
    pub metrics: Metrics,
    pub environment: ProcessEnvironment,
    /// The memory limit of the process's cgroup at startup, in bytes. `None` if there is no limit.
    pub memory_limit: Option<u64>,
    /// The memory of the machine, in bytes.
    pub physical_memory: u64,
    pub memory_usage: MemoryUsage,
    /// The number of cores for which the node sizes its threads. It is at least 1, and a constant in a simulation.
    pub cpu_count: usize,
}

impl Io {
    /// Creates the real environment, with `disk_threads` threads for blocking work.
    pub fn real(disk_threads: usize) -> io::Result<Self> {
        let metrics = Metrics::default();
        let disk_threads = DiskThreads::start(disk_threads, DISK_QUEUE_PER_THREAD * disk_threads.max(1))?;
        disk_threads.register_metrics(&metrics);
        let environment = ProcessEnvironment::real();
        Ok(Self {
            clock: Arc::new(SystemClock::new()),
            disk: Arc::new(RealDisk),
            random: Arc::new(OsRandom),
            net: Net::real().with_address_policy(AddressPolicy::from_environment(&environment)),
            tasks: Tasks::new(),
            disk_threads,
            metrics,
            cpu_count: crate::real::cpu_count::detect(&environment)?,
            environment,
            memory_limit: crate::platform::memory_limit(),
            physical_memory: crate::platform::physical_memory_bytes(),
            memory_usage: MemoryUsage::Real,
        })
    }

    /// Returns the memory that the process and its page cache can use at most.
    pub fn usable_memory_bytes(&self) -> u64 {
        self.memory_limit.unwrap_or(u64::MAX).min(self.physical_memory)
    }

    /// Returns whether the process uses at least `percent` of its memory limit. Returns `false` if it has no limit.
    pub fn uses_memory_share(&self, percent: u64) -> bool {
        let is_reached = |limit: u64| self.memory_usage.bytes() >= Some(limit / 100 * percent);
        self.memory_limit.is_some_and(is_reached)
    }

    /// Logs a warning if the file descriptor limit has reduced `cpu_count`.
    pub fn warn_if_cores_are_limited(&self) {
        crate::real::cpu_count::warn_if_limited(&self.environment, self.cpu_count);
    }

    /// Starts `count` network threads, each named `name` followed by an index. Their connections stop when `tasks` is shut
    /// down. In the simulator, all network threads map to the single simulation thread. Must be called within a runtime.
    pub fn network_threads(&self, name: &'static str, count: usize, tasks: Tasks) -> io::Result<NetworkThreads> {
        if self.net.is_real() {
            NetworkThreads::start(name, count, tasks)
        } else {
            NetworkThreads::inline(count, tasks)
        }
    }

    /// Like [`Self::network_threads`], for long computations that must not delay requests. The threads keep their share of the
    /// CPU, but a waking thread can preempt them.
    pub fn preemptible_network_threads(
        &self,
        name: &'static str,
        count: usize,
        tasks: Tasks,
    ) -> io::Result<NetworkThreads> {
        if self.net.is_real() {
            NetworkThreads::start_preemptible(name, count, tasks)
        } else {
            NetworkThreads::inline(count, tasks)
        }
    }
}

/// Runs `future` to completion on a new runtime on this thread. This is the outermost call of a real process.
pub fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Type erasure compiles the future once, instead of once for each place in the runtime that polls it.
    let future: Pin<Box<dyn Future<Output = F::Output> + '_>> = Box::pin(future);
    let output = runtime.block_on(future);
    // Do not wait for DNS lookups that are still in flight.
    runtime.shutdown_background();
    Ok(output)
}

/// Runs a future to completion on a new thread with its own real environment, and blocks the calling thread until then.
/// Synchronous code can thus use the network, whether or not it is called within a runtime.
pub fn block_on_new_thread<F: Future<Output: Send>>(start: impl FnOnce(Io) -> F + Send) -> io::Result<F::Output> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("klamm-blocking".to_owned());
        let thread = thread.spawn_scoped(scope, || block_on(start(Io::real(1)?)))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Queue capacity per disk thread. Submitters wait when the queue is full.
const DISK_QUEUE_PER_THREAD: usize = 64;
