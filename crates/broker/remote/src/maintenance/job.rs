//! The task that does the remote work of one partition until none is left, with a backoff after each failure.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_remote_metadata::{DeletionReason, PartitionSegments, RemoteSegment, SegmentState};
use klamm_replica::{ReplicaView, TieredReplica};
use klamm_types::{Offset, TopicIdPartition, TopicName};

use super::deleter::{DELETIONS_PER_STEP, Deletion, delete_some, start_deletion};
use super::log_start::resolve_gap;
use super::plan::Plan;
use super::upload::Uploader;
use crate::context::{Context, epoch_entries};
use crate::error::{Result, TieringError};
use crate::limits::Slots;
use crate::reading::download_state;

/// The limits that all jobs share.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) context: Arc<Context>,
    uploader: Uploader,
    deletions: Slots,
}

pub(super) struct Job {
    workers: Arc<Workers>,
    topic: TopicName,
    partition: TopicIdPartition,
    /// A failed upload that is not marked for deletion yet.
    abandoned: Option<RemoteSegment>,
    /// The number of steps since the last upload failed, or `None` if it succeeded.
    steps_since_failure: Option<u32>,
}

impl Workers {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self {
            uploader: Uploader::new(context.clone()),
            deletions: Slots::new(),
            context,
        }
    }

    async fn delete(&self, deletions: &[Deletion]) -> Result<bool> {
        delete_some(&self.context, &self.deletions, deletions).await
    }
}

impl Job {
    pub(super) fn new(workers: Arc<Workers>, topic: TopicName, partition: TopicIdPartition) -> Self {
        Self {
            workers,
            topic,
            partition,
            abandoned: None,
            steps_since_failure: None,
        }
    }

    /// Maintains the partition's replica, or with `is_topic_absent` cleans up after its topic.
    pub(super) async fn run(mut self, is_topic_absent: bool) {
        let context = self.workers.context.clone();
        let mut backoff = context.backoff();
        loop {
            let step = if is_topic_absent {
                self.delete_for_topic().await
            } else {
                self.step().await
            };
            match step {
                Ok(true) => backoff = context.backoff(),
                Ok(false) => return,
                Err(error) => {
                    context.warn("upload or delete remote segments", &self.topic, self.partition, &error);
                    backoff.wait().await;
                }
            }
        }
    }

    /// Does the next piece of work. Returns `false` if there is none.
    async fn step(&mut self) -> Result<bool> {
        let workers = self.workers.clone();
        let context = &workers.context;
        if let Some(segment) = &self.abandoned {
            start_deletion(context, segment, DeletionReason::UploadFailed).await?;
            self.abandoned = None;
        }
        let Some(replica) = context.replica(self.partition) else {
            return Ok(false);
        };
        context.log.sync(self.partition).await?;
        let Some(view) = replica.view() else { return Ok(false) };
        let Some(plan) = context
            .log
            .segments(self.partition, |segments| Plan::new(context, &view, segments))
        else {
            return Ok(false);
        };
        if view.log.config.tiering.is_none() {
            return workers.delete(&plan.deletions).await;
        }
        replica.set_uploaded_end(&view, plan.uploaded_end(&view.log));
        if let Some(source) = plan.epoch_source {
            return restore_epochs(context, replica, view, source).await.map(|()| true);
        }
        // This precedes the uploads, which would copy the derived state to the bucket.
        if let Some(source) = plan.producer_source {
            return source.restore(context, replica, view.log).await.map(|()| true);
        }
        if let Some((last, log_start_offset)) = plan.restored {
            return adopt(context, replica, view, last, log_start_offset)
                .await
                .map(|()| true);
        }
        let resolved = match plan.gap.filter(|_| context.lost_metadata.is_check_due(self.partition)) {
            Some(gap) => resolve_gap(context, &replica, gap).await,
            None => Ok(()),
        };
        let deleted = workers.delete(&plan.deletions).await;
        let has_uploaded = self.upload(&replica, &view, plan.upload_from, deleted.is_err()).await?;
        // A deletion that keeps failing must not slow down the uploads.
        if has_uploaded { Ok(true) } else { resolved.and(deleted) }
    }

    /// Uploads the segment that contains `from` if it is due, and returns whether it did.
    async fn upload(
        &mut self,
        replica: &TieredReplica,
        view: &ReplicaView,
        from: Offset,
        has_deletion_failed: bool,
    ) -> Result<bool> {
        let io = &self.workers.context.io;
        let log = view.log.clone();
        let now = io.clock.wall();
        // The upload reports the error of a segment whose time index cannot be read.
        let is_due = move || log.is_upload_due(from, now).unwrap_or(true);
        if !view.is_leader || !io.disk_threads.read_cold(is_due).await {
            return Ok(false);
        }
        // While the store is down, the deletion of the failed upload shows when it is back. More uploads would only grow the
        // metadata topic. Some are still tried, because the credentials may merely lack the permission to delete.
        if let Some(steps) = self
            .steps_since_failure
            .as_mut()
            .filter(|steps| has_deletion_failed && **steps < SKIPPED_STEPS)
        {
            *steps += 1;
            return Ok(false);
        }
        let uploaded = self
            .workers
            .uploader
            .upload(replica, view, from, &mut self.abandoned)
            .await;
        self.steps_since_failure = uploaded.is_err().then_some(0);
        uploaded.map(|()| true)
    }

