//! Resumes interrupted replica moves from the future logs found at startup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::Blocking;
use klamm_log::{LogEnd, LogError, OpenState, partition_metadata};
use klamm_types::{TopicPartition, Uuid};

use super::DirectoryMoves;
use super::source::MoveSource;
use crate::directories::directory::Directory;
use crate::directories::directory_removal::{DeletionReason, StrayReason};
use crate::partition::Partition;

impl DirectoryMoves {
    /// Resumes the moves that were in progress at shutdown. Call it once the metadata has caught up and the logs are
    /// open.
    pub(crate) fn resume_moves(&self, blocking: Blocking) {
        for directory in self.directories.online() {
            for (name, path) in directory.take_futures() {
                if let Err(error) = self.resume_move(blocking, directory, &name, &path) {
                    tracing::error!(dir = %path.display(), %error, "cannot resume the move of a replica between log directories");
                    self.failures.handle_directory_error(directory.id(), &error);
                }
            }
        }
    }

    fn resume_move(
        &self,
        blocking: Blocking,
        directory: &Arc<Directory>,
        name: &TopicPartition,
        path: &Path,
    ) -> Result<(), LogError> {
        let topic_id = partition_metadata::read(&*self.context.io.disk, path).ok();
        let replica = match topic_id {
            Some(id) => self.table.identified(id, name.partition),
            // A future log without a topic ID has no records yet, so the current topic of this name can use it.
            None => self.table.named(&name.topic, name.partition),
        };
        let Some(replica) = replica else {
            let is_assigned =
                topic_id.is_some() && self.metadata.lock().is_assigned(name, topic_id, self.context.node_id);
            if !is_assigned {
                let is_empty = LogEnd::read(&*self.context.io.disk, path).is_ok_and(|end| end.epoch.is_none());
                return if is_empty {
                    self.drop_future(directory, name, path, &DeletionReason::EmptyFuture)
                } else {
                    self.rename_future_to_stray(directory, name, path, StrayReason::NotAssigned)
                };
            }
            // The replica's log cannot be opened, so the future log may be the best copy. Keep a complete future log for
            // the next attempt to open the replica. Otherwise that attempt would create an empty log next to the future
            // log.
            let progress = self.metadata.lock();
            let partition = progress.assigned_partition(name, self.context.node_id);
            let assigned = partition.and_then(|(_, registration)| registration.directory(self.context.node_id));
            drop(progress);
            if assigned == Some(directory.id()) {
                directory.keep_future(name.clone(), path.to_owned());
            }
            return Ok(());
        };
        let is_needless = replica.directory_id() == directory.id() || self.move_table.of(&replica).is_some();
        if is_needless {
            let current = replica.directory_id();
            return self.drop_future(directory, name, path, &DeletionReason::MoveAbandoned { current });
        }
        let path = &self.name_after_source(&replica, directory, path)?;
        let state = OpenState {
            // Always recover the future log, because the previous run may have shut down without opening it.
            is_clean: false,
            ..directory.state_of(name, replica.topic_id())
        };
        let copy = match self.open_copy(&replica, directory, path, state) {
            // A power loss erased the topic ID, and the remaining records may belong to another topic.
            Err(LogError::InconsistentTopicId { .. }) => return self.restart_move(blocking, replica, directory, path),
            copy => copy?,
        };
        if has_more(blocking, &copy, &replica) {
            drop(copy);
            return self.rename_future_to_stray(directory, name, path, StrayReason::IncompleteFuture);
        }
        let cleaned_to = |partition: &Partition| partition.with_log(blocking, |log| log.cleaned_to()).flatten();
        let now = cleaned_to(&replica);
        let then = cleaned_to(&copy);
        if now != then && now > copy.log_end_offset() {
            // The replica was compacted while the move was interrupted. If compaction removed a tombstone before it was
            // copied, the future log may still hold the deleted record. Tombstones can only have been removed from a range
            // that an earlier round had already cleaned.
            drop(copy);
            return self.restart_move(blocking, replica, directory, path);
        }
        tracing::info!(target: "kafka.log.LogManager", "Resuming the move of {name} to {}", path.display());
        self.enqueue_move(replica, copy);
        directory.clear_future_startup_state(name);
        Ok(())
    }

    /// Renames a future log so that its name encodes the replica's current log directory. The existing name may not,
    /// because the replica may have moved or Kafka may have created the future log.
    fn name_after_source(&self, replica: &Partition, directory: &Directory, path: &Path) -> Result<PathBuf, LogError> {
        if MoveSource::of_future(path) == Some(MoveSource::of_directory(replica.directory_id())) {
            return Ok(path.to_owned());
        }
        let to = self.future_path(replica, directory);
        Directory::rename(&*self.context.io.disk, path, &to)?;
        self.failures.sync_renames(directory);
        Ok(to)
    }

