//! Provides the producer state at the end of a sealed segment, without the log lock.

use std::sync::Arc;

use klamm_io::OpenMode;
use klamm_types::Offset;

use super::recovery::replay;
use crate::error::{DiskContext, LogError, Result};
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_state::{ProducerStates, Producers};
use crate::segment::Segment;

/// A segment that local retention deletes. Its records stay in the log, but recovery can no longer replay them, so their
/// producers survive a crash only in the snapshot at `end`.
#[derive(Debug)]
pub(super) struct UploadedSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) end: Offset,
}

impl UploadedSegment {
    /// Makes the snapshot at the end of the segment durable. Returns whether it had to be rebuilt.
    ///
    /// A full disk or a corrupt segment is no error, because only the deletion can resolve either.
    pub(super) fn preserve_producers(&self, dir: &PartitionDir) -> Result<bool> {
        let needs_rebuild = producer_snapshot::read_if_valid(dir, self.end)?.is_none();
        if needs_rebuild && let Err(error) = self.rebuild_snapshot(dir) {
            let is_io_error = matches!(error, LogError::Disk { .. } | LogError::OutOfDescriptors { .. });
            if is_io_error && !error.is_out_of_space() && !error.is_missing_file() {
                return Err(error);
            }
            tracing::warn!(
                dir = %dir.path().display(), offset = %self.end, %error,
                "cannot rebuild a producer snapshot; a crash before the next one would lose the state of earlier producers"
            );
            return Ok(false);
        }
        // The file may be from a process that was killed before its next flush, so it is always synced.
        let file = dir.open(producer_snapshot::name(self.end), OpenMode::ReadWrite)?;
        file.sync_data().disk("sync a file in", dir.path())?;
        dir.sync()?;
        Ok(needs_rebuild)
    }

    fn rebuild_snapshot(&self, dir: &PartitionDir) -> Result<()> {
        let entries = replay_producers(dir, std::slice::from_ref(&self.segment))?;
        producer_snapshot::write(dir, self.end, &entries)
    }
}

/// Returns the producers after the last of these segments, by replaying those since the newest valid snapshot.
pub(super) fn replay_producers(dir: &PartitionDir, segments: &[Arc<Segment>]) -> Result<Vec<ProducerEntry>> {
    let mut entries = None;
    let mut replayed = Vec::new();
    for segment in segments.iter().rev() {
        replayed.push(segment);
        entries = producer_snapshot::read_if_valid(dir, segment.base_offset())?;
        if entries.is_some() {
            break;
        }
    }
    let mut producers = ProducerStates::new(Offset::ZERO);
    let entries = entries.unwrap_or_default();
    let now = dir.env.clock.wall();
    producers.load(Offset::ZERO, &entries, &Producers::default(), now, i64::MAX);
    for segment in replayed.into_iter().rev() {
        segment.for_each_batch(dir, 0..segment.size(), |position, batch| {
            batch.verify_crc().map_err(|error| LogError::Corrupt {
                path: segment.path(dir),
                reason: format!("at position {position}: {error}"),
            })?;
            replay(&mut producers, batch).map(|_| true)
        })?;
    }
    Ok(producers.to_snapshot())
}
