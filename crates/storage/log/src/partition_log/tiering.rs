//! The local part of a tiered log (KIP-405): its state for the remote log manager, and its restart after the remote part.
//!
//! ```text
//! log start offset ≤ local log start offset ≤ high watermark
//!        └ only in remote storage ┘
//! ```
//! The leader epochs cover the remote part too. They decide which remote segments belong to this log.

use std::sync::Arc;

use klamm_types::{Offset, Timestamp};

use super::{LogSnapshot, PartitionLog, first_snapshot};
use crate::active_segment::ActiveSegment;
use crate::error::{LogError, Result};
use crate::leader_epochs::EpochEntry;
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot;
use crate::removal::TruncationReason;
use crate::segment::Segment;
use crate::transaction_index::{self, AbortedTxn};

/// A snapshot of a log's offsets and segments, for use without borrowing the log.
#[derive(Clone, Debug)]
pub struct LogView {
    pub config: Arc<LogConfig>,
    pub log_start_offset: Offset,
    pub local_start_offset: Offset,
    pub active_base_offset: Offset,
    pub last_stable_offset: Offset,
    pub log_end_offset: Offset,
    /// The offset below which segments are durable and can no longer change on a leader.
    pub uploadable_end: Offset,
    /// The value of [`PartitionLog::uploaded_end`].
    pub uploaded_end: Offset,
    pub epochs: Vec<EpochEntry>,
    /// Whether the producer snapshot at the local start offset was lost and must be downloaded.
    pub needs_producers: bool,
    pub(super) dir: PartitionDir,
    pub(super) sealed: Arc<Vec<Arc<Segment>>>,
    active_bytes: u32,
    truncations: u64,
}

/// The number and total size of some segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentTotals {
    pub count: u64,
    pub bytes: u64,
}

/// The aborted transactions of the local segments, for a search without borrowing the log.
#[derive(Debug)]
pub struct LocalTransactions {
    pub local_start_offset: Offset,
    dir: PartitionDir,
    sealed: Arc<Vec<Arc<Segment>>>,
    active: Vec<AbortedTxn>,
}

/// The state that an empty log needs to continue a log whose records are in remote storage.
#[derive(Clone, Debug)]
pub struct RemoteState {
    pub log_start_offset: Offset,
    /// The offset of the first local record.
    pub next_offset: Offset,
    pub epochs: Vec<EpochEntry>,
    /// The producer snapshot at `next_offset`.
    pub producers: Vec<u8>,
}

impl LogView {
    pub fn of(log: &PartitionLog) -> Self {
        Self::of_snapshot(&LogSnapshot::of(log))
    }

    pub fn of_snapshot(log: &LogSnapshot) -> Self {
        let status = log.status();
        let local_start_offset = log.local_start_offset();
        let mut epochs = log.epochs.entries().to_vec();
        // The first local offsets have no epoch if they are a compaction gap or in an old message format.
        if let Some(first) = epochs.first_mut() {
            first.start_offset = first.start_offset.min(local_start_offset);
        }
        Self {
            config: log.config.clone(),
            log_start_offset: status.log_start_offset,
            local_start_offset,
            active_base_offset: log.segments.active_base_offset(),
            last_stable_offset: status.last_stable_offset,
            log_end_offset: status.log_end_offset,
            uploadable_end: status.last_stable_offset.min(status.recovery_point),
            uploaded_end: status.uploaded_end,
            epochs,
            needs_producers: status.has_derived_producers && status.log_start_offset < local_start_offset,
            dir: log.dir.clone(),
            sealed: log.segments.sealed().clone(),
            active_bytes: log.segments.active.size(),
            truncations: log.segments.truncations(),
        }
    }

    /// Records in `log` that remote storage has its local records below `end`, which allows local retention to delete them.
    /// Does nothing if the log was truncated after this view was taken.
    pub fn set_uploaded_end(&self, log: &mut PartitionLog, end: Offset) {
        if log.segments.truncations() == self.truncations && log.config.tiering.is_some() {
            log.uploaded_end = end.min(log.log_end_offset);
        }
    }

    /// Adds to `log` the epochs of its remote part that a lost leader epoch checkpoint had. Does nothing if the log was
    /// truncated after this view was taken.
    pub fn restore_epochs(&self, log: &mut PartitionLog, earlier: &[EpochEntry]) -> Result<()> {
        log.health.check()?;
        if log.segments.truncations() != self.truncations {
            return Ok(());
        }
        log.epochs.prepend(earlier);
        log.epochs.truncate_from_start(log.log_start_offset);
        log.epochs.write_if_dirty(&log.dir)
    }

    /// Returns the sealed segments that have offsets at or after `from`.
    pub fn sealed_from(&self, from: Offset) -> SegmentTotals {
        let segments = self.sealed.get(self.index_of(from)..).unwrap_or_default();
        SegmentTotals {
            count: segments.len() as u64,
            bytes: segments.iter().map(|segment| u64::from(segment.size())).sum(),
        }
    }

