//! Tracks the files of segments that are no longer part of a log, until they are removed from the disk.
//!
//! The files of a deleted segment are first renamed to `.deleted`, and removed after `file.delete.delay.ms`. A reader that
//! has not opened a file yet no longer finds it, and a reader that already has the file open can finish.
//!
//! Retention renames the files without borrowing the log, concurrently with appends. A log could reuse the file names after a
//! truncation, so truncation completes the pending renames first.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use klamm_io::{FileHandle, Monotonic, OpenMode};
use klamm_types::Offset;

use super::producer_snapshots::ProducerSnapshots;
use super::roll_markers::RollMarker;
use crate::error::Result;
use crate::file_name::{FileKind, FileName, FileState};
use crate::lazy_box::initial_value;
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;

#[derive(Debug, Default)]
pub(super) struct PendingDeletions {
    /// The queue of pending renames, which is shared with each [`RetentionPlan`].
    renames: Arc<RenameQueue>,
    /// Renamed files that wait for `file.delete.delay.ms`.
    scheduled: Vec<ScheduledRemoval>,
}

initial_value!(PendingDeletions, PendingDeletions::default());

/// The renames that remain after [`PartitionLog::start_retention`]. They run without borrowing the log, and
/// [`PartitionLog::finish_retention`] then schedules the files for removal.
///
/// [`PartitionLog::start_retention`]: super::PartitionLog::start_retention
/// [`PartitionLog::finish_retention`]: super::PartitionLog::finish_retention
#[derive(Debug)]
pub struct RetentionPlan {
    dir: PartitionDir,
    /// The queued renames, or `None` if there are none.
    renames: Option<Arc<RenameQueue>>,
    /// The number of segments removed from the log.
    pub segments_count: usize,
}

/// The `.deleted` files that can be removed because `file.delete.delay.ms` has passed.
#[derive(Debug)]
pub struct DueFiles {
    dir: PartitionDir,
    names: Vec<FileName>,
}

/// Renamed files and the time at which they can be removed.
#[derive(Debug)]
struct ScheduledRemoval {
    due: Monotonic,
    files: Vec<FileName>,
}

/// Segments that retention has removed from the log.
#[derive(Debug, Default)]
struct RenameQueue(Mutex<RenameProgress>);

#[derive(Debug, Default)]
struct RenameProgress {
    /// The base offsets of the segments whose files are not renamed yet.
    waiting: VecDeque<Offset>,
    /// The markers of those segments, which must be removed first.
    markers: Vec<RollMarker>,
    /// The new names of the renamed files.
    renamed: Vec<FileName>,
}

impl PendingDeletions {
    /// Queues segments, oldest first, for a [`RetentionPlan`] to rename.
    pub(super) fn queue_renames(&mut self, base_offsets: Vec<Offset>, markers: Vec<RollMarker>) {
        let mut progress = self.renames.lock();
        progress.waiting.extend(base_offsets);
        progress.markers.extend(markers);
    }

    /// Returns a plan that performs the queued renames.
    pub(super) fn plan_renames(&self, dir: &PartitionDir, segments_count: usize) -> RetentionPlan {
        RetentionPlan {
            dir: dir.clone(),
            renames: self.has_pending_renames().then(|| self.renames.clone()),
            segments_count,
        }
    }

    /// Performs the queued renames immediately.
    pub(super) fn complete_renames(&mut self, dir: &PartitionDir) -> Result<()> {
        self.renames.rename_all(dir)
    }

    /// Cancels the queued renames, because another log will reuse the path. Waits for a rename in progress.
    pub(super) fn cancel_renames(&mut self) {
        self.renames.lock().waiting.clear();
    }

    /// Returns whether renames may be pending. Never blocks on I/O.
    fn has_pending_renames(&self) -> bool {
        self.renames.has_pending()
    }

    /// Completes the queued renames, then renames the files and producer snapshots of truncated segments to `.deleted`.
    /// Syncs the directory so that the segments cannot reappear after a power failure, because later records may reuse
    /// their offsets.
    pub(super) fn delete_segments(
        &mut self,
        dir: &PartitionDir,
        base_offsets: &[Offset],
        snapshots: &mut ProducerSnapshots,
        config: &LogConfig,
    ) -> Result<()> {
        self.complete_renames(dir)?;
        let mut files = self.renames.take_renamed();
        let queued_count = files.len();
        for &base_offset in base_offsets {
            snapshots.untrack(base_offset);
            files.extend(rename_segment(dir, base_offset, false)?);
        }
        let has_renamed = files.len() > queued_count;
        self.schedule_removal(dir, files, config);
        if has_renamed {
            dir.sync()?;
        }
        Ok(())
    }

    /// Schedules the removal of the queued segments that have been renamed.
    pub(super) fn schedule_renamed(&mut self, dir: &PartitionDir, config: &LogConfig) {
        self.schedule_removal(dir, self.renames.take_renamed(), config);
    }

    /// Schedules `.deleted` files for removal after `file.delete.delay.ms`.
    pub(super) fn schedule_removal(&mut self, dir: &PartitionDir, files: Vec<FileName>, config: &LogConfig) {
        if !files.is_empty() {
            let delay = Duration::from_millis(config.file_delete_delay_ms.max(0).unsigned_abs());
            let due = dir.env.clock.monotonic().plus(delay);
            self.scheduled.push(ScheduledRemoval { due, files });
        }
    }

