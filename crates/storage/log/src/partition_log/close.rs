//! Closes a log for a clean shutdown: syncs all data, trims the indexes, and persists producer state and leader epochs.
//!
//! Closing an unchanged log needs no disk writes. Logs with unsynced data are closed together: one sync of the whole file
//! system writes their data back, and a sync of each file then confirms that the writes succeeded.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::{Disk, OpenMode};
use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{DiskContext, LogError, Result};
use crate::{leader_epochs, partition_metadata};

/// The syncs and renames that remain after a closing log has written everything.
#[derive(Debug)]
pub struct ClosePlan {
    disk: Arc<dyn Disk>,
    /// The files that are written but not synced yet.
    files: Vec<PathBuf>,
    /// Source and target paths, renamed after the files are durable.
    renames: Vec<(PathBuf, PathBuf)>,
    /// The directories to sync after the renames.
    dirs: Vec<PathBuf>,
    up_to: Offset,
}

impl ClosePlan {
    fn prepare(log: &mut PartitionLog) -> Result<Self> {
        let up_to = log.log_end_offset;
        // Invalidate any flush in progress. Closing writes the leader epoch checkpoint itself, so the flush may skip that
        // write and must not advance the recovery point.
        log.segments.record_truncation();
        let mut plan = Self {
            disk: log.dir.env.disk.clone(),
            files: Vec::new(),
            renames: Vec::new(),
            dirs: Vec::new(),
            up_to,
        };
        if !log.has_dir {
            return Ok(plan);
        }
        log.deletions.complete_renames(&log.dir)?;
        log.snapshots.write(&log.dir, &log.producers)?;
        log.segments.write_transaction_checksums(&log.dir)?;
        let was_open = log.segments.active.seal(&log.dir).map_err(LogError::into_retriable)?;
        let first_dirty = if up_to > log.recovery_point() || log.needs_flush() {
            log.first_unsynced_segment()
        } else {
            log.segments.sealed().len() + usize::from(!was_open)
        };
        if !log.segments.active.is_deferred() {
            for segment in log.segments.iter_from(first_dirty) {
                plan.files.extend(segment.paths(&log.dir));
            }
        }
        plan.files.extend(log.snapshots.take_unsynced(&log.dir));
        // Persist the latest leader epoch even if it has no records, because the epoch distinguishes this log from a stale
        // copy. Startup drops that epoch from the cache but leaves it in the file.
        let is_last_epoch_empty = log.epochs.latest().is_some_and(|latest| latest.start_offset == up_to);
        let end = up_to + i64::from(is_last_epoch_empty && !log.segments.active.is_deferred());
        if log.epochs.is_dirty_below(end) {
            let temporary = log
                .epochs
                .write_replacement(&log.dir)
                .map_err(LogError::into_retriable)?;
            plan.replace(temporary, log.dir.path().join(leader_epochs::FILE_NAME));
        }
        if let Some(unsynced) = log.topic_id_file.take_unsynced(&log.dir)? {
            let path = log.dir.path().join(partition_metadata::FILE_NAME);
            if unsynced == path {
                plan.files.push(path);
            } else {
                plan.replace(unsynced, path);
            }
        }
        let is_dir_changed = !log.flush_state.is_dir_synced() || !plan.renames.is_empty();
        if is_dir_changed || !plan.files.is_empty() {
            plan.dirs.push(log.dir.path().to_owned());
        }
        if !log.flush_state.is_parent_synced() {
            plan.dirs.push(log.dir.parent());
        }
        Ok(plan)
    }

    /// Syncs and renames the files one by one.
    ///
    /// # Errors
    /// Returns the first error. Data covered by a failed sync may never become durable.
    pub fn run(&self) -> Result<()> {
        self.sync_files()?;
        self.rename()?;
        self.sync_dirs()
    }

    /// Runs the close plans of many logs in the directory `log_dir`. If there are many files, the whole file system is
    /// synced first. Each file is still synced individually, because only a sync of the file reliably reports a failed
    /// write.
    pub fn run_all(plans: &[Self], log_dir: &Path) -> Result<()> {
        let syncs: usize = plans.iter().map(|plan| plan.files.len() + plan.dirs.len()).sum();
        let Some(first) = plans.first().filter(|_| syncs > INDIVIDUAL_SYNCS_MAX) else {
            return plans.iter().try_for_each(Self::run);
        };
        let write_back = || first.disk.sync_file_system(log_dir).disk("sync", log_dir);
        write_back()?;
        plans.iter().try_for_each(Self::sync_files)?;
        plans.iter().try_for_each(Self::rename)?;
        write_back()?;
        plans.iter().try_for_each(Self::sync_dirs)
    }

    fn sync_files(&self) -> Result<()> {
        for path in &self.files {
            let file = self.disk.open(path, OpenMode::ReadWrite);
            file.and_then(|file| file.sync_all()).disk("sync", path)?;
        }
        Ok(())
    }

    fn sync_dirs(&self) -> Result<()> {
        for dir in &self.dirs {
            self.disk.sync_dir(dir).disk("sync", dir)?;
        }
        Ok(())
    }

    fn rename(&self) -> Result<()> {
        for (from, to) in &self.renames {
            self.disk.rename(from, to).disk("rename", from)?;
        }
        Ok(())
    }

    fn replace(&mut self, temporary: PathBuf, path: PathBuf) {
        self.files.push(temporary.clone());
        self.renames.push((temporary, path));
    }
}

impl PartitionLog {
    /// Closes the log. The caller then checkpoints the recovery point, which is the log end offset, and writes the
    /// clean shutdown marker.
    pub fn close(&mut self) -> Result<()> {
        let plan = self.start_close()?;
        let outcome = plan.run();
        self.finish_close(&plan, outcome)
    }

    /// Writes everything that startup after a clean shutdown relies on, and returns the remaining syncs and renames.
    pub fn start_close(&mut self) -> Result<ClosePlan> {
        self.health.check()?;
        let result = ClosePlan::prepare(self);
        self.health.fail_on_disk_error(result)
    }

    /// Records the outcome of the plan. The log rejects all changes afterwards.
    pub fn finish_close(&mut self, plan: &ClosePlan, outcome: Result<()>) -> Result<()> {
        self.health.fail_on_disk_error(outcome)?;
        // The removals need no sync, because the next start removes any marker that reappears.
        self.roll_markers
            .iter()
            .try_for_each(|marker| marker.remove(&self.dir))?;
        self.flush_state.advance_recovery_point(plan.up_to);
        self.health.close("the log was closed");
        Ok(())
    }
}

/// If more than this many files need a sync, it is faster to sync the whole file system first.
const INDIVIDUAL_SYNCS_MAX: usize = 64;
