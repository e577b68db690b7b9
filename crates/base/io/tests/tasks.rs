//! Tests the task lifecycle in virtual time, and the disk threads.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use klamm_io::{DiskThreads, Io, TaskKind, Tasks, block_on, sim, time};

const SECOND: Duration = Duration::from_secs(1);

fn run<F: Future>(test: F) -> F::Output {
    sim::run(0, |_| test)
}

/// Spawns a task that waits for its scope to be cancelled, sleeps for `lag`, and then appends `name` to `stopped`.
fn spawn_recorder(
    tasks: &Tasks,
    kind: TaskKind,
    name: &'static str,
    lag: Duration,
    stopped: &Arc<Mutex<Vec<&'static str>>>,
) {
    let scope = tasks.clone();
    let stopped = stopped.clone();
    tasks.spawn(kind, async move {
        scope.cancelled().await;
        time::sleep(lag).await;
        stopped.lock().unwrap().push(name);
    });
}

/// Submits `count` jobs that block until the returned sender is dropped, simulating a stalled disk.
async fn submit_blocked_jobs<F: Future<Output = bool>>(
    count: usize,
    submit: impl Fn(Box<dyn FnOnce() -> bool + Send>) -> F,
) -> (std::sync::mpsc::Sender<()>, Vec<Pin<Box<F>>>) {
    let (open, gate) = std::sync::mpsc::channel::<()>();
    let gate = Arc::new(Mutex::new(gate));
    let mut jobs = Vec::new();
    for _ in 0..count {
        let gate = gate.clone();
        let mut job = Box::pin(submit(Box::new(move || gate.lock().unwrap().recv().is_ok())));
        assert!(time::timeout(Duration::from_millis(1), &mut job).await.is_err());
        jobs.push(job);
    }
    (open, jobs)
}

#[test]
fn shutdown_stops_scopes_in_reverse_start_order() {
    run(async {
        let root = Tasks::new();
        let stopped = Arc::default();
        spawn_recorder(&root, TaskKind::Quorum, "root", Duration::ZERO, &stopped);
        let storage = root.child("storage");
        spawn_recorder(&storage, TaskKind::LogFlush, "storage", SECOND, &stopped);
        let server = root.child("server");
        spawn_recorder(&server, TaskKind::Connection, "server", SECOND * 2, &stopped);
        let listener = server.child("listener");
        spawn_recorder(&listener, TaskKind::Connection, "listener", SECOND, &stopped);
        // This task is aborted, so it never records its name.
        spawn_recorder(&listener, TaskKind::Acceptor, "acceptor", Duration::ZERO, &stopped);
        assert_eq!(root.running().values().sum::<usize>(), 5);
        assert_eq!(root.shutdown(SECOND * 10).await, 0);
        assert_eq!(*stopped.lock().unwrap(), ["listener", "server", "storage", "root"]);
        assert!(root.running().is_empty());
        // A cancelled scope does not run tasks of an `Abort` kind.
        let ran = Arc::new(AtomicUsize::new(0));
        let count = ran.clone();
        let late = server.spawn(TaskKind::Acceptor, async move {
            count.fetch_add(1, Ordering::SeqCst);
        });
        late.join().await;
        assert_eq!(ran.load(Ordering::SeqCst), 0);
        assert!(root.child("late").is_cancelled());
    });
}

#[test]
fn shutdown_aborts_tasks_that_miss_the_deadline() {
    run(async {
        let root = Tasks::new();
        let stopped = Arc::default();
        let orderly = root.child("orderly");
        spawn_recorder(&orderly, TaskKind::Checkpoints, "orderly", SECOND / 2, &stopped);
        let stuck = root.child("stuck");
        stuck.spawn(TaskKind::LogCleaner, std::future::pending::<()>());
        let clock = sim::SimClock::from_runtime(klamm_types::Timestamp(0));
        assert_eq!(root.shutdown(SECOND).await, 1);
        assert_eq!(klamm_io::Clock::wall(&clock).0, 1_500);
        assert_eq!(*stopped.lock().unwrap(), ["orderly"]);
        assert!(root.running().is_empty());
    });
}

#[test]
fn failures_follow_the_policy_of_their_task_kind() {
    run(async {
        let root = Tasks::new();
        let fatal = root.clone();
        root.spawn(TaskKind::Connection, async { Err::<(), _>("reset by peer") });
        root.spawn(TaskKind::Connection, async {
            let numbers: Vec<u8> = Vec::new();
            assert_eq!(numbers.len(), 1, "a bug");
        });
        assert!(time::timeout(SECOND, fatal.fatal()).await.is_err());
        assert_eq!(root.panics(), 1);
        root.child("quorum").spawn(TaskKind::Quorum, async {
            time::sleep(SECOND).await;
            Err::<(), _>(std::io::Error::other("log directory is gone"))
        });
        let fatal = time::timeout(SECOND * 2, fatal.fatal()).await.unwrap();
        assert_eq!(fatal.kind, TaskKind::Quorum);
        assert_eq!(fatal.reason, "log directory is gone");
        root.fail(TaskKind::Controller, "second");
        assert_eq!(root.fatal().await, fatal, "the first failure must be kept");
        assert!(root.running().is_empty());
    });
}