    /// Returns the earliest time at which files can be removed.
    pub(super) fn next_removal(&self) -> Option<Monotonic> {
        self.scheduled.iter().map(|removal| removal.due).min()
    }

    pub(super) fn has_scheduled_removals(&self) -> bool {
        !self.scheduled.is_empty()
    }

    /// Takes the files whose delay has passed at `time`.
    pub(super) fn take_due_files(&mut self, dir: &PartitionDir, time: Monotonic) -> DueFiles {
        let scheduled = mem::take(&mut self.scheduled).into_iter();
        let (due, waiting): (Vec<_>, Vec<_>) = scheduled.partition(|removal| removal.due <= time);
        self.scheduled = waiting;
        DueFiles {
            dir: dir.clone(),
            names: due.into_iter().flat_map(|removal| removal.files).collect(),
        }
    }
}

impl RetentionPlan {
    pub(super) fn empty(dir: &PartitionDir) -> Self {
        Self {
            dir: dir.clone(),
            renames: None,
            segments_count: 0,
        }
    }

    /// Returns `true` if no renames are pending, neither from this plan nor from an earlier plan.
    pub fn is_empty(&self) -> bool {
        self.renames.is_none()
    }

    pub fn run(&self) -> Result<()> {
        self.renames
            .as_ref()
            .map_or(Ok(()), |renames| renames.rename_all(&self.dir))
    }
}

impl DueFiles {
    /// Removes the files, and returns handles of the first few record files. The file system frees a file's space only when its
    /// last handle closes, which takes up to a second for a full segment, so the caller should release its locks before it drops them.
    pub fn remove(&self) -> Result<Vec<FileHandle>> {
        let segments = self.names.iter().filter(|name| name.kind == FileKind::Log);
        let opened = segments.take(OPEN_REMOVED_FILES_MAX).filter_map(|name| {
            let path = self.dir.file(*name);
            self.dir.env.disk.open(&path, OpenMode::Read).ok()
        });
        let handles = opened.collect();
        self.names.iter().try_for_each(|name| self.dir.remove(*name))?;
        Ok(handles)
    }
}

impl RenameQueue {
    /// Renames the segments in order and syncs the directory after each segment. Otherwise a power failure could restore an
    /// earlier segment but not a later segment, leaving a gap in the log.
    fn rename_all(&self, dir: &PartitionDir) -> Result<()> {
        loop {
            let mut progress = self.lock();
            let Some(&base_offset) = progress.waiting.front() else {
                return Ok(());
            };
            RollMarker::remove_all(&progress.markers, dir)?;
            progress.markers.clear();
            let renamed = rename_segment(dir, base_offset, true)?;
            progress.renamed.extend(renamed);
            // If the sync fails, it is retried before the next segment is renamed.
            dir.sync()?;
            // Until that sync, a power failure could restore the segment, whose recovery starts from its snapshot.
            progress.renamed.extend(rename_file(
                dir,
                FileName::live(base_offset, FileKind::ProducerSnapshot),
            )?);
            progress.waiting.pop_front();
        }
    }

    fn take_renamed(&self) -> Vec<FileName> {
        mem::take(&mut self.lock().renamed)
    }

    /// Returns whether renames may be pending. Never blocks on I/O, because the caller may hold its partition's mutex.
    fn has_pending(&self) -> bool {
        match self.0.try_lock() {
            Ok(progress) => !progress.waiting.is_empty(),
            Err(TryLockError::Poisoned(progress)) => !progress.into_inner().waiting.is_empty(),
            Err(TryLockError::WouldBlock) => true,
        }
    }

    fn lock(&self) -> MutexGuard<'_, RenameProgress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Renames a segment's files to `.deleted`, including its producer snapshot unless `retains_snapshot` is set. Returns the
/// new names.
pub(super) fn rename_segment(dir: &PartitionDir, base_offset: Offset, retains_snapshot: bool) -> Result<Vec<FileName>> {
    let mut files = Vec::new();
    for kind in SEGMENT_FILES {
        if retains_snapshot && kind == FileKind::ProducerSnapshot {
            continue;
        }
        files.extend(rename_file(dir, FileName::live(base_offset, kind))?);
    }
    Ok(files)
}

/// Renames a file to `.deleted`. Returns its new name, or `None` if the file is gone.
fn rename_file(dir: &PartitionDir, name: FileName) -> Result<Option<FileName>> {
    match dir.change_state(name, FileState::Deleted) {
        Ok(exists) => Ok(exists.then(|| name.in_state(FileState::Deleted))),
        // The new name is longer, so the rename can fail on a full disk.
        Err(error) if error.is_out_of_space() => dir.remove(name).map(|()| None),
        Err(error) => Err(error),
    }
}

const OPEN_REMOVED_FILES_MAX: usize = 8;
const SEGMENT_FILES: [FileKind; 5] = [
    FileKind::Log,
    FileKind::OffsetIndex,
    FileKind::TimeIndex,
    FileKind::TransactionIndex,
    FileKind::ProducerSnapshot,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checking_for_pending_renames_does_not_block() {
        let renames = RenameQueue::default();
        assert!(!renames.has_pending());
        // Hold the queue's lock to simulate `rename_all`, which holds that lock during I/O.
        let renaming = renames.lock();
        assert!(renames.has_pending());
        drop(renaming);
        assert!(!renames.has_pending());
    }
}
