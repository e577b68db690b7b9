//! Flushes logs on the schedule that their topic configures, and after each segment roll.
//!
//! A log needs a flush after it rolls ([`PartitionLog::needs_flush`]). The append that detects this queues the partition,
//! and disk threads flush it immediately.
//!
//! The new recovery points are checkpointed shortly afterwards, for all logs together. Recovery after a crash thus reads
//! only what was appended in that short interval, at any throughput.
//!
//! Topics with `flush.messages` use group commit: records are acknowledged once the replicas have them on disk, and one
//! sync covers all records appended during the previous sync.
//!
//! The leader's high watermark waits for its own disk, and a follower fetches again only after syncing what it received.
//! Kafka gives the same guarantee by syncing within each append.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use klamm_io::{Blocking, Monotonic, TaskKind, Tasks, time};
use klamm_log::{LogSnapshot, PartitionLog};
use klamm_types::{Offset, Uuid};

use super::Checkpointer;
use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::disk::disk_guard::DiskGuard;
use crate::directories::failures::FailureHandler;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{FlushQueue, Partition, Work};

/// Syncs logs to disk: periodically, after segment rolls, and in group commits.
#[derive(Debug)]
pub(crate) struct Flusher {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    flush_queue: Arc<FlushQueue>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
}

impl Flusher {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        flush_queue: &Arc<FlushQueue>,
        checkpointer: &Arc<Checkpointer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            flush_queue: flush_queue.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
        })
    }

    /// Flushes the logs that are due according to `flush.ms`.
    pub(crate) fn flush_due(&self, blocking: Blocking) {
        for partition in self.context.work.responsive_partitions(Work::TimedFlush) {
            if partition.read_log(blocking, PartitionLog::is_flush_due) == Some(true) {
                self.flush(blocking, &partition);
            }
        }
    }

    /// Flushes a log without blocking appends. Anything left unflushed is retried later.
    pub(crate) fn flush(&self, blocking: Blocking, partition: &Partition) {
        let _files = partition.disk_work.hold_files(blocking);
        let plan = match partition.with_log(blocking, PartitionLog::start_flush) {
            Some(Ok(plan)) => plan,
            Some(Err(error)) => return self.failures.log_failed(partition, &error),
            None => return,
        };
        let outcome = partition.disk().health().track_sync(|| plan.run());
        self.failures
            .run_on_log(blocking, partition, |log| log.finish_flush(&plan, outcome));
    }

    /// Starts the task that performs queued flushes. It stops with `tasks`. The task calls `report_log_start` for each
    /// follower whose checkpointed log start offset has advanced.
    pub(crate) fn start(
        self: &Arc<Self>,
        tasks: &Tasks,
        report_log_start: impl Fn(&Arc<Partition>) + Send + Sync + 'static,
    ) {
        let flusher = self.clone();
        let scope = tasks.clone();
        tasks.spawn(TaskKind::LogFlush, async move {
            let mut checkpoint_due: Option<Monotonic> = None;
            loop {
                let now = flusher.context.io.clock.monotonic();
                let wait = checkpoint_due.map_or(CHECKPOINT_DELAY, |due| due.since(now));
                tokio::select! {
                    biased;
                    () = scope.cancelled() => return,
                    () = time::sleep(wait), if checkpoint_due.is_some() => {
                        checkpoint_due = None;
                        let checkpointer = flusher.checkpointer.clone();
                        let write = move |_| checkpointer.checkpoint_logs();
                        flusher.context.run_until_disk_hangs(&scope, vec![write]).await;
                        flusher.flush_queue.resume_postponed();
                    }
                    () = flusher.flush_queue.wait_for_log_start_work() => {
                        let checkpointer = flusher.checkpointer.clone();
                        let write = move |_| drop(checkpointer.checkpoint_log_starts());
                        flusher.context.run_until_disk_hangs(&scope, vec![write]).await;
                        flusher.flush_queue.take_log_start_reports().iter().for_each(&report_log_start);
                    }
                    () = flusher.flush_queue.flushes.wait() => {
                        flusher.run_queued_flushes(&scope).await;
                        checkpoint_due.get_or_insert(now.plus(CHECKPOINT_DELAY));
                    }
                }
            }
        });
    }

    async fn run_queued_flushes(self: &Arc<Self>, scope: &Tasks) {
        let queue = self.flush_queue.flushes.take().into_iter();
        let partitions = queue.filter_map(|(topic_id, partition)| self.table.identified(topic_id, partition));
        let (hung, responsive): (Vec<_>, Vec<_>) = partitions.partition(|partition| partition.is_disk_hung());
        for partition in hung {
            self.flush_queue
                .postpone(partition.topic_id(), partition.name().partition);
        }
        let flusher = self.clone();
        let work = async move {
            flusher.sync_each(responsive, Self::flush_sealed).await;
        };
        self.context.wait_until_disk_hangs(scope, work).await;
    }

    /// Runs `sync` for each partition under its disk's limit. The disks proceed independently, so the results have no order.
    async fn sync_each<T: Send + 'static>(
        self: &Arc<Self>,
        partitions: Vec<Arc<Partition>>,
        sync: fn(&Self, Blocking, &Partition) -> T,
    ) -> Vec<T> {
        let mut disks: BTreeMap<Uuid, (Arc<DiskGuard>, Vec<_>)> = BTreeMap::new();
        for partition in partitions {
            let entry = disks.entry(partition.directory_id());
            let (_, jobs) = entry.or_insert_with(|| (partition.disk().clone(), Vec::new()));
            let flusher = self.clone();
            jobs.push(move |blocking| sync(&flusher, blocking, &partition));
        }
        let mut running = Vec::new();
        let mut results = Vec::new();
        let io = &self.context.io;
        for (disk, jobs) in disks.into_values() {
            running.push(Box::pin(async move {
                disk.wait_out_simulated_hang(io).await;
                disk.sync_limit().run_all(&io.disk_threads, jobs).await
            }));
        }
        poll_fn(|context| {
            running.retain_mut(|disk| {
                disk.as_mut()
                    .poll(context)
                    .map(|done| results.extend(done))
                    .is_pending()
            });
            if running.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        results
    }

    /// Flushes the log's rolled segments without blocking appends.
    pub(crate) fn flush_sealed(&self, blocking: Blocking, partition: &Partition) {
        let _files = partition.disk_work.hold_files(blocking);
        partition.disk_work.clear_flush_queued();
        if let Some(error) = partition.take_error(blocking) {
            self.failures.log_failed(partition, &error);
        }
        loop {
            let done = match partition.with_log(blocking, PartitionLog::start_flush_sealed) {
                Some(Ok(Some(plan))) => {
                    let outcome = partition.disk().health().track_sync(|| plan.run());
                    partition.with_log(blocking, |log| log.finish_flush(&plan, outcome))
                }
                Some(Err(e)) => Some(Err(e)),
                Some(Ok(None)) | None => return,
            };
            if let Some(Err(e)) = done {
                self.failures.handle_maintenance_error(partition, &e);
                // The flush failed. After a disk failure the log is offline. If file descriptors ran out, postpone the
                // flush instead of retrying it on every append.
                if partition.is_online() && partition.disk_work.mark_flush_queued() {
                    self.flush_queue
                        .postpone(partition.topic_id(), partition.name().partition);
                }
                return;
            }
        }
    }

    /// Starts one group commit task per log directory, so that no round waits for another disk. They stop with `tasks`.
    pub(crate) fn start_group_commits(self: &Arc<Self>, tasks: &Tasks, directories: &[Arc<Directory>]) {
        for directory in directories {
            let task = self
                .clone()
                .run_group_commits(directory.disk_guard().clone(), tasks.clone());
            tasks.spawn(TaskKind::LogFlush, task);
        }
    }

    /// Divides the disk threads among several log directories, so that each keeps its share however many others are slow.
    pub(crate) fn limit_syncs(&self, directories: &[Arc<Directory>]) {
        if directories.len() < 2 {
            return;
        }
        let threads = &self.context.io.disk_threads;
        let share = (threads.threads() / directories.len()).max(SYNCS_PER_DISK_MIN);
        // The pool logs a failure to start a thread.
        let _ = threads.grow(share * directories.len());
        for directory in directories {
            directory.disk_guard().sync_limit().raise_to(share);
        }
    }

    /// Runs the group commits of one disk.
    async fn run_group_commits(self: Arc<Self>, disk: Arc<DiskGuard>, scope: Tasks) {
        let queue = disk.group_commits();
        loop {
            tokio::select! {
                biased;
                () = scope.cancelled() => return,
                () = queue.wait() => {}
            }
            let queued = queue.take().into_iter();
            let partitions: Vec<_> = queued
                .filter_map(|(topic_id, partition)| self.table.identified(topic_id, partition))
                .collect();
            if !self.commit_to_disk(partitions).await {
                // A sync failed, for example because no file descriptor was free. The partitions are queued again, so
                // back off first.
                time::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Syncs these logs and releases the waiting acknowledgements. Returns `false` if any sync failed.
    pub(crate) async fn commit_to_disk(self: &Arc<Self>, partitions: Vec<Arc<Partition>>) -> bool {
        !self.sync_each(partitions, Self::commit_log).await.contains(&false)
    }

    fn commit_log(&self, blocking: Blocking, partition: &Partition) -> bool {
        partition.disk_work.clear_group_commit_queued();
        let end = partition.inspect(LogSnapshot::log_end_offset).unwrap_or(Offset::ZERO);
        self.flush(blocking, partition);
        partition.finish_group_commit(end)
    }
}

const SYNCS_PER_DISK_MIN: usize = 4;
/// The delay before checkpointing new recovery points, so that one checkpoint write covers many flushes.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(500);
/// The backoff after a failed group commit.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