    /// Deletes the segments of a topic that does not exist, if this broker has seen its deletion.
    async fn delete_for_topic(&self) -> Result<bool> {
        let log = &self.workers.context.log;
        log.sync(self.partition).await?;
        let Some(metadata_offset) = log.topic_deleted_at(self.partition.topic_id) else {
            return self.drop_removed_segments().await.map(|()| false);
        };
        let reason = DeletionReason::TopicDeleted { metadata_offset };
        let first = |segments: &PartitionSegments| -> Vec<Deletion> {
            segments
                .iter()
                .take(DELETIONS_PER_STEP)
                .map(|segment| (segment.clone(), reason))
                .collect()
        };
        let deletions = log
            .segments(self.partition, first)
            .ok_or_else(TieringError::replaying)?;
        self.workers.delete(&deletions).await
    }

    /// Drops the metadata of an unknown topic's segments whose objects an operator has removed. The other segments stay, because
    /// they are the only copy of the topic if the controllers were recovered from older metadata.
    async fn drop_removed_segments(&self) -> Result<()> {
        let context = &self.workers.context;
        let Self { topic, partition, .. } = self;
        let all = |segments: &PartitionSegments| -> Vec<_> { segments.iter().cloned().collect() };
        let segments = context
            .log
            .segments(*partition, all)
            .ok_or_else(TieringError::replaying)?;
        context.mount_check().verify().await?;
        let listed = context.storage.list_partition(topic, *partition).await?;
        let stored: BTreeSet<_> = listed.into_iter().map(|upload| upload.id.id).collect();
        let mut deletions = Vec::new();
        for segment in &segments {
            if segment.state == SegmentState::DeleteStarted {
                deletions.push((segment.clone(), DeletionReason::Resumed));
            } else if !stored.contains(&segment.id.id) {
                deletions.push((segment.clone(), DeletionReason::ObjectsRemoved));
            }
        }
        if deletions.len() < segments.len() {
            tracing::warn!(
                %topic, topic_id = %partition.topic_id, partition = %partition.partition,
                "keeping the remote segments of a topic that does not exist, because this broker has not seen its deletion; \
                 recover them with klamm remote restore, or delete them with klamm remote gc --topic-id ID --discard"
            );
        }
        for step in deletions.chunks(DELETIONS_PER_STEP) {
            self.workers.delete(step).await?;
        }
        Ok(())
    }
}

/// Restores the leader epochs of the log's remote part from the segment before its first known epoch.
async fn restore_epochs(
    context: &Context,
    replica: TieredReplica,
    view: ReplicaView,
    source: Arc<RemoteSegment>,
) -> Result<()> {
    let own = epoch_entries(&source.epochs);
    let mut epochs = match download_state(context, source.clone()).await {
        Ok(state) => state.epochs,
        Err(error) if error.is_permanent() => Vec::new(),
        Err(error) => return Err(error),
    };
    epochs.retain(|entry| entry.start_offset < source.start_offset);
    epochs.extend(own);
    tracing::warn!(
        partition = %replica.0.name(), segment = %source.start_offset,
        "the leader epoch checkpoint lacks the epochs of the remote records; restoring them from remote storage"
    );
    Ok(context
        .io
        .disk_threads
        .run_blocking(move |blocking| replica.restore_epochs(blocking, &view, &epochs))
        .await?)
}

/// Makes the empty leader of a restored partition continue after its `last` segment.
async fn adopt(
    context: &Context,
    replica: TieredReplica,
    view: ReplicaView,
    last: Arc<RemoteSegment>,
    log_start_offset: Offset,
) -> Result<()> {
    // The view may show the end of the restore, which the metadata was not synced with yet.
    context.log.sync(replica.id()).await?;
    let current = context
        .log
        .segments(replica.id(), |segments| Plan::new(context, &view, segments).restored);
    if current.flatten().is_none_or(|(newest, _)| newest.id != last.id) {
        return Err(TieringError::NotLeader);
    }
    let mut state = download_state(context, last).await?;
    state.log_start_offset = log_start_offset;
    tracing::info!(partition = %replica.0.name(), end = %state.next_offset, "continuing the log that was restored to remote storage");
    Ok(context
        .io
        .disk_threads
        .run_blocking(move |blocking| replica.adopt(blocking, &view, &state))
        .await?)
}

/// The number of steps without an upload while the store is down, which take about five minutes with the default backoff.
const SKIPPED_STEPS: u32 = 10;
