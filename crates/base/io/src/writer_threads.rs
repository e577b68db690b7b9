//! The threads that run the queued writes of one log directory. A hung disk blocks only its own writer threads.
//!
//! Jobs that sync have their own threads, so that a thousand segment rolls do not delay a queued append of another partition.
//!
//! The simulator's only thread cannot block in a call. There, a job is a task that waits until its disk no longer hangs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::disk_threads::{Job, JobQueue};
use crate::{Blocking, Disk, DiskThreads, Io, TaskKind, Tasks};

/// A handle to the threads, which start on demand and exit when it is dropped.
#[derive(Debug)]
pub struct WriterThreads(Kind);

/// Selects the threads that run a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// The job only writes to the page cache.
    Buffered,
    /// The job may wait for a sync.
    Syncing,
}

#[derive(Debug)]
enum Kind {
    Threads {
        buffered: Arc<JobQueue>,
        syncing: Arc<JobQueue>,
        threads_max: usize,
    },
    Tasks {
        tasks: Tasks,
        delays: DiskThreads,
        disk: Arc<dyn Disk>,
        dir: Arc<Path>,
    },
}

impl WriterThreads {
    pub fn new(io: &Io, dir: &Path) -> Self {
        Self(if io.disk_threads.has_threads() {
            Kind::Threads {
                buffered: Arc::default(),
                syncing: Arc::default(),
                threads_max: io.cpu_count.max(THREADS_MIN),
            }
        } else {
            Kind::Tasks {
                tasks: io.tasks.clone(),
                delays: io.disk_threads.clone(),
                disk: io.disk.clone(),
                dir: dir.into(),
            }
        })
    }

    /// Returns whether a write on the calling thread would hang in the simulator, so that it must be queued.
    pub fn simulates_hang(&self) -> bool {
        matches!(&self.0, Kind::Tasks { disk, dir, .. } if disk.simulates_hang(dir))
    }

    /// Runs a job that may sync. A panic propagates to the caller. Dropping the future cancels a job that has not started.
    pub async fn run_syncing<T: Send + 'static>(&self, job: impl FnOnce(Blocking) -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.spawn(WriteKind::Syncing, move |blocking| {
            if !sender.is_closed() {
                // Ignore a send error, which means that the caller has stopped waiting.
                let _ = sender.send(catch_unwind(AssertUnwindSafe(|| job(blocking))));
            }
        });
        match result.await {
            Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
            // The simulator drops a job only when it stops the whole node.
            Err(_) => std::future::pending().await,
        }
    }

    /// Queues `job`, which must not panic. The caller limits the number of jobs.
    pub fn spawn(&self, kind: WriteKind, job: impl FnOnce(Blocking) + Send + 'static) {
        let job: Job = Box::new(move || job(Blocking::TOKEN));
        match &self.0 {
            Kind::Threads {
                buffered,
                syncing,
                threads_max,
            } => match kind {
                WriteKind::Buffered => buffered.push_and_grow(job, "klamm-write", *threads_max),
                WriteKind::Syncing => syncing.push_and_grow(job, "klamm-sync", SYNC_THREADS_MAX),
            },
            Kind::Tasks {
                tasks,
                delays,
                disk,
                dir,
            } => {
                let delays = delays.clone();
                let disk = disk.clone();
                let dir = dir.clone();
                tasks.spawn(TaskKind::LogFlush, async move {
                    delays.run(|| ()).await;
                    disk.wait_out_simulated_hang(&dir).await;
                    job();
                });
            }
        }
    }
}

impl Drop for WriterThreads {
    fn drop(&mut self) {
        if let Kind::Threads { buffered, syncing, .. } = &self.0 {
            buffered.close();
            syncing.close();
        }
    }
}

/// The lowest limit on the number of threads for buffered writes.
const THREADS_MIN: usize = 8;
/// A sync needs almost no CPU time, and concurrent syncs share the file system's journal commit and the device's cache flush.
const SYNC_THREADS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_blocked_job_does_not_delay_the_next_one() {
        let writers = WriterThreads::new(&Io::real(1).unwrap(), Path::new("/logs"));
        let (release, released) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        writers.spawn(WriteKind::Buffered, move |_| finish.send(released.recv()).unwrap());
        writers.spawn(WriteKind::Buffered, move |_| release.send(()).unwrap());
        assert_eq!(finished.recv_timeout(Duration::from_secs(60)), Ok(Ok(())));
    }
}
