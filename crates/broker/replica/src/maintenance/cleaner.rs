//! Log compaction, as in Kafka's `LogCleaner`: `log.cleaner.threads` tasks each pick the log with the highest dirty
//! ratio and clean it in chunks.
//!
//! A log that cannot be cleaned because of a corrupt record is logged once and skipped until it is repaired or the node
//! restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::{Blocking, LogRateLimiter, Monotonic, TaskKind, Tasks, time, watch};
use klamm_log::{CleanableRange, CleaningRound, CleaningStep, LogError};
use klamm_types::{Offset, PartitionId, Uuid};
use parking_lot::Mutex;

use super::{Checkpointer, Flusher};
use crate::context::BrokerContext;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{Partition, Work};

/// The log that a cleaner has selected and claimed.
struct ClaimedLog {
    _claim: Claim,
    partition: Arc<Partition>,
    cleanable: CleanableRange,
}

/// A cleaner's exclusive claim on a partition. Other cleaners skip the partition until the claim is dropped.
pub(crate) struct Claim {
    cleaner: Arc<Cleaner>,
    key: (Uuid, PartitionId),
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.cleaner.busy.lock().remove(&self.key);
    }
}

/// Runs the compaction tasks, and tracks which logs they have claimed or cannot clean.
#[derive(Debug)]
pub(crate) struct Cleaner {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    move_table: Arc<MoveTable>,
    flusher: Arc<Flusher>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
    /// The current value of `log.cleaner.threads`.
    configured_count: watch::Sender<i32>,
    /// The number of cleaners that are not suspended.
    running_count: AtomicU64,
    /// Partitions that are claimed, each by one cleaner.
    busy: Mutex<BTreeSet<(Uuid, PartitionId)>>,
    uncleanable: Mutex<BTreeSet<(Uuid, PartitionId)>>,
    shortage_warnings: LogRateLimiter,
    /// The highest dirty ratio at the last scan.
    max_dirty_percent: AtomicU64,
    /// The offset map utilization and the duration of the last completed round.
    map_used_percent: AtomicU64,
    clean_time_s: AtomicU64,
    /// When a cleaner last looked for work, in nanoseconds of the monotonic clock.
    last_scan_at: AtomicU64,
    /// The total bytes read and retained by all rounds.
    read_bytes: AtomicU64,
    kept_bytes: AtomicU64,
}

