//! The log maintenance components, and the schedule of their periodic tasks.

use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::TaskKind;

use crate::maintenance::{
    Checkpointer, Cleaner, DiskSpaceMonitor, Flusher, LogDeleter, MEMORY_CHECK_INTERVAL, Retention, Schedule,
    Scheduler, Scrubber, StrayCollector, TopicIdSyncer, WritebackPacer,
};

#[derive(Debug)]
pub(super) struct Maintenance {
    pub(super) checkpointer: Arc<Checkpointer>,
    pub(super) flusher: Arc<Flusher>,
    pub(super) retention: Arc<Retention>,
    pub(super) deleter: Arc<LogDeleter>,
    pub(super) topic_ids: Arc<TopicIdSyncer>,
    pub(super) cleaner: Arc<Cleaner>,
    pub(super) scrubber: Arc<Scrubber>,
    pub(super) disk_space: Arc<DiskSpaceMonitor>,
    pub(super) stray_collector: Arc<StrayCollector>,
    pub(super) writeback: Arc<WritebackPacer>,
}

impl Maintenance {
    /// Starts the tasks that run on a fixed schedule. Each calls one method of the component that owns the work.
    pub(super) fn start_periodic_tasks(&self, scheduler: &Scheduler, config: &NodeConfig) {
        use TaskKind::{Checkpoints, LogFlush, LogRetention};

        let every = Schedule::every;
        let delayed = |interval| Schedule::after_initial_delay(config, interval);
        let after_loading = |interval| delayed(interval).once_logs_are_loaded().skipping_hung_disks();
        let Self {
            checkpointer,
            retention,
            deleter,
            ..
        } = self;

        let schedule = after_loading(config.duration(keys::LOG_RETENTION_CHECK_INTERVAL_MS));
        scheduler.spawn(LogRetention, schedule, retention, Retention::delete_expired_segments);
        let schedule = delayed(REMOVAL_INTERVAL).skipping_hung_disks();
        scheduler.spawn(LogRetention, schedule, deleter, |deleter, _| {
            deleter.remove_expired_dirs()
        });
        let schedule = every(REMOVAL_INTERVAL).skipping_hung_disks();
        scheduler.spawn(LogRetention, schedule, retention, Retention::remove_due_files);
        let schedule = every(FREE_SPACE_CHECK_INTERVAL).skipping_hung_disks();
        scheduler.spawn(
            LogRetention,
            schedule,
            &self.disk_space,
            DiskSpaceMonitor::check_free_space,
        );
        let schedule = every(TOPIC_ID_INTERVAL).skipping_hung_disks();
        scheduler.spawn(Checkpoints, schedule, &self.topic_ids, TopicIdSyncer::sync_topic_ids);
        let schedule = after_loading(config.duration(keys::LOG_FLUSH_SCHEDULER_INTERVAL_MS));
        scheduler.spawn(LogFlush, schedule, &self.flusher, Flusher::flush_due);
        let schedule =
            every(config.duration(keys::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS)).skipping_hung_disks();
        scheduler.spawn(Checkpoints, schedule, checkpointer, |checkpointer, _| {
            checkpointer.checkpoint_changed_high_watermarks()
        });
        let schedule = after_loading(config.duration(keys::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS));
        scheduler.spawn(Checkpoints, schedule, checkpointer, |checkpointer, _| {
            checkpointer.checkpoint_changed_logs()
        });
        let schedule = every(config.duration(keys::PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS)).skipping_hung_disks();
        scheduler.spawn(LogRetention, schedule, retention, Retention::expire_producers);
        if scheduler.context.io.memory_limit.is_some() {
            let schedule = every(MEMORY_CHECK_INTERVAL).skipping_hung_disks();
            scheduler.spawn(LogRetention, schedule, retention, Retention::shrink_producers_if_short);
        }
        let schedule = every(TAIL_CACHE_INTERVAL);
        let tail_cache = scheduler.context.tail_cache();
        scheduler.spawn(LogRetention, schedule, tail_cache, |cache, _| cache.release_unused());
    }
}

/// The interval for removing files and directories that are marked for deletion. By default they become due one minute
/// after they are marked.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(10);
/// The interval for warning about nearly full disks and running retention early for them.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the topic IDs of new partitions are synced together.
const TOPIC_ID_INTERVAL: Duration = Duration::from_secs(1);
/// A partition leaves the tail cache after one to two of these intervals without a read.
const TAIL_CACHE_INTERVAL: Duration = Duration::from_secs(10);
