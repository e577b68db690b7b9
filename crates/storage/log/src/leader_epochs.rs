//! The leader epoch cache (KIP-101), which maps epochs to start offsets, and its file `leader-epoch-checkpoint`.
//!
//! ```text
//! 0          version
//! 2          entries
//! 0 0        epoch, start offset
//! 3 1744
//! ```
//! Epochs and start offsets are both strictly increasing. The file is not written on every leader change, because
//! recovery restores missing entries from the records above the recovery point. It is written, with sync and rename,
//! before the recovery point passes such records and on close, so it has every entry below the recovery point.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use klamm_io::Disk;
use klamm_types::{LeaderEpoch, Offset};

use crate::checkpoint_file;
use crate::error::{DiskContext, LogError, Result};
use crate::partition_dir::PartitionDir;

pub(crate) const FILE_NAME: &str = "leader-epoch-checkpoint";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEntry {
    pub epoch: LeaderEpoch,
    pub start_offset: Offset,
}

impl EpochEntry {
    /// Reads the leader epoch checkpoint in a partition directory. Returns no entries if the file does not exist.
    ///
    /// # Errors
    /// `Corrupt` if the file cannot be parsed.
    pub fn read_all(disk: &dyn Disk, dir: &Path) -> Result<Vec<Self>> {
        let path = dir.join(FILE_NAME);
        if !disk.exists(&path).disk("check the existence of", &path)? {
            return Ok(Vec::new());
        }
        let bytes = disk.read(&path).disk("read", &path)?;
        parse(&bytes).map_err(|reason| LogError::Corrupt { path, reason })
    }
}

/// Parses a leader epoch checkpoint. The error describes why it is corrupt.
pub(crate) fn parse(bytes: &[u8]) -> std::result::Result<Vec<EpochEntry>, String> {
    checkpoint_file::parse(bytes, |words| match words {
        [epoch, offset] => Some(EpochEntry {
            epoch: LeaderEpoch(epoch.parse().ok().filter(|epoch| *epoch >= 0)?),
            start_offset: Offset(offset.parse().ok().filter(|offset| *offset >= 0)?),
        }),
        _ => None,
    })
}

/// Returns the contents of a leader epoch checkpoint with these entries.
pub(crate) fn format(entries: &[EpochEntry]) -> Vec<u8> {
    checkpoint_file::format(entries.iter().map(|e| format!("{} {}", e.epoch, e.start_offset)))
}

/// A leader epoch and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEndOffset {
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
}

/// The leader epoch cache of a log.
#[derive(Debug, Default)]
pub struct LeaderEpochs {
    entries: Vec<EpochEntry>,
    /// The lowest start offset among the entries that differ between the in-memory cache and the checkpoint file.
    dirty_from: Option<Offset>,
    /// Incremented on every change to the cache, so that a checkpoint write of older entries cannot overwrite newer
    /// entries.
    version: u64,
    written: OnceLock<Arc<WrittenVersion>>,
    /// Whether the leader epoch has decreased and the log has not yet rolled a new segment for it.
    has_epoch_regressed: bool,
    /// Whether the checkpoint file must be written before the next append because the log was truncated. The records
    /// appended next may have an older epoch, and recovery would treat a stale entry in the file as newer than those
    /// records.
    is_truncated: bool,
}

/// The version of the cache that the checkpoint file contains. The mutex is held during a checkpoint write, which may run
/// concurrently with changes to the log.
#[derive(Debug, Default)]
struct WrittenVersion(Mutex<u64>);

/// A checkpoint write that runs without borrowing the log.
#[derive(Debug)]
pub(crate) struct EpochsWrite {
    written: Arc<WrittenVersion>,
    version: u64,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl EpochsWrite {
    /// Writes the checkpoint file durably, unless the file already contains a later version of the cache.
    pub(crate) fn run(&self, disk: &dyn Disk) -> Result<()> {
        let mut written = self.written.lock();
        if self.version > *written {
            let replaced = disk.replace(&self.path, &self.bytes).disk("write", &self.path);
            // A failed replacement leaves the file unchanged.
            replaced.map_err(LogError::into_retriable)?;
            *written = self.version;
        }
        Ok(())
    }
}

impl WrittenVersion {
    fn lock(&self) -> MutexGuard<'_, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LeaderEpochs {
    /// Loads the cache from a partition's checkpoint file. `exists` comes from the directory listing.
    ///
    /// # Errors
    /// `Corrupt` if the file cannot be parsed. Recovery then starts with an empty cache.
    pub(crate) fn read(dir: &PartitionDir, exists: bool) -> Result<Self> {
        if !exists {
            return Ok(Self::default());
        }
        let mut epochs = Self::default();
        for entry in EpochEntry::read_all(&*dir.env.disk, dir.path())? {
            epochs.assign(entry.epoch, entry.start_offset);
        }
        epochs.dirty_from = None;
        Ok(epochs)
    }

