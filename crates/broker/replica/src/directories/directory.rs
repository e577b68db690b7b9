//! The log directories of this broker: their checkpoints at startup and their failure state.
//!
//! A failed directory stays offline until the node restarts, because the page cache cannot be trusted after an I/O
//! error.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_healing::DiskSample;
use klamm_io::Disk;
use klamm_log::{
    CleanShutdown, DirKind, LogDir, LogError, LogSnapshot, OffsetCheckpoint, Offsets, OpenState, partition_metadata,
};
use klamm_types::{Offset, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::directories::disk::disk_guard::DiskGuard;

/// The name of the metadata topic. Its directory is stored next to the partition directories, but the Raft quorum manages
/// it.
pub(crate) const METADATA_TOPIC: &str = "__cluster_metadata";

/// One directory of `log.dirs` in use.
#[derive(Debug)]
pub struct Directory {
    log_dir: Arc<LogDir>,
    disk_guard: Arc<DiskGuard>,
    /// The `directory.id` from the directory's `meta.properties`.
    id: Uuid,
    failure: Mutex<Option<String>>,
    found: Mutex<StartupState>,
    checkpointed: Mutex<WrittenCheckpoints>,
    /// Whether a log could not be closed, for example for lack of disk space or file descriptors. The next startup must
    /// recover that log.
    has_unclosed: AtomicBool,
    /// Whether the clean-shutdown marker has been removed.
    is_marker_removed: Mutex<bool>,
}

/// The sorted entries of each checkpoint file, by its name. A checkpoint whose last write failed is absent.
type WrittenCheckpoints = BTreeMap<&'static str, Box<[(TopicPartition, Offset)]>>;

/// The partition directories and checkpoint entries found at startup whose logs are not open yet.
#[derive(Debug, Default)]
struct StartupState {
    clean: Option<CleanShutdown>,
    /// The checkpointed end offsets of the logs that have disappeared since a clean shutdown.
    missing: Offsets,
    /// Like `missing`, after an unclean shutdown. The controller already distrusts all replicas of the broker then.
    missing_after_crash: Offsets,
    /// Whether the recovery point checkpoint has disappeared since a clean shutdown, so that `missing` may be incomplete.
    is_unverifiable: bool,
    /// The checkpoint files that list partitions without a directory.
    stale: Vec<OffsetCheckpoint>,
    /// Logs that must be recovered although the stop was clean.
    damaged: BTreeSet<TopicPartition>,
    partitions: BTreeSet<TopicPartition>,
    /// Future logs of moves to this directory that were in progress at shutdown.
    futures: Vec<(TopicPartition, PathBuf)>,
    /// Directories that were renamed for deletion but not yet removed at shutdown.
    deleted: Vec<PathBuf>,
    /// Stray directories that have not been measured yet.
    strays: Vec<PathBuf>,
    recovery_points: Offsets,
    log_starts: Offsets,
    high_watermarks: Offsets,
    cleaned: Offsets,
}

impl Directory {
    /// Reads the state left by the previous run. No log is modified until [`Self::remove_clean_shutdown_marker`], so a node that cannot reach
    /// a controller leaves its data unchanged.
    pub fn open(log_dir: Arc<LogDir>, id: Uuid) -> Result<Self, LogError> {
        let clean = log_dir.clean_shutdown()?;
        let mut partitions = BTreeSet::new();
        let mut futures = Vec::new();
        let mut deleted = Vec::new();
        let mut strays = Vec::new();
        for entry in log_dir.entries()? {
            match entry.name.kind {
                DirKind::Current => {
                    partitions.insert(entry.name.topic_partition);
                }
                DirKind::Future => futures.push((entry.name.topic_partition, entry.path)),
                DirKind::Delete => deleted.push(entry.path),
                DirKind::Stray => strays.push(entry.path),
            }
        }
        let mut found = StartupState {
            clean,
            recovery_points: log_dir.read_checkpoint(OffsetCheckpoint::RecoveryPoint)?,
            log_starts: log_dir.read_checkpoint(OffsetCheckpoint::LogStartOffset)?,
            high_watermarks: log_dir.read_checkpoint(OffsetCheckpoint::Replication)?,
            cleaned: log_dir.read_checkpoint(OffsetCheckpoint::Cleaner)?,
            partitions,
            futures,
            deleted,
            strays,
            ..StartupState::default()
        };
        found.find_missing_logs(&log_dir);
        found.remove_stale_entries();
        if !found.has_evidence_of_loss() {
            found.rewrite_stale_checkpoints(&log_dir)?;
        }
        found.log_startup_message(&log_dir);
        Ok(Self {
            disk_guard: Arc::new(DiskGuard::new(id, log_dir.clone())),
            log_dir,
            id,
            failure: Mutex::default(),
            found: Mutex::new(found),
            checkpointed: Mutex::default(),
            has_unclosed: AtomicBool::new(false),
            is_marker_removed: Mutex::new(false),
        })
    }

    /// Removes the clean-shutdown marker on the first call. Call it before opening a log, so that any later crash
    /// counts as an unclean shutdown. Blocks on disk I/O.
    pub(crate) fn remove_clean_shutdown_marker(&self) -> Result<(), LogError> {
        let mut is_marker_removed = self.is_marker_removed.lock();
        if !*is_marker_removed {
            self.log_dir.take_clean_shutdown()?;
            self.found.lock().rewrite_stale_checkpoints(&self.log_dir)?;
            *is_marker_removed = true;
        }
        Ok(())
    }

    pub fn id(&self) -> Uuid {
        self.id
    }

    pub(crate) fn disk_guard(&self) -> &Arc<DiskGuard> {
        &self.disk_guard
    }

    /// Returns whether a job of the disk is overdue, or has recently returned late.
    pub(crate) fn is_stalled(&self) -> bool {
        self.disk_guard.health().is_stalled()
    }

    /// Returns whether the disk has stopped responding. Takes no lock.
    pub fn is_hung(&self) -> bool {
        self.disk_guard.health().is_hung()
    }

    /// Measures the disk for self-healing. Takes no lock.
    pub fn sample_disk(&self) -> DiskSample {
        DiskSample {
            hung_for: self.disk_guard.health().hung_for(),
            is_stalled: self.is_stalled(),
        }
    }

    /// Returns whether the disk has been hanging for so long that operators and their tools must know.
    pub fn has_lasting_hang(&self) -> bool {
        const REPORTED_HANG: std::time::Duration = std::time::Duration::from_secs(5);
        self.disk_guard.health().hung_for() >= REPORTED_HANG
    }

    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.log_dir
    }

    /// Returns the clean-shutdown marker found at startup, or `None` after an unclean shutdown.
    pub fn clean_shutdown(&self) -> Option<CleanShutdown> {
        self.found.lock().clean
    }

    /// The offset that an unopened log had reached when the broker crashed, if the log has disappeared since. Otherwise zero.
    pub(crate) fn end_of_log_missing_after_crash(&self, partition: &TopicPartition) -> Offset {
        let found = self.found.lock();
        found
            .missing_after_crash
            .get(partition)
            .copied()
            .unwrap_or(Offset::ZERO)
    }

    /// The checkpointed end offset of an unopened log, or zero after an unclean shutdown.
    pub(crate) fn end_at_clean_shutdown(&self, partition: &TopicPartition) -> Offset {
        let found = self.found.lock();
        found.clean.map_or(Offset::ZERO, |_| found.checkpointed_end(partition))
    }

    /// The checkpointed end offset of a log that has disappeared from this directory since a clean shutdown, or zero.
    pub(crate) fn end_of_missing_log(&self, partition: &TopicPartition) -> Offset {
        self.found
            .lock()
            .missing
            .get(partition)
            .copied()
            .unwrap_or(Offset::ZERO)
    }

    /// Returns whether any log may have disappeared from this directory since a clean shutdown.
    pub(crate) fn is_unverifiable(&self) -> bool {
        self.found.lock().is_unverifiable
    }

    /// Clears the list of logs that have disappeared since the clean shutdown. Call this once all assigned logs are open.
    /// Blocks on disk I/O.
    pub(crate) fn end_verification(&self) -> Result<(), LogError> {
        self.found.lock().missing_after_crash.clear();
        if !self.found.lock().has_evidence_of_loss() {
            return Ok(());
        }
        self.remove_clean_shutdown_marker()?;
        let mut found = self.found.lock();
        found.missing.clear();
        found.is_unverifiable = false;
        Ok(())
    }

    /// Keeps the checkpoint entries of a log that goes offline without being closed. The next startup then treats the
    /// shutdown as unclean.
    pub(crate) fn keep_abandoned_log(&self, partition: &TopicPartition, log: &LogSnapshot) {
        self.mark_unclosed();
        let mut found = self.found.lock();
        found.partitions.insert(partition.clone());
        found.damaged.insert(partition.clone());
        found
            .recovery_points
            .insert(partition.clone(), log.status().recovery_point);
        found.log_starts.insert(partition.clone(), log.log_start_offset());
    }

    /// Returns whether a log found after an unclean shutdown has not been opened yet and may still need recovery.
    pub(crate) fn is_unrecovered(&self) -> bool {
        let found = self.found.lock();
        found.clean.is_none()
            && found
                .partitions
                .iter()
                .any(|partition| partition.topic.as_str() != METADATA_TOPIC)
    }

    /// Returns the checkpoint entries of unopened logs, which a new checkpoint must retain. Call it before collecting
    /// the entries of open logs, so that a log opened concurrently is reported twice instead of being missed.
    pub(crate) fn unopened(&self, checkpoint: OffsetCheckpoint) -> Offsets {
        self.found.lock().offsets_mut(checkpoint).clone()
    }

    /// Writes a checkpoint file. An unchanged checkpoint is skipped, because the file may have thousands of lines and most
    /// directories are usually idle. If the disk is slow, skips the write and returns `false`, because the write would
    /// delay the checkpoints of all other directories.
    pub(crate) fn checkpoint(
        &self,
        checkpoint: OffsetCheckpoint,
        offsets: &[(&TopicPartition, Offset)],
    ) -> Result<bool, LogError> {
        if self.must_keep_checkpoints() {
            return Ok(false);
        }
        // On a slow disk, do not wait for the lock: a thread that is removing checkpoint entries may hold it while blocked
        // on I/O.
        let checkpointed = if self.is_stalled() {
            self.checkpointed.try_lock()
        } else {
            Some(self.checkpointed.lock())
        };
        let Some(mut checkpointed) = checkpointed else {
            return Ok(false);
        };
        let written = checkpointed.get(checkpoint.file_name());
        if !written.is_some_and(|written| {
            written
                .iter()
                .map(|(name, offset)| (name, *offset))
                .eq(offsets.iter().copied())
        }) {
            checkpointed.remove(checkpoint.file_name());
            if !self.is_responsive() {
                return Ok(false);
            }
            let entries = offsets.iter().map(|(partition, offset)| (*partition, offset));
            let write = || self.log_dir.write_checkpoint(checkpoint, entries);
            self.disk_guard.health().track_sync(write)?;
            let entries = offsets
                .iter()
                .map(|(partition, offset)| ((*partition).clone(), *offset));
            checkpointed.insert(checkpoint.file_name(), entries.collect());
        }
        Ok(true)
    }

    /// Returns the partition's recovery point in the checkpoint file. Returns `None` instead of waiting for a write.
    pub(crate) fn checkpointed_recovery_point(&self, partition: &TopicPartition) -> Option<Offset> {
        let checkpointed = self.checkpointed.try_lock()?;
        let entries = checkpointed.get(OffsetCheckpoint::RecoveryPoint.file_name())?;
        let index = entries.binary_search_by_key(&partition, |(name, _)| name).ok()?;
        Some(entries[index].1)
    }

    /// Returns whether the checkpoint files must stay unchanged. If the files are the evidence that a log was lost, they
    /// are kept until the clean-shutdown marker is removed.
    fn must_keep_checkpoints(&self) -> bool {
        let has_evidence = self.found.lock().has_evidence_of_loss();
        has_evidence && !*self.is_marker_removed.lock()
    }

    /// Writes one byte, so that the watchdog notices a hang. Blocks on disk I/O.
    pub(crate) fn probe(&self) {
        // Ignore errors here, because the next write of a log detects them.
        let _ = self.disk_guard.health().track(|| self.log_dir.touch_reserve());
    }

    /// Returns whether the disk is not stalled and completes a probe. Disk threads call this before a sync that other threads
    /// will wait for, because the watchdog notices a hung probe much earlier than a hung sync.
    pub(crate) fn is_responsive(&self) -> bool {
        if !self.is_stalled() {
            self.probe();
        }
        !self.is_stalled()
    }

    /// Removes the partitions that are not in `hosted` from checkpoints whose last write failed on a full or slow disk.
    /// Must not be called concurrently.
    pub(crate) fn prune_unwritten_checkpoints(&self, hosted: &BTreeSet<TopicPartition>) -> Result<(), LogError> {
        if self.must_keep_checkpoints() {
            return Ok(());
        }
        let is_hosted = |partition: &TopicPartition| hosted.contains(partition) || self.has(partition);
        let checkpointed = self.checkpointed.lock();
        unwritten(&checkpointed).try_for_each(|stale| self.log_dir.retain_in_checkpoint(stale, is_hosted))
    }

    pub(crate) fn mark_checkpoint_unwritten(&self, checkpoint: OffsetCheckpoint) {
        self.checkpointed.lock().remove(checkpoint.file_name());
    }

    pub(crate) fn mark_unclosed(&self) {
        self.has_unclosed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_unclosed(&self) -> bool {
        self.has_unclosed.load(Ordering::Relaxed)
    }

    /// Returns whether a restart would find outdated checkpoints.
    pub(crate) fn has_unwritten_checkpoints(&self) -> bool {
        unwritten(&self.checkpointed.lock()).next().is_some()
    }

    pub fn is_online(&self) -> bool {
        self.failure.lock().is_none()
    }

    /// Takes the directory offline. Returns `true` on the first failure.
    pub(crate) fn fail(&self, reason: &str) -> bool {
        let mut failure = self.failure.lock();
        let is_first = failure.is_none();
        failure.get_or_insert_with(|| reason.to_owned());
        is_first
    }

    /// Returns whether the partition's directory was found at startup.
    pub(crate) fn has(&self, partition: &TopicPartition) -> bool {
        self.found.lock().partitions.contains(partition)
    }

    /// Returns whether the checkpoint lists a log that has not been opened since startup.
    pub(crate) fn has_checkpointed(&self, partition: &TopicPartition) -> bool {
        self.found.lock().recovery_points.contains_key(partition)
    }

    /// Adds an entry for a stale copy of the partition to the next checkpoint, as if that log had been in use in this
    /// directory. Returns `true` if the partition had no entry yet.
    pub(crate) fn record_stale_copy(&self, partition: &TopicPartition) -> bool {
        let mut found = self.found.lock();
        let is_new = !found.recovery_points.contains_key(partition);
        if is_new {
            found.recovery_points.insert(partition.clone(), Offset::ZERO);
        }
        is_new
    }

    /// Returns the checkpointed state of a partition that is about to be opened.
    pub(crate) fn state_of(&self, partition: &TopicPartition, topic_id: Uuid) -> OpenState {
        let found = self.found.lock();
        let offset = |offsets: &Offsets| offsets.get(partition).copied().unwrap_or(Offset::ZERO);
        OpenState {
            recovery_point: offset(&found.recovery_points),
            is_recovery_point_known: found.recovery_points.contains_key(partition),
            log_start_offset: offset(&found.log_starts),
            cleaned_to: found.cleaned.get(partition).copied(),
            is_clean: found.clean.is_some() && !found.damaged.contains(partition),
            topic_id: Some(topic_id),
            ..OpenState::default()
        }
    }

    /// Returns the last checkpointed high watermark of a partition.
    pub(crate) fn high_watermark(&self, partition: &TopicPartition) -> Offset {
        let found = self.found.lock();
        found.high_watermarks.get(partition).copied().unwrap_or(Offset::ZERO)
    }

    /// The partitions that were found and have no open log.
    pub(crate) fn unopened_partitions(&self) -> Vec<TopicPartition> {
        self.found.lock().partitions.clone().into_iter().collect()
    }

    /// Takes the future logs found at startup. Each is returned only once.
    pub(crate) fn take_futures(&self) -> Vec<(TopicPartition, PathBuf)> {
        std::mem::take(&mut self.found.lock().futures)
    }

    /// Puts a future log back into the list from which [`Self::take_futures`] took it.
    pub(crate) fn keep_future(&self, partition: TopicPartition, path: PathBuf) {
        self.found.lock().futures.push((partition, path));
    }

    /// Returns whether the partition has a future log here whose move has not been resumed yet.
    pub(crate) fn has_future(&self, partition: &TopicPartition) -> bool {
        self.found.lock().futures.iter().any(|(future, _)| future == partition)
    }

    /// Returns the path of the partition's future log, ignoring those of earlier topics with the same name.
    pub(crate) fn find_future(&self, disk: &dyn Disk, partition: &TopicPartition, topic_id: Uuid) -> Option<PathBuf> {
        let paths: Vec<PathBuf> = {
            let found = self.found.lock();
            let futures = found.futures.iter().filter(|(future, _)| future == partition);
            futures.map(|(_, path)| path.clone()).collect()
        };
        let is_ours = |path: &PathBuf| partition_metadata::read(disk, path).is_ok_and(|id| id == topic_id);
        paths.into_iter().find(is_ours)
    }

    /// Takes the future log at `path`. Returns `false` if it was already taken.
    pub(crate) fn take_future(&self, path: &Path) -> bool {
        let futures = &mut self.found.lock().futures;
        let index = futures.iter().position(|(_, future)| future == path);
        index.map(|index| futures.swap_remove(index)).is_some()
    }

    /// Takes the directories that were renamed for deletion before shutdown. The caller must remove them.
    pub(crate) fn take_deleted(&self) -> Vec<PathBuf> {
        std::mem::take(&mut self.found.lock().deleted)
    }

    /// Renames one of the partition directories in this log directory.
    pub(crate) fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), LogError> {
        disk.rename(from, to).map_err(|source| LogError::Disk {
            action: "rename",
            path: from.to_owned(),
            source,
        })
    }

    pub(crate) fn add_stray(&self, path: PathBuf) {
        self.found.lock().strays.push(path);
    }

    /// Takes the stray directories that were found at startup or added since the last call.
    pub(crate) fn take_strays(&self) -> Vec<PathBuf> {
        std::mem::take(&mut self.found.lock().strays)
    }

    /// Drops the startup state of a future log that is open or gone, so that a recreated topic does not inherit its
    /// offsets.
    pub(crate) fn clear_future_startup_state(&self, partition: &TopicPartition) {
        if !self.found.lock().partitions.contains(partition) {
            self.clear_startup_state(partition);
        }
    }

    /// Drops the state that was read for a partition at startup. Call this once the partition's log is open, or once its
    /// directory turns out to belong to another topic.
    pub(crate) fn clear_startup_state(&self, partition: &TopicPartition) {
        let mut found = self.found.lock();
        found.partitions.remove(partition);
        found.damaged.remove(partition);
        found.recovery_points.remove(partition);
        found.log_starts.remove(partition);
        found.high_watermarks.remove(partition);
        found.cleaned.remove(partition);
    }
}

