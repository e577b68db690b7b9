//! One directory of `log.dirs`: its lock, identity, clean shutdown marker, checkpoints and partition directories.
//!
//! ```text
//! .lock                              held while a node uses the directory
//! meta.properties                    cluster, node and directory IDs
//! .kafka_cleanshutdown               written by a clean shutdown
//! bootstrap.checkpoint               first metadata records, from the format step (the quorum reads it)
//! recovery-point-offset-checkpoint   and the three other offset checkpoints
//! .klamm_reserve                     reserved space for starting on a full disk
//! <topic>-<partition>/               replicas
//! ```

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::{Disk, Lock};
use klamm_types::{BrokerEpoch, Timestamp, TopicPartition};

use crate::clean_shutdown::{self, CleanShutdown};
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::DirName;
use crate::meta_properties::MetaProperties;
use crate::offset_checkpoint::{OffsetCheckpoint, OffsetEntries, Offsets};
use crate::reserve::Reserve;

pub struct LogDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    reserve: Reserve,
    _lock: Lock,
}

/// A partition directory in a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDirEntry {
    pub name: DirName,
    pub path: PathBuf,
}

impl std::fmt::Debug for LogDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogDir")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl LogDir {
    /// Creates the directory if necessary and locks it against other processes, including Apache Kafka.
    ///
    /// # Errors
    /// `Disk` with a `WouldBlock` source if another process holds the lock.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self> {
        disk.create_dir_all(path).disk("create", path)?;
        let lock_path = path.join(LOCK_FILE_NAME);
        let lock = disk.lock(&lock_path).disk("lock", &lock_path)?;
        Ok(Self {
            disk,
            path: path.to_owned(),
            reserve: Reserve::default(),
            _lock: lock,
        })
    }

    /// Returns the total and usable space of the directory's file system.
    pub fn space(&self) -> std::io::Result<klamm_io::DiskSpace> {
        self.disk.space(&self.path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fails if the directory was removed, replaced or unmounted since it was opened.
    pub fn check_is_present(&self) -> Result<()> {
        check_is_present(self.disk.as_ref(), &self.path)
    }

    /// Reads `meta.properties`. Returns `None` if the directory is not formatted.
    pub fn meta_properties(&self) -> Result<Option<MetaProperties>> {
        MetaProperties::read(self.disk.as_ref(), &self.path)
    }

    pub fn write_meta_properties(&self, properties: &MetaProperties, now: Timestamp) -> Result<()> {
        properties.write(self.disk.as_ref(), &self.path, now)
    }

    /// Reads the clean shutdown marker without removing it.
    pub fn clean_shutdown(&self) -> Result<Option<CleanShutdown>> {
        clean_shutdown::read(self.disk.as_ref(), &self.path)
    }

    /// Reads and durably removes the clean shutdown marker. Call this exactly once, before opening the first log.
    pub fn take_clean_shutdown(&self) -> Result<Option<CleanShutdown>> {
        clean_shutdown::take(self.disk.as_ref(), &self.path)
    }

    /// Writes the clean shutdown marker. Call this after closing all logs and writing the checkpoints.
    pub fn write_clean_shutdown(&self, broker_epoch: BrokerEpoch) -> Result<()> {
        clean_shutdown::write(self.disk.as_ref(), &self.path, broker_epoch)
    }

    /// Reads a checkpoint. A corrupt checkpoint is treated as empty, which is safe: recovery starts at the first
    /// offset, the log starts at its first segment, and replication establishes the high watermark again.
    pub fn read_checkpoint(&self, checkpoint: OffsetCheckpoint) -> Result<Offsets> {
        match checkpoint.read(self.disk.as_ref(), &self.path) {
            Err(LogError::Corrupt { path, reason }) => {
                tracing::warn!(path = %path.display(), reason, "ignoring a corrupt checkpoint file");
                Ok(Offsets::new())
            }
            result => result,
        }
    }

    /// Returns whether the checkpoint file exists and can be parsed.
    pub fn has_checkpoint(&self, checkpoint: OffsetCheckpoint) -> bool {
        let exists = self.disk.exists(&self.path.join(checkpoint.file_name()));
        exists.unwrap_or(false) && checkpoint.read(self.disk.as_ref(), &self.path).is_ok()
    }

    pub fn write_checkpoint<'a>(&self, checkpoint: OffsetCheckpoint, offsets: impl OffsetEntries<'a>) -> Result<()> {
        checkpoint.write(self.disk.as_ref(), &self.path, offsets)
    }

    /// Writes a checkpoint after partitions were removed, so that their stale offsets are not applied to new partitions
    /// with the same names.
    pub fn replace_stale_checkpoint(&self, checkpoint: OffsetCheckpoint, offsets: &Offsets) -> Result<()> {
        match self.write_checkpoint(checkpoint, offsets) {
            Err(e) if e.is_out_of_space() => {
                self.retain_in_checkpoint(checkpoint, |partition| offsets.contains_key(partition))
            }
            result => result,
        }
    }

    /// Removes the partitions for which `is_retained` returns `false` from a checkpoint, in place, when the disk is too
    /// full to replace the file. The other entries are kept, because deleted records would reappear if their log start
    /// offsets were lost. Deletes the file only if it is corrupt or if the in-place update also runs out of disk space.
    pub fn retain_in_checkpoint(
        &self,
        checkpoint: OffsetCheckpoint,
        is_retained: impl Fn(&TopicPartition) -> bool,
    ) -> Result<()> {
        match checkpoint.retain_in_place(self.disk.as_ref(), &self.path, is_retained) {
            Err(LogError::Corrupt { .. }) => self.remove_checkpoint(checkpoint),
            Err(e) if e.is_out_of_space() => self.remove_checkpoint(checkpoint),
            result => result,
        }
    }

    fn remove_checkpoint(&self, checkpoint: OffsetCheckpoint) -> Result<()> {
        let path = self.path.join(checkpoint.file_name());
        match self.disk.remove_file(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            result => result.disk("remove", &path)?,
        }
        self.disk.sync_dir(&self.path).disk("sync", &self.path)
    }

    /// Creates the reserve file, whose disk space lets a later startup succeed on a full disk. If the disk is full now,
    /// releases that space instead and returns `true`. Call this before any other write.
    pub fn prepare_reserve(&self) -> Result<bool> {
        let prepared = self.reserve.prepare(self.disk.as_ref(), &self.path);
        prepared.disk("reserve disk space in", &self.path)
    }

    /// Rewrites one byte of the reserve file through the page cache, so that the caller can measure write latency.
    pub fn touch_reserve(&self) -> Result<()> {
        Reserve::touch(self.disk.as_ref(), &self.path).disk("write the reserve file in", &self.path)
    }

    /// Returns whether this startup released the disk space of the reserve file because the disk was full.
    pub fn is_reserve_released(&self) -> bool {
        self.reserve.is_released()
    }

    /// Fills the reserve file again after its disk space was released. Returns `true` if the directory still has free space
    /// afterwards.
    pub fn restore_reserve(&self) -> Result<bool> {
        let restored = self.reserve.restore(self.disk.as_ref(), &self.path);
        restored.disk("reserve disk space in", &self.path)
    }

    /// Lists the partition directories by name, ignoring all other directories.
    pub fn entries(&self) -> Result<Vec<LogDirEntry>> {
        let found = self.disk.list(&self.path).disk("list", &self.path)?;
        let entries = found.into_iter().filter(|entry| entry.is_dir).filter_map(|entry| {
            let name = DirName::parse(&entry.name)?;
            let path = self.path.join(&entry.name);
            Some(LogDirEntry { name, path })
        });
        Ok(entries.collect())
    }

    /// Returns the path of a replica's directory, whether or not it exists.
    pub fn partition_dir(&self, topic_partition: &klamm_types::TopicPartition) -> PathBuf {
        self.path.join(topic_partition.to_string())
    }
}

/// Fails if an open log directory has disappeared, or if only the mount point of its disk is left. Records that were
/// written there would be lost when the disk returns.
pub(crate) fn check_is_present(disk: &dyn Disk, path: &Path) -> Result<()> {
    for name in [LOCK_FILE_NAME, crate::meta_properties::FILE_NAME] {
        if disk.exists(&path.join(name)).disk("look into", path)? {
            return Ok(());
        }
    }
    Err(std::io::Error::from(std::io::ErrorKind::NotFound)).disk("find the files of", path)
}

const LOCK_FILE_NAME: &str = ".lock";