    /// Writes and syncs the file if it is out of date.
    pub(crate) fn write_if_dirty(&mut self, dir: &PartitionDir) -> Result<()> {
        if let Some(write) = self.start_write(dir) {
            write.run(&*dir.env.disk)?;
            self.finish_write(&write);
        }
        Ok(())
    }

    /// Records that the log was truncated.
    pub(crate) fn mark_truncated(&mut self) {
        self.is_truncated = true;
    }

    /// Records that the log was truncated, and writes the file.
    pub(crate) fn write_after_truncation(&mut self, dir: &PartitionDir) -> Result<()> {
        self.mark_truncated();
        match self.write_if_truncated(dir) {
            // Ignore a temporary shortage. The next append retries the checkpoint write and is rejected if that write
            // fails.
            Err(LogError::OutOfSpace { .. } | LogError::OutOfDescriptors { .. }) => Ok(()),
            written => written,
        }
    }

    /// Aligns a loaded cache with the log end offset `end`. If the first records of an epoch were lost, the log is treated
    /// as truncated, because the records that replace them may have an older epoch.
    pub(crate) fn align_with_log_end(&mut self, end: Offset) {
        self.is_truncated |= self.latest().is_some_and(|latest| latest.start_offset > end);
        self.truncate_from_end(end);
    }

    /// Writes the file if the log was truncated since the last write.
    pub(crate) fn write_if_truncated(&mut self, dir: &PartitionDir) -> Result<()> {
        if self.is_truncated {
            self.write_if_dirty(dir)?;
            self.is_truncated = false;
        }
        Ok(())
    }

    /// Returns a write that updates the file and can run concurrently with further changes, or `None` if the file is
    /// current.
    pub(crate) fn start_write(&self, dir: &PartitionDir) -> Option<EpochsWrite> {
        self.dirty_from.is_some().then(|| EpochsWrite {
            written: self.written.get_or_init(Arc::default).clone(),
            version: self.version,
            path: dir.path().join(FILE_NAME),
            bytes: self.to_bytes(),
        })
    }

    /// Records that `write` succeeded.
    pub(crate) fn finish_write(&mut self, write: &EpochsWrite) {
        if write.version == self.version {
            self.dirty_from = None;
        }
    }

    /// Returns whether the checkpoint file is out of date for an epoch that starts below the log end offset. Startup drops
    /// epochs that start at or after that offset, so empty partitions need no file.
    pub(crate) fn is_dirty_below(&self, log_end_offset: Offset) -> bool {
        self.dirty_from.is_some_and(|from| from < log_end_offset)
    }

    /// Disables all further writes, because another log will reuse the path. Waits for a write in progress.
    pub(crate) fn disable_writes(&self) {
        *self.written.get_or_init(Arc::default).lock() = u64::MAX;
    }

    /// Writes a temporary replacement for the checkpoint file and returns its path. The caller syncs and renames the
    /// replacement. Waits for any checkpoint write in progress and disables all later writes.
    pub(crate) fn write_replacement(&mut self, dir: &PartitionDir) -> Result<PathBuf> {
        self.disable_writes();
        let path = dir.path().join(format!("{FILE_NAME}.tmp"));
        dir.overwrite(&path, &self.to_bytes())?;
        self.dirty_from = None;
        Ok(path)
    }

    fn to_bytes(&self) -> Vec<u8> {
        format(&self.entries)
    }

    /// Returns whether the next record must start a new segment because the leader epoch decreased. Clears
    /// `has_epoch_regressed`.
    pub(crate) fn take_regression(&mut self) -> bool {
        std::mem::take(&mut self.has_epoch_regressed)
    }

    /// Returns whether the next append must first write the checkpoint file or start a new segment.
    pub(crate) fn delays_next_append(&self) -> bool {
        self.has_epoch_regressed || (self.is_truncated && self.dirty_from.is_some())
    }

