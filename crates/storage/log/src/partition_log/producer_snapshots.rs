//! Tracks the producer snapshot files of one log: which exist, which are not synced yet, and when to write another.
//! [`crate::producer_snapshot`] has the file format.

use std::mem;
use std::path::PathBuf;

use klamm_io::{FileHandle, OpenMode};
use klamm_types::Offset;

use crate::error::{DiskContext, LogError, Result};
use crate::lazy_box::initial_value;
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_states::ProducerStates;

#[derive(Debug, Default)]
pub(super) struct ProducerSnapshots {
    /// The offsets of the files, ascending.
    offsets: Vec<Offset>,
    /// The offsets of the files that the next flush must sync.
    unsynced: Vec<Offset>,
    /// The offset of the snapshot that was last written or loaded, or 0 if there is none. [`Self::write`] writes only
    /// snapshots at higher offsets.
    current_offset: Offset,
    /// The derived first snapshot of a tiered log, while it cannot be written.
    unwritten: Option<Box<(Offset, Vec<ProducerEntry>)>>,
    /// Whether the producer state is based on a derived snapshot. The file [`DERIVED_MARK`] preserves this across a restart.
    pub(super) is_derived: bool,
}

initial_value!(ProducerSnapshots, ProducerSnapshots::default());

impl ProducerSnapshots {
    /// Tracks the snapshots that a directory listing found.
    pub(super) fn new(mut offsets: Vec<Offset>) -> Self {
        offsets.sort_unstable();
        Self {
            offsets,
            ..Self::default()
        }
    }

    /// Returns the offset of the newest file, which may be corrupt.
    pub(super) fn newest_offset(&self) -> Option<Offset> {
        self.offsets.last().copied()
    }

    pub(super) fn current_offset(&self) -> Offset {
        self.current_offset
    }

    /// Sets the offset of the snapshot on which the producer state is based, or 0 if there is none.
    pub(super) fn set_current_offset(&mut self, offset: Offset) {
        self.current_offset = offset;
    }

    /// Writes a snapshot if the log has grown since the last snapshot. The next flush syncs the file, and the file's
    /// checksum detects a torn write. On a full disk the snapshot is skipped, and startup replays more records instead.
    pub(super) fn write(&mut self, dir: &PartitionDir, producers: &ProducerStates) -> Result<()> {
        let offset = producers.end_offset();
        if offset <= self.current_offset {
            return Ok(());
        }
        match self.write_entries(dir, offset, &producers.to_snapshot()) {
            Err(LogError::OutOfSpace { .. }) => return Ok(()),
            written => written?,
        }
        self.unsynced.push(offset);
        Ok(())
    }

    /// Writes a snapshot that the caller must sync. Leaves no file if the disk is full.
    pub(super) fn write_entries(
        &mut self,
        dir: &PartitionDir,
        offset: Offset,
        entries: &[ProducerEntry],
    ) -> Result<()> {
        let written = producer_snapshot::write(dir, offset, entries);
        match &written {
            Ok(()) => {
                self.current_offset = self.current_offset.max(offset);
                self.track(offset);
            }
            Err(error) if error.is_out_of_space() => self.remove(dir, offset)?,
            Err(_) => {}
        }
        written.map_err(LogError::into_retriable)
    }

    /// Writes a snapshot atomically and durably.
    pub(super) fn replace(&mut self, dir: &PartitionDir, offset: Offset, bytes: &[u8]) -> Result<()> {
        let path = dir.file(producer_snapshot::name(offset));
        let write = || dir.env.disk.replace(&path, bytes).disk("write", &path);
        let written = dir.env.files.retry_if_out_of_descriptors(write);
        written.map_err(LogError::into_retriable)?;
        self.track(offset);
        Ok(())
    }

    /// Like [`Self::replace`] for a derived snapshot, but keeps the entries in memory if the write fails.
    pub(super) fn replace_or_keep(
        &mut self,
        dir: &PartitionDir,
        offset: Offset,
        entries: Vec<ProducerEntry>,
    ) -> Result<()> {
        let marked = self.mark_derived(dir);
        let written = marked.and_then(|()| self.replace(dir, offset, &producer_snapshot::encode(&entries)));
        self.unwritten = written.is_err().then(|| Box::new((offset, entries)));
        written
    }

    /// Durably requests the download of the first snapshot.
    pub(super) fn mark_derived(&mut self, dir: &PartitionDir) -> Result<()> {
        self.is_derived = true;
        let path = dir.path().join(DERIVED_MARK);
        let created = dir.env.disk.open(&path, OpenMode::Create);
        created.disk("create", &path).map_err(LogError::into_retriable)?;
        dir.sync()
    }

    /// A mark that reappears after a power loss only causes another download.
    pub(super) fn unmark_derived(&mut self, dir: &PartitionDir) -> Result<()> {
        self.is_derived = false;
        let path = dir.path().join(DERIVED_MARK);
        match dir.env.disk.remove_file(&path).disk("remove", &path) {
            Err(error) if error.is_missing_file() => Ok(()),
            removed => removed,
        }
    }

