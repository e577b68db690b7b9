//! Handles a full or slow metadata disk. An operation that lacks disk space or a file descriptor is retried until it
//! succeeds. The broker is notified of both full and slow disks, because either one blocks metadata updates.
//!
//! Waiting is safe because nothing is acknowledged before it is on disk. If the leader waits here, the other voters
//! time out and elect another.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Monotonic, time};
use tracing::warn;

use super::Quorum;
use crate::error::QuorumError;

impl Quorum {
    /// Runs a job on a disk thread. While the disk is full, the job is retried until it succeeds or the node stops, so a
    /// failed attempt must have no side effects.
    pub(super) async fn run_disk_job<T: Send + 'static>(
        &self,
        job: impl Fn() -> Result<T, QuorumError> + Send + Sync + 'static,
    ) -> Result<T, QuorumError> {
        let job = Arc::new(job);
        let started_at = self.io.clock.monotonic();
        loop {
            let attempt = job.clone();
            let done = async {
                self.io.disk.wait_out_simulated_hang(&self.log_dir).await;
                self.io.disk_threads.run_for_quorum(move || attempt()).await
            };
            let outcome = report_if_slow(done, || {
                warn!("the disk of the metadata log is too slow");
                self.publish_disk_blocked(Some(started_at), false);
            });
            let outcome = outcome.await;
            let error = match &outcome {
                Err(error) if error.is_shortage() => error,
                _ => {
                    self.publish_disk_blocked(None, false);
                    return outcome;
                }
            };
            self.publish_disk_blocked(Some(started_at), true);
            if self.disk_full_log.is_due(self.io.clock.monotonic()) {
                warn!(%error, "the disk of the metadata log is full; writes are blocked until there is free space. \
                    Retention does not run while a broker is starting, so free some space or enlarge the disk");
            }
            tokio::select! {
                biased;
                () = self.scope.cancelled() => return outcome,
                () = time::sleep(RETRY_BACKOFF) => {}
            }
        }
    }

    /// Publishes the time at which metadata writes became blocked, so that the broker knows that its metadata is becoming
    /// stale.
    fn publish_disk_blocked(&self, since: Option<Monotonic>, is_shortage: bool) {
        let is_reported = {
            let status = self.status.borrow();
            status.disk_blocked_since == since && status.has_disk_shortage == is_shortage
        };
        if !is_reported {
            self.status.send_modify(|status| {
                status.disk_blocked_since = since;
                status.has_disk_shortage = is_shortage;
            });
        }
    }
}

/// Waits for a disk job and calls `report` if it takes too long.
async fn report_if_slow<T>(job: impl Future<Output = T>, report: impl FnOnce()) -> T {
    let mut job = pin!(job);
    if let Ok(outcome) = time::timeout(SLOW_DISK_THRESHOLD, job.as_mut()).await {
        return outcome;
    }
    report();
    job.await
}

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The time after which a disk counts as stalled. A disk that is merely busy responds sooner.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn a_slow_disk_job_is_reported() {
        sim::run(1, |_| async {
            for (seconds, expected) in [(1, false), (60, true)] {
                let mut is_reported = false;
                report_if_slow(time::sleep(Duration::from_secs(seconds)), || is_reported = true).await;
                assert_eq!(is_reported, expected, "{seconds} s");
            }
        });
    }
}
