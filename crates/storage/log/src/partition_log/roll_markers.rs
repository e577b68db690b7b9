//! Roll markers, which keep a recovered log a prefix of what was written although a roll does not sync (decision 41).
//!
//! After a roll, the new segment can reach the disk before the end of the old one. A power loss then leaves a gap that looks
//! like compaction. The roll therefore creates an empty file whose name has the old segment's base offset and size, such as
//! `00000000000000000000.1073741800.unsynced.deleted`, and the flush of that segment removes it. Recovery ends the log in a
//! segment that is shorter than its marker states. The suffix makes Kafka remove the file before it changes the log.
//!
//! A marked segment is never deleted, truncated or replaced: such a change first calls [`PartitionLog::sync_marked_segments`].

use std::io::ErrorKind;
use std::path::PathBuf;

use klamm_io::OpenMode;
use klamm_types::Offset;

use super::PartitionLog;
use crate::active_segment::temporary_name;
use crate::error::{DiskContext, LogError, Result};
use crate::file_name::FileKind;
use crate::partition_dir::PartitionDir;

/// A sealed segment whose files may not be synced yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RollMarker {
    pub(super) base_offset: Offset,
    pub(super) size_bytes: u32,
}

crate::lazy_box::initial_value!(Vec<RollMarker>, Vec::new());

impl RollMarker {
    /// Returns `None` for the name of any other file.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (base_offset, size_bytes) = name.strip_suffix(SUFFIX)?.split_once('.')?;
        Some(Self {
            base_offset: Offset(base_offset.parse().ok()?),
            size_bytes: size_bytes.parse().ok()?,
        })
    }

    /// Creates the file under the temporary name that the next segment then uses. File systems keep the changes to one name in
    /// order, so that segment cannot become durable without the marker.
    pub(super) fn create(self, dir: &PartitionDir) -> Result<()> {
        let temporary = temporary_name(FileKind::Log);
        let path = self.path(dir);
        let created = dir.open(temporary, OpenMode::Create).map(drop);
        created
            .and_then(|()| dir.env.disk.rename(&dir.file(temporary), &path).disk("create", &path))
            .map_err(LogError::into_retriable)
    }

    pub(super) fn remove(self, dir: &PartitionDir) -> Result<()> {
        let path = self.path(dir);
        match dir.env.disk.remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.disk("remove", &path),
        }
    }

    /// Removes the markers durably. A marker that reappeared after its segment has been compacted would truncate the log.
    pub(super) fn remove_all(markers: &[Self], dir: &PartitionDir) -> Result<()> {
        if markers.is_empty() {
            return Ok(());
        }
        markers.iter().try_for_each(|marker| marker.remove(dir))?;
        dir.sync()
    }

    fn path(self, dir: &PartitionDir) -> PathBuf {
        let name = format!("{:020}.{}{SUFFIX}", self.base_offset.0, self.size_bytes);
        dir.path().join(name)
    }
}

impl PartitionLog {
    /// Returns the index of the first segment with a file that may not be synced.
    pub(super) fn first_unsynced_segment(&self) -> usize {
        let marked = self.roll_markers.first().map(|marker| marker.base_offset);
        let recovery_point = self.recovery_point();
        self.segments
            .first_index_from(marked.map_or(recovery_point, |marked| marked.min(recovery_point)))
    }

    /// Syncs the marked segments that start below `end`, and removes their markers. Unlike a flush, this needs no disk space.
    pub(super) fn sync_marked_segments(&mut self, end: Offset) -> Result<()> {
        let markers = self.roll_markers_below(end);
        if markers.is_empty() {
            return Ok(());
        }
        for (_, segment) in markers
            .iter()
            .filter_map(|marker| self.segments.find(marker.base_offset))
        {
            for file in segment.handles(&self.dir)? {
                file.sync_data().disk("sync a file in", self.dir.path())?;
            }
        }
        self.flush_state.sync_dir(&self.dir)?;
        RollMarker::remove_all(&markers, &self.dir)?;
        self.untrack_roll_markers(&markers);
        Ok(())
    }

    pub(super) fn roll_markers_below(&self, end: Offset) -> Vec<RollMarker> {
        let markers = self.roll_markers.iter().copied();
        markers.take_while(|marker| marker.base_offset < end).collect()
    }

    pub(super) fn untrack_roll_markers(&mut self, removed: &[RollMarker]) {
        if let Some(markers) = self.roll_markers.allocated_mut() {
            markers.retain(|marker| !removed.contains(marker));
        }
    }
}

const SUFFIX: &str = ".unsynced.deleted";