fn unwritten(checkpointed: &WrittenCheckpoints) -> impl Iterator<Item = OffsetCheckpoint> {
    let is_unwritten = |checkpoint: &OffsetCheckpoint| !checkpointed.contains_key(checkpoint.file_name());
    CHECKPOINTS.into_iter().filter(is_unwritten)
}

const CHECKPOINTS: [OffsetCheckpoint; 4] = [
    OffsetCheckpoint::Cleaner,
    OffsetCheckpoint::RecoveryPoint,
    OffsetCheckpoint::LogStartOffset,
    OffsetCheckpoint::Replication,
];

impl StartupState {
    fn checkpointed_end(&self, partition: &TopicPartition) -> Offset {
        let ends = [&self.recovery_points, &self.high_watermarks].map(|offsets| offsets.get(partition).copied());
        ends.into_iter().flatten().max().unwrap_or(Offset::ZERO)
    }

    fn has_evidence_of_loss(&self) -> bool {
        self.is_unverifiable || !self.missing.is_empty()
    }

    /// Finds the logs that have disappeared since the shutdown.
    fn find_missing_logs(&mut self, log_dir: &LogDir) {
        let listed = self.recovery_points.keys().chain(self.high_watermarks.keys());
        let missing = listed.filter(|partition| !self.has_copy(partition));
        let ends = missing.map(|partition| (partition.clone(), self.checkpointed_end(partition)));
        let missing = ends.filter(|(_, end)| *end > Offset::ZERO).collect();
        if self.clean.is_none() {
            self.missing_after_crash = missing;
            return;
        }
        self.missing = missing;
        // Both Kafka and Klamm write this checkpoint in every clean shutdown, even if it is empty.
        let checkpoint = OffsetCheckpoint::RecoveryPoint;
        self.is_unverifiable = self.recovery_points.is_empty() && !log_dir.has_checkpoint(checkpoint);
        if self.is_unverifiable {
            tracing::warn!(
                target: "kafka.log.LogManager",
                "{} is missing or corrupt. Empty logs may have lost their records, so other replicas are preferred in \
                 leader elections",
                log_dir.path().join(checkpoint.file_name()).display()
            );
        }
    }

