//! The threads that run the queued writes of one log directory. A hung disk blocks only its own writer threads.
//!
//! The simulator's only thread cannot block in a call. There, a job is a task that waits until its disk no longer hangs.

use std::path::Path;
use std::sync::Arc;

use crate::disk_threads::{Job, JobQueue};
use crate::{Blocking, Disk, DiskThreads, Io, TaskKind, Tasks};

/// A handle to the threads, which start on demand and exit when it is dropped.
#[derive(Debug)]
pub struct WriterThreads(Kind);

#[derive(Debug)]
enum Kind {
    Threads {
        queue: Arc<JobQueue>,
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
                queue: Arc::default(),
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

    /// Queues `job`, which must not panic. The caller limits the number of jobs.
    pub fn spawn(&self, job: impl FnOnce(Blocking) + Send + 'static) {
        let job: Job = Box::new(move || job(Blocking::TOKEN));
        match &self.0 {
            Kind::Threads { queue, threads_max } => queue.push_and_grow(job, "klamm-write", *threads_max),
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
        if let Kind::Threads { queue, .. } = &self.0 {
            queue.close();
        }
    }
}

/// The lowest limit on the number of threads. Each segment roll that waits for a sync occupies one.
const THREADS_MIN: usize = 8;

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
        writers.spawn(move |_| finish.send(released.recv()).unwrap());
        writers.spawn(move |_| release.send(()).unwrap());
        assert_eq!(finished.recv_timeout(Duration::from_secs(60)), Ok(Ok(())));
    }
}
