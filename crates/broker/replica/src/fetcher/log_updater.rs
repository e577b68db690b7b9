//! Applies one partition's part of a fetch response to its log.

use std::sync::Arc;

use klamm_client::Connection;
use klamm_config::keys;
use klamm_io::Blocking;
use klamm_log::{EpochEndOffset, LogError, TruncationReason};
use klamm_protocol::Records;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use super::Fetchers;
use super::leader_offsets::LeaderOffsets;
use crate::fetcher::fetcher_table::FetcherId;
use crate::partition::{FetchPosition, FetchedRecords, FollowerStep, Partition, PartitionError, PendingTruncation};

pub(super) struct LogUpdater<'f> {
    pub(super) fetchers: &'f Fetchers,
    pub(super) id: FetcherId,
    pub(super) connection: Option<&'f Connection>,
}

/// The result of processing one partition of a fetch response.
pub(super) enum Outcome {
    Done,
    /// All local records are now committed, and the next fetch is unchanged.
    Committed,
    /// The log was truncated below its checkpointed offsets, so the checkpoints must be rewritten.
    Truncated(PendingTruncation),
    /// The partition must back off before it is fetched again.
    Pause,
}

impl LogUpdater<'_> {
    pub(super) async fn apply(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        data: &PartitionData,
    ) -> Outcome {
        if PendingTruncation::exists_for(partition) {
            return Outcome::Pause;
        }
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE => return self.reset(partition, position).await,
            ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => return self.restart_after_remote(partition, position).await,
            code => {
                tracing::debug!(
                    partition = %partition.name(), leader = %self.id.leader, %code,
                    "cannot fetch the partition from the leader"
                );
                return Outcome::Pause;
            }
        }
        let fetched = read_fetched(position, data);
        if partition.try_commit_fetched(self.id.leader, &fetched, &*self.fetchers.context.io.clock) {
            return Outcome::Committed;
        }
        self.fetchers
            .count_fetched(partition, self.id.kind, fetched.records.len() as u64);
        let appended = partition.append_fetched(&fetched, &self.fetchers.context.io.clock);
        match appended.result().await {
            Ok(FollowerStep::Append | FollowerStep::Retry) => Outcome::Done,
            Ok(FollowerStep::MarkGap) => {
                self.on_disk(partition, move |blocking, partition| {
                    partition.follower_log(position).mark_gap(blocking)
                })
                .await
            }
            Ok(FollowerStep::AppendAroundStart) => {
                let records = fetched.records.to_vec();
                let append = move |blocking, partition: &Partition| {
                    partition.follower_log(position).append_around_start(blocking, &records)
                };
                self.on_disk(partition, append).await
            }
            Ok(FollowerStep::Truncate(offset, reason)) => {
                if fetched.diverging.is_some() {
                    tracing::info!(
                        target: "kafka.server.ReplicaFetcherThread",
                        "Truncating partition {} to {offset} due to leader epoch {} which ends at {}",
                        partition.name(), data.diverging_epoch.epoch, data.diverging_epoch.end_offset
                    );
                }
                self.truncate(partition, position, (offset, reason), fetched.log_start)
                    .await
            }
            Err(error) => self.handle_error(partition, &error),
        }
    }

    /// Handles `OFFSET_OUT_OF_RANGE`: the leader's log ends before the local log end offset, or starts after it.
    async fn reset(&self, partition: &Arc<Partition>, position: FetchPosition) -> Outcome {
        let Some(leader_end) = self.leader(partition, position).log_end().await else {
            return Outcome::Pause;
        };
        if leader_end < position.offset {
            tracing::warn!(
                target: "kafka.server.ReplicaFetcherThread",
                "Reset fetch offset for partition {} from {} to current leader's latest offset {leader_end}",
                partition.name(), position.offset
            );
            let reason = TruncationReason::LeaderEnd(leader_end);
            return self
                .truncate(partition, position, (leader_end, reason), Offset::UNKNOWN)
                .await;
        }
        let Some(leader_start) = self.leader(partition, position).log_start().await else {
            return Outcome::Pause;
        };
        if leader_start <= position.offset {
            // The leader's log has grown in the meantime.
            return Outcome::Pause;
        }
        tracing::warn!(
            target: "kafka.server.ReplicaFetcherThread",
            "Truncate fully and reset fetch offset for partition {} from {} to the current leader's start offset \
             {leader_start} because the local replica's end offset is smaller than the current leader's start offsets.",
            partition.name(), position.offset
        );
        let truncate_fully = move |blocking, partition: &Partition| {
            partition.follower_log(position).truncate_fully(blocking, leader_start)
        };
        self.on_disk(partition, truncate_fully).await
    }

    async fn truncate(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        (offset, reason): (Offset, TruncationReason),
        leader_start: Offset,
    ) -> Outcome {
        let set_aside = self.fetchers.set_aside.clone();
        let truncate = move |blocking, partition: &Partition| {
            set_aside.copy_tail(blocking, partition, position, offset, leader_start);
            partition.follower_log(position).truncate(blocking, offset, reason)
        };
        self.on_disk(partition, truncate).await
    }

    /// Handles `OFFSET_MOVED_TO_TIERED_STORAGE` by restarting the log at the end of a remote segment. The partition backs off
    /// while that segment's state is downloaded, so that a slow store does not delay the other partitions.
    async fn restart_after_remote(&self, partition: &Arc<Partition>, position: FetchPosition) -> Outcome {
        let is_new = partition.inspect(|log| log.config().tiering.map(|_| log.is_empty()));
        let (Some(is_new), Ok(tier)) = (is_new.flatten(), self.fetchers.context.work.remote_tier.get()) else {
            return Outcome::Pause;
        };
        let skips_uploaded = is_new
            && self
                .fetchers
                .context
                .config()
                .get(keys::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE);
        let Some(state) = self
            .leader(partition, position)
            .remote_state(&tier, skips_uploaded)
            .await
        else {
            return Outcome::Pause;
        };
        let restart = move |blocking, partition: &Partition| {
            partition.follower_log(position).restart_after_remote(blocking, &state)
        };
        self.on_disk(partition, restart).await
    }

    fn leader<'a>(&'a self, partition: &'a Partition, position: FetchPosition) -> LeaderOffsets<'a> {
        LeaderOffsets {
            connection: self.connection,
            node_id: self.fetchers.context.node_id,
            partition,
            leader_epoch: position.leader_epoch,
        }
    }

    /// Runs a change to the partition's files on a disk thread.
    async fn on_disk(
        &self,
        partition: &Arc<Partition>,
        change: impl FnOnce(Blocking, &Partition) -> Result<bool, PartitionError> + Send + 'static,
    ) -> Outcome {
        let pending = PendingTruncation::start(partition);
        let changed = partition.clone();
        let done = self
            .fetchers
            .context
            .run_on_disk_of(partition, move |blocking| change(blocking, &changed))
            .await;
        match done {
            Ok(true) => Outcome::Truncated(pending),
            Ok(false) => Outcome::Done,
            Err(error) => self.handle_error(partition, &error),
        }
    }

    fn handle_error(&self, partition: &Partition, error: &PartitionError) -> Outcome {
        if let PartitionError::Offline
        | PartitionError::DiskFull
        | PartitionError::SlowDisk
        | PartitionError::Log(LogError::OutOfSpace { .. }) = error
        {
            // Back off without logging an error, because other components already log deletions and disk problems.
            return Outcome::Pause;
        }
        tracing::error!(
            target: "kafka.server.ReplicaFetcherThread",
            "Error while processing data for partition {}: {error}", partition.name()
        );
        if let PartitionError::Log(error) = error {
            self.fetchers.failures.log_failed(partition, error);
        }
        Outcome::Pause
    }
}

fn read_fetched(position: FetchPosition, data: &PartitionData) -> FetchedRecords<'_> {
    let diverging_epoch = &data.diverging_epoch;
    FetchedRecords {
        position,
        diverging: (diverging_epoch.epoch >= 0 || diverging_epoch.end_offset >= 0).then_some(EpochEndOffset {
            epoch: LeaderEpoch(diverging_epoch.epoch),
            end_offset: Offset(diverging_epoch.end_offset),
        }),
        high_watermark: Offset(data.high_watermark),
        log_start: Offset(data.log_start_offset),
        records: data.records.as_ref().map_or(&[], Records::bytes),
    }
}
