//! The topic ID of a partition, and the file that stores it, `partition.metadata`.
//!
//! The file is not written when the directory is created, because one sync per partition is expensive. Instead, many
//! partitions share one later sync ([`PartitionLog::start_topic_id_sync`]). A partition that receives records before that
//! sync writes the file without syncing it. The file is always written before any record, so a directory without the file
//! cannot hold data of an earlier topic with the same name.

use std::path::PathBuf;

use klamm_io::{FileHandle, OpenMode};
use klamm_types::Uuid;

use super::flush_state::FlushState;
use super::{OpenState, PartitionLog};
use crate::error::{DiskContext, LogError, Result};
use crate::partition_dir::PartitionDir;
use crate::partition_metadata;

/// The topic ID of a log, and the progress of making it durable.
#[derive(Debug, Default)]
pub(super) struct TopicIdFile {
    topic_id: Option<Uuid>,
    state: SyncState,
}

/// The state of the `partition.metadata` file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SyncState {
    /// The file is durable, or there is no ID to write.
    #[default]
    Written,
    /// The ID is assigned, but the file is not written yet.
    Unwritten,
    /// The file has its final name but is not synced.
    Unsynced,
    /// The file is being synced, under its final or its temporary name.
    Syncing { has_final_name: bool },
}

impl PartitionLog {
    /// Returns whether the directory exists but its topic ID is not durable yet.
    pub fn needs_topic_id_sync(&self) -> bool {
        self.has_dir && self.topic_id_file.state != SyncState::Written
    }

    /// Writes the file if necessary and returns the path to sync, individually or with the whole file system. Call
    /// [`Self::finish_topic_id_sync`] after the sync. Appends may happen in between.
    pub fn start_topic_id_sync(&mut self) -> Result<Option<PathBuf>> {
        self.health.check()?;
        if !self.has_dir {
            return Ok(None);
        }
        let started = self.topic_id_file.start_sync(&self.dir);
        self.health.fail_on_disk_error(started)
    }

    /// Renames the synced file to its final name. Returns `false` if it was rewritten in the meantime and needs another
    /// sync.
    pub fn finish_topic_id_sync(&mut self) -> Result<bool> {
        self.health.check()?;
        let finished = self.topic_id_file.finish_sync(&self.dir, &mut self.flush_state);
        self.health.fail_on_disk_error(finished)
    }
}

impl TopicIdFile {
    /// Assigns an ID to a log that has none. The file is written later, at the latest before the first append.
    pub(super) fn assign(topic_id: Option<Uuid>) -> Self {
        let state = topic_id.map_or(SyncState::Written, |_| SyncState::Unwritten);
        Self { topic_id, state }
    }

    /// Loads and checks the topic ID. `is_owner_unknown` means that, if `partition.metadata` is missing, the records may
    /// belong to an earlier topic with the same name.
    pub(super) fn load(dir: &PartitionDir, open: &OpenState, has_file: bool, is_owner_unknown: bool) -> Result<Self> {
        if has_file {
            match (
                partition_metadata::read(dir.env.disk.as_ref(), dir.path()),
                open.topic_id,
            ) {
                (Ok(found), Some(expected)) if found != expected => {
                    return Err(LogError::InconsistentTopicId { expected, found });
                }
                (Ok(found), _) => {
                    let topic_id = Some(found);
                    let state = if open.is_clean {
                        SyncState::Written
                    } else {
                        SyncState::Unsynced
                    };
                    return Ok(Self { topic_id, state });
                }
                // The file is corrupt because a power failure occurred before its contents were synced.
                (Err(LogError::Corrupt { path, reason }), Some(_)) => {
                    tracing::warn!(path = %path.display(), reason, "cannot read the topic ID");
                }
                (Err(error), _) => return Err(error),
            }
        }
        match open.topic_id {
            Some(expected) if is_owner_unknown => Err(LogError::InconsistentTopicId {
                expected,
                found: Uuid::ZERO,
            }),
            expected => Ok(Self::assign(expected)),
        }
    }

    pub(super) fn topic_id(&self) -> Option<Uuid> {
        self.topic_id
    }

    fn start_sync(&mut self, dir: &PartitionDir) -> Result<Option<PathBuf>> {
        let (path, has_final_name) = match self.state {
            SyncState::Written => return Ok(None),
            SyncState::Unsynced | SyncState::Syncing { has_final_name: true } => {
                (dir.path().join(partition_metadata::FILE_NAME), true)
            }
            SyncState::Unwritten | SyncState::Syncing { has_final_name: false } => {
                self.write_temporary(dir)?;
                (partition_metadata::temporary_path(dir.path()), false)
            }
        };
        self.state = SyncState::Syncing { has_final_name };
        Ok(Some(path))
    }

    fn finish_sync(&mut self, dir: &PartitionDir, flush_state: &mut FlushState) -> Result<bool> {
        if let SyncState::Syncing { has_final_name } = self.state {
            if !has_final_name {
                partition_metadata::rename_temporary(dir.env.disk.as_ref(), dir.path())?;
            }
            flush_state.record_dir_change();
            self.state = SyncState::Written;
        }
        Ok(self.state == SyncState::Written)
    }

    /// Returns the path of the file unless it is durable. The caller must sync it, and rename it if the path is temporary.
    pub(super) fn take_unsynced(&mut self, dir: &PartitionDir) -> Result<Option<PathBuf>> {
        let path = self.start_sync(dir)?;
        self.state = SyncState::Written;
        Ok(path)
    }

    /// Opens the file for a sync with the records, writing it first if necessary.
    pub(super) fn open(&mut self, dir: &PartitionDir, flush_state: &mut FlushState) -> Result<FileHandle> {
        self.write(dir, flush_state)?;
        let path = dir.path().join(partition_metadata::FILE_NAME);
        dir.env.disk.open(&path, OpenMode::ReadWrite).disk("open", &path)
    }

    /// Writes the file under its final name if necessary, without syncing it.
    pub(super) fn write(&mut self, dir: &PartitionDir, flush_state: &mut FlushState) -> Result<()> {
        if matches!(
            self.state,
            SyncState::Unwritten | SyncState::Syncing { has_final_name: false }
        ) {
            self.write_temporary(dir)?;
            partition_metadata::rename_temporary(dir.env.disk.as_ref(), dir.path())?;
            flush_state.record_dir_change();
            self.state = SyncState::Unsynced;
        }
        Ok(())
    }

    fn write_temporary(&self, dir: &PartitionDir) -> Result<()> {
        match self.topic_id {
            Some(topic_id) => {
                let path = partition_metadata::temporary_path(dir.path());
                let content = partition_metadata::content(topic_id);
                let written = dir.overwrite(&path, content.as_bytes());
                written.map_err(LogError::into_retriable)
            }
            None => Ok(()),
        }
    }

    /// Records that the file was synced under its final name.
    pub(super) fn mark_synced(&mut self) {
        if self.state == SyncState::Unsynced {
            self.state = SyncState::Written;
        }
    }
}
