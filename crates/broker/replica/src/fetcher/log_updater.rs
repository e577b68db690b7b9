//! Applies one partition's part of a fetch response to its log. Anything that would have to wait becomes a [`Job`].

use std::sync::Arc;

use bytes::Bytes;
use klamm_client::Connection;
use klamm_config::keys;
use klamm_io::Blocking;
use klamm_log::{EpochEndOffset, LogError, TruncationReason};
use klamm_protocol::Records;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use super::Fetchers;
use super::jobs::{Job, Outcome};
use super::leader_offsets::LeaderOffsets;
use super::pause::PauseReason;
use super::truncation_checkpoints::TruncationCheckpoints;
use crate::fetcher::fetcher_table::FetcherId;
use crate::partition::{FetchPosition, FetchedRecords, FollowerStep, Partition, PartitionError, PendingTruncation};

#[derive(Clone)]
pub(super) struct LogUpdater {
    fetchers: Arc<Fetchers>,
    id: FetcherId,
    checkpoints: Arc<TruncationCheckpoints>,
}

impl LogUpdater {
    pub(super) fn new(fetchers: &Arc<Fetchers>, id: FetcherId) -> Self {
        Self {
            fetchers: fetchers.clone(),
            id,
            checkpoints: Arc::new(TruncationCheckpoints::new()),
        }
    }

