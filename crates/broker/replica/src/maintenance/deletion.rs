//! Deletes the directories of logs that no longer belong to a replica.
//!
//! As in Kafka, a directory is renamed immediately and removed after a delay. A reader with an open file can continue, and
//! the name is free for a recreated topic.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_log::{DirKind, LogError, PartitionLog, marked_dir_name};
use klamm_types::{TopicPartition, Uuid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Checkpointer;
use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::directory_removal::DeletionReason;
use crate::directories::log_directories::LogDirectories;

type Deletions = Vec<(PartitionLog, DeletionReason)>;

/// Renames the directories of deleted logs, and removes them once their delay has passed.
#[derive(Debug)]
pub(crate) struct LogDeleter {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    checkpointer: Arc<Checkpointer>,
    /// Each renamed directory with the time at which it may be removed.
    waiting: Mutex<Vec<(Monotonic, PathBuf)>>,
    /// Serializes the deletions in each log directory.
    permits: BTreeMap<Uuid, Semaphore>,
    /// The logs that wait for the permits of these directories. The next holder deletes all of them, and checkpoints once.
    queued: Mutex<BTreeMap<BTreeSet<Uuid>, Deletions>>,
}

impl LogDeleter {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        checkpointer: &Arc<Checkpointer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            checkpointer: checkpointer.clone(),
            waiting: Mutex::default(),
            queued: Mutex::default(),
            permits: directories
                .all()
                .iter()
                .map(|directory| (directory.id(), Semaphore::new(1)))
                .collect(),
        })
    }

    /// Runs [`Self::delete_logs`] on a disk thread, one call per log directory at a time, so that deletions on a slow disk
    /// block at most one disk thread.
    pub(crate) async fn delete_logs_async(self: &Arc<Self>, logs: Deletions) {
        // Handle hung disks separately and last, so that the wait for them holds no permit of a healthy disk.
        let (hung, responsive): (Vec<_>, Vec<_>) = logs.into_iter().partition(|(log, _)| self.is_hung(log.dir()));
        for logs in [responsive, hung] {
            if !logs.is_empty() {
                self.delete_with_permits(logs).await;
            }
        }
    }

    async fn delete_with_permits(self: &Arc<Self>, logs: Deletions) {
        // Permits are acquired in the order of the IDs, so two calls cannot deadlock.
        let ids = self.directories_of(&logs);
        self.queued.lock().entry(ids.clone()).or_default().extend(logs);
        let mut permits = Vec::new();
        for id in &ids {
            permits.push(self.permits[id].acquire().await);
        }
        let Some(logs) = self.queued.lock().remove(&ids) else {
            return;
        };
        for (log, _) in &logs {
            self.context.io.disk.wait_out_simulated_hang(log.dir()).await;
        }
        let deleter = self.clone();
        self.context
            .io
            .disk_threads
            .run(move || deleter.delete_logs(logs))
            .await;
        drop(permits);
    }

    fn directories_of(&self, logs: &[(PartitionLog, DeletionReason)]) -> BTreeSet<Uuid> {
        let parents: BTreeSet<PathBuf> = logs.iter().map(|(log, _)| log.parent_dir()).collect();
        let directories = self.directories.all().iter();
        directories
            .filter(|directory| parents.contains(directory.log_dir().path()))
            .map(|directory| directory.id())
            .collect()
    }

    /// Deletes logs that no longer belong to a replica. Blocks on disk I/O.
    pub(crate) fn delete_logs(&self, logs: Deletions) {
        let had_checkpoint_entries = logs.iter().any(|(log, _)| log.has_dir());
        let changed = self.directories_of(&logs);
        for (log, reason) in logs {
            self.delete(log, &reason);
        }
        if had_checkpoint_entries {
            // A recreated topic must not inherit the checkpoint entries of the deleted logs.
            self.checkpointer
                .checkpoint_removals(|directory| changed.contains(&directory.id()));
        }
    }

    /// Schedules the removal of directories that a previous run marked for deletion.
    pub(crate) fn schedule_leftover_dirs(&self) {
        let directories = self.directories.all().iter();
        let left_over = directories.flat_map(|directory| directory.take_deleted()).collect();
        self.add(left_over);
    }

    /// Removes the directories of deleted partitions whose delay has passed.
    pub(crate) fn remove_expired_dirs(&self) {
        self.remove_due_dirs(self.context.io.clock.monotonic());
    }

    /// Removes the directories of deleted partitions whose delay has passed at `now`.
    pub(crate) fn remove_due_dirs(&self, now: Monotonic) {
        for dir in self.take_due(now) {
            if let Err(e) = self.context.io.disk.remove_dir_all(&dir) {
                tracing::error!(dir = %dir.display(), error = %e, "cannot remove the directory of a deleted partition");
            }
        }
    }

    /// Renames the log's directory and schedules its removal. Blocks on disk I/O.
    pub(crate) fn delete(&self, mut log: PartitionLog, reason: &DeletionReason) {
        if !log.has_dir() {
            return;
        }
        self.announce(log.topic_partition(), log.dir(), reason);
        match log.mark_deleted(self.context.io.random.uuid()) {
            Ok(()) => self.add(vec![log.dir().to_owned()]),
            // A full disk may have no space for the longer name. Delete immediately, since that frees space.
            Err(e) if e.is_out_of_space() => {
                if let Err(e) = log.delete_dir() {
                    tracing::error!(error = %e, "cannot remove the directory of a deleted partition");
                }
            }
            Err(e) => tracing::error!(dir = %log.dir().display(), error = %e, "cannot mark a log for deletion"),
        }
    }

    /// Like [`Self::delete`], for a directory whose log is not open.
    pub(crate) fn delete_unopened(
        &self,
        name: &TopicPartition,
        path: &Path,
        reason: &DeletionReason,
    ) -> Result<(), LogError> {
        self.announce(name, path, reason);
        let to = path.with_file_name(marked_dir_name(name, DirKind::Delete, self.context.io.random.uuid()));
        Directory::rename(&*self.context.io.disk, path, &to)?;
        self.add(vec![to]);
        Ok(())
    }

    fn announce(&self, name: &TopicPartition, path: &Path, reason: &DeletionReason) {
        tracing::info!(target: "kafka.log.LogManager", dir = %path.display(), "Deleting the log of {name} because {reason}");
        self.context.removals().record(reason);
    }

    /// Schedules the removal of directories that are already renamed for deletion.
    fn add(&self, dirs: Vec<PathBuf>) {
        let delay = Duration::from_millis(u64::try_from(self.context.file_delete_delay_ms()).unwrap_or(0));
        let due = self.context.io.clock.monotonic().plus(delay);
        self.waiting.lock().extend(dirs.into_iter().map(|dir| (due, dir)));
    }

    fn is_hung(&self, path: &Path) -> bool {
        self.directories
            .containing(path)
            .is_some_and(|directory| directory.is_hung())
    }

    fn take_due(&self, now: Monotonic) -> Vec<PathBuf> {
        let mut waiting = self.waiting.lock();
        waiting
            .extract_if(.., |(due, dir)| *due <= now && !self.is_hung(dir.as_path()))
            .map(|(_, dir)| dir)
            .collect()
    }
}
