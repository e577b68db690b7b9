//! The network threads. Each has its own runtime, so a connection stays on its thread.
//!
//! Each thread's tasks form a child scope of the pool's scope. A thread runs as long as its pool, because a request may start a task
//! that outlives its connection. Dropping the pool stops the threads and every task that still runs on them, so shut the
//! tasks down first.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::idle_clock::{IdleClock, IdleTime};
use crate::net::SocketSet;
use crate::platform::set_time_slice;
use crate::real::exhaustion::LogExhaustion;
use crate::tasks::{TaskHandle, TaskKind, TaskOutput, Tasks};
use crate::thread_handle::ThreadHandle;
use crate::thread_selector::{ThreadLoad, ThreadSelector};
use crate::turn_budget::TurnBudget;

#[derive(Debug)]
pub struct NetworkThreads {
    /// The thread name prefix. The thread index is appended.
    name: &'static str,
    time_slice: Duration,
    tasks: Tasks,
    /// If set, no threads are started and all tasks run on this runtime.
    inline: Option<Handle>,
    /// Never locked while `threads` is locked.
    selector: Mutex<ThreadSelector>,
    /// The running threads. There is always at least one.
    threads: RwLock<Vec<NetworkThread>>,
}

#[derive(Debug)]
struct NetworkThread {
    tasks: Tasks,
    handle: Handle,
    sockets: Arc<SocketSet>,
    os_thread: Option<OsThread>,
}

/// The runtime of one network thread. Dropping it shuts the runtime down without blocking. Blocking is not allowed because,
/// if the thread fails to start, this value is dropped inside the caller's runtime.
#[derive(Debug)]
struct ThreadRuntime(Option<Runtime>);

#[derive(Debug)]
struct OsThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
    /// Disconnects when the thread has dropped its tasks.
    exited: Mutex<mpsc::Receiver<()>>,
    idle: Arc<IdleClock>,
}

impl NetworkThreads {
    /// Starts `count` threads, at least one, whose tasks stop with `tasks`.
    pub fn start(name: &'static str, count: usize, tasks: Tasks) -> io::Result<Self> {
        Self::new(name, TIME_SLICE, count, tasks, None)
    }

    /// Like [`Self::start`], but the other network threads can preempt these.
    pub(crate) fn start_preemptible(name: &'static str, count: usize, tasks: Tasks) -> io::Result<Self> {
        Self::new(name, PREEMPTIBLE_TIME_SLICE, count, tasks, None)
    }

    /// Creates `count` logical threads that all run on the caller's runtime.
    pub fn inline(count: usize, tasks: Tasks) -> io::Result<Self> {
        Self::new("", TIME_SLICE, count, tasks, Some(Handle::current()))
    }

    fn new(
        name: &'static str,
        time_slice: Duration,
        count: usize,
        tasks: Tasks,
        inline: Option<Handle>,
    ) -> io::Result<Self> {
        let threads = Self {
            name,
            time_slice,
            tasks,
            inline,
            selector: Mutex::default(),
            threads: RwLock::default(),
        };
        threads.grow(count.max(1))?;
        Ok(threads)
    }

