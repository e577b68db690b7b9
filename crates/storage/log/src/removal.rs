//! The reasons for which a log gives up records, with their evidence (decision 24).
//!
//! Advancing the log start offset, truncating and deleting segments each require a reason. The log checks the evidence
//! against its own state, and then logs and counts the step. No reason has a default value.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::sync::{Mutex, PoisonError};

use klamm_types::{Offset, Uuid};

use crate::leader_epochs::EpochEndOffset;
use crate::partition_log::PartitionLog;

/// A reason for a destructive step. Its text completes the sentence "... because".
pub trait RemovalReason: Display {
    /// The value of the `step` label in metrics.
    const STEP: &str;

    /// Returns the value of the `reason` label in metrics.
    fn label(&self) -> &'static str;
}

/// The number of destructive steps so far, with one entry for each kind of step and reason.
#[derive(Debug, Default)]
pub struct RemovalCounts(Mutex<BTreeMap<(&'static str, &'static str), u64>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStartReason {
    DeleteRecords,
    /// The leader has reported this log start offset.
    LeaderStart(Offset),
    /// The mirrored part of the source partition starts at this offset.
    MirrorSourceStart(Offset),
    /// Retention deletes the local segments before the new offset.
    Retention,
    /// The remote log manager has proven that the remote segments before the new offset have expired.
    RemoteRetention,
    /// The topic's own configuration no longer enables tiered storage.
    TieringDisabled,
    /// A snapshot of the metadata log ends at this offset.
    Snapshot(Offset),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TruncationReason {
    /// The leader has reported the end of the last epoch that both logs may share.
    Diverged(EpochEndOffset),
    /// The leader has reported this log end offset.
    LeaderEnd(Offset),
    /// The leader has reported this log start offset, and the log cannot continue from there.
    LeaderStart(Offset),
    /// Remote storage has the log's records up to this offset.
    RemoteEnd(Offset),
    /// Recovery found an invalid batch at this offset, or the end of an incomplete segment.
    InvalidBatch(Offset),
    /// The whole log is below this checkpointed log start offset.
    CheckpointedStart(Offset),
    /// The metadata log has checked the truncation against the offset that it knows to be committed.
    Quorum,
}

/// The reason for deleting the oldest segments. The log derives their number from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentReason {
    BelowLogStart(Offset),
    RetentionBytes(i64),
    RetentionMs(i64),
    LocalRetention { uploaded_end: Offset },
}

impl RemovalCounts {
    pub fn record<R: RemovalReason>(&self, reason: &R) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry((R::STEP, reason.label())).or_default() += 1;
    }

    /// Returns the count for each step and reason that has occurred.
    pub fn list(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl LogStartReason {
    /// Returns whether the evidence allows `log` to start at `offset`.
    pub(crate) fn justifies(self, log: &PartitionLog, offset: Offset) -> bool {
        let config = log.config();
        match self {
            Self::DeleteRecords => !is_metadata_log(log),
            Self::LeaderStart(start) | Self::MirrorSourceStart(start) => offset <= start,
            Self::Retention => config.is_delete && config.copying().is_none(),
            Self::RemoteRetention => config.tiering.is_some(),
            Self::TieringDisabled => config.tiering.is_none() && offset <= log.local_start_offset(),
            Self::Snapshot(end) => is_metadata_log(log) && offset <= end,
        }
    }
}

impl TruncationReason {
    /// Returns whether the evidence allows removing the records of `log` from `offset` on.
    pub(crate) fn justifies_end(self, log: &PartitionLog, offset: Offset) -> bool {
        match self {
            Self::Diverged(leader) => {
                let own = log.end_offset_for_epoch(leader.epoch).unwrap_or(leader);
                leader.end_offset >= Offset::ZERO && offset >= leader.end_offset.min(own.end_offset)
            }
            Self::LeaderEnd(end) => end >= Offset::ZERO && offset >= end,
            Self::InvalidBatch(at) => offset >= at,
            Self::Quorum => is_metadata_log(log),
            Self::LeaderStart(_) | Self::RemoteEnd(_) | Self::CheckpointedStart(_) => false,
        }
    }

    /// Returns whether the evidence allows removing all records of `log` and restarting it at `offset`.
    pub(crate) fn justifies_restart(self, log: &PartitionLog, offset: Offset) -> bool {
        let log_end = log.log_end_offset();
        match self {
            Self::LeaderStart(start) => offset <= start && !(log.log_start_offset()..log_end).contains(&start),
            Self::RemoteEnd(end) => log.config().tiering.is_some() && offset <= end,
            Self::CheckpointedStart(start) => offset == start,
            Self::Quorum => is_metadata_log(log),
            Self::Diverged(_) | Self::LeaderEnd(_) | Self::InvalidBatch(_) => false,
        }
    }
}

fn is_metadata_log(log: &PartitionLog) -> bool {
    log.topic_id() == Some(Uuid::METADATA_TOPIC)
}

impl RemovalReason for LogStartReason {
    const STEP: &str = "advance-log-start";

    fn label(&self) -> &'static str {
        match self {
            Self::DeleteRecords => "delete-records",
            Self::LeaderStart(_) => "leader-start",
            Self::MirrorSourceStart(_) => "mirror-source-start",
            Self::Retention => "retention",
            Self::RemoteRetention => "remote-retention",
            Self::TieringDisabled => "tiering-disabled",
            Self::Snapshot(_) => "snapshot",
        }
    }
}

impl Display for LogStartReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeleteRecords => f.write_str("of a DeleteRecords request"),
            Self::MirrorSourceStart(start) => write!(f, "the mirror's source starts at {start}"),
            Self::LeaderStart(start) => write!(f, "the leader's log starts at offset {start}"),
            Self::Retention => f.write_str("of retention"),
            Self::RemoteRetention => f.write_str("of the retention of remote segments"),
            Self::TieringDisabled => f.write_str("the topic has remote.storage.enable=false"),
            Self::Snapshot(end) => write!(f, "a snapshot ends at offset {end}"),
        }
    }
}