    pub(super) fn apply(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        data: &PartitionData,
        connection: Option<&Connection>,
    ) -> Outcome {
        if PendingTruncation::exists_for(partition) {
            return Outcome::BackOff;
        }
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => self.append(partition, &read_fetched(position, data)),
            code @ (ErrorCode::OFFSET_OUT_OF_RANGE | ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE) => {
                self.query_leader(partition, position, code, connection.cloned())
            }
            code => {
                tracing::debug!(
                    partition = %partition.name(), leader = %self.id.leader, %code,
                    "cannot fetch the partition from the leader"
                );
                Outcome::BackOff
            }
        }
    }

    fn append(&self, partition: &Arc<Partition>, fetched: &FetchedRecords<'_>) -> Outcome {
        let clock = &*self.fetchers.context.io.clock;
        if partition.try_commit_fetched(self.id.leader, fetched, clock) {
            return Outcome::Committed;
        }
        self.fetchers
            .count_fetched(partition, self.id.kind, fetched.records.len() as u64);
        match partition.try_append_fetched(fetched, clock) {
            Some(step) => self.take_step(partition, fetched, step),
            None => self.queue_append(partition, fetched),
        }
    }

    fn queue_append(&self, partition: &Arc<Partition>, fetched: &FetchedRecords<'_>) -> Outcome {
        let reason = if partition.would_roll(fetched) {
            PauseReason::Roll
        } else {
            PauseReason::QueuedWrite
        };
        // Copy the records, because a slice would keep the whole response in memory.
        let records = Bytes::copy_from_slice(fetched.records);
        let offsets = fetched.with_records(&[]);
        let updater = self.clone();
        let partition = partition.clone();
        job(reason, records.len(), async move {
            let fetched = offsets.with_records(&records);
            let clock = updater.fetchers.context.io.clock.clone();
            let step = partition.queue_fetched(&fetched, records.clone(), clock).result().await;
            updater.take_step(&partition, &fetched, step)
        })
    }

    fn take_step(
        &self,
        partition: &Arc<Partition>,
        fetched: &FetchedRecords<'_>,
        step: Result<FollowerStep, PartitionError>,
    ) -> Outcome {
        let position = fetched.position;
        match step {
            Ok(FollowerStep::Append | FollowerStep::Retry) => Outcome::Done,
            Ok(FollowerStep::MarkGap) => {
                let mark = move |blocking, partition: &Partition| partition.follower_log(position).mark_gap(blocking);
                self.change_files(partition, PauseReason::GapMark, 0, mark)
            }
            Ok(FollowerStep::AppendAroundStart) => {
                let records = fetched.records.to_vec();
                let append = move |blocking, partition: &Partition| {
                    partition.follower_log(position).append_around_start(blocking, &records)
                };
                self.change_files(partition, PauseReason::Truncation, fetched.records.len(), append)
            }
            Ok(FollowerStep::Truncate(offset, reason)) => {
                if let Some(diverging) = fetched.diverging {
                    tracing::info!(
                        target: "kafka.server.ReplicaFetcherThread",
                        "Truncating partition {} to {offset} due to leader epoch {} which ends at {}",
                        partition.name(), diverging.epoch, diverging.end_offset
                    );
                }
                self.truncate(partition, position, (offset, reason), fetched.log_start)
            }
            Err(error) => self.handle_error(partition, &error),
        }
    }

    /// Returns the job that finds out where the log continues, after the leader has rejected the fetch offset with `code`.
    fn query_leader(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        code: ErrorCode,
        connection: Option<Connection>,
    ) -> Outcome {
        let updater = self.clone();
        let partition = partition.clone();
        job(PauseReason::LeaderQuery, 0, async move {
            let leader = LeaderOffsets {
                connection: connection.as_ref(),
                node_id: updater.fetchers.context.node_id,
                partition: &partition,
                leader_epoch: position.leader_epoch,
            };
            if code == ErrorCode::OFFSET_OUT_OF_RANGE {
                updater.reset(&partition, position, &leader).await
            } else {
                updater.restart_after_remote(&partition, position, &leader).await
            }
        })
    }

    /// Handles `OFFSET_OUT_OF_RANGE`: the leader's log ends before the local log end offset, or starts after it.
    async fn reset(&self, partition: &Arc<Partition>, position: FetchPosition, leader: &LeaderOffsets<'_>) -> Outcome {
        let Some(leader_end) = leader.log_end().await else {
            return Outcome::BackOff;
        };
        if leader_end < position.offset {
            tracing::warn!(
                target: "kafka.server.ReplicaFetcherThread",
                "Reset fetch offset for partition {} from {} to current leader's latest offset {leader_end}",
                partition.name(), position.offset
            );
            let reason = TruncationReason::LeaderEnd(leader_end);
            return self.truncate(partition, position, (leader_end, reason), Offset::UNKNOWN);
        }
        let Some(leader_start) = leader.log_start().await else {
            return Outcome::BackOff;
        };
        if leader_start <= position.offset {
            // The leader's log has grown in the meantime.
            return Outcome::BackOff;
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
        self.change_files(partition, PauseReason::Truncation, 0, truncate_fully)
    }

    fn truncate(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        (offset, reason): (Offset, TruncationReason),
        leader_start: Offset,
    ) -> Outcome {
        let set_aside = self.fetchers.set_aside.clone();
        let truncate = move |blocking, partition: &Partition| {
            let log = partition.follower_log(position);
            if !log.is_at_position() {
                // The job has waited, and the records may belong to a newer leader by now.
                return Ok(false);
            }
            set_aside.copy_tail(blocking, partition, position, offset, leader_start);
            log.truncate(blocking, offset, reason)
        };
        self.change_files(partition, PauseReason::Truncation, 0, truncate)
    }

    /// Handles `OFFSET_MOVED_TO_TIERED_STORAGE` by restarting the log at the end of a remote segment. The partition backs off
    /// while that segment's state is downloaded.
    async fn restart_after_remote(
        &self,
        partition: &Arc<Partition>,
        position: FetchPosition,
        leader: &LeaderOffsets<'_>,
    ) -> Outcome {
        let is_new = partition.inspect(|log| log.config().tiering.map(|_| log.is_empty()));
        let (Some(is_new), Ok(tier)) = (is_new.flatten(), self.fetchers.context.work.remote_tier.get()) else {
            return Outcome::BackOff;
        };
        let skips_uploaded = is_new
            && self
                .fetchers
                .context
                .config()
                .get(keys::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE);
        let Some(state) = leader.remote_state(&tier, skips_uploaded).await else {
            return Outcome::BackOff;
        };
        let restart = move |blocking, partition: &Partition| {
            partition.follower_log(position).restart_after_remote(blocking, &state)
        };
        self.change_files(partition, PauseReason::Truncation, 0, restart)
    }

    /// Returns the job that runs a change to the partition's files on a thread of its log directory, and then writes the
    /// checkpoints if the change returns `true`.
    fn change_files(
        &self,
        partition: &Arc<Partition>,
        reason: PauseReason,
        record_bytes: usize,
        change: impl FnOnce(Blocking, &Partition) -> Result<bool, PartitionError> + Send + 'static,
    ) -> Outcome {
        let updater = self.clone();
        let partition = partition.clone();
        job(reason, record_bytes, async move {
            let _pending = PendingTruncation::start(&partition);
            let disk = Arc::clone(&partition.disk());
            let changed = partition.clone();
            match disk
                .writers()
                .run_syncing(move |blocking| change(blocking, &changed))
                .await
            {
                Ok(true) => {
                    updater.checkpoints.write(&updater.fetchers, updater.id).await;
                    Outcome::Done
                }
                Ok(false) => Outcome::Done,
                Err(error) => updater.handle_error(&partition, &error),
            }
        })
    }

    fn handle_error(&self, partition: &Partition, error: &PartitionError) -> Outcome {
        if let PartitionError::Offline
        | PartitionError::DiskFull
        | PartitionError::SlowDisk
        | PartitionError::Log(LogError::OutOfSpace { .. }) = error
        {
            // Back off without logging an error, because other components already log deletions and disk problems.
            return Outcome::BackOff;
        }
        tracing::error!(
            target: "kafka.server.ReplicaFetcherThread",
            "Error while processing data for partition {}: {error}", partition.name()
        );
        if let PartitionError::Log(error) = error {
            self.fetchers.failures.log_failed(partition, error);
        }
        Outcome::BackOff
    }
}

fn job(reason: PauseReason, record_bytes: usize, work: impl Future<Output = Outcome> + Send + 'static) -> Outcome {
    Outcome::Job(Job {
        reason,
        record_bytes,
        work: Box::pin(work),
    })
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
