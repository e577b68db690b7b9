//! Limits the disk threads that the rolls, flushes and group commits of one disk occupy, so that a slow disk leaves threads
//! for the other disks. Jobs wait for the limit before they are queued, in arrival order.

use std::sync::{Arc, OnceLock};

use klamm_io::DiskThreads;
use tokio::sync::Semaphore;

/// A handle to one disk's limit. The disk has no limit until it is assigned one.
#[derive(Clone, Debug, Default)]
pub struct SyncLimit(Arc<OnceLock<Arc<Semaphore>>>);

impl SyncLimit {
    /// Sets the maximum number of concurrent jobs. Only the first call has an effect.
    pub(crate) fn set(&self, jobs_max: usize) {
        self.0.get_or_init(|| Arc::new(Semaphore::new(jobs_max)));
    }

    /// Runs `job` on a disk thread. A queued job counts until it returns, even if the caller is cancelled.
    pub async fn run<T, F>(&self, threads: &DiskThreads, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let permit = match self.0.get() {
            Some(permits) => permits.clone().acquire_owned().await.ok(),
            None => None,
        };
        threads.run(hold_during(permit, job)).await
    }

    /// Runs `jobs` in rounds of as many as the limit admits, and returns their results in the same order.
    pub(crate) async fn run_all<T, F>(&self, threads: &DiskThreads, jobs: Vec<F>) -> Vec<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Some(permits) = self.0.get() else {
            return threads.run_all(jobs).await;
        };
        let (mut results, mut round) = (Vec::new(), Vec::new());
        for job in jobs {
            let mut permit = permits.clone().try_acquire_owned().ok();
            if permit.is_none() {
                // Waiting while holding permits could deadlock, so run their jobs first.
                results.extend(threads.run_all(std::mem::take(&mut round)).await);
                permit = permits.clone().acquire_owned().await.ok();
            }
            round.push(hold_during(permit, job));
        }
        results.extend(threads.run_all(round).await);
        results
    }
}

fn hold_during<P, T, F: FnOnce() -> T>(permit: P, job: F) -> impl FnOnce() -> T {
    move || {
        let result = job();
        drop(permit);
        result
    }
}
