//! Roll markers, which keep a recovered log a prefix of what was written although a roll does not sync (decision 41).
//!
//! After a roll, the new segment can reach the disk before the end of the old one. A power loss then leaves a gap that looks
//! like compaction. The roll therefore creates an empty file that is named after the end offset of the old segment, and the flush
//! of that segment removes it. Recovery ends the log in a segment that does not reach its marker.
//!
//! A marker must not outlive a change of its segment. Its name, `OFFSET.snapshot.cleaned`, is one that no other file has, and that
//! Kafka and every release of Klamm remove at their start. Compaction and truncation first call
//! [`super::PartitionLog::sync_marked_segments`], and retention removes the marker before the segment.

use std::collections::BTreeMap;

use klamm_io::OpenMode;
use klamm_types::Offset;

use super::load::LogLoader;
use crate::active_segment::temporary_name;
use crate::error::{LogError, Result};
use crate::file_name::{FileKind, FileName, FileState};
use crate::partition_dir::PartitionDir;
use crate::segment::ListedFiles;

/// A sealed segment whose files may not be synced yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RollMarker {
    /// The offset after the segment's last record.
    pub(super) end: Offset,
}

crate::lazy_box::initial_value!(Vec<RollMarker>, Vec::new());

impl RollMarker {
    /// Returns `None` for the name of any other file.
    pub(super) fn of(name: FileName) -> Option<Self> {
        Some(Self { end: name.offset }).filter(|marker| marker.name() == name)
    }

    /// Creates the file under the temporary name that the next segment then uses. File systems keep the changes to one name in
    /// order, so that segment cannot become durable without the marker.
    pub(super) fn create(self, dir: &PartitionDir) -> Result<()> {
        let temporary = temporary_name(FileKind::Log);
        let created = dir
            .open(temporary, OpenMode::Create)
            .and_then(|_| dir.rename(temporary, self.name()));
        created.map(drop).map_err(LogError::into_retriable)
    }

    pub(super) fn remove(self, dir: &PartitionDir) -> Result<()> {
        dir.remove(self.name())
    }

    /// Removes the markers durably. A marker that reappeared after its segment has been compacted would truncate the log.
    pub(super) fn remove_all(markers: &[Self], dir: &PartitionDir) -> Result<()> {
        if markers.is_empty() {
            return Ok(());
        }
        markers.iter().try_for_each(|marker| marker.remove(dir))?;
        dir.sync()
    }

    fn name(self) -> FileName {
        FileName::live(self.end, FileKind::ProducerSnapshot).in_state(FileState::Cleaned)
    }
}

impl LogLoader<'_> {
    /// Makes recovery start at the first segment that a crash has left unsynced. If that was the first segment and is missing
    /// altogether, an empty one replaces it, in which recovery then ends the log.
    pub(super) fn load_roll_markers(&mut self, found: &mut BTreeMap<Offset, ListedFiles>) -> Result<()> {
        let state = self.state;
        let start = state.log_start_offset;
        let is_needed =
            |marker: &RollMarker| !state.is_clean && marker.end >= state.recovery_point && marker.end > start;
        for marker in self.listed_roll_markers().into_iter().filter(is_needed) {
            if found.range(..marker.end).all(|(_, files)| files.log.is_none()) {
                if marker.end == state.recovery_point {
                    continue;
                }
                self.log
                    .dir
                    .open(FileName::live(start, FileKind::Log), OpenMode::Create)?;
                found.entry(start).or_insert(ListedFiles::NONE).log = Some(0);
            }
            self.log.flush_state.truncate_to(marker.end - 1);
            self.log.roll_markers.push(marker);
        }
        Ok(())
    }

    /// Keeps only the markers of the segments that are still sealed after recovery.
    pub(super) fn remove_obsolete_roll_markers(&mut self) -> Result<()> {
        let needed = self.log.roll_markers_below(self.log.segments.active_base_offset());
        let mut obsolete = self.listed_roll_markers();
        obsolete.retain(|marker| !needed.contains(marker));
        self.log.untrack_roll_markers(&obsolete);
        RollMarker::remove_all(&obsolete, &self.log.dir)
    }

    fn listed_roll_markers(&self) -> Vec<RollMarker> {
        let names = self.listing.iter().filter_map(|entry| FileName::parse(&entry.name));
        let mut markers = Vec::from_iter(names.filter_map(RollMarker::of));
        markers.sort_unstable();
        markers
    }
}