    /// Returns the number of threads, which is never 0.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.threads.read().len()
    }

    /// Returns the number of threads that [`Self::least_loaded`] chooses from.
    pub fn usable_count(&self) -> usize {
        self.selector.lock().count()
    }

    /// Returns the idle time of each thread, by thread index. Empty in a simulation.
    pub fn idle_times(&self) -> Vec<IdleTime> {
        let threads = self.threads.read();
        threads
            .iter()
            .filter_map(|thread| Some(thread.os_thread.as_ref()?.idle.read()))
            .collect()
    }

    /// Returns whether thread `index` receives new connections or still has some.
    pub fn is_in_use(&self, index: usize) -> bool {
        index < self.usable_count() || !self.thread(index).sockets.is_empty()
    }

    /// Returns thread `index`, modulo the thread count.
    pub fn thread(&self, index: usize) -> ThreadHandle {
        let threads = self.threads.read();
        let thread = &threads[index % threads.len()];
        ThreadHandle {
            tasks: thread.tasks.clone(),
            runtime: thread.handle.clone(),
            is_inline: thread.os_thread.is_none(),
            sockets: thread.sockets.clone(),
        }
    }

    /// Chooses the thread for a new task, by the number of tasks and the recent busy time of each thread.
    pub fn least_loaded(&self) -> ThreadHandle {
        let index = self.selector.lock().select(|index| self.threads.read()[index].load());
        self.thread(index)
    }

    /// Spawns the future that `task` returns on thread `index`, modulo the thread count. `task` receives the thread's scope.
    pub fn spawn<F>(&self, index: usize, kind: TaskKind, task: impl FnOnce(Tasks) -> F) -> TaskHandle
    where
        F: Future + Send + 'static,
        F::Output: TaskOutput,
    {
        self.thread(index).spawn(kind, task)
    }

    /// Changes the number of threads that receive new tasks to `count`, at least one. Surplus threads keep their tasks.
    pub fn resize(&self, count: usize) -> io::Result<()> {
        self.start_threads(count)?;
        self.selector.lock().resize(count.max(1));
        Ok(())
    }

    /// Like [`Self::resize`], but never reduces the number.
    pub fn grow(&self, count: usize) -> io::Result<()> {
        self.start_threads(count)?;
        let mut selector = self.selector.lock();
        if selector.count() < count {
            selector.resize(count);
        }
        Ok(())
    }

    fn start_threads(&self, count: usize) -> io::Result<()> {
        let mut threads = self.threads.write();
        while threads.len() < count {
            let tasks = self.tasks.child("network-thread");
            let thread = match &self.inline {
                Some(handle) => NetworkThread {
                    tasks,
                    handle: handle.clone(),
                    sockets: Arc::default(),
                    os_thread: None,
                },
                None => {
                    let name = format!("{}-{}", self.name, threads.len());
                    NetworkThread::start(name, self.time_slice, tasks)?
                }
            };
            threads.push(thread);
        }
        Ok(())
    }
}

impl NetworkThread {
    fn load(&self) -> ThreadLoad {
        ThreadLoad {
            tasks: self.tasks.count(),
            busy_ratio: self.os_thread.as_ref().map_or(0.0, |thread| thread.idle.load()),
        }
    }

    fn start(name: String, time_slice: Duration, tasks: Tasks) -> io::Result<Self> {
        let idle = Arc::new(IdleClock::new());
        let (runtime, handle) = ThreadRuntime::new(&idle)?;
        let (stop, stopped) = oneshot::channel();
        let (exit, exited) = mpsc::channel::<()>();
        let thread = crate::real::thread::spawn(name, move || {
            // If setting the time slice is unsupported or not permitted, the thread keeps the default time slice.
            let _ = set_time_slice(time_slice);
            TurnBudget::measure_on_this_thread();
            runtime.run_until(stopped);
            drop(runtime);
            drop(exit);
        })?;
        Ok(Self {
            tasks,
            handle,
            sockets: Arc::default(),
            os_thread: Some(OsThread {
                stop: Some(stop),
                thread: Some(thread),
                exited: Mutex::new(exited),
                idle,
            }),
        })
    }
}

impl ThreadRuntime {
    fn new(idle: &Arc<IdleClock>) -> io::Result<(Self, Handle)> {
        let on_park = idle.clone();
        let on_unpark = idle.clone();
        let runtime = Builder::new_current_thread()
            .enable_all()
            .on_thread_park(move || on_park.set_idle(true))
            .on_thread_unpark(move || on_unpark.set_idle(false))
            .build()
            .log_exhaustion()?;
        let handle = runtime.handle().clone();
        Ok((Self(Some(runtime)), handle))
    }

    fn run_until(&self, stopped: oneshot::Receiver<()>) {
        if let Some(runtime) = &self.0 {
            // An error means that the sender was dropped, which is also a stop signal.
            let _ = runtime.block_on(stopped);
        }
    }
}

impl Drop for ThreadRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for NetworkThreads {
    fn drop(&mut self) {
        // Signal all threads before joining any of them.
        for thread in self.threads.get_mut() {
            if let Some(os_thread) = &mut thread.os_thread {
                os_thread.stop.take();
            }
        }
    }
}

impl Drop for OsThread {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            // Skip the join if this network thread dropped the last handle, because a thread cannot join itself.
            if thread.thread().id() != thread::current().id()
                && self.exited.get_mut().recv_timeout(EXIT_TIMEOUT) != Err(RecvTimeoutError::Timeout)
            {
                let _ = thread.join();
            }
        }
    }
}