#[test]
fn task_kind_names_are_unique() {
    let names: std::collections::BTreeSet<_> = TaskKind::ALL.iter().map(|kind| kind.name()).collect();
    assert_eq!(names.len(), TaskKind::ALL.len());
}

#[test]
fn disk_threads_run_jobs_in_parallel() {
    let threads = DiskThreads::start(4, 1).unwrap();
    block_on(async {
        // Each job finishes only if three other jobs run in parallel with it. The results keep their order even though
        // there are more jobs than the queue can hold.
        let barrier = Arc::new(std::sync::Barrier::new(4));
        let jobs = (0..40_usize).map(|number| {
            let barrier = barrier.clone();
            move |_| {
                barrier.wait();
                number
            }
        });
        assert_eq!(threads.run_all(jobs).await, (0..40).collect::<Vec<_>>());
    })
    .unwrap();
}

#[test]
fn stalled_searches_do_not_block_compute_jobs_or_cold_reads() {
    let threads = DiskThreads::start(4, 100).unwrap();
    block_on(async {
        let (open, searches) = submit_blocked_jobs(100, |job| threads.search(job)).await;
        assert_eq!(threads.compute(|| 7).await, 7);
        assert_eq!(threads.read_cold(|| 8).await, 8);
        drop(open);
        for search in searches {
            assert!(!search.await);
        }
    })
    .unwrap();
}

#[test]
fn the_disk_job_queue_is_bounded() {
    let threads = DiskThreads::start(2, 3).unwrap();
    block_on(async {
        let (open, gate) = std::sync::mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let started = Arc::new(AtomicUsize::new(0));
        let mut jobs: Vec<_> = (0..20_usize)
            .map(|number| {
                let threads = threads.clone();
                let gate = gate.clone();
                let started = started.clone();
                Box::pin(async move {
                    let job = move || {
                        started.fetch_add(1, Ordering::SeqCst);
                        // The job blocks here until the test drops the sender.
                        let _ = gate.lock().unwrap().recv();
                        number * 2
                    };
                    threads.run(job).await
                })
            })
            .collect();
        for job in &mut jobs {
            assert!(time::timeout(Duration::from_millis(1), job).await.is_err());
        }
        assert_eq!(threads.job_count(), 5, "two running, three queued, fifteen blocked");
        assert!(started.load(Ordering::SeqCst) <= 2);
        // Cancelling a submitter drops its job if the job is not yet queued. A queued job still runs.
        jobs.pop();
        drop(jobs.remove(0));
        drop(open);
        for (index, job) in jobs.into_iter().enumerate() {
            assert_eq!(job.await, (index + 1) * 2);
        }
        assert_eq!(started.load(Ordering::SeqCst), 19);
        // The job of the cancelled submitter may still be running.
        let idle = async {
            while threads.job_count() > 0 {
                time::sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(time::timeout(Duration::from_secs(10), idle).await.is_ok());
    })
    .unwrap();
}

#[test]
fn a_panic_in_a_job_propagates_to_its_caller() {
    let io = Io::real(1).unwrap();
    block_on(async {
        let threads = io.disk_threads.clone();
        let caller = io.tasks.spawn(TaskKind::Workload, async move {
            threads.run(|| assert_eq!(1, 2)).await;
        });
        caller.join().await;
        assert_eq!(io.tasks.panics(), 1);
        assert_eq!(io.disk_threads.run(|| 7).await, 7, "the thread must survive the panic");
    })
    .unwrap();
}

#[test]
fn a_cancelled_search_is_skipped() {
    let threads = DiskThreads::start(4, 100).unwrap();
    block_on(async {
        let started = Arc::new(AtomicUsize::new(0));
        let (open, searches) = submit_blocked_jobs(50, |job| {
            let started = started.clone();
            threads.search(move || {
                started.fetch_add(1, Ordering::Relaxed);
                job()
            })
        })
        .await;
        drop(searches);
        drop(open);
        threads.search(|| ()).await;
        assert!(started.load(Ordering::Relaxed) < 10);
    })
    .unwrap();
}

#[test]
fn quorum_jobs_do_not_wait_for_log_recovery() {
    let threads = DiskThreads::start(4, 100).unwrap();
    block_on(async {
        let (open, recoveries) = submit_blocked_jobs(10, |job| threads.run(job)).await;
        assert_eq!(threads.run_for_quorum(|| 7).await, 7);
        drop(open);
        for recovery in recoveries {
            assert!(!recovery.await);
        }
    })
    .unwrap();
}
