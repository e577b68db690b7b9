//! Damages the log directory of a stopped broker. Trying to damage a file that does not exist is an error.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::topic::{BATCH_BYTES, Topic};
use crate::partition_log::list_files;

pub(super) const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
pub(super) const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
pub(super) const CLEANER_OFFSETS: &str = "cleaner-offset-checkpoint";
const LOG_START_OFFSETS: &str = "log-start-offset-checkpoint";
const FOREIGN_BOOT_ID: &str = "00000000-1111-2222-3333-444444444444";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    PartitionRemoved,
    /// The partition's directory is replaced by an older copy, which was taken from the running broker and contains only
    /// the first records.
    PartitionRestored,
    /// The directory of an unrelated partition with records is removed.
    OtherPartitionRemoved,
    /// One bit is flipped in a record value of the active segment's first batch.
    ActiveSegmentBitFlipped,
    /// The active segment is truncated in the middle of its last batch.
    ActiveSegmentTruncated,
    ActiveSegmentZeroed,
    ActiveSegmentRemoved,
    /// One bit is flipped in a sealed segment in the middle of the log.
    SealedSegmentBitFlipped,
    SealedSegmentZeroed,
    SealedSegmentRemoved,
    /// The offset indexes, time indexes and producer snapshots are removed.
    IndexesRemoved,
    LeaderEpochsRemoved,
    RecoveryPointRemoved,
    /// All offset checkpoint files of the log directory are removed.
    CheckpointsRemoved,
    /// The checkpoint files are truncated to length 0.
    CheckpointsEmptied,
    /// The checkpoint files are overwritten with zero bytes.
    CheckpointsZeroed,
    CleanShutdownMarkerRemoved,
    MetadataLogRemoved,
    /// The log directory is replaced by an older copy, which was taken from the running broker and contains only the first
    /// records.
    LogDirectoryRestored,
    /// The log directory is replaced by a copy from an earlier clean stop, with the clean-shutdown marker of that stop.
    LogDirectoryRestoredFromCleanStop,
    /// The log directory is removed and formatted again, as after a disk replacement.
    LogDirectoryReformatted,
}

impl Damage {
    pub(super) fn is_broker_wide(self) -> bool {
        matches!(
            self,
            Self::RecoveryPointRemoved
                | Self::CheckpointsRemoved
                | Self::CheckpointsEmptied
                | Self::CheckpointsZeroed
                | Self::CleanShutdownMarkerRemoved
                | Self::MetadataLogRemoved
                | Self::LogDirectoryRestored
                | Self::LogDirectoryRestoredFromCleanStop
                | Self::LogDirectoryReformatted
        )
    }

    /// Applies this damage to the log directory `logs`. `backup` is an older copy of that directory. After
    /// [`Self::LogDirectoryReformatted`], the caller must format the directory.
    pub(super) fn apply(self, logs: &Path, backup: &Path, topic: &Topic) -> Result<()> {
        let partition = topic.directory(logs);
        match self {
            Self::PartitionRemoved => Ok(fs::remove_dir_all(partition)?),
            Self::PartitionRestored => restore(&topic.directory(backup), &partition),
            Self::OtherPartitionRemoved => Ok(fs::remove_dir_all(topic.unrelated().directory(logs))?),
            Self::ActiveSegmentBitFlipped => flip_bit(&active_segment(&partition)?),
            Self::ActiveSegmentTruncated => edit(&active_segment(&partition)?, |bytes| {
                bytes.truncate(bytes.len() - BATCH_BYTES / 2);
            }),
            Self::ActiveSegmentZeroed => edit(&active_segment(&partition)?, |bytes| bytes.fill(0)),
            Self::ActiveSegmentRemoved => remove_segment(&active_segment(&partition)?),
            Self::SealedSegmentBitFlipped => flip_bit(&sealed_segment(&partition)?),
            Self::SealedSegmentZeroed => edit(&sealed_segment(&partition)?, |bytes| bytes.fill(0)),
            Self::SealedSegmentRemoved => remove_segment(&sealed_segment(&partition)?),
            Self::IndexesRemoved => remove_all(&list(&partition, &["index", "timeindex", "snapshot"])?),
            Self::LeaderEpochsRemoved => remove_all(&[partition.join("leader-epoch-checkpoint")]),
            Self::RecoveryPointRemoved => remove_all(&[logs.join(RECOVERY_POINTS)]),
            Self::CheckpointsRemoved => remove_all(&checkpoints(logs)),
            Self::CheckpointsEmptied => checkpoints(logs).iter().try_for_each(|file| edit(file, Vec::clear)),
            Self::CheckpointsZeroed => {
                let zero = |file: &PathBuf| edit(file, |bytes| bytes.fill(0));
                checkpoints(logs).iter().try_for_each(zero)
            }
            Self::CleanShutdownMarkerRemoved => remove_all(&[logs.join(".kafka_cleanshutdown")]),
            Self::MetadataLogRemoved => Ok(fs::remove_dir_all(logs.join("__cluster_metadata-0"))?),
            Self::LogDirectoryRestored | Self::LogDirectoryRestoredFromCleanStop => restore(backup, logs),
            Self::LogDirectoryReformatted => Ok(fs::remove_dir_all(logs)?),
        }
    }
}