    /// Returns the entries that [`Self::replace_or_keep`] could not write at `offset`.
    pub(super) fn unwritten(&self, offset: Offset) -> Option<&[ProducerEntry]> {
        let (kept_offset, entries) = self.unwritten.as_deref()?;
        (*kept_offset == offset).then_some(entries)
    }

    /// Reads the oldest valid snapshot after `start`.
    pub(super) fn read_next(&self, dir: &PartitionDir, start: Offset) -> Result<Option<Vec<ProducerEntry>>> {
        let mut later = self.offsets.iter().filter(|offset| **offset > start);
        later
            .find_map(|offset| producer_snapshot::read_if_valid(dir, *offset).transpose())
            .transpose()
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        self.offsets.binary_search(&offset).is_ok()
    }

    /// Starts tracking a snapshot whose file exists.
    pub(super) fn track(&mut self, offset: Offset) {
        self.unwritten.take_if(|unwritten| unwritten.0 == offset);
        if let Err(index) = self.offsets.binary_search(&offset) {
            self.offsets.insert(index, offset);
        }
    }

    /// Reads the newest valid snapshot at or below `end`, and removes any corrupt snapshots that it encounters during the
    /// search.
    pub(super) fn load_newest(
        &mut self,
        dir: &PartitionDir,
        end: Offset,
    ) -> Result<Option<(Offset, Vec<ProducerEntry>)>> {
        self.current_offset = Offset::ZERO;
        while let Some(offset) = self.offsets.iter().rev().find(|offset| **offset <= end).copied() {
            match producer_snapshot::read(dir, offset)? {
                Ok(entries) => {
                    self.current_offset = offset;
                    return Ok(Some((offset, entries)));
                }
                Err(reason) => {
                    tracing::warn!(%offset, reason, "removing a corrupt producer snapshot");
                    self.remove(dir, offset)?;
                }
            }
        }
        Ok(None)
    }

    /// Removes the snapshots at these offsets if they are corrupt. Replaces them with one snapshot at the log end offset,
    /// because startup loads the newest snapshot.
    pub(super) fn repair(&mut self, dir: &PartitionDir, offsets: &[Offset], producers: &ProducerStates) -> Result<()> {
        for &offset in offsets {
            if let Some(reason) = producer_snapshot::find_corruption(dir, offset)? {
                tracing::warn!(%offset, reason, "removing a corrupt producer snapshot");
                self.remove(dir, offset)?;
                self.current_offset = Offset::ZERO;
            }
        }
        if self.current_offset == Offset::ZERO {
            self.write(dir, producers)?;
        }
        Ok(())
    }

    /// Stops tracking a snapshot whose file is deleted together with its segment.
    pub(super) fn untrack(&mut self, offset: Offset) {
        self.offsets.retain(|snapshot| *snapshot != offset);
        self.unsynced.retain(|snapshot| *snapshot != offset);
    }

    /// Removes the matching snapshots immediately, oldest first.
    pub(super) fn remove_if(&mut self, dir: &PartitionDir, is_obsolete: impl Fn(Offset) -> bool) -> Result<()> {
        let mut obsolete = self.offsets.clone();
        obsolete.retain(|offset| is_obsolete(*offset));
        obsolete.into_iter().try_for_each(|offset| self.remove(dir, offset))
    }

    /// Removes all snapshots except the newest one and those at segment base offsets.
    pub(super) fn remove_strays(&mut self, dir: &PartitionDir, is_base_offset: impl Fn(Offset) -> bool) -> Result<()> {
        let newest = self.newest_offset();
        self.remove_if(dir, |offset| !is_base_offset(offset) && Some(offset) != newest)
    }

    /// Removes all snapshots immediately, oldest first.
    pub(super) fn remove_all(&mut self, dir: &PartitionDir) -> Result<()> {
        self.unwritten = None;
        let offsets = mem::take(&mut self.offsets);
        offsets.into_iter().try_for_each(|offset| self.remove(dir, offset))
    }

    fn remove(&mut self, dir: &PartitionDir, offset: Offset) -> Result<()> {
        self.untrack(offset);
        dir.remove(producer_snapshot::name(offset))
    }

    /// Adds the unsynced snapshot files to `files`, the list that a flush syncs. Returns the snapshots' offsets for
    /// [`Self::finish_sync`].
    pub(super) fn start_sync(&self, dir: &PartitionDir, files: &mut Vec<FileHandle>) -> Result<Vec<Offset>> {
        for offset in &self.unsynced {
            files.push(dir.open(producer_snapshot::name(*offset), OpenMode::ReadWrite)?);
        }
        Ok(self.unsynced.clone())
    }

    /// Records that the snapshots at these offsets are durable.
    pub(super) fn finish_sync(&mut self, offsets: &[Offset]) {
        self.unsynced.retain(|offset| !offsets.contains(offset));
    }

    /// Returns the paths of the unsynced files, which the caller must sync.
    pub(super) fn take_unsynced(&mut self, dir: &PartitionDir) -> Vec<PathBuf> {
        let offsets = mem::take(&mut self.unsynced).into_iter();
        offsets
            .map(|offset| dir.file(producer_snapshot::name(offset)))
            .collect()
    }
}

pub(super) const DERIVED_MARK: &str = "producer-download-required";
