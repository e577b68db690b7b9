//! Provides the producer state at the end of a sealed segment, without borrowing the log.

use std::sync::Arc;

use klamm_io::OpenMode;
use klamm_types::Offset;

use super::PartitionLog;
use super::deletion::count_locally_expired;
use super::recovery::replay;
use super::tiering::LogView;
use crate::error::{DiskContext, LogError, Result};
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_states::{ProducerStates, Producers};
use crate::segment::Segment;

/// Syncs the producer snapshots at the ends of the segments that local retention is about to delete. Recovery cannot replay
/// remote records, so their producers survive a crash only in these snapshots.
#[derive(Debug)]
pub struct SnapshotSync {
    view: LogView,
    /// The number of segments that are past the local retention.
    expired_count: usize,
    /// The number of segments that [`Self::run`] has completed.
    synced_count: usize,
}

/// The replacement for a missing or corrupt snapshot. It is written while the log is borrowed, so that it cannot outlive a truncation.
#[derive(Debug)]
pub struct RebuiltSnapshot {
    segment: Arc<Segment>,
    end: Offset,
    entries: Vec<ProducerEntry>,
}

impl SnapshotSync {
    /// Returns `None` if local retention has nothing to delete.
    pub fn start(log: &PartitionLog) -> Result<Option<Self>> {
        let expired_count = count_locally_expired(log, log.uploaded_end)?;
        Ok((expired_count > 0).then(|| Self {
            view: LogView::of(log),
            expired_count,
            synced_count: 0,
        }))
    }

    /// Syncs the snapshots in order, up to the first error. `store` must lock the log and call [`RebuiltSnapshot::store`].
    /// Blocks on disk I/O.
    pub fn run(&mut self, mut store: impl FnMut(&RebuiltSnapshot) -> Result<()>) -> Result<()> {
        let LogView { dir, sealed, .. } = &self.view;
        self.synced_count = self.view.index_of(self.view.log_start_offset);
        for index in self.synced_count..self.expired_count {
            let end = self.view.end_of(index);
            if producer_snapshot::read_if_valid(dir, end)?.is_none() {
                store(&RebuiltSnapshot {
                    segment: sealed[index].clone(),
                    end,
                    entries: replay_producers(&self.view, end)?,
                })?;
            }
            // The file may be from a process that was killed before its next flush, so it is always synced.
            let file = dir.open(producer_snapshot::name(end), OpenMode::ReadWrite)?;
            file.sync_data().disk("sync a file in", dir.path())?;
            dir.sync()?;
            self.synced_count += 1;
        }
        Ok(())
    }

    /// Records the outcome of [`Self::run`]. The segments that precede an error can still be deleted.
    pub fn finish(&self, log: &mut PartitionLog, outcome: Result<()>) -> Result<()> {
        let Err(error) = outcome else { return Ok(()) };
        let segment = self.view.sealed.get(self.synced_count);
        let Some(segment) = segment.filter(|segment| has_segment(log, segment)) else {
            // Replacing a segment can fail a read of it, but not a sync.
            let is_sync = matches!(&error, LogError::Disk { action, .. } if action.starts_with("sync"));
            return if is_sync && !error.is_missing_file() {
                log.health.fail_on_disk_error(Err(error))
            } else {
                Ok(())
            };
        };
        tracing::warn!(
            segment = %segment.path(&log.dir).display(), %error,
            "local retention keeps a segment until its producer snapshot can be stored; check the free disk space, \
             and repair the segment if it is corrupt"
        );
        // The directory may have been renamed.
        if error.is_missing_file() {
            return Ok(());
        }
        log.health.fail_on_disk_error(Err(error))
    }

    /// Returns the offset up to which the segments of `log` still end in a synced snapshot.
    pub(super) fn synced_end(&self, log: &PartitionLog) -> Offset {
        let synced = self.view.index_of(log.log_start_offset)..self.synced_count;
        let current = synced.map_while(|index| {
            let end = self.view.end_of(index);
            (has_segment(log, &self.view.sealed[index]) && log.snapshots.contains(end)).then_some(end)
        });
        current.last().unwrap_or(Offset::UNKNOWN)
    }
}

impl RebuiltSnapshot {
    /// Writes the snapshot, unless its segment has changed or a concurrent round of retention already relies on the file.
    pub fn store(&self, log: &mut PartitionLog) -> Result<()> {
        log.health.check()?;
        if !has_segment(log, &self.segment) || producer_snapshot::read_if_valid(&log.dir, self.end)?.is_some() {
            return Ok(());
        }
        log.snapshots.write_entries(&log.dir, self.end, &self.entries)
    }
}

/// Returns whether the segment is unchanged. Truncation, compaction and repair all replace the instance.
fn has_segment(log: &PartitionLog, segment: &Segment) -> bool {
    let found = log.segments.find(segment.base_offset());
    found.is_some_and(|(_, current)| std::ptr::eq(current, segment))
}

/// Returns the producers at the end of a sealed segment, by replaying the segments since the newest valid snapshot.
///
/// # Errors
/// `Corrupt` if there is no valid snapshot and some records are only remote. Once the error is reported, the scrubber
/// repairs the [first snapshot](super::first_snapshot).
pub(super) fn replay_producers(view: &LogView, end: Offset) -> Result<Vec<ProducerEntry>> {
    let dir = &view.dir;
    let mut entries = None;
    let mut replayed = Vec::new();
    for segment in view.sealed[..view.index_of(end)].iter().rev() {
        replayed.push(segment);
        entries = producer_snapshot::read_if_valid(dir, segment.base_offset())?;
        if entries.is_some() {
            break;
        }
    }
    if entries.is_none() && view.log_start_offset < view.local_start_offset {
        return Err(LogError::Corrupt {
            path: dir.file(producer_snapshot::name(view.local_start_offset)),
            reason: "the producer snapshot of the remote records is missing or invalid".to_owned(),
        });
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
