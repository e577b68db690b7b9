//! Offset lookups by timestamp and by leader epoch, and DeleteRecords.

use std::sync::Arc;

use klamm_log::{ActiveProducer, EpochEndOffset, ListedOffset, LogStartReason};
use klamm_metadata::LogSummary;
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::{Isolation, Partition, PartitionError, PendingWrite, ReadFrom, ReplicaState, Role};
use crate::partition::waiting::Event;

/// A ListOffsets query, with names for the special timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// -1: the end offset for the reader's isolation level.
    Latest,
    /// -2: the log start offset.
    Earliest,
    /// -3: the record with the highest timestamp (KIP-734).
    MaxTimestamp,
    /// -4: the first offset on disk (KIP-405).
    EarliestLocal,
    /// -5: the last offset in remote storage (KIP-1005).
    LatestTiered,
    /// -6: the first offset that is not in remote storage yet (KIP-1023).
    EarliestPendingUpload,
    /// The first record at or after this timestamp.
    At(Timestamp),
}

/// A replica's role and log range at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaStatus {
    pub is_leader: bool,
    pub leader_epoch: LeaderEpoch,
    /// The log start and end offsets are `None` while the log is offline.
    pub start: Option<Offset>,
    pub end: Option<Offset>,
}

impl Partition {
    pub fn status(&self) -> ReplicaStatus {
        let state = self.state.lock();
        ReplicaStatus {
            is_leader: state.role.is_leader(),
            leader_epoch: state.role.epoch(),
            start: state.log.as_ref().map(|log| log.log_start_offset()),
            end: state.log.as_ref().map(|log| log.log_end_offset()),
        }
    }

    pub(crate) fn is_in_sync_follower(&self) -> bool {
        matches!(&self.state.lock().role, Role::Follower(follower) if follower.is_in_isr())
    }

    /// Returns the requested offset, or `None` if no visible record matches. A timestamp lookup may read and decompress
    /// a lot of data, so run it on a disk thread. It covers only the local segments, and
    /// [`TieredReplica::search_remote`](super::TieredReplica::search_remote) completes it.
    pub fn list_offset(
        &self,
        query: OffsetQuery,
        isolation: Isolation,
        current_epoch: LeaderEpoch,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        self.list_offset_from(ReadFrom::Leader, query, isolation, current_epoch)
    }

    /// Like [`Self::list_offset`], but `from` specifies whether a follower may also serve the request.
    pub fn list_offset_from(
        &self,
        from: ReadFrom,
        query: OffsetQuery,
        isolation: Isolation,
        current_epoch: LeaderEpoch,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        let state = self.state.lock().require_role(from, current_epoch)?;
        let log = state.log()?;
        let timestamp = match query {
            OffsetQuery::Earliest => return Ok(Some(log.reader().earliest_offset())),
            // As in Kafka, a client gets no offset if no visible record waits for its upload.
            OffsetQuery::EarliestPendingUpload if isolation != Isolation::Replica => {
                let end = state.visible_end(isolation)?;
                return Ok(Some(super::tiered::boundary_offset(log, query)).filter(|found| found.offset < end));
            }
            OffsetQuery::EarliestLocal | OffsetQuery::LatestTiered | OffsetQuery::EarliestPendingUpload => {
                return Ok(Some(super::tiered::boundary_offset(log, query)));
            }
            OffsetQuery::Latest => {
                state.check_high_watermark(isolation)?;
                return Ok(Some(ListedOffset {
                    offset: state.visible_end(isolation)?,
                    timestamp: Timestamp::NONE,
                    leader_epoch: Some(state.role.epoch()),
                }));
            }
            OffsetQuery::MaxTimestamp => None,
            OffsetQuery::At(timestamp) => Some(timestamp),
        };
        drop(state);
        let (state, found) = loop {
            let state = self.state.lock().require_role(from, current_epoch)?;
            let (log, rewrites) = state.start_search()?;
            let lookup = log.reader().start_time_lookup(timestamp);
            drop(log);
            let found = lookup.and_then(|lookup| lookup.run());
            let state = self.state.lock().require_role(from, current_epoch)?;
            if state.finish_search(rewrites, found.is_err())? {
                break (state, found?);
            }
        };
        let end = state.visible_end(isolation)?;
        match found {
            Some(found) if found.offset < end => Ok(Some(found)),
            // No visible record matches, but the matching record may be above the high watermark of a new leader that has
            // not caught up yet. Return an error in that case.
            _ => state.check_high_watermark(isolation).map(|()| None),
        }
    }