/// The maximum wait for a thread to exit. A thread that is blocked on a hung disk must not keep the node from stopping.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The scheduler time slice of a network thread, which is the shortest that Linux allows. A request often arrives while
/// another thread, such as a local client, has the CPU. The short slice lets the network thread preempt that thread, and is
/// still long enough to handle a request.
const TIME_SLICE: Duration = Duration::from_micros(100);

/// Longer than Linux's default of up to 3 ms, because a waking thread preempts only a thread with a longer slice.
const PREEMPTIBLE_TIME_SLICE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::thread::now;
    use crate::time;

    fn one_thread() -> (NetworkThreads, Tasks) {
        let tasks = Tasks::new();
        let threads = NetworkThreads::start("test", 1, tasks.clone()).unwrap();
        (threads, tasks)
    }

    #[tokio::test]
    async fn a_yield_ends_after_all_ready_tasks_have_run() {
        let (threads, _tasks) = one_thread();
        let (sender, receiver) = mpsc::channel();
        threads.spawn(0, TaskKind::Workload, |scope| async move {
            for _ in 0..3 {
                let sender = sender.clone();
                scope.spawn(TaskKind::Workload, async move {
                    sender.send("started").unwrap();
                    time::yield_now().await;
                    sender.send("finished").unwrap();
                });
            }
        });
        let order: Vec<_> = receiver.iter().collect();
        assert_eq!(order, [["started"; 3], ["finished"; 3]].concat());
    }

    #[test]
    fn a_blocked_thread_is_not_idle_and_a_waiting_thread_is() {
        let (threads, _tasks) = one_thread();
        let idle = || threads.idle_times()[0].total;
        let (started, has_started) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        threads.spawn(0, TaskKind::Workload, |_| async move {
            started.send(()).unwrap();
            released.recv().unwrap();
        });
        has_started.recv().unwrap();
        let while_blocked = idle();
        thread::sleep(Duration::from_millis(5));
        assert_eq!(idle(), while_blocked);
        release.send(()).unwrap();
        let start = now();
        while idle() < while_blocked + Duration::from_millis(5) {
            assert!(start.elapsed() < Duration::from_secs(60), "the idle time does not grow");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn no_task_is_lost_while_other_threads_resize_the_pool() {
        let (threads, _tasks) = one_thread();
        let (sender, receiver) = mpsc::channel::<usize>();
        thread::scope(|scope| {
            for count in 1..=4 {
                let threads = &threads;
                let sender = sender.clone();
                scope.spawn(move || {
                    for round in 0..500 {
                        threads.resize(count).unwrap();
                        threads.grow(round % 7).unwrap();
                        let sender = sender.clone();
                        threads
                            .least_loaded()
                            .spawn(TaskKind::Workload, |_| async move { sender.send(round) });
                    }
                });
            }
        });
        drop(sender);
        assert_eq!((receiver.iter().count(), threads.len()), (2000, 6));
    }

    #[tokio::test]
    async fn entered_tasks_run_on_the_thread_after_it_resumes() {
        let (threads, tasks) = one_thread();
        let (sender, receiver) = mpsc::channel();
        let suspended = threads.thread(0).suspend();
        let report = async move { sender.send(thread::current().name().map(str::to_owned)) };
        threads.thread(0).enter(|| tasks.spawn(TaskKind::Workload, report));
        assert!(receiver.recv_timeout(Duration::from_millis(20)).is_err());
        drop(suspended);
        assert_eq!(receiver.recv().unwrap().as_deref(), Some("test-0"));
    }

    #[tokio::test]
    async fn work_on_another_thread_is_cancelled_with_its_caller() {
        let (threads, _tasks) = one_thread();
        let handle = threads.thread(0);
        let (sender, receiver) = oneshot::channel::<()>();
        let work = Box::pin(async move {
            std::future::pending::<()>().await;
            drop(sender);
        });
        let running = handle.run::<()>(TaskKind::Workload, work);
        assert!(time::timeout(Duration::from_millis(5), running).await.is_err());
        assert!(receiver.await.is_err());
    }

    /// A runtime is dropped unused when its thread cannot be spawned.
    #[tokio::test]
    async fn an_unused_runtime_can_be_dropped_inside_another_runtime() {
        drop(ThreadRuntime::new(&Arc::new(IdleClock::new())).unwrap());
    }
}
