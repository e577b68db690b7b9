//! `klamm-recovery`: the state of a recovery, and the backup of the files that it replaces.
//!
//! Both are inside `__cluster_metadata-0`, because Kafka rejects an unknown directory in a log directory but ignores one
//! in a partition's. The file has the number of the backup and, once the recovery is complete, the log end offset. While
//! the offset is missing, the node refuses to start.

use std::io;
use std::path::{Path, PathBuf};

use klamm_io::{Disk, OpenMode};
use klamm_types::Offset;

use crate::metadata_log::stored_log::StoredLog;
use crate::{METADATA_LOG_DIR, QuorumError};

pub(super) struct Journal {
    log_dir: PathBuf,
    backup: u32,
    end: Option<Offset>,
}

impl Journal {
    pub(super) fn read(disk: &dyn Disk, metadata_dir: &Path) -> io::Result<Option<Self>> {
        let log_dir = metadata_dir.join(METADATA_LOG_DIR);
        let path = log_dir.join(FILE_NAME);
        if !disk.exists(&path)? {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&disk.read(&path)?).into_owned();
        let corrupt = |_| {
            io::Error::other(format!(
                "{} is corrupt. Delete it if the recovery was completed",
                path.display()
            ))
        };
        let mut words = text.split_whitespace();
        let backup = words.next().unwrap_or_default().parse::<u32>().map_err(corrupt)?;
        let end = words
            .next()
            .map(str::parse::<i64>)
            .transpose()
            .map_err(corrupt)?
            .map(Offset);
        Ok(Some(Self { log_dir, backup, end }))
    }

    /// Backs up the metadata log unless an earlier attempt has, marks the recovery as unfinished, and empties the log.
    pub(super) fn start(disk: &dyn Disk, metadata_dir: &Path) -> io::Result<Self> {
        let mut journal = match Self::read(disk, metadata_dir)? {
            Some(journal) => journal,
            None => Self::back_up(disk, metadata_dir)?,
        };
        journal.store(disk, None)?;
        for entry in disk.list(&journal.log_dir)? {
            if !entry.is_dir && entry.name != FILE_NAME {
                disk.remove_file(&journal.log_dir.join(entry.name))?;
            }
        }
        disk.sync_dir(&journal.log_dir)?;
        Ok(journal)
    }

    /// Persists the state. `end` is the log end offset of a complete recovery.
    pub(super) fn store(&mut self, disk: &dyn Disk, end: Option<Offset>) -> io::Result<()> {
        self.end = end;
        let end = end.map(|end| format!(" {end}")).unwrap_or_default();
        disk.replace(&self.path(), format!("{}{end}\n", self.backup).as_bytes())
    }

    /// Returns whether a leader has appended to the recovered log.
    pub(super) fn has_node_run(&self, disk: &dyn Disk) -> Result<bool, QuorumError> {
        let Some(end) = self.end else {
            return Ok(false);
        };
        let log = StoredLog::list(disk, &self.log_dir)?;
        let mut last = None;
        log.read_from(disk, end - 1, |batch| {
            last = Some(batch.next_offset());
            Ok(())
        })?;
        Ok(last != Some(end) || log.snapshots.iter().any(|(id, _)| id.offset >= end))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.log_dir.join(FILE_NAME)
    }

    /// Returns the backup, which has the layout of a metadata directory.
    pub(super) fn backup_dir(&self) -> PathBuf {
        self.log_dir.join(format!("before-recovery-{}", self.backup))
    }

    fn back_up(disk: &dyn Disk, metadata_dir: &Path) -> io::Result<Self> {
        let log_dir = metadata_dir.join(METADATA_LOG_DIR);
        let partial = log_dir.join("before-recovery-partial");
        if disk.exists(&partial)? {
            disk.remove_dir_all(&partial)?;
        }
        let files = partial.join(METADATA_LOG_DIR);
        disk.create_dir_all(&files)?;
        crate::restrict_metadata_access(disk, metadata_dir);
        // Skip the indexes, which are large sparse files that every start rebuilds.
        let entries = disk.list(&log_dir)?;
        for entry in entries
            .iter()
            .filter(|entry| !entry.is_dir && !entry.name.ends_with("index"))
        {
            copy_file(disk, &log_dir.join(&entry.name), &files.join(&entry.name))?;
        }
        if disk.exists(&metadata_dir.join(META_PROPERTIES))? {
            copy_file(
                disk,
                &metadata_dir.join(META_PROPERTIES),
                &partial.join(META_PROPERTIES),
            )?;
        }
        // Also sync the parent of the metadata directory, which is new on an empty node.
        for dir in disk.absolute(&files).ancestors().take(5) {
            disk.sync_dir(dir)?;
        }
        let mut journal = Self {
            log_dir,
            backup: 1,
            end: None,
        };
        while disk.exists(&journal.backup_dir())? {
            journal.backup += 1;
        }
        disk.rename(&partial, &journal.backup_dir())?;
        disk.sync_dir(&journal.log_dir)?;
        Ok(journal)
    }
}

/// Fails if a recovery has started to replace the metadata log and has not finished.
pub(crate) fn check_finished(disk: &dyn Disk, metadata_dir: &Path) -> Result<(), QuorumError> {
    match Journal::read(disk, metadata_dir)? {
        Some(Journal { log_dir, end: None, .. }) => Err(QuorumError::UnfinishedRecovery(log_dir)),
        _ => Ok(()),
    }
}

fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, OpenMode::Read)?;
    let target = disk.open(to, OpenMode::CreateNew)?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut position = 0;
    loop {
        let count = source.read_at(&mut buffer, position)?;
        if count == 0 {
            return target.sync_all();
        }
        target.write_all_at(&buffer[..count], position)?;
        position += count as u64;
    }
}

const FILE_NAME: &str = "klamm-recovery";
const META_PROPERTIES: &str = "meta.properties";
const COPY_BYTES: usize = 256 << 10;