    /// Forgets the checkpoint entries of partitions that have no directory.
    fn remove_stale_entries(&mut self) {
        for checkpoint in CHECKPOINTS {
            let mut offsets = std::mem::take(self.offsets_mut(checkpoint));
            let count = offsets.len();
            offsets.retain(|partition, _| self.has_copy(partition));
            if offsets.len() < count {
                self.stale.push(checkpoint);
            }
            *self.offsets_mut(checkpoint) = offsets;
        }
    }

    /// Rewrites the checkpoint files without the entries of partitions that have no directory, before any log is opened.
    /// Otherwise, after a crash before the next checkpoint, a new topic with the same name could inherit those entries.
    fn rewrite_stale_checkpoints(&mut self, log_dir: &LogDir) -> Result<(), LogError> {
        while let Some(&checkpoint) = self.stale.last() {
            log_dir.replace_stale_checkpoint(checkpoint, self.offsets_mut(checkpoint))?;
            self.stale.pop();
        }
        Ok(())
    }

    /// Whether the partition has a current or a future log here.
    fn has_copy(&self, partition: &TopicPartition) -> bool {
        self.partitions.contains(partition) || self.futures.iter().any(|(future, _)| future == partition)
    }

    /// Logs Kafka's startup message, from which an operator can estimate how long the start will take.
    fn log_startup_message(&self, log_dir: &LogDir) {
        let path = log_dir.path().display();
        let is_ours = |partition: &&TopicPartition| partition.topic.as_str() != METADATA_TOPIC;
        let count = self.partitions.iter().filter(is_ours).count();
        let text = match (count, self.clean) {
            (0, _) => format!("No logs found to be loaded in {path}"),
            (_, Some(_)) => {
                format!("Skipping recovery of {count} logs from {path} since clean shutdown file was found")
            }
            (_, None) => format!("Recovering {count} logs from {path} since no clean shutdown file was found"),
        };
        tracing::info!(target: "kafka.log.LogManager", "{text}");
    }

    fn offsets_mut(&mut self, checkpoint: OffsetCheckpoint) -> &mut Offsets {
        match checkpoint {
            OffsetCheckpoint::RecoveryPoint => &mut self.recovery_points,
            OffsetCheckpoint::LogStartOffset => &mut self.log_starts,
            OffsetCheckpoint::Replication => &mut self.high_watermarks,
            OffsetCheckpoint::Cleaner => &mut self.cleaned,
        }
    }
}