impl RemovalReason for TruncationReason {
    const STEP: &str = "truncate";

    fn label(&self) -> &'static str {
        match self {
            Self::Diverged(_) => "diverged",
            Self::LeaderEnd(_) => "leader-end",
            Self::LeaderStart(_) => "leader-start",
            Self::RemoteEnd(_) => "remote-end",
            Self::InvalidBatch(_) => "invalid-batch",
            Self::CheckpointedStart(_) => "checkpointed-start",
            Self::Quorum => "quorum",
        }
    }
}

impl Display for TruncationReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged(EpochEndOffset { epoch, end_offset }) => {
                write!(f, "the leader's epoch {epoch} ends at offset {end_offset}")
            }
            Self::LeaderEnd(end) => write!(f, "the leader's log ends at offset {end}"),
            Self::LeaderStart(start) => write!(f, "the leader's log starts at offset {start}"),
            Self::RemoteEnd(end) => write!(f, "remote storage has the records before offset {end}"),
            Self::InvalidBatch(at) => write!(f, "recovery found an invalid batch at offset {at}"),
            Self::CheckpointedStart(start) => write!(f, "it ends below its checkpointed log start offset {start}"),
            Self::Quorum => f.write_str("the metadata quorum replaces these records"),
        }
    }
}

impl RemovalReason for SegmentReason {
    const STEP: &str = "delete-segments";

    fn label(&self) -> &'static str {
        match self {
            Self::BelowLogStart(_) => "below-log-start",
            Self::RetentionBytes(_) => "retention-bytes",
            Self::RetentionMs(_) => "retention-ms",
            Self::LocalRetention { .. } => "local-retention",
        }
    }
}

impl Display for SegmentReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::BelowLogStart(start) => write!(f, "of the log start offset {start}"),
            Self::RetentionBytes(bytes) => write!(f, "of retention.bytes={bytes}"),
            Self::RetentionMs(ms) => write!(f, "of retention.ms={ms}"),
            Self::LocalRetention { uploaded_end } => {
                write!(
                    f,
                    "of the local retention, with uploads up to at least offset {uploaded_end}"
                )
            }
        }
    }
}
