//! Tracks whether a follower has fetched past records that compaction had already removed from its leader (decision 29).
//!
//! The gap may have held tombstones or transaction markers for records that the follower still has. The empty file
//! `reconciliation-required` is durable before anything after such a gap is appended, and exists until a
//! [`Reconciliation`](super::Reconciliation) has removed those records.

use std::io::ErrorKind;

use klamm_io::OpenMode;
use klamm_records::Batches;
use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{DiskContext, LogError, Result};

/// The gaps that a log has skipped since its last reconciliation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionGaps {
    /// Only records below this offset can be obsolete.
    pub(super) end: Offset,
    count: u64,
}

impl CompactionGaps {
    /// Returns `None` if the log needs no reconciliation.
    pub fn of(log: &PartitionLog) -> Option<Self> {
        log.compaction_gaps.as_deref().copied()
    }

    /// Returns whether `log` has records that a missed tombstone or marker could refer to. The log's `cleanup.policy` does not
    /// matter, because the topic may have been compacted under a policy that this replica has not seen.
    pub fn can_affect(log: &PartitionLog) -> bool {
        !log.is_empty()
    }

    /// Returns whether the batches may lack a record at any offset from `next` to their end. The old message formats have
    /// no record count, so they always may.
    pub fn are_in(records: &[u8], mut next: Offset) -> bool {
        Batches::new(records).flatten().any(|batch| {
            let from = std::mem::replace(&mut next, batch.next_offset()).min(batch.base_offset());
            i64::from(batch.records_count()) < next - from
        })
    }

    /// Durably marks the log as needing a reconciliation. Blocks on disk I/O.
    pub fn mark(log: &mut PartitionLog) -> Result<()> {
        log.health.check()?;
        let path = log.dir.path().join(FILE_NAME);
        let created = log.dir.env.disk.open(&path, OpenMode::Create);
        created.disk("create", &path).map_err(LogError::into_retriable)?;
        let synced = log.dir.sync();
        log.health.fail_on_disk_error(synced)?;
        Self::restore(log);
        Ok(())
    }

    /// Treats all records of a marked log as possibly obsolete.
    pub(super) fn restore(log: &mut PartitionLog) {
        let end = log.log_end_offset;
        log.compaction_gaps.get_or_insert(Box::new(Self { end, count: 0 }));
    }

    /// Records a gap that the log is about to skip. Returns `false` if [`Self::mark`] must be called first.
    pub fn add(log: &mut PartitionLog) -> bool {
        let Some(gaps) = &mut log.compaction_gaps else {
            return false;
        };
        gaps.end = log.log_end_offset;
        gaps.count += 1;
        true
    }

    /// Stops requiring a reconciliation, because the replica has become the leader. Makes no system call.
    pub fn dismiss(log: &mut PartitionLog) {
        log.compaction_gaps = None;
    }

    /// Removes the mark after a reconciliation.
    pub(super) fn clear(log: &mut PartitionLog) {
        if log.compaction_gaps.take().is_some() {
            Self::remove_dismissed_mark(log);
        }
    }

    /// Removes the file, unless the log has new gaps. A file that remains or reappears only causes another reconciliation.
    pub fn remove_dismissed_mark(log: &mut PartitionLog) {
        if log.compaction_gaps.is_some() {
            return;
        }
        let path = log.dir.path().join(FILE_NAME);
        match log.dir.env.disk.remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "cannot remove the file");
            }
            _ => log.flush_state.record_dir_change(),
        }
    }
}

pub(super) const FILE_NAME: &str = "reconciliation-required";
