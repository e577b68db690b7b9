//! Limits the disk threads that the flushes and group commits of one disk occupy, so that a slow disk leaves threads
//! for the other disks. Jobs wait for the limit before they are queued, in arrival order.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use klamm_io::{Blocking, DiskThreads};
use tokio::sync::Semaphore;

/// A handle to one disk's limit. The disk has no limit until it is assigned one.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncLimit(Arc<OnceLock<Permits>>);

#[derive(Debug)]
struct Permits {
    semaphore: Arc<Semaphore>,
    /// The number of permits, including those in use.
    total: AtomicUsize,
}

impl SyncLimit {
    /// Sets the maximum number of concurrent jobs. Like the thread pool, the limit never shrinks.
    pub(crate) fn raise_to(&self, jobs_max: usize) {
        let permits = self.0.get_or_init(|| Permits {
            semaphore: Arc::new(Semaphore::new(jobs_max)),
            total: AtomicUsize::new(jobs_max),
        });
        let previous = permits.total.fetch_max(jobs_max, Ordering::Relaxed);
        permits.semaphore.add_permits(jobs_max.saturating_sub(previous));
    }

    /// Runs `jobs` in rounds of as many as the limit admits, and returns their results in the same order. A queued job counts
    /// until it returns, even if the caller is cancelled.
    pub(crate) async fn run_all<T, F>(&self, threads: &DiskThreads, jobs: Vec<F>) -> Vec<T>
    where
        T: Send + 'static,
        F: FnOnce(Blocking) -> T + Send + 'static,
    {
        let Some(permits) = self.0.get() else {
            return threads.run_all(jobs).await;
        };
        let mut results = Vec::new();
        let mut round = Vec::new();
        for job in jobs {
            let mut permit = permits.semaphore.clone().try_acquire_owned().ok();
            if permit.is_none() {
                // Waiting while holding permits could deadlock, so run their jobs first.
                results.extend(threads.run_all(std::mem::take(&mut round)).await);
                permit = permits.semaphore.clone().acquire_owned().await.ok();
            }
            round.push(hold_during(permit, job));
        }
        results.extend(threads.run_all(round).await);
        results
    }
}

fn hold_during<P, T, F: FnOnce(Blocking) -> T>(permit: P, job: F) -> impl FnOnce(Blocking) -> T {
    move |blocking| {
        let result = job(blocking);
        drop(permit);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_while_a_job_runs_and_never_shrinks() {
        let limit = SyncLimit::default();
        limit.raise_to(4);
        let semaphore = &limit.0.get().unwrap().semaphore;
        let _running = semaphore.try_acquire().unwrap();
        for (jobs_max, available) in [(4, 3), (9, 8), (5, 8), (9, 8)] {
            limit.raise_to(jobs_max);
            assert_eq!(semaphore.available_permits(), available, "{jobs_max}");
        }
    }
}
