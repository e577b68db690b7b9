//! The operations on a partition that concern its remote segments (KIP-405).

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Blocking, time};
use klamm_log::{
    EpochEntry, ListedOffset, LocalTransactions, LogError, LogSnapshot, LogStartReason, LogView, RemoteState,
    SnapshotReplay,
};
use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicIdPartition};

use super::{
    Access, BorrowedLog, Isolation, LogChanges, OffsetQuery, Partition, PartitionError, ReadFrom, ReadRequest,
    ReplicaState,
};
use crate::partition::remote_tier::{RemoteError, RemoteTier, TimeQuery};
use crate::partition::waiting::{Event, Events, Wake};

/// A partition as the remote log manager uses it.
#[derive(Clone, Debug)]
pub struct TieredReplica(pub Arc<Partition>);

/// A snapshot of a replica's log and role.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    pub log: LogView,
    /// The log start offset that survives a crash.
    pub checkpointed_start: Offset,
    pub leader_epoch: LeaderEpoch,
    pub is_leader: bool,
}

impl TieredReplica {
    pub fn id(&self) -> TopicIdPartition {
        id_of(&self.0)
    }

    /// Returns whether some of the log's records are only in remote storage.
    pub fn has_remote_records(&self) -> bool {
        self.0.inspect(|log| log.log_start_offset() < log.local_start_offset()) == Some(true)
    }

    /// Returns whether `offset` is before the first record on disk.
    pub fn is_remote(&self, offset: Offset) -> bool {
        self.0.inspect(|log| offset < log.local_start_offset()) == Some(true)
    }

    /// Returns `None` while the log is offline.
    pub fn view(&self) -> Option<ReplicaView> {
        let state = self.0.state.lock();
        let log = LogView::of_snapshot(state.log.as_ref()?);
        Some(ReplicaView {
            checkpointed_start: state.checkpointed_start.min(log.log_start_offset),
            log,
            leader_epoch: state.role.epoch(),
            is_leader: state.role.is_leader() && !state.slot.awaits_epoch_start(),
        })
    }

    /// Returns whether the replica has been the leader ever since `view` was taken. Its log was then not truncated.
    pub fn still_leads(&self, view: &ReplicaView) -> bool {
        self.0
            .state
            .lock()
            .check_role(ReadFrom::Leader, view.leader_epoch)
            .is_ok()
    }

    /// Records that remote storage has the local records below `end`, so that local retention may delete them.
    pub fn set_uploaded_end(&self, view: &ReplicaView, end: Offset) {
        let changes = LogChanges {
            uploaded_end: Some(Box::new((view.log.clone(), end))),
            ..LogChanges::default()
        };
        changes.submit(&mut self.0.state.lock());
    }

    /// Adds the epochs of the remote part, after the leader epoch checkpoint was lost.
    pub fn restore_epochs(
        &self,
        blocking: Blocking,
        view: &ReplicaView,
        earlier: &[EpochEntry],
    ) -> Result<(), PartitionError> {
        let restored = self.0.with_log(blocking, |log| view.log.restore_epochs(log, earlier));
        Ok(restored.ok_or(PartitionError::Offline)??)
    }

    /// Replaces a derived producer state with `replay`, or keeps it permanently for `None`.
    pub fn restore_producers(&self, blocking: Blocking, replay: Option<SnapshotReplay>) -> Result<(), PartitionError> {
        let restored = match replay {
            Some(mut replay) => {
                replay.add_sealed_segments()?;
                self.0.rewrite_indexes(blocking, |log| replay.install(log))
            }
            None => self.0.with_log(blocking, SnapshotReplay::abandon),
        };
        self.wake_consumers();
        Ok(restored.ok_or(PartitionError::Offline)??)
    }

    /// Advances the log start offset if the replica still leads in the epoch of `view`.
    pub fn advance_log_start(
        &self,
        blocking: Blocking,
        view: &ReplicaView,
        offset: Offset,
    ) -> Result<(), PartitionError> {
        let mut state = self
            .0
            .wait_for_log(blocking)
            .require_role(ReadFrom::Leader, view.leader_epoch)?;
        let reason = LogStartReason::RemoteRetention;
        state.change_idle_log(|log| log.increment_log_start_offset(offset.min(log.high_watermark()), reason))??;
        drop(state);
        self.0.waiting.wake(Event::Start);
        Ok(())
    }

    /// Makes a leader that has never had a record continue a log that was restored to remote storage.
    pub fn adopt(&self, blocking: Blocking, view: &ReplicaView, restored: &RemoteState) -> Result<(), PartitionError> {
        let state = self
            .0
            .wait_for_log(blocking)
            .require_role(ReadFrom::Leader, view.leader_epoch)?;
        let mut log = BorrowedLog::take(&self.0, state, Access::Truncate).ok_or(PartitionError::Offline)?;
        if log.log_end_offset() == Offset::ZERO {
            let installed = restored.install(&mut log);
            let end = log.log_end_offset();
            log.assign_epoch_start_offset(view.leader_epoch, end);
            installed?;
        }
        Ok(())
    }