impl Cleaner {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        move_table: &Arc<MoveTable>,
        flusher: &Arc<Flusher>,
        checkpointer: &Arc<Checkpointer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            directories: directories.clone(),
            move_table: move_table.clone(),
            flusher: flusher.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
            configured_count: watch::Sender::new(context.config().get(keys::LOG_CLEANER_THREADS)),
            running_count: AtomicU64::default(),
            busy: Mutex::default(),
            uncleanable: Mutex::default(),
            shortage_warnings: LogRateLimiter::default(),
            max_dirty_percent: AtomicU64::default(),
            map_used_percent: AtomicU64::default(),
            clean_time_s: AtomicU64::default(),
            last_scan_at: AtomicU64::default(),
            read_bytes: AtomicU64::default(),
            kept_bytes: AtomicU64::default(),
        })
    }

    /// Clears the partition's uncleanable mark after the cause is gone.
    pub(super) fn retry(&self, partition: &Partition) {
        self.uncleanable.lock().remove(&key(partition));
    }

    /// Returns whether a cleaner has claimed the partition.
    pub(crate) fn has_claimed(&self, partition: &Partition) -> bool {
        self.busy.lock().contains(&key(partition))
    }

    pub(crate) fn uncleanable_count(&self) -> usize {
        self.uncleanable.lock().len()
    }

    pub(crate) fn max_dirty_percent(&self) -> u64 {
        self.max_dirty_percent.load(Ordering::Relaxed)
    }

    /// Returns the offset map utilization of the last round.
    pub(crate) fn map_used_percent(&self) -> u64 {
        self.map_used_percent.load(Ordering::Relaxed)
    }

    /// Seconds that the last round took.
    pub(crate) fn clean_time_s(&self) -> u64 {
        self.clean_time_s.load(Ordering::Relaxed)
    }

    /// Milliseconds since a cleaner last looked for work.
    pub(crate) fn idle_ms(&self, now: Monotonic) -> u64 {
        let last_scan_at = Monotonic(self.last_scan_at.load(Ordering::Relaxed));
        u64::try_from(now.since(last_scan_at).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the percentage of the bytes read that compaction retained.
    pub(crate) fn recopy_percent(&self) -> u64 {
        let read = self.read_bytes.load(Ordering::Relaxed);
        (self.kept_bytes.load(Ordering::Relaxed) * 100)
            .checked_div(read)
            .unwrap_or(0)
    }

    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks, config: &NodeConfig) {
        if !config.get(keys::LOG_CLEANER_ENABLE) {
            return;
        }
        tasks.spawn(TaskKind::LogCleaner, self.clone().spawn_cleaners(tasks.clone()));
    }

    /// Applies the current value of `log.cleaner.threads`. A surplus cleaner finishes its round first.
    pub(crate) fn reconfigure(&self) {
        self.configured_count
            .send_replace(self.context.config().get(keys::LOG_CLEANER_THREADS));
    }

    pub(crate) fn running_count(&self) -> u64 {
        self.running_count.load(Ordering::Relaxed)
    }

    /// Spawns each cleaner when the configuration first requires it.
    async fn spawn_cleaners(self: Arc<Self>, scope: Tasks) {
        let mut index = 0;
        while self.wait_until_configured(index, &scope).await {
            scope.spawn(TaskKind::LogCleaner, self.clone().run_cleaner(index, scope.clone()));
            index += 1;
        }
    }

    /// Waits until more than `index` cleaners are configured. Returns `false` at shutdown.
    async fn wait_until_configured(&self, index: i32, scope: &Tasks) -> bool {
        let mut configured = self.configured_count.subscribe();
        tokio::select! {
            biased;
            () = scope.cancelled() => false,
            result = configured.wait_for(|count| index < *count) => result.is_ok(),
        }
    }

    fn is_configured(&self, index: i32) -> bool {
        index < *self.configured_count.borrow()
    }

    async fn run_cleaner(self: Arc<Self>, index: i32, scope: Tasks) {
        while self.wait_until_configured(index, &scope).await {
            self.running_count.fetch_add(1, Ordering::Relaxed);
            self.clean_while_configured(index, &scope).await;
            self.running_count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    async fn clean_while_configured(self: &Arc<Self>, index: i32, scope: &Tasks) {
        while self.is_configured(index) {
            let cleaner = self.clone();
            let found = self
                .context
                .io
                .disk_threads
                .run_blocking(move |blocking| cleaner.claim_dirtiest(blocking))
                .await;
            let has_cleaned = match found {
                Some(found) => self.clean(found, scope).await,
                None => false,
            };
            // Back off after a failure, or the same log would be selected again immediately.
            let backoff = if has_cleaned {
                Duration::ZERO
            } else {
                self.context.config().duration(keys::LOG_CLEANER_BACKOFF_MS)
            };
            tokio::select! {
                biased;
                () = scope.cancelled() => return,
                () = time::sleep(backoff) => {}
            }
        }
    }

    /// Claims the partition, or returns `None` if it is already claimed.
    pub(crate) fn claim_log(self: &Arc<Self>, partition: &Partition) -> Option<Claim> {
        let key = key(partition);
        let is_free = self.busy.lock().insert(key);
        is_free.then(|| Claim {
            cleaner: self.clone(),
            key,
        })
    }

    /// Returns whether the log is being copied to another log directory, during which no record may be removed from it.
    pub(crate) fn is_moving(&self, partition: &Partition) -> bool {
        let mut online = self.directories.online();
        online.any(|directory| directory.has_future(partition.name())) || self.move_table.copy_of(partition).is_some()
    }

    /// Flushes the log and checkpoints its recovery point before offsets are removed from it, so that the records which
    /// supersede them survive a power loss. Returns `false` if the checkpoint was not written.
    pub(crate) fn prepare_removal(&self, blocking: Blocking, partition: &Partition) -> bool {
        self.flusher.flush(blocking, partition);
        let unwritten = self.checkpointer.checkpoint_recovery_points();
        !unwritten.contains(&partition.directory_id())
    }

    /// Like [`Self::prepare_removal`], for a round of cleaning, which reads only sealed segments. When many logs are due, the
    /// checkpoint for the first one covers the others.
    fn prepare_round(&self, blocking: Blocking, partition: &Partition) -> bool {
        let directory = self.directories.get(partition.directory_id());
        let checkpointed = directory.and_then(|directory| directory.checkpointed_recovery_point(partition.name()));
        let sealed_end = partition.inspect(|log| log.segments().active_base_offset());
        if checkpointed.is_none() || checkpointed < sealed_end {
            return self.prepare_removal(blocking, partition);
        }
        self.flusher.flush(blocking, partition);
        true
    }

    /// Like [`Self::prepare_removal`], but also checkpoints the offset up to which the log is compacted.
    pub(super) fn prepare_replacement(&self, blocking: Blocking, partition: &Partition) -> bool {
        self.prepare_removal(blocking, partition)
            && !self
                .checkpointer
                .checkpoint_cleaned()
                .contains(&partition.directory_id())
    }

    /// Selects and claims the log with the highest dirty ratio among those due for cleaning.
    fn claim_dirtiest(self: &Arc<Self>, blocking: Blocking) -> Option<ClaimedLog> {
        self.last_scan_at
            .store(self.context.io.clock.monotonic().0, Ordering::Relaxed);
        let is_hosted = |(topic, partition): &(Uuid, PartitionId)| self.table.identified(*topic, *partition).is_some();
        self.uncleanable.lock().retain(is_hosted);
        let mut dirtiest: Option<(Arc<Partition>, CleanableRange)> = None;
        let mut max_ratio: f64 = 0.0;
        for partition in self.context.work.responsive_partitions(Work::Compaction) {
            let is_uncleanable = self.uncleanable.lock().contains(&key(&partition));
            if is_uncleanable || self.is_moving(&partition) {
                continue;
            }
            let state = partition.read_log(blocking, |log| {
                CleanableRange::of(log).map(|found| (found, log.config().min_dirty_ratio))
            });
            let (cleanable, min_ratio) = match state {
                Some(Ok((Some(cleanable), min_ratio))) => (cleanable, min_ratio),
                Some(Err(error)) => {
                    self.handle_cleaning_error(&partition, &error);
                    continue;
                }
                Some(Ok((None, _))) | None => continue,
            };
            let ratio = cleanable.dirty_ratio();
            max_ratio = max_ratio.max(ratio);
            let is_due = cleanable.dirty_bytes > 0 && (cleanable.is_overdue || ratio > min_ratio);
            let is_better = dirtiest.as_ref().is_none_or(|(_, best)| best.dirty_ratio() < ratio);
            if is_due && is_better && !self.has_claimed(&partition) {
                dirtiest = Some((partition, cleanable));
            }
        }
        self.max_dirty_percent
            .store((max_ratio * 100.0) as u64, Ordering::Relaxed);
        let (partition, cleanable) = dirtiest?;
        Some(ClaimedLog {
            _claim: self.claim_log(&partition)?,
            partition,
            cleanable,
        })
    }

    /// Runs one round of cleaning. Returns whether it completed.
    async fn clean(self: &Arc<Self>, found: ClaimedLog, scope: &Tasks) -> bool {
        let ClaimedLog {
            _claim,
            partition,
            cleanable,
        } = found;
        let cleaner = self.clone();
        let target = partition.clone();
        let started = self
            .context
            .run_on_disk_of(&partition, move |blocking| {
                cleaner.start_round(blocking, &target, &cleanable)
            })
            .await;
        let mut cleaning = match started {
            Some(Ok(cleaning)) => cleaning,
            Some(Err(error)) => {
                self.handle_cleaning_error(&partition, &error);
                return false;
            }
            None => return false,
        };
        let started_at = self.context.io.clock.monotonic();
        let mut processed_bytes = 0;
        loop {
            let cleaner = self.clone();
            let target = partition.clone();
            let step = move |blocking| {
                let step = cleaner.clean_chunk(blocking, &target, &mut cleaning);
                (cleaning, step)
            };
            let (returned, step) = self.context.run_on_disk_of(&partition, step).await;
            cleaning = returned;
            match step {
                Ok(ChunkResult::Worked(bytes)) => {
                    processed_bytes += bytes;
                    tokio::select! {
                        biased;
                        () = scope.cancelled() => break,
                        () = self.throttle_cleaner(started_at, processed_bytes) => {}
                    }
                }
                Ok(ChunkResult::Ended(offset)) => {
                    let took = self.context.io.clock.monotonic().since(started_at);
                    self.clean_time_s.store(took.as_secs(), Ordering::Relaxed);
                    self.map_used_percent
                        .store(cleaning.map_used_percent(), Ordering::Relaxed);
                    self.finish_round(&partition, cleaning, &cleanable, offset).await;
                    return offset > cleanable.first_dirty;
                }
                Ok(ChunkResult::Aborted) => break,
                Err(error) => {
                    self.handle_cleaning_error(&partition, &error);
                    break;
                }
            }
        }
        if let Err(error) = cleaning.abandon() {
            tracing::debug!(
                partition = %partition.name(), %error,
                "cannot remove temporary compaction files; they will be removed at the next startup"
            );
        }
        false
    }

    /// Prepares a round of cleaning.
    fn start_round(
        &self,
        blocking: Blocking,
        partition: &Partition,
        cleanable: &CleanableRange,
    ) -> Option<Result<CleaningRound, LogError>> {
        let config = self.context.config();
        let threads = config.get(keys::LOG_CLEANER_THREADS).max(1);
        let default_bytes_max = self.context.io.memory_limit.map(|limit| limit / MEMORY_LIMIT_DIVISOR);
        let map_bytes =
            config.buffer_bytes(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE, default_bytes_max) / i64::from(threads);
        if !self.prepare_round(blocking, partition) {
            return None;
        }
        partition.with_log(blocking, |log| {
            log.start_cleaning(cleanable, usize::try_from(map_bytes).unwrap_or(0))
        })
    }

    /// Cleans one chunk.
    fn clean_chunk(
        &self,
        blocking: Blocking,
        partition: &Partition,
        cleaning: &mut CleaningRound,
    ) -> Result<ChunkResult, LogError> {
        // Abort the round if the log is offline or being moved, because a move cannot proceed until the round ends.
        if !partition.is_online() || self.move_table.copy_of(partition).is_some() {
            return Ok(ChunkResult::Aborted);
        }
        match cleaning.advance(CHUNK_BYTES) {
            Ok(CleaningStep::Progress(bytes)) => Ok(ChunkResult::Worked(bytes)),
            Ok(CleaningStep::Finished(offset)) => Ok(ChunkResult::Ended(offset)),
            Ok(CleaningStep::Cleaned(segment)) => Ok(if partition.replace_segments(blocking, segment)? {
                ChunkResult::Worked(0)
            } else {
                ChunkResult::Aborted
            }),
            // Retention or topic deletion removed the file first.
            Err(error) if error.is_missing_file() => Ok(ChunkResult::Aborted),
            Err(error) => Err(error),
        }
    }

    async fn finish_round(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        cleaning: CleaningRound,
        from: &CleanableRange,
        to: Offset,
    ) {
        let cleaner = self.clone();
        let cleaned = partition.clone();
        let finish = move |blocking| {
            cleaned.with_log(blocking, |log| log.finish_cleaning(&cleaning, to));
            cleaner.checkpointer.checkpoint_cleaned();
            cleaning
        };
        let cleaning = self.context.run_on_disk_of(partition, finish).await;
        let (read, kept) = cleaning.bytes_read_and_retained;
        self.read_bytes.fetch_add(read, Ordering::Relaxed);
        self.kept_bytes.fetch_add(kept, Ordering::Relaxed);
        tracing::info!(
            target: "org.apache.kafka.storage.internals.log.LogCleaner",
            "Log cleaner cleaned log {} (dirty section = [{}, {to}]): read {read} bytes, retained {kept} bytes",
            partition.name(), from.first_dirty
        );
    }

    fn handle_cleaning_error(&self, partition: &Partition, error: &LogError) {
        if error.is_shortage() {
            // The log is unchanged, and the next round may succeed.
            if self.shortage_warnings.is_due(self.context.io.clock.monotonic()) {
                tracing::warn!(partition = %partition.name(), %error, "cannot compact the log; compaction will be retried");
            }
            return;
        }
        self.failures.log_failed(partition, error);
        if self.uncleanable.lock().insert(key(partition)) {
            tracing::warn!(
                target: "org.apache.kafka.storage.internals.log.LogCleaner",
                "Unexpected exception thrown when cleaning log {}. Marking its partition as uncleanable: {error}",
                partition.name()
            );
        }
    }

    /// Enforces `log.cleaner.io.max.bytes.per.second` on the sum of reads and writes.
    async fn throttle_cleaner(&self, started_at: Monotonic, processed_bytes: u64) {
        let rate: f64 = self.context.config().get(keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND);
        let due = started_at
            .plus(Duration::try_from_secs_f64(processed_bytes as f64 / rate.max(1.0)).unwrap_or(Duration::ZERO));
        time::sleep_until(&*self.context.io.clock, due).await;
    }
}

fn key(partition: &Partition) -> (Uuid, PartitionId) {
    (partition.topic_id(), partition.name().partition)
}

/// The result of cleaning one chunk.
enum ChunkResult {
    Worked(u64),
    Ended(Offset),
    /// The log changed during the round, which will be restarted later.
    Aborted,
}

/// The number of bytes cleaned in one step. The limit keeps a cleaner from monopolizing a disk thread.
const CHUNK_BYTES: u64 = 16 << 20;
/// By default, the offset maps of all cleaner threads use at most an eighth of the cgroup's memory limit.
const MEMORY_LIMIT_DIVISOR: u64 = 8;