/// Simulates a reboot by replacing the boot ID that the broker stored on disk, as Klamm did in stored format 2. A broker
/// that stores no boot ID cannot distinguish a reboot from a kill.
pub(super) fn replace_boot_id(logs: &Path) -> Result<()> {
    let file = logs.join(".klamm_broker_epoch");
    if !file.exists() {
        return Ok(());
    }
    let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    ensure!(text.contains(boot_id.trim()), "{} has no boot ID", file.display());
    Ok(fs::write(file, text.replace(boot_id.trim(), FOREIGN_BOOT_ID))?)
}

/// Returns the offset of the topic's partition in a checkpoint file, or `None` if the file or the entry is missing.
pub(super) fn checkpointed_offset(file: &Path, topic: &Topic) -> Option<i64> {
    let prefix = format!("{} 0 ", topic.name);
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}

pub(super) fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("list {}", from.display()))? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else if let Err(error) = fs::copy(entry.path(), target) {
            // A file may disappear during the copy, because a running broker renames its temporary files.
            ensure!(error.kind() == ErrorKind::NotFound, "copy {entry:?}: {error}");
        }
    }
    Ok(())
}

fn restore(backup: &Path, directory: &Path) -> Result<()> {
    fs::remove_dir_all(directory)?;
    copy_directory(backup, directory)
}

/// Returns the checkpoint files. A broker writes the files for log start offsets and cleaner offsets only when it needs
/// them.
fn checkpoints(logs: &Path) -> Vec<PathBuf> {
    let optional = [LOG_START_OFFSETS, CLEANER_OFFSETS].map(|name| logs.join(name));
    let mut files = vec![logs.join(RECOVERY_POINTS), logs.join(HIGH_WATERMARKS)];
    files.extend(optional.into_iter().filter(|file| file.exists()));
    files
}

/// Returns the files with one of the extensions, sorted by name and thus by base offset.
fn list(partition: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let files = list_files(partition, extensions)?;
    ensure!(!files.is_empty(), "no {extensions:?} in {}", partition.display());
    Ok(files)
}

fn active_segment(partition: &Path) -> Result<PathBuf> {
    list(partition, &["log"])?.pop().context("no segment")
}

fn sealed_segment(partition: &Path) -> Result<PathBuf> {
    let mut segments = list(partition, &["log"])?;
    ensure!(segments.len() > 2, "{} has too few segments", partition.display());
    Ok(segments.swap_remove(segments.len() / 2))
}

fn remove_segment(segment: &Path) -> Result<()> {
    let indexes = ["index", "timeindex"].map(|extension| segment.with_extension(extension));
    let mut files = vec![segment.to_owned()];
    files.extend(indexes.into_iter().filter(|file| file.exists()));
    remove_all(&files)
}

fn remove_all(files: &[PathBuf]) -> Result<()> {
    let remove = |file: &PathBuf| fs::remove_file(file).with_context(|| format!("remove {}", file.display()));
    files.iter().try_for_each(remove)
}

fn flip_bit(segment: &Path) -> Result<()> {
    edit(segment, |bytes| bytes[BATCH_BYTES - 10] ^= 1)
}

fn edit(file: &Path, change: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
    let mut bytes = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    change(&mut bytes);
    Ok(fs::write(file, bytes)?)
}