    /// Returns the aborted transactions of the local segments. May read the active segment's transaction index.
    pub fn local_transactions(&self, blocking: Blocking) -> Result<LocalTransactions, PartitionError> {
        let log = self.0.wait_for_valid_snapshot(blocking).log()?.clone();
        Ok(LocalTransactions::of(&log)?)
    }

    /// Reports an error of a segment file, unless the file was merely deleted or a resource is temporarily exhausted.
    pub fn report(&self, error: LogError) {
        if !error.is_missing_file() && !error.is_shortage() {
            self.0.report(error);
        }
    }

    /// Wakes the consumers that wait for a download.
    pub fn wake_consumers(&self) {
        self.0.waiting.wake(Event::HighWatermark);
    }

    /// Waits until a read at `offset` no longer depends on a download, but no longer than `timeout`.
    pub async fn wait_for_download(&self, offset: Offset, timeout: Duration) {
        let request = ReadRequest {
            min_one_message: false,
            from: ReadFrom::AnyReplica,
            ..ReadRequest::new(offset, 0, Isolation::ReadUncommitted)
        };
        let wake = Wake::new();
        let _parked = self.0.park(&wake, Events::OF_CONSUMER);
        let downloaded = async {
            while self.is_remote(offset) && self.0.read(request).is_ok_and(|read| read.remote_wait_ms > 0) {
                // The end of a backoff or of the metadata replay wakes no request.
                let _ = time::timeout(DOWNLOAD_POLL_INTERVAL, wake.woken()).await;
            }
        };
        let _ = time::timeout(timeout, downloaded).await;
    }

    /// Completes a timestamp lookup with the records that are only in remote storage. `local` is the result of
    /// [`Partition::list_offset`], which must have finished: a segment that was deleted during that lookup is then searched here.
    pub async fn search_remote(
        &self,
        query: OffsetQuery,
        isolation: Isolation,
        local: Option<ListedOffset>,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        let (timestamp, wants_largest) = match query {
            OffsetQuery::At(timestamp) => (timestamp, false),
            // Kafka searches only the local records, so the store is needed only if it has a newer record.
            OffsetQuery::MaxTimestamp => (
                Timestamp(local.map_or(0, |local| local.timestamp.0.saturating_add(1).max(0))),
                true,
            ),
            _ => return Ok(local),
        };
        let search = {
            let state = self.0.state.lock();
            let log = state.log()?;
            if log.log_start_offset() == log.local_start_offset() {
                return Ok(local);
            }
            let query = TimeQuery {
                partition: self.id(),
                timestamp,
                wants_largest,
                offsets: log.log_start_offset()..log.local_start_offset().min(state.visible_end(isolation)?),
                epochs: log.epochs().entries().to_vec(),
            };
            remote_tier(&state)?.search(query)
        };
        Ok(search.await?.or(local))
    }
}

pub(crate) fn id_of(partition: &Partition) -> TopicIdPartition {
    TopicIdPartition {
        topic_id: partition.topic_id,
        partition: partition.name.partition,
    }
}

pub(super) fn remote_tier(state: &ReplicaState) -> Result<Arc<dyn RemoteTier>, RemoteError> {
    let removed = || RemoteError("the replica was removed".to_owned());
    state.tracking.as_ref().ok_or_else(removed)?.remote_tier().get()
}

/// Responds to the ListOffsets queries about the boundary between remote and local storage (KIP-1005, KIP-1023).
pub(super) fn boundary_offset(log: &LogSnapshot, query: OffsetQuery) -> ListedOffset {
    let start = log.log_start_offset();
    let local_start = log.local_start_offset();
    let uploaded_end = log.status().uploaded_end;
    let has_uploads = uploaded_end > Offset::ZERO;
    let offset = match query {
        OffsetQuery::EarliestLocal if start == local_start => return log.reader().earliest_offset(),
        OffsetQuery::EarliestLocal => local_start,
        OffsetQuery::LatestTiered if has_uploads => uploaded_end - 1,
        OffsetQuery::EarliestPendingUpload if has_uploads => uploaded_end.max(start),
        OffsetQuery::EarliestPendingUpload if log.config().tiering.is_some() && start == local_start => start,
        _ => Offset::UNKNOWN,
    };
    ListedOffset {
        offset,
        timestamp: Timestamp::NONE,
        leader_epoch: Some(log.epochs().epoch_for_offset(offset).unwrap_or(LeaderEpoch::NONE)),
    }
}

const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_millis(500);
