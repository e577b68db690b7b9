//! The task of one replica move: fills the future log, then replaces the current log with it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_io::{Blocking, Clock, LogRateLimiter, TaskKind, Tasks, time};
use klamm_log::{LogError, PartitionLog, RemoteState, TruncationReason};

use super::DirectoryMoves;
use crate::directories::directory_removal::DeletionReason;
use crate::directories::move_table::Move;
use crate::partition::waiting::Events;
use crate::partition::{
    FetchedRecords, FollowerStep, Isolation, Partition, PartitionError, Read, ReadFrom, ReadRequest,
};

/// What the task does next.
enum Step {
    /// There may be more to copy.
    Continue,
    /// The throttle is exceeded, the log is being compacted, or the replica changed just before the swap.
    SlowDown,
    /// The future log has caught up, but the metadata does not yet assign the replica to the destination directory.
    Wait,
    /// The step failed for a reason that is already logged. It is retried after a backoff.
    TryLater,
    End,
}

/// A failure that has already been logged and handled.
struct StepFailed;

impl DirectoryMoves {
    /// Starts a task for each move that is in progress now or begins later. The tasks stop with `tasks`.
    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        let moves = self.clone();
        let scope = tasks.clone();
        tasks.spawn(TaskKind::ReplicaMove, async move {
            loop {
                for moving in std::mem::take(&mut *moves.state.new.lock()) {
                    scope.spawn(TaskKind::ReplicaMove, moves.clone().run_move(moving, scope.clone()));
                }
                tokio::select! {
                    biased;
                    () = scope.cancelled() => return,
                    () = moves.state.has_new.notified() => {}
                }
            }
        });
    }

    async fn run_move(self: Arc<Self>, moving: Arc<Move>, scope: Tasks) {
        let _parked = moving.replica.park(&moving.wake, Events::OF_FOLLOWER);
        loop {
            let step = if self.throttles.moves.is_exceeded(self.context.io.clock.monotonic()) {
                Step::SlowDown
            } else {
                self.run_step(&moving).await
            };
            let backoff = match step {
                Step::End => return,
                Step::Continue => Duration::ZERO,
                Step::SlowDown => THROTTLE_BACKOFF,
                Step::Wait => Duration::MAX,
                Step::TryLater => RETRY_BACKOFF,
            };
            tokio::select! {
                biased;
                () = scope.cancelled() => return,
                () = time::sleep(backoff.min(LogRateLimiter::INTERVAL)) => {}
                () = moving.wake.woken(), if backoff == Duration::MAX => {}
            }
        }
    }

    async fn run_step(self: &Arc<Self>, moving: &Arc<Move>) -> Step {
        let Ok(_permit) = self.state.permits.acquire().await else {
            return Step::End;
        };
        let moves = self.clone();
        let advanced = moving.clone();
        self.context
            .run_on_disk_of(&moving.copy, move |blocking| moves.advance(blocking, &advanced))
            .await
    }

    fn advance(&self, blocking: Blocking, moving: &Arc<Move>) -> Step {
        let is_running = self
            .move_table
            .of(&moving.replica)
            .is_some_and(|running| Arc::ptr_eq(&running, moving));
        if !is_running {
            return Step::End;
        }
        if !moving.replica.is_online() || !moving.copy.is_online() {
            // The future log is kept for the next start.
            self.cancel_move(moving);
            return Step::End;
        }
        if self.cleaner.has_claimed(&moving.replica) {
            // Wait for the compaction round to end. Otherwise the future log could copy a record but miss its tombstone,
            // which the round removes.
            return Step::SlowDown;
        }
        // Compaction is suspended during a move. Copy the cleaner offset to the future log: after a restart it reveals
        // whether the replica was compacted in the meantime, and after the swap the cleaner resumes from it.
        let cleaned_to = moving.replica.inspect(|log| log.status().cleaned_to).flatten();
        moving.copy.with_log(blocking, |log| log.set_cleaned_to(cleaned_to));
        match self.copy_chunk(blocking, moving) {
            Ok(true) => Step::Continue,
            Ok(false) => self.try_relocate(blocking, moving).unwrap_or(Step::TryLater),
            Err(StepFailed) => Step::TryLater,
        }
    }

    /// Copies one chunk, or truncates the future log where it diverges. Returns `false` if there was nothing to do.
    fn copy_chunk(&self, blocking: Blocking, Move { replica, copy, .. }: &Move) -> Result<bool, StepFailed> {
        let Some(at) = copy.fetch_position(self.context.node_id) else {
            return Ok(false);
        };
        let request = ReadRequest {
            from: ReadFrom::AnyReplica,
            last_fetched_epoch: at.last_epoch,
            ..ReadRequest::new(at.offset, CHUNK_BYTES, Isolation::Replica)
        };
        let changed = match replica.read_blocking(blocking, request) {
            Ok(read) => {
                if copy
                    .log_start_offset()
                    .is_some_and(|start| start > read.log_start_offset)
                {
                    // The future log lacks the replica's first records, so restart it. This happens if a crash lowered the
                    // replica's log start offset because that offset was not checkpointed.
                    let started = copy.follower_log(at).truncate_fully(blocking, read.log_start_offset);
                    return started.map(|_| true).map_err(|error| self.handle_error(copy, &error));
                }
                let records = bytes_of(&read, replica);
                if read.diverging.is_none() && !replica.contains_log_of(blocking, &request) {
                    // The replica was truncated after the lookup, so the region may now hold other records.
                    return Ok(true);
                }
                let records = records.map_err(|e| self.handle_error(replica, &e.into()))?;
                self.throttles.moves.count(replica.name(), records.len() as u64, || {
                    self.context.io.clock.monotonic()
                });
                let fetched = FetchedRecords {
                    position: at,
                    diverging: read.diverging,
                    high_watermark: read.high_watermark,
                    log_start: read.log_start_offset,
                    records: &records,
                };
                apply_fetched(blocking, copy, &fetched, &*self.context.io.clock)
            }
            Err(PartitionError::OffsetOutOfRange { requested, end, .. }) if requested > end => copy
                .follower_log(at)
                .truncate(blocking, end, TruncationReason::LeaderEnd(end))
                .map(Some),
            Err(PartitionError::OffsetOutOfRange { start, .. }) => {
                copy.follower_log(at).truncate_fully(blocking, start).map(Some)
            }
            Err(PartitionError::OffsetMovedToTieredStorage { .. }) => {
                let state = replica
                    .read_log(blocking, RemoteState::at_first_segment)
                    .ok_or(StepFailed)?;
                let state = state.map_err(|error| self.handle_error(replica, &error.into()))?;
                copy.follower_log(at).restart_after_remote(blocking, &state).map(Some)
            }
            Err(error) => return Err(self.handle_error(replica, &error)),
        };
        let changed = changed.map_err(|error| self.handle_error(copy, &error))?;
        if changed == Some(true) {
            self.checkpointer.checkpoint_logs();
        }
        if copy.inspect(|log| log.status().needs_flush) == Some(true) {
            self.flusher.flush_sealed(blocking, copy);
        }
        Ok(changed.is_some())
    }

    /// Tries to replace the current log with the future log, which has just caught up.
    fn try_relocate(&self, blocking: Blocking, moving: &Move) -> Result<Step, StepFailed> {
        let Move { replica, copy, .. } = moving;
        let directory = copy.directory_id();
        let registered = self.metadata.registered_directory(replica, self.context.node_id);
        let is_unknown = registered.is_some_and(|registered| registered != directory);
        if !moving.was_caught_up.swap(true, Ordering::Relaxed) {
            // Records that are durable in the old directory must be durable in the new one.
            self.flusher.flush(blocking, copy);
        }
        if is_unknown {
            // Report the destination directory again, because the controller may have applied an older assignment from a
            // cancelled move after the first report.
            if moving.report_limiter.is_due(self.context.io.clock.monotonic()) {
                self.metadata.report_directory(replica, directory);
            }
            return Ok(Step::Wait);
        }
        // Crash recovery needs the future log's recovery point and log start offset.
        let unwritten = [
            self.checkpointer.checkpoint_recovery_points(),
            self.checkpointer.checkpoint_log_starts(),
        ]
        .concat();
        if unwritten.contains(&directory) {
            return Ok(Step::TryLater);
        }
        if copy.owes_group_commit() {
            // Flush now, because the swap would otherwise sync the whole future log while appends wait.
            self.flusher.flush(blocking, copy);
        }
        let was_replaced = replica.relocate_to(blocking, copy, &moving.replaced);
        // A failure of the source directory has skipped the replica during the attempt.
        let current = self.directories.get(replica.directory_id());
        let failed = current.filter(|current| current.id() != directory && !current.is_online());
        if failed.is_some_and(|failed| replica.fail_in(failed.id())) {
            self.failures.stop_fetching(replica);
        }
        if !was_replaced.map_err(|error| self.handle_error(copy, &error))? {
            // Many records arrived in the meantime, or the replica changed in another way.
            return Ok(Step::SlowDown);
        }
        self.complete_move(moving);
        Ok(Step::End)
    }

    /// Completes a move after the swap. The old log keeps its name and the move stays registered until the swap is
    /// durable, so that a topic deletion also removes the old log. Otherwise a recreated topic could lose its
    /// directory.
    fn complete_move(&self, moving: &Move) {
        let replica = &moving.replica;
        let Some(directory) = self.directories.get(replica.directory_id()) else {
            return;
        };
        self.failures.sync_renames(directory);
        if !directory.is_online() {
            // The destination failed before the swap became durable. The old log is kept for the next start.
            self.move_table.remove_exact(moving);
            replica.go_offline();
            self.failures.stop_fetching(replica);
            return;
        }
        replica.queue_flush_if_needed();
        let mut replaced = moving.replaced.lock();
        let from = replaced.as_deref().map(PartitionLog::parent_dir);
        if let Some(old) = replaced.take() {
            let to = directory.log_dir().path().to_owned();
            self.deleter.delete(*old, &DeletionReason::Moved { to });
        }
        drop(replaced);
        self.move_table.remove_exact(moving);
        self.checkpointer.checkpoint_removals(|_| true);
        if let Some(from) = from {
            tracing::info!(
                target: "kafka.log.LogManager",
                "The current replica is successfully replaced with the future replica for {}, from {} to {}",
                replica.name(), from.display(), directory.log_dir().path().display()
            );
        }
    }

    fn handle_error(&self, partition: &Partition, error: &PartitionError) -> StepFailed {
        if matches!(error, PartitionError::SlowDisk) {
            // The destination disk is behind. The move continues when it has caught up.
            return StepFailed;
        }
        tracing::error!(
            target: "kafka.server.ReplicaAlterLogDirsThread",
            "Error while moving partition {} to another log directory: {error}", partition.name()
        );
        if let PartitionError::Log(error) = error {
            self.failures.log_failed(partition, error);
        }
        StepFailed
    }
}