    /// Returns the end offset of the largest epoch up to `epoch`, or `None` if the log has no such epoch (KIP-101,
    /// KIP-320).
    pub fn end_offset_for_epoch(
        &self,
        epoch: LeaderEpoch,
        current_epoch: LeaderEpoch,
    ) -> Result<Option<EpochEndOffset>, PartitionError> {
        let state = self.state.lock().require_role(ReadFrom::Leader, current_epoch)?;
        Ok(state.log()?.end_offset_for_epoch(epoch))
    }

    /// See [`klamm_log::LogSnapshot::was_compacted`].
    pub fn was_compacted(&self) -> bool {
        self.inspect(klamm_log::LogSnapshot::was_compacted) == Some(true)
    }

    /// Summarizes the log for an election. Returns `None` unless the log is online and in `current_epoch`, and no truncation is
    /// running.
    pub fn summarize_log(&self, current_epoch: LeaderEpoch) -> Option<LogSummary> {
        let state = self
            .state
            .lock()
            .require_role(ReadFrom::AnyReplica, current_epoch)
            .ok()?;
        let log = state
            .log
            .as_ref()
            .filter(|log| !log.status().is_failed && !state.slot.is_truncating())?;
        let end = log.log_end_offset();
        let epochs = log
            .epochs()
            .entries()
            .iter()
            .map(|entry| (entry.epoch, entry.start_offset));
        Some(LogSummary::new(end, epochs).with_start(log.log_start_offset()))
    }

    /// Returns the log start offset, or `None` while the log is offline.
    pub fn log_start_offset(&self) -> Option<Offset> {
        self.state.lock().log().ok().map(|log| log.log_start_offset())
    }

    /// Returns the log end offset, or `None` while the log is offline.
    pub fn log_end_offset(&self) -> Option<Offset> {
        self.state.lock().log().ok().map(|log| log.log_end_offset())
    }

    /// Advances the log start offset to `before`, or to the high watermark for `None`. The result is the new start offset
    /// (KIP-107).
    pub fn delete_records(self: &Arc<Self>, before: Option<Offset>) -> PendingWrite<Offset> {
        PendingWrite::in_memory(self, move |partition, mut state| {
            let start = state.delete_records(before)?;
            drop(state);
            partition.waiting.wake(Event::Start);
            Ok(start)
        })
    }

    /// Lists the partition's active producers (KIP-664). Works on any replica.
    pub fn active_producers(self: &Arc<Self>) -> PendingWrite<Vec<ActiveProducer>> {
        PendingWrite::in_memory(self, |_, state| {
            state.check_role(ReadFrom::AnyReplica, LeaderEpoch::NONE)?;
            Ok(state.idle_log()?.producers().describe())
        })
    }
}

impl ReplicaState {
    fn delete_records(&mut self, before: Option<Offset>) -> Result<Offset, PartitionError> {
        self.check_role(ReadFrom::Leader, LeaderEpoch::NONE)?;
        if self.config.is_read_only() {
            return Err(PartitionError::ReadOnlyMirror);
        }
        if !self.config.allows_delete_records {
            return Err(PartitionError::DeletionNotAllowed);
        }
        let log = self.log()?;
        let high_watermark = log.high_watermark();
        let before = before.unwrap_or(high_watermark);
        if before < Offset::ZERO || before > high_watermark {
            return Err(PartitionError::OffsetOutOfRange {
                requested: before,
                start: log.log_start_offset(),
                end: high_watermark,
            });
        }
        self.change_idle_log(|log| log.increment_log_start_offset(before, LogStartReason::DeleteRecords))??;
        Ok(self.log()?.log_start_offset())
    }

    pub(super) fn visible_end(&self, isolation: Isolation) -> Result<Offset, PartitionError> {
        let log = self.log()?;
        Ok(match isolation {
            Isolation::ReadUncommitted => log.high_watermark(),
            Isolation::ReadCommitted => log.status().last_stable_offset,
            Isolation::Replica => log.log_end_offset(),
        })
    }

    /// Fails while a new leader's high watermark may be too low, because a client must never see offsets decrease.
    fn check_high_watermark(&self, isolation: Isolation) -> Result<(), PartitionError> {
        if isolation != Isolation::Replica && self.role.leader()?.epoch_start() > self.log()?.high_watermark() {
            return Err(PartitionError::OffsetNotAvailable);
        }
        Ok(())
    }
}
