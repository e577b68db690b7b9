//! Checkpoints the offsets that a fetcher's truncations have lowered. Truncations that finish together share one checkpoint.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_io::time;
use tokio::sync::Semaphore;

use super::fetcher_table::FetcherId;
use super::{DISK_POLL_INTERVAL, Fetchers};

pub(super) struct TruncationCheckpoints {
    /// Lets one checkpoint run at a time.
    turn: Semaphore,
    started_count: AtomicU64,
    /// The number of the last checkpoint that was written. The first one has the number 1.
    written: AtomicU64,
}

impl TruncationCheckpoints {
    pub(super) fn new() -> Self {
        Self {
            turn: Semaphore::new(1),
            started_count: AtomicU64::new(0),
            written: AtomicU64::new(0),
        }
    }

    /// Returns once a checkpoint that has started after this call is written.
    pub(super) async fn write(&self, fetchers: &Fetchers, id: FetcherId) {
        let outdated = self.started_count.load(Ordering::SeqCst);
        let _turn = self.turn.acquire().await;
        if self.written.load(Ordering::SeqCst) <= outdated {
            let number = self.started_count.fetch_add(1, Ordering::SeqCst) + 1;
            write_with_retries(fetchers, id).await;
            self.written.store(number, Ordering::SeqCst);
        }
    }
}

/// Waits for a stalled disk, which a checkpoint skips, and retries while disk space or file descriptors are exhausted.
async fn write_with_retries(fetchers: &Fetchers, id: FetcherId) {
    let io = &fetchers.context.io;
    let disk = fetchers.disk_of(id);
    let directory = disk.directory_id();
    loop {
        if disk.health().is_stalled() {
            time::sleep(DISK_POLL_INTERVAL).await;
            continue;
        }
        disk.wait_out_simulated_hang(io).await;
        let checkpointer = fetchers.checkpointer.clone();
        let write = move || checkpointer.try_checkpoint_logs(directory);
        if io.disk_threads.run(write).await {
            return;
        }
        time::sleep(RETRY_BACKOFF).await;
    }
}

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
