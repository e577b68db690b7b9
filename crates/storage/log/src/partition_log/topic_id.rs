//! The topic ID of a partition, and the file that stores it, `partition.metadata`.
//!
//! The file is not written when the directory is created, because one sync per partition is expensive. Instead, many
//! partitions share one later sync ([`PartitionLog::start_topic_id_sync`]). A partition that receives records before that
//! sync writes the file without syncing it. The file is always written before any record, so a directory without the file
//! cannot hold data of an earlier topic with the same name.

use std::path::PathBuf;

use klamm_io::{FileHandle, OpenMode};
use klamm_types::Uuid;

use super::PartitionLog;
use crate::error::{DiskContext, LogError, Result};
use crate::partition_metadata;

/// The state of the `partition.metadata` file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TopicIdFile {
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
    /// Loads and checks the topic ID. `is_owner_unknown` means that, if `partition.metadata` is missing, the records may
    /// belong to an earlier topic with the same name.
    pub(super) fn load_topic_id(
        &mut self,
        expected: Option<Uuid>,
        has_file: bool,
        is_owner_unknown: bool,
    ) -> Result<()> {
        let assign = |log: &mut Self, expected| {
            if is_owner_unknown {
                Err(LogError::InconsistentTopicId {
                    expected,
                    found: Uuid::ZERO,
                })
            } else {
                log.assign_topic_id(expected)
            }
        };
        if !has_file {
            return expected.map_or(Ok(()), |expected| assign(self, expected));
        }
        match (
            partition_metadata::read(self.dir.env.disk.as_ref(), self.dir.path()),
            expected,
        ) {
            (Ok(found), Some(expected)) if found != expected => Err(LogError::InconsistentTopicId { expected, found }),
            (Ok(found), _) => {
                self.topic_id = Some(found);
                Ok(())
            }
            // The file is corrupt because a power failure occurred before its contents were synced.
            (Err(LogError::Corrupt { path, reason }), Some(expected)) => {
                tracing::warn!(path = %path.display(), reason, "cannot read the topic ID");
                assign(self, expected)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Assigns a topic ID to a directory that has none. The file is written later, at the latest before the first
    /// append.
    pub fn assign_topic_id(&mut self, topic_id: Uuid) -> Result<()> {
        match self.topic_id {
            Some(found) if found == topic_id => Ok(()),
            Some(found) => Err(LogError::InconsistentTopicId {
                expected: topic_id,
                found,
            }),
            None => {
                self.topic_id = Some(topic_id);
                self.topic_id_file = TopicIdFile::Unwritten;
                Ok(())
            }
        }
    }

    /// Returns whether the directory exists but its topic ID is not durable yet.
    pub fn needs_topic_id_sync(&self) -> bool {
        self.has_dir && self.topic_id_file != TopicIdFile::Written
    }

    /// Writes the file if necessary and returns the path to sync, individually or with the whole file system. Call
    /// [`Self::finish_topic_id_sync`] after the sync. Appends may happen in between.
    pub fn start_topic_id_sync(&mut self) -> Result<Option<PathBuf>> {
        self.health.check()?;
        let (path, has_final_name) = match self.topic_id_file {
            _ if !self.has_dir => return Ok(None),
            TopicIdFile::Written => return Ok(None),
            TopicIdFile::Unsynced | TopicIdFile::Syncing { has_final_name: true } => {
                (self.dir.path().join(partition_metadata::FILE_NAME), true)
            }
            TopicIdFile::Unwritten | TopicIdFile::Syncing { has_final_name: false } => {
                let written = self.write_temporary_topic_id();
                self.health.fail_on_disk_error(written)?;
                (partition_metadata::temporary_path(self.dir.path()), false)
            }
        };
        self.topic_id_file = TopicIdFile::Syncing { has_final_name };
        Ok(Some(path))
    }

    /// Renames the synced file to its final name. Returns `false` if it was rewritten in the meantime and needs another
    /// sync.
    pub fn finish_topic_id_sync(&mut self) -> Result<bool> {
        self.health.check()?;
        match self.topic_id_file {
            TopicIdFile::Syncing { has_final_name } => {
                if !has_final_name {
                    let renamed = partition_metadata::rename_temporary(self.dir.env.disk.as_ref(), self.dir.path());
                    self.health.fail_on_disk_error(renamed)?;
                }
                self.flush_state.record_dir_change();
                self.topic_id_file = TopicIdFile::Written;
                Ok(true)
            }
            other => Ok(other == TopicIdFile::Written),
        }
    }

    /// Writes the file under its final name if necessary, without syncing it.
    pub(super) fn write_topic_id(&mut self) -> Result<()> {
        if matches!(
            self.topic_id_file,
            TopicIdFile::Unwritten | TopicIdFile::Syncing { has_final_name: false }
        ) {
            self.write_temporary_topic_id()?;
            partition_metadata::rename_temporary(self.dir.env.disk.as_ref(), self.dir.path())?;
            self.flush_state.record_dir_change();
            self.topic_id_file = TopicIdFile::Unsynced;
        }
        Ok(())
    }

    pub(super) fn write_temporary_topic_id(&self) -> Result<()> {
        match self.topic_id {
            Some(topic_id) => {
                let path = partition_metadata::temporary_path(self.dir.path());
                let content = partition_metadata::content(topic_id);
                let written = self.dir.overwrite(&path, content.as_bytes());
                written.map_err(LogError::into_retriable)
            }
            None => Ok(()),
        }
    }

    /// Returns the file if it must be synced with the records, writing it first if necessary.
    pub(super) fn topic_id_to_sync(&mut self) -> Result<Option<FileHandle>> {
        if !self.needs_topic_id_sync() {
            return Ok(None);
        }
        self.write_topic_id()?;
        let path = self.dir.path().join(partition_metadata::FILE_NAME);
        let file = self.dir.env.disk.open(&path, OpenMode::ReadWrite).disk("open", &path)?;
        Ok(Some(file))
    }

    /// Records that the file was synced under its final name.
    pub(super) fn mark_topic_id_synced(&mut self) {
        if self.topic_id_file == TopicIdFile::Unsynced {
            self.topic_id_file = TopicIdFile::Written;
        }
    }
}
