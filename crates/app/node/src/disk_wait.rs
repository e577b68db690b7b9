//! Reports a disk that blocks the startup, before the broker's watchdogs run.

use std::pin::pin;
use std::time::Duration;

use klamm_io::{Io, time};

/// Runs `job` on a disk thread, and warns periodically until it returns. `paths` names the directories that it accesses.
pub async fn run_disk_step<T: Send + 'static>(io: &Io, paths: &str, job: impl FnOnce() -> T + Send + 'static) -> T {
    let mut running = pin!(io.disk_threads.run(job));
    let mut delay = FIRST_WARNING_DELAY;
    loop {
        if let Ok(result) = time::timeout(delay, running.as_mut()).await {
            return result;
        }
        tracing::warn!(
            "the startup is waiting for the disk of {paths}; check the disk, and whether its file system is frozen"
        );
        delay = WARNING_INTERVAL;
    }
}

const FIRST_WARNING_DELAY: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
