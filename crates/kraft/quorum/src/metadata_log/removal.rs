//! Every truncation and deletion in the metadata log's directory. Each takes a [`RemovalReason`], and logs it.

use std::fmt;
use std::path::Path;

use klamm_log::{LogError, LogStartReason, TruncationReason};
use klamm_raft::{LeaderAndEpoch, OffsetAndEpoch};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp};
use tracing::{info, warn};

use super::MetadataLog;
use crate::error::QuorumError;
use crate::snapshot::SnapshotStage;

/// The reason why records or a snapshot may be removed, with its evidence.
#[derive(Debug)]
pub(super) enum RemovalReason<'a> {
    Diverged {
        leader: LeaderAndEpoch,
        committed: Offset,
    },
    FailedAppend(&'a LogError),
    Gap {
        offset: Offset,
    },
    /// The synced snapshot with this ID is ahead of the log.
    Superseded(OffsetAndEpoch),
    /// No intact snapshot reaches this log start offset, on a node that never votes.
    NoSnapshot(Offset),
    RetentionSize {
        size_bytes: u64,
        limit: u64,
    },
    RetentionTime {
        age_ms: i64,
        limit: i64,
    },
    BeforeLogStart(Offset),
    Corrupt(&'a QuorumError),
    Unfinished,
}

impl MetadataLog {
    /// Truncates the log to the batch boundary where it diverges from the leader's.
    pub(crate) fn truncate_to(&mut self, offset: Offset, leader: LeaderAndEpoch) -> Result<(), QuorumError> {
        let committed = self.committed();
        if offset < committed {
            return Err(self.conflict(format!(
                "the leader's log diverges at offset {offset}, below the high watermark {committed}"
            )));
        }
        self.truncate_end(offset, &RemovalReason::Diverged { leader, committed })?;
        assert_eq!(
            self.log.log_end_offset(),
            offset,
            "the log was truncated in the middle of a batch"
        );
        Ok(())
    }

    /// Applies retention below the high watermark and returns the new log start offset.
    pub(crate) fn clean(&mut self, now: Timestamp, high_watermark: Offset) -> Result<Offset, QuorumError> {
        if high_watermark < self.log.log_start_offset() {
            // The log was replaced by a snapshot, and Raft has not been notified yet.
            return Ok(self.log.log_start_offset());
        }
        self.log.set_high_watermark(high_watermark);
        while let Some(next) = self.snapshots.keys().nth(1).copied()
            && let Some(reason) = self.check_retention(now)?
        {
            info!(start = next.offset.0, %reason, "advancing the start offset of the metadata log to a snapshot");
            self.log
                .increment_log_start_offset(next.offset, LogStartReason::Snapshot(next.offset))?;
            self.delete_snapshots_where(|id| id < next, &reason)?;
        }
        self.log.delete_old_segments()?;
        self.log.take_due_files().remove()?;
        match self.mark_durable() {
            // If the node is out of disk space or file descriptors, leave the recovery point to be persisted by the next
            // retention check.
            Err(error) if error.is_shortage() => {}
            marked => marked?,
        }
        Ok(self.start_offset())
    }

    /// Returns the retention limit that allows the oldest snapshot to be deleted, if there is one.
    fn check_retention(&self, now: Timestamp) -> Result<Option<RemovalReason<'static>>, QuorumError> {
        let size_bytes = self.log.size_bytes() + self.snapshots.values().sum::<u64>();
        if let Ok(limit) = u64::try_from(self.config.retention_bytes)
            && size_bytes > limit
        {
            return Ok(Some(RemovalReason::RetentionSize { size_bytes, limit }));
        }
        let limit = self.config.retention_ms;
        let Some(oldest) = self.snapshots.keys().next().filter(|_| limit >= 0) else {
            return Ok(None);
        };
        let age_ms = now.ms_since(self.open_snapshot(*oldest)?.read_header()?.last_contained_log_timestamp);
        Ok((age_ms > limit).then_some(RemovalReason::RetentionTime { age_ms, limit }))
    }

    /// Deletes corrupt snapshots. A voter deletes a corrupt snapshot only if the log or an older snapshot still has the
    /// same records.
    pub(super) fn delete_corrupt_snapshots(&mut self) -> Result<(), QuorumError> {
        let start = self.start_offset();
        while let Some(id) = self.latest_snapshot().filter(|id| id.offset >= start) {
            let corruption = match self.open_snapshot(id)?.verify() {
                Ok(()) => return Ok(()),
                Err(error @ QuorumError::Snapshot { .. }) => error,
                Err(error) => return Err(error),
            };
            let is_in_log = start == Offset::ZERO && id.offset > Offset::ZERO && id.offset <= self.log.log_end_offset();
            let has_older = self.snapshots.range(..id).any(|(older, _)| older.offset >= start);
            if self.may_vote && !is_in_log && !has_older {
                return Err(corruption);
            }
            self.delete_snapshot(id, &RemovalReason::Corrupt(&corruption))?;
        }
        if start > Offset::ZERO && !self.may_vote {
            self.delete_snapshots_before_start()?;
            self.reset_to(Offset::ZERO, &RemovalReason::NoSnapshot(start))?;
        }
        Ok(())
    }

    pub(super) fn delete_snapshots_before_start(&mut self) -> Result<(), QuorumError> {
        let start = self.start_offset();
        self.delete_snapshots_where(|id| id.offset < start, &RemovalReason::BeforeLogStart(start))
    }

    /// Restarts the log at the end of the latest snapshot if the snapshot is ahead of the log. This happens after a crash
    /// between fetching a snapshot and truncating the log.
    pub(super) fn start_after_snapshot(&mut self) -> Result<(), QuorumError> {
        let Some(id) = self.latest_snapshot() else {
            return Ok(());
        };
        let epoch = self.log.epochs().latest_epoch().unwrap_or(LeaderEpoch(0));
        let is_ahead = id.epoch > epoch || (id.epoch == epoch && id.offset > self.log.log_end_offset());
        if is_ahead {
            let reason = RemovalReason::Superseded(id);
            self.reset_to(id.offset, &reason)?;
            self.delete_snapshots_where(|older| older < id, &reason)?;
        }
        Ok(())
    }

    /// Empties the log and restarts it at `offset`, which is 0 or the end of a snapshot on disk.
    fn reset_to(&mut self, offset: Offset, reason: &RemovalReason<'_>) -> Result<(), QuorumError> {
        // Truncate the end first, so that a crash at any point leaves no segment that starts after the snapshot.
        self.truncate_end(offset, reason)?;
        reason.log(format_args!("restarting the metadata log at offset {offset}"));
        self.log.truncate_fully_and_start_at(offset, TruncationReason::Quorum)?;
        self.log.flush()?;
        Ok(())
    }

    /// Truncates the log. This is the only function that decreases the log end offset. It lowers the recovery point first,
    /// because a voter whose log ends below the recovery point has lost acknowledged data and refuses to start.
    pub(super) fn truncate_end(&mut self, offset: Offset, reason: &RemovalReason<'_>) -> Result<(), QuorumError> {
        let end = self.log.log_end_offset();
        if offset < end {
            reason.log(format_args!(
                "truncating the metadata log from offset {end} to {offset}"
            ));
        }
        self.recovery_point.lower(offset)?;
        self.log.truncate_to(offset, TruncationReason::Quorum)?;
        Ok(())
    }

    fn delete_snapshots_where(
        &mut self,
        is_selected: impl Fn(OffsetAndEpoch) -> bool,
        reason: &RemovalReason<'_>,
    ) -> Result<(), QuorumError> {
        let selected = Vec::from_iter(self.snapshots.keys().copied().filter(|id| is_selected(*id)));
        selected.into_iter().try_for_each(|id| self.delete_snapshot(id, reason))
    }

    pub(super) fn delete_snapshot(
        &mut self,
        id: OffsetAndEpoch,
        reason: &RemovalReason<'_>,
    ) -> Result<(), QuorumError> {
        self.snapshots.remove(&id);
        self.delete_snapshot_file(&self.snapshot_path(id, SnapshotStage::Complete), reason)
    }

    pub(super) fn delete_snapshot_file(&self, path: &Path, reason: &RemovalReason<'_>) -> Result<(), QuorumError> {
        reason.log(format_args!("deleting the metadata snapshot {}", path.display()));
        Ok(self.disk.remove_file(path)?)
    }
}

