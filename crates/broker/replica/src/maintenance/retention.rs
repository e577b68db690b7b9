//! Removes segments past their retention, and shrinks the producer state.
//!
//! As in Kafka, files are renamed immediately and removed after a delay. A reader with an open file can
//! continue.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Blocking;
use klamm_log::SnapshotSync;

use crate::context::BrokerContext;
use crate::directories::failures::FailureHandler;
use crate::partition::{FlushQueue, Partition, Work};

/// Applies the retention settings to all logs.
#[derive(Debug)]
pub(crate) struct Retention {
    context: Arc<BrokerContext>,
    flush_queue: Arc<FlushQueue>,
    failures: Arc<FailureHandler>,
}

impl Retention {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        flush_queue: &Arc<FlushQueue>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            flush_queue: flush_queue.clone(),
            failures: failures.clone(),
        })
    }

    pub(crate) fn delete_expired_segments(&self, blocking: Blocking) {
        let mut has_deleted = false;
        for partition in self.context.work.responsive_partitions(Work::Stored) {
            let snapshots = self.sync_producer_snapshots(blocking, &partition);
            let _files = partition.disk_work.hold_files(blocking);
            let plan = partition.with_log(blocking, |log| log.start_retention(snapshots.as_ref()));
            // Retention may have rolled the active segment, which a tiered log uploads only after a flush.
            partition.queue_flush_if_needed();
            let plan = match plan {
                Some(Ok(plan)) if !plan.is_empty() => plan,
                Some(Err(e)) => {
                    self.failures.handle_maintenance_error(&partition, &e);
                    continue;
                }
                Some(Ok(_)) | None => continue,
            };
            has_deleted |= plan.segments_count > 0;
            let outcome = plan.run();
            self.failures
                .run_on_log(blocking, &partition, |log| log.finish_retention(outcome));
        }
        if has_deleted {
            // Checkpoint the new log start offsets now, so that followers can report them. Until a leader knows a
            // follower's new log start offset, it may redirect consumers to that follower for records that the follower has
            // deleted.
            self.flush_queue.request_log_start_checkpoint();
        }
    }

    /// Prepares the local retention of a tiered log. It may replay whole segments, so replays and syncs hold no lock.
    fn sync_producer_snapshots(&self, blocking: Blocking, partition: &Partition) -> Option<SnapshotSync> {
        let started = partition.with_log(blocking, |log| SnapshotSync::start(log))?;
        let started = started.inspect_err(|e| self.failures.handle_maintenance_error(partition, e));
        let mut snapshots = started.ok()??;
        let outcome = snapshots.run(|rebuilt| partition.with_log(blocking, |log| rebuilt.store(log)).unwrap_or(Ok(())));
        self.failures
            .run_on_log(blocking, partition, |log| snapshots.finish(log, outcome));
        Some(snapshots)
    }

    pub(crate) fn remove_due_files(&self, blocking: Blocking) {
        let now = self.context.io.clock.monotonic();
        for partition in self.context.work.responsive_partitions(Work::FileRemoval) {
            let files = partition.disk_work.hold_files(blocking);
            let due = partition.with_log(blocking, |log| {
                let is_due = log.next_removal().is_some_and(|at| at <= now);
                is_due.then(|| log.take_due_files())
            });
            let removed = due.flatten().map(|due| due.remove());
            if let Some(Err(e)) = &removed {
                self.failures.handle_maintenance_error(&partition, e);
            }
            // A group commit waits for this lock, so release it before the file system frees the space.
            drop(files);
            drop(removed);
        }
    }

    pub(crate) fn expire_producers(&self, blocking: Blocking) {
        for partition in self.context.work.responsive_partitions(Work::ProducerExpiry) {
            partition.with_log(blocking, |log| log.shrink_producers(Duration::MAX));
        }
    }

    /// Packs the producer state, and drops the older batches of idle producers, if the process has used half of its memory limit.
    pub(crate) fn shrink_producers_if_short(&self, blocking: Blocking) {
        if !self.context.io.uses_memory_share(50) {
            return;
        }
        for partition in self.context.work.responsive_partitions(Work::ProducerExpiry) {
            if partition.inspect(|log| log.status().has_shrinkable_producers) == Some(true) {
                partition.with_log(blocking, |log| log.shrink_producers(IDLE_PRODUCER_TIME));
            }
        }
    }
}

pub(crate) const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Twice the longest default delivery timeout of the common clients, after which a producer retries no batch.
const IDLE_PRODUCER_TIME: Duration = Duration::from_secs(600);