    /// Chooses the log directory of a replica whose move was almost complete. `found` lists the directories that contain
    /// the partition. `future` is the future log in `destination`; it had caught up, because the metadata already assigns
    /// the replica to `destination`. The error is a message for the operator.
    pub(crate) fn locate_moving_replica(
        &self,
        name: &TopicPartition,
        (destination, future): (&Arc<Directory>, &Path),
        found: &[Arc<Directory>],
    ) -> Result<Arc<Directory>, String> {
        let source = MoveSource::of_future(future);
        let is_source = |directory: &&Arc<Directory>| Some(MoveSource::of_directory(directory.id())) == source;
        if let Some(source) = found.iter().find(is_source) {
            return Ok(source.clone());
        }
        // The future log's name matches none of the possible source directories. Either Kafka generated the name, or the
        // source log was moved by hand, or the source directory has a new ID or is gone. Identify the source by comparing
        // the ends of the logs instead.
        let end = |path: &Path| {
            LogEnd::read(&*self.context.io.disk, path).map_err(|e| format!("cannot read {}: {e}", path.display()))
        };
        let copied = end(future)?;
        let mut candidates = Vec::new();
        for directory in found {
            if end(&directory.log_dir().partition_dir(name))?.covers(copied) {
                candidates.push(directory);
            }
        }
        match candidates[..] {
            [only] => Ok(only.clone()),
            [] if self.directories.has_offline() => Err(
                "an offline log directory may have newer records. Repair it, or remove it from log.dirs to use the \
                 future log"
                    .to_owned(),
            ),
            [] => Ok(destination.clone()),
            _ => Err(
                "several log directories hold a possible source of the move. Stop the broker, move all but one copy \
                 out of log.dirs, and keep them until you have checked the records"
                    .to_owned(),
            ),
        }
    }

    /// Discards the future log and restarts the move.
    fn restart_move(
        &self,
        blocking: Blocking,
        replica: Arc<Partition>,
        directory: &Arc<Directory>,
        path: &Path,
    ) -> Result<(), LogError> {
        let current = replica.directory_id();
        self.drop_future(
            directory,
            replica.name(),
            path,
            &DeletionReason::MoveAbandoned { current },
        )?;
        // The old future log's checkpoint entries do not apply to the new one.
        self.checkpointer.checkpoint_logs();
        self.begin_move(blocking, replica, directory)
    }

    /// Promotes a future log to the current log when the source log directory is gone. The future log must have caught up,
    /// which is the case if the metadata assigns the replica to its directory (KIP-858). An incomplete future log is not
    /// promoted, because the replica would appear to have lost records.
    pub(crate) fn adopt_future(
        &self,
        directory: &Directory,
        name: &TopicPartition,
        topic_id: Uuid,
        assigned: Option<Uuid>,
    ) -> Result<(), LogError> {
        let found = directory.find_future(&*self.context.io.disk, name, topic_id);
        let Some(path) = found.filter(|path| directory.take_future(path)) else {
            return Ok(());
        };
        if assigned != Some(directory.id()) {
            return self.rename_future_to_stray(directory, name, &path, StrayReason::IncompleteFuture);
        }
        tracing::warn!(
            target: "kafka.log.LogManager",
            "The current log of {name} was not found; using its future log {} instead", path.display()
        );
        Directory::rename(&*self.context.io.disk, &path, &directory.log_dir().partition_dir(name))
    }

    /// Renames a future log that has no current log, marking it as a stray. It is not deleted, because it may
    /// hold the only copy of its records.
    fn rename_future_to_stray(
        &self,
        directory: &Directory,
        name: &TopicPartition,
        path: &Path,
        reason: StrayReason,
    ) -> Result<(), LogError> {
        directory.clear_future_startup_state(name);
        self.strays.rename(directory, name, path, reason)?;
        self.failures.sync_renames(directory);
        Ok(())
    }

    /// Schedules the deletion of a future log that is no longer needed.
    fn drop_future(
        &self,
        directory: &Directory,
        name: &TopicPartition,
        path: &Path,
        reason: &DeletionReason,
    ) -> Result<(), LogError> {
        directory.clear_future_startup_state(name);
        self.deleter.delete_unopened(name, path, reason)
    }
}

/// Returns whether the replica was recreated empty after records were copied from it. A replica that only deleted all
/// its records keeps its log end offset.
fn has_more(blocking: Blocking, copy: &Partition, replica: &Partition) -> bool {
    let is_empty = |partition: &Partition| partition.with_log(blocking, |log| log.is_empty()) != Some(false);
    is_empty(replica) && !is_empty(copy) && replica.log_end_offset() < copy.log_end_offset()
}