/// Applies fetched records to the future log. Returns whether checkpoints must be written, or `None` if it has caught
/// up.
fn apply_fetched(
    blocking: Blocking,
    copy: &Partition,
    fetched: &FetchedRecords<'_>,
    clock: &dyn Clock,
) -> Result<Option<bool>, PartitionError> {
    let log = copy.follower_log(fetched.position);
    match copy.append_fetched_blocking(blocking, fetched, clock)? {
        FollowerStep::Append => Ok((!fetched.records.is_empty()).then_some(false)),
        FollowerStep::MarkGap => log.mark_gap(blocking).map(Some),
        FollowerStep::Retry => Ok(Some(false)),
        FollowerStep::Truncate(offset, reason) => log.truncate(blocking, offset, reason).map(Some),
        FollowerStep::AppendAroundStart => log.append_around_start(blocking, fetched.records).map(Some),
    }
}

fn bytes_of(read: &Read, replica: &Partition) -> Result<Vec<u8>, LogError> {
    let Some(region) = &read.region else {
        return Ok(Vec::new());
    };
    let dir = replica.inspect(|log| log.dir().to_owned());
    region.read(&dir.unwrap_or_default())
}

/// The number of bytes that are read, verified and written in one step.
const CHUNK_BYTES: u32 = 1 << 20;
/// The backoff of a move that is throttled or waits for a compaction round.
const THROTTLE_BACKOFF: Duration = Duration::from_millis(100);
/// The backoff after a disk error or an invalid record.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);
