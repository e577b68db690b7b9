//! Checkpoint files, which store the offsets of all logs in a log directory for the next startup.
//!
//! If disk space or file descriptors run out, the old checkpoint remains and the next round retries. An outdated checkpoint
//! makes startup slower but loses no records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_io::{Io, time};
use klamm_log::{LogSnapshot, OffsetCheckpoint, Offsets};
use klamm_types::{Offset, TopicPartition, Uuid};
use parking_lot::{Mutex, MutexGuard};

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::disk::disk_health::CHECK_INTERVAL;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{FlushQueue, Partition, Work, WorkQueues};

/// Writes the checkpoint files of all log directories.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    work: Arc<WorkQueues>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    move_table: Arc<MoveTable>,
    flush_queue: Arc<FlushQueue>,
    failures: Arc<FailureHandler>,
    /// The number of the latest round. Held while a round collects its entries, so a higher number means newer entries.
    round: Mutex<u64>,
    /// The latest attempts of each log directory. Held during a write, so that older entries never replace newer ones.
    attempts: BTreeMap<Uuid, Mutex<Attempts>>,
}

/// For each file name, the latest round that tried to write the file, and whether it succeeded.
type Attempts = BTreeMap<&'static str, (u64, bool)>;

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
            round: Mutex::default(),
            attempts: directories
                .all()
                .iter()
                .map(|directory| (directory.id(), Mutex::default()))
                .collect(),
        })
    }

    /// Writes all checkpoints. Blocks on disk I/O, also on a hung disk. Afterwards, each file is either current or marked
    /// as unwritten, and no earlier round can replace it.
    pub(crate) fn checkpoint_all(&self) {
        let first_round = self.write_all();
        for directory in self.directories.online() {
            mark_skipped_files(directory, &mut self.attempts[&directory.id()].lock(), first_round);
        }
    }

    /// Writes all checkpoints after partition directories were renamed, and before their names are reused. After a
    /// crash, a new partition would otherwise inherit the old offsets and lose records.
    ///
    /// Waits for a hung disk only if `has_renames` returns `true` for its log directory.
    pub(crate) fn checkpoint_removals(&self, has_renames: impl Fn(&Directory) -> bool) {
        let first_round = self.write_all();
        for directory in self.directories.online() {
            let attempts = if has_renames(directory) {
                Some(self.attempts[&directory.id()].lock())
            } else {
                self.lock_attempts_unless_overdue(directory)
            };
            if let Some(mut attempts) = attempts {
                mark_skipped_files(directory, &mut attempts, first_round);
                self.prune_unwritten_files(directory);
            }
        }
    }

    /// Returns `None` instead of waiting for a thread that is blocked on the directory's disk.
    fn lock_attempts_unless_overdue(&self, directory: &Directory) -> Option<MutexGuard<'_, Attempts>> {
        while !directory.disk_guard().health().has_overdue_job() {
            if let Some(attempts) = self.attempts[&directory.id()].try_lock_for(CHECK_INTERVAL) {
                return Some(attempts);
            }
        }
        None
    }

    /// Tries to write all checkpoints, and returns a round number that is higher than those of all earlier calls.
    fn write_all(&self) -> u64 {
        let first_round = *self.round.lock() + 1;
        self.write_with_log_starts(&ALL_CHECKPOINTS);
        first_round
    }

    /// Removes former replicas from the files that could not be rewritten. The caller must hold the directory's attempts.
    fn prune_unwritten_files(&self, directory: &Directory) {
        if !directory.has_unwritten_checkpoints() {
            return;
        }
        let partitions = self.table.all().into_iter().chain(self.move_table.copies());
        let own = partitions.filter(|partition| partition.disk().directory_id() == directory.id());
        let hosted: BTreeSet<TopicPartition> = own.map(|partition| partition.name().clone()).collect();
        // If pruning the checkpoint failed only for lack of a file descriptor, the directory stays online. In that case
        // a removed entry can reappear only after a power loss.
        if let Err(e) = directory.prune_unwritten_checkpoints(&hosted) {
            self.failures.handle_directory_error(directory.id(), &e);
        }
    }

    /// Checkpoints the high watermarks unless all logs are unchanged, and takes missing log directories offline.
    pub(crate) fn checkpoint_changed_high_watermarks(&self) {
        // Kafka detects a missing directory because it also rewrites unchanged checkpoints.
        for directory in self.directories.online().filter(|directory| !directory.is_stalled()) {
            let check = || directory.log_dir().check_is_present();
            if let Err(error) = directory.disk_guard().health().track(check) {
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

    /// Like [`Self::checkpoint_logs`]. Returns `false` if a file of `directory` was not written and needs a retry.
    pub(crate) fn try_checkpoint_logs(&self, directory: Uuid) -> bool {
        !self.write_with_log_starts(&LOG_CHECKPOINTS).contains(&directory)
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

    /// Like [`Self::checkpoint_log_starts`], but retries until no disk of `directories` is too slow. Returns those of them whose
    /// file could not be written for another reason.
    pub(crate) async fn wait_for_log_starts(
        self: &Arc<Self>,
        io: &Io,
        mut directories: BTreeSet<Uuid>,
    ) -> BTreeSet<Uuid> {
        let is_stalled = |id: &Uuid| {
            self.directories
                .get(*id)
                .is_some_and(|directory| directory.is_stalled())
        };
        while !directories.is_empty() {
            for directory in self.directories.all() {
                if directories.contains(&directory.id()) {
                    directory.disk_guard().wait_out_simulated_hang(io).await;
                }
            }
            let checkpointer = self.clone();
            let unwritten = io.disk_threads.run(move || checkpointer.checkpoint_log_starts()).await;
            directories.retain(|id| unwritten.contains(id));
            if !directories.iter().any(is_stalled) {
                break;
            }
            while directories.iter().any(is_stalled) {
                time::sleep(CHECK_INTERVAL).await;
            }
        }
        directories
    }

    /// Changes of future logs are not tracked, so a checkpoint counts as outdated during a move.
    fn may_be_outdated(&self, checkpoint: OffsetCheckpoint) -> bool {
        self.work.is_stale(checkpoint) || !self.move_table.all().is_empty()
    }

    /// Writes `checkpoints`, which include the log start offsets, and lets followers report the offsets that are now
    /// durable. Returns the IDs of the directories where a file was not written.
    fn write_with_log_starts(&self, checkpoints: &[OffsetCheckpoint]) -> Vec<Uuid> {
        let start = |partition: Arc<Partition>| {
            let offset = partition.inspect(LogSnapshot::log_start_offset)?;
            Some((partition, offset))
        };
        let advanced = self.work.partitions(Work::LogStartCheckpoint);
        let starts: Vec<_> = advanced.into_iter().filter_map(start).collect();
        let unwritten = self.write(checkpoints);
        let must_report = |(partition, offset): &(Arc<Partition>, Offset)| {
            !unwritten.contains(&(OffsetCheckpoint::LogStartOffset, partition.directory_id()))
                && partition.record_checkpointed_start(*offset)
        };
        let followers = starts.into_iter().filter(must_report).map(|(partition, _)| partition);
        self.flush_queue.queue_log_start_reports(followers.collect());
        unwritten.into_iter().map(|(_, directory)| directory).collect()
    }

    /// Writes these checkpoints of all log directories, in order. Returns those that were not written, with the ID of
    /// their directory.
    fn write(&self, checkpoints: &[OffsetCheckpoint]) -> Vec<(OffsetCheckpoint, Uuid)> {
        let mut latest_round = self.round.lock();
        *latest_round += 1;
        let round = *latest_round;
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
        drop(latest_round);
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
            if !self.write_file(directory, checkpoint, &entries, round) {
                unwritten.push((checkpoint, directory.id()));
            }
        }
        if !unwritten.is_empty() {
            self.work.mark_checkpoints_stale();
        }
        unwritten
    }

    /// Writes one file, unless a later round has already tried to. Returns `false` if the write must be retried.
    fn write_file(
        &self,
        directory: &Directory,
        checkpoint: OffsetCheckpoint,
        entries: &[(&TopicPartition, Offset)],
        round: u64,
    ) -> bool {
        let Some(mut attempts) = self.lock_attempts_unless_overdue(directory) else {
            return false;
        };
        let latest = attempts.entry(checkpoint.file_name()).or_default();
        if latest.0 >= round {
            return latest.1;
        }
        let is_done = match directory.checkpoint(checkpoint, entries) {
            Ok(is_written) => is_written,
            Err(e) if e.is_out_of_space() || !e.is_disk_failure() => {
                self.directories.warn_disk_full(&e);
                false
            }
            Err(e) => {
                self.failures.fail_directory(directory.id(), &e.to_string());
                true
            }
        };
        *latest = (round, is_done);
        is_done
    }
}

/// Marks the files that no round since `first_round` has tried to write as unwritten, and keeps earlier rounds from writing them.
fn mark_skipped_files(directory: &Directory, attempts: &mut Attempts, first_round: u64) {
    for checkpoint in ALL_CHECKPOINTS {
        let latest = attempts.entry(checkpoint.file_name()).or_default();
        if latest.0 < first_round {
            *latest = (first_round, false);
            directory.mark_checkpoint_unwritten(checkpoint);
        }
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
        partition.inspect_in_directory(|directory, log| Self {
            name: partition.name(),
            directory,
            high_watermark: log.high_watermark(),
            recovery_point: log.status().recovery_point,
            log_start: log.status().has_explicit_log_start.then(|| log.log_start_offset()),
            cleaned_to: log.status().cleaned_to,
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

const ALL_CHECKPOINTS: [OffsetCheckpoint; 4] = [
    OffsetCheckpoint::Replication,
    OffsetCheckpoint::RecoveryPoint,
    OffsetCheckpoint::LogStartOffset,
    OffsetCheckpoint::Cleaner,
];
const LOG_CHECKPOINTS: [OffsetCheckpoint; 3] = [
    OffsetCheckpoint::RecoveryPoint,
    OffsetCheckpoint::LogStartOffset,
    OffsetCheckpoint::Cleaner,
];
