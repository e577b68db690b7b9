//! Checkpoint files, which store the offsets of all logs in a log directory for the next startup.
//!
//! If disk space or file descriptors run out, the old checkpoint remains and the next round retries. An outdated checkpoint
//! makes startup slower but loses no records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_log::{OffsetCheckpoint, Offsets, PartitionLog};
use klamm_types::{Offset, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::context::BrokerContext;
use crate::failures::FailureHandler;
use crate::log_directories::LogDirectories;
use crate::move_table::MoveTable;
use crate::partition::{FlushQueue, Partition, Work, WorkQueues};
use crate::topic_table::TopicTable;

/// Writes the checkpoint files of all log directories.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    work: Arc<WorkQueues>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    move_table: Arc<MoveTable>,
    flush_queue: Arc<FlushQueue>,
    failures: Arc<FailureHandler>,
    /// Held while a checkpoint is collected and written, so that an older checkpoint never replaces a newer checkpoint.
    serial_lock: Mutex<()>,
    /// Held while the checkpoints are rewritten after partitions were removed.
    removals: Mutex<()>,
}

impl Checkpointer {
    pub(crate) fn new(
        context: &BrokerContext,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        move_table: &Arc<MoveTable>,
        flush_queue: &Arc<FlushQueue>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            work: context.work.clone(),
            table: table.clone(),
            directories: directories.clone(),
            move_table: move_table.clone(),
            flush_queue: flush_queue.clone(),
            failures: failures.clone(),
            serial_lock: Mutex::default(),
            removals: Mutex::default(),
        })
    }

    /// Writes all checkpoints. Blocks on disk I/O.
    pub(crate) fn checkpoint_all(&self) {
        self.write(&[OffsetCheckpoint::Replication]);
        self.checkpoint_logs();
    }

    /// Writes all checkpoints after partition directories were renamed, and before their names are reused. After a
    /// crash, a new partition would otherwise inherit the old offsets and lose records.
    pub(crate) fn checkpoint_removals(&self) {
        let _removals = self.removals.lock();
        self.checkpoint_all();
        let directories = self.directories.online();
        let stale: Vec<_> = directories
            .filter(|directory| directory.has_unwritten_checkpoints())
            .collect();
        if stale.is_empty() {
            return;
        }
        let mut hosted: BTreeMap<Uuid, BTreeSet<TopicPartition>> = BTreeMap::new();
        for partition in self.table.all().into_iter().chain(self.move_table.copies()) {
            let of_directory = hosted.entry(partition.directory_id()).or_default();
            of_directory.insert(partition.name().clone());
        }
        for directory in stale {
            let hosted = hosted.remove(&directory.id()).unwrap_or_default();
            // If pruning the checkpoint failed only for lack of a file descriptor, the directory stays online. In that case
            // a removed entry can reappear only after a power loss.
            if let Err(e) = directory.prune_unwritten_checkpoints(&hosted) {
                self.failures.handle_directory_error(directory.id(), &e);
            }
        }
    }

    /// Checkpoints the high watermarks unless all logs are unchanged, and takes missing log directories offline.
    pub(crate) fn checkpoint_changed_high_watermarks(&self) {
        // Kafka detects a missing directory because it also rewrites unchanged checkpoints.
        for directory in self.directories.online().filter(|directory| !directory.is_stalled()) {
            let check = || directory.log_dir().check_is_present();
            if let Err(error) = directory.disk_guard().latency().track(check) {
                self.failures.handle_directory_error(directory.id(), &error);
            }
        }
        if self.may_be_outdated(OffsetCheckpoint::Replication) {
            self.write(&[OffsetCheckpoint::Replication]);
        }
    }

    /// Calls [`Self::checkpoint_logs`] unless all logs are unchanged.
    pub(crate) fn checkpoint_changed_logs(&self) {
        if LOG_CHECKPOINTS
            .into_iter()
            .any(|checkpoint| self.may_be_outdated(checkpoint))
        {
            self.checkpoint_logs();
        }
    }

    /// Checkpoints the recovery points, the log start offsets and the log cleaner's offsets.
    pub(crate) fn checkpoint_logs(&self) {
        self.write_with_log_starts(&LOG_CHECKPOINTS);
    }

    /// Checkpoints the recovery points. Returns the IDs of the directories where the write failed.
    pub(crate) fn checkpoint_recovery_points(&self) -> Vec<Uuid> {
        let unwritten = self.write(&[OffsetCheckpoint::RecoveryPoint]);
        unwritten.into_iter().map(|(_, directory)| directory).collect()
    }

    /// Checkpoints the log cleaner's offsets. Returns the IDs of the directories where the write failed.
    pub(crate) fn checkpoint_cleaned(&self) -> Vec<Uuid> {
        let unwritten = self.write(&[OffsetCheckpoint::Cleaner]);
        unwritten.into_iter().map(|(_, directory)| directory).collect()
    }

    /// Checkpoints the log start offsets. Blocks on disk I/O.
    ///
    /// Returns the IDs of the directories that are full or slow, or where the file could not be opened.
    pub(crate) fn checkpoint_log_starts(&self) -> Vec<Uuid> {
        self.write_with_log_starts(&[OffsetCheckpoint::LogStartOffset])
    }

    /// Changes of future logs are not tracked, so a checkpoint counts as outdated during a move.
    fn may_be_outdated(&self, checkpoint: OffsetCheckpoint) -> bool {
        self.work.is_stale(checkpoint) || !self.move_table.all().is_empty()
    }

    /// Writes `checkpoints`, which include the log start offsets, and lets followers report the offsets that are now
    /// durable. Returns the IDs of the directories whose log start offsets were not written.
    fn write_with_log_starts(&self, checkpoints: &[OffsetCheckpoint]) -> Vec<Uuid> {
        let start = |partition: Arc<Partition>| {
            let offset = partition.log_start_offset()?;
            Some((partition, offset))
        };
        let advanced = self.work.partitions(Work::LogStartCheckpoint);
        let starts: Vec<_> = advanced.into_iter().filter_map(start).collect();
        let mut unwritten = self.write(checkpoints);
        unwritten.retain(|(checkpoint, _)| *checkpoint == OffsetCheckpoint::LogStartOffset);
        let unwritten: Vec<Uuid> = unwritten.into_iter().map(|(_, directory)| directory).collect();
        let must_report = |(partition, offset): &(Arc<Partition>, Offset)| {
            !unwritten.contains(&partition.directory_id()) && partition.record_checkpointed_start(*offset)
        };
        let followers = starts.into_iter().filter(must_report).map(|(partition, _)| partition);
        self.flush_queue.queue_log_start_reports(followers.collect());
        unwritten
    }

    /// Writes these checkpoints of all log directories, in order. Returns those that were not written, with the ID of
    /// their directory.
    fn write(&self, checkpoints: &[OffsetCheckpoint]) -> Vec<(OffsetCheckpoint, Uuid)> {
        let _serial_lock = self.serial_lock.lock();
        checkpoints
            .iter()
            .for_each(|checkpoint| self.work.mark_current(*checkpoint));
        let files = checkpoints
            .iter()
            .flat_map(|checkpoint| self.directories.online().map(|directory| (*checkpoint, directory)));
        let files: Vec<_> = files.collect();
        let unopened = files
            .iter()
            .map(|(checkpoint, directory)| directory.unopened(*checkpoint));
        let unopened: Vec<Offsets> = unopened.collect();
        // A future log is listed under its partition's name.
        let mut partitions = self.work.partitions(Work::Stored);
        partitions.extend(self.move_table.copies());
        let logs: Vec<_> = partitions
            .iter()
            .filter_map(|partition| LogEntries::of(partition))
            .collect();
        let mut unwritten = Vec::new();
        for ((checkpoint, directory), unopened) in files.into_iter().zip(&unopened) {
            if !directory.is_online() {
                continue;
            }
            let own = logs.iter().filter(|log| log.directory == directory.id());
            let open = own.filter_map(|log| Some((log.name, log.offset(checkpoint)?)));
            let mut entries: Vec<_> = open
                .chain(unopened.iter().map(|(name, offset)| (name, *offset)))
                .collect();
            // The sort is stable, so the entry of an open log replaces the entry that was read at startup.
            entries.sort_by_key(|(name, _)| *name);
            entries.dedup_by_key(|(name, _)| *name);
            match directory.checkpoint(checkpoint, &entries) {
                Err(e) if e.is_out_of_space() || !e.is_disk_failure() => {
                    self.directories.warn_disk_full(&e);
                    unwritten.push((checkpoint, directory.id()));
                }
                Err(e) => self.failures.fail_directory(directory.id(), &e.to_string()),
                Ok(true) => {}
                Ok(false) => unwritten.push((checkpoint, directory.id())),
            }
        }
        if !unwritten.is_empty() {
            self.work.mark_checkpoints_stale();
        }
        unwritten
    }
}