    /// Restores the flag that [`Self::take_regression`] cleared, after the roll failed.
    pub(crate) fn restore_regression(&mut self) {
        self.has_epoch_regressed = true;
    }

    fn mark_dirty(&mut self, start_offset: Offset) {
        self.version += 1;
        self.dirty_from = Some(self.dirty_from.map_or(start_offset, |from| from.min(start_offset)));
    }

    /// Updates this read-only copy to the entries of `source`.
    pub(crate) fn follow(&mut self, source: &Self) {
        if self.version != source.version {
            self.entries = source.entries.clone();
            self.version = source.version;
        }
    }

    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    pub(crate) fn latest(&self) -> Option<EpochEntry> {
        self.entries.last().copied()
    }

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.latest().map(|entry| entry.epoch)
    }

    pub(crate) fn earliest(&self) -> Option<EpochEntry> {
        self.entries.first().copied()
    }

    /// Records that `epoch` started at `start_offset`, and removes conflicting entries.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) {
        let is_new = match self.latest() {
            Some(latest) => epoch != latest.epoch || start_offset < latest.start_offset,
            None => true,
        };
        if epoch.0 < 0 || start_offset.0 < 0 || !is_new {
            return;
        }
        if self.epoch_for_offset(Offset(start_offset.0 - 1)) == Some(epoch) {
            // The later epochs have no records, so this epoch continues with its original start offset.
            return self.truncate_from_end(start_offset);
        }
        let keep = |e: &EpochEntry| e.epoch < epoch && e.start_offset < start_offset;
        let retained = self.entries.iter().rposition(keep).map_or(0, |i| i + 1);
        let first_removed = self
            .entries
            .get(retained)
            .map_or(start_offset, |entry| entry.start_offset);
        self.has_epoch_regressed |= self.entries.iter().skip(retained).any(|entry| entry.epoch > epoch);
        self.entries.truncate(retained);
        // Most logs have few epochs, so the vector grows by one entry at a time.
        self.entries.reserve_exact(1);
        self.entries.push(EpochEntry { epoch, start_offset });
        self.mark_dirty(start_offset.min(first_removed));
    }

    /// Returns the largest known epoch that is at most `requested`, with its end offset, or `None` if the end offset is
    /// unknown. If `requested` is older than all known epochs, returns `requested` with the start offset of the first known
    /// epoch.
    pub(crate) fn end_offset_for(&self, requested: LeaderEpoch, log_end_offset: Offset) -> Option<EpochEndOffset> {
        if requested.0 < 0 {
            return None;
        }
        if self.latest()?.epoch == requested {
            return Some(EpochEndOffset {
                epoch: requested,
                end_offset: log_end_offset,
            });
        }
        let higher = self.entries.partition_point(|e| e.epoch <= requested);
        let end_offset = self.entries.get(higher)?.start_offset;
        let floor = higher.checked_sub(1).and_then(|i| self.entries.get(i));
        Some(EpochEndOffset {
            epoch: floor.map_or(requested, |e| e.epoch),
            end_offset,
        })
    }

    /// The epoch that the record at `offset` was or will be written in.
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|e| e.start_offset <= offset);
        let entry = after.checked_sub(1).and_then(|i| self.entries.get(i));
        entry.map(|e| e.epoch)
    }

    /// Adds the entries of `earlier` that precede all known entries. The first known epoch may thereby get an earlier start.
    pub(crate) fn prepend(&mut self, earlier: &[EpochEntry]) {
        let first = self.earliest();
        let precedes =
            |e: &&EpochEntry| first.is_none_or(|first| e.epoch <= first.epoch && e.start_offset < first.start_offset);
        let mut entries: Vec<EpochEntry> = Vec::new();
        for entry in earlier.iter().filter(precedes).chain(&self.entries) {
            entries.pop_if(|last| last.start_offset == entry.start_offset);
            if entries.last().is_none_or(|last| last.epoch < entry.epoch) {
                entries.push(*entry);
            }
        }
        if entries != self.entries {
            self.entries = entries;
            self.mark_dirty(Offset::ZERO);
        }
    }

    /// Drops epochs that start at or after `end_offset`.
    pub(crate) fn truncate_from_end(&mut self, end_offset: Offset) {
        let retained = self.entries.partition_point(|e| e.start_offset < end_offset);
        if let Some(removed) = self.entries.get(retained) {
            let removed = removed.start_offset;
            self.mark_dirty(removed);
        }
        self.entries.truncate(retained);
    }

    /// Removes the epochs that ended at or before `start_offset`. The epoch that contains `start_offset` then starts at
    /// `start_offset`.
    pub(crate) fn truncate_from_start(&mut self, start_offset: Offset) {
        let started_count = self.entries.partition_point(|e| e.start_offset <= start_offset);
        if started_count > 0 {
            self.entries.drain(..started_count - 1);
            let mut moved = false;
            if let Some(first) = self.entries.first_mut() {
                moved = started_count > 1 || first.start_offset != start_offset;
                first.start_offset = start_offset;
            }
            if moved {
                self.mark_dirty(Offset::ZERO);
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        if let Some(first) = self.entries.first().map(|entry| entry.start_offset) {
            self.mark_dirty(first);
        }
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(entries: &[(i32, i64)]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::default();
        for (epoch, start) in entries {
            epochs.assign(LeaderEpoch(*epoch), Offset(*start));
        }
        epochs
    }

    fn pairs(epochs: &LeaderEpochs) -> Vec<(i32, i64)> {
        let pair = |e: &EpochEntry| (e.epoch.0, e.start_offset.0);
        epochs.entries().iter().map(pair).collect()
    }

    #[test]
    fn assigning_an_epoch_removes_conflicting_entries() {
        for (assigned, expected) in [
            (vec![(0, 0), (1, 5), (1, 9)], vec![(0, 0), (1, 5)]),
            (vec![(0, 0), (1, 5), (1, 3)], vec![(0, 0), (1, 3)]),
            (vec![(0, 0), (2, 5), (1, 7)], vec![(0, 0), (1, 7)]),
            (vec![(0, 0), (2, 5), (3, 5)], vec![(0, 0), (3, 5)]),
            (vec![(4, 10), (5, 4)], vec![(5, 4)]),
            (vec![(0, 0), (-1, 5), (1, -5)], vec![(0, 0)]),
            // Epoch 5 ended without records, and epoch 3 continues.
            (vec![(0, 0), (3, 10), (5, 57), (3, 57)], vec![(0, 0), (3, 10)]),
        ] {
            assert_eq!(pairs(&epochs(&assigned)), expected, "{assigned:?}");
        }
    }

    #[test]
    fn end_offsets_are_found() {
        let epochs = epochs(&[(2, 10), (4, 20), (7, 30)]);
        for (requested, expected) in [
            (-1, None),
            (0, Some((0, 10))),
            (2, Some((2, 20))),
            (3, Some((2, 20))),
            (4, Some((4, 30))),
            (6, Some((4, 30))),
            (7, Some((7, 99))),
            (8, None),
        ] {
            let found = epochs.end_offset_for(LeaderEpoch(requested), Offset(99));
            assert_eq!(found.map(|e| (e.epoch.0, e.end_offset.0)), expected, "{requested}");
        }
        for (offset, expected) in [(9, None), (10, Some(2)), (19, Some(2)), (20, Some(4)), (99, Some(7))] {
            let found = epochs.epoch_for_offset(Offset(offset));
            assert_eq!(found.map(|e| e.0), expected, "{offset}");
        }
    }

    #[test]
    fn epochs_are_truncated_from_either_end() {
        for (end, expected) in [
            (31, vec![(2, 10), (4, 20), (7, 30)]),
            (30, vec![(2, 10), (4, 20)]),
            (11, vec![(2, 10)]),
            (10, vec![]),
        ] {
            let mut epochs = epochs(&[(2, 10), (4, 20), (7, 30)]);
            epochs.truncate_from_end(Offset(end));
            assert_eq!(pairs(&epochs), expected, "from end {end}");
        }
        for (start, expected) in [
            (5, vec![(2, 10), (4, 20), (7, 30)]),
            (10, vec![(2, 10), (4, 20), (7, 30)]),
            (15, vec![(2, 15), (4, 20), (7, 30)]),
            (20, vec![(4, 20), (7, 30)]),
            (99, vec![(7, 99)]),
        ] {
            let mut epochs = epochs(&[(2, 10), (4, 20), (7, 30)]);
            epochs.truncate_from_start(Offset(start));
            assert_eq!(pairs(&epochs), expected, "from start {start}");
        }
    }
}