    /// Returns the size of the segments, including the active one, that have no offset below `from`.
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let sealed = self.sealed.iter().filter(|segment| segment.base_offset() >= from);
        let active = if self.active_base_offset >= from {
            self.active_bytes
        } else {
            0
        };
        sealed.map(|segment| u64::from(segment.size())).sum::<u64>() + u64::from(active)
    }

    /// Returns whether the segment that contains `from` is sealed and entirely below [`Self::uploadable_end`].
    pub fn is_uploadable(&self, from: Offset) -> bool {
        let index = self.index_of(from);
        index < self.sealed.len() && self.end_of(index) <= self.uploadable_end
    }

    /// Returns whether the segment that contains `from` is uploadable and has exceeded the copy lag (KIP-1241). May read the
    /// segment's time index.
    pub fn is_upload_due(&self, from: Offset, now: Timestamp) -> Result<bool> {
        let index = self.index_of(from);
        let (Some(tiering), Some(segment)) = (self.config.tiering, self.sealed.get(index)) else {
            return Ok(false);
        };
        if !tiering.is_copy_enabled || !self.is_uploadable(from) {
            return Ok(false);
        }
        let lag_ms = tiering.copy_lag_ms;
        let lag_bytes = tiering.copy_lag_bytes;
        let has_newer_bytes = u64::try_from(lag_bytes).is_ok_and(|lag| self.bytes_from(self.end_of(index)) >= lag);
        if has_newer_bytes || lag_ms == 0 || (lag_ms < 0 && lag_bytes < 0) {
            return Ok(true);
        }
        // A timestamp in the future must not keep the segment, and all later segments, on the disk.
        let age_ms = now.ms_since(segment.largest_timestamp(&self.dir)?);
        Ok(lag_ms > 0 && !(0..lag_ms).contains(&age_ms))
    }

    /// Returns the index of the first sealed segment that ends after `offset`.
    pub(super) fn index_of(&self, offset: Offset) -> usize {
        if offset >= self.active_base_offset {
            return self.sealed.len();
        }
        let after = self.sealed.partition_point(|segment| segment.base_offset() <= offset);
        after.saturating_sub(1)
    }

    pub(super) fn end_of(&self, index: usize) -> Offset {
        let next = self.sealed.get(index + 1);
        next.map_or(self.active_base_offset, |next| next.base_offset())
    }
}

impl LocalTransactions {
    pub fn of(log: &LogSnapshot) -> Result<Self> {
        Ok(Self {
            local_start_offset: log.local_start_offset(),
            dir: log.dir.clone(),
            sealed: log.segments.sealed().clone(),
            active: log.segments.active.transactions.entries(&log.dir)?.to_vec(),
        })
    }

    /// Adds to `found` the aborted transactions that overlap `from..upper`. Blocks on disk I/O.
    pub fn collect(&self, from: Offset, upper: Offset, found: &mut Vec<AbortedTxn>) -> Result<()> {
        for segment in self.sealed.iter() {
            if segment.transactions.collect(&self.dir, from, upper, found)? {
                return Ok(());
            }
        }
        transaction_index::collect(&self.active, from, upper, found);
        Ok(())
    }
}

impl RemoteState {
    /// Returns the state at the first segment of `log`, from which a future log in another directory starts. Blocks on disk
    /// I/O.
    pub fn at_first_segment(log: &PartitionLog) -> Result<Self> {
        Ok(Self {
            log_start_offset: log.log_start_offset,
            next_offset: log.segments.first_offset(),
            epochs: log.epochs.entries().to_vec(),
            producers: producer_snapshot::encode(&first_snapshot::read(log)?),
        })
    }

    /// Deletes all records of `log` and restarts it at `next_offset`.
    ///
    /// The segment at `next_offset` is created last. After a crash, the log therefore either has the complete state or is
    /// empty and ends at the log start offset, because startup discards epochs and snapshots that are past the log end.
    pub fn install(&self, log: &mut PartitionLog) -> Result<()> {
        if log.config.tiering.is_none() {
            return Err(LogError::InvalidRecord("the log is not tiered".to_owned()));
        }
        producer_snapshot::parse(&self.producers)
            .map_err(|reason| LogError::CorruptRecord(format!("invalid producer snapshot: {reason}")))?;
        log.truncate_fully_and_start_at(self.log_start_offset, TruncationReason::RemoteEnd(self.next_offset))?;
        if self.next_offset <= self.log_start_offset {
            return Ok(());
        }
        let prepared = self.write_files(log);
        if prepared.is_err() {
            log.epochs.clear();
            log.epochs.mark_truncated();
        }
        let next = log.health.fail_on_disk_error(prepared)?;
        let replaced = self.replace_segment(log, next);
        log.health.fail_on_any_error(replaced)?;
        log.assert_invariants("after restarting at the end of remote storage")
    }

    /// Writes the durable state of the new log, and returns its segment, whose files have temporary names.
    fn write_files(&self, log: &mut PartitionLog) -> Result<ActiveSegment> {
        log.topic_id_file.write(&log.dir, &mut log.flush_state)?;
        log.flush()?;
        for entry in self.epochs.iter().filter(|entry| entry.start_offset < self.next_offset) {
            log.epochs.assign(entry.epoch, entry.start_offset);
        }
        log.epochs.truncate_from_start(self.log_start_offset);
        log.epochs.write_if_dirty(&log.dir)?;
        log.snapshots.replace(&log.dir, self.next_offset, &self.producers)?;
        ActiveSegment::create_temporary(&log.dir, self.next_offset, log.dir.segment_options(&log.config))
    }

    fn replace_segment(&self, log: &mut PartitionLog, next: ActiveSegment) -> Result<()> {
        let empty = [self.log_start_offset];
        let offset = self.next_offset;
        log.deletions
            .delete_segments(&log.dir, &empty, &mut log.snapshots, &log.config)?;
        next.rename_to_final(&log.dir)?;
        *log.segments.active = next;
        log.flush_state.record_dir_change();
        log.flush_state.sync_dir(&log.dir)?;
        log.flush_state.reset_recovery_point(offset);
        (log.log_end_offset, log.high_watermark, log.uploaded_end) = (offset, offset, offset);
        log.restore_producers(offset)
    }
}
