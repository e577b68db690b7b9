//! Promotes a future log, which was filled in another log directory, to replace the current log (KIP-113).

use klamm_types::Uuid;

use super::{CompactionGaps, PartitionLog, first_snapshot};
use crate::error::Result;
use crate::file_name::DirKind;

impl PartitionLog {
    /// Renames this log to the current replica's directory name and copies the in-memory state of `old`. Both logs must
    /// have the same records and be in different log directories. The rename is durable once the log directory is
    /// synced.
    ///
    /// # Errors
    /// If the rename fails, this log fails and `old` is unchanged.
    pub fn replace_current_log(&mut self, old: &Self) -> Result<()> {
        self.health.check()?;
        assert_eq!(
            self.log_start_offset, old.log_start_offset,
            "the logs start at different offsets"
        );
        assert_eq!(
            self.log_end_offset, old.log_end_offset,
            "the logs end at different offsets"
        );
        if old.compaction_gaps.is_some() {
            CompactionGaps::mark(self)?;
        }
        if first_snapshot::is_derived(old) {
            self.snapshots.mark_derived(&self.dir)?;
        }
        self.rename_dir(DirKind::Current, Uuid::ZERO)?;
        // Copy leader epochs from the old log, because epochs without records cannot be derived from the batches.
        for entry in old.epochs.entries() {
            self.epochs.assign(entry.epoch, entry.start_offset);
        }
        self.update_config(old.config.clone());
        self.set_high_watermark(old.high_watermark);
        Ok(())
    }
}