/// The checkpoint entries of one open log.
struct LogEntries<'a> {
    name: &'a TopicPartition,
    directory: Uuid,
    high_watermark: Offset,
    recovery_point: Offset,
    /// The log start offset, unless the checkpoint omits it.
    log_start: Option<Offset>,
    cleaned_to: Option<Offset>,
}

impl<'a> LogEntries<'a> {
    fn of(partition: &'a Partition) -> Option<Self> {
        partition.inspect_in_directory(|directory, log: &PartitionLog| Self {
            name: partition.name(),
            directory,
            high_watermark: log.high_watermark(),
            recovery_point: log.verified_recovery_point(),
            log_start: log.has_explicit_log_start().then(|| log.log_start_offset()),
            cleaned_to: log.cleaned_to(),
        })
    }

    fn offset(&self, checkpoint: OffsetCheckpoint) -> Option<Offset> {
        match checkpoint {
            OffsetCheckpoint::Replication => Some(self.high_watermark),
            OffsetCheckpoint::RecoveryPoint => Some(self.recovery_point),
            OffsetCheckpoint::LogStartOffset => self.log_start,
            OffsetCheckpoint::Cleaner => self.cleaned_to,
        }
    }
}

const LOG_CHECKPOINTS: [OffsetCheckpoint; 3] = [
    OffsetCheckpoint::RecoveryPoint,
    OffsetCheckpoint::LogStartOffset,
    OffsetCheckpoint::Cleaner,
];
