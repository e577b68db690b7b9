//! Writes appended data back to disk early and in small steps.
//!
//! Left alone, the kernel collects gigabytes of dirty pages and then writes them all, as does the sync after a segment roll.
//! Appends stall behind such a burst for seconds. Pacing keeps the disk's queue short, and measures how far the disk is
//! behind (see [`crate::directories::disk::write_backlog`]). It makes no data durable.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_io::{Blocking, TaskKind, Tasks, time};
use klamm_log::Writeback;

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::disk::disk_guard::DiskGuard;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::partition::{Partition, Work};

#[derive(Debug)]
pub(crate) struct WritebackPacer {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    failures: Arc<FailureHandler>,
    written_bytes: AtomicU64,
}

/// The state of a log directory after a round of writeback.
enum Progress {
    /// No log has enough dirty data.
    Idle,
    OnSchedule,
    Behind,
}

impl WritebackPacer {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            failures: failures.clone(),
            written_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Starts one task per log directory, so that a slow disk does not delay the others. They stop with `tasks`.
    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        let directories = self.directories.all();
        let backlog_max = self.context.io.disk.dirty_bytes_max() / directories.len().max(1) as u64;
        for directory in directories {
            let backlog_max = backlog_max.max(BACKLOG_LIMIT_MIN);
            directory.disk_guard().backlog().set(0, backlog_max);
            tasks.spawn(TaskKind::Writeback, self.clone().run(directory.clone()));
        }
    }

    async fn run(self: Arc<Self>, directory: Arc<Directory>) {
        loop {
            directory.disk_guard().wait_out_simulated_hang(&self.context.io).await;
            let pacer = self.clone();
            let written = directory.clone();
            match self
                .context
                .io
                .disk_threads
                .run_blocking(move |blocking| pacer.write_round(blocking, &written))
                .await
            {
                Progress::Idle => directory.disk_guard().backlog().wait_for_dirty_log().await,
                Progress::OnSchedule => time::sleep(ROUND_INTERVAL).await,
                Progress::Behind => time::yield_now().await,
            }
        }
    }

    /// Measures the backlog and writes back a part of it, starting with the dirtiest logs.
    fn write_round(&self, blocking: Blocking, directory: &Directory) -> Progress {
        let dirty = self
            .context
            .work
            .partitions(Work::Writeback)
            .into_iter()
            .filter_map(|partition| {
                let (id, bytes) = partition.inspect_in_directory(|id, log| (id, log.status().dirty_bytes))?;
                (id == directory.id()).then_some((bytes, partition))
            });
        let mut dirty: Vec<(u64, Arc<Partition>)> = dirty.collect();
        dirty.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let backlog = directory.disk_guard().backlog();
        let backlog_bytes = dirty.iter().map(|(bytes, _)| bytes).sum();
        backlog.set(backlog_bytes, backlog.bytes_max());
        let budget_bytes = round_budget_bytes(backlog_bytes, backlog.bytes_max());
        let deadline = self.context.io.clock.monotonic().plus(ROUND_TIME_MAX);
        let is_late = || self.context.io.clock.monotonic() >= deadline;
        let may_start = |started_bytes| started_bytes == 0 || (started_bytes < budget_bytes && !is_late());
        let written_bytes = self.write_back(
            blocking,
            directory.disk_guard(),
            dirty.iter().map(|(_, partition)| &**partition),
            may_start,
        );
        if dirty.is_empty() {
            Progress::Idle
        } else if written_bytes >= ROUND_BYTES || is_late() {
            Progress::Behind
        } else {
            Progress::OnSchedule
        }
    }

    /// Writes while `may_start` accepts the bytes so far, with at most [`IN_FLIGHT_BYTES_MAX`] in the disk's queue, and returns the amount.
    fn write_back<'a>(
        &self,
        blocking: Blocking,
        disk: &DiskGuard,
        partitions: impl Iterator<Item = &'a Partition>,
        may_start: impl Fn(u64) -> bool,
    ) -> u64 {
        let mut waiting: VecDeque<&Partition> = partitions.collect();
        let mut in_flight: VecDeque<(&Partition, Writeback)> = VecDeque::new();
        let mut started_bytes = 0;
        let mut finished_bytes = 0;
        loop {
            let may_start = may_start(started_bytes) && started_bytes - finished_bytes < IN_FLIGHT_BYTES_MAX;
            if may_start && let Some(partition) = waiting.pop_front() {
                if let Some(writeback) = self.start_step(blocking, partition) {
                    started_bytes += writeback.size_bytes();
                    if writeback.size_bytes() > u64::from(STEP_BYTES / 2) {
                        waiting.push_back(partition);
                    }
                    in_flight.push_back((partition, writeback));
                }
            } else if let Some((partition, writeback)) = in_flight.pop_front() {
                // Do not wait during a flush, which would succeed if this thread received the write error instead.
                if let Some(_files) = partition.disk_work.try_hold_files() {
                    // A finished step shows that the disk works, even while an fsync waits for the whole backlog.
                    let outcome = disk.health().track_sync(|| writeback.wait());
                    self.failures
                        .run_on_log(blocking, partition, |log| log.finish_writeback(outcome));
                }
                disk.backlog().record_written(writeback.size_bytes());
                finished_bytes += writeback.size_bytes();
            } else {
                self.written_bytes.fetch_add(finished_bytes, Ordering::Relaxed);
                return finished_bytes;
            }
        }
    }

    fn start_step(&self, blocking: Blocking, partition: &Partition) -> Option<Writeback> {
        match partition.with_log(blocking, |log| Writeback::take(log, STEP_BYTES))? {
            Ok(writeback) => writeback.inspect(Writeback::start),
            // The kernel writes a range that was skipped for lack of a file descriptor.
            Err(error) => {
                self.failures.log_failed(partition, &error);
                None
            }
        }
    }
}

/// Returns the number of bytes that a round may write. A small backlog is spread over many rounds, so that a burst of appends
/// does not compete with an equal burst of disk writes. The disk runs at its full rate well before producers are throttled.
fn round_budget_bytes(backlog_bytes: u64, backlog_bytes_max: u64) -> u64 {
    if backlog_bytes >= backlog_bytes_max / 4 {
        ROUND_BYTES
    } else {
        (backlog_bytes / SMOOTHING_ROUNDS).clamp(ROUND_BYTES_MIN, ROUND_BYTES)
    }
}

/// The largest range of one log that is written at a time. Appends to the log can wait while the file system maps it.
const STEP_BYTES: u32 = 4 << 20;
/// Enough bytes to keep a fast disk busy, and few enough that a journal commit does not wait long behind them.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;
/// The bytes after which a round ends, so that the backlog is measured again and the disk thread is released.
const ROUND_BYTES: u64 = 64 << 20;
/// The time after which a round starts no further step, so that a slow disk's backlog is measured as often as a fast one's.
const ROUND_TIME_MAX: Duration = Duration::from_millis(100);
const ROUND_BYTES_MIN: u64 = 4 << 20;
/// The number of rounds over which a small backlog is spread.
const SMOOTHING_ROUNDS: u64 = 32;
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// The lowest backlog limit. A healthy disk must be able to fall behind by a few rounds.
const BACKLOG_LIMIT_MIN: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writeback_rate_rises_with_the_backlog() {
        let budgets = [1_u64, 128, 320, 499, 500, 9000].map(|mib| round_budget_bytes(mib << 20, 2000 << 20) >> 20);
        assert_eq!(budgets, [4, 4, 10, 15, 64, 64]);
    }
}