impl RemovalReason<'_> {
    fn log(&self, action: fmt::Arguments<'_>) {
        if matches!(self, Self::Gap { .. } | Self::NoSnapshot(_) | Self::Corrupt(_)) {
            warn!(reason = %self, "{action}");
        } else {
            info!(reason = %self, "{action}");
        }
    }
}

impl fmt::Display for RemovalReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged { leader, committed } => write!(
                f,
                "leader {} of epoch {} does not have these records, and the high watermark is {committed}",
                leader.leader.unwrap_or(NodeId::NONE),
                leader.epoch
            ),
            Self::FailedAppend(error) => write!(f, "an append failed and will be repeated: {error}"),
            Self::Gap { offset } => write!(f, "the log has a gap or an out-of-order epoch at offset {offset}"),
            Self::Superseded(id) => write!(f, "the snapshot {}-{} is ahead of the log", id.offset, id.epoch),
            Self::NoSnapshot(start) => write!(f, "no intact snapshot reaches the log start offset {start}"),
            Self::RetentionSize { size_bytes, limit } => {
                write!(f, "{size_bytes} bytes exceed metadata.max.retention.bytes={limit}")
            }
            Self::RetentionTime { age_ms, limit } => {
                write!(
                    f,
                    "the oldest snapshot's age of {age_ms} ms exceeds metadata.max.retention.ms={limit}"
                )
            }
            Self::BeforeLogStart(start) => write!(f, "the snapshot ends before the log start offset {start}"),
            Self::Corrupt(error) => write!(f, "the snapshot is corrupt or incomplete: {error}"),
            Self::Unfinished => f.write_str("the file's suffix marks an abandoned write or deletion"),
        }
    }
}
