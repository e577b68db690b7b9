//! The four files of a log directory that hold one offset per partition, each line `topic partition offset`.
//!
//! | file | offset | written |
//! |---|---|---|
//! | `recovery-point-offset-checkpoint` | recovery point; recovery starts in its segment | every minute, on close |
//! | `log-start-offset-checkpoint` | log start offset, if above 0 or the log is tiered | every minute, on close |
//! | `replication-offset-checkpoint` | high watermark | every five seconds, on close |
//! | `cleaner-offset-checkpoint` | first dirty offset | after each cleaning |
//!
//! Each file is replaced atomically: temporary file, sync, rename, directory sync. Kafka writes the lines in hash map
//! order; Klamm sorts them by name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use klamm_io::{Disk, OpenMode};
use klamm_types::{Offset, TopicPartition};

use crate::checkpoint_file;
use crate::error::{DiskContext, LogError, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetCheckpoint {
    RecoveryPoint,
    LogStartOffset,
    /// The checkpoint of the high watermarks.
    Replication,
    Cleaner,
}

pub type Offsets = BTreeMap<TopicPartition, Offset>;

/// The entries to write to a checkpoint, such as `&Offsets`.
pub trait OffsetEntries<'a>:
    IntoIterator<Item = (&'a TopicPartition, &'a Offset), IntoIter: ExactSizeIterator>
{
}

impl<'a, T> OffsetEntries<'a> for T where
    T: IntoIterator<Item = (&'a TopicPartition, &'a Offset), IntoIter: ExactSizeIterator>
{
}

impl OffsetCheckpoint {
    pub const fn file_name(self) -> &'static str {
        match self {
            Self::RecoveryPoint => "recovery-point-offset-checkpoint",
            Self::LogStartOffset => "log-start-offset-checkpoint",
            Self::Replication => "replication-offset-checkpoint",
            Self::Cleaner => "cleaner-offset-checkpoint",
        }
    }

    /// Reads the checkpoint. Returns an empty map if the file does not exist.
    ///
    /// # Errors
    /// `Corrupt` if the file cannot be parsed. The caller can safely treat any of the checkpoints as empty instead.
    pub fn read(self, disk: &dyn Disk, log_dir: &Path) -> Result<Offsets> {
        let path = self.path(log_dir);
        if !disk.exists(&path).disk("check the existence of", &path)? {
            return Ok(Offsets::new());
        }
        let bytes = disk.read(&path).disk("read", &path)?;
        let entries =
            checkpoint_file::parse(&bytes, parse_line).map_err(|reason| LogError::Corrupt { path, reason })?;
        Ok(entries.into_iter().collect())
    }

    pub fn write<'a>(self, disk: &dyn Disk, log_dir: &Path, offsets: impl OffsetEntries<'a>) -> Result<()> {
        let path = self.path(log_dir);
        disk.replace(&path, &encode(offsets)).disk("write", &path)
    }

    /// Removes the partitions for which `is_retained` returns `false`. Rewrites the file in place, which needs no free disk
    /// space.
    pub fn retain_in_place(
        self,
        disk: &dyn Disk,
        log_dir: &Path,
        is_retained: impl Fn(&TopicPartition) -> bool,
    ) -> Result<()> {
        let mut offsets = self.read(disk, log_dir)?;
        let before = offsets.len();
        offsets.retain(|partition, _| is_retained(partition));
        if offsets.len() == before {
            return Ok(());
        }
        let path = self.path(log_dir);
        let mut text = encode(&offsets);
        let mut write = || {
            let file = disk.open(&path, OpenMode::ReadWrite)?;
            if !offsets.is_empty() {
                // Pad to the old length, so that a crash leaves either the old or the new contents.
                let len = usize::try_from(file.len()?).unwrap_or(0).max(text.len());
                text.pop();
                text.resize(len - 1, b' ');
                text.push(b'\n');
            }
            file.write_all_at(&text, 0)?;
            file.set_len(text.len() as u64)?;
            file.sync_all()
        };
        write().disk("write", &path)
    }

    fn path(self, log_dir: &Path) -> PathBuf {
        log_dir.join(self.file_name())
    }
}

fn encode<'a>(offsets: impl OffsetEntries<'a>) -> Vec<u8> {
    let line = |(partition, offset): (&'a TopicPartition, &'a Offset)| {
        std::fmt::from_fn(move |f| write!(f, "{} {} {}", partition.topic.as_str(), partition.partition.0, offset.0))
    };
    checkpoint_file::format(offsets.into_iter().map(line))
}

fn parse_line(words: &[&str]) -> Option<(TopicPartition, Offset)> {
    match words {
        [topic, partition, offset] => Some((
            TopicPartition::new(topic, partition.parse().ok()?),
            Offset(offset.parse().ok()?),
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use klamm_io::RealDisk;
    use klamm_io::sim::{Fault, SimDisk};

    use super::*;

    #[test]
    fn offsets_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoint = OffsetCheckpoint::RecoveryPoint;
        assert_eq!(checkpoint.read(&RealDisk, dir.path()).unwrap(), Offsets::new());
        let offsets = Offsets::from([
            (TopicPartition::new("b", 1), Offset(9)),
            (TopicPartition::new("a", 0), Offset(700)),
        ]);
        checkpoint.write(&RealDisk, dir.path(), &offsets).unwrap();
        let bytes = std::fs::read(dir.path().join("recovery-point-offset-checkpoint")).unwrap();
        assert_eq!(bytes, b"0\n2\na 0 700\nb 1 9\n");
        assert_eq!(checkpoint.read(&RealDisk, dir.path()).unwrap(), offsets);
    }

    #[test]
    fn a_malformed_file_is_reported_as_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("cleaner-offset-checkpoint"), "0\n1\na b c\n").unwrap();
        let read = OffsetCheckpoint::Cleaner.read(&RealDisk, dir.path());
        assert!(matches!(read, Err(LogError::Corrupt { .. })));
    }

    #[test]
    fn a_crash_during_an_in_place_rewrite_loses_no_retained_entry() {
        let checkpoint = OffsetCheckpoint::LogStartOffset;
        let [retained, removed] = ["a", "b"].map(|topic| TopicPartition::new(topic, 0));
        for (seed, operations) in (0..40).map(|number| (number, number % 4)) {
            let disk = SimDisk::new(seed);
            let offsets = Offsets::from([(retained.clone(), Offset(7)), (removed.clone(), Offset(9))]);
            checkpoint.write(&disk, Path::new("/"), &offsets).unwrap();
            disk.inject(Fault::power_off_after(operations));
            let _ = checkpoint.retain_in_place(&disk, Path::new("/"), |partition| *partition == retained);
            disk.clear_faults();
            disk.restart();
            let remaining = checkpoint.read(&disk, Path::new("/")).unwrap();
            assert_eq!(
                remaining.get(&retained),
                Some(&Offset(7)),
                "seed {seed}, operation {operations}"
            );
        }
    }
}
