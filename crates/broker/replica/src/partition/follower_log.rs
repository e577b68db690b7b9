//! The changes of a follower's log other than appends: truncations, restarts and the mark of a compaction gap.

use klamm_io::Blocking;
use klamm_log::{CompactionGaps, PartitionLog, RemoteState, TruncationReason};
use klamm_types::Offset;

use super::follow::{LeaderOffsets, fetch_offset};
use super::{Access, BorrowedLog, FetchPosition, Partition, PartitionError, Role};

/// Changes a follower's log, fenced by the position of the fetch that caused the change, because two fetchers can briefly
/// have the same partition. A change does nothing unless the follower is still at that position, and
/// returns `true` if the log checkpoints must be written.
pub(crate) struct FollowerLog<'a> {
    pub(super) partition: &'a Partition,
    pub(super) position: FetchPosition,
}

/// Whether a change replaces the whole log, so that the checkpointed log start offset no longer applies.
#[derive(Clone, Copy)]
enum Restart {
    Yes,
    No,
}

impl FollowerLog<'_> {
    /// Returns whether a change would currently take effect.
    pub(crate) fn is_at_position(&self) -> bool {
        let state = self.partition.state.lock();
        let position = (self.position.offset, self.position.last_epoch);
        matches!(&state.role, Role::Follower(follower) if follower.epoch() == self.position.leader_epoch)
            && state.log.as_ref().is_some_and(|log| fetch_offset(log) == position)
    }

    /// Truncates the log to `offset`.
    pub(crate) fn truncate(
        &self,
        blocking: Blocking,
        offset: Offset,
        reason: TruncationReason,
    ) -> Result<bool, PartitionError> {
        self.change(blocking, Restart::No, |log, _| {
            let high_watermark = log.high_watermark();
            if offset < high_watermark {
                tracing::warn!(
                    target: "kafka.cluster.Partition",
                    "Truncating {} to offset {offset} below high watermark {high_watermark}", self.partition.name
                );
            }
            log.truncate_to(offset, reason)?;
            Ok(())
        })
    }

    /// Replaces the log's contents with `records`. Used when the log end offset falls inside the first fetched batch
    /// and the leader has deleted all records that this log holds.
    pub(crate) fn append_around_start(&self, blocking: Blocking, records: &[u8]) -> Result<bool, PartitionError> {
        self.change(blocking, Restart::Yes, |log, offsets| {
            log.append_across_log_start(records, self.position.leader_epoch)?;
            // Apply the high watermark from the same fetch response now, because a leader does not send an unchanged high
            // watermark again.
            offsets.apply(log).map(drop)
        })
    }

    /// Truncates the log fully and restarts it at the leader's log start offset.
    pub(crate) fn truncate_fully(&self, blocking: Blocking, offset: Offset) -> Result<bool, PartitionError> {
        let reason = TruncationReason::LeaderStart(offset);
        self.change(blocking, Restart::Yes, |log, _| {
            log.truncate_fully_and_start_at(offset, reason)
        })
    }

    /// Restarts the log after the records that are in remote storage. Always returns `true`, because
    /// the checkpointed offsets belong to the old log.
    pub(crate) fn restart_after_remote(
        &self,
        blocking: Blocking,
        remote: &RemoteState,
    ) -> Result<bool, PartitionError> {
        self.change(blocking, Restart::Yes, |log, _| remote.install(log))?;
        Ok(true)
    }

    /// Marks the log as needing a reconciliation.
    pub(crate) fn mark_gap(&self, blocking: Blocking) -> Result<bool, PartitionError> {
        self.change(blocking, Restart::No, |log, _| CompactionGaps::mark(log))
    }

    /// Applies `change` and returns `true` if it lowered the recovery point or the log start offset. The lower offsets must
    /// be checkpointed before the next append, or crash recovery would treat new records below the old offsets as durable
    /// or as deleted.
    fn change(
        &self,
        blocking: Blocking,
        restart: Restart,
        change: impl FnOnce(&mut PartitionLog, LeaderOffsets) -> klamm_log::Result<()>,
    ) -> Result<bool, PartitionError> {
        let mut state = self.partition.wait_for_log(blocking);
        let FetchPosition {
            leader_epoch,
            offset,
            last_epoch,
            ..
        } = self.position;
        if state
            .log
            .as_ref()
            .is_some_and(|log| fetch_offset(log) != (offset, last_epoch))
        {
            return Ok(false);
        }
        let offsets = match &mut state.role {
            Role::Follower(follower) if follower.epoch() == leader_epoch => {
                // The limit may rest on a divergence that the change removes.
                follower.set_fetch_limit(Offset::ZERO);
                LeaderOffsets::of(follower, Offset::ZERO)
            }
            _ => return Ok(false),
        };
        let mut log = BorrowedLog::take(self.partition, state, Access::Truncate).ok_or(PartitionError::Offline)?;
        let start_before = log.log_start_offset();
        let durable_before = log.recovery_point();
        let changed = change(&mut log, offsets);
        let start = log.log_start_offset();
        let durable = log.recovery_point();
        let mut state = log.give_back();
        state.checkpointed_start = match restart {
            Restart::Yes => Offset::ZERO,
            Restart::No => state.checkpointed_start.min(start),
        };
        if state.checkpointed_start < start {
            state.request_log_start_checkpoint();
        }
        changed?;
        Ok(durable < durable_before || start < start_before)
    }
}
